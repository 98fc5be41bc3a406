//! Changes of membership and ownership. `docs/replication.md` explains the protocol.
//!
//! ```text
//!  a plan        Start ─► Advance: Pending ► Learn ► Joint ► Done, in batches ─► Finish         plan.rs
//!                                     ▲────────┴───────┘ after a loss, or by Advance    Abort
//!  a dead node   Remove or CutRegion: Down, with heirs ─► Filled ─► Retire: Gone                 heirs.rs
//!  lost data     Withdrawn ─► Compared                                                           rebuilds.rs
//!  a size        Declare, Park, Unpark, and the entries by which the ring follows it             sizing.rs
//! ```
//!
//! **Invariants:**
//!
//! - The ring has a move exactly while there is a plan. No vnode moves while a restore is running (`pause.rs`).
//! - Every change of a vnode's holders or phase raises its placement version.
//! - A moving vnode has no heir, and has lost no data since its replicas were last compared.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trefoil_model::cold::CollectMap;
use trefoil_model::{Error, Keyspace, KeyspaceId, NodeId, Result, Stamp, Vnode};
use uuid::Uuid;

use super::change_streams::ChangeStreams;
use super::change_streams::losses::{Losses, Lost};
use super::loads::RunningLoads;
use super::schema::Schema;
use super::{Applied, ClusterState, Level, Reason, Refusal, Verdict, Voters};
use crate::ring::{Factors, Layout, Node, NodeState, Owners, Phase, Replicas, Ring, Zone};
use pause::moving_vnodes;

mod encoding;
mod heirs;
mod pause;
mod plan;
mod rebuilds;
pub(super) mod sizing;

pub(super) use encoding::{KINDS, put_section, read_change, read_section};
pub(super) use plan::is_affected;

/// The body of [`super::Entry::Topology`]. Vnodes are listed with the placement version that the proposer saw, and are
/// skipped if it has changed, so a late or repeated entry has no effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TopologyChange {
    /// Starts a plan.
    Start(Box<PlanStart>),
    /// Moves vnodes to their next phase, or from Learn or Joint back to Pending.
    Advance {
        /// The new phase.
        phase: Phase,
        /// The vnodes, with their placement versions.
        vnodes: BTreeMap<Vnode, u64>,
    },
    /// Ends a plan whose vnodes are all Done. Nodes that own nothing now retire or become spares.
    Finish {
        /// The plan's ID.
        plan: Uuid,
    },
    /// Stops a plan. Vnodes that are Done stay where they are, unless the plan changes zones or replication: then it
    /// is reversed, and moves them back.
    Abort {
        /// The plan's ID.
        plan: Uuid,
    },
    /// Lets a plan end moves without waiting for a backup.
    SkipBackup {
        /// The plan's ID.
        plan: Uuid,
    },
    /// Declares a node down and gives its vnodes to heirs.
    Remove {
        /// The dead node.
        node: NodeId,
        /// The spare that takes its place. Without one, the other nodes of its zone share its vnodes.
        spare: Option<NodeId>,
    },
    /// Declares all nodes of a region down and removes its replicas. Writes that never left the region are lost.
    CutRegion {
        /// The region's name.
        region: String,
    },
    /// An heir has rebuilt these vnodes.
    Filled {
        /// The heir.
        node: NodeId,
        /// The vnodes, with their placement versions.
        vnodes: BTreeMap<Vnode, u64>,
    },
    /// A node that is down becomes Gone. Its heirs must be filled, and it must not be a voter.
    Retire {
        /// The node.
        node: NodeId,
    },
}

/// The body of [`TopologyChange::Start`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlanStart {
    /// The plan.
    pub plan: Plan,
    /// The layout that it moves to.
    pub target: Target,
    /// The [`Ring::version`] that it was computed for.
    pub ring_version: u64,
}

/// The layout after a plan.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Target {
    /// The owner of every vnode in every zone.
    pub owners: Owners,
    /// The replication of the keyspaces in which it changes.
    pub replication: BTreeMap<KeyspaceId, Factors>,
}

/// A plan. Its target and its progress are in [`Ring::moving`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Plan {
    /// Random, chosen by the proposer.
    pub id: Uuid,
    /// When the plan was started.
    pub started: Stamp,
    /// The operator who requested it.
    pub by: String,
    /// A short description of the plan.
    pub purpose: String,
    /// The nodes that are Gone afterwards. Other nodes that lose all vnodes become spares.
    pub retiring: BTreeSet<NodeId>,
    /// New regions whose nodes load their data from a backup. All vnodes of such a plan enter Learn at once.
    pub seeded: BTreeSet<String>,
    /// Whether moves end without waiting for a backup.
    pub skips_backup: bool,
    /// Whether it was aborted, and now leads back to the layout that it started from.
    pub is_reversed: bool,
}

