//! The event log.

pub(crate) mod admin;
pub(crate) mod grpc;
pub(crate) mod job;
