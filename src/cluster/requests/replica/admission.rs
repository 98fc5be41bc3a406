//! Replica admission: which records and reads a replica accepts from other nodes.
//!
//! A record is checked against the placement version and the table's suspension count, the schema, the clock and the
//! closed timestamp, in that order. The last check runs twice: on arrival, so that the sender learns the result early,
//! and just before the append ([`screen_group`]), where it is binding. It is one comparison for nearly every record,
//! because the closed timestamp lags a minute behind the clock.
//!
//! The placement version is checked twice too: on arrival, and after the insert, before the acknowledgement. A replica
//! copies a vnode to others only after it has applied their placement version, so every record that it acknowledges under
//! an older version is in the copy.

use bytes::Bytes;
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{Class, ColumnId, Durability, Error, Instant, ReadCommand, Stamp, TableId, Vnode};
use trefoil_storage::received::Slice;
use trefoil_storage::received::exchange::Arrival;
use trefoil_storage::store::Store;

use super::schema_wait::placement_deadline;
use crate::coordinator::FailureReason;
use crate::requests::Context;
use crate::requests::host::{Host, Refusal};
use crate::requests::messages::Reply;
use crate::requests::serial::Proposed;
use crate::requests::write::backdated::may_be_suspended;
use crate::requests::write::dropped_columns::writes_dropped_column;

/// Why a replica that is awaiting a rebuild or catching up refuses a request.
pub const NOT_WHOLE: &str = "this replica is still fetching missing data from the other replicas";

/// Why a record below the closed timestamp is refused.
pub const TOO_LATE: &str = "the record is older than this node's closed timestamp, and no replica has reported it";

/// Hints are refused while more records than this wait for the commit log. It amounts to a few group commits.
const HINTS_YIELD_ABOVE: usize = 4_096;

/// How long a fetched record may wait for the log, in microseconds.
const FETCHED_TIMEOUT_US: u64 = 10_000_000;

/// An id that no operation has.
const NO_OPERATION: u64 = u64::MAX;

/// The decision on an arriving record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Judgement {
    /// Log the record.
    Apply,
    /// Acknowledge the record without logging it: the replica has it already, and it may be too old to apply again.
    Received,
    /// Refuse the record, because it is too old.
    TooLate,
    /// Refuse the record, because its vnode is awaiting a rebuild.
    NotWhole,
}

/// A replica's closed timestamp, and its checks for older records.
pub trait Closed {
    /// The published closed timestamp. Records with an ID and a later timestamp need no further check.
    fn closed_through(&self) -> Stamp;

    /// False for a record with an ID whose vnode is awaiting a rebuild.
    fn accepts(&self, record: &CheckedRecord) -> bool;

    /// Judges a record that has no ID or is not after the closed timestamp: see [`Judgement::of_old`].
    fn judge_old(&self, record: &CheckedRecord) -> Judgement;
}

impl Judgement {
    /// Judges an old record of `slice`. `arrival` asks the replica's [`trefoil_storage::received::exchange::Exchange`], which does
    /// not know yet what the store has received since the last report.
    pub fn of_old(record: &CheckedRecord, slice: Slice, store: &Store, arrival: impl FnOnce() -> Arrival) -> Judgement {
        if matches!(record.kind(), RecordKind::Named(name) if store.has_name(slice, name)) {
            return Judgement::Received;
        }
        match arrival() {
            Arrival::Apply => Judgement::Apply,
            Arrival::Received => Judgement::Received,
            Arrival::Purged | Arrival::Closed => Judgement::TooLate,
        }
    }

    /// The result for the sender of a record that is not to be logged.
    fn early_result(self) -> Option<Result<(), Refusal>> {
        match self {
            Judgement::Apply => None,
            Judgement::Received => Some(Ok(())),
            Judgement::TooLate => Some(Err((FailureReason::TooLate, TOO_LATE.to_owned()))),
            Judgement::NotWhole => Some(Err((FailureReason::Storage, NOT_WHOLE.to_owned()))),
        }
    }
}

/// Judges a record on arrival.
pub fn judge(closed: &(impl Closed + ?Sized), record: &CheckedRecord) -> Judgement {
    if !closed.accepts(record) {
        return Judgement::NotWhole;
    }
    match stamp_if_has_id(record) {
        Some(stamp) if stamp > closed.closed_through() => Judgement::Apply,
        _ => closed.judge_old(record),
    }
}

