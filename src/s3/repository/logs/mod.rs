//! Finds and reads the archived commit logs: chunks, their summaries, and the batches that are open in them.

pub(super) mod batches;
pub(super) mod chunks;
pub(super) mod cut;
pub(super) mod follow;
pub(super) mod summaries;
pub(super) mod tail;
