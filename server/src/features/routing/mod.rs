//! What clients need to route a request.

pub(crate) mod admin;
pub(crate) mod grpc;
