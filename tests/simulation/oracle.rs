//! Who knows everything: every name that was given, its stamp, and which replicas have ever told that they have it.
//!
//! It looks at what nodes claim. That something is reconciled, or may be purged by, is true of a stamp only if each name
//! stamped so or before is in all replicas of its slice or in none; and if in none, nobody may come with it any more. A set that
//! was told must not shrink, except for runs of which everything is everywhere, and what it says was there after a loss of power
//! must be in the log. A write is acknowledged by as many replicas as its level takes, and those have it.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_model::{MutationId, NodeId, Stamp, Timestamp, Vnode};
use trefoil_storage::received::reported_state::{Reconciled, ReportedState};
use trefoil_storage::received::{ReceivedSet, ReceivedSets, Slice};
use trefoil_storage::store::Store;

use super::copies::{Demand, sets};
use super::scheduler::Sim;
use super::shape::node_id;

/// Whether the log is synced up to where something stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Synced {
    Already,
    NotYet,
}

/// A client's write under its first mutation ID on one node.
#[derive(Debug)]
pub struct Stamped {
    /// Its number in the history.
    pub number: u64,
    pub name: MutationId,
    pub stamp: Stamp,
    pub timestamp: Timestamp,
}

#[derive(Default)]
pub struct Oracle {
    /// By table and vnode.
    pub writes: BTreeMap<(usize, Vnode), Vec<Stamped>>,
    stamps: BTreeMap<(Slice, MutationId), Stamp>,
    names: BTreeMap<(Slice, Stamp), Vec<MutationId>>,
    /// By node: every name that it has told, and its last word.
    held: BTreeMap<(NodeId, Slice), (ReceivedSet, ReceivedSet)>,
    /// By name: the nodes that have ever had its record in their log and their memtable.
    applied: BTreeMap<(Slice, MutationId), BTreeSet<NodeId>>,
    /// By node: what was inserted since its log was synced last.
    unsynced: BTreeMap<NodeId, ReceivedSets>,
    /// By node: the IDs that its latest fill has adopted. They are durable without their records.
    pub adopted: BTreeMap<(NodeId, Slice), ReceivedSet>,
    /// Up to where a claim was found to be true.
    claimed: BTreeMap<Slice, Stamp>,
    /// Who has lost something of a slice and has not got it again: nothing that it told counts.
    withdrawn: BTreeSet<(NodeId, Slice)>,
    /// Whose disk is an older one, and who has not started since.
    set_back: BTreeSet<NodeId>,
    /// New holders, with the placement version from which they hold the slice. They count once they have copied it.
    pub entered: BTreeMap<(NodeId, Slice), u64>,
    /// The placement version by which each mutation ID was assigned.
    pub placements: BTreeMap<Slice, Vec<(MutationId, u64)>>,
}

impl Oracle {
    /// Whether a node has ever logged or reported a mutation.
    pub fn has_had(&self, node: NodeId, slice: Slice, name: MutationId) -> bool {
        self.applied.get(&(slice, name)).is_some_and(|nodes| nodes.contains(&node)) || self.held(node, slice, name)
    }

    /// The last ID that `origin` has assigned at `stamp`.
    pub fn name(&self, origin: NodeId, slice: Slice, stamp: Stamp) -> MutationId {
        *self.names[&(slice, stamp)].iter().rfind(|name| name.origin == origin).unwrap()
    }

    /// Whether a holder has copied the slice and has lost nothing of it.
    pub fn is_intact(&self, node: NodeId, slice: Slice) -> bool {
        !self.withdrawn.contains(&(node, slice)) && !self.entered.contains_key(&(node, slice))
    }

    /// A node has become a holder under this placement version. What it had before does not count.
    pub fn enter(&mut self, node: NodeId, slice: Slice, placement: u64) {
        self.held.remove(&(node, slice));
        self.entered.insert((node, slice), placement);
    }

    /// Whether a node has reported a mutation since it last copied the slice.
    pub fn held(&self, node: NodeId, slice: Slice, name: MutationId) -> bool {
        self.held.get(&(node, slice)).is_some_and(|(held, _)| held.contains(name))
    }
}

impl Sim {
    /// A mutation was named.
    pub fn named(&mut self, slice: Slice, name: MutationId, stamp: Stamp) {
        if self.oracle.stamps.insert((slice, name), stamp).is_some() {
            self.fail(format!("two mutations of {slice:?} are named {name:?}"));
        }
        self.oracle.names.entry((slice, stamp)).or_default().push(name);
    }

