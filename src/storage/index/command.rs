//! The request for the keys that may match a predicate, and one replica's answer.

use trefoil_model::codec::vnode_set::VnodeSet;
use trefoil_model::{ClusteringKey, PageEnd, PagePosition, PartitionKey, Slice, TableId, Target, Token, VnodeBits};

use super::Predicate;

/// Asks a replica for the rows in which any of its memtables or SSTables holds a matching cell. It always reads forward.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NominateCommand {
    /// The table.
    pub table: TableId,
    /// The partitions to search, as far as they are in `vnodes`.
    pub target: Target,
    /// The vnodes for which this replica is asked. It must be able to serve all of them, and ignores all others.
    pub vnodes: VnodeSet,
    /// The size of the ring that `vnodes` refers to.
    pub vnode_bits: VnodeBits,
    /// The rows to search in each partition: ascending, not overlapping. If empty, all rows.
    pub slices: Vec<Slice>,
    /// The test.
    pub predicate: Predicate,
    /// Where the last answer ended. If that is inside a partition which matches as a whole, it is nominated again.
    pub after: Option<PagePosition>,
    /// The coordinator's clock, in seconds since 1970. Cells that have expired by then need not be nominated.
    pub now_s: i64,
    /// Stop after this many candidates. At least 1.
    pub limit_keys: u32,
    /// Stop after testing about this many rows, matching or not. At least 1.
    pub limit_work: u32,
}

impl NominateCommand {
    /// Whether partitions with this token are in the command's vnodes and, for a scan, in its range.
    pub fn covers(&self, token: Token) -> bool {
        let is_in_target = match &self.target {
            Target::Partition(key) => key.token() == token,
            Target::Scan(range) => range.contains(token),
        };
        is_in_target && self.vnodes.contains(self.vnode_bits.vnode(token))
    }
}

/// A row or a partition that may match. Ordered by primary key, with a whole partition before its rows.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Candidate {
    /// The partition.
    pub partition: PartitionKey,
    /// The row. `None` is the whole partition: a static column or a column of the partition key matches.
    pub row: Option<ClusteringKey>,
}

/// A replica's answer to a [`NominateCommand`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Nominations {
    /// The candidates, ascending and without duplicates.
    pub candidates: Vec<Candidate>,
    /// No match between the command's `after` and this end is missing. It lies after `after`.
    pub end: PageEnd,
}
