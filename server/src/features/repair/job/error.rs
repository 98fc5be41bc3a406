//! The errors of the calls between the driver of a repair job and its workers.

use trefoil_model::NodeId;

use crate::net::rpc::CallError;
use crate::replication::MetadataBehind;

/// Why this node refuses a call. The caller puts the node's name before the message.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("the node is starting")]
    Starting,
    #[error(transparent)]
    MetadataBehind(#[from] MetadataBehind),
    #[error("the job has ended")]
    Ended,
    #[error("the job is no longer running")]
    NotRunning,
    #[error("it has not taken up the job yet")]
    NotTakenUp,
    #[error("it does not regard node {} as the driver", .0.0)]
    OtherDriver(NodeId),
    #[error("cannot sync the commit log: {0}")]
    Sync(trefoil_model::Error),
    #[error("the task was aborted, or the disk does not respond")]
    Aborted,
}

/// Why a call has no usable answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JobCallError {
    /// The call was to this node.
    #[error("node {}: {cause}", node.0)]
    Refused { node: NodeId, cause: Refusal },
    #[error("node {} is {cause}", node.0)]
    Failed { node: NodeId, cause: CallError },
    #[error("node {}: {cause}", node.0)]
    Undecodable { node: NodeId, cause: trefoil_model::Error },
    #[error("the driver sent an unexpected answer")]
    Unexpected,
}
