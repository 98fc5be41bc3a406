//! The token ring: which node owns each vnode in each zone.
//!
//! ```text
//!             vnode   0    1    2    3    4    5  ...          owners: one node per (zone, vnode)
//!  eu / a            n1   n4   n4   n1   n1   n4
//!  eu / b            n2   n5   n5   n2   n2   n5               each zone holds one full copy of the ring
//!  eu / c            n3   n6   n6   n3   n3   n6
//!                     └── a token's replicas are its column; with fewer replicas than zones, zones v, v + 1, ...
//! ```
//!
//! A [`Ring`] is immutable: the metadata log creates a new one for each change. It knows nothing about liveness.
//!
//! **Invariants,** checked when a ring is created: every zone with a serving node has an owner for every vnode, and
//! each owner is a node of that zone in a state that may own vnodes. The replicas of a token are therefore in distinct
//! zones. During a [`Move`] this holds for the old and the new owners alike.

use std::collections::BTreeMap;

use smallvec::SmallVec;
use trefoil_model::{Error, Keyspace, NodeId, Result, Token, TokenRange, Vnode, VnodeBits};

pub mod copysets;
mod layout;
mod moves;
mod node;
mod placement;
#[cfg(test)]
mod tests;

pub(crate) use layout::Layout;
pub use moves::{Factors, Holders, Move, Phase};
pub use node::{Node, NodeState, Zone};
pub use placement::{Owners, assign, members_by_zone};

/// The number of a region: its index among the ring's regions in ascending order of names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RegionNumber(pub u16);

/// The number of a zone: its index among all the ring's zones in ascending order of (region, zone).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ZoneNumber(pub u16);

/// One holder of a vnode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Replica {
    /// The node.
    pub node: NodeId,
    /// The node's region.
    pub region: RegionNumber,
    /// The node's zone. No two replicas of one set share a zone.
    pub zone: ZoneNumber,
}

/// A list of holders of a vnode. Up to six, enough for two regions, are stored inline, because every request makes such
/// a list.
pub type ReplicaList = SmallVec<Replica, 6>;

/// The holders of one vnode for one keyspace, with the placement version. They are ordered by region, so that the
/// replicas of a region are adjacent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replicas {
    /// The vnode.
    pub vnode: Vnode,
    /// The vnode's placement version: 1 at bootstrap, and higher with every change of its owners.
    pub placement: u64,
    /// The replicas, at most one per zone.
    pub nodes: ReplicaList,
}

impl Replicas {
    /// The number of replicas.
    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Whether there are no replicas, as in a keyspace whose only region has left.
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// The number of replicas in `region`.
    pub fn count_in(&self, region: RegionNumber) -> usize {
        self.nodes.iter().filter(|replica| replica.region == region).count()
    }

    /// Whether `node` holds a copy.
    pub fn contains(&self, node: NodeId) -> bool {
        self.nodes.iter().any(|replica| replica.node == node)
    }
}

/// Nodes, and which of them owns each (zone, vnode). Immutable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ring {
    layout: Layout,
    /// Derived from the layout, for lookups without comparing names.
    regions: Vec<Region>,
}

/// A region's zones before and after a move, with the owners of each by vnode number.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Region {
    name: String,
    /// Indexed by [`Side`].
    zones: [Vec<(ZoneNumber, Vec<NodeId>)>; 2],
}

/// The layout before or after a move.
#[derive(Debug, Clone, Copy)]
enum Side {
    Old,
    New,
}

impl Ring {
    /// A ring of these nodes and owners; an error names the invariant that does not hold.
    pub fn new(
        vnode_bits: VnodeBits,
        nodes: BTreeMap<NodeId, Node>,
        owners: Owners,
        placements: Vec<u64>,
    ) -> Result<Ring> {
        let layout = Layout { vnode_bits, nodes, owners, placements, witness: None, moving: None };
        layout.check()?;
        Ok(Ring::unchecked(layout))
    }

    /// The ring of a layout that the caller checks.
    pub(crate) fn unchecked(layout: Layout) -> Ring {
        Ring { regions: regions_of(&layout), layout }
    }

    /// Everything that defines the ring.
    pub(crate) fn layout(&self) -> &Layout {
        &self.layout
    }

    /// The same ring with `id` as its witness, which must be a node of a region without data.
    pub(crate) fn with_witness(self, id: NodeId) -> Result<Ring> {
        let reason = match self.node(id) {
            None => "it is not a member".to_owned(),
            Some(_) if self.regions.is_empty() => "no other node holds data".to_owned(),
            Some(Node { zone, .. }) if self.region(&zone.region).is_some() => {
                format!("its region {} holds data; put the witness in a region of its own", zone.region)
            }
            Some(_) => return Ok(Ring { layout: Layout { witness: Some(id), ..self.layout }, ..self }),
        };
        Err(Error::invalid(format!("witness {id}"), reason))
    }

