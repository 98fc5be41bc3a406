//! Schema changes and scripts.

pub(crate) mod admin;
pub(crate) mod grpc;