/// The most recent plan that has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndedPlan {
    /// The plan.
    pub plan: Plan,
    /// How the plan ended.
    pub outcome: PlanOutcome,
}

/// How a plan ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlanOutcome {
    /// The ring has reached the target.
    Finished,
    /// The plan was aborted.
    Aborted,
}

/// A node's claim to a dead node's vnode, until it has rebuilt the data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Heir {
    /// The dead node.
    pub of: NodeId,
    /// The placement version from which the heir owns the vnode.
    pub since: u64,
    /// Keyspaces with this or a higher ID were created later, and have nothing to rebuild.
    pub next_keyspace: KeyspaceId,
}

/// The keyspace vnodes whose replicas were found to be identical after the last raise of their placement version.
pub(super) type Compared = BTreeSet<(KeyspaceId, Vnode)>;

/// The part of the cluster state that this module adds to the ring.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Topology {
    plan: Option<Plan>,
    ended: Option<EndedPlan>,
    heirs: BTreeMap<(Vnode, NodeId), Heir>,
    /// Vnodes whose placement version was last raised by a move, when no keyspace awaited a comparison.
    clean: BTreeSet<Vnode>,
}

/// Changes the ring, and with it all that depends on which nodes hold a vnode.
pub(super) struct TopologyEditor<'a> {
    topology: &'a mut Arc<Topology>,
    ring: &'a mut Arc<Ring>,
    compared: &'a mut Compared,
    schema: &'a mut Schema,
    loads: &'a mut RunningLoads,
    stream_losses: &'a mut Arc<Losses>,
    level: Level,
    change_streams: &'a ChangeStreams,
    voters: &'a Voters,
}

impl Topology {
    /// Whether a replica that has all mutation IDs of a keyspace vnode is certain to have all its data.
    pub(super) fn ids_imply_data(&self, ring: &Ring, compared: &Compared, slice: (KeyspaceId, Vnode)) -> bool {
        self.is_clean(ring, slice.1) || compared.contains(&slice)
    }

    /// The running plan.
    pub fn plan(&self) -> Option<&Plan> {
        self.plan.as_ref()
    }

    /// The most recent plan that has ended.
    pub fn ended_plan(&self) -> Option<&EndedPlan> {
        self.ended.as_ref()
    }

    /// The vnodes that heirs have yet to rebuild, in ascending order, each with its heir.
    pub fn heirs(&self) -> impl Iterator<Item = (Vnode, NodeId, &Heir)> {
        self.heirs.iter().map(|((vnode, node), heir)| (*vnode, *node, heir))
    }

    /// If `node` is a learner or an heir of a keyspace vnode: the placement version from which it holds it.
    pub(super) fn unfilled_since(
        &self,
        ring: &Ring,
        schema: &Schema,
        node: NodeId,
        slice: (KeyspaceId, Vnode),
    ) -> Option<u64> {
        let (keyspace, vnode) = slice;
        if is_learner(ring, schema, node, slice) {
            // Whatever else raises the placement version also ends the phase.
            return Some(ring.placement(vnode));
        }
        let heir = self.heirs.get(&(vnode, node)).filter(|heir| keyspace < heir.next_keyspace)?;
        ring.is_replica(schema.keyspace(keyspace)?, vnode, node).then_some(heir.since)
    }

    /// Whether a vnode may enter Learn: one replica can then stand for all, given its mutation IDs.
    pub(super) fn may_move(&self, ring: &Ring, schema: &Schema, compared: &Compared, vnode: Vnode) -> bool {
        let mut heirs = self.heirs.range((vnode, NodeId(0))..=(vnode, NodeId(u32::MAX)));
        heirs.next().is_none()
            && schema.keyspaces.keys().all(|keyspace| self.ids_imply_data(ring, compared, (*keyspace, vnode)))
    }