    /// A node has inserted a mutation; whether its log is synced up to there.
    pub fn applied(&mut self, node: usize, (slice, name): (Slice, MutationId), durability: Synced) {
        let node = node_id(node);
        self.oracle.applied.entry((slice, name)).or_default().insert(node);
        // What it has told is durable by other means: it came without its name when the slice was rebuilt.
        let is_adopted = self.oracle.adopted.get(&(node, slice)).is_some_and(|set| set.contains(name));
        if durability == Synced::NotYet && !is_adopted && !self.oracle.held(node, slice, name) {
            self.oracle.unsynced.entry(node).or_default().entry(slice).or_default().add(name);
        }
    }

    /// The log of a node is synced.
    pub fn synced(&mut self, node: usize) {
        self.oracle.unsynced.remove(&node_id(node));
    }

    /// A write is acknowledged. The replicas that an abort would leave must meet its level.
    pub fn acknowledged(&mut self, slice: Slice, name: MutationId, demand: Demand) {
        let [mut nodes, _] = sets(self.metadata.latest(), slice);
        let replicas = demand.of(self.shape.copies(&nodes));
        if self.history.losses_since(0) > 0 {
            // It may have been acknowledged by a node that has been replaced since.
            nodes = (0..self.shape.nodes()).map(node_id).collect();
        }
        let holders = match self.shape.is_moving {
            true => nodes.iter().filter(|node| self.oracle.has_had(**node, slice, name)).count(),
            false => self.oracle.applied.get(&(slice, name)).map_or(0, BTreeSet::len),
        };
        if holders < replicas {
            self.fail(format!("{name:?} of {slice:?} is acknowledged by {replicas} replicas, and {holders} have it"));
        }
    }

    /// A node has started.
    pub fn came_back(&mut self, node: usize, store: &Store) {
        let node = node_id(node);
        if self.oracle.set_back.remove(&node) {
            self.holds_no_more_than(node, store);
        }
    }

    /// A node has opened its store. The unsynced mutations that it claims must be in its log, whatever it has lost.
    pub fn check_reopened_log(&mut self, node: usize, store: &Store) {
        let node = node_id(node);
        let Some(unsynced) = self.oracle.unsynced.remove(&node) else { return };
        let reported = store.received();
        for (slice, names) in unsynced {
            let claimed = reported.get(&slice).map(|reported| reported.intersection(&names)).unwrap_or_default();
            let wanted = ReceivedSets::from([(slice, claimed.clone())]);
            // Its power may be gone again.
            let Ok(found) =
                store.replication_log().records_named(&wanted, usize::MAX).map(|records| records.len() as u64)
            else {
                return;
            };
            if found < claimed.count() {
                self.fail(format!("{node} says that it has {claimed:?} of {slice:?}, and its log has {found} of them"));
            }
        }
    }

    /// What a disk lacks that was set back by so little that nobody can tell counts no more (docs/replication.md, "Startup handshake"): the node
    /// gets it from others as holes, and what only it had is gone.
    fn holds_no_more_than(&mut self, node: NodeId, store: &Store) {
        let (received, reconciled) = (store.received(), store.saved_reconciled());
        for ((_, slice), (held, _)) in self.oracle.held.iter_mut().filter(|((holder, _), _)| *holder == node) {
            let is_there = |name: &MutationId| {
                let is_settled = |saved: &Reconciled| name.incarnation < saved.watermarks.of(name.origin);
                received.get(slice).is_some_and(|set| set.contains(*name))
                    || reconciled.get(slice).is_some_and(is_settled)
            };
            let mut left = ReceivedSet::default();
            for name in names(held).into_iter().filter(is_there) {
                left.add(name);
            }
            *held = left;
        }
    }

