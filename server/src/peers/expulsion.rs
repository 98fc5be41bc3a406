//! Refuses calls and links from nodes that are no longer part of the cluster: those that were declared down or have
//! retired, and those from before a forced recovery. A node that gets such a refusal stops.

use tokio::sync::SetOnce;
use tonic::Status;
use tonic::metadata::MetadataValue;
use trefoil::metadata::ClusterState;
use trefoil::model::NodeId;
use trefoil::ring::NodeState;

/// Marks a status that tells the caller to stop.
const EXPELLED: &str = "trefoil-expelled";

/// Ends the explanation of a refusal that is final.
pub(crate) const CANNOT_RETURN: &str =
    "it cannot return; to reuse the host, empty the data directory and run `trefoild serve --join`";

/// The first such refusal that this process has received.
static REASON: SetOnce<String> = SetOnce::const_new();

/// Checks a caller of this cluster. `generation` is that of its metadata; it sends none before it has opened them.
pub(super) fn check(state: &ClusterState, caller: NodeId, generation: Option<u32>) -> Result<(), Status> {
    let (node, own) = (caller.0, state.epoch().generation);
    let generation = generation.unwrap_or(own);
    if generation > own {
        return Err(Status::failed_precondition("it has missed a forced recovery of the metadata log"));
    }
    let is_retired = state.ring().node(caller).is_some_and(|node| node.state == NodeState::Gone);
    let reason = match (generation < own, state.is_expelled(caller) || state.ring().node(caller).is_none()) {
        (true, true) => {
            format!("node {node} was declared lost in a forced recovery of the cluster, and {CANNOT_RETURN}")
        }
        (true, false) => format!(
            "node {node} has missed a forced recovery of the cluster; run `trefoild recover apply` on its data \
             directory (see docs/recovery.md)"
        ),
        _ if is_retired => format!("node {node} has been removed from the cluster, and {CANNOT_RETURN}"),
        _ if state.is_expelled(caller) => format!("node {node} has been declared down, and {CANNOT_RETURN}"),
        _ => return Ok(()),
    };
    let mut status = Status::failed_precondition(reason);
    status.metadata_mut().insert(EXPELLED, MetadataValue::from_static("1"));
    Err(status)
}

/// Whether the latest plan has retired `node`, which handed over its data and may still have clients.
pub(super) fn has_just_retired(state: &ClusterState, node: NodeId) -> bool {
    state.ring().node(node).is_some_and(|node| node.state == NodeState::Gone)
        && state.ended_plan().is_some_and(|ended| ended.plan.retiring.contains(&node))
}

/// Looks at the failure of a call that this node made.
pub(super) fn notice(status: &Status) {
    if status.metadata().contains_key(EXPELLED) {
        // The first reason is kept.
        drop(REASON.set(status.message().to_owned()));
    }
}

/// Waits until a peer has said that this node is no longer part of the cluster, and returns its explanation.
pub(crate) async fn expelled() -> &'static str {
    REASON.wait().await
}
