//! The trusted time, and recovery from wrong clocks.

pub(crate) mod admin;
pub(crate) mod grpc;
pub(crate) mod timekeeping;
