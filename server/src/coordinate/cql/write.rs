//! Sends the writes of a statement, one per partition, and answers when all have ended.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;
use trefoil_cluster::requests::{Coordinator, Effect, Failure, Host, WriteRequest, WriteResult};
use trefoil_cql::WriteType;
use trefoil_cql::modify::Writes;
use trefoil_model::Stamp;

use super::errors::{self, Access};
use super::request::Request;
use crate::coordinate::grpc::encode_failure;
use crate::coordinate::shared::Shared;
use crate::metrics::labels::Kind;

/// A statement whose write is in flight.
#[allow(clippy::large_enum_variant, reason = "a box would cost every statement with one write")]
pub(in crate::coordinate) enum Writer {
    /// The statement has one write.
    Whole(Progress),
    /// The statement has several writes; `None` once it is answered.
    Part(Arc<Mutex<Option<Progress>>>),
    /// The write has a slot in the window of expanded writes.
    Paced(Box<(Writer, OwnedSemaphorePermit)>),
}

/// The results of a statement's writes so far.
pub(in crate::coordinate) struct Progress {
    request: Request,
    write_type: WriteType,
    pending: usize,
    /// The first failure.
    failure: Option<Failure>,
    /// Whether a write has been applied, or may be.
    has_effect: bool,
    /// The timestamp of all writes, if the client has set none.
    stamp: Option<Stamp>,
}

/// Passes the writes of a statement to `start`.
pub(super) fn add(writes: Writes, mut request: Request, mut start: impl FnMut(WriteRequest, Writer)) {
    let Writes { mut requests, write_type } = writes;
    if write_type == WriteType::Counter && request.kind == Kind::Mutate {
        request.kind = Kind::Increment;
    }

    let progress =
        Progress { request, write_type, pending: requests.len(), failure: None, has_effect: false, stamp: None };
    match requests.len() {
        0 => progress.request.finish_write(),
        1 => start(requests.remove(0), Writer::Whole(progress)),
        _ => {
            let progress = Arc::new(Mutex::new(Some(progress)));
            for write in requests {
                start(write, Writer::Part(progress.clone()));
            }
        }
    }
}

impl Writer {
    /// Gives all writes of a statement one timestamp, so that of two concurrent statements the same one wins in every
    /// partition.
    pub(super) fn share_timestamp(&self, coordinator: &Coordinator<'_, impl Host>, write: &mut WriteRequest) {
        match self {
            Writer::Whole(_) => {}
            Writer::Paced(paced) => paced.0.share_timestamp(coordinator, write),
            Writer::Part(progress) => {
                if let Some(progress) = &mut *progress.lock() {
                    coordinator.node.share_timestamp(write, &mut progress.stamp);
                }
            }
        }
    }

    /// Takes the result of one write.
    pub(in crate::coordinate) fn finish(self, shared: &Shared, result: Result<WriteResult, Failure>) {
        let complete = match self {
            Writer::Paced(paced) => return paced.0.finish(shared, result),
            Writer::Whole(mut progress) => progress.note(result).then_some(progress),
            Writer::Part(progress) => progress.lock().take_if(|progress| progress.note(result)),
        };
        if let Some(progress) = complete {
            progress.answer(shared);
        }
    }
}

impl Progress {
    /// Records the result of one write, and returns whether it was the last.
    fn note(&mut self, result: Result<WriteResult, Failure>) -> bool {
        match result {
            Ok(written) => {
                self.has_effect = true;
                self.request.reply.observe(written.stamp, Some(written.timestamp));
                self.request.reply.warn(written.warnings);
            }
            Err(failure) => {
                self.has_effect |= failure.effect == Effect::Unknown;
                self.failure.get_or_insert(failure);
            }
        }

        self.pending -= 1;
        self.pending == 0
    }

    fn answer(self, shared: &Shared) {
        let Some(mut failure) = self.failure else { return self.request.finish_write() };
        // A driver must not mistake the statement for one that changed nothing, and retry it.
        let is_partial = self.has_effect && failure.effect == Effect::NotApplied;
        if is_partial {
            failure.effect = Effect::Unknown;
        }

        let mut error = encode_failure(failure);
        if is_partial {
            error.message += "; other parts of the statement may have been applied";
        }
        let fault = errors::convert(shared, error, Access::Write(self.write_type), self.request.consistency);
        self.request.fail(fault);
    }
}
