//! Traffic limits.

pub(crate) mod admin;
pub(crate) mod grpc;
