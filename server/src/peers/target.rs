//! Checks that a call or link has reached the node that it is meant for. An address may have passed to another node.

use tonic::Status;
use tonic::metadata::MetadataValue;
use trefoil_meta::metadata::Level;
use trefoil_model::NodeId;

/// Marks a status that says that the connection leads to the wrong node.
const MISDIRECTED: &str = "trefoil-misdirected";

/// Refuses a request for the node `target` unless that is this node, `own`. The target 0 is any node.
pub(super) fn check_target(target: u32, own: Option<NodeId>) -> Result<(), Status> {
    let found = match own {
        _ if target == 0 => return Ok(()),
        Some(own) if own.0 == target => return Ok(()),
        Some(own) => format!("node {}", own.0),
        None => "a node that is starting".to_owned(),
    };
    let reason = format!("the request is meant for node {target}, but its address belongs to {found}");
    Err(misdirected(Status::failed_precondition(reason)))
}

/// Rejects an answer that does not come from `target`. At level 1, which only the migration sees, a
/// build may send 0 instead of its ID.
pub(super) fn check_answer(target: NodeId, answered_by: u32, level: Level) -> Result<(), Status> {
    if answered_by == target.0 || (answered_by == 0 && level == Level::ONE) {
        return Ok(());
    }
    let found = if answered_by == 0 { "an unidentified node".to_owned() } else { format!("node {answered_by}") };
    Err(misdirected(Status::unknown(format!("{found} answered a request that was meant for node {}", target.0))))
}

/// Tells the caller to give up its connection, so that the next call resolves the address again.
pub(super) fn misdirected(mut status: Status) -> Status {
    status.metadata_mut().insert(MISDIRECTED, MetadataValue::from_static("1"));
    status
}

pub(super) fn is_misdirected(status: &Status) -> bool {
    status.metadata().contains_key(MISDIRECTED)
}
