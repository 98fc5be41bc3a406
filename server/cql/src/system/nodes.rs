//! The tables `local`, `peers` and `peers_v2`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use trefoil_meta::metadata::ClusterState;
use trefoil_meta::ring::{Node, Ring};
use trefoil_model::cold::ColdSort;
use trefoil_model::{NodeId, Value};
use uuid::Uuid;

use super::Facts;
use super::fields::{Fields, text, texts};
use super::tokens::tokens;

/// The version of CQL that Cassandra 5.0 announces.
pub const CQL_VERSION: &str = "3.4.7";

/// Drivers choose their queries of the system tables by this Cassandra release. The cqlsh from PyPI warns of any other.
const RELEASE_VERSION: &str = "5.0.0";

const PARTITIONER: &str = "org.apache.cassandra.dht.Murmur3Partitioner";

/// A node that has a CQL port, as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The node.
    pub node: NodeId,
    /// Where clients reach its CQL port.
    pub cql: SocketAddr,
    /// Whether the node is alive.
    pub is_up: bool,
    /// Whether it is alive and may not have this node's schema yet. Drivers wait for such nodes after a schema change.
    /// They need not wait for a dead node, which fetches the schema before it serves again.
    pub lags: bool,
}

/// The members that drivers should know: those with tokens. A node that was declared down is among them until its
/// vnodes have a new owner, unless another member has taken its address.
pub(super) fn listed<'a>(ring: &Ring, tokens: &BTreeMap<NodeId, Vec<i64>>, members: &'a [Member]) -> Vec<&'a Member> {
    let mut listed: Vec<&Member> = members.iter().filter(|member| tokens.contains_key(&member.node)).collect();
    listed.cold_sort_by_key(|member| (member.cql, !member.is_up, !ring.is_member(member.node)));
    listed.dedup_by_key(|member| member.cql);
    listed
}

pub(super) fn local(facts: &Facts<'_>) -> Fields {
    let ring = facts.state.ring();
    let mut row = vec![
        ("key", text("local")),
        ("bootstrapped", text("COMPLETED")),
        ("cluster_name", text(facts.state.name())),
        ("cql_version", text(CQL_VERSION)),
        ("native_protocol_version", text("5")),
        ("partitioner", text(PARTITIONER)),
    ];

    let Some(node) = ring.node(facts.own) else { return row };
    row.extend(placement(facts.state, node, &tokens(ring), facts.schema_version));
    if let Some(Member { cql, .. }) = facts.members.iter().find(|member| member.node == facts.own) {
        row.extend(["broadcast_address", "listen_address", "rpc_address"].map(|name| (name, Value::Inet(cql.ip()))));
        row.extend(["broadcast_port", "listen_port"].map(|name| (name, peer_port(facts, node, *cql))));
        row.push(("rpc_port", Value::Integer(cql.port().into())));
    }
    row
}

/// The rows of `peers`. That table has no ports, so it lists one node for each IP address, and none at this node's
/// address.
pub(super) fn peers(facts: &Facts<'_>) -> Vec<Fields> {
    let own = facts.members.iter().filter(|member| member.node == facts.own);
    let mut taken: BTreeSet<_> = own.map(|member| member.cql.ip()).collect();
    let others = others(facts).into_iter().filter(|(cql, ..)| taken.insert(cql.ip()));
    others.map(|(cql, _, row)| [row, vec![("rpc_address", Value::Inet(cql.ip()))]].concat()).collect()
}

pub(super) fn peers_v2(facts: &Facts<'_>) -> Vec<Fields> {
    let with_ports = |(cql, node, mut row): (SocketAddr, &Node, Fields)| {
        row.push(("peer_port", peer_port(facts, node, cql)));
        row.push(("native_address", Value::Inet(cql.ip())));
        row.push(("native_port", Value::Integer(cql.port().into())));
        row
    };
    others(facts).into_iter().map(with_ports).collect()
}

/// The other listed nodes, with the columns that both tables of peers have. `peer` is the host of the CQL port, because
/// some drivers connect to it.
fn others<'a>(facts: &Facts<'a>) -> Vec<(SocketAddr, &'a Node, Fields)> {
    let ring = facts.state.ring();
    let tokens = tokens(ring);
    let others = listed(ring, &tokens, facts.members).into_iter().filter(|member| member.node != facts.own);

    let row = |member: &Member| {
        let node = ring.node(member.node)?;
        let version = if member.lags { Uuid::nil() } else { facts.schema_version };
        let mut row = placement(facts.state, node, &tokens, version);
        row.push(("peer", Value::Inet(member.cql.ip())));
        Some((member.cql, node, row))
    };
    others.filter_map(row).collect()
}

fn placement(state: &ClusterState, node: &Node, tokens: &BTreeMap<NodeId, Vec<i64>>, schema_version: Uuid) -> Fields {
    vec![
        ("data_center", text(&node.zone.region)),
        ("rack", text(&node.zone.name)),
        ("host_id", Value::Uuid(host_id(state, node.id))),
        ("release_version", text(RELEASE_VERSION)),
        ("schema_version", Value::Uuid(schema_version)),
        ("tokens", Value::Set(texts(tokens.get(&node.id).into_iter().flatten()))),
    ]
}

/// The cluster's ID with the node's ID as its last four bytes.
pub(super) fn host_id(state: &ClusterState, node: NodeId) -> Uuid {
    Uuid::from_u128((state.cluster().as_u128() & !u128::from(u32::MAX)) | u128::from(node.0))
}

/// The port that identifies a node together with the host of its CQL address. Nodes behind one public address may have
/// the same peer port; all of them then show their CQL ports instead.
fn peer_port(facts: &Facts<'_>, node: &Node, cql: SocketAddr) -> Value {
    let port = |node: &Node| node.peer_address.rsplit(':').next().and_then(|port| port.parse::<u16>().ok());
    let at_host = facts.members.iter().filter(|member| member.cql.ip() == cql.ip());
    let mut taken = BTreeMap::new();
    let mut ports = at_host.filter_map(|member| Some((port(facts.state.ring().node(member.node)?), member.cql)));
    let is_ambiguous = ports.any(|(port, cql)| *taken.entry(port).or_insert(cql) != cql);
    Value::Integer(if is_ambiguous { cql.port() } else { port(node).unwrap_or(0) }.into())
}
