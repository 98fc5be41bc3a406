//! Hints on their way: each is an operation of a lane, so that lost links and deadlines are seen as for any other.
//!
//! ```text
//!   hint ─► its node has it, as it has told ─► done
//!        ─► sent ─┬─ acknowledged ──────────► done
//!                 └─ too late ─► hints::late ─┬─ others have it, or too old ─► done
//!                                             └─ nobody has it ─► logged here under another name ─► done; others get it as what they lack
//! ```

use std::sync::Arc;
use std::time::Duration;

use trefoil::codec::CheckedRecord;
use trefoil::coordinator::FailureReason;
use trefoil::hints::delivery::Outcome;
use trefoil::hints::late::{Remedy, remedy};
use trefoil::hints::{Hint, Place, route};
use trefoil::model::{Durability, Instant, NodeId, Stamp};
use trefoil::received::exchange::Whereabouts;
use trefoil_proto::v1;

use super::Lane;
use super::ops::Op;
use super::write::timeout_ms;
use crate::clock;
use crate::hints::Postman;
use crate::replica::{Ticket, WriteJob};

/// How long a node may take to log a hint.
const HINT_TIMEOUT: Duration = Duration::from_secs(5);

/// A hint that was sent.
pub(super) struct Hinted {
    /// For whom it was kept.
    target: NodeId,
    /// Where it ends in the log of that target.
    place: Place,
    /// Where it was sent to.
    pub(super) node: NodeId,
    pub(super) deadline: Instant,
    errand: Errand,
}

/// What a hint is on its way for.
enum Errand {
    /// To be logged by whoever missed it.
    Deliver(Hint),
    /// It came too late for that, and is being logged here under another name.
    NameAnew,
}

/// Carries hints over the links of lanes, those for one node always over the same one.
pub struct LanePostman {
    lanes: Vec<Arc<Lane>>,
}

impl LanePostman {
    /// Over these lanes, of which there is at least one.
    pub fn new(lanes: Vec<Arc<Lane>>) -> LanePostman {
        LanePostman { lanes }
    }

    fn lane(&self, target: NodeId) -> &Arc<Lane> {
        &self.lanes[target.0 as usize % self.lanes.len()]
    }
}

impl Postman for LanePostman {
    fn can_reach(&self, target: NodeId) -> bool {
        let shared = self.lane(target).shared();
        if shared.peers.alive().contains(&target) {
            return true;
        }
        // Of a node that owns nothing any more others have taken the place.
        !shared.cluster.load().ring().node(target).is_some_and(|node| node.state.owns_vnodes())
    }

    fn send(&self, target: NodeId, place: Place, hint: &Hint) -> Result<(), Outcome> {
        self.lane(target).send_hint(target, place, hint)
    }
}

impl Lane {
    /// Sends a hint for `target` to whoever stands in its place today, unless that one has it.
    fn send_hint(&self, target: NodeId, place: Place, hint: &Hint) -> Result<(), Outcome> {
        let (own, state) = (self.shared.identity.node, self.shared.cluster.load());
        let keyspace = state.keyspace(hint.keyspace).map(|keyspace| &**keyspace);
        let node = route::destination(state.ring(), keyspace, hint.vnode, target, own);
        let record = CheckedRecord::trusted(hint.record.clone()).map_err(|_| Outcome::Unacceptable)?;
        if self.shared.replication.whereabouts(&record, node) == Whereabouts::There {
            return Err(Outcome::Acknowledged);
        }
        let placement = state.ring().placement(hint.vnode);
        let deadline = clock::after(HINT_TIMEOUT);
        let errand = Errand::Deliver(hint.clone());
        let id = self.ops.lock().insert(Op::Hint(Hinted { target, place, node, deadline, errand }));
        let sent = if node == own {
            self.log_own_hint(id, hint, placement, deadline)
        } else {
            let op = Some(v1::peer_operation::Op::Hint(hint.record.clone()));
            let operation = v1::PeerOperation { id, timeout_ms: timeout_ms(deadline), placement, op };
            self.link(node).ok_or(FailureReason::Disconnected).and_then(|link| link.send(operation))
        };
        match sent.map_err(outcome_of) {
            Err(Outcome::TooLate) => drop(self.hint_done(id, Outcome::TooLate)),
            Err(outcome) => {
                self.ops.lock().remove(id);
                return Err(outcome);
            }
            Ok(()) => {}
        }
        Ok(())
    }

