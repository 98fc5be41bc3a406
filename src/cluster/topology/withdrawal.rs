//! Decides how a node records that it has lost data, without discarding the last copy of a moving vnode.
//!
//! [`Entry::Withdrawn`] returns a moving vnode to Pending. If no old replica of a keyspace has it any more, the vnode
//! advances to Done instead, or is held back until an old replica returns or the operator accepts the loss.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_meta::metadata::{ClusterState, Entry};
use trefoil_meta::ring::{Phase, Replicas};
use trefoil_model::{Keyspace, NodeId, Vnode};
use trefoil_storage::received::Slice;

use super::last_copies::advance_to_done;
use crate::repair::{Obstacle, Setback, to_renumber};

/// Whether a node has an intact copy under the current placement version. Nodes that did not answer are missing.
pub type Copies = BTreeMap<(NodeId, Slice), bool>;

/// The losses of one node that the metadata do not record yet.
#[derive(Debug)]
pub struct Withdrawal<'a> {
    state: &'a ClusterState,
    node: NodeId,
    /// The keyspace vnodes that await a rebuild, as the store lists them.
    withdrawn: &'a BTreeMap<Slice, u64>,
    /// The vnodes whose loss must be recorded, with their placement versions.
    vnodes: BTreeMap<Vnode, u64>,
}

/// The node's response to its losses.
#[derive(Debug, Default)]
pub struct Decision {
    /// The metadata entries to propose, in the order in which they must be applied.
    pub entries: Vec<Entry>,
    /// The keyspace vnodes whose rebuild must not begin. A loss can be accepted where the cause is `Sources`.
    pub held: BTreeMap<Slice, Setback>,
}

/// The replicas of a keyspace vnode that moves, and whether each has a copy, if that is known.
struct Change<'a> {
    keyspace: &'a Keyspace,
    old: BTreeMap<NodeId, Option<bool>>,
    new: BTreeMap<NodeId, Option<bool>>,
}

