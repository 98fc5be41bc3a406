//! The errors of streaming and of fills.
//!
//! They become text where they leave this module: in a refusal that is sent to another node, or in a [`Setback`].
//!
//! [`Setback`]: crate::repair::Setback

use trefoil_meta::metadata::Epoch;
use trefoil_model::{Error, NodeId, Vnode};

use crate::repair::Obstacle;

/// The message of [`FillError::Tied`].
pub(super) const TIED: &str = "it holds another value than this node under the same timestamp";

/// Why a source refuses a call. The receiver puts the source's name before the message.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("it has not applied the metadata up to {0} yet")]
    MetadataBehind(Epoch),
    #[error("{0} is not a member of the cluster")]
    NotMember(NodeId),
    #[error("it has restarted")]
    Restarted,
    #[error("it has restarted, or the session has expired")]
    NoSession,
    #[error("the session has no such file")]
    NoFile,
    #[error("it has a different placement version of vnode {}", .0.0)]
    OtherPlacement(Vnode),
    #[error("it is itself rebuilding vnode {}", .0.0)]
    Rebuilding(Vnode),
    #[error("one of the nodes has not learned yet that purging is suspended")]
    SuspensionUnknown,
    #[error("a repair record has a mutation ID, or belongs to another table or vnode")]
    ForeignRecord,
    #[error("cannot flush and pin its SSTables: {0}")]
    Pin(Error),
    #[error(transparent)]
    Store(#[from] Error),
}

/// Why a receiver has no usable reply from a source.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum ReplyError {
    /// The call has failed, or the source has refused it. The caller of the receiver gives the reason as text.
    #[error("{0}")]
    Failed(String),
    #[error("the call was abandoned")]
    Abandoned,
    #[error("it was not asked")]
    NotAsked,
    #[error("its answer omits the vnode")]
    VnodeOmitted,
    #[error(transparent)]
    Invalid(#[from] Error),
}

/// Why an attempt has not copied some vnodes.
#[derive(Debug, thiserror::Error)]
pub(super) enum CopyError {
    #[error(transparent)]
    Obstacle(#[from] Obstacle),
    #[error("this node has not applied the vnode's next placement version yet")]
    PlacementBehind,
    #[error("this node has not applied the metadata up to {0} yet")]
    MetadataBehind(Epoch),
    #[error("this node's closed timestamp stays below that of {0}; check both clocks")]
    ClosedBehind(NodeId),

    #[error(
        "the disk is too full: {free_bytes} bytes are free, but snapshots hold {pinned_bytes} bytes of the SSTables to \
         replace, and {unique_bytes} more may have writes that no other replica has; free space (see `trefoil snapshot \
         list`), or give up such writes by restarting with `snapshots.before_drop = false`"
    )]
    NoRoomForSnapshot { free_bytes: u64, pinned_bytes: u64, unique_bytes: u64 },
    #[error(
        "the disk is too full: the copy needs {needed_bytes} free bytes, and there are {free_bytes}; free space (see \
         `trefoil snapshot list`)"
    )]
    NoRoomForCopy { needed_bytes: u64, free_bytes: u64 },
    #[error("SSTables of these vnodes are being compacted or were just quarantined, or the commit log is busy")]
    FilesBusy,
    #[error("cannot snapshot and remove the remaining local data: {0}")]
    Clear(Error),

    #[error("cannot read its tables from {node}: {cause}")]
    ReadSums { node: NodeId, cause: ReplyError },
    #[error("cannot read table {table} from {node}: {cause}")]
    ReadTable { table: String, node: NodeId, cause: ReplyError },
    #[error("cannot write the copied rows on {node}: {cause}")]
    WriteRows { node: NodeId, cause: ReplyError },

    #[error("cannot copy SSTables from {node}: {cause}")]
    Open { node: NodeId, cause: ReplyError },
    #[error("{0} offered other vnodes than were requested")]
    OtherVnodesOffered(NodeId),
    #[error("{0} has yet to fetch writes that other replicas have")]
    SourceLacksWrites(NodeId),
    #[error("{0} has not learned yet that purging is suspended")]
    SuspensionUnknown(NodeId),
    #[error("cannot write the copy of table {table}: {cause}")]
    WriteFile { table: String, cause: Error },
}

/// Why a [`Fill`](super::Fill) has failed.
#[derive(Debug, thiserror::Error)]
pub enum FillError {
    /// The fill could overwrite a value with a corrupted copy of it.
    #[error("{TIED}")]
    Tied,
    /// The vnode has another placement version than at the start, or awaits a rebuild.
    #[error("the vnode has moved or lost data during the repair")]
    Changed,
    /// The caller has not waited for the source's metadata.
    #[error("this node has not applied the metadata up to {0} yet")]
    MetadataBehind(Epoch),
    /// This source's answer cannot be decoded.
    #[error("{0} returned an invalid answer: {1}")]
    Undecodable(NodeId, Error),
    /// This source claims that a list of hashes does not show the differences, which it always does.
    #[error("{0} returned an invalid answer: it refuses a list of hashes")]
    ListRefused(NodeId),
    /// This source has ended a chunk outside the requested range.
    #[error("{0} returned an invalid answer: it ends outside the requested range")]
    OutOfRange(NodeId),
    /// This source has sent a row that was not asked for.
    #[error("{0} returned an invalid answer: a row belongs to another table or vnode")]
    ForeignRow(NodeId),
    /// This node cannot read its data or adopt the mutation IDs.
    #[error(transparent)]
    Store(#[from] Error),
}