    /// A write that the own replica had refused.
    fn log_own_hint(&self, id: u64, hint: &Hint, placement: u64, deadline: Instant) -> Result<(), FailureReason> {
        let (record, durability) = self.check_own_hint(hint.record.clone(), placement)?;
        let ticket = Ticket { lane: self.number, id };
        let job = WriteJob { record, durability, deadline, ticket };
        self.shared.replica.submit(job).map_err(|(reason, _)| reason)
    }

    /// What became of a hint; whether it was one.
    pub(super) fn hint_done(&self, id: u64, outcome: Outcome) -> bool {
        let taken = self.ops.lock().remove_if(id, |op| matches!(op, Op::Hint(_)));
        let Some(Op::Hint(hinted)) = taken else { return false };
        let (target, place) = (hinted.target, hinted.place);
        let outcome = match (&hinted.errand, outcome) {
            (Errand::Deliver(hint), Outcome::TooLate) => match self.see_to_late(&hinted, hint) {
                Ok(()) => return true,
                Err(outcome) => outcome,
            },
            (Errand::Deliver(_), outcome) => outcome,
            (Errand::NameAnew, Outcome::Acknowledged) => Outcome::TooLate,
            // It is seen to from the beginning again.
            (Errand::NameAnew, _) => Outcome::NotNow,
        };
        self.shared.hints.outcome(target, place, outcome);
        true
    }

    /// Does what is to be done about a hint that came too late. The error is what becomes of it; there is none while it is on its
    /// way into the own log.
    fn see_to_late(&self, hinted: &Hinted, hint: &Hint) -> Result<(), Outcome> {
        let state = self.shared.cluster.load_full();
        let record = CheckedRecord::trusted(hint.record.clone()).map_err(|_| Outcome::Unacceptable)?;
        let table = state.table(record.table()).ok_or(Outcome::TooLate)?;
        let whereabouts = self.shared.replication.whereabouts(&record, hinted.node);
        let remedy_at = |wall_us: i64| {
            let stamp = Stamp(clock::catch_up().stamp_us(wall_us));
            remedy(whereabouts, &record, stamp, table.options.lateness_s).map_err(|_| Outcome::Unacceptable)
        };
        match remedy_at(clock::wall_us())? {
            Remedy::Leave => Err(Outcome::TooLate),
            Remedy::NameAnew => self.name_late_anew(hinted, hint, &record, table.options.durability),
            // The hint may be the last copy of a write: only the trusted time gives it up.
            Remedy::GiveUp if remedy_at(self.shared.replica.trusted_clock().now_us())? != Remedy::GiveUp => {
                Err(Outcome::NotNow)
            }
            Remedy::GiveUp => {
                let (table, stamp) = (&table.name, record.stamp().0);
                tracing::warn!(
                    table,
                    stamp,
                    "a hint is given up: no replica has the write, and it is too old to be made again"
                );
                Err(Outcome::TooLate)
            }
        }
    }

    fn name_late_anew(
        &self,
        Hinted { target, place, .. }: &Hinted,
        hint: &Hint,
        record: &CheckedRecord,
        durability: Durability,
    ) -> Result<(), Outcome> {
        let (own, state) = (self.shared.identity.node, self.shared.cluster.load_full());
        let replicas = state.keyspace(hint.keyspace).map(|keyspace| state.ring().replicas_of(keyspace, hint.vnode));
        let replicas = replicas.filter(|replicas| replicas.contains(own)).ok_or(Outcome::TooLate)?;
        if !self.shared.may_coordinate(hint.keyspace, &replicas) {
            return Err(Outcome::NotNow);
        }
        let mut turn = self.shared.naming.turn(Stamp::default()).map_err(|_| Outcome::NotNow)?;
        let record = record.named_anew(turn.name(hint.keyspace, hint.vnode), turn.stamp);
        let deadline = clock::after(HINT_TIMEOUT);
        let hinted = Hinted { target: *target, place: *place, node: own, deadline, errand: Errand::NameAnew };
        let id = self.ops.lock().insert(Op::Hint(hinted));
        let ticket = Ticket { lane: self.number, id };
        self.shared.replica.submit(WriteJob { record, durability, deadline, ticket }).map_err(|_| {
            self.ops.lock().remove(id);
            Outcome::NotNow
        })
    }
}

/// What a failure means for a hint.
pub(super) fn outcome_of(reason: FailureReason) -> Outcome {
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
    }
}
