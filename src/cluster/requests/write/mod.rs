//! Writes that this node coordinates. `write` below is the main path:
//!
//! ```text
//!   forward or admit ─► stamp ─► encode ─► replicate ─► count replies ─► answer ─► hints for replicas that missed it
//! ```
//!
//! | part | job |
//! |---|---|
//! | `forward`, `backpressure` | writes that another node must coordinate, or that must slow down |
//! | `waiting` | writes that cannot get a timestamp yet |
//! | `client_clock`, `raising` | default timestamps that are ahead of the clock, or not above a conditional write |
//! | `backdated`, `during_undo`, `dropped_columns` | writes that conflict with purging, an undo or the schema |
//! | `encoding` | builds the record |
//! | `replication`, `delegation` | send it within this region and to others, and count the replies |
//! | `retry`, `hints` | writes that missed their level, and replicas that missed a write |
//! | `counter_order`, `counters` | the probe before each write to a counter table, and increments |
//! | `part`, `compensation` | mutations that arrive encoded: of batches, rewinds and reverts |

pub(super) mod backdated;
mod backpressure;
pub(super) mod client_clock;
pub(crate) mod compensation;
mod counter_order;
pub(super) mod counters;
pub(super) mod delegation;
pub(super) mod dropped_columns;
pub(super) mod during_undo;
pub(super) mod encoding;
pub(super) mod forward;
pub(super) mod hints;
pub(crate) mod part;
mod raising;
mod replication;
pub(super) mod retry;
pub(super) mod waiting;

use std::sync::Arc;

use trefoil_meta::ring::Replicas;
use trefoil_model::codec::CheckedRecord;
use trefoil_model::{Instant, NodeId, Stamp, Table, Timestamp};

use self::delegation::Delegations;
use self::during_undo::{check_timestamps, timestamps_of};
use self::encoding::EncodedWrite;
use self::raising::Standings;
use self::retry::{Attempts, Retry};
use self::waiting::Waiting;
use super::failure::Failure;
use super::host::{Callers, Host, Writer};
use super::operation::{WriteBody, WriteRequest, WriteResult};
use super::recipient::Recipient;
use super::roles::Writes;
use super::route::Route;
use super::stamps::NoStamp;
use crate::coordinator::{Consistency, WriteOp};

impl<H: Host> Writes<'_, '_, H> {
    /// Starts a write, or forwards it to a replica if this node may not coordinate it.
    #[inline]
    pub fn write(&mut self, request: WriteRequest, writer: Writer<H>) {
        match request.table.table.has_counters() {
            true => self.write_counters(request, writer),
            false => self.coordinate(request, writer),
        }
    }

    /// Like `write`, for a write that needs no probe or has had it.
    fn coordinate(&mut self, mut request: WriteRequest, writer: Writer<H>) {
        // Forward or admit, by the current metadata.
        request.table.refresh(self.node.state);
        request.follow_truncation(self.node.state);
        let route = request.table.route(request.key.token());
        match self.admit_write(&request, &route) {
            Ok(Admission::Coordinate) => {}
            Ok(Admission::Forward) => return self.forward(request, writer, &route),
            Err(failure) => return self.node.host.finish_write(writer, Err(failure)),
        }
        match self.node.follow_client_clock(&mut request) {
            Ok(None) => {}
            Ok(Some(until)) => return self.node.wait_until(self.ops, Waiting::Write(Box::new(request), writer), until),
            Err(failure) => return self.node.host.finish_write(writer, Err(failure)),
        }
        let has_default_timestamp = request.body.has_default_timestamp() && !request.table.table.has_counters();
        let WriteBody::Changes(changes) = &mut request.body else {
            return self.increment(request, writer, &route);
        };

        // Stamp. The guard is held until the record is queued for the replicas.
        let stamper = self.node.stamper;
        let mut guard = match stamper.next_in(route.replicas.vnode, request.observed, || self.node.stamp_us()) {
            Ok(guard) => guard,
            Err(no_stamp) => return self.wait_or_refuse(request, writer, no_stamp),
        };

        // Check the timestamps of the cells against a running undo, and against purging.
        let timestamps = timestamps_of(changes, request.default_timestamp.unwrap_or(guard.stamp.timestamp()));
        if let Err(failure) = check_timestamps(self.node.state, &request.table, request.key.token(), timestamps) {
            return self.node.host.finish_write(writer, Err(failure));
        }
        if self.node.must_await_suspension(&request.table.table, changes, request.default_timestamp, guard.stamp) {
            let deadline = request.deadline;
            return self.node.wait_for_stamp(self.ops, Waiting::Backdated(Box::new(request), writer), deadline);
        }

        // Encode.
        let changes = std::mem::take(changes);
        let EncodedWrite { op, record, result } = match self.node.encode_write(&request, changes, &route, &mut guard) {
            Ok(encoded) => encoded,
            Err(failure) => return self.node.host.finish_write(writer, Err(failure)),
        };
        self.node.host.on_stamped(&record, Some((&writer, result.timestamp)));

        // Replicate.
        let durability = request.table.table.options.durability;
        let mut write = Write::new(op, route, record, request.level, request.deadline);
        write.clock_reading = has_default_timestamp.then_some(result.timestamp);
        write.caller = Some((Recipient::Host(writer), result));
        write.source = Source::Changes(request.table.table);
        self.replicator().replicate(write, Some(durability));
        drop(guard);
    }

