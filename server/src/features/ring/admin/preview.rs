//! Describes a change of the ring before it is made: its cost, and warnings.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trefoil_cluster::topology::{Limits, Observations, Proposal};
use trefoil_meta::metadata::{ClusterState, Plan};
use trefoil_meta::ring::Owners;
use trefoil_meta::ring::copysets::copysets;
use trefoil_model::NodeId;
use trefoil_proto::v1;
use trefoil_storage::received::Slice;

use super::nodes::vnodes_served;

/// Everything that planning depends on.
#[derive(Clone)]
pub(crate) struct Planner {
    pub(crate) state: Arc<ClusterState>,
    pub(crate) observations: Observations,
    /// The nodes whose heartbeats arrive.
    pub(crate) alive: Arc<BTreeSet<NodeId>>,
    pub(crate) limits: Limits,
    /// `None` unless backups are configured.
    pub(super) uploads: Option<Uploads>,
}

/// How the nodes upload SSTables, inferred from this node's settings.
#[derive(Clone, Copy)]
pub(crate) struct Uploads {
    pub(crate) bytes_per_s: u64,
    /// Whether most replicas borrow the files of another. A supplier may then have to upload all its moving vnodes.
    pub(super) is_one_zone: bool,
}

impl Uploads {
    /// The duration of the backup that a move waits for.
    fn seconds(self, proposal: &Proposal) -> u64 {
        let bytes =
            proposal.nodes.values().map(|node| if self.is_one_zone { node.bytes_moving } else { node.bytes_in });
        bytes.max().unwrap_or(0).div_ceil(self.bytes_per_s.max(1))
    }
}

impl Planner {
    /// A node is dead only if it neither sends heartbeats nor answers.
    pub(crate) fn is_alive(&self, id: NodeId) -> bool {
        self.state.ring().is_member(id) && (self.alive.contains(&id) || self.observations.contains_key(&id))
    }

    /// The largest size that any node reports, for each keyspace vnode.
    fn sizes(&self) -> BTreeMap<Slice, u64> {
        let mut sizes = BTreeMap::new();
        for (slice, bytes) in self.observations.values().flat_map(|observation| &observation.bytes) {
            let size = sizes.entry(*slice).or_insert(0);
            *size = (*bytes).max(*size);
        }
        sizes
    }
}

pub(super) fn node_change(state: &ClusterState, id: NodeId) -> v1::NodeChange {
    let (region, zone) =
        state.ring().node(id).map(|it| (it.zone.region.clone(), it.zone.name.clone())).unwrap_or_default();
    v1::NodeChange { node: id.0, region, zone, ..v1::NodeChange::default() }
}

/// The preview of a plan that moves vnodes.
pub(super) fn start_preview(planner: &Planner, plan: &Plan, proposal: &Proposal) -> v1::RingPlan {
    let state = &planner.state;
    let listed: BTreeSet<NodeId> = proposal.nodes.keys().chain(&plan.retiring).copied().collect();
    let node = |id: NodeId| {
        let change = proposal.nodes.get(&id).copied().unwrap_or_default();
        v1::NodeChange {
            vnodes_before: change.vnodes_before,
            vnodes_after: change.vnodes_after,
            bytes_in: change.bytes_in,
            retires: plan.retiring.contains(&id),
            ..node_change(state, id)
        }
    };
    let is_changed =
        |node: &v1::NodeChange| node.vnodes_before != node.vnodes_after || node.bytes_in > 0 || node.retires;

    let dead = state.ring().data_nodes().filter(|node| !planner.is_alive(node.id));
    let dead =
        dead.map(|node| format!("node {} is not running; the plan waits for it to start or be replaced", node.id.0));
    let is_silent = |id: &&NodeId| planner.is_alive(**id) && !planner.observations.contains_key(*id);
    let silent = proposal.nodes.keys().filter(is_silent);
    let silent = silent.map(|id| format!("node {} did not report its sizes, so its disk space was not checked", id.0));
    let copies = proposal.copies.iter().filter_map(|(id, (before, after))| {
        Some(format!(
            "the number of replicas of keyspace {} changes from {before} to {after}",
            state.schema().keyspace(*id)?.name
        ))
    });

    let sized = (!state.sizing().regions().is_empty())
        .then(|| "the ring has a target, and returns to that size afterwards; see `trefoil ring target`".to_owned());

    let backup_s = planner.uploads.map_or(0, |uploads| uploads.seconds(proposal));
    let target = &proposal.target.owners;
    let layout = uneven_regions(target).into_iter().chain(misaligned(state.ring().owners(), target));
    v1::RingPlan {
        id: plan.id.to_string(),
        purpose: plan.purpose.clone(),
        nodes: listed.into_iter().map(node).filter(is_changed).collect(),
        vnodes: proposal.vnodes,
        bytes: proposal.bytes,
        estimated_s: proposal.seconds.saturating_add(backup_s),
        backup_s,
        declared_lost: 0,
        warnings: dead.chain(silent).chain(copies).chain(layout).chain(sized).collect(),
    }
}

