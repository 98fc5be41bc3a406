//! Finds the rows that both a live table and the old data of its undo have, and decides which must not be merged.
//!
//! ```text
//!   survey     the highest old timestamps, which writes during the undo must exceed
//!   open       the interrupted batches and conditional writes, which the comparison would miss
//!   live       a batch of the live table's partitions, tombstones included
//!   compare    what merging does to each row of one partition
//!   claims     the rows that conditional writes have changed, from the archived logs
//!   tally      the decisions ─► the adaptation for the plan, and the keys for the operator
//! ```
//!
//! **Invariant:** after the adapted old data is merged, each compared row shows either what it showed before, or the
//! old row with all live writes and deletions applied to it, whatever the timestamps.

mod claims;
mod compare;
mod live;
mod open;
mod survey;
mod tally;
#[cfg(test)]
mod tests;

pub use claims::{Claims, PurgeRisk};
pub use compare::PartitionOverlap;
pub use live::{LiveBatch, LivePartition};
pub use open::OpenWrites;
pub use survey::TimestampSurvey;
pub use tally::{ListedRow, Overlap, Verdict};

/// The most bytes that withheld data may take in the plan of an undo. The plan is one entry of the metadata log.
pub const WITHHELD_BYTES_MAX: usize = 512 << 10;
