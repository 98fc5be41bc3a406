//! Nodes, epochs and the cluster's ID, as `trefoil status` and `trefoil ring` print them.

use serde_json::{Value as Json, json};
use trefoil_meta::ring::NodeState;
use trefoil_proto::v1::{Epoch, Node};

/// A cluster's id as a UUID.
pub fn cluster_id(id: &[u8]) -> String {
    uuid::Uuid::from_slice(id).map_or_else(|_| "unknown".to_owned(), |id| id.to_string())
}

/// An epoch as JSON.
pub fn epoch_json(epoch: Option<&Epoch>) -> Json {
    epoch.map_or(Json::Null, |epoch| json!({ "generation": epoch.generation, "index": epoch.index }))
}

/// The failure detector's verdict, as tables show it.
pub fn liveness(node: &Node) -> &'static str {
    match node {
        Node { on_probation: true, .. } => "probation",
        Node { alive: true, .. } => "up",
        _ => "down",
    }
}

/// A node's identity, addresses and state as JSON.
pub fn member_json(node: &Node, state: &str) -> Json {
    json!({
        "id": node.id,
        "region": node.region,
        "zone": node.zone,
        "client_address": node.client_address,
        "peer_address": node.peer_address,
        "state": state,
        "alive": node.alive || node.on_probation,
        "on_probation": node.on_probation,
    })
}

/// A node's membership state, as JSON shows it. It does not change when the node goes down.
pub fn state_name(state: i32) -> &'static str {
    u8::try_from(state).ok().and_then(NodeState::from_code).map_or("unknown", NodeState::name)
}