    /// The vnodes in which `node` awaits a rebuild but whose loss the metadata has not recorded, with their placement
    /// versions.
    pub(super) fn unrecorded_losses<'a>(
        &self,
        ring: &Ring,
        schema: &Schema,
        node: NodeId,
        withdrawn: impl IntoIterator<Item = &'a (KeyspaceId, Vnode)>,
    ) -> BTreeMap<Vnode, u64> {
        let is_unrecorded = |&&(keyspace, vnode): &&(KeyspaceId, Vnode)| {
            let is_held = || schema.keyspace(keyspace).is_some_and(|it| ring.is_holder(it, vnode, node));
            self.clean.contains(&vnode) && is_held() && !is_learner(ring, schema, node, (keyspace, vnode))
        };
        withdrawn.into_iter().filter(is_unrecorded).map(|(_, vnode)| (*vnode, ring.placement(*vnode))).collect_map()
    }

    /// The nodes that audits and repair jobs compare: all holders that count for requests.
    pub(super) fn compared_replicas(&self, ring: &Ring, keyspace: &Keyspace, vnode: Vnode) -> Replicas {
        if ring.phase(vnode) == Phase::Learn && self.plan().is_some_and(|plan| plan.seeded.is_empty()) {
            return ring.replicas_of(keyspace, vnode);
        }
        ring.holders_of(keyspace, vnode).replicas
    }

    /// Whether no replica of the vnode has lost data that the others may lack, in any keyspace.
    pub(super) fn is_clean(&self, ring: &Ring, vnode: Vnode) -> bool {
        ring.placement(vnode) == 1 || self.clean.contains(&vnode)
    }

    /// Checks the invariants of the ring and of this module.
    pub(super) fn check(&self, level: Level, ring: &Ring, schema: &Schema, loads: &RunningLoads) -> Result<()> {
        ring.layout().check()?;

        let broken = |reason: String| Err(Error::invalid("cluster state", reason));
        let Topology { plan, heirs, clean, .. } = self;
        if plan.is_some() != ring.moving().is_some() {
            return broken("a plan and its move must exist together".into());
        }
        if self.is_plan_paused(loads) && (level < Level::THREE || !moving_vnodes(ring).is_empty()) {
            return broken("a plan and a restore are running together".into());
        }

        let mut retiring = plan.iter().flat_map(|plan| &plan.retiring);
        if let Some(node) = retiring.find(|id| ring.node(**id).is_none_or(|it| it.state != NodeState::Leaving)) {
            return broken(format!("{node} is to retire but is not leaving"));
        }
        let mut changed = ring.moving().into_iter().flat_map(|to| to.replication.keys());
        if let Some(id) = changed.find(|id| schema.keyspace(**id).is_none()) {
            return broken(format!("the plan changes keyspace {}, which does not exist", id.0));
        }

        for ((vnode, node), heir) in heirs {
            let is_placed = ring.owns(*node, *vnode) && heir.since <= ring.placement(*vnode);
            if !is_placed || ring.node(heir.of).is_none() || ring.phase(*vnode).is_moving() {
                return broken(format!("{node} cannot be an heir of vnode {}", vnode.0));
            }
        }

        if let Some(vnode) = clean.iter().find(|vnode| ring.placement(**vnode) <= 1) {
            return broken(format!("vnode {} is recorded as moved but never was", vnode.0));
        }
        match ring.vnodes().find(|vnode| ring.phase(*vnode).is_moving() && !clean.contains(vnode)) {
            Some(vnode) => broken(format!("vnode {} is moving although it has lost data", vnode.0)),
            None => Ok(()),
        }
    }
}

