//! The state machines of a single write or read command: which replicas to ask, when enough have answered, and what the
//! answer is. Replicas are indices here; [`crate::requests`] connects them to nodes, links and deadlines.
//!
//! ```text
//! write   Requirement::new(level, regions) ─► WriteOp::start(alive) ─► acknowledge / fail / expire ─► one answer
//! read    nearest_first ─► ReadOp (data and digests, merge, read repair) ─► Assembler (rows, limits) ─► page
//! ```
//!
//! **Invariants:**
//!
//! - Each replica's acknowledgement counts once.
//! - Whether a level can be met is decided before anything is sent (B110).
//! - A read neither asks nor repairs replicas outside its level's scope (B109).
//! - An answer is complete up to its end position, and says nothing about later rows.

pub(crate) mod assemble;
pub(crate) mod choice;
pub(crate) mod conflicts;
pub(crate) mod consistency;
pub(crate) mod digest;
pub(crate) mod paging;
mod plain;
pub(crate) mod plan;
pub(crate) mod read;
pub mod read_repair;
mod split;
#[cfg(test)]
mod tests;
pub(crate) mod write;

pub use assemble::{Assembler, Extent, LargeRow, Next, PageLimits, ReadGuards, ResultRow};
pub use choice::{Budget, Speed};
pub use consistency::{Consistency, REPLICAS_MAX, ReplicaMask, Requirement, bit, indices};
pub use digest::{Digest, Unseen, digest};
pub use paging::{PagingState, Resume, Start};
pub use plain::{PlainRows, RowDecoder};
pub use plan::{Distance, Load, Order, best_first, nearest_first};
pub use read::{ReadAction, ReadAnswer, ReadError, ReadOp, Waiting, Want};
pub use trefoil_model::codec::row::values::RowValues;
pub use write::{FailureReason, Unavailable, WriteError, WriteOp};