    /// Decides which node coordinates a write. An error refuses it.
    #[inline]
    fn admit_write(&self, request: &WriteRequest, route: &Route) -> Result<Admission, Failure> {
        let table = &request.table;
        let is_increment = matches!(request.body, WriteBody::Increment(_));
        // An increment reads the node's own replica first.
        let cannot_read = is_increment && !table.state.loads().may_read(self.node.host.id(), table.table.id);
        if cannot_read || !self.node.may_coordinate(table.keyspace.id, route) {
            return Ok(Admission::Forward);
        }

        match self.node.check_backpressure(table) {
            Ok(()) => Ok(Admission::Coordinate),
            // The other replicas may meet the level without this one.
            Err(_) if request.hops == 0 && !self.node.candidates(request.level, table, route).is_empty() => {
                Ok(Admission::Forward)
            }
            Err(failure) => Err(failure),
        }
    }

    /// Handles a write that got no timestamp. It waits if one will be available soon.
    fn wait_or_refuse(&mut self, request: WriteRequest, writer: Writer<H>, no_stamp: NoStamp) {
        let deadline = request.deadline;
        match no_stamp {
            NoStamp::Soon => self.node.wait_for_stamp(self.ops, Waiting::Write(Box::new(request), writer), deadline),
            no_stamp => self.node.host.finish_write(writer, Err(no_stamp.into())),
        }
    }
}

/// The node that coordinates a write.
enum Admission {
    /// This one.
    Coordinate,
    /// Another replica.
    Forward,
}

/// A write that has its mutation ID.
pub(super) struct Write<C: Callers> {
    pub(super) op: WriteOp,
    /// All holders, including learners.
    pub(super) replicas: Replicas,
    pub(super) is_joint: bool,
    pub(super) record: CheckedRecord,
    /// The caller and its result, until it is answered.
    pub(super) caller: Option<(Recipient<C::Writer, C>, WriteResult)>,
    pub(super) level: Consistency,
    pub(super) deadline: Instant,
    pub(super) attempts: Attempts,
    /// Set while the write has failed and waits for another attempt.
    pub(super) retry: Option<Retry>,
    pub(super) delegations: Delegations,
    pub(super) source: Source,
    /// The default timestamp of a plain write whose changes use it. Only that one must be above conditional writes.
    pub(super) clock_reading: Option<Timestamp>,
    pub(super) standings: Standings,
    /// Whether the write completes an interrupted batch or conditional write, so that its success is reported to no
    /// client.
    pub(super) is_recovery: bool,
}

/// The part of its request that a write keeps in order to continue after a TRUNCATE.
pub(super) enum Source {
    /// The write is a step of another operation, which continues as a whole.
    Step,
    Changes(Arc<Table>),
    Increment(Box<WriteRequest>),
}

impl<C: Callers> Write<C> {
    /// A first attempt that has no caller yet.
    pub(super) fn new(
        op: WriteOp,
        route: Route,
        record: CheckedRecord,
        level: Consistency,
        deadline: Instant,
    ) -> Box<Write<C>> {
        let delegations = Delegations::default();
        let is_joint = route.is_joint();
        let replicas = route.replicas;
        Box::new(Write {
            op,
            replicas,
            is_joint,
            record,
            caller: None,
            level,
            deadline,
            attempts: Attempts::default(),
            retry: None,
            delegations,
            source: Source::Step,
            clock_reading: None,
            standings: Standings::default(),
            is_recovery: false,
        })
    }

    pub(super) fn stamp(&self) -> Stamp {
        self.record.stamp()
    }

    pub(super) fn due(&self) -> Instant {
        match &self.retry {
            Some(retry) => retry.at,
            None => self.takeover_at().map_or(self.deadline, |at| at.min(self.deadline)),
        }
    }

    pub(super) fn waits_for(&self, node: NodeId) -> bool {
        self.index_of(node).is_some_and(|replica| self.op.outstanding() >> replica & 1 == 1)
            || self.delegations.is_delegate(node)
    }

    pub(super) fn index_of(&self, node: NodeId) -> Option<usize> {
        self.replicas.nodes.iter().position(|replica| replica.node == node)
    }
}
