//! The errors of catch-up. Their messages reach operators through the log, `trefoil rebuild` and alarms.

use trefoil_cluster::repair::stream::error::FillError;
use trefoil_cluster::repair::{Obstacle, Setback};
use trefoil_model::NodeId;

use crate::metadata_log::ProposeError;
use crate::net::rpc::CallError;
use crate::replication::{IntakeError, MetadataBehind};

/// Why data was not fetched or copied from another replica.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CopyError {
    #[error("the task was aborted")]
    Aborted,
    #[error("the keyspace was dropped")]
    KeyspaceDropped,
    #[error(transparent)]
    MetadataBehind(#[from] MetadataBehind),
    #[error(transparent)]
    Obstacle(#[from] Obstacle),
    #[error(transparent)]
    Fill(#[from] FillError),

    #[error("it is down or unreachable")]
    PeerDown,
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Undecodable(#[from] prost::DecodeError),
    /// The store has failed, or an answer has invalid content.
    #[error(transparent)]
    Data(#[from] trefoil_model::Error),
    #[error(transparent)]
    Log(#[from] IntakeError),
    #[error("this node accepted none of the records")]
    NoneAccepted,

    #[error("cannot read table {table} from {node}: {cause}")]
    ReadPage { table: String, node: NodeId, cause: Box<CopyError> },
    #[error("cannot write the copied rows on {node}: {cause}")]
    WritePage { node: NodeId, cause: Box<CopyError> },
    #[error("cannot write the copied rows: {0}")]
    WriteFilled(IntakeError),
}

/// Why an attempt has left vnodes awaiting their rebuild.
#[derive(Debug, thiserror::Error)]
pub(super) enum RebuildError {
    #[error("the task was aborted")]
    Aborted,
    #[error("table {0} is being restored")]
    Restoring(String),
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error(transparent)]
    MetadataBehind(#[from] MetadataBehind),
    #[error(transparent)]
    Store(#[from] trefoil_model::Error),

    #[error("cannot add the copied files: {0}")]
    Commit(trefoil_model::Error),

    #[error(transparent)]
    Seed(#[from] SeedError),
    #[error(transparent)]
    Stream(#[from] Setback),
}

/// Why the learners of a new region are not loaded from the backup yet. A later attempt may succeed.
#[derive(Debug, thiserror::Error)]
pub(super) enum SeedError {
    #[error("the task was aborted")]
    Aborted,
    #[error("this node has no [backup] section; add it and restart")]
    NoArchive,
    #[error("the cluster has no full backup yet")]
    NoBackup,
    #[error("no replica of these vnodes is in the newest backup")]
    NoReplica,
    #[error("the newest backup is older than the plan; another one starts by itself")]
    BackupTooOld,
    #[error("this node's metadata or closed timestamp is behind the backup")]
    BehindBackup,
    #[error("the replica whose copy is to be loaded is down or not intact")]
    ReplicaUnavailable,
    #[error("leftovers of these vnodes are being compacted")]
    FilesBusy,
    #[error(transparent)]
    Bucket(#[from] trefoil_s3::Error),
    #[error(transparent)]
    Data(#[from] trefoil_model::Error),
}

/// Why this node refuses a call of a replica that is catching up.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServeError {
    #[error("the task was aborted")]
    Aborted,
    #[error("the records were sent for a different placement version")]
    OtherPlacement,
    #[error("this replica is itself being rebuilt")]
    Rebuilding,
    #[error("a repair record has a mutation ID or belongs to another vnode")]
    ForeignRecord,
    #[error(transparent)]
    MetadataBehind(#[from] MetadataBehind),
    #[error(transparent)]
    Invalid(#[from] trefoil_model::Error),
    #[error(transparent)]
    Log(#[from] IntakeError),
    /// The answer of [`trefoil_cluster::repair::stream::answer`], which is sent as it is.
    #[error("{0}")]
    Stream(String),
}
