//! Storing and sending hints.
//!
//! A replica misses a write if it is down, fails, or has not replied by the deadline. `store_hints` then passes the
//! record to the host, which keeps it in that replica's hint log and later hands it back for sending. A hint that was
//! sent is an operation in the slab, so broken links and deadlines are handled as for any request.
//!
//! ```text
//!   hint ─► its replica has reported the mutation ─► done
//!        ─► sent ─┬─ acknowledged ─► done
//!                 └─ too late ─┬─ another replica has it, or it is too old ─► done
//!                              └─ no replica has it ─► logged here under a new ID, from where the others fetch it
//! ```

use trefoil_model::codec::CheckedRecord;
use trefoil_model::{Instant, NodeId, Stamp, Table, Vnode};
use trefoil_storage::received::exchange::Whereabouts;

use super::Write;
use crate::coordinator::{FailureReason, indices};
use crate::hints::delivery::Outcome;
use crate::hints::late::{Remedy, remedy};
use crate::hints::{Hint, Place, route};
use crate::requests::Context;
use crate::requests::host::Host;
use crate::requests::in_flight::Op;
use crate::requests::messages::{Reply, ToPeer};
use crate::requests::replica::admission::DroppedTable;
use crate::requests::roles::Replicator;
use crate::requests::route::Route;

/// How long a replica may take to log a hint, in microseconds.
const TIMEOUT_US: u64 = 5_000_000;

/// A hint that still needs to be delivered, and its destination.
pub struct RoutedHint(HintInFlight);

/// A hint that was sent.
pub(in crate::requests) struct HintInFlight {
    /// The node for which the hint was stored.
    target: NodeId,
    /// The hint's position in the hint log of `target`.
    place: Place,
    /// The node to which the hint was sent.
    pub(in crate::requests) node: NodeId,
    pub(in crate::requests) deadline: Instant,
    vnode: Vnode,
    /// The placement version under which `node` was chosen, with the table's suspension count.
    version: u64,
    record: CheckedRecord,
    /// Whether the hint came too late and is being logged here under a new ID.
    has_new_id: bool,
}

impl<H: Host> Context<'_, H> {
    /// Stores a hint for each replica that is now known to miss the write, except those reached through delegates.
    pub(super) fn store_hints(&mut self, write: &mut Write<H::Callers>) {
        if !may_be_hinted(&write.record) {
            return;
        }

        let missed = write.op.take_missed() & !write.delegations.remote;
        for replica in indices(missed) {
            let target = write.replicas.nodes[replica].node;
            let slice = (write.record.keyspace(), write.replicas.vnode);
            self.host.store_hint(target, slice, write.record.bytes());
        }
    }

    /// Finds the replica that currently has `target`'s role. An error is the final outcome of the hint.
    pub fn route_hint(&self, target: NodeId, place: Place, hint: &Hint) -> Result<RoutedHint, Outcome> {
        let keyspace = self.state.schema().keyspace(hint.keyspace).map(|keyspace| &**keyspace);
        let node = route::destination(self.state.ring(), keyspace, hint.vnode, target, self.host.id());
        let record = CheckedRecord::trusted(hint.record.clone()).map_err(|_| Outcome::Unacceptable)?;
        if self.host.whereabouts(&record, node) == Whereabouts::There {
            return Err(Outcome::Acknowledged);
        }

        let vnode = hint.vnode;
        let deadline = self.host.now().plus_us(TIMEOUT_US);
        let version = self.state.suspensions().request_version(record.table(), self.state.ring().placement(vnode));
        Ok(RoutedHint(HintInFlight { target, place, node, deadline, vnode, version, record, has_new_id: false }))
    }

    /// Logs a hint that is meant for this node.
    fn log_own_hint(&mut self, id: u64, hint: &HintInFlight) -> Result<(), FailureReason> {
        let checked = CheckedRecord::check(hint.record.bytes().clone());
        let (record, last_column) = checked.map_err(|_| FailureReason::Malformed)?;
        let admitted = self.admit_record(&record, last_column, hint.version, DroppedTable::Accept);
        let durability = admitted.map_err(|obstacle| obstacle.into_reason())?;
        self.log(id, record, durability, hint.deadline).map(drop)
    }
}

impl<H: Host> Replicator<'_, '_, H> {
    /// Sends a hint. Its outcome is either returned as the error or passed to [`Host::finish_hint`].
    pub fn send_hint(&mut self, RoutedHint(hint): RoutedHint) -> Result<(), Outcome> {
        let id = self.ops.reserve();
        let version = hint.version;
        let sent = match hint.node == self.node.host.id() {
            true => self.node.log_own_hint(id, &hint),
            false => self.node.host.send(hint.node, id, version, hint.deadline, ToPeer::Hint(hint.record.bytes())),
        };

        let Err(outcome) = sent.map_err(outcome_of) else {
            self.ops.settle(id, Some(Op::Hint(Box::new(hint))));
            return Ok(());
        };

        self.ops.settle(id, None);
        if outcome != Outcome::TooLate {
            return Err(outcome);
        }
        self.finish_hint(hint, outcome);
        Ok(())
    }

