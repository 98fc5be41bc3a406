//! Backups: uploads, the log archive and their schedule.

pub(crate) mod admin;
pub(crate) mod grpc;
pub(crate) mod job;
