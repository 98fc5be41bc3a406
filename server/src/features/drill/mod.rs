//! Drills, which restore samples of the newest backup and compare them.

pub(crate) mod admin;
pub(crate) mod grpc;
pub(crate) mod job;
