//! The protobuf front end of a lane: admits requests, resolves them against the schema, and encodes their results.

mod batch;
mod demand;
mod group;
mod guards;
mod outcome;
mod pipe;
mod position;
mod read;
mod request;
mod serial;
mod stored_keys;
mod table;
mod traced;
mod write;

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use trefoil_cluster::overload::Caller;
use trefoil_cluster::requests::Failure;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::Instant;
use trefoil_proto::v1;
use trefoil_proto::v1::pipe_operation::Op as Operation;

use super::admission::Permit;
use super::entrance::{Demand, Entrance, Job, group_capacity, slow_down};
use super::lane::Lane;
use super::workload::{Rpc, Subject};
use crate::clock;
use crate::memory::{Account, Meter};
use crate::metrics::labels::Kind;

#[cfg(test)]
pub(super) use batch::Batch;
pub(super) use outcome::{decode_write, encode_failure, encode_write};
pub(super) use pipe::ANSWER_BYTES_MAX;
pub use pipe::{AnswerQueue, Answers};
pub(super) use read::{Reader, too_many_tombstones};
pub use request::Reply;
pub(super) use request::{Request, peer_answer};
pub(crate) use traced::options_of;
pub(super) use write::Forwarded;

use group::Group;
use request::Arrival;
use traced::{BeginTrace, Traced};

/// A client's operation as it arrived.
pub struct Incoming {
    /// The operation.
    pub operation: Operation,
    /// Its encoded size.
    pub bytes: usize,
    /// Its timeout, if it has one.
    pub timeout: Option<Duration>,
    /// Where the answer is sent.
    pub reply: Reply,
}

/// An operation that has passed admission and is not resolved yet.
pub(super) struct Admitted {
    operation: Operation,
    reply: Reply,
    arrived: Instant,
    deadline: Instant,
    pub(super) permit: Permit,
    traced: Option<Box<Traced>>,
}

impl Admitted {
    pub(super) fn kind(&self) -> Kind {
        Kind::of(&self.operation)
    }

    pub(super) fn fail(self, state: &ClusterState, error: v1::Error) {
        let subject = self.subject(state).unwrap_or(Subject::Unknown);
        let mut request = Request::new(Kind::of(&self.operation), self.reply, Bytes::new(), Some(self.permit));
        request.subject = subject;
        request.since(self.arrived).traced(self.traced).fail(error);
    }

    fn subject(&self, state: &ClusterState) -> Option<Subject> {
        let (keyspace, table) = self.operation.tables(state).into_iter().next()?;
        let (keyspace, table) =
            (state.schema().keyspace_named(keyspace)?, state.schema().table_named(keyspace, table)?);
        Some(Subject::Rpc(Rpc::of(&self.operation)?, keyspace.clone(), table.clone()))
    }
}

impl Lane {
    /// Starts a client's operation; the answer is sent to `reply`. Never blocks.
    pub fn begin(self: &Arc<Self>, operation: Operation, timeout: Option<Duration>, reply: Reply) {
        let bytes = operation.encoded_len();
        self.begin_together([Incoming { operation, bytes, timeout, reply }]);
    }

    /// Starts operations that arrived together, for a caller without a role or an address.
    pub fn begin_together(self: &Arc<Self>, operations: impl IntoIterator<Item = Incoming>) {
        let meter = Meter::default();
        self.begin_operations(&Caller::default(), meter.account(self.shared.admission.memory()), &|| None, operations);
    }

    /// Starts, queues or refuses each of the operations that arrived together from `caller`. Never blocks.
    pub(crate) fn begin_operations(
        &self,
        caller: &Caller,
        account: &Arc<Account>,
        begin_trace: BeginTrace<'_>,
        operations: impl IntoIterator<Item = Incoming>,
    ) {
        let limits = &self.shared.limits;
        let now = clock::now();
        let state = self.shared.cluster.load();
        let entrance = Entrance::new(self, &state, caller, account, now);

        let admit = |Incoming { mut operation, bytes, timeout, reply }: Incoming| {
            let traced = Traced::begin(&mut operation, begin_trace);
            let timeout = timeout.unwrap_or(limits.timeout_default).min(limits.timeout_max);
            let deadline = now.plus_us(u64::try_from(timeout.as_micros()).unwrap_or(u64::MAX));
            let admitted = match timeout.is_zero() {
                true => Err(encode_failure(Failure::expired_in_queue())),
                false => entrance.admit(&operation, bytes),
            };
            match admitted {
                Ok((permit, flow)) => {
                    let admitted = Admitted { operation, reply, arrived: now, deadline, permit, traced };
                    let Some(flow) = flow else { return Some(admitted) };
                    entrance.enqueue(flow, Job::Grpc(admitted), deadline);
                }
                Err(error) => Request::new(Kind::of(&operation), reply, Bytes::new(), None).traced(traced).fail(error),
            }
            None
        };

        self.start_operations(&state, operations.into_iter().filter_map(admit));
    }

    /// Resolves all operations, then starts all writes, then all reads, so that the code of each phase stays in the
    /// instruction cache.
    pub(super) fn start_operations(&self, state: &Arc<ClusterState>, operations: impl Iterator<Item = Admitted>) {
        let shared = &*self.shared;
        let capacity = group_capacity(&operations);
        let mut group = Group::default();
        for Admitted { operation, reply, arrived, deadline, permit, traced } in operations {
            slow_down();
            let recording = traced.as_ref().and_then(|traced| traced.recording.clone());
            let permit = Cell::new(Some(permit));
            let traced = Cell::new(traced);
            let arrival = Arrival { shared, state, permit, traced, arrived, deadline, hops: 0 };

            // A traced operation has a group of its own.
            if let Some(recording) = &recording {
                std::mem::take(&mut group).start(self, None);
                recording.add(|| "Admitted the request".to_owned());
            }
            group.add(&arrival, operation, reply, capacity);
            if let Some(recording) = recording {
                std::mem::take(&mut group).start(self, Some(recording.trace.clone()));
            }
        }
        group.start(self, None);
    }
}
