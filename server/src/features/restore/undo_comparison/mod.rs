//! Compares the live tables of an undo with their old rows, before it begins. The node that got the call does the work,
//! and keeps no state beyond the call. The decisions are in the core (`src/backup/restore/overlap`).
//!
//! ```text
//!   scan the live table in batches ─► read the same partitions from the bucket ─► compare ─► report
//!                                     if a row would combine values: read the logs for claims ─┘
//! ```
//!
//! The cost of the comparison is proportional to the data written since the removal. The survey of old timestamps,
//! which precedes it, reads the old logs and the statistics of the old SSTables.

mod inputs;
mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{Semaphore, oneshot};
use tonic::Code;
use trefoil_backup::restore::adapter::Adaptation;
use trefoil_backup::restore::overlap::{LiveBatch, Overlap, PartitionOverlap, PurgeRisk, TimestampSurvey, Verdict};
use trefoil_cluster::requests::TableView;
use trefoil_meta::metadata::OldTimestamps;
use trefoil_model::{ClusteringKey, LiveColumns, PartitionKey, Stamp, Stream, TableId};
use trefoil_proto::v1;
use trefoil_s3::Location;
use trefoil_s3::repository::{Connect, PartitionAt, PartitionReader, TableAt};
use uuid::Uuid;

use crate::archive::errors::read_failed;
use crate::clock;
use crate::coordinate::{BlockingLane, show_key};
use crate::priority::{Behind, step_back};
use inputs::Inputs;
pub(crate) use report::Report;

/// Limits the comparisons that run at once; others wait. Each holds a batch, log records and open SSTables.
static RUNNING: Semaphore = Semaphore::const_new(1);

/// The number of partitions of a group that one thread reads from the bucket.
const PARTITIONS_PER_THREAD: usize = 2;

/// About how many partitions with interrupted writes a refusal lists.
const OPEN_LISTED_MAX: usize = 20;

/// The inputs of a comparison.
pub(crate) struct Order {
    /// The ID and the plan of the undo.
    pub(crate) undo: (Uuid, Bytes),
    pub(crate) request: v1::UndoRequest,
    /// The ID of the event that records the removal.
    pub(crate) event: String,
    /// The live tables, which are in one keyspace.
    pub(crate) tables: Vec<TableView>,
    /// The tables whose keys the caller may see.
    pub(crate) readable: Vec<TableId>,
    /// The tables whose old rows need other column IDs.
    pub(crate) renumbered: BTreeMap<TableId, Adaptation>,
    /// The search for conditional writes covers the logs up to this time.
    pub(crate) claims_through: Stamp,
    /// The partitions that interrupted writes may change after the comparison.
    pub(crate) open: BTreeSet<(TableId, PartitionKey)>,
    /// The node's backup bucket.
    pub(crate) location: Location,
    /// Opens the locations of origins that the caller may read.
    pub(crate) connect: Connect,
}

/// Finds the highest old timestamps, by live table.
pub(crate) async fn survey(order: Order, lane: BlockingLane) -> Result<BTreeMap<TableId, OldTimestamps>, v1::Error> {
    on_thread(order, lane, survey_tables).await
}

/// Finds the purge risk of each live table in the archived logs since the removal.
pub(crate) async fn purge_risks(order: Order, lane: BlockingLane) -> Result<BTreeMap<TableId, PurgeRisk>, v1::Error> {
    on_thread(order, lane, |order, inputs| {
        let Some(view) = order.tables.first() else { return Ok(BTreeMap::new()) };
        Ok(inputs.claims(view)?.purging.clone())
    })
    .await
}

/// Compares the live rows with the old ones.
pub(crate) async fn compare(order: Order, lane: BlockingLane) -> Result<Report, v1::Error> {
    on_thread(order, lane, compare_tables).await
}

/// Calls `run` on a thread of its own, which ends soon after this future is dropped.
async fn on_thread<T: Send + 'static>(
    order: Order,
    lane: BlockingLane,
    run: fn(&Order, &Inputs<'_>) -> Result<T, v1::Error>,
) -> Result<T, v1::Error> {
    let permit = RUNNING.acquire().await.map_err(no_thread)?;
    let (sender, receiver) = oneshot::channel();
    let work = move || {
        step_back(Behind::Short);
        let result = Inputs::new(&order, &lane, &|| sender.is_closed()).and_then(|inputs| run(&order, &inputs));
        drop((sender.send(result), permit));
    };
    std::thread::Builder::new().name("undo".to_owned()).spawn(work).map_err(no_thread)?;
    receiver.await.map_err(no_thread)?
}

fn survey_tables(order: &Order, inputs: &Inputs<'_>) -> Result<BTreeMap<TableId, OldTimestamps>, v1::Error> {
    let mut survey = TimestampSurvey::new(order.claims_through);
    let mut found = BTreeMap::new();
    for view in &order.tables {
        inputs.old_table(view.table.id)?.survey(&mut survey, &|| inputs.proceed()).map_err(unreadable)?;
        found.insert(view.table.id, survey.finish_table());
    }
    Ok(found)
}

fn compare_tables(order: &Order, inputs: &Inputs<'_>) -> Result<Report, v1::Error> {
    let mut report = Report::default();
    for view in &order.tables {
        check_open_writes(order, inputs, view)?;
        let adaptation = order.renumbered.get(&view.table.id).cloned().unwrap_or_default();
        let overlap = Overlap { adaptation, ..Overlap::default() };
        TableComparison { order, inputs, view, overlap, report: &mut report }.run()?;
    }
    Ok(report)
}

