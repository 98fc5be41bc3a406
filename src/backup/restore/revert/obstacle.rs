//! The reasons for which a revert lists a row or a partition.

use std::fmt;

use trefoil_model::{ClusteringKey, Stamp};

use super::batches::PARTITION_BYTES_MAX;

/// The part of a partition that is listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place<'a> {
    /// The whole partition.
    Partition,
    /// One row. `None` is the static one.
    Row(Option<&'a ClusteringKey>),
}

/// The reason why a revert cannot guarantee its result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    /// The partition's records exceed the limit.
    TooLarge,
    /// The writes after this time were reverted after the window began, and the base backup is newer.
    EarlierRevert(Stamp),
    /// A selected write is dated in the future.
    Future(Stamp),
    /// The application's next write may have a lower timestamp than the revert's.
    Lagging,
    /// A kept write has read the row while it showed a removed write.
    Dependent,
    /// The replicas were in conflict over a value of the row, and the odd one may be in the backup.
    Conflict,
    /// The row was written, but a conditional write or a removal from a list has read it meanwhile.
    Raced,
    /// A conditional write has changed the row while another row of the partition was wrong. Logs do not hold
    /// conditions.
    Guarded,
    /// Another revert has written to the partition at the same time.
    Rival,
    /// An earlier revert has skipped the row or was interrupted, and this one does not select all that it left.
    Unfinished,
    /// The partition's records exceed the limit once the revert's own are included, so races cannot be found.
    Unchecked,
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Obstacle::TooLarge => write!(
                f,
                "its writes since the base backup exceed {} MiB; use `trefoil rewind partitions`",
                PARTITION_BYTES_MAX >> 20
            ),
            Obstacle::EarlierRevert(since) => write!(
                f,
                "its writes since {since} were reverted after this window began, and the backups do not reach back that \
                 far; use `trefoil rewind partitions`"
            ),
            Obstacle::Future(time) => write!(
                f,
                "a selected write is dated {time}, and its revert would hide all writes until then; wait, or use \
                 `trefoil rewind table`"
            ),
            Obstacle::Dependent => {
                f.write_str("a later conditional write or removal from a list has read it; correct the row yourself")
            }
            Obstacle::Conflict => f.write_str(
                "the replicas were in conflict over one of its values, so the backup may have a corrupted one; check the old \
                 row with `trefoil backup get`, and correct the row yourself",
            ),
            Obstacle::Raced => {
                f.write_str("a conditional write or a removal from a list met it while it was reverted; check the row")
            }
            Obstacle::Guarded => f.write_str(
                "a conditional write changed it while another row of the partition was wrong; check it if a condition was on \
                 another row or a static column",
            ),
            Obstacle::Rival => f.write_str("another revert wrote to it at the same time; run the command again"),
            Obstacle::Unfinished => f.write_str("an earlier revert has left other columns of it wrong; run that one again"),
            Obstacle::Unchecked => write!(
                f,
                "its writes and those of reverts exceed {} MiB, so races with conditional writes, removals from lists or \
                 other reverts cannot be found; check its rows",
                PARTITION_BYTES_MAX >> 20
            ),
            Obstacle::Lagging => f.write_str(
                "the table has timestamps that do not follow the clock, or have another unit, so later writes could lose against the \
                 revert; use `trefoil rewind table`, or pass --accept-lost-writes",
            ),
        }
    }
}
