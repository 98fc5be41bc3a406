//! A ring between two layouts: the target of a plan, and how far each vnode has moved.
//!
//! ```text
//!   phase     holders      a request must meet its level in     mutation IDs are assigned by
//!   Pending   old          old                                  old
//!   Learn     old ∪ new    old                                  old
//!   Joint     old ∪ new    old and new                          new
//!   Done      new          new                                  new
//! ```

use std::collections::BTreeMap;

use trefoil_model::{Keyspace, KeyspaceId, NodeId, Vnode};

use super::{Owners, Replica, ReplicaList, Replicas, Ring, Side};

/// The maximum number of holders of a moving vnode: one for each bit of a mask.
pub(super) const HOLDERS_MAX: usize = u64::BITS as usize;

/// Copies per region, as in [`Keyspace::replication`]. Empty means one copy in every zone.
pub type Factors = BTreeMap<String, u32>;

/// How far a vnode has moved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Phase {
    /// Only the old replicas hold the vnode. Without a plan, every vnode is in this phase.
    Pending,
    /// The new replicas copy the vnode, and count for no consistency level.
    Learn,
    /// Reads and writes must meet their level among both the old and the new replicas.
    Joint,
    /// Only the new replicas hold the vnode. A vnode that the plan does not affect starts in this phase.
    Done,
}

impl Phase {
    /// Whether both the old and the new replicas hold the vnode.
    pub fn is_moving(self) -> bool {
        matches!(self, Phase::Learn | Phase::Joint)
    }

    /// The name in status output.
    pub fn name(self) -> &'static str {
        match self {
            Phase::Pending => "pending",
            Phase::Learn => "learn",
            Phase::Joint => "joint",
            Phase::Done => "done",
        }
    }
}

/// The layout that a ring is moving to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move {
    /// The owners after the move.
    pub owners: Owners,
    /// The replication after the move, for the keyspaces in which it changes.
    pub replication: BTreeMap<KeyspaceId, Factors>,
    /// The phase of each vnode.
    pub phases: Vec<Phase>,
}

/// All nodes that hold a keyspace vnode, including those that are receiving it or giving it up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Holders {
    /// The union of both sets, ordered by region. Two of them may share a zone.
    pub replicas: Replicas,
    /// Bit `i` is set if `replicas.nodes[i]` is in the old set.
    pub old: u64,
    /// Bit `i` is set if `replicas.nodes[i]` is in the new set. Equal to `old` unless the vnode is moving.
    pub new: u64,
    /// The vnode's phase.
    pub phase: Phase,
}

impl Holders {
    /// Whether `node` is in either set.
    pub fn contains(&self, node: NodeId) -> bool {
        self.replicas.contains(node)
    }

    /// Whether `node` is in the old set.
    pub fn is_old(&self, node: NodeId) -> bool {
        self.among(self.old).any(|replica| replica.node == node)
    }

    /// Whether `node` is in the new set.
    pub fn is_new(&self, node: NodeId) -> bool {
        self.among(self.new).any(|replica| replica.node == node)
    }

    /// The holders whose bits are set in `mask`.
    pub fn among(&self, mask: u64) -> impl Iterator<Item = &Replica> {
        let numbered = self.replicas.nodes.iter().take(HOLDERS_MAX).enumerate();
        numbered.filter(move |(at, _)| mask >> at & 1 == 1).map(|(_, replica)| replica)
    }
}

impl Ring {
    /// The move in progress.
    pub fn moving(&self) -> Option<&Move> {
        self.layout.moving.as_ref()
    }

    /// The phase of a vnode.
    pub fn phase(&self, vnode: Vnode) -> Phase {
        self.moving().and_then(|to| to.phases.get(vnode.0 as usize)).copied().unwrap_or(Phase::Pending)
    }

    /// The owners after the move in progress, or the present ones if there is none.
    pub fn target_owners(&self) -> &Owners {
        self.moving().map_or(self.owners(), |to| &to.owners)
    }

    /// The replication of a keyspace after the move in progress.
    pub fn target_replication<'a>(&'a self, keyspace: &'a Keyspace) -> &'a Factors {
        self.moving().and_then(|to| to.replication.get(&keyspace.id)).unwrap_or(&keyspace.replication)
    }

    /// [`Ring::owners`], with the new owner of each vnode from Joint on. Zones that a move adds are not included.
    pub fn routed_owners(&self) -> Owners {
        let mut owners = self.owners().clone();
        for (zone, by_vnode) in &mut owners {
            let Some(target) = self.target_owners().get(zone) else { continue };
            for (vnode, (owner, new)) in self.vnodes().zip(by_vnode.iter_mut().zip(target)) {
                if self.phase(vnode) >= Phase::Joint {
                    *owner = *new;
                }
            }
        }
        owners
    }

    /// The replicas of a keyspace vnode before the move, whatever its phase.
    pub fn old_replicas_of(&self, keyspace: &Keyspace, vnode: Vnode) -> Replicas {
        self.replicas_on(Side::Old, &keyspace.replication, vnode)
    }

    /// The replicas of a keyspace vnode after the move, whatever its phase.
    pub fn new_replicas_of(&self, keyspace: &Keyspace, vnode: Vnode) -> Replicas {
        let side = if self.moving().is_some() { Side::New } else { Side::Old };
        self.replicas_on(side, self.target_replication(keyspace), vnode)
    }

    /// The holders of a keyspace vnode in its present phase.
    pub fn holders_of(&self, keyspace: &Keyspace, vnode: Vnode) -> Holders {
        let phase = self.phase(vnode);
        if !phase.is_moving() {
            let replicas = self.replicas_of(keyspace, vnode);
            let all = 1u64.checked_shl(replicas.len() as u32).map_or(u64::MAX, |bit| bit - 1);
            return Holders { replicas, old: all, new: all, phase };
        }

        let old = self.old_replicas_of(keyspace, vnode);
        let new = self.new_replicas_of(keyspace, vnode);
        let mut nodes: ReplicaList = old.nodes.clone();
        nodes.extend(new.nodes.iter().filter(|replica| !old.contains(replica.node)).copied());
        nodes.sort_by_key(|replica| replica.region);

        let mask = |set: &Replicas| {
            nodes.iter().enumerate().fold(0, |mask, (at, replica)| mask | u64::from(set.contains(replica.node)) << at)
        };
        Holders { old: mask(&old), new: mask(&new), replicas: Replicas { nodes, ..old }, phase }
    }

    /// Whether `node` is among the [holders](Ring::holders_of) of a keyspace vnode.
    pub fn is_holder(&self, keyspace: &Keyspace, vnode: Vnode, node: NodeId) -> bool {
        self.holders_of(keyspace, vnode).contains(node)
    }
}
