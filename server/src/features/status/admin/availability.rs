//! Explains which operations fail because nodes are unreachable from this one. Each message has the cause and the next
//! step.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_meta::metadata::ClusterState;
use trefoil_meta::ring::{Node, NodeState, Ring};
use trefoil_model::{Keyspace, NodeId};

use crate::coordinate::Shared;
use crate::features::restore;
use crate::metadata_log::QUORUM_ADVICE;

/// The start of the health warning of a node that has a [`restart_obstacle`].
pub(crate) const WAITING: &str = "waiting";

/// The start of the health warning of a node that has a [`client_obstacle`].
pub(crate) const UNAVAILABLE: &str = "unavailable";

/// A message names at most this many nodes.
const NAMED_MAX: usize = 8;

/// Why a rolling restart must not go on to the next node, apart from writes that this one is fetching.
pub(crate) fn restart_obstacle(shared: &Shared) -> Option<String> {
    let peers = &shared.peers;
    let obstacle = peers.obstacle().or_else(|| peers.metadata_lag()).or_else(|| peers.agreement().recovery());
    obstacle.or_else(|| restore::job::catch_up_alarm(shared))
}

/// Why a load balancer should send clients elsewhere: this node reaches no quorum, or is on probation.
pub(crate) fn client_obstacle(shared: &Shared) -> Option<String> {
    let own = shared.identity.node;
    let on_probation = || Some(format!("this node is on probation: {}", shared.peers.health.causes().get(&own)?));
    cut_off(shared.cluster.load().ring(), own, &shared.peers.alive()).or_else(on_probation)
}

/// Why this node must not count as available although it serves: it may have taken the place of a node that lost its
/// disk, and that node's vnodes are still a replica short.
pub(crate) fn healing_obstacle(state: &ClusterState, own: NodeId, alive: &BTreeSet<NodeId>) -> Option<String> {
    let ring = state.ring();
    let zone = &ring.node(own)?.zone;
    let is_spare = ring.spares().any(|spare| spare.id == own);
    let concerns = |id: NodeId| id == own || (is_spare && ring.node(id).is_some_and(|node| node.zone == *zone));

    let dead = ring.data_nodes().map(|node| node.id).filter(|id| !alive.contains(id) && concerns(*id));
    let replaced = state.topology().heirs().filter(|(_, heir, _)| concerns(*heir)).map(|(_, _, claim)| claim.of);
    let missing: BTreeSet<NodeId> = dead.chain(replaced).collect();
    (!missing.is_empty())
        .then(|| format!("healing: zone {zone} lacks the replicas of {}; see `trefoil ring status`", names(&missing)))
}

/// The message of the alarm `node_impaired`.
pub(super) fn impairment(shared: &Shared) -> Option<String> {
    let cause = shared.peers.health.probation().impairment()?;
    Some(format!("{cause}; check its host, its firewall and its network; see `trefoil status --links`"))
}

/// The message of the alarm `metadata_quorum`.
pub(crate) fn missing_voters(state: &ClusterState, alive: &BTreeSet<NodeId>) -> Option<String> {
    let voters = state.voter_sets().sets().find(|set| 2 * set.intersection(alive).count() <= set.len())?;
    Some(format!(
        "as this node sees it, the metadata log has no quorum, so the schema, roles and ring cannot change: of its {} \
         voters, {} cannot be reached; {QUORUM_ADVICE}",
        voters.len(),
        names(&(voters - alive))
    ))
}

/// Returns a message if `own` reaches no majority of its region's zones, or no other node with data at all.
pub(crate) fn cut_off(ring: &Ring, own: NodeId, alive: &BTreeSet<NodeId>) -> Option<String> {
    let region = &ring.node(own)?.zone.region;
    let is_alive = |node: &&Node| alive.contains(&node.id);
    if ring.nodes().all(|node| node.state == NodeState::Gone || is_alive(&node)) {
        return None;
    }

    let local =
        || ring.data_nodes().filter(|node| node.zone.region == *region && ring.owners().contains_key(&node.zone));
    let zones = BTreeSet::from_iter(local().map(|node| &node.zone)).len();
    let reached = BTreeSet::from_iter(local().filter(is_alive).map(|node| &node.zone)).len();
    let dead: BTreeSet<NodeId> = ring.data_nodes().filter(|node| !is_alive(node)).map(|node| node.id).collect();
    let is_alone = !dead.is_empty() && ring.data_nodes().filter(is_alive).all(|node| node.id == own);
    (is_alone || (zones > 0 && 2 * reached <= zones)).then(|| {
        format!("this node cannot reach {}; start them or repair the network; see `trefoil status`", names(&dead))
    })
}

/// The message of the alarm `replica_quorum`.
pub(super) fn missing_replicas(state: &ClusterState, own: NodeId, alive: &BTreeSet<NodeId>) -> Option<String> {
    let ring = state.ring();
    if ring.nodes().all(|node| node.state == NodeState::Gone || alive.contains(&node.id)) {
        return None;
    }

    // Keyspaces with equal replication have the same replicas.
    let mut groups: BTreeMap<_, Vec<&Keyspace>> = BTreeMap::new();
    for keyspace in state.schema().keyspaces() {
        groups.entry((&keyspace.replication, ring.target_replication(keyspace))).or_default().push(keyspace);
    }

    let region = ring.node(own)?.zone.region.as_str();
    [("LOCAL_QUORUM", Some(region)), ("QUORUM", None)].into_iter().find_map(|(level, region)| {
        let mut failing = groups.values().filter_map(|group| Some((group, shortage(ring, group[0], region, alive)?)));
        let (first, (vnodes, dead)) = failing.next()?;
        let others = match first.len() - 1 + failing.map(|(group, _)| group.len()).sum::<usize>() {
            0 => String::new(),
            more => format!(", and in {more} more"),
        };
        Some(format!(
            "requests at {level} fail for {vnodes} of {} vnodes in keyspace {}{others}: {} cannot be reached; start \
             them or repair the network, or replace lost nodes (see docs/recovery.md)",
            ring.vnode_bits().count(),
            first[0].name,
            names(&dead)
        ))
    })
}

/// The number of vnodes that lack a live majority of their replicas, in `region` or overall, and the dead replicas of
/// those vnodes.
fn shortage(
    ring: &Ring,
    keyspace: &Keyspace,
    region: Option<&str>,
    alive: &BTreeSet<NodeId>,
) -> Option<(usize, BTreeSet<NodeId>)> {
    let counts = |id: &NodeId| region.is_none_or(|region| ring.node(*id).is_some_and(|it| it.zone.region == region));
    let mut vnodes = 0;
    let mut missed = BTreeSet::new();

    for vnode in ring.vnodes() {
        let replicas = ring.replicas_of(keyspace, vnode).nodes;
        let counted = || replicas.iter().map(|replica| replica.node).filter(counts);
        let dead = || counted().filter(|id| !alive.contains(id));
        if 2 * dead().count() >= counted().count().max(1) {
            vnodes += 1;
            missed.extend(dead());
        }
    }
    (vnodes > 0).then_some((vnodes, missed))
}

/// Formats nodes as `node 2` or `nodes 2, 3`.
pub(crate) fn names(nodes: &BTreeSet<NodeId>) -> String {
    let listed = nodes.iter().take(NAMED_MAX).map(|node| node.0.to_string()).collect::<Vec<_>>().join(", ");
    match nodes.len() {
        1 => format!("node {listed}"),
        count if count > NAMED_MAX => format!("nodes {listed} and {} more", count - NAMED_MAX),
        _ => format!("nodes {listed}"),
    }
}
