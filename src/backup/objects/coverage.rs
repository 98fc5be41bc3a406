//! Decides which parts of a backup are copies of a keyspace vnode, in a cluster whose vnodes move.
//!
//! Streamed SSTables are in no commit log, and a former holder drops its data. A node's part and log are therefore a
//! copy only of the vnodes that it held, filled, from before its snapshot up to the point in time. The part records the
//! metadata from before the snapshot, and the log every later version that the node served by.
//!
//! ```text
//!   phase    Pending, Learn      Joint                                                     Done
//!   counts   the old replicas    the old replicas; or the new ones, if a quorum of the     the new replicas
//!                                old ones took its snapshots in Joint
//! ```
//!
//! The alternative in Joint holds because such snapshots contain every write that only the old replicas acknowledged.
//! It lets a leaving node stop at once, although its log is not yet archived up to the end of the move.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_meta::metadata::{ClusterState, Epoch};
use trefoil_meta::ring::{Phase, RegionNumber, Replica};
use trefoil_model::cold::CollectMap;
use trefoil_model::{Keyspace, KeyspaceId, NodeId, Stamp, Vnode};
use trefoil_storage::received::Slice;

/// Whether the replicas of any vnode have ever changed or lost data.
pub fn has_moved(state: &ClusterState) -> bool {
    state.ring().placements().iter().any(|placement| *placement > 1)
}

/// Whether `node` holds a keyspace vnode and has its data, according to `state`.
fn is_filled_holder(state: &ClusterState, node: NodeId, keyspace: &Keyspace, vnode: Vnode) -> bool {
    state.ring().owns(node, vnode)
        && state.ring().is_holder(keyspace, vnode, node)
        && state.unfilled_since(node, (keyspace.id, vnode)).is_none()
}

/// The keyspace vnodes of which one node's part and log are a copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Holding {
    node: NodeId,
    /// The placement versions before the snapshot.
    placements: Vec<u64>,
    /// The newest metadata that is accounted for.
    epoch: Epoch,
    vnodes: BTreeMap<KeyspaceId, BTreeSet<Vnode>>,
}

impl Holding {
    /// The vnodes of a snapshot that `node` takes after it has applied `state`.
    pub fn of(node: NodeId, state: &ClusterState) -> Holding {
        let placements = state.ring().placements().to_vec();
        let mut holding = Holding { node, placements, epoch: state.epoch(), vnodes: BTreeMap::new() };
        holding.narrow(state);
        holding
    }

    /// Accounts for metadata that the node's log records. A vnode that the node has given up never counts again, even
    /// if it returns. A keyspace that was created after the snapshot is entirely in the log.
    pub fn observe(&mut self, state: &ClusterState) {
        if state.epoch() > self.epoch {
            self.epoch = state.epoch();
            self.narrow(state);
        }
    }

    fn narrow(&mut self, state: &ClusterState) {
        for keyspace in state.schema().keyspaces() {
            let vnodes = self.vnodes.entry(keyspace.id).or_insert_with(|| state.ring().vnodes().collect());
            vnodes.retain(|vnode| is_filled_holder(state, self.node, keyspace, *vnode));
        }
    }

    /// The keyspace vnodes, in ascending order.
    pub fn slices(&self) -> impl Iterator<Item = Slice> {
        self.vnodes.iter().flat_map(|(keyspace, vnodes)| vnodes.iter().map(|vnode| (*keyspace, *vnode)))
    }

    /// Whether the part is a copy of the keyspace vnode. `None` if the keyspace is newer than all metadata that was
    /// observed.
    pub(super) fn has(&self, (keyspace, vnode): Slice) -> Option<bool> {
        self.vnodes.get(&keyspace).map(|vnodes| vnodes.contains(&vnode))
    }

    /// Whether the snapshot was taken under the placement version that the vnode has in `state`.
    pub(super) fn is_current(&self, state: &ClusterState, vnode: Vnode) -> bool {
        self.placements.get(vnode.0 as usize) == Some(&state.ring().placement(vnode))
    }
}

/// The holdings of the nodes with a part in one backup. A node that is not listed is judged by the given state alone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Coverage {
    holdings: BTreeMap<NodeId, Holding>,
    /// If these nodes are half of a region's replicas, the other half suffices: it has every quorum write.
    down: BTreeSet<NodeId>,
}

/// The quorum of one vnode in one region.
pub(super) struct Quorum {
    pub(super) region: RegionNumber,
    pub(super) needed: usize,
    /// The number of copies among the given nodes.
    pub(super) present: usize,
    /// The time through which a quorum of them has closed its logs, or `None` without a quorum.
    pub(super) reach: Option<Stamp>,
}

impl FromIterator<Holding> for Coverage {
    fn from_iter<I: IntoIterator<Item = Holding>>(holdings: I) -> Coverage {
        let holdings = holdings.into_iter().map(|holding| (holding.node, holding)).collect_map();
        Coverage { holdings, down: BTreeSet::new() }
    }
}

