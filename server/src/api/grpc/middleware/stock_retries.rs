//! Reports the correct outcome to a stock gRPC library, which may retry by itself.
//!
//! The application sees only the error of the last attempt. That must not say NOT_APPLIED, because an earlier attempt
//! may have been applied.

use axum::http::{HeaderMap, HeaderValue};
use tonic::Status;
use tonic::metadata::MetadataValue;
use trefoil_proto::v1;

/// Repeats the outcome of an error for callers that do not decode its details.
const OUTCOME: &str = "trefoil-outcome";

/// Whether the caller's library has sent the request before.
pub(in crate::api::grpc) fn is_retry(request: &HeaderMap) -> bool {
    request.contains_key("grpc-previous-rpc-attempts")
}

/// Tells the caller's library not to retry after this error.
pub(in crate::api::grpc) fn forbid(mut error: Status) -> Status {
    error.metadata_mut().insert("grpc-retry-pushback-ms", MetadataValue::from_static("-1"));
    error
}

/// If these are the headers of a failed call, adds its outcome. That of a retry becomes UNKNOWN.
pub(super) fn report_outcome(response: &mut HeaderMap, is_retry: bool) {
    let Some(status) = Status::from_header_map(response) else { return };
    let mut error = v1::Error::from_status(&status);
    let is_known = !is_retry && error.outcome() == v1::Outcome::NotApplied;
    response.insert(OUTCOME, HeaderValue::from_static(if is_known { "NOT_APPLIED" } else { "UNKNOWN" }));

    if let Some(detail) = error.detail.as_mut().filter(|_| is_retry) {
        detail.set_outcome(v1::Outcome::Unknown);
        // A missing outcome also means UNKNOWN.
        response.remove(Status::GRPC_STATUS_DETAILS);
        let _ = error.into_status().add_header(response);
    }
}
