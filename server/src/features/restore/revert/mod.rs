//! Reverts a window of writes. The node that got the call does all the work, and keeps no state beyond the call.
//!
//! ```text
//!   1. survey    the window's logs ─► the touched partitions
//!   2. suspend   purging, if the writes will be backdated; the present then is the *horizon*
//!   3. collect   their records from the base backup up to the horizon; an older backup, if other reverts need it
//!   4. compare   each partition with and without the selection, and write the difference
//!   5. check     the logs since the horizon for writes that have raced
//! ```
//!
//! The decisions are in the core (`src/backup/restore/revert`). It never reads the live table.
//!
//! **Invariant:** when a write arrives, each deletion of its row is in the logs that were read, or has not been purged.

mod archive;
mod partition;
mod round;
mod suspension;

use bytes::Bytes;
use tokio::sync::{Semaphore, mpsc};
use trefoil_backup::objects::RequiredRegions;
use trefoil_backup::restore::revert::{Batches, Collector, Comparison, PartitionHistory, Survey};
use trefoil_cluster::requests::{Compensation, TableView};
use trefoil_meta::metadata::Epoch;
use trefoil_model::codec::{Reversal, RevertedColumns};
use trefoil_model::{CLOCKS_APART_US, LiveColumns, Stamp, Token};
use trefoil_proto::v1::{self, RevertStep};
use trefoil_s3::Location;
use trefoil_s3::repository::Connect;

use crate::coordinate::BlockingLane;
use crate::features::restore::session::keys::sorted_keys;
use crate::features::restore::session::{Progress, RecordRewind, Updates, core_error};
use archive::Archive;
use partition::{Reverter, skipped_rows};
use round::Round;
use suspension::Suspension;

/// Limits the plans and reverts that run at once; others wait. Each holds log records and open SSTables.
static RUNNING: Semaphore = Semaphore::const_new(2);

const GOOD_WRITES: &str =
    "every write in the window is reverted, good ones too; later values that were computed from them stay";

const OF_COLUMNS: &str = "every write to the named columns in the window is reverted, good ones too; inserted rows stay, \
                          and deleted rows stay deleted";

const LAGGING_WRITES: &str = "some writes to the table were dated long before their arrival: their partitions are \
                              skipped, and in the others a later write that is dated before the reverted one has no effect";

const CONDITIONAL_WRITES: &str =
    "conditional writes are selected: their revert can revive a lock or lease, so pause the clients that take them";

type Session = crate::features::restore::session::Session<v1::RevertProgress>;

impl Progress for v1::RevertProgress {
    const JOB: &str = "revert";

    fn question() -> Self {
        Self { confirm: true, ..Self::default() }
    }

    fn retrying(cause: String) -> Self {
        Self { retrying: cause, ..Self::default() }
    }
}

/// A plan or a revert that the caller may run.
pub(crate) struct Order {
    pub(crate) request: v1::RevertRequest,
    pub(crate) reversal: Reversal,
    pub(crate) table: TableView,
    /// The node's backup bucket.
    pub(crate) location: Location,
    /// Opens the locations of origins that the caller may read.
    pub(crate) connect: Connect,
    pub(crate) required: RequiredRegions,
    pub(crate) record: RecordRewind,
    /// Returns whether each quorum of the table includes a node that serves with the metadata of this epoch.
    pub(crate) is_known: Box<dyn Fn(Epoch) -> bool + Send + Sync>,
    pub(crate) is_plan: bool,
}

/// Starts the work on a thread of its own. It ends when the receiver is dropped.
pub(crate) async fn start(
    order: Order,
    lane: BlockingLane,
    confirmations: Option<mpsc::Receiver<()>>,
) -> Result<Updates<v1::RevertProgress>, v1::Error> {
    Session::start(&RUNNING, lane, confirmations, |session| run(order, session)).await
}

