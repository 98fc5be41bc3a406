//! The decisions of a rewind of single partitions, and the comparison of a partition at two times.
//!
//! ```text
//!   columns       the tables whose partitions can be rewound
//!   rows          a partition's visible rows, and the differences between two such sequences
//!   rewrite       the mutations that replace a partition by its old rows
//!   write_times   the timestamp of these mutations
//! ```
//!
//! **Invariant:** if nothing in a partition is later than the timestamp of a rewrite, its mutations leave exactly the
//! given rows, in whatever order and however often they are applied.

mod columns;
mod rewrite;
mod rows;
#[cfg(test)]
pub(super) mod tests;
mod write_times;

pub use columns::check_rewindable;
pub use rewrite::{Rewrite, RewriteSize};
pub(super) use rewrite::{newest_timestamp, room, row_bytes};
pub(super) use rows::with_timestamp;
pub use rows::{KeyedRow, RowChange, VisibleRows, compare, visible};
pub use trefoil_model::column_match::ColumnMatch;
pub use write_times::{Backdating, RewriteClock, WriteTimes};
pub(super) use write_times::{is_in_microseconds, time_of};
