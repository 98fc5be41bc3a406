//! The operations of statements that the core answers by a callback: conditional writes, serial reads, logged batches.

use trefoil_cluster::requests::{
    Cause, Coordinator, Effect, Failure, ReadRequest, SerialLevel, SerialRequest, SerialResult, WriteRequest,
};
use trefoil_cql::WriteType;
use trefoil_cql::modify::AppliedResult;
use trefoil_cql::native::consistency;

use super::errors::{self, Access};
use super::read::{Reader, Waiting};
use super::request::Request;
use crate::coordinate::grpc::{encode_failure, too_many_tombstones};
use crate::coordinate::host::{LaneHost, SerialCallback};
use crate::coordinate::lane::Lane;
use crate::coordinate::shared::Shared;
use crate::coordinate::top::Sampler;
use crate::coordinate::workload::serial_cost;
use crate::metrics::labels::Kind;

/// An operation that waits to enter the core.
#[allow(clippy::large_enum_variant, reason = "it is moved once, from a group into the core")]
pub(super) enum Operation {
    Serial(SerialRequest, SerialCallback),
    LoggedBatch(Vec<WriteRequest>, SerialCallback),
}

impl Operation {
    /// One read of a SELECT at a serial level.
    pub(super) fn read(read: ReadRequest, serial: SerialLevel, waiting: Waiting, mut request: Request) -> Operation {
        request.kind = Kind::SerialRead;
        let serial = SerialRequest { read: read.clone(), serial, program: None };
        let finish = move |lane: &Lane, result: Result<SerialResult, Failure>| {
            let cost = serial_cost(&result);
            Reader::single(request, waiting).finish(lane, &read, cost, result.map(|result| result.page));
        };
        Operation::Serial(serial, Box::new(finish))
    }

    pub(super) fn conditional(write: SerialRequest, shape: Box<AppliedResult>, mut request: Request) -> Operation {
        request.kind = Kind::Conditional;
        let serial = write.serial;
        let table = write.read.table.clone();

        let finish = move |lane: &Lane, result: Result<SerialResult, Failure>| {
            request.add_cost(serial_cost(&result));
            match result {
                Ok(mut result) => {
                    request.reply.observe(result.page.stamp, None);
                    if let Some(written) = &mut result.written {
                        request.reply.observe(written.stamp, Some(written.timestamp));
                        request.reply.warn(std::mem::take(&mut written.warnings));
                    }

                    match shape.rows(&result) {
                        Ok(rows) => request.finish_rows(rows),
                        Err(error) => request.fail(error.into()),
                    }
                }
                Err(failure) => match &*failure.cause {
                    Cause::TooManyTombstones { partition, found } if failure.effect == Effect::NotApplied => {
                        let error = too_many_tombstones(&lane.shared.guardrails(), &table, partition, *found);
                        request.fail(errors::too_many_tombstones(
                            &lane.shared,
                            error,
                            consistency::serial_number(serial),
                        ));
                    }
                    _ => fail_conditional(&lane.shared, failure, serial, request),
                },
            }
        };
        Operation::Serial(write, Box::new(finish))
    }

    pub(super) fn logged_batch(parts: Vec<WriteRequest>, mut request: Request) -> Operation {
        let finish = move |lane: &Lane, result: Result<SerialResult, Failure>| match result {
            Ok(SerialResult { written, .. }) => {
                if let Some(written) = written {
                    request.reply.observe(written.stamp, Some(written.timestamp));
                    request.reply.warn(written.warnings);
                }
                request.finish_write();
            }
            Err(failure) => {
                // Drivers send the batch again after BATCH_LOG, which could add list elements twice.
                let is_harmless = failure.effect == Effect::NotApplied;
                let access = Access::Write(if is_harmless { WriteType::BatchLog } else { WriteType::Batch });
                let fault = errors::convert(&lane.shared, encode_failure(failure), access, request.consistency);
                request.fail(fault);
            }
        };
        Operation::LoggedBatch(parts, Box::new(finish))
    }

    /// Counts the operation for `trefoil top`.
    pub(super) fn count(&self, sampler: &Sampler) {
        match self {
            Operation::Serial(request, _) => sampler.count_conditional(request),
            Operation::LoggedBatch(parts, _) => {
                for write in parts {
                    sampler.count_write(write);
                }
            }
        }
    }

    pub(super) fn start(self, coordinator: &mut Coordinator<'_, LaneHost<'_>>) {
        match self {
            Operation::Serial(request, finish) => coordinator.serial_ops().serial(request, finish),
            Operation::LoggedBatch(parts, finish) => coordinator.serial_ops().logged_batch(parts, finish),
        }
    }
}

/// Answers a failed conditional write. The error names the serial level, unless its counts belong to the level of the
/// commit.
fn fail_conditional(shared: &Shared, failure: Failure, serial: SerialLevel, request: Request) {
    let error = encode_failure(failure);
    let number = consistency::serial_number(serial);
    request.fail(errors::convert(shared, error, Access::Write(WriteType::Cas), number));
}