/// Announces a group of records to the store, and removes those that must not be logged. `removed` receives each of
/// them with the result for its sender. If any record remains, the caller must append the group or cancel the append.
pub fn screen_group<J: AsRef<CheckedRecord>>(
    jobs: &mut Vec<J>,
    store: &Store,
    closed: &(impl Closed + ?Sized),
    mut removed: impl FnMut(&J, Result<(), Refusal>),
) {
    if jobs.is_empty() {
        return;
    }

    let mut lowest = Stamp(i64::MAX);
    let mut any_without_id = false;
    for job in jobs.iter() {
        match stamp_if_has_id(job.as_ref()) {
            Some(stamp) => lowest = lowest.min(stamp),
            None => any_without_id = true,
        }
    }

    let closed_through = store.begin_append(lowest);
    if !any_without_id && lowest > closed_through {
        return;
    }

    jobs.retain(|job| {
        let is_recent = stamp_if_has_id(job.as_ref()).is_some_and(|stamp| stamp > closed_through);
        let result = if is_recent { None } else { closed.judge_old(job.as_ref()).early_result() };
        result.map(|result| removed(job, result)).is_none()
    });
    if jobs.is_empty() {
        store.cancel_append();
    }
}

/// A storage error as a coordinator sees it.
pub fn refusal(error: &Error) -> Refusal {
    let reason = match (error, error.class()) {
        (Error::UnknownTable { .. } | Error::NotLoaded { .. }, _) => FailureReason::Stale,
        _ if error.is_disk_full() => FailureReason::DiskFull,
        (_, Class::Retry) => FailureReason::Overloaded,
        (_, Class::Unavailable | Class::Corrupt) => FailureReason::Storage,
        (_, Class::Invalid) => FailureReason::Malformed,
    };
    (reason, error.to_string())
}

/// The timestamp of a record that has a mutation ID.
fn stamp_if_has_id(record: &CheckedRecord) -> Option<Stamp> {
    matches!(record.kind(), RecordKind::Named(_)).then(|| record.stamp())
}

/// How to treat a record whose table, or one of whose columns, was dropped.
#[derive(Debug, Clone, Copy)]
pub(in crate::requests) enum DroppedTable {
    /// Log the record without effect, so that its ID is received.
    Accept,
    /// Refuse the record: its coordinator has not learned of the drop, and an acknowledgement would lose a row that
    /// belongs in the table's successor. The ID arrives later as a hint.
    Refuse,
}

/// The replica's state just before a peer's read started.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::requests) struct AdmittedRead {
    /// The reconciled watermark of the read's vnodes.
    pub(in crate::requests) reconciled: Stamp,
    /// The table and its suspension count, if it can have suspensions.
    pub(in crate::requests) suspensions: Option<(TableId, u32)>,
    /// Whether the replica was catching up.
    pub(in crate::requests) is_catching_up: bool,
    /// For a promise: whether the table has timestamps above the replica's HLC.
    pub(in crate::requests) has_future_data: bool,
}

/// Why a request is not executed.
pub(in crate::requests) enum Obstacle {
    /// The request is answered with this reply instead.
    Answered(Box<Reply>),
    /// This node does not know the table, one of its columns or its latest suspension yet.
    SchemaBehind,
    /// This node does not know the sender's placement version yet.
    PlacementBehind,
}

impl Obstacle {
    pub(in crate::requests) fn stale(placement: u64) -> Obstacle {
        Obstacle::Answered(Box::new(Reply::Stale(placement)))
    }

    pub(in crate::requests) fn failed((reason, text): Refusal) -> Obstacle {
        Obstacle::Answered(Box::new(Reply::Failed(reason, text)))
    }

    /// The time until which a request waits for the metadata that this node lacks.
    pub(super) fn wait_until(&self, now: Instant, deadline: Instant) -> Instant {
        if matches!(self, Obstacle::PlacementBehind) { placement_deadline(now, deadline) } else { deadline }
    }

    /// The failure reason for a hint that this node holds for itself. A hint whose mutation the node has already counts
    /// as stale and is retried; routing then finds the mutation.
    pub(in crate::requests) fn into_reason(self) -> FailureReason {
        match self {
            Obstacle::Answered(reply) if matches!(*reply, Reply::Failed(..)) => reply.into_reason(),
            Obstacle::Answered(_) | Obstacle::SchemaBehind | Obstacle::PlacementBehind => FailureReason::Stale,
        }
    }
}

