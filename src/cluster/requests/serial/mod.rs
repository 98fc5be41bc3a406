//! Conditional writes and serial reads: Paxos per partition. `docs/replication.md` has the safety argument.
//!
//! ```text
//!   request ─► the partition's leader ─► queue ─► prepare and read ─► decide ─► accept ─► commit ─► answer
//!                                                  ▲   └─ an unfinished proposal ─► accept ─► commit ─┐
//!                                                  └──────────────────────────────────────────────────┘
//! ```
//!
//! The leader is the first live replica. It only avoids contention: any number of nodes may lead a partition at once.
//! It runs one round per partition at a time, for all queued operations that need the same read.
//! Accept and commit are ordinary writes, the first to the keyspace's table of proposals, so the proposals survive
//! restarts, moves and rebuilds like any data. The read is repeated after the prepare unless `early_read.rs` allows its
//! rows.
//!
//! **Invariants:**
//!
//! - A replica acknowledges a proposal only if, after storing it, it has promised no later ballot.
//! - Every answer rests on a chosen proposal, which is empty for a read or a failed condition (B005).
//! - Once a write was proposed, its failure has an unknown outcome (B022, B059).
//! - A commit gets its mutation ID under the placement version of its ballot, and within the commit window.
//! - A write is reported as applied only after its commit, and is above everything that it overwrites.

mod acceptor;
mod claims;
mod combine;
mod early_read;
mod future_data;
mod partitions;
mod prepare;
mod proposal;
mod proposer;
mod steps;

use std::fmt;

use bytes::Bytes;
use trefoil_model::{Invalid, NodeId, PartitionKey, Target, Type};

use super::Context;
use super::failure::{Cause, Failure, RETRY_AFTER_MS};
use super::handoff::Subject;
use super::host::{Callers, Host};
use super::messages::wire::Body;
use super::operation::{ReadRequest, ReadTarget, ResultPage, WriteResult};
use super::recipient::Caller;
use super::roles::SerialOps;
use crate::coordinator::{Consistency, indices};

pub(super) use acceptor::Proposed;
use combine::Operation;
pub(super) use future_data::SEEN_FUTURE_DATA;
use partitions::Entered;
pub(super) use partitions::Partition;
pub use partitions::SerialPartitions;
pub(super) use proposal::reencode_proposal;
pub use proposal::unsettled_write;
pub(super) use proposer::{Proposer, Turn};

/// The replicas that agree on a conditional write or a serial read. All operations on a partition must use the same
/// level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SerialLevel {
    /// A quorum of all replicas.
    #[default]
    Serial,
    /// A quorum of the replicas in the coordinator's region.
    LocalSerial,
}

/// A conditional write or a serial read.
#[derive(Debug, Clone)]
pub struct SerialRequest {
    /// The read of one partition. Its consistency level is that of the commit.
    pub read: ReadRequest,
    /// The replicas that must agree.
    pub serial: SerialLevel,
    /// The conditions and changes of a write, for [`Host::decide`]. `None` for a read.
    pub program: Option<Bytes>,
}

/// The result of a conditional write, a serial read or a logged batch.
#[derive(Debug)]
pub struct SerialResult {
    /// Set if a write was applied. The timestamps of a partition's conditional writes increase.
    pub written: Option<WriteResult>,
    /// The rows that were read; empty if a write was applied.
    pub page: ResultPage,
}

impl SerialLevel {
    /// The ordinary level with the same quorums.
    pub fn quorum(self) -> Consistency {
        match self {
            SerialLevel::Serial => Consistency::Quorum,
            SerialLevel::LocalSerial => Consistency::LocalQuorum,
        }
    }
}

impl fmt::Display for SerialLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            SerialLevel::Serial => "SERIAL",
            SerialLevel::LocalSerial => "LOCAL_SERIAL",
        })
    }
}

impl SerialRequest {
    /// Checks that the request can run at all, and returns its partition.
    fn check(&self) -> Result<PartitionKey, Failure> {
        let table = &self.read.table;
        let refuse = |reason: String| table.refuse(Invalid::new(reason));
        let feature = if self.program.is_some() { "a conditional write" } else { "a serial read" };
        if table.table.columns.iter().any(|column| column.ty == Type::Counter) {
            return Err(refuse(format!("{feature} cannot use a table of counters")));
        }
        match &self.read.targets[..] {
            [ReadTarget { target: Target::Partition(key), .. }] => Ok(key.clone()),
            _ => Err(refuse(format!("{feature} must name exactly one partition"))),
        }
    }
}

