//! The sizes that were declared for the regions, and the parked spares.
//!
//! A *parked* spare may be switched off at any time. No entry gives it vnodes, and nothing waits for it.
//!
//! ```text
//!  entry     kind u8 = 225 | SizeChange
//!  section   version varint | (region, DeclaredSize) ... | optional plan ID | parked node ...
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{NodeId, Result, wire_enum, wire_struct};
use uuid::Uuid;

use super::{PlanStart, TopologyChange};
use crate::metadata::validate::{ADDRESS_MAX_BYTES, MEMBERS_MAX};
use crate::metadata::{Applied, ClusterState, Level, Reason, Refusal, Verdict};
use crate::ring::{Node, NodeState, Phase};

/// The kind of [`crate::metadata::Entry::Sizing`].
pub(in crate::metadata) const KIND: u8 = 225;

/// The size that each zone of a region is to have. Users know it as the ring's *target*.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeclaredSize {
    /// The number of nodes with data.
    pub per_zone: u32,
    /// The number of running spares.
    pub spares: u32,
    /// Nodes that must give up their data.
    pub remove: BTreeSet<NodeId>,
    /// Unless it is empty, only nodes on these hosts may keep data.
    pub hosts: BTreeSet<String>,
    /// How long a decision must hold before its plan starts, in seconds.
    pub settle_s: u32,
    /// How long a parked spare may be silent before it retires, in seconds.
    pub keep_parked_s: u32,
}

/// The body of [`crate::metadata::Entry::Sizing`].
///
/// An entry with a `version` has no effect unless that is still the [`Sizing::version`], so a late one cannot act on a
/// size that was withdrawn.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the variants explain their fields")]
pub enum SizeChange {
    /// Declares the sizes of regions, or with `None` withdraws them.
    Declare { regions: BTreeMap<String, Option<DeclaredSize>> },
    /// Parks spares. An operator's entry has no version.
    Park { version: Option<u64>, nodes: BTreeSet<NodeId> },
    /// Makes parked spares available again.
    Unpark { version: Option<u64>, nodes: BTreeSet<NodeId> },
    /// Starts a plan towards the declared sizes.
    Start { version: u64, start: PlanStart },
    /// Aborts that plan, unless a vnode is in Joint: aborting that phase would reset change streams.
    Abort { version: u64 },
    /// Declares a node down, if it is still a spare.
    Retire { version: u64, node: NodeId },
}

/// The section of the cluster state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Sizing {
    version: u64,
    regions: BTreeMap<String, DeclaredSize>,
    /// The last plan that [`SizeChange::Start`] has started.
    plan: Option<Uuid>,
    /// Each is a spare and no voter.
    parked: BTreeSet<NodeId>,
}

wire_struct!(DeclaredSize { per_zone, spares, remove, hosts, settle_s, keep_parked_s });
wire_struct!(Sizing { version, regions, plan, parked });
wire_enum!(SizeChange {
    1 => Declare { regions }, 2 => Park { version, nodes }, 3 => Unpark { version, nodes },
    4 => Start { version, start }, 5 => Abort { version }, 6 => Retire { version, node },
});

impl DeclaredSize {
    /// Whether `node` may hold data. A host matches the whole host of its peer address, or the first DNS label.
    pub fn permits(&self, node: &Node) -> bool {
        let host = node.peer_address.rsplit_once(':').map_or(&*node.peer_address, |(host, _)| host);
        let label = host.split('.').next().filter(|label| label.parse::<u8>().is_err());
        let names = [Some(host), Some(host.trim_matches(['[', ']'])), label];
        let is_listed = self.hosts.is_empty() || names.into_iter().flatten().any(|name| self.hosts.contains(name));
        is_listed && !self.remove.contains(&node.id)
    }
}

impl Sizing {
    /// Rises whenever a size is declared, or a spare is parked or unparked.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The declared sizes, by region.
    pub fn regions(&self) -> &BTreeMap<String, DeclaredSize> {
        &self.regions
    }

    /// The parked spares.
    pub fn parked(&self) -> &BTreeSet<NodeId> {
        &self.parked
    }
}

impl ClusterState {
    /// The declared sizes and the parked spares.
    pub fn sizing(&self) -> &Sizing {
        &self.sizing
    }

    /// The members that should be running: all except the parked spares that are not `alive`.
    pub fn expected_members(&self, alive: &BTreeSet<NodeId>) -> impl Iterator<Item = &Node> {
        self.ring.members().filter(move |node| alive.contains(&node.id) || !self.sizing.parked.contains(&node.id))
    }

    /// The ID of the running plan, if the declared size has started it.
    pub fn sizing_plan(&self) -> Option<Uuid> {
        self.sizing.plan.filter(|id| self.topology.plan().is_some_and(|plan| plan.id == *id))
    }

