//! Adjusts the exchange when vnodes leave this node, and when nodes leave the cluster.

use std::collections::BTreeMap;

use trefoil_model::{KeyspaceId, NodeId, Stamp};

use super::{Exchange, Standing};
use crate::received::Slice;
use crate::received::report::SliceReport;
use crate::received::reported_state::{Origins, ReportedState};

/// Notice to a peer that this node's reports no longer cover a keyspace vnode. A peer with older metadata would otherwise
/// take the last reported set for current, and raise its reconciled watermark with this node's closed timestamp.
#[derive(Debug, Clone, Copy)]
pub(super) struct Separation {
    /// The placement version under which the two do not both hold the vnode.
    placement: u64,
    /// Every report from this number on has the notice.
    first_report: u64,
}

/// The nodes that have left the cluster, as ranges of IDs.
#[derive(Default)]
pub(super) struct Retired {
    pub(super) ranges: Vec<Origins>,
    /// An HLC timestamp above all of their mutations.
    pub(super) by: u64,
}

impl Separation {
    /// The notices for a peer that has acknowledged report `acked`. Removes the others.
    pub(super) fn unacknowledged(
        notices: Option<&mut BTreeMap<Slice, Separation>>,
        acked: u64,
    ) -> Vec<(Slice, SliceReport)> {
        let Some(notices) = notices else { return Vec::new() };
        notices.retain(|_, notice| notice.first_report > acked);
        notices
            .iter()
            .map(|(slice, notice)| (*slice, SliceReport { placement: notice.placement, reported: None }))
            .collect()
    }
}

impl Exchange {
    /// From `placement` on, this node shares a keyspace vnode with `holders` only.
    pub(super) fn separate(&mut self, slice: Slice, placement: u64, holders: &[NodeId]) {
        let former = self.slices.get(&slice).into_iter().flat_map(|state| &state.others);
        for peer in former.filter(|peer| !holders.contains(peer)) {
            let notice = Separation { placement, first_report: self.number + 1 };
            self.separations.entry(*peer).or_default().insert(slice, notice);
        }
        for holder in holders {
            self.separations.get_mut(holder).and_then(|notices| notices.remove(&slice));
        }
    }

    /// Forgets a keyspace vnode that this node does not hold under `placement`.
    pub fn release(&mut self, slice: Slice, placement: u64) {
        self.separate(slice, placement, &[]);
        let Some(state) = self.slices.remove(&slice) else { return };

        self.changes.remove(&(state.changed, slice));
        self.incomplete.remove(&slice);
        self.pinned.remove(&slice);
        for (_, batch) in &mut self.aging {
            batch.retain(|(aging, _)| *aging != slice);
        }
        self.slices.extend(state.released(placement).map(|state| (slice, Box::new(state))));
    }

    /// Treats the retirement of `node` as the start of a last, empty incarnation. Once the reconciled watermark passes
    /// `by`, which must be later than all the node's mutations, its incarnations leave the received sets.
    pub fn retire(&mut self, node: NodeId, by: Stamp) {
        self.separations.remove(&node);
        if node != self.own && self.retired.insert(node) {
            super::raise(&mut self.latest, node, u64::try_from(by.0).unwrap_or(0));
        }
    }

    /// In each of these keyspaces, keeps the mutation IDs of an incarnation listed for so many seconds after it has
    /// ended. Only they show that the cursor of a change stream has writes that a rollback of all nodes has lost.
    pub fn keep_incarnations(&mut self, kept_s: BTreeMap<KeyspaceId, u32>) {
        self.incarnations_kept_s = kept_s;
    }

    pub(super) fn retired_ranges(&self) -> Retired {
        let mut retired = Retired::default();
        for node in &self.retired {
            retired.by = retired.by.max(self.incarnation_of(*node));
            match retired.ranges.last_mut() {
                Some((_, last)) if *last + 1 == node.0 => *last = node.0,
                _ => retired.ranges.push((node.0, node.0)),
            }
        }
        retired
    }

    /// Stops or resumes the purge watermark of a keyspace vnode that this node holds.
    pub fn await_comparison(&mut self, slice: Slice, awaits: bool) {
        if let Some(state) = self.slices.get_mut(&slice) {
            state.awaits_comparison = awaits;
        }
    }

    /// Announces a new incarnation of this node. Peers take it for a restart, so the next reports list every set.
    pub fn renew(&mut self, incarnation: u64) {
        self.incarnation = incarnation.max(self.incarnation);
        super::raise(&mut self.latest, self.own, incarnation);
        for peer in self.peers.values_mut() {
            peer.acked = 0;
            peer.parts.clear();
        }
    }

    /// The placement version of a keyspace vnode that this node holds.
    pub fn placement(&self, slice: Slice) -> Option<u64> {
        self.slices.get(&slice).map(|state| state.placement).filter(|placement| *placement > 0)
    }

    /// This replica's reported state if it counts for reads under this placement version, or else why it does not.
    pub fn readable(&self, slice: Slice, placement: u64) -> Result<&ReportedState, &'static str> {
        match self.slices.get(&slice).filter(|state| state.placement > 0) {
            None => Err("it does not hold the vnode"),
            Some(state) if state.placement != placement => Err("it has a different placement version of the vnode"),
            Some(state) if state.standing != Standing::Whole => Err("it is rebuilding the vnode"),
            Some(state) if !state.has_wanted_mutations() => Err("it is catching up"),
            Some(state) => Ok(&state.own),
        }
    }

    /// The keyspace vnodes that this node holds and that await a rebuild.
    pub fn withdrawn(&self) -> impl Iterator<Item = Slice> {
        let held = self.incomplete_slices().filter(|(_, state)| state.placement > 0);
        held.filter(|(_, state)| state.standing != Standing::Whole).map(|(slice, _)| slice)
    }

    /// Whether this node holds the keyspace vnode and is not rebuilding it. An unknown one is not intact.
    pub fn is_intact(&self, slice: Slice) -> bool {
        self.slices.get(&slice).is_some_and(|state| state.placement > 0 && state.standing == Standing::Whole)
    }
}
