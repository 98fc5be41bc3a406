//! The headers of a call that affect its reads and writes.

use std::sync::Arc;
use std::time::Duration;

use tonic::metadata::AsciiMetadataValue;
use tonic::{Request, Status};
use trefoil_model::Instant;

use crate::api::grpc::deadline;
use crate::api::grpc::middleware::guard;
use crate::auth::Call;
use crate::clock;

/// The caller, the deadline and the trace context of a call other than a Pipe.
pub(in crate::api::grpc) struct Headers {
    pub(in crate::api::grpc) call: Arc<Call>,
    /// The deadline for all pages of a stream together. Without one, each page has the node's default timeout.
    deadline: Option<Instant>,
    traceparent: Option<AsciiMetadataValue>,
}

impl Headers {
    /// Splits a request that has passed the guard into its headers and its message.
    pub(in crate::api::grpc) fn open<T>(request: Request<T>) -> Result<(Headers, T), Status> {
        let metadata = request.metadata();
        let deadline = deadline::timeout(metadata).map(clock::after);
        let traceparent = metadata.get("traceparent").cloned();

        let (call, message) = guard::open(request)?;
        Ok((Headers { call, deadline, traceparent }, message))
    }

    /// The time that is left until the deadline.
    pub(in crate::api::grpc) fn timeout(&self) -> Option<Duration> {
        self.deadline.map(|deadline| Duration::from_micros(deadline.since_us(clock::now())))
    }

    /// Sets the field `traceparent` of a message from the header, if the field is empty.
    pub(super) fn fill_traceparent(&self, field: &mut String) {
        if field.is_empty() {
            field.extend(self.traceparent.as_ref().and_then(|header| header.to_str().ok()));
        }
    }
}
