//! Where replicas are, as seen from this node, and what a consistency level requires of them.

use smallvec::SmallVec;
use trefoil_meta::metadata::ClusterState;
use trefoil_meta::ring::{RegionNumber, Replica, Replicas};
use trefoil_model::catch_up::AHEAD_MAX_US;
use trefoil_model::{KeyspaceId, NodeId, Stamp, Target, Token, Vnode};
use trefoil_storage::received::id_allocator::ClockAhead;

use super::Context;
use super::failure::{Cause, Failure};
use super::host::Host;
use super::operation::TableView;
use super::route::Route;
use super::stamps::{NoStamp, StampGuard};
use crate::coordinator::{Consistency, Distance, REPLICAS_MAX, Requirement, Unavailable, WriteOp, indices};

/// One value per replica, on the stack for up to three regions of three zones.
pub(super) type PerReplica<T> = SmallVec<T, 9>;

impl<'a, H: Host> Context<'a, H> {
    /// Issues the next timestamp, later than `observed` if that is credible.
    pub(super) fn next_stamp(&self, observed: Stamp) -> Result<StampGuard<'a>, NoStamp> {
        self.stamper.next(observed, || self.stamp_us())
    }

    /// Whether a timestamp can be issued now or in a moment. That is not so just after a crash.
    pub(super) fn can_stamp(&self) -> bool {
        matches!(self.next_stamp(Stamp::default()), Ok(_) | Err(NoStamp::Soon))
    }

    /// Advances the clock to a timestamp from elsewhere.
    pub(super) fn observe(&self, stamp: Stamp) -> Result<(), ClockAhead> {
        self.stamper.observe(stamp, || self.stamp_us())
    }

    /// The physical part of HLC timestamps.
    pub(super) fn stamp_us(&self) -> i64 {
        self.host.catch_up().stamp_us(self.host.wall_us())
    }

    /// Like `stamp_us`, but by the clocks of the majority of nodes.
    pub(super) fn majority_stamp_us(&self) -> i64 {
        self.host.catch_up().stamp_us(self.host.majority_wall_us())
    }

    /// The current time, but not before any timestamp that a reader may have seen here. Timestamps that only a wrong
    /// clock can have issued are ignored.
    pub fn now_or_seen(&self) -> Stamp {
        self.now_or(self.stamper.latest())
    }

    /// The current time, or `seen` if that is later and a correct clock can have issued it.
    pub(super) fn now_or(&self, seen: Stamp) -> Stamp {
        let now_us = self.majority_stamp_us();
        let is_credible = seen.0 <= now_us.saturating_add(AHEAD_MAX_US);
        if is_credible { seen.max(Stamp(now_us)) } else { Stamp(now_us) }
    }

    /// Whether this node may assign mutation IDs in a vnode: it must be an intact replica with a correct clock.
    pub(super) fn may_coordinate(&self, keyspace: KeyspaceId, route: &Route) -> bool {
        route.has(route.new, self.host.id())
            && self.host.clock_fault().is_none()
            && self.host.is_intact((keyspace, route.replicas.vnode))
    }

    /// The placement version of a target by this node's metadata.
    pub(super) fn placement_of(&self, target: &Target) -> u64 {
        let ring = self.state.ring();
        match target {
            Target::Partition(key) => ring.placement(ring.vnode_bits().vnode(key.token())),
            Target::Scan(range) => ring.placement_in(*range),
        }
    }

    /// The lowest reconciled watermark of the vnodes of a target.
    pub(super) fn reconciled(&self, keyspace: KeyspaceId, target: &Target) -> Stamp {
        let bits = self.state.ring().vnode_bits();
        let tokens = match target {
            Target::Partition(key) => return self.host.reconciled((keyspace, bits.vnode(key.token()))),
            Target::Scan(tokens) => tokens,
        };

        let first = tokens.after.map_or(0, |after| bits.vnode(Token(after.0.saturating_add(1))).0);
        let last = tokens.up_to.map_or(bits.count() - 1, |up_to| bits.vnode(up_to).0);
        (first..=last).map(|vnode| self.host.reconciled((keyspace, Vnode(vnode)))).min().unwrap_or_default()
    }

    /// Starts counting acknowledgements, unless too few replicas are alive (B110).
    pub(super) fn write_op(&self, level: Consistency, table: &TableView, route: &Route) -> Result<WriteOp, Failure> {
        WriteOp::start(self.requirement(level, &table.state, route), self.host.alive(&route.replicas))
            .map_err(|unavailable| self.too_few_alive(level, table, route, unavailable))
    }

    /// The failure of a write that this node can neither coordinate nor forward.
    pub(super) fn no_coordinator(&self, level: Consistency, table: &TableView, route: &Route) -> Failure {
        self.write_op(level, table, route).err().unwrap_or_else(Failure::cannot_coordinate)
    }

    /// The answers that a consistency level requires from these replicas.
    pub(super) fn requirement(&self, level: Consistency, state: &ClusterState, route: &Route) -> Requirement {
        self.requirement_in(level, self.own_region(state, &route.replicas), route)
    }

    /// Like `requirement`, for a coordinator in `region`.
    pub(super) fn requirement_in(
        &self,
        level: Consistency,
        region: Option<RegionNumber>,
        route: &Route,
    ) -> Requirement {
        let replicas = &route.replicas;
        let mut regions = [0; REPLICAS_MAX];
        for (region, replica) in regions.iter_mut().zip(&replicas.nodes) {
            *region = replica.region.0;
        }
        // A node that is not in the ring is local to no replica.
        let own = region.map_or(u16::MAX, |region| region.0);
        Requirement::joint(level, &regions[..replicas.len().min(REPLICAS_MAX)], own, route.old, route.new)
    }

    /// The failure of a request whose level cannot be met. It names the misconfiguration if the level could not be met
    /// even with all nodes up.
    #[cold]
    pub(super) fn too_few_alive(
        &self,
        level: Consistency,
        table: &TableView,
        route: &Route,
        Unavailable { required, alive }: Unavailable,
    ) -> Failure {
        let keyspace = &table.keyspace.name;
        let state = &table.state;
        let own_region = self.own_region(state, &route.replicas);
        let copies = route.new.count_ones();
        let is_in_region = [route.old, route.new]
            .map(|set| indices(set).any(|at| Some(route.replicas.nodes[at].region) == own_region));
        let misconfiguration = match state.ring().node(self.host.id()) {
            Some(own) if is_local(level) && is_in_region != [true; 2] => Some(format!(
                "{level} needs a replica in region {}, but keyspace {keyspace} has none there; connect to a node in a \
                 region that has one, or use a level such as QUORUM",
                own.zone.region
            )),
            _ if !route.is_joint() && copies < required => Some(format!(
                "{level} needs {required} replicas, but keyspace {keyspace} has only {copies}; use a lower consistency \
                 level"
            )),
            _ => None,
        };

        Failure::not_applied(Cause::TooFewAlive { level, required, alive, misconfiguration })
    }

    /// How far each replica is from this node.
    pub(super) fn distances(&self, state: &ClusterState, replicas: &Replicas) -> PerReplica<Distance> {
        if let Some(own) = self.own_replica(replicas) {
            let distance = |other: &Replica| match other {
                _ if other.node == own.node => Distance::Own,
                _ if other.zone == own.zone => Distance::Zone,
                _ if other.region == own.region => Distance::Region,
                _ => Distance::Remote,
            };
            return replicas.nodes.iter().map(distance).collect();
        }

        let own = state.ring().node(self.host.id()).map(|node| &node.zone);
        let distance = |id: NodeId| match (own, state.ring().node(id).map(|node| &node.zone)) {
            (Some(own), Some(zone)) if own == zone => Distance::Zone,
            (Some(own), Some(zone)) if own.region == zone.region => Distance::Region,
            _ => Distance::Remote,
        };
        replicas.nodes.iter().map(|replica| distance(replica.node)).collect()
    }

    pub(super) fn own_region(&self, state: &ClusterState, replicas: &Replicas) -> Option<RegionNumber> {
        self.own_replica(replicas).map(|own| own.region).or_else(|| state.ring().region_of(self.host.id()))
    }

    fn own_replica<'r>(&self, replicas: &'r Replicas) -> Option<&'r Replica> {
        replicas.nodes.iter().find(|replica| replica.node == self.host.id())
    }
}

/// Whether a level counts only replicas in the coordinator's region.
pub(super) fn is_local(level: Consistency) -> bool {
    matches!(level, Consistency::LocalOne | Consistency::LocalQuorum)
}
