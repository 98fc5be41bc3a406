//! Resolves the keyspaces, tables and nodes that an admin request names.

use bytes::Bytes;
use tonic::Status;
use trefoil_cluster::liveness::{State, View};
use trefoil_meta::metadata::ClusterState;
use trefoil_meta::ring::{Node, NodeState};
use trefoil_model::{NodeId, TableId};
use trefoil_proto::convert::schema as convert;
use trefoil_proto::v1;

use crate::cluster::Cluster;
use crate::coordinate::Shared;

/// These nodes, or all with data if none is named.
pub(crate) fn named_nodes(cluster: &Cluster, nodes: Vec<u32>) -> Result<Vec<NodeId>, Status> {
    let state = cluster.state();
    match nodes.is_empty() {
        true => Ok(data_members(&state).map(|node| node.id).collect()),
        false => nodes.into_iter().map(|id| known_node(&state, id)).collect(),
    }
}

/// The nodes that have not left the cluster, whether they are alive or not.
pub(crate) fn members(state: &ClusterState) -> impl Iterator<Item = &Node> {
    state.ring().nodes().filter(|node| node.state != NodeState::Gone)
}

/// This node's views of the other members, except parked spares that are off.
pub(crate) fn expected_peers(shared: &Shared) -> Vec<View> {
    let state = shared.cluster.load();
    let is_off = |view: &View| view.state != State::Alive && state.sizing().parked().contains(&view.node);
    shared.peers.views().into_iter().filter(|view| state.ring().is_member(view.node) && !is_off(view)).collect()
}

/// The members except the witness.
pub(crate) fn data_members(state: &ClusterState) -> impl Iterator<Item = &Node> {
    state.ring().data_nodes().filter(|node| node.state != NodeState::Gone)
}

pub(crate) fn keyspace_named(state: &ClusterState, name: &str) -> Result<u32, Status> {
    let keyspace = state.schema().keyspace_named(name).map(|keyspace| keyspace.id.0);
    keyspace.ok_or_else(|| {
        let invalid = v1::InvalidDetail::new("there is no such keyspace").table(name, "");
        v1::Error::not_found(invalid).into_status()
    })
}

pub(crate) fn table_named(state: &ClusterState, reference: &v1::TableRef) -> Result<TableId, Status> {
    let v1::TableRef { keyspace, name, .. } = reference;
    let table = state.schema().table_named(keyspace, name).map(|table| table.id);
    table.ok_or_else(|| {
        let invalid = v1::InvalidDetail::new("there is no such table").table(keyspace, name);
        v1::Error::not_found(invalid).into_status()
    })
}

pub(crate) fn table_missing() -> Status {
    v1::Error::invalid(v1::InvalidDetail::new("the request names no table")).into_status()
}

pub(crate) fn known_node(state: &ClusterState, id: u32) -> Result<NodeId, Status> {
    let known = members(state).find(|node| node.id.0 == id).map(|node| node.id);
    known.ok_or_else(|| v1::Error::not_found(v1::InvalidDetail::new(format!("there is no node {id}"))).into_status())
}

/// The names of a table and its keyspace.
pub(crate) fn table_name(state: &ClusterState, id: TableId) -> Option<(String, String)> {
    let table = state.schema().table(id)?;
    Some((state.schema().keyspace(table.keyspace)?.name.clone(), table.name.clone()))
}

/// The table ID in a call from another node; `None` if it is empty.
pub(crate) fn optional_table_id(bytes: &Bytes) -> Result<Option<TableId>, Status> {
    let id = (!bytes.is_empty()).then(|| convert::table_id_to_model(bytes));
    id.transpose().map_err(|invalid| v1::Error::invalid(invalid).into_status())
}
