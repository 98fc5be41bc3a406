//! The replay of logged batches.

pub(crate) mod job;