impl<H: Host> Context<'_, H> {
    /// Queues a record that was fetched from another replica's commit log. No operation waits for the result. Returns
    /// whether the record was accepted.
    pub fn accept_fetched(&mut self, record: Bytes) -> bool {
        let Ok((record, last_column)) = CheckedRecord::check(record) else { return false };
        self.stamper.observe_stored(record.stamp(), || self.stamp_us());
        if self.is_backdated_unknown(&record) {
            return false;
        }

        let ring = self.state.ring();
        let placement = ring.placement(ring.vnode_bits().vnode(record.token()));
        let version = self.state.suspensions().request_version(record.table(), placement);
        let deadline = self.host.now().plus_us(FETCHED_TIMEOUT_US);
        self.admit_record(&record, last_column, version, DroppedTable::Accept)
            .is_ok_and(|durability| self.log(NO_OPERATION, record, durability, deadline).is_ok())
    }

    /// Checks a record on arrival and returns the durability of its table.
    pub(in crate::requests) fn admit_record(
        &mut self,
        record: &CheckedRecord,
        last_column: Option<ColumnId>,
        version: u64,
        dropped: DroppedTable,
    ) -> Result<Durability, Obstacle> {
        let state = self.state;
        let own = state.ring().placement(state.ring().vnode_bits().vnode(record.token()));
        self.check_version(record.table(), version, own)?;

        let is_known = |column: ColumnId| state.schema().next_column(record.table()).is_some_and(|next| column < next);
        let durability = match (state.schema().table(record.table()), dropped) {
            (Some(table), _) if last_column.is_none_or(is_known) => table.options.durability,
            (None, DroppedTable::Accept) if state.is_dropped(record.table()) => Durability::Commit,
            (None, DroppedTable::Refuse) if state.is_dropped(record.table()) => return Err(Obstacle::stale(own)),
            _ => return Err(Obstacle::SchemaBehind),
        };

        if matches!(dropped, DroppedTable::Refuse) && writes_dropped_column(state, record) {
            return Err(Obstacle::stale(own));
        }
        if let Err(ahead) = self.observe(record.stamp()) {
            let text = format!("the timestamp is {} ms ahead of this node's clock", ahead.0 / 1_000);
            return Err(Obstacle::failed((FailureReason::Clock, text)));
        }

        match self.host.judge(record).early_result() {
            None if record.paxos_tag().is_some() => Ok(Durability::Commit),
            None => Ok(durability),
            // A proposal counts only after the check of its ballot, and one that is this old has lost anyway.
            Some(Ok(())) if Proposed::of(record).is_some() => Err(Obstacle::stale(own)),
            Some(Ok(())) => Err(Obstacle::Answered(Box::new(Reply::Acknowledged))),
            Some(Err(refusal)) => Err(Obstacle::failed(refusal)),
        }
    }

    /// Hints are accepted only while live writes do not queue up.
    pub(super) fn admit_hint(&self) -> Result<(), Obstacle> {
        match self.host.queued_writes() {
            waiting if waiting <= HINTS_YIELD_ABOVE => Ok(()),
            waiting => Err(Obstacle::failed((
                FailureReason::Overloaded,
                format!("the commit log queue has {waiting} records"),
            ))),
        }
    }

    /// Checks a read on arrival, and returns the replica's state before the read starts.
    pub(super) fn admit_read(&self, command: &ReadCommand, version: u64) -> Result<AdmittedRead, Obstacle> {
        let own = self.placement_of(&command.target);
        let table = match self.state.schema().table(command.table) {
            // The sender has applied the swap of a rewind.
            Some(table) if table.is_staged() => return Err(Obstacle::SchemaBehind),
            Some(table) => table,
            None if self.state.is_dropped(command.table) => return Err(Obstacle::stale(own)),
            None => return Err(Obstacle::SchemaBehind),
        };

        self.check_read_version(table.id, version, own)?;
        Ok(AdmittedRead {
            reconciled: self.reconciled(table.keyspace, &command.target),
            suspensions: may_be_suspended(table)
                .then(|| (table.id, self.state.suspensions().suspension_count(table.id))),
            is_catching_up: self.host.is_catching_up(command),
            has_future_data: false,
        })
    }

    /// Requires the sender to have this node's placement version, `own`, and its suspension count.
    pub(in crate::requests) fn check_version(&self, table: TableId, version: u64, own: u64) -> Result<(), Obstacle> {
        let current = self.state.suspensions().request_version(table, own);
        if version == current {
            return Ok(());
        }
        Err(match self.state.lacks_suspension(table, version) {
            true => Obstacle::SchemaBehind,
            false if version > current && !self.state.is_dropped(table) => Obstacle::PlacementBehind,
            false => Obstacle::stale(own),
        })
    }

    /// Like `check_version`, for a read, whose sender must also know of the same dropped columns.
    pub(in crate::requests) fn check_read_version(
        &self,
        table: TableId,
        version: u64,
        own: u64,
    ) -> Result<(), Obstacle> {
        let version = version.checked_sub(self.state.read_version_offset(table)).ok_or_else(|| Obstacle::stale(own))?;
        self.check_version(table, version, own)
    }

    /// The vnode of a record that is being admitted, and its placement version.
    pub(super) fn placed(&self, record: &CheckedRecord) -> (Vnode, u64) {
        let vnode = self.state.ring().vnode_bits().vnode(record.token());
        (vnode, self.state.ring().placement(vnode))
    }

    /// Whether a vnode has a later placement version than the one under which a record was admitted.
    pub(in crate::requests) fn has_moved(&self, vnode: Vnode, placement: u64) -> bool {
        self.state.ring().placement(vnode) > placement
    }
}