    /// A node has lost something of these slices.
    pub fn withdrew<'a>(&mut self, node: usize, slices: impl Iterator<Item = &'a Slice>) {
        for slice in slices {
            self.oracle.held.remove(&(node_id(node), *slice));
            self.oracle.withdrawn.insert((node_id(node), *slice));
        }
    }

    /// It has everything again that others count on, by its own `placement` version.
    pub fn rebuilt(&mut self, node: usize, slice: Slice, placement: u64, reported: &ReportedState) {
        let (node, claimed) = (node_id(node), self.oracle.claimed.get(&slice).copied().unwrap_or_default());
        let replicas = self.holders(slice);
        self.fences.on_copied(node, slice);
        // A lagging node may complete a copy for a move that was aborted.
        if !replicas.contains(&node) || self.oracle.entered.get(&(node, slice)).is_some_and(|since| *since > placement)
        {
            return;
        }
        self.oracle.withdrawn.remove(&(node, slice));
        self.oracle.entered.remove(&(node, slice));
        let named = self.oracle.names.range((slice, Stamp(i64::MIN))..=(slice, Stamp(i64::MAX)));
        let mut held = reported.set().clone();
        let mut lacking = None;
        for (stamp, name) in named.flat_map(|((_, stamp), names)| names.iter().map(move |name| (*stamp, *name))) {
            let is_elsewhere = replicas.iter().any(|other| self.oracle.held(*other, slice, name));
            if is_elsewhere && name.incarnation < reported.watermarks().of(name.origin) {
                held.add(name);
            } else if is_elsewhere && stamp <= claimed && !reported.lists(name) {
                lacking = Some(name);
            }
        }
        if let Some(name) = lacking {
            self.fail(format!("{node} is rebuilt without {name:?} of {slice:?}, which was to be everywhere"));
        }
        self.oracle.held.insert((node, slice), (held, reported.set().clone()));
    }

    /// A disk was replaced: nothing that it held or told counts until its node has begun again, without the slices of which it lacks
    /// something.
    pub fn forgot(&mut self, node: usize) {
        let node = node_id(node);
        self.oracle.unsynced.remove(&node);
        self.oracle.set_back.insert(node);
        for slice in self.shape.schema.slices() {
            self.oracle.withdrawn.insert((node, slice));
            if let Some((_, last)) = self.oracle.held.get_mut(&(node, slice)) {
                *last = ReceivedSet::default();
            }
        }
    }

    /// A node begins without these slices.
    pub fn begins(&mut self, node: usize, lacking: &[Slice]) {
        self.oracle.withdrawn.retain(|(other, _)| *other != node_id(node));
        self.withdrew(node, lacking.iter());
    }

    /// A node tells what it has of a slice.
    pub fn reported(&mut self, node: usize, slice: Slice, set: &ReceivedSet) {
        let node = node_id(node);
        if !self.holders(slice).contains(&node) || self.oracle.entered.contains_key(&(node, slice)) {
            return;
        }
        let (held, last) = self.oracle.held.entry((node, slice)).or_default();
        let (new, gone) = (set.difference(held), last.difference(set));
        last.clone_from(set);
        self.note(|| format!("{node} reports {new:?} of {slice:?}"));
        let claimed = self.oracle.claimed.get(&slice).copied().unwrap_or(Stamp(i64::MIN));
        for name in names(&new) {
            match self.oracle.stamps.get(&(slice, name)) {
                None => self.fail(format!("{node} tells {name:?}, which nobody has named")),
                Some(stamp) if *stamp <= claimed && !self.is_held_by_another(node, slice, name) => {
                    self.fail(format!("{node} comes with {name:?} of {slice:?} when {claimed:?} was reconciled"));
                }
                Some(_) => {}
            }
        }
        self.oracle.held.entry((node, slice)).or_default().0.union(set);
        let replicas = self.intact_holders(slice);
        for name in names(&gone) {
            if !replicas.iter().all(|replica| self.oracle.held(*replica, slice, name)) {
                self.fail(format!("{node} has told {name:?} of {slice:?} and tells it no more"));
            }
        }
    }

    fn intact_holders(&self, slice: Slice) -> Vec<NodeId> {
        self.holders(slice).into_iter().filter(|holder| self.oracle.is_intact(*holder, slice)).collect()
    }

    fn is_held_by_another(&self, node: NodeId, slice: Slice, name: MutationId) -> bool {
        self.holders(slice).into_iter().any(|other| other != node && self.oracle.held(other, slice, name))
    }

    /// The highest reconciled watermark that any node has saved.
    pub fn reconciled(&self, slice: Slice) -> Stamp {
        self.oracle.claimed.get(&slice).copied().unwrap_or_default()
    }

    /// A node counts on it that everything stamped so or before is in all replicas, or void.
    pub fn claimed(&mut self, node: usize, slice: Slice, through: Stamp) {
        let before = self.oracle.claimed.get(&slice).copied().unwrap_or(Stamp(i64::MIN));
        if through <= before {
            return;
        }
        let replicas = self.intact_holders(slice);
        let range = (slice, Stamp(before.0 + 1))..=(slice, through);
        let holders_of = |name: &MutationId| {
            replicas.iter().copied().filter(|replica| self.oracle.held(*replica, slice, *name)).collect::<Vec<_>>()
        };
        let partly = self.oracle.names.range(range).flat_map(|(_, names)| names).find_map(|name| {
            let holders = holders_of(name);
            (!holders.is_empty() && holders.len() != replicas.len()).then_some((*name, holders))
        });
        if let Some((name, holders)) = partly {
            self.fail(format!(
                "n{node} takes {through:?} of {slice:?} for reconciled, but only {holders:?} have {name:?}"
            ));
        }
        self.oracle.claimed.insert(slice, through);
    }
}

fn names(set: &ReceivedSet) -> Vec<MutationId> {
    let runs = set.runs().flat_map(|(origin, incarnation, intervals)| {
        intervals.iter().map(move |interval| (origin, incarnation, interval.first..=interval.last))
    });
    runs.flat_map(|(origin, incarnation, sequences)| {
        sequences.map(move |sequence| MutationId { origin, incarnation, sequence })
    })
    .collect()
}