impl TopologyEditor<'_> {
    /// Applies a change. Unless it returns [`Applied::Changed`], the caller must discard the edited state.
    fn apply(&mut self, change: &TopologyChange) -> Verdict {
        let applied = match change {
            TopologyChange::Start(start) => self.start_plan(start),
            TopologyChange::Advance { phase, vnodes } => self.advance(*phase, vnodes),
            TopologyChange::Finish { plan } => self.finish_plan(*plan),
            TopologyChange::Abort { plan } => self.abort_plan(*plan),
            TopologyChange::SkipBackup { plan } => self.skip_backup(*plan),
            TopologyChange::Remove { node, spare } => self.remove_node(*node, *spare),
            TopologyChange::CutRegion { region } => self.cut_region(region),
            TopologyChange::Filled { node, vnodes } => self.heir_filled(*node, vnodes),
            TopologyChange::Retire { node } => self.retire(*node),
        }?;

        if applied == Applied::Changed {
            self.derive_node_states();
            self.excuse_nodes_without_data();
            self.topology
                .check(self.level, self.ring, self.schema, self.loads)
                .map_err(|error| Refusal::new(Reason::BadMembers, "topology", error.to_string()))?;
            self.skip_unaffected_vnodes();
        }
        Ok(applied)
    }

    /// Records that a holder of these vnodes has lost data. Their moves start over, after a comparison of the replicas.
    fn record_loss(&mut self, lost: Lost, vnodes: &BTreeSet<Vnode>) {
        self.stream_losses.record(self.level, self.ring, self.schema, self.change_streams, lost, vnodes);
        self.compared.retain(|(_, vnode)| !vnodes.contains(vnode));
        self.topology_mut().clean.retain(|vnode| !vnodes.contains(vnode));

        self.edit_ring(|layout| {
            for vnode in vnodes {
                let phase = layout.moving.as_ref().map(|to| to.phases[vnode.0 as usize]);
                enter(layout, *vnode, phase.filter(|phase| !phase.is_moving()).unwrap_or(Phase::Pending));
            }
        });
    }

    /// Sets the state of every member by the vnodes that it owns now and after the plan.
    fn derive_node_states(&mut self) {
        let ids = |owners: &Owners| -> BTreeSet<NodeId> { owners.values().flatten().copied().collect() };
        let mut before = ids(self.ring.owners());
        let after = ids(self.ring.target_owners());
        before.extend(self.topology.plan().iter().flat_map(|plan| &plan.retiring));

        self.edit_ring(|layout| {
            let witness = layout.witness;
            for node in layout.nodes.values_mut().filter(|node| Some(node.id) != witness) {
                node.state = match node.state {
                    NodeState::Down | NodeState::Gone => node.state,
                    _ if after.contains(&node.id) => NodeState::Serving,
                    _ if before.contains(&node.id) => NodeState::Leaving,
                    _ => NodeState::Joining,
                };
            }
        });
    }

    fn topology_mut(&mut self) -> &mut Topology {
        Arc::make_mut(self.topology)
    }

    /// Replaces the ring by a changed copy. The caller maintains or checks its invariants.
    fn edit_ring<T>(&mut self, edit: impl FnOnce(&mut Layout) -> T) -> T {
        let mut layout = self.ring.layout().clone();
        let result = edit(&mut layout);
        *self.ring = Arc::new(Ring::unchecked(layout));
        result
    }

    /// The listed vnodes whose placement version is still the listed one.
    fn unchanged<'a>(&'a self, vnodes: &'a BTreeMap<Vnode, u64>) -> impl Iterator<Item = Vnode> {
        let is_current = |(vnode, seen): &(&Vnode, &u64)| **seen > 0 && self.ring.placement(**vnode) == **seen;
        vnodes.iter().filter(is_current).map(|(vnode, _)| *vnode)
    }
}

impl ClusterState {
    pub(super) fn edit_topology(&mut self) -> TopologyEditor<'_> {
        TopologyEditor {
            topology: &mut self.topology,
            ring: &mut self.ring,
            compared: &mut self.compared,
            schema: &mut self.schema,
            loads: &mut self.loads,
            stream_losses: &mut self.stream_losses,
            level: self.level,
            change_streams: &self.change_streams,
            voters: &self.voters,
        }
    }

    /// Adds a spare with the next ID. The caller has validated the zone and the addresses.
    pub fn add_node(&mut self, zone: Zone, peer_address: String, client_address: String) -> NodeId {
        let id = NodeId(self.next_node);
        self.next_node += 1;
        let node = Node { id, zone, state: NodeState::Joining, peer_address, client_address };
        self.edit_topology().edit_ring(|layout| layout.nodes.insert(id, node));
        id
    }

    pub(super) fn change_topology(&mut self, change: &TopologyChange) -> Verdict {
        let mut next = self.clone();
        let applied = next.edit_topology().apply(change)?;
        if applied == Applied::Changed {
            next.check_parked_own_nothing()?;
            *self = next;
        }
        Ok(applied)
    }
}

/// Whether `node` is receiving a keyspace vnode that is in Learn.
pub(super) fn is_learner(ring: &Ring, schema: &Schema, node: NodeId, (keyspace, vnode): (KeyspaceId, Vnode)) -> bool {
    let keyspace = schema.keyspace(keyspace).filter(|_| ring.phase(vnode) == Phase::Learn);
    let holders = keyspace.map(|keyspace| ring.holders_of(keyspace, vnode));
    holders.is_some_and(|holders| holders.is_new(node) && !holders.is_old(node))
}

/// Raises the placement version of an existing vnode, and sets its phase if there is a move.
fn enter(layout: &mut Layout, vnode: Vnode, phase: Phase) {
    let at = vnode.0 as usize;
    layout.placements[at] = layout.placements[at].saturating_add(1);
    if let Some(to) = &mut layout.moving {
        to.phases[at] = phase;
    }
}
