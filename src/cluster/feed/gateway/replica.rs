//! A gateway's state for one replica: which of its vnodes have changes, and how far each is delivered.
//!
//! **Invariant:** a vnode that is neither changed nor queued is delivered through the replica's latest mark.

use std::collections::{BTreeMap, VecDeque};

use trefoil_model::{Instant, Stamp, Vnode};

use super::{ReadTicket, Work};
use crate::feed::pull::{Mark, Rest};

/// The next replica is pulled too once a pull has taken this long, in microseconds.
const SLOW_US: u64 = 150_000;
/// Snapshots leave a replica once a pull has taken this long, in microseconds.
const HANGING_US: u64 = 500_000;
/// A replica is reported to the consumer once a pull has taken this long, in microseconds.
const SILENT_US: u64 = 2_000_000;
/// How long a replica is not asked for a vnode that has failed there, in microseconds.
const FAILURE_PAUSE_US: u64 = 500_000;
/// The most vnodes in one pull.
const PULL_VNODES_MAX: usize = 4_096;

#[derive(Default)]
pub(super) struct Replica {
    vnodes: BTreeMap<Vnode, Holding>,
    /// The mark of its latest answer.
    pub(super) mark: Option<Mark>,
    /// When the pull that returned `mark` began.
    marked_at: Stamp,
    /// The start of the pull in flight.
    pub(super) pulling_since: Option<Instant>,
    /// Why its latest answer is missing or unusable.
    pub(super) failure: Option<String>,
    /// The next pull for the vnodes whose nearest replica this is.
    near: Step,
    /// The next pull for all its vnodes.
    all: Step,
    /// The size of its deliveries.
    pub(super) queued_bytes: u64,
    /// The number of deliveries that it has supplied.
    turns: u64,
    /// The reads of changes that must include it, and wait for their turn.
    waiting_changes: VecDeque<ReadTicket>,
    /// The reads of snapshot pages that must include it, and wait for their turn.
    waiting_scans: VecDeque<ReadTicket>,
    /// The number of reads in flight that include it.
    pub(super) reads: usize,
    /// The pages of snapshots among them.
    scans: usize,
}

/// The state of one vnode on the replica.
#[derive(Default)]
struct Holding {
    /// It may have changes that were not pulled.
    is_changed: bool,
    /// Its last delivery had new changes, and more are left.
    has_backlog: bool,
    /// The size of its delivery, while there is one.
    queued_bytes: Option<u64>,
    /// When and why its last pull or read failed.
    failure: Option<(Instant, String)>,
    /// The writes that the replica had acknowledged by this time are delivered.
    through: Stamp,
    /// [`Replica::turns`] at its last delivery.
    turn: u64,
}

/// Asking a replica takes up to two pulls.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
enum Step {
    #[default]
    Done,
    /// Pull the vnodes that are known to have changed, if there are any.
    Fetch,
    /// Pull even without a vnode, to learn which have changed.
    Poll,
}

impl Step {
    fn next(self) -> Step {
        if self == Step::Poll { Step::Fetch } else { Step::Done }
    }
}

impl Holding {
    fn through(&self, marked_at: Stamp) -> Stamp {
        if self.is_changed || self.queued_bytes.is_some() { self.through } else { marked_at }
    }

    fn note_change(&mut self, marked_at: Stamp) {
        self.through = self.through(marked_at);
        self.is_changed = true;
    }
}

impl Replica {
    pub(super) fn add(&mut self, vnode: Vnode) {
        self.vnodes.insert(vnode, Holding { is_changed: true, ..Holding::default() });
    }

    pub(super) fn remove(&mut self, vnode: Vnode) {
        self.queued_bytes -= self.vnodes.remove(&vnode).and_then(|holding| holding.queued_bytes).unwrap_or(0);
    }

    /// The writes of `vnode` that the replica had acknowledged by this time are delivered.
    pub(super) fn through(&self, vnode: Vnode) -> Stamp {
        self.vnodes.get(&vnode).map_or(Stamp(0), |holding| holding.through(self.marked_at))
    }

    pub(super) fn is_slow(&self, now: Instant) -> bool {
        self.pulling_since.is_some_and(|since| now.since_us(since) > SLOW_US)
    }

    pub(super) fn is_hanging(&self, now: Instant) -> bool {
        self.pulling_since.is_some_and(|since| now.since_us(since) > HANGING_US)
    }

    pub(super) fn failed_at(&self, vnode: Vnode) -> Option<Instant> {
        self.vnodes.get(&vnode)?.failure.as_ref().map(|(at, _)| *at)
    }

    /// Why the replica does not serve `vnode`.
    pub(super) fn trouble(&self, vnode: Vnode, now: Instant) -> Option<&str> {
        let is_silent = self.pulling_since.is_some_and(|since| now.since_us(since) > SILENT_US);
        let refusal = self.vnodes.get(&vnode)?.failure.as_ref().map(|(_, reason)| reason.as_str());
        self.failure.as_deref().or(refusal).or(is_silent.then_some("it does not answer"))
    }

    pub(super) fn on_tick(&mut self) {
        self.near = Step::Poll;
    }

    pub(super) fn on_round(&mut self) {
        self.all = Step::Poll;
    }

    /// Pulls again without waiting for a tick.
    pub(super) fn hurry(&mut self) {
        self.near = self.near.max(Step::Fetch);
    }