    pub(in crate::metadata) fn change_sizing(&mut self, change: &SizeChange) -> Verdict {
        let version = match change {
            SizeChange::Declare { .. } => None,
            SizeChange::Park { version, .. } | SizeChange::Unpark { version, .. } => *version,
            SizeChange::Start { version, .. } | SizeChange::Abort { version } | SizeChange::Retire { version, .. } => {
                Some(*version)
            }
        };
        if version.is_some_and(|version| version != self.sizing.version) {
            return Ok(Applied::AlreadySo);
        }

        let mut next = Sizing::clone(&self.sizing);
        match change {
            SizeChange::Declare { regions } => {
                for (region, size) in regions {
                    next.regions.remove(region);
                    if let Some(size) = size {
                        self.check_size(region, size)?;
                        next.regions.insert(region.clone(), size.clone());
                    }
                }
            }
            SizeChange::Park { nodes, .. } => {
                nodes.iter().try_for_each(|node| self.check_parkable(*node))?;
                next.parked.extend(nodes);
            }
            SizeChange::Unpark { nodes, .. } => next.parked.retain(|node| !nodes.contains(node)),
            SizeChange::Start { start, .. } => {
                let applied = self.change_topology(&TopologyChange::Start(Box::new(start.clone())))?;
                if applied == Applied::Changed {
                    Arc::make_mut(&mut self.sizing).plan = Some(start.plan.id);
                }
                return Ok(applied);
            }
            SizeChange::Abort { .. } => {
                let is_switching = self.ring.vnodes().any(|vnode| self.ring.phase(vnode) == Phase::Joint);
                let plan = self.sizing_plan().filter(|_| !is_switching);
                return plan
                    .map_or(Ok(Applied::AlreadySo), |plan| self.change_topology(&TopologyChange::Abort { plan }));
            }
            SizeChange::Retire { node, .. } if self.is_spare(*node) => {
                return self.change_topology(&TopologyChange::Remove { node: *node, spare: None });
            }
            SizeChange::Retire { .. } => {}
        }

        if next == *self.sizing {
            return Ok(Applied::AlreadySo);
        }
        next.version += 1;
        self.sizing = Arc::new(next);
        Ok(Applied::Changed)
    }

    /// Refuses a state in which a parked spare has been given vnodes.
    pub(super) fn check_parked_own_nothing(&self) -> Result<(), Refusal> {
        let owns = |id: &&NodeId| self.ring.node(**id).is_some_and(|node| node.state == NodeState::Serving);
        let Some(NodeId(id)) = self.sizing.parked.iter().find(owns) else { return Ok(()) };
        let explanation = format!(
            "it is parked, and may be switched off at any time; run `trefoil node unpark {id}`, or raise `trefoil ring \
             target`"
        );
        Err(Refusal::new(Reason::BadMembers, format!("node {id}"), explanation))
    }

    /// Forgets the regions without data, and the parked nodes that have left or have become voters.
    pub(in crate::metadata) fn forget_outdated_sizing(&mut self) {
        let mut next = Sizing::clone(&self.sizing);
        next.regions.retain(|region, _| self.ring.zones_in(region) > 0);
        next.parked.retain(|node| self.check_parkable(*node).is_ok());
        if next != *self.sizing {
            self.sizing = Arc::new(next);
        }
    }

    fn is_spare(&self, id: NodeId) -> bool {
        self.ring.node(id).is_some_and(|node| node.state == NodeState::Joining) && self.ring.witness() != Some(id)
    }

    fn check_parkable(&self, id: NodeId) -> Result<(), Refusal> {
        let explanation = if !self.is_spare(id) {
            "it is not a spare; see `trefoil node list`"
        } else if self.voter_sets().includes(id) {
            "it votes in the metadata log, so it must keep running"
        } else {
            return Ok(());
        };
        Err(Refusal::new(Reason::BadMembers, format!("node {}", id.0), explanation))
    }

    fn check_size(&self, region: &str, size: &DeclaredSize) -> Result<(), Refusal> {
        let subject = format!("the target of region {}", region.escape_debug());
        let zones = self.ring.zones_in(region) as u64;
        let vnodes = self.ring.vnode_bits().count();
        let machines = zones * (u64::from(size.per_zone) + u64::from(size.spares));
        let by_host = DeclaredSize { remove: BTreeSet::new(), ..size.clone() };

        let (reason, explanation) = if zones == 0 {
            (Reason::UnknownRegion, "no region of this name holds data; see `trefoil ring`".to_owned())
        } else if !(1..=vnodes).contains(&size.per_zone) {
            (Reason::TooMany, format!("a zone must have 1 to {vnodes} nodes, because the ring has {vnodes} vnodes"))
        } else if machines > MEMBERS_MAX as u64 || size.hosts.len() > MEMBERS_MAX {
            (Reason::TooMany, format!("a cluster has at most {MEMBERS_MAX} members"))
        } else if size.hosts.iter().any(|host| !(1..=ADDRESS_MAX_BYTES).contains(&host.len())) {
            (Reason::BadMembers, format!("a host must have 1 to {ADDRESS_MAX_BYTES} bytes"))
        } else if size.settle_s == 0 || size.keep_parked_s == 0 {
            (Reason::BadMembers, "its durations must be at least a second".to_owned())
        } else if let Some(node) = size.remove.iter().find(|node| self.ring.node(**node).is_none()) {
            (Reason::UnknownNode, format!("there is no node {}; see `trefoil node list`", node.0))
        } else if !self.ring.members().any(|node| node.zone.region == region && by_host.permits(node)) {
            let text = "no node of the region runs on any of its hosts; check the cluster, and the peer addresses in \
                        `trefoil ring --json`";
            (Reason::BadMembers, text.to_owned())
        } else {
            return Ok(());
        };
        Err(Refusal::new(reason, subject, explanation))
    }
}

pub(in crate::metadata) fn put_entry(out: &mut Vec<u8>, change: &SizeChange) {
    out.push(KIND);
    change.put(out);
}

pub(in crate::metadata) fn put_section(out: &mut Vec<u8>, state: &ClusterState) {
    if *state.sizing != Sizing::default() {
        Sizing::put(&state.sizing, out);
    }
}

pub(in crate::metadata) fn read_section(reader: &mut Reader, state: &mut ClusterState) -> Result<()> {
    if state.level < Level::SIX {
        return Err(reader.corrupt("declared sizes and parked spares need cluster level 6").into());
    }
    state.sizing = Arc::new(Sizing::read(reader)?);
    Ok(())
}