impl<H: Host> SerialOps<'_, '_, H> {
    /// Starts a conditional write or a serial read, or hands it to the partition's leader.
    pub fn serial(&mut self, request: SerialRequest, caller: <H::Callers as Callers>::Serial) {
        self.route_serial(request, self.node.host.id(), Caller::Host(caller));
    }

    /// Finds the leader of an operation that `origin` has received.
    pub(super) fn route_serial(&mut self, mut request: SerialRequest, origin: NodeId, caller: Caller<H::Callers>) {
        request.read.table.refresh(self.node.state);
        request.read.table.follow_truncation(self.node.state);
        let (key, mut leaders) = match request.check().and_then(|key| Ok((self.node.leaders(&request, &key)?, key))) {
            Ok((leaders, key)) => (key, leaders),
            Err(failure) => return self.node.conclude(caller, Err(failure)),
        };

        let is_new_write = request.program.is_some() && matches!(caller, Caller::Host(_));
        if is_new_write && leaders.len() > 1 && self.node.host.holds_writes(request.read.table.table.id) {
            leaders.retain(|node| *node != self.node.host.id());
        }

        let Some(first) = leaders.first() else { return self.node.conclude(caller, Err(Failure::cannot_coordinate())) };
        if *first == self.node.host.id() {
            return self.lead(request, origin, caller);
        }
        let body = Body::lead(origin, key, &request);
        let deadline = request.read.deadline;
        self.hand_off((body, Subject::Serial(Box::new(request), origin)), leaders, deadline, caller);
    }

    /// Queues an operation that `origin` has received, and starts it if its partition is free.
    pub(super) fn lead(&mut self, request: SerialRequest, origin: NodeId, caller: Caller<H::Callers>) {
        let key = match request.check() {
            Ok(key) => key,
            Err(failure) => return self.node.conclude(caller, Err(failure)),
        };
        if request.program.is_some()
            && let Err(failure) = self.node.check_backpressure(&request.read.table)
        {
            return self.node.conclude(caller, Err(failure));
        }

        // A timestamp that is not credible is ignored.
        let _ = self.node.observe(request.read.observed);
        let trace = self.node.host.current_trace().cloned();
        match self.partitions.enter(Operation { request, key, origin, caller, arrival: 0, trace }) {
            Entered::First(operation) => {
                if let Some(proposer) = Proposer::new(vec![operation], self.node.host.recently()) {
                    self.prepare(proposer);
                }
            }
            Entered::Queued => self.node.host.trace_step(|| "Waiting for earlier rounds of the partition".to_owned()),
            Entered::Full(operation) => {
                self.node.conclude(operation.caller, Err(Failure::overloaded("partition", RETRY_AFTER_MS)));
            }
        }
    }

    /// Fails the operations that have waited for their partition until their deadline.
    pub(super) fn expire_serial_waiters(&mut self) {
        for operation in self.partitions.take_expired(self.node.host.now()) {
            self.node.conclude(operation.caller, Err(contended()));
        }
    }
}

impl<H: Host> Context<'_, H> {
    /// The live replicas that may lead the partition, best first. Fails if too few are alive for a quorum.
    ///
    /// The order is that of the ring, but during a move the replicas that keep the vnode come first: a leader that
    /// loses it cannot finish its proposal. Nodes on probation come last.
    fn leaders(&self, request: &SerialRequest, key: &PartitionKey) -> Result<Vec<NodeId>, Failure> {
        let table = &request.read.table;
        let level = request.serial.quorum();
        let route = table.route(key.token());
        let alive = self.write_op(level, table, &route)?.targets();
        let eligible = alive & route.new & self.requirement(level, &table.state, &route).scope();
        let can_lead = |node: &NodeId| {
            *node != self.host.id() || (self.may_coordinate(table.keyspace.id, &route) && self.can_stamp())
        };
        let mut leaders: Vec<NodeId> =
            indices(eligible).map(|at| route.replicas.nodes[at].node).filter(can_lead).collect();

        let ring = table.state.ring();
        let vnode = route.replicas.vnode;
        if ring.moving().is_some() {
            let old = ring.old_replicas_of(&table.keyspace, vnode);
            let new = ring.new_replicas_of(&table.keyspace, vnode);
            leaders.sort_by_key(|node| !(old.contains(*node) && new.contains(*node)));
        }
        let on_probation = self.host.on_probation(&route.replicas);
        leaders.sort_by_key(|node| route.has(on_probation, *node));
        Ok(leaders)
    }
}

/// The failure of an operation that never got its turn.
fn contended() -> Failure {
    Failure::not_applied(Cause::DeadlineExceeded(
        "the deadline passed while earlier conditional writes or serial reads of the partition were running".to_owned(),
    ))
}