    pub(in crate::requests) fn on_hint_reply(&mut self, hint: HintInFlight, reply: Reply) {
        let is_logged = matches!(reply, Reply::Acknowledged);
        self.finish_hint(hint, if is_logged { Outcome::Acknowledged } else { outcome_of(reply.into_reason()) });
    }

    pub(in crate::requests) fn finish_hint(&mut self, hint: HintInFlight, outcome: Outcome) {
        let target = hint.target;
        let place = hint.place;
        let outcome = match (hint.has_new_id, outcome) {
            (false, Outcome::TooLate) => match self.rescue_late_hint(hint) {
                Ok(()) => return,
                Err(outcome) => outcome,
            },
            (false, outcome) => outcome,
            (true, Outcome::Acknowledged) => Outcome::TooLate,
            // Delivery starts over.
            (true, _) => Outcome::NotNow,
        };
        self.node.host.finish_hint(target, place, outcome);
    }

    /// Handles a hint that came too late. `Ok` means that it is queued for this node's log; an error is its outcome.
    fn rescue_late_hint(&mut self, hint: HintInFlight) -> Result<(), Outcome> {
        let host = &self.node.host;
        let state = self.node.state;
        let table = state.schema().table(hint.record.table()).ok_or(Outcome::TooLate)?;
        let keyspace = state.schema().keyspace(table.keyspace).ok_or(Outcome::TooLate)?;
        let route = Route::of(state.ring(), keyspace, hint.vnode);
        // A vnode leaves a node only when the new replicas have all the data that the node had.
        if !route.has(route.counted(), host.id()) {
            return Err(Outcome::TooLate);
        }

        let whereabouts = host.whereabouts(&hint.record, hint.node);
        let remedy_at = |wall_us: i64| {
            let stamp = Stamp(host.catch_up().stamp_us(wall_us));
            // A revert repeats its own writes. With a new HLC timestamp, one could overrule the undo of that revert.
            let is_ordinary = hint.record.reversal().is_none();
            remedy(whereabouts, || Ok(is_ordinary && state.allows_new_id(table, &hint.record, stamp)?))
                .map_err(|_| Outcome::Unacceptable)
        };

        match remedy_at(host.wall_us())? {
            Remedy::Leave => Err(Outcome::TooLate),
            Remedy::NameAnew => self.log_under_new_id(hint, table, &route),
            // The hint may be the last copy of a write, so only the trusted time can give it up.
            Remedy::GiveUp if remedy_at(host.trusted_wall_us())? != Remedy::GiveUp => Err(Outcome::NotNow),
            Remedy::GiveUp => {
                let table = &table.name;
                let stamp = hint.record.stamp().0;
                tracing::warn!(table, stamp, "dropped a hint: no replica has the write, and it is too old to retry");
                Err(Outcome::TooLate)
            }
        }
    }

    fn log_under_new_id(&mut self, hint: HintInFlight, table: &Table, route: &Route) -> Result<(), Outcome> {
        let own = self.node.host.id();
        if !route.has(route.new, own) {
            return Err(Outcome::TooLate);
        }
        if !self.node.may_coordinate(table.keyspace, route) {
            return Err(Outcome::NotNow);
        }

        let mut guard = self.node.next_stamp(Stamp::default()).map_err(|_| Outcome::NotNow)?;
        // The decision was based on the wall clock, and the timestamp is a little later.
        if !self.node.state.allows_new_id(table, &hint.record, guard.stamp).unwrap_or(false) {
            return Err(Outcome::NotNow);
        }

        let record = hint.record.named_anew(guard.name(table.keyspace, hint.vnode), guard.stamp);
        self.node.host.on_stamped(&record, None);
        let id = self.ops.reserve();
        let deadline = self.node.host.now().plus_us(TIMEOUT_US);
        let queued = self.node.log(id, record, table.options.durability, deadline);
        drop(guard);

        let hint = HintInFlight { node: own, deadline, has_new_id: true, ..hint };
        self.ops.settle(id, queued.is_ok().then(|| Op::Hint(Box::new(hint))));
        queued.map(drop).map_err(|_| Outcome::NotNow)
    }
}

/// Whether a record may be stored as a hint. A late hint would get a new mutation ID, which a commit must not. Replicas
/// fetch the records of Paxos and of internal tables themselves.
fn may_be_hinted(record: &CheckedRecord) -> bool {
    record.paxos_tag().is_none() && !record.table().is_internal()
}

/// Converts a replica's failure to the outcome of a hint.
fn outcome_of(reason: FailureReason) -> Outcome {
    match reason {
        FailureReason::TooLate => Outcome::TooLate,
        FailureReason::Malformed => Outcome::Unacceptable,
        FailureReason::Disconnected | FailureReason::Expired => Outcome::Lost,
        FailureReason::Overloaded
        | FailureReason::Storage
        | FailureReason::DiskFull
        | FailureReason::Stale
        | FailureReason::Clock
        | FailureReason::TooLarge => Outcome::NotNow,
        FailureReason::Lagging | FailureReason::Overtaken => Outcome::Acknowledged,
    }
}
