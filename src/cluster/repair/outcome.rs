//! The input and the result of one audit, as plain data.

use std::collections::BTreeMap;

use trefoil_model::{KeyspaceId, NodeId, PartitionKey, TableId, Vnode};
use trefoil_storage::store::digest::PartitionDigest;

/// The most pairs of a vnode and a table in one [`AuditTask`].
pub const AUDIT_UNITS_MAX: usize = trefoil_model::codec::wire::LIST_ITEMS_MAX;

/// One audit: some tables of a keyspace, in a batch of vnodes.
///
/// If the replicas are equal, an audit costs two calls per remote region, plus one for every 20 seconds of scanning,
/// whatever the size of the batch. Batches of hundreds of vnodes therefore keep the WAN traffic low.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditTask {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// Vnodes with the same replicas. One whose replicas differ from those of the lowest is not proven.
    pub vnodes: Vec<Vnode>,
    /// Tables of the keyspace.
    pub tables: Vec<TableId>,
    /// The regions whose replicas are compared; empty for all.
    pub regions: Vec<String>,
    /// False for a dry run, which writes nothing.
    pub heal: bool,
}

/// The result of an [`AuditTask`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AuditOutcome {
    /// One for each table and vnode of the task.
    pub findings: Vec<Finding>,
    /// Bytes of row data that replicas offered to each other. A row counts once, however many replicas receive it. A
    /// dry run offers rows too, to tell damage from concurrent writes.
    pub streamed_bytes: u64,
    /// Message bytes without transport framing, by the names of the sending and the receiving region.
    pub links: BTreeMap<(String, String), LinkBytes>,
    /// The replicas that dropped out, and why.
    pub absent: BTreeMap<NodeId, String>,
    /// The first differing partitions, if the audit was asked to name them.
    pub named: Vec<NamedPartition>,
}

/// The result for one table in one vnode.
///
/// A *row* here is anything that is compared on its own: a row, a static row, a partition tombstone, or one end of a
/// range tombstone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The table.
    pub table: TableId,
    /// The vnode.
    pub vnode: Vnode,
    /// The placement version under which the replicas were compared.
    pub placement: u64,
    /// Partitions compared, as counted on one replica.
    pub partitions: u64,
    /// Rows compared, as counted on one replica.
    pub compared: u64,
    /// Rows of which some replica lacked a part. Concurrent writes do not count.
    pub differing: u64,
    /// The partitions that contain them.
    pub differing_partitions: u64,
    /// Differing rows that are now durable on all replicas that took part.
    pub healed: u64,
    /// Why the result does not count, if so.
    pub unproven: Option<Unproven>,
}

impl Finding {
    /// Whether every requested replica now has all data that any of them had when the audit began.
    pub fn is_proven(&self) -> bool {
        self.unproven.is_none() && self.differing == self.healed
    }
}

/// Why a table is not proven equal in a vnode.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Unproven {
    /// A replica is down, is being rebuilt, or cannot read or write the data.
    #[error("node {}: {reason}", node.0)]
    Replica {
        /// The replica.
        node: NodeId,
        /// The replica's error.
        reason: String,
    },
    /// The vnode has other replicas or another placement version than the batch began with.
    #[error("the vnode's placement changed during the audit")]
    PlacementChanged,
    /// The table no longer exists under this ID.
    #[error("the table was dropped or truncated")]
    Dropped,
    /// The table's definition or its purge gate changed.
    #[error("the table was altered, or its purging was suspended or resumed, during the audit")]
    Altered,
    /// The table is not completely loaded on all replicas.
    #[error("the table is being restored")]
    Restoring,
    /// Replicas differ, and the merge that ends the suspension will make them equal.
    #[error(
        "replicas differ while purging is suspended for backdated writes or by ALTER TABLE; audit them once it resumes"
    )]
    Suspended,
    /// Old data is on too few replicas to rule out that the others have deleted it and purged the tombstone.
    #[error(
        "old rows are not on a majority of all replicas, so the others may have deleted them; audit all regions, or \
         list the partitions with `trefoil verify` and delete the rows, or read them at consistency ALL to keep them"
    )]
    MaybeDeleted,
    /// The task cannot be run.
    #[error("{0}")]
    Invalid(String),
    /// Replicas with the same mutation IDs hold different values under one timestamp.
    #[error(
        "replicas that received the same writes hold different values, so one is damaged, and none was overwritten; \
         write the right values again"
    )]
    Conflict,
}

/// The traffic in one direction between two regions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LinkBytes {
    /// Hashes, keys and control messages.
    pub hashes: u64,
    /// Row data.
    pub rows: u64,
}

/// A partition whose replicas differ.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamedPartition {
    /// The table.
    pub table: TableId,
    /// The partition.
    pub key: PartitionKey,
    /// Each replica's copy at the end of the audit; `None` if it has none.
    pub held: Vec<(NodeId, Option<PartitionDigest>)>,
}
