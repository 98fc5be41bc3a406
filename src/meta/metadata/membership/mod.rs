//! The nodes of a cluster: how they join (`join`), their addresses (`addresses.rs`), which of them vote (`voters`,
//! `witness.rs`), how a lost majority is replaced (`recovery.rs`), and the claims of older nodes (`counter_claims.rs`).

pub(super) mod addresses;
pub(super) mod counter_claims;
pub(super) mod join;
pub(super) mod recovery;
pub(super) mod voters;
pub(super) mod witness;
