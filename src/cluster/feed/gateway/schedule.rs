//! Decides which vnodes take their snapshots now.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_model::{Instant, NodeId, Stamp, Vnode};

/// The snapshots of large vnodes that run at once. They are few, because a consumer lacks the rows of each meanwhile.
const RUNNING_MIN: usize = 8;
/// The snapshots that run at once if vnodes fit in one page.
const RUNNING_MAX: usize = 64;
/// The number of vnodes whose first position is requested at once.
const OPENING_MAX: usize = 1_024;

/// The vnodes that are not yet following. Each is in one of the first five collections.
#[derive(Default)]
pub(super) struct Schedule {
    /// The vnodes that have no position.
    unopened: BTreeSet<Vnode>,
    /// The vnodes that have asked for a position, each with the replica that was asked.
    opening: BTreeMap<Vnode, NodeId>,
    waiting: BTreeSet<Vnode>,
    running: BTreeMap<Vnode, Step>,
    resting: BTreeMap<Vnode, Instant>,
    /// The vnodes that have left a hanging replica.
    moved: BTreeSet<Vnode>,
    /// The number of successive pages that have ended a snapshot.
    last_pages: usize,
}

/// How far a snapshot has come since its turn.
#[derive(Debug, Clone, Copy)]
pub(super) enum Step {
    /// If its reset is due, the changes up to this time come first.
    Admitted(Stamp),
    /// It awaits the received set of this replica.
    Asked(NodeId),
    /// It reads pages that include this replica.
    Reading(NodeId),
}

impl Schedule {
    pub(super) fn remove(&mut self, vnode: Vnode) {
        self.unopened.remove(&vnode);
        self.opening.remove(&vnode);
        self.waiting.remove(&vnode);
        self.running.remove(&vnode);
        self.resting.remove(&vnode);
    }

    pub(super) fn await_position(&mut self, vnode: Vnode) {
        self.remove(vnode);
        self.unopened.insert(vnode);
    }

    pub(super) fn await_turn(&mut self, vnode: Vnode) {
        self.remove(vnode);
        self.waiting.insert(vnode);
    }

    /// Postpones the vnode until `until`, so that others can run.
    pub(super) fn postpone(&mut self, vnode: Vnode, until: Instant) {
        self.remove(vnode);
        self.resting.insert(vnode, until);
    }

    pub(super) fn take_postponed(&mut self, now: Instant) -> Vec<Vnode> {
        self.resting.extract_if(.., |_, until| now >= *until).map(|(vnode, _)| vnode).collect()
    }

    /// The vnodes that may ask for a position now.
    pub(super) fn take_unopened(&mut self) -> Vec<Vnode> {
        std::iter::from_fn(|| self.unopened.pop_first()).take(room(self.opening.len(), OPENING_MAX)).collect()
    }

    pub(super) fn set_opening(&mut self, vnode: Vnode, replica: NodeId) {
        self.opening.insert(vnode, replica);
    }

    pub(super) fn is_opening(&self, vnode: Vnode) -> bool {
        self.opening.contains_key(&vnode)
    }

    /// Gives further vnodes their turn, and returns them.
    pub(super) fn admit(&mut self, now: Stamp) -> Vec<Vnode> {
        let room = room(self.running.len(), RUNNING_MAX.min(RUNNING_MIN + self.last_pages));
        let admitted: Vec<Vnode> = std::iter::from_fn(|| self.waiting.pop_first()).take(room).collect();
        self.running.extend(admitted.iter().map(|vnode| (*vnode, Step::Admitted(now))));
        admitted
    }

    /// The vnodes that have their turn and no replica yet, each with the time of its turn.
    pub(super) fn admitted(&self) -> impl Iterator<Item = (Vnode, Stamp)> {
        self.running.iter().filter_map(|(vnode, step)| match step {
            Step::Admitted(at) => Some((*vnode, *at)),
            Step::Asked(_) | Step::Reading(_) => None,
        })
    }

    pub(super) fn set_step(&mut self, vnode: Vnode, step: Step) {
        self.running.insert(vnode, step);
    }

    /// The replica that the vnode's next page must include, if it may read one.
    pub(super) fn scanner(&self, vnode: Vnode) -> Option<NodeId> {
        if let Some(Step::Reading(replica)) = self.running.get(&vnode) { Some(*replica) } else { None }
    }

    pub(super) fn note_page(&mut self, is_last: bool) {
        self.last_pages = if is_last { self.last_pages + 1 } else { 0 };
    }

    /// The vnodes that wait for a replica and have never left one.
    pub(super) fn movable(&self) -> impl Iterator<Item = (Vnode, NodeId)> {
        let running = self.running.iter().filter_map(|(vnode, step)| match step {
            Step::Admitted(_) => None,
            Step::Asked(replica) | Step::Reading(replica) => Some((*vnode, *replica)),
        });
        let opening = self.opening.iter().map(|(vnode, replica)| (*vnode, *replica));
        running.chain(opening).filter(|(vnode, _)| !self.moved.contains(vnode))
    }

    pub(super) fn note_move(&mut self, vnode: Vnode) {
        self.moved.insert(vnode);
    }

    pub(super) fn is_running(&self) -> bool {
        !self.running.is_empty() || !self.opening.is_empty()
    }
}

/// Vnodes start in groups, which share their pulls.
fn room(used: usize, limit: usize) -> usize {
    if used > limit / 2 { 0 } else { limit - used }
}