    /// The ring of a new cluster: the vnodes are distributed over these nodes, and every placement version is 1.
    pub fn at_bootstrap(vnode_bits: VnodeBits, nodes: BTreeMap<NodeId, Node>) -> Result<Ring> {
        let owners = assign(&members_by_zone(nodes.values()), &Owners::new(), vnode_bits);
        let placements = vec![1; vnode_bits.count() as usize];
        Ring::new(vnode_bits, nodes, owners, placements)
    }

    /// The number of vnodes.
    pub fn vnode_bits(&self) -> VnodeBits {
        self.layout.vnode_bits
    }

    /// All nodes ever in the cluster, by ascending id.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.layout.nodes.values()
    }

    /// The member that votes in the metadata log and holds no data, if there is one.
    pub fn witness(&self) -> Option<NodeId> {
        self.layout.witness
    }

    /// The nodes that have not been declared down or retired, by ascending id. Includes spares and the witness.
    pub fn members(&self) -> impl Iterator<Item = &Node> {
        self.nodes().filter(|node| !matches!(node.state, NodeState::Down | NodeState::Gone))
    }

    /// Whether `id` is one of the [members](Ring::members).
    pub fn is_member(&self, id: NodeId) -> bool {
        self.node(id).is_some_and(|node| !matches!(node.state, NodeState::Down | NodeState::Gone))
    }

    /// The members that hold vnodes or are about to, by ascending id: no spare and no witness.
    pub fn data_nodes(&self) -> impl Iterator<Item = &Node> {
        self.members().filter(|node| node.state != NodeState::Joining)
    }

    /// The members that could be given vnodes and have none, by ascending id.
    pub fn spares(&self) -> impl Iterator<Item = &Node> {
        self.nodes().filter(|node| node.state == NodeState::Joining && Some(node.id) != self.witness())
    }

    /// All vnodes, in ascending order.
    pub fn vnodes(&self) -> impl Iterator<Item = Vnode> + use<> {
        (0..self.vnode_bits().count()).map(Vnode)
    }

    /// The node with this id.
    pub fn node(&self, id: NodeId) -> Option<&Node> {
        self.layout.nodes.get(&id)
    }

    /// The owner of every vnode, zone by zone. During a move, the owners before it.
    pub fn owners(&self) -> &Owners {
        &self.layout.owners
    }

    /// The placement version of each vnode.
    pub fn placements(&self) -> &[u64] {
        &self.layout.placements
    }

    /// The placement version of one vnode. For a vnode that does not exist it is 0, which no placement has.
    pub fn placement(&self, vnode: Vnode) -> u64 {
        self.layout.placements.get(vnode.0 as usize).copied().unwrap_or(0)
    }

    /// Whether `node` owns the vnode in its zone. A moving vnode belongs to both its old and its new owner.
    pub fn owns(&self, node: NodeId, vnode: Vnode) -> bool {
        let is_in = |owners: &Owners| {
            let by_vnode = self.node(node).and_then(|node| owners.get(&node.zone));
            by_vnode.and_then(|owners| owners.get(vnode.0 as usize)) == Some(&node)
        };
        let phase = self.phase(vnode);
        (phase != Phase::Done && is_in(self.owners())) || (phase != Phase::Pending && is_in(self.target_owners()))
    }

    /// A number that rises whenever the placement version of any vnode does.
    pub fn version(&self) -> u64 {
        self.placements().iter().fold(0, |sum, number| sum.wrapping_add(*number))
    }

    /// The same ring with the next placement version for each of these vnodes. Reports and answers under the previous
    /// version then do not count.
    pub fn renumbered(&self, vnodes: impl IntoIterator<Item = Vnode>) -> Ring {
        let mut next = self.clone();
        for vnode in vnodes {
            if let Some(placement) = next.layout.placements.get_mut(vnode.0 as usize) {
                *placement = placement.saturating_add(1);
            }
        }
        next
    }

    /// The same ring with other addresses for `node`.
    pub(crate) fn readdressed(&self, node: NodeId, peer_address: &str, client_address: &str) -> Ring {
        let mut next = self.clone();
        if let Some(node) = next.layout.nodes.get_mut(&node) {
            (node.peer_address, node.client_address) = (peer_address.to_owned(), client_address.to_owned());
        }
        next
    }

    /// A combined placement version of all vnodes that `range` touches. Placement versions only rise, so two states of
    /// one metadata log that return the same value have the same placements there.
    pub fn placement_in(&self, range: TokenRange) -> u64 {
        let first =
            range.after.map_or(Vnode(0), |after| self.layout.vnode_bits.vnode(Token(after.0.saturating_add(1))));
        let last = range
            .up_to
            .map_or(self.layout.placements.len(), |up_to| self.layout.vnode_bits.vnode(up_to).0 as usize + 1);

        self.layout
            .placements
            .get(first.0 as usize..last)
            .map_or(0, |numbers| numbers.iter().fold(0, |sum, number| sum.wrapping_add(*number)))
    }

    /// The names of the regions, including those that a move adds or removes. A [`RegionNumber`] is an index into them.
    pub fn region_names(&self) -> impl Iterator<Item = &str> {
        self.regions.iter().map(|region| region.name.as_str())
    }

    /// The region called `name`.
    pub fn region(&self, name: &str) -> Option<RegionNumber> {
        self.regions.iter().position(|region| region.name == name).map(|at| RegionNumber(at as u16))
    }

    /// The region that `node` is in, if it is a node of a region that holds data.
    pub fn region_of(&self, node: NodeId) -> Option<RegionNumber> {
        self.region(&self.node(node)?.zone.region)
    }

    /// How many zones of [`Ring::owners`] the region called `name` has; 0 if there is no such region.
    pub fn zones_in(&self, name: &str) -> u32 {
        self.owners().keys().filter(|zone| zone.region == name).count() as u32
    }

    /// The replicas that a keyspace gets if it asks for `factor` in a region. The factor is lowered to the number of
    /// zones only where that puts a replica on every node: three nodes in one zone must not silently hold one copy.
    pub fn attainable_factor(&self, region: &str, factor: u32) -> Option<u32> {
        let zones = self.zones_in(region);
        let nodes = self.data_nodes().filter(|node| node.zone.region == region).count();
        (factor <= zones || nodes == zones as usize).then_some(factor.min(zones))
    }

    /// The holders of `token` in `keyspace`.
    pub fn replicas(&self, keyspace: &Keyspace, token: Token) -> Replicas {
        self.replicas_of(keyspace, self.layout.vnode_bits.vnode(token))
    }

    /// The replicas of `vnode` in `keyspace`, one per zone; none if there is no such vnode. They assign its mutation
    /// IDs. During a move this is the old set before Joint, and the new set from then on.
    pub fn replicas_of(&self, keyspace: &Keyspace, vnode: Vnode) -> Replicas {
        match self.phase(vnode) {
            Phase::Pending | Phase::Learn => self.old_replicas_of(keyspace, vnode),
            Phase::Joint | Phase::Done => self.new_replicas_of(keyspace, vnode),
        }
    }

    fn replicas_on(&self, side: Side, replication: &Factors, vnode: Vnode) -> Replicas {
        let mut nodes = ReplicaList::new();
        for (number, region) in self.regions.iter().enumerate() {
            let zones = &region.zones[side as usize];
            for turn in 0..copies(replication, &region.name, zones.len()) {
                let (zone, by_vnode) = &zones[(vnode.0 as usize + turn) % zones.len()];
                if let Some(&node) = by_vnode.get(vnode.0 as usize) {
                    nodes.push(Replica { node, region: RegionNumber(number as u16), zone: *zone });
                }
            }
        }
        Replicas { vnode, placement: self.placement(vnode), nodes }
    }

    /// Whether `node` holds a copy of `vnode` in `keyspace`.
    pub fn is_replica(&self, keyspace: &Keyspace, vnode: Vnode, node: NodeId) -> bool {
        self.replicas_of(keyspace, vnode).contains(node)
    }
}

/// The copies in a region with this many zones: one per zone unless `replication` says otherwise, and never more.
fn copies(replication: &Factors, region: &str, zones: usize) -> usize {
    if replication.is_empty() {
        return zones;
    }
    zones.min(replication.get(region).copied().unwrap_or(0) as usize)
}

fn regions_of(layout: &Layout) -> Vec<Region> {
    let mut regions: BTreeMap<&str, Region> = BTreeMap::new();
    for (number, zone) in layout.zones().into_iter().enumerate() {
        let empty = || Region { name: zone.region.clone(), zones: Default::default() };
        let region = regions.entry(&zone.region).or_insert_with(empty);
        for (zones, owners) in region.zones.iter_mut().zip(layout.sides()) {
            zones.extend(owners.get(zone).map(|by_vnode| (ZoneNumber(number as u16), by_vnode.clone())));
        }
    }
    regions.into_values().collect()
}
