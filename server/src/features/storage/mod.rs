//! Flushes, compactions, snapshots and hints.

pub(crate) mod admin;
