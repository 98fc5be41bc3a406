//! Resolved operations that enter the core together.

use trefoil_cluster::requests::trace::Trace;
use trefoil_cluster::requests::{ReadRequest, SerialRequest, WriteRequest};
use trefoil_proto::v1;
use trefoil_proto::v1::pipe_answer::Result as Answer;
use trefoil_proto::v1::pipe_operation::Op as Operation;

use super::read::Reader;
use super::request::{Arrival, Reply, Request};
use super::stored_keys;
use crate::coordinate::host::{self, SerialCallback};
use crate::coordinate::lane::Lane;

/// The operations by kind.
#[derive(Default)]
pub(super) struct Group {
    writes: Vec<(WriteRequest, Request)>,
    reads: Vec<(ReadRequest, Reader)>,
    serials: Vec<(SerialRequest, SerialCallback)>,
    logged_batches: Vec<(Vec<WriteRequest>, SerialCallback)>,
}

impl Group {
    /// Resolves one of about `capacity` operations. Answers an invalid one.
    #[inline]
    pub(super) fn add(&mut self, arrival: &Arrival<'_>, operation: Operation, reply: Reply, capacity: usize) {
        let Group { writes, reads, serials, logged_batches } = self;
        match &operation {
            Operation::Mutate(_) if writes.is_empty() => writes.reserve(capacity),
            Operation::Read(_) if reads.is_empty() => reads.reserve(capacity),
            _ => {}
        }

        match operation {
            Operation::Mutate(request) => writes.extend(arrival.mutate(*request, reply)),
            Operation::Increment(request) => writes.extend(arrival.increment(*request, reply)),
            Operation::Batch(request) => arrival.batch(*request, reply, writes),
            Operation::Read(request) => reads.extend(arrival.read(*request, reply)),
            Operation::ConditionalWrite(request) => serials.extend(arrival.conditional_write(*request, reply)),
            Operation::SerialRead(request) => serials.extend(arrival.serial_read(*request, reply)),
            Operation::LoggedBatch(request) => logged_batches.extend(arrival.logged_batch(*request, reply)),
            Operation::Execute(_) | Operation::Prepare(_) => {
                let invalid = v1::InvalidDetail::new("CQL statements must be sent to the node's gRPC port");
                reply.send(Answer::Error(Box::new(v1::Error::invalid(invalid))));
            }
        }
    }

    /// Starts the operations. With a trace, the group must hold only that request.
    pub(super) fn start(self, lane: &Lane, trace: Option<Trace>) {
        let Group { writes, reads, serials, logged_batches } = self;
        if writes.is_empty() && reads.is_empty() && serials.is_empty() && logged_batches.is_empty() {
            return;
        }

        let sampler = lane.shared.admission.sampler();
        if sampler.is_active() {
            for (write, _) in &writes {
                sampler.count_write(write);
            }
            for (request, _) in &serials {
                sampler.count_conditional(request);
            }
            for write in logged_batches.iter().flat_map(|(parts, _)| parts) {
                sampler.count_write(write);
            }
            for (read, _) in &reads {
                sampler.count_read(read);
            }
        }

        lane.coordinate_traced(trace.clone(), |coordinator| {
            for (request, writer) in writes {
                match stored_keys::are_needed(&request) {
                    true => write_after_read(lane, trace.clone(), request, writer),
                    false => coordinator.writes().write(request, host::Writer::Grpc(writer)),
                }
            }
            for (request, caller) in serials {
                coordinator.serial_ops().serial(request, caller);
            }
            for (parts, caller) in logged_batches {
                match parts.iter().any(stored_keys::are_needed) {
                    true => log_after_reads(lane, trace.clone(), parts, caller),
                    false => coordinator.serial_ops().logged_batch(parts, caller),
                }
            }
            coordinator.reads().read(reads.into_iter().map(|(request, reader)| (request, host::Reader::Grpc(reader))));
        });
    }
}

#[cold]
fn write_after_read(lane: &Lane, trace: Option<Trace>, request: WriteRequest, writer: Request) {
    stored_keys::redirect(lane, trace.clone(), vec![request], |lane, redirected| match redirected {
        Ok(mut one) => lane.coordinate_traced(trace, |it| it.writes().write(one.remove(0), host::Writer::Grpc(writer))),
        Err(failure) => writer.finish_write(Err(failure)),
    });
}

#[cold]
fn log_after_reads(lane: &Lane, trace: Option<Trace>, parts: Vec<WriteRequest>, caller: SerialCallback) {
    stored_keys::redirect(lane, trace.clone(), parts, |lane, redirected| match redirected {
        Ok(parts) => lane.coordinate_traced(trace, |coordinator| coordinator.serial_ops().logged_batch(parts, caller)),
        Err(failure) => caller(lane, Err(failure)),
    });
}