/// Warns of each region whose zones have different numbers of nodes.
fn uneven_regions(owners: &Owners) -> Vec<String> {
    let mut counts: BTreeMap<&str, BTreeSet<usize>> = BTreeMap::new();
    for (zone, by_vnode) in owners {
        counts.entry(&zone.region).or_default().insert(BTreeSet::from_iter(by_vnode).len());
    }
    let warning = |(region, counts): (&str, BTreeSet<usize>)| {
        let fewest = counts.first()?;
        let most = counts.last()?;
        (fewest < most).then(|| {
            format!("the zones of region {region} get {fewest} to {most} nodes; the smallest limits the capacity")
        })
    };
    counts.into_iter().filter_map(warning).collect()
}

/// Warns if zones of equal size get more copysets than they need, and than they had.
fn misaligned(before: &Owners, after: &Owners) -> Option<String> {
    let sizes: BTreeSet<usize> = after.values().map(|by_vnode| BTreeSet::from_iter(by_vnode).len()).collect();
    let had = copysets(before);
    let gets = copysets(after);
    (sizes.len() == 1 && sizes.last() < Some(&gets) && had < gets).then(|| {
        format!(
            "the sets of nodes that hold the same data grow from {had} to {gets}, so two failures are more likely to \
             break a quorum; `trefoil node decommission --count` chooses nodes that keep the zones aligned"
        )
    })
}

/// The preview of declaring `dead` lost, which leads to the state `after`. It has no ID and no purpose yet.
pub(super) fn rebuild_preview(planner: &Planner, after: &ClusterState, dead: NodeId) -> v1::RingPlan {
    let before = &planner.state;
    let sizes = planner.sizes();
    let mut received: BTreeMap<NodeId, u64> = BTreeMap::from([(dead, 0)]);
    let mut vnodes = 0;
    let mut without_source = BTreeSet::new();
    for (vnode, heir, _) in after.topology().heirs().filter(|(_, _, heir)| heir.of == dead) {
        vnodes += 1;
        let bytes = received.entry(heir).or_default();
        for keyspace in after.schema().keyspaces().filter(|keyspace| after.ring().is_replica(keyspace, vnode, heir)) {
            *bytes = bytes.saturating_add(sizes.get(&(keyspace.id, vnode)).copied().unwrap_or(0));
            let mut replicas = before.ring().replicas_of(keyspace, vnode).nodes.into_iter();
            if !replicas.any(|replica| planner.is_alive(replica.node)) {
                without_source.insert(&keyspace.name);
            }
        }
    }

    let served_before = vnodes_served(before.ring());
    let served_after = vnodes_served(after.ring());
    let node = |(id, bytes): (&NodeId, &u64)| v1::NodeChange {
        vnodes_before: served_before.get(id).copied().unwrap_or(0),
        vnodes_after: served_after.get(id).copied().unwrap_or(0),
        bytes_in: *bytes,
        retires: *id == dead,
        ..node_change(before, *id)
    };

    let mut warnings = vec![format!("node {} is declared lost and can never return; this cannot be undone", dead.0)];
    warnings.extend(without_source.iter().map(|keyspace| {
        format!("some data of keyspace {keyspace} has no live replica; unless another starts, only a backup has it")
    }));
    warnings.extend(received.iter().filter_map(|(id, bytes)| {
        let disk = planner.observations.get(id).filter(|disk| disk.disk_total > 0 && *bytes > disk.disk_free);
        disk.map(|_| format!("node {} has too little free disk space for its new vnodes", id.0))
    }));

    let most = received.values().max().copied().unwrap_or(0);
    v1::RingPlan {
        nodes: received.iter().map(node).collect(),
        vnodes,
        bytes: received.values().fold(0, |sum, bytes| sum.saturating_add(*bytes)),
        // The sources read everything twice: to compare it, and to send it.
        estimated_s: most.saturating_mul(2).div_ceil(planner.limits.stream_bytes_per_s.max(1)),
        declared_lost: dead.0,
        warnings,
        ..v1::RingPlan::default()
    }
}