/// Fails if an interrupted write concerns a partition that has old data.
fn check_open_writes(order: &Order, inputs: &Inputs<'_>, view: &TableView) -> Result<(), v1::Error> {
    let mut keys =
        order.open.iter().filter(|(table, _)| *table == view.table.id).map(|(_, key)| key.clone()).peekable();
    if keys.peek().is_none() {
        return Ok(());
    }

    let mut reader = PartitionReader::new(Arc::new(inputs.old_table(view.table.id)?), keys.collect());
    let mut listed = Vec::new();
    while listed.len() < OPEN_LISTED_MAX {
        let group = reader.next_group(&|| inputs.proceed()).map_err(unreadable)?;
        if group.is_empty() {
            break;
        }
        for old in group {
            if old.read().and_then(|mut fragments| fragments.next()).map_err(unreadable)?.is_some() {
                listed.push(show_key(old.key(), &view.table));
            }
        }
    }
    if listed.is_empty() {
        return Ok(());
    }

    let examples = if order.readable.contains(&view.table.id) {
        format!(", such as {}", listed.join("; "))
    } else {
        String::new()
    };
    let text = format!(
        "the undo was refused, and nothing was changed: partitions of {} have both old rows and an interrupted batch or \
         conditional write{examples}; read them at the application's serial level, or retry once all nodes have been \
         up for two minutes, or pass `--merge all` to let old rows override or mix with these writes",
        view.name()
    );
    Err(v1::Error::new(Code::FailedPrecondition, text, v1::Outcome::NotApplied))
}

struct TableComparison<'a> {
    order: &'a Order,
    inputs: &'a Inputs<'a>,
    view: &'a TableView,
    overlap: Overlap,
    report: &'a mut Report,
}

impl TableComparison<'_> {
    fn run(mut self) -> Result<(), v1::Error> {
        let (mut batch, mut next) = self.inputs.live_batch(self.view, None)?;
        if !batch.partitions.is_empty() {
            let old = Arc::new(self.inputs.old_table(self.view.table.id)?);
            self.compare_batch(batch, &old)?;
            while next.is_some() {
                (batch, next) = self.inputs.live_batch(self.view, next)?;
                self.compare_batch(batch, &old)?;
            }
        }
        self.report.finish_table(self.view, self.overlap);
        Ok(())
    }

    fn compare_batch(&mut self, batch: LiveBatch, old: &Arc<TableAt>) -> Result<(), v1::Error> {
        let mut reader = PartitionReader::new(old.clone(), batch.partitions.keys().cloned().collect());
        let columns = LiveColumns::of(&self.view.table);
        loop {
            self.inputs.proceed().map_err(unreadable)?;
            let group = reader.next_group(&|| self.inputs.proceed()).map_err(unreadable)?;
            if group.is_empty() {
                return Ok(());
            }
            for (old, found) in group.iter().zip(compare_group(&group, &batch, &columns)?) {
                self.add(old.key(), found)?;
            }
        }
    }

    fn add(&mut self, key: &PartitionKey, found: PartitionOverlap) -> Result<(), v1::Error> {
        let table = self.view.table.id;
        let merge = self.order.request.merge();
        let needs_claims = merge == v1::UndoMerge::Plain && found.combines_values();
        let claims = needs_claims.then(|| self.inputs.claims(self.view)).transpose()?;
        let judge = |row: Option<&ClusteringKey>| match claims {
            Some(claims) if claims.contains(table, key, row) => Verdict::Claimed,
            _ if merge == v1::UndoMerge::None => Verdict::Requested,
            _ => Verdict::Merged,
        };

        for row in self.overlap.add(key, found, judge).map_err(unreadable)? {
            self.report.list(&self.view.table, key, &row).map_err(unreadable)?;
        }
        self.report.check_size(self.view, &self.overlap, &self.order.event)
    }
}

/// Compares the partitions of a group in parallel, because each may wait for the bucket.
fn compare_group(
    group: &[PartitionAt],
    batch: &LiveBatch,
    columns: &LiveColumns,
) -> Result<Vec<PartitionOverlap>, v1::Error> {
    let now_s = Stamp(clock::wall_us()).seconds();
    let compare = |old: &PartitionAt| PartitionOverlap::of(&batch.partitions[old.key()], old.read()?, columns, now_s);
    std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for part in group.chunks(PARTITIONS_PER_THREAD) {
            let work = move || part.iter().map(compare).collect::<trefoil_model::Result<Vec<_>>>();
            threads.push(std::thread::Builder::new().spawn_scoped(scope, work).map_err(no_thread)?);
        }

        let mut all = Vec::new();
        for thread in threads {
            all.extend(thread.join().map_err(|_| no_thread("it panicked"))?.map_err(unreadable)?);
        }
        Ok(all)
    })
}

fn no_thread(error: impl std::fmt::Display) -> v1::Error {
    v1::Error::new(Code::Internal, format!("a thread of the undo's plan failed: {error}"), v1::Outcome::NotApplied)
}

fn unreadable(error: trefoil_model::Error) -> v1::Error {
    read_failed(&error, format!("cannot compare the old rows with the live ones: {error}"), v1::Outcome::NotApplied)
}