impl<'a> Withdrawal<'a> {
    /// Collects the losses of `node`. `withdrawn` lists the keyspace vnodes that await a rebuild in its store.
    pub fn new(state: &'a ClusterState, node: NodeId, withdrawn: &'a BTreeMap<Slice, u64>) -> Withdrawal<'a> {
        let mut vnodes = to_renumber(state.ring(), withdrawn);
        vnodes.extend(state.unrecorded_losses(node, withdrawn.keys()));
        Withdrawal { state, node, withdrawn, vnodes }
    }

    /// The copies that the decision depends on. There are none unless one of the vnodes is moving.
    pub fn questions(&self) -> BTreeSet<(NodeId, Slice)> {
        let mut questions = BTreeSet::new();
        for vnode in self.vnodes.keys() {
            for Change { keyspace, old, new } in self.changes(*vnode, &Copies::new()) {
                let others = old.keys().chain(new.keys()).filter(|node| **node != self.node);
                questions.extend(others.map(|node| (*node, (keyspace.id, *vnode))));
            }
        }

        questions
    }

    /// Decides which losses are recorded, which moves are completed, and which rebuilds are held back. `is_accepted`
    /// says whether the operator has accepted the loss of a keyspace vnode.
    pub fn decide(&self, copies: &Copies, is_accepted: impl Fn(Slice) -> bool) -> Decision {
        let mut forward = BTreeSet::new();
        let mut recorded = BTreeMap::new();
        let mut held = BTreeMap::new();
        for (&vnode, &placement) in &self.vnodes {
            let changes = self.changes(vnode, copies);
            let Some(last) = changes.iter().find(|change| change.has_last_copies()) else {
                recorded.insert(vnode, placement);
                continue;
            };

            // A learner's first copy of a vnode is not a loss, and continues.
            let is_learning = |slice: Slice| self.state.is_learner(self.node, slice);
            let is_lost = |slice: &Slice| {
                self.withdrawn.get(slice).is_some_and(|mark| *mark >= placement || !is_learning(*slice))
            };
            let lost: Vec<Slice> = self.state.schema().keyspaces().map(|it| (it.id, vnode)).filter(is_lost).collect();
            let served: Vec<Slice> = lost.iter().copied().filter(|slice| !is_learning(*slice)).collect();

            let is_joint = self.state.ring().phase(vnode) == Phase::Joint;
            let is_safe = is_joint && changes.iter().all(|change| change.only_adds_to(self.node));
            let may_advance =
                last.sources() > 0 && !served.is_empty() && changes.iter().all(|change| change.may_advance(is_joint));
            if is_safe || (may_advance && served.iter().all(|slice| is_accepted(*slice))) {
                forward.insert(vnode);
            } else {
                held.extend(lost.into_iter().map(|slice| (slice, last.setback(may_advance))));
            }
        }

        let mut entries = advance_to_done(self.state, &forward).0;
        if !recorded.is_empty() {
            entries.push(Entry::Withdrawn { node: self.node, vnodes: recorded });
        }
        Decision { entries, held }
    }

    fn changes(&self, vnode: Vnode, copies: &Copies) -> Vec<Change<'a>> {
        let state = self.state;
        let ring = self.state.ring();
        let mut changes = Vec::new();
        for keyspace in state.schema().keyspaces().filter(|_| ring.phase(vnode).is_moving()) {
            let slice = (keyspace.id, vnode);
            let has_copy = |node: NodeId| match node == self.node {
                true => Some(!self.withdrawn.contains_key(&slice)),
                false => copies.get(&(node, slice)).copied(),
            };
            let side = |replicas: Replicas| -> BTreeMap<NodeId, Option<bool>> {
                replicas.nodes.iter().map(|replica| (replica.node, has_copy(replica.node))).collect()
            };

            let old = side(ring.old_replicas_of(keyspace, vnode));
            let new = side(ring.new_replicas_of(keyspace, vnode));
            if old != new {
                changes.push(Change { keyspace, old, new });
            }
        }

        changes
    }
}

impl Change<'_> {
    /// Whether only new replicas may still have a copy. A new replica that is down counts too, because it may return.
    fn has_last_copies(&self) -> bool {
        self.old.values().all(|copy| *copy != Some(true))
            && self.new.iter().any(|(node, copy)| !self.old.contains_key(node) && *copy != Some(false))
    }

    /// How many new replicas have a copy.
    fn sources(&self) -> usize {
        self.new.values().filter(|copy| **copy == Some(true)).count()
    }

    /// Whether `node` is the only old replica, has lost its copy, and stays. No barrier could then save a write, and if
    /// the node crashes between the entries, it finds its loss unrecorded.
    fn only_adds_to(&self, node: NodeId) -> bool {
        self.old == BTreeMap::from([(node, Some(false))]) && self.new.contains_key(&node) && self.sources() > 0
    }

    /// Whether advancing to Done keeps a copy, if any exists. A learner that does not know of the move may still have
    /// leftover data.
    fn may_advance(&self, is_joint: bool) -> bool {
        (is_joint || self.new.values().all(Option::is_some))
            && (self.sources() > 0 || self.old.values().all(|copy| *copy == Some(false)))
    }

    fn setback(&self, may_advance: bool) -> Setback {
        let cause = format!(
            "the vnode is moving, no live old replica of keyspace {} has it, and a rebuild would discard the last \
             copies on the new replicas; start the nodes that are down",
            self.keyspace.name
        );
        if !may_advance {
            return Setback::Error(format!("{cause}, or replace them"));
        }

        let why_not = format!(
            "{cause}, or complete the move with `trefoil rebuild --accept-loss`: in any keyspace, a write that has \
             reached only the old replicas is then lost"
        );
        Setback::Sources(Obstacle::TooFew { needed: self.sources() + 1, found: self.sources(), why_not })
    }
}