fn run(mut order: Order, session: &Session) -> Result<(), v1::Error> {
    let keys = sorted_keys(std::mem::take(&mut order.request.keys), &order.table)?;
    let reversal = order.reversal;
    let lane = &session.lane;
    let order = &order;

    // A later write has a higher timestamp than the window's, whichever node's clock dates it.
    let mut horizon = lane.now().max(Stamp(reversal.until.0 + 2 * CLOCKS_APART_US));
    let mut archive = Archive::open(order, session)?;
    let reversal = Reversal { since: archive.since(), ..reversal };
    let mut survey = Survey::new(reversal, &order.table, keys, order.request.accept_lost_writes);
    archive.survey(&mut survey)?;

    let suspends_purging = survey.needs_suspension(&lane.shared().cluster.load(), &order.table.table, lane.now());
    let mut report = report_of(order, &survey, suspends_purging);
    report.since_us = (reversal != order.reversal).then_some(reversal.since.0);
    if survey.selected == 0 {
        add_archive(&mut report, &archive);
        session.send(v1::RevertProgress { survey: Some(report), ..Default::default() })?;
        return session.send(step(RevertStep::Complete, 0, 0));
    }

    let suspension = (suspends_purging && !order.is_plan).then(|| Suspension::begin(order, session, archive.runtime()));
    let suspension = suspension.transpose()?;
    if suspension.is_some() {
        horizon = horizon.max(Stamp(lane.now().0 + CLOCKS_APART_US));
    }

    let store = lane.shared().replica.store();
    let collector =
        Collector::new(reversal, &order.table, order.required.clone(), archive.cut(), survey.touched, store);
    let mut collector = collector.map_err(core_error)?;
    archive.collect(&mut collector, horizon, RevertStep::Collecting)?;

    while archive.step_back(&collector.earlier_starts(), horizon)? {
        collector = collector.restart(archive.cut(), store).map_err(core_error)?;
        archive.collect(&mut collector, horizon, RevertStep::Collecting)?;
    }

    add_archive(&mut report, &archive);
    if collector.has_lagging_writes() && !order.request.accept_lost_writes {
        report.warnings.push(LAGGING_WRITES.to_owned());
    }
    (report.scratch_bytes, report.horizon_us) = (collector.bytes(), horizon.0);
    if !order.is_plan {
        (order.record)(archive.epoch())?;
    }
    session.send(v1::RevertProgress { survey: Some(report), ..Default::default() })?;

    let compensation = Compensation { reversal, suspension: suspension.as_ref().map_or(0, |it| it.count) };
    let comparison = Comparison {
        reversal,
        table: order.table.table.id,
        columns: LiveColumns::of(&order.table.table),
        has_clustering: order.table.table.clustering().next().is_some(),
        cut: archive.cut(),
        horizon,
        accepts_lag: order.request.accept_lost_writes,
    };
    let batches = collector.batches().map_err(core_error)?;
    let reverter = Reverter::new(order, session, &collector, &comparison, compensation);
    compare(&reverter, &archive, batches, collector.bytes())?;
    let has_written = reverter.has_written();
    drop(suspension);

    if !order.is_plan && (has_written || order.request.after_token.is_some()) {
        archive.collect(&mut collector, Stamp(lane.now().0 + CLOCKS_APART_US), RevertStep::Checking)?;
    }
    list_doubts(order, session, &mut collector, comparison)?;
    session.check_undisturbed(&order.table)?;
    session.send(step(RevertStep::Complete, 0, 0))
}

fn step(step: RevertStep, done: u64, total: u64) -> v1::RevertProgress {
    v1::RevertProgress { step: step.into(), done, total, ..Default::default() }
}

