//! Restores, undos, rewinds and reverts.

pub(crate) mod admin;
pub(crate) mod grpc;
pub(crate) mod job;
pub(crate) mod partition_rewind;
pub(crate) mod revert;
pub(crate) mod session;
pub(crate) mod undo_comparison;