impl Coverage {
    /// The same coverage, but quorums do not wait for the nodes that are `down`.
    pub(crate) fn despite(self, down: BTreeSet<NodeId>) -> Coverage {
        Coverage { down, ..self }
    }

    /// Applies [`Holding::observe`] to every holding.
    pub fn observe(&mut self, state: &ClusterState) {
        for holding in self.holdings.values_mut() {
            holding.observe(state);
        }
    }

    /// The holding of a node with a part.
    pub fn holding(&self, node: NodeId) -> Option<&Holding> {
        self.holdings.get(&node)
    }

    /// The replicas whose acknowledgements count in `state`, each with whether its part, if it has one, is a copy.
    pub fn replicas(&self, state: &ClusterState, keyspace: &Keyspace, vnode: Vnode) -> Vec<(NodeId, bool)> {
        let holders = state.ring().holders_of(keyspace, vnode);
        let counted = if holders.phase == Phase::Joint { holders.old | holders.new } else { holders.old };
        let judge = |replica: &Replica| (replica.node, self.is_copy(state, replica.node, (keyspace.id, vnode)));
        holders.among(counted).map(judge).collect()
    }

    /// Whether a node's part is a copy of the keyspace vnode, given that the node holds it in `state`.
    fn is_copy(&self, state: &ClusterState, node: NodeId, slice: Slice) -> bool {
        state.unfilled_since(node, slice).is_none()
            && self.holdings.get(&node).and_then(|holding| holding.has(slice)).unwrap_or(true)
    }

    /// Whether the nodes in `closed` are a quorum of the vnode in every region.
    pub(crate) fn has_quorums(
        &self,
        state: &ClusterState,
        vnode: (&Keyspace, Vnode),
        closed: &BTreeMap<NodeId, Stamp>,
    ) -> bool {
        self.quorums(state, vnode, closed).iter().all(|quorum| quorum.reach.is_some())
    }

    /// One vnode from each class of vnodes whose [quorums](Coverage::quorums) are equal, wherever the logs end.
    pub(super) fn distinct_vnodes(&self, state: &ClusterState, keyspace: &Keyspace) -> Vec<Vnode> {
        let mut kinds = BTreeSet::new();
        let is_new = |vnode: &Vnode| {
            let holders = state.ring().holders_of(keyspace, *vnode);
            let facts = holders.replicas.nodes.iter().map(|Replica { node, .. }| {
                let is_current = self.holdings.get(node).is_some_and(|holding| holding.is_current(state, *vnode));
                (*node, self.is_copy(state, *node, (keyspace.id, *vnode)), is_current)
            });
            kinds.insert((facts.collect::<Vec<_>>(), holders.old, holders.new, holders.phase == Phase::Joint))
        };
        state.ring().vnodes().filter(is_new).collect()
    }

    /// The quorums that a restore of the vnode needs. `closed` has the end of each node's gapless log.
    pub(super) fn quorums(
        &self,
        state: &ClusterState,
        (keyspace, vnode): (&Keyspace, Vnode),
        closed: &BTreeMap<NodeId, Stamp>,
    ) -> Vec<Quorum> {
        let holders = state.ring().holders_of(keyspace, vnode);
        let quorum = |mask: u64, region: RegionNumber, time: &dyn Fn(NodeId) -> Option<Stamp>| {
            let local: Vec<&Replica> = holders.among(mask).filter(|replica| replica.region == region).collect();
            let copies = local.iter().filter(|replica| self.is_copy(state, replica.node, (keyspace.id, vnode)));
            let mut times: Vec<Stamp> = copies.clone().filter_map(|replica| time(replica.node)).collect();
            times.sort_unstable_by(|one, other| other.cmp(one));
            let mut needed = local.len() / 2 + 1;
            let mut reach = times.get(local.len() / 2).copied();

            if 2 * local.iter().filter(|replica| self.down.contains(&replica.node)).count() == local.len() {
                let survivors = copies.filter(|replica| !self.down.contains(&replica.node));
                let ends: Vec<Stamp> = survivors.filter_map(|replica| time(replica.node)).collect();
                if 2 * ends.len() == local.len() {
                    (needed, reach) = (ends.len(), reach.max(ends.iter().copied().min()));
                }
            }
            (!local.is_empty()).then_some(Quorum { region, needed, present: times.len(), reach })
        };

        let log_end = |node: NodeId| closed.get(&node).copied();
        let is_joint_part =
            |node: NodeId| self.holdings.get(&node)?.is_current(state, vnode).then_some(Stamp::default());

        let regions: BTreeSet<RegionNumber> = holders.among(holders.old).map(|replica| replica.region).collect();
        let of_region = |region: RegionNumber| {
            let old = quorum(holders.old, region, &log_end)?;
            if holders.phase != Phase::Joint || quorum(holders.old, region, &is_joint_part)?.reach.is_none() {
                return Some(old);
            }
            // A region that is being removed acknowledges no writes by itself any more.
            let new = quorum(holders.new, region, &log_end)?;
            Some(if new.reach > old.reach { new } else { old })
        };
        regions.into_iter().filter_map(of_region).collect()
    }
}