fn report_of(order: &Order, survey: &Survey, suspends_purging: bool) -> v1::RevertSurvey {
    let Reversal { only_deletions, is_undo, columns, .. } = order.reversal;
    let good_writes = if columns == RevertedColumns::ALL { GOOD_WRITES } else { OF_COLUMNS };
    let mut warnings = Vec::new();
    warnings.extend((survey.selected > 0 && !only_deletions && !is_undo).then(|| good_writes.to_owned()));
    warnings.extend(survey.has_conditional.then(|| CONDITIONAL_WRITES.to_owned()));

    let intervals = survey.intervals.iter();
    v1::RevertSurvey {
        intervals: intervals
            .map(|it| v1::RevertInterval { since_us: it.since.0, writes: it.writes, deletions: it.deletions })
            .collect(),
        selected: survey.selected,
        first_us: survey.stamps.map(|(first, _)| first.0),
        last_us: survey.stamps.map(|(_, last)| last.0),
        suspends_purging,
        warnings,
        ..Default::default()
    }
}

fn add_archive(report: &mut v1::RevertSurvey, archive: &Archive<'_>) {
    report.backup = Bytes::copy_from_slice(archive.backup().as_bytes());
    report.log_bytes = archive.log_bytes();
    report.warnings.extend(archive.warnings());
}

/// Compares and writes all partitions that an earlier call has not finished.
fn compare(reverter: &Reverter<'_>, archive: &Archive<'_>, mut batches: Batches, total: u64) -> Result<(), v1::Error> {
    let Reverter { order, session, .. } = reverter;
    loop {
        let start = batches.bytes_read();
        let batch = batches.next_batch(order.request.after_token.map(Token)).map_err(core_error)?;
        if batch.is_empty() {
            return Ok(());
        }

        let mut reader = archive.reader(batch.iter().map(|log| log.key().clone()).collect())?;
        let mut rest = &batch[..];
        let mut round = Round::default();
        while !rest.is_empty() {
            let group = reader.next_group(&|| session.proceed()).map_err(core_error)?;
            let pairs: Vec<_> = rest.iter().zip(&group).collect();
            let results = session.side_by_side(&pairs, |(log, base)| reverter.revert(log, base));
            session.check_undisturbed(&order.table)?;
            rest = &rest[pairs.len()..];

            let share = (batch.len() - rest.len()) as f64 / batch.len() as f64;
            let done = start + (share * (batches.bytes_read() - start) as f64) as u64;
            for compared in results? {
                round.add(compared);
            }
            if !round.is_full() && !rest.is_empty() {
                session.send(step(RevertStep::Comparing, done, total))?;
                continue;
            }

            let written = std::mem::take(&mut round).write(reverter)?;
            session.check_undisturbed(&order.table)?;
            let mut progress = partition::add(step(RevertStep::Comparing, done, total), written);

            // Two partitions can share a token.
            let last = group.last().map(|base| base.key().token());
            progress.done_token =
                last.filter(|last| rest.first().is_none_or(|next| next.key().token() > *last)).map(|it| it.0);
            session.send(progress)?;
        }
    }
}

fn list_doubts(
    order: &Order,
    session: &Session,
    collector: &mut Collector,
    mut comparison: Comparison,
) -> Result<(), v1::Error> {
    let horizon = std::mem::replace(&mut comparison.horizon, Stamp(i64::MAX));
    // A resumed revert has written some partitions in an earlier call, which read the logs only up to its own horizon.
    let horizon = order.request.first_horizon_us.map_or(horizon, |first| horizon.min(Stamp(first)));

    let mut batches = collector.batches().map_err(core_error)?;
    loop {
        let batch = batches.next_batch(None).map_err(core_error)?;
        if batch.is_empty() {
            return Ok(());
        }

        for log in &batch {
            let history = PartitionHistory::new(&comparison, log, &|_| false);
            for (place, obstacle) in history.map_err(core_error)?.doubts(horizon) {
                let skipped = vec![skipped_rows(&order.table, log.key(), place, obstacle)?];
                session.send(v1::RevertProgress { skipped, ..Default::default() })?;
            }
        }
        session.send(step(RevertStep::Checking, batches.bytes_read(), collector.bytes()))?;
    }
}
