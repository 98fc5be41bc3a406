//! The states that hold back the purging of tombstones: `suspension.rs` for backdated writes, and `purge_rule.rs` for
//! changes of a table's rule.

pub(super) mod purge_rule;
pub(super) mod suspension;
