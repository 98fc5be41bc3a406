//! Checks a request to rewind partitions, and starts its job.

use std::sync::Arc;

use futures_util::stream::{self, BoxStream, StreamExt};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};
use trefoil_backup::restore::partitions::check_rewindable;
use trefoil_cluster::requests::TableView;
use trefoil_meta::metadata::{Applied, Entry, HistoryChange, Object, Right, apply};
use trefoil_model::{Stamp, TableId};
use trefoil_proto::convert::schema::fits;
use trefoil_proto::{REWIND_KEYS_MAX, v1};

use super::load_plan::LoadPlanner;
use crate::admin::commit::commit_everywhere;
use crate::admin::names::{table_missing, table_named};
use crate::auth::Call;
use crate::clock;
use crate::cluster::Cluster;
use crate::coordinate::{BlockingLane, Shared};
use crate::features::backup::admin::BackupAdmin;
use crate::features::backup::job::alarms::archive_behind;
use crate::features::events::admin::EventAdmin;
use crate::features::restore::job::outage::required_regions;
use crate::features::restore::job::{failed, invalid};
use crate::features::restore::partition_rewind::{Order, start};
use crate::features::restore::session::RecordRewind;

const NEW_TIMESTAMPS: &str = "rewound rows get the present as their write time, so writes with older timestamps lose";

const BYPASSES_PAXOS: &str =
    "a rewind bypasses conditional writes: it can revive a lock or lease, so pause the clients that take them";

/// Starts the jobs that write old rows back to a live table: rewinds of partitions, and reverts.
pub(crate) struct RowRewindAdmin {
    pub(super) cluster: Arc<Cluster>,
    pub(super) backups: Arc<BackupAdmin>,
    pub(super) events: Arc<EventAdmin>,
    pub(super) planner: Arc<LoadPlanner>,
}

impl RowRewindAdmin {
    pub(crate) fn new(
        cluster: Arc<Cluster>,
        backups: Arc<BackupAdmin>,
        events: Arc<EventAdmin>,
        planner: Arc<LoadPlanner>,
    ) -> RowRewindAdmin {
        RowRewindAdmin { cluster, backups, events, planner }
    }

    /// Plans or runs a rewind. Returns once the point in time is resolved; the work ends when the stream is dropped.
    pub(crate) async fn rewind_partitions(
        &self,
        caller: &Call,
        request: v1::PartitionRewindRequest,
        lane: BlockingLane,
        confirmations: Option<mpsc::Receiver<()>>,
        is_plan: bool,
    ) -> Result<BoxStream<'static, Result<v1::PartitionRewindProgress, Status>>, Status> {
        let named = request.table.clone().ok_or_else(table_missing)?;
        let object = Object::Table(&named.keyspace, &named.name);
        caller.require(Right::Read, object)?;
        caller.require(Right::Write, object)?;

        let to = match request.before_event.as_str() {
            "" => Stamp(request.at_us).to_string(),
            event => format!("before event {event:.40}"),
        };
        let about = format!("partitions of {object} to {to} (keys: {})", request.keys.len());

        let report = self.planner.damage_reporter();
        let started = async {
            let order = self.partition_order(caller, request, &named, is_plan).await?;
            let mut updates =
                start(order, lane, confirmations).await.inspect_err(&report).map_err(v1::Error::into_status)?;
            let first = updates.recv().await.ok_or_else(|| Status::internal("the rewind ended without a result"))?;
            Ok::<_, Status>((first.inspect_err(&report).map_err(v1::Error::into_status)?, updates))
        };
        let (first, updates) = started.await.inspect_err(|_| caller.about(&about))?;

        match first.start.as_ref().filter(|_| !is_plan) {
            // Only the first call's undo time precedes all writes.
            Some(_) if first.done > 0 => caller.about(format_args!("{about}; continued")),
            Some(start) => caller.about(format_args!("{about}; undo with --at {}", start.undo_at_us)),
            None => caller.about(&about),
        }

        let updates = stream::iter([Ok(first)]).chain(ReceiverStream::new(updates));
        Ok(updates.map(move |update| update.inspect_err(&report).map_err(v1::Error::into_status)).boxed())
    }

    async fn partition_order(
        &self,
        caller: &Call,
        request: v1::PartitionRewindRequest,
        named: &v1::TableRef,
        is_plan: bool,
    ) -> Result<Order, Status> {
        let state = self.cluster.state();
        if !(1..=REWIND_KEYS_MAX).contains(&request.keys.len()) {
            let text = format!("the request has {} keys; give 1 to {REWIND_KEYS_MAX}", request.keys.len());
            return Err(invalid(&text).into_status());
        }

        let table = TableView::of(&state, table_named(&state, named)?).ok_or_else(table_missing)?;
        let cannot = |reason: &str| refused(format!("cannot rewind partitions of {}: {reason}", table.name()));
        if !fits(named, &table.table) {
            return Err(cannot("the table was replaced or altered meanwhile; repeat the command"));
        }
        state.not_loading(table.table.id).map_err(|refusal| cannot(&refusal.explanation))?;
        check_rewindable(&table.table).map_err(|reason| cannot(&format!("{reason}; use `trefoil rewind table`")))?;

        self.backups.check_own_history().map_err(v1::Error::into_status)?;
        let location = self.backups.location().cloned();
        let location = location.ok_or_else(|| cannot("this node has no [backup] settings"))?;

        let mut warnings = vec![NEW_TIMESTAMPS.to_owned(), BYPASSES_PAXOS.to_owned()];
        let damage =
            self.backups.archive()?.damage_to(table.table.id).await.map_err(|error| failed(error).into_status())?;
        if let Some(reason) = damage.or_else(|| undo_obstacle(&self.cluster.shared, &table)) {
            let reason = format!("the rewind could not be undone: {reason}");
            if !is_plan && !request.no_undo {
                return Err(cannot(&format!("{reason}; wait, or pass --no-undo")));
            }
            warnings.push(reason);
        }

        let target = self.events.rewind_target(&request.before_event, Some(request.at_us)).await;
        let target = target.map_err(v1::Error::into_status)?;
        let required = required_regions(&self.cluster.shared, &request.from_regions);
        let record = self.recorder(table.table.id);

        Ok(Order {
            request,
            target,
            table,
            location,
            connect: self.planner.connect_for(caller),
            required,
            record,
            is_plan,
            warnings,
        })
    }

    /// Returns a function that records a rewind of `table` in the metadata's history.
    pub(crate) fn recorder(&self, table: TableId) -> RecordRewind {
        let cluster = self.cluster.clone();
        let runtime = Handle::current();
        Box::new(move |to| {
            let state = cluster.state();
            let entry = Entry::History(HistoryChange::PartitionsRewound { at: Stamp(clock::wall_us()), table, to });
            if apply(&state, state.epoch(), &entry).1 == Ok(Applied::AlreadySo) {
                return Ok(());
            }
            runtime.block_on(commit_everywhere(&cluster, entry)).map(drop)
        })
    }
}

/// Why the table may never become restorable to the current time, as far as this node knows.
fn undo_obstacle(shared: &Shared, view: &TableView) -> Option<String> {
    let unprotected = shared.archive.as_ref()?.unprotected().at_risk(Stamp(clock::wall_us()));
    match unprotected.iter().any(|(table, _)| *table == view.table.id) {
        true => Some("no backup holds the table since it was restored; see `trefoil backup status`".to_owned()),
        false => archive_behind(shared),
    }
}

pub(crate) fn refused(text: String) -> Status {
    v1::Error::new(Code::FailedPrecondition, text, v1::Outcome::NotApplied).into_status()
}
