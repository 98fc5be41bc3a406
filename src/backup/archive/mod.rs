//! The decisions of a node that writes to a backup bucket. The server and the simulation upload the objects, whose
//! formats are in [`crate::objects`].
//!
//! ```text
//!   states   metadata versions ─┐
//!   batches  open batches ──────┤
//!   chunk    the commit log ────┴─► log chunks ─┐
//!   part     a snapshot ─► the node's part ─────┴─► cut: is the backup complete?
//!   drain    the time that chunks may claim before it is closed
//!   sharing  the SSTables that a part borrows from another replica, instead of uploading its own
//! ```

mod batches;
mod chunk;
mod cut;
mod cut_log;
mod drain;
mod part;
mod sharing;
mod states;

pub use chunk::{CHUNK_BYTES, End, NextChunk};
pub use cut::{Completeness, Judgement, earliest_cut, judge};
pub use cut_log::CutLog;
pub use drain::{DrainRound, DrainRounds};
pub use part::{part_of, precedes};
pub use sharing::{Mark, Share};
pub use states::PendingStates;
