//! The reasons for which a revert lists a row or a partition.

use std::fmt;

use super::batches::PARTITION_BYTES_MAX;
use crate::model::Stamp;

/// Why the result of a revert is not promised.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Obstacle {
    /// The partition's records exceed the limit.
    TooLarge,
    /// A selected write is dated in the future.
    Future(Stamp),
    /// The application's next write may have a lower timestamp than the revert's.
    Lagging,
    /// A write that stays has read the row as a removed one left it.
    Dependent,
    /// The row was written, but such a write or another revert has met it meanwhile.
    Raced,
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Obstacle::TooLarge => write!(
                f,
                "its writes since the base backup exceed {} MiB; use `trefoil rewind partitions`",
                PARTITION_BYTES_MAX >> 20
            ),
            Obstacle::Future(time) => write!(
                f,
                "a selected write is dated {time}, and its revert would hide all writes until then; wait, or use \
                 `trefoil rewind table`"
            ),
            Obstacle::Dependent => {
                f.write_str("a later conditional write or removal from a list has read it; correct the row yourself")
            }
            Obstacle::Raced => f.write_str(
                "a conditional write, a removal from a list or another revert met it while it was reverted; check the row",
            ),
            Obstacle::Lagging => f.write_str(
                "the table has timestamps that do not follow the clock, or have another unit, so later writes could lose against the \
                 revert; use `trefoil rewind table`, or pass --accept-lost-writes",
            ),
        }
    }
}
