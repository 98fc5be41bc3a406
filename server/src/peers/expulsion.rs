//! Refuses calls and links from nodes that are no longer part of the cluster: those that were declared down or have
//! retired, and those from before a forced recovery. A node that gets such a refusal stops.

use tokio::sync::SetOnce;
use tonic::Status;
use tonic::metadata::MetadataValue;
use trefoil_meta::metadata::ClusterState;
use trefoil_meta::ring::NodeState;
use trefoil_model::NodeId;

/// Marks a status that tells the caller to stop.
const EXPELLED: &str = "trefoil-expelled";

/// Accompanies [`EXPELLED`]: "1" if the node can never return, else "0".
const FINAL: &str = "trefoil-expelled-final";

/// Ends the explanation of a refusal that is final.
pub(crate) const CANNOT_RETURN: &str =
    "it cannot return; to reuse the host, empty the data directory and run `trefoild serve --join`";

/// The first such refusal that this process has received.
static FIRST: SetOnce<Expulsion> = SetOnce::const_new();

/// A peer's refusal that tells this node to stop.
pub(crate) struct Expulsion {
    pub(crate) reason: String,
    /// False for a node that has only missed a forced recovery, and can return.
    pub(crate) is_final: bool,
}

impl Expulsion {
    fn to_status(&self) -> Status {
        let mut status = Status::failed_precondition(&self.reason);
        status.metadata_mut().insert(EXPELLED, MetadataValue::from_static("1"));
        status.metadata_mut().insert(FINAL, MetadataValue::from_static(if self.is_final { "1" } else { "0" }));
        status
    }

    fn of_status(status: &Status) -> Option<Expulsion> {
        status.metadata().get(EXPELLED)?;
        let is_final = status.metadata().get(FINAL).is_some_and(|value| value.as_bytes() == b"1");
        Some(Expulsion { reason: status.message().to_owned(), is_final })
    }
}

/// Checks a caller of this cluster. `generation` is that of the caller's metadata, or `None` before it has opened its
/// metadata.
pub(super) fn check(state: &ClusterState, caller: NodeId, generation: Option<u32>) -> Result<(), Status> {
    let node = caller.0;
    let own = state.epoch().generation;
    let generation = generation.unwrap_or(own);
    if generation > own {
        return Err(Status::failed_precondition("it has missed a forced recovery of the metadata log"));
    }

    let is_retired = state.ring().node(caller).is_some_and(|node| node.state == NodeState::Gone);
    let is_lost = state.is_expelled(caller) || state.ring().node(caller).is_none();
    let reason = match (generation < own, is_lost) {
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

    Err(Expulsion { reason, is_final: generation == own || is_lost }.to_status())
}

/// Whether the latest plan has retired `node`, which handed over its data and may still have clients.
pub(super) fn has_just_retired(state: &ClusterState, node: NodeId) -> bool {
    state.ring().node(node).is_some_and(|node| node.state == NodeState::Gone)
        && state.topology().ended_plan().is_some_and(|ended| ended.plan.retiring.contains(&node))
}

/// Records the expulsion in the failure of a call that this node made, if it has one.
pub(super) fn notice(status: &Status) {
    if let Some(expulsion) = Expulsion::of_status(status) {
        // The first one is kept.
        drop(FIRST.set(expulsion));
    }
}

/// Waits until a peer has said that this node is no longer part of the cluster.
pub(crate) async fn expelled() -> &'static Expulsion {
    FIRST.wait().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_metadata_says_whether_an_expulsion_is_final() {
        let is_final = |status: &Status| Expulsion::of_status(status).map(|expulsion| expulsion.is_final);
        for expected in [true, false] {
            let status = Expulsion { reason: CANNOT_RETURN.to_owned(), is_final: expected }.to_status();
            assert_eq!(is_final(&status), Some(expected));
        }
        assert_eq!(is_final(&Status::failed_precondition(CANNOT_RETURN)), None);
    }
}
