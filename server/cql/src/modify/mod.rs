//! INSERT, UPDATE, DELETE and batches: from the syntax tree to the core's write requests.
//!
//! ```text
//! tree ──prepare──► Modification ──bind──► Bound ──► Execution ──► Writes: one request per partition
//!                   typed terms            values      ▲   │
//!                                                      └───┘ reads of lists, and of keys with decimals
//! ```
//!
//! With an IF clause, the bound statements become one [`crate::conditional::Program`] instead, and the partition's leader
//! reads the lists and places their new elements.
//!
//! **Invariants:** all statements of a batch are validated before any request is returned. The positions of new list
//! elements are fixed here, so forwarding and retrying a request never adds an element twice.

mod applied;
mod batch;
mod bound;
mod conditional;
mod equal_keys;
mod execution;
mod if_clause;
mod insert;
mod lists;
mod modification;
mod operation;
mod using;
mod writes;

pub use applied::AppliedResult;
pub use batch::{Batch, start_batch};
pub use equal_keys::{has_equal_keys, unite_equal_keys};
pub use execution::{Execution, Step};
pub use modification::Modification;
pub use writes::{Writes, write_bytes};
