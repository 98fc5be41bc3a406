//! Conditional writes as data: the program that a front end sends to a partition's leader, and its evaluation there.
//!
//! ```text
//! CQL or gRPC ──► Program ──read──► ReadRequest ─┐
//!                    └─────encode──► bytes ──────┴─► Paxos round on the leader ──decide──► changes, or not applied
//! ```
//!
//! **Invariant:** [`decide`] depends only on the table, the program and the page, so any node reaches the same result.

mod condition;
mod edited_list;
mod encoding;
mod evaluation;
mod program;

pub use condition::{Condition, Operator, Part};
pub use evaluation::decide;
pub use evaluation::use_stored_keys;
pub(crate) use evaluation::value;
pub use program::rows_with_needed_keys;
pub use program::{Guard, GuardTest, ListChange, ListEdit, Program, READ_BYTES_MAX, Sum};