    /// Starts a pull if one is due, and returns its vnodes, those that have waited longest first.
    pub(super) fn start_pull(
        &mut self,
        now: Instant,
        is_followed: &dyn Fn(Vnode) -> bool,
        is_nearest: &dyn Fn(Vnode) -> bool,
    ) -> Option<Vec<Vnode>> {
        let step = self.near.max(self.all);
        let all = self.all;
        if step == Step::Done || self.pulling_since.is_some() || self.vnodes.is_empty() {
            return None;
        }
        (self.near, self.all) = (self.near.next(), all.next());

        let mut wanted: Vec<(u64, Vnode)> = Vec::new();
        for (vnode, holding) in &self.vnodes {
            if self.failure.is_some() || !holding.is_changed || holding.queued_bytes.is_some() {
                continue;
            }
            let is_resting = holding.failure.as_ref().is_some_and(|(at, _)| now.since_us(*at) < FAILURE_PAUSE_US);
            let is_due = all != Step::Done || holding.has_backlog || is_nearest(*vnode);
            if is_due && !is_resting && is_followed(*vnode) {
                wanted.push((holding.turn, *vnode));
            }
        }
        if wanted.is_empty() && step == Step::Fetch {
            return None;
        }

        wanted.sort_unstable();
        if wanted.len() > PULL_VNODES_MAX {
            self.hurry();
        }
        self.pulling_since = Some(now);
        Some(wanted.into_iter().take(PULL_VNODES_MAX).map(|(_, vnode)| vnode).collect())
    }

    pub(super) fn note_change(&mut self, vnode: Vnode) {
        if let Some(holding) = self.vnodes.get_mut(&vnode) {
            holding.note_change(self.marked_at);
        }
    }

    /// Takes the mark of a pull that began at `began`, and the vnodes that have changed since the last one.
    pub(super) fn on_mark(&mut self, mark: Mark, changed: Option<&[Vnode]>, began: Stamp) {
        match changed {
            Some(vnodes) => {
                for vnode in vnodes {
                    self.note_change(*vnode);
                }
            }
            None => {
                for holding in self.vnodes.values_mut() {
                    holding.note_change(self.marked_at);
                }
            }
        }
        self.mark = Some(mark);
        self.marked_at = began;
    }

    /// The answer with the latest mark has brought a delivery of `vnode`.
    pub(super) fn on_queued(&mut self, vnode: Vnode, rest: Rest, bytes: u64) {
        let Some(holding) = self.vnodes.get_mut(&vnode) else { return };
        self.turns += 1;
        self.queued_bytes += bytes;

        holding.turn = self.turns;
        holding.queued_bytes = Some(bytes);
        holding.is_changed = rest != Rest::Nothing;
    }

    /// The consumer has got a delivery of `vnode`.
    pub(super) fn on_delivered(&mut self, vnode: Vnode, through: Stamp, has_backlog: bool) {
        let Some(holding) = self.vnodes.get_mut(&vnode) else { return };
        self.queued_bytes -= holding.queued_bytes.take().unwrap_or(0);

        holding.through = holding.through.max(through);
        holding.has_backlog = has_backlog;
        holding.failure = None;
    }

    /// Forgets the last failure of `vnode`.
    pub(super) fn clear_failure(&mut self, vnode: Vnode) {
        if let Some(holding) = self.vnodes.get_mut(&vnode) {
            holding.failure = None;
        }
    }

    /// Makes the replica a last choice for `vnode`.
    pub(super) fn note_failure(&mut self, vnode: Vnode, reason: String, now: Instant) {
        if let Some(holding) = self.vnodes.get_mut(&vnode) {
            holding.failure = Some((now, reason));
        }
    }

    /// The replica has refused `vnode`, or a read of its changes has failed. Its delivery is discarded.
    pub(super) fn on_failure(&mut self, vnode: Vnode, reason: String, now: Instant) {
        let Some(holding) = self.vnodes.get_mut(&vnode) else { return };
        self.turns += 1;
        self.queued_bytes -= holding.queued_bytes.take().unwrap_or(0);

        holding.turn = self.turns;
        holding.is_changed = true;
        holding.failure = Some((now, reason));
    }

    pub(super) fn queue_read(&mut self, ticket: ReadTicket) {
        match ticket.work {
            Work::Changes => self.waiting_changes.push_back(ticket),
            Work::Snapshot => self.waiting_scans.push_back(ticket),
        }
    }

    /// Starts the next read for which there is room. Changes come first, and snapshots leave them a quarter of
    /// `reads_max`. One page of a snapshot may always run.
    pub(super) fn start_read(
        &mut self,
        reads_max: usize,
        is_valid: &dyn Fn(&ReadTicket) -> bool,
    ) -> Option<ReadTicket> {
        let next = |queue: &mut VecDeque<ReadTicket>| std::iter::from_fn(|| queue.pop_front()).find(is_valid);
        let has_room = self.reads < reads_max || self.reads == self.scans;
        let may_scan = self.scans == 0 || (self.reads < reads_max && self.scans < reads_max * 3 / 4);

        let mut ticket = if has_room { next(&mut self.waiting_changes) } else { None };
        if ticket.is_none() && may_scan {
            ticket = next(&mut self.waiting_scans);
            self.scans += usize::from(ticket.is_some());
        }
        self.reads += usize::from(ticket.is_some());
        ticket
    }

    pub(super) fn end_read(&mut self, work: Work) {
        self.reads -= 1;
        self.scans -= usize::from(work == Work::Snapshot);
    }
}
