//! The order and the end of a nightly audit: the vnodes whose last turn is oldest come first, until the window closes.
//!
//! Vnodes with the same replicas in every keyspace form a *group*, which has a queue per keyspace. A group passes its
//! vnodes to all its queues in small *portions*, one at a time. A portion that has begun is finished even after the
//! window has closed, so no work is lost, and every night advances by at least one vnode.
//!
//! Vnodes that failed at their last turn are retried first. They cannot starve the others: retries begin only in the
//! first half of the window, and not at all after a night in which the group proved nothing.
//!
//! The night's incremental audit runs first, in the same window. It takes the vnodes in the opposite order, so that
//! those that it leaves out are the next of the full audit. It closes after three quarters of the window. Its vnodes
//! differ widely in cost, since some are compared in full, so it does not finish its portions: once it has checked any
//! vnode, it starts no batch after closing, and abandons those that still run after seven eighths of the window.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use trefoil_meta::metadata::{ClusterState, RepairJob};
use trefoil_model::cold::ColdSort;
use trefoil_model::{Instant, NodeId, Vnode};

use super::checked::Checked;
use super::queue::Queue;
use super::{SECOND_US, View, VnodeSet, plan};

/// A portion is sized to take this fraction of the window. After a failure it also has at most this fraction of its
/// group's vnodes, because a fast failure says nothing about the time that they need.
const PORTION_DIVISOR: u32 = 32;

/// A portion is at most this many times as large as the one before.
const GROWTH_MAX: u32 = 4;

/// This many microseconds after the window, a portion with a failure starts no more batches, because each of them might
/// hang as well.
const OVERTIME_US_MAX: u64 = 2 * 3_600 * SECOND_US;

const NOT_REACHED: &str = "the window of the nightly audit ended first; see `trefoil repair schedule`";

/// The nodes that the job has stopped waiting for, and why.
pub(super) type Absent = BTreeMap<NodeId, String>;

/// Why a queue cannot run, if one of its replicas is absent.
pub(super) fn obstacle<'a>(absent: &'a Absent, queue: &Queue) -> Option<&'a String> {
    queue.replicas.iter().find_map(|node| absent.get(node))
}

/// The state of the audit that a rotation depends on.
pub(super) struct Situation<'a> {
    pub(super) checked: &'a Checked,
    pub(super) absent: &'a Absent,
    /// The indices of the queues that are running a batch.
    pub(super) running: &'a BTreeSet<usize>,
    /// Whether the driver has started any batch of the job.
    pub(super) has_begun: bool,
}

/// A vnode's place in the order of the full audit; the lowest comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    /// False for the additional place of a vnode that is retried.
    is_regular: bool,
    last_turn: u32,
    last_proof: u32,
    vnode: Vnode,
}

#[derive(Debug)]
struct Portion {
    vnodes: VnodeSet,
    first: Place,
    began_at: Option<Instant>,
}

#[derive(Debug)]
struct Group {
    /// Indices into the audit's queues.
    queues: Range<usize>,
    vnodes: u32,
    /// The vnodes that wait for a portion, in the order of their turns. The list is pruned whenever a portion is
    /// chosen.
    waiting: Vec<Place>,
    portion: Option<Portion>,
    portion_vnodes: u32,
}

/// Feeds the queues of one nightly audit.
#[derive(Debug, Default)]
pub(super) struct Rotation {
    /// The groups, by ascending indices of their queues.
    groups: Vec<Group>,
    /// The vnodes of the portions that have begun.
    tried: VnodeSet,
    is_incremental: bool,
    planned_at: Instant,
    /// Whether no new portion may begin.
    is_closed: bool,
    /// Whether no new batch may begin.
    is_stopping: bool,
    /// Whether running batches must be abandoned.
    is_overdue: bool,
}

impl Rotation {
    /// Plans from the current placements, and appends the empty queues of all groups.
    pub(super) fn new(view: &View, job: &RepairJob, queues: &mut Vec<Queue>) -> Rotation {
        let state = view.state;
        let is_incremental = state.repairs().is_incremental(job.id);
        let turns = state.audit_turns();

        let mut groups = Vec::new();
        for (keyspaces, vnodes) in plan::groups(state, job) {
            let first = queues.len();
            for (keyspace, replicas) in keyspaces {
                queues.push(Queue::empty(keyspace, replicas, vnodes.clone()));
            }

            let mut waiting = places(&vnodes, &turns);
            if is_incremental {
                waiting.retain(|place| place.is_regular);
                waiting.reverse();
            }
            let queues = first..queues.len();
            groups.push(Group { queues, vnodes: vnodes.len(), waiting, portion: None, portion_vnodes: 1 });
        }
        Rotation { groups, is_incremental, planned_at: view.now, ..Rotation::default() }
    }

    /// Compares the time with the window, and returns the microseconds since the night began.
    fn check_window(&mut self, view: &View, job: &RepairJob, situation: &Situation, window_us: u64) -> u64 {
        // The monotonic clock closes the window even if a wrong clock has dated the start in the future.
        let by_wall_us = u64::try_from(view.time.0.saturating_sub(job.started_at.0)).unwrap_or(0);
        let elapsed_us = by_wall_us.max(view.now.since_us(self.planned_at));

        let open_us = if self.is_incremental { window_us / 4 * 3 } else { window_us };
        self.is_closed |= situation.has_begun && elapsed_us >= open_us;
        if self.is_incremental && self.is_closed {
            self.is_stopping |= situation.checked.incomplete(view.state, job) != plan::all_vnodes(view.state);
            self.is_overdue |= self.is_stopping && elapsed_us >= window_us / 8 * 7;
        }
        elapsed_us
    }

    /// Ends the portions that are done, and passes the next ones to the queues while the window is open.
    pub(super) fn advance(&mut self, view: &View, job: &RepairJob, queues: &mut [Queue], situation: &Situation) {
        let window_us = view.state.audit_window_us().unwrap_or(u64::MAX);
        let elapsed_us = self.check_window(view, job, situation, window_us);

        let mut incomplete = None;
        for group in &mut self.groups {
            let queues = &mut queues[group.queues.clone()];
            let is_running = situation.running.range(group.queues.clone()).next().is_some();
            if self.is_closed {
                group.wind_down(queues, elapsed_us.saturating_sub(window_us));
            }
            if self.is_stopping && !is_running {
                self.tried.remove(&group.withdraw(queues));
            }

            let is_due = match group.portion {
                Some(_) => is_portion_done(queues, situation.absent),
                None => !self.is_closed && !group.waiting.is_empty(),
            };
            if is_running || !is_due {
                continue;
            }

            let incomplete = incomplete.get_or_insert_with(|| situation.checked.incomplete(view.state, job));
            if let Some(portion) = group.portion.take() {
                self.tried.add(&portion.vnodes);
                group.resize(&portion, incomplete, view.now, window_us);
                for queue in queues.iter_mut() {
                    if let Some(reason) = obstacle(situation.absent, queue) {
                        queue.shelve(reason);
                    }
                }
            }

            if !self.is_closed {
                group.choose(&incomplete.without(&self.tried), elapsed_us < window_us / 2, self.is_incremental);
            }
            if let Some(portion) = &group.portion {
                for queue in queues.iter_mut() {
                    queue.admit(portion.vnodes.clone(), view.now);
                }
            }
        }
    }

    /// The queues of each group that may run, the most urgent first, and whether they may retry failed batches. Retries
    /// wait until the group has nothing else to do.
    pub(super) fn order(&self) -> Vec<(Range<usize>, bool)> {
        if self.is_stopping {
            return Vec::new();
        }

        let mut groups: Vec<&Group> = self.groups.iter().filter(|it| it.portion.is_some() || !self.is_closed).collect();
        groups.cold_sort_by_key(|group| {
            let first = group.portion.as_ref().map(|portion| portion.first);
            (first.is_none(), Reverse(first.filter(|_| self.is_incremental)), first)
        });
        groups.into_iter().map(|group| (group.queues.clone(), group.portion.is_none())).collect()
    }

    /// Whether running batches must be abandoned, so that the full audit gets its part of the window.
    pub(super) fn is_overdue(&self) -> bool {
        self.is_overdue
    }

    /// Notes that a queue has started a batch.
    pub(super) fn on_start(&mut self, queue: usize, now: Instant) {
        let at = self.groups.partition_point(|group| group.queues.end <= queue);
        if let Some(portion) = self.groups[at].portion.as_mut().filter(|portion| portion.began_at.is_none()) {
            portion.began_at = Some(now);
            self.tried.add(&portion.vnodes);
        }
    }

    /// Whether no batch will follow. `is_settled` says whether a queue has finished or given up its retries.
    pub(super) fn is_finished(&self, queues: &[Queue], absent: &Absent, is_settled: impl Fn(&Queue) -> bool) -> bool {
        self.groups.iter().all(|group| {
            let queues = &queues[group.queues.clone()];
            let is_drained = || group.waiting.is_empty() && queues.iter().all(&is_settled);
            is_blocked(queues, absent) || (group.portion.is_none() && (self.is_closed || is_drained()))
        })
    }

    /// The vnodes that have not had their turn, given those that are not checked in all tables.
    pub(super) fn untried(&self, incomplete: &VnodeSet) -> VnodeSet {
        incomplete.without(&self.tried)
    }

    /// The vnodes that are left for later nights, which is known once the window has closed. A night that has tried no
    /// vnode at all has failed, and the error is the reason.
    pub(super) fn deferred(&self, state: &ClusterState, incomplete: &VnodeSet) -> Result<VnodeSet, &'static str> {
        match self.untried(incomplete) {
            _ if !self.is_closed => Ok(VnodeSet::default()),
            untried if untried.len() == state.ring().vnode_bits().count() => Err(NOT_REACHED),
            untried => Ok(untried),
        }
    }
}

impl Group {
    /// Withdraws a portion that has not begun, or that keeps failing long after the window.
    fn wind_down(&mut self, queues: &mut [Queue], overtime_us: u64) {
        let Some(portion) = &self.portion else { return };
        let has_failed = |queue: &Queue| queue.reasons.keys().any(|vnode| portion.vnodes.contains(*vnode));
        if portion.began_at.is_none() || (overtime_us >= OVERTIME_US_MAX && queues.iter().any(has_failed)) {
            for queue in queues.iter_mut() {
                queue.shelve(NOT_REACHED);
            }
            self.portion = None;
        }
    }

    /// Withdraws the portion although it is unfinished, and returns its vnodes that have not failed.
    fn withdraw(&mut self, queues: &mut [Queue]) -> VnodeSet {
        let Some(portion) = self.portion.take() else { return VnodeSet::default() };
        let failed: VnodeSet = queues.iter().flat_map(|queue| queue.reasons.keys().copied()).collect();

        for queue in queues.iter_mut() {
            queue.shelve(NOT_REACHED);
        }
        portion.vnodes.without(&failed)
    }

    /// Sizes the next portion by the pace of one that has ended.
    fn resize(&mut self, ended: &Portion, incomplete: &VnodeSet, now: Instant, window_us: u64) {
        let Some(began_at) = ended.began_at else { return };
        let vnode_us = now.since_us(began_at) / u64::from(ended.vnodes.len());
        let fitting = window_us / u64::from(PORTION_DIVISOR) / vnode_us.max(1);
        let limit = match ended.vnodes.intersection(incomplete).is_empty() {
            true => ended.vnodes.len() * GROWTH_MAX,
            false => self.vnodes / PORTION_DIVISOR,
        };
        self.portion_vnodes = fitting.min(u64::from(limit)).max(1) as u32;
    }

    /// Chooses the next portion among the `wanted` vnodes. A portion has either retries or regular turns. In an
    /// incremental audit, all its vnodes had their last turn in the same night, so that the cheap ones do not wait for
    /// those without a proof.
    fn choose(&mut self, wanted: &VnodeSet, may_retry: bool, is_incremental: bool) {
        self.waiting.retain(|place| wanted.contains(place.vnode) && (place.is_regular || may_retry));
        let Some(first) = self.waiting.first().copied() else { return };

        let alike = self.waiting.iter().take_while(|place| {
            place.is_regular == first.is_regular && (!is_incremental || place.last_turn == first.last_turn)
        });
        let vnodes = alike.take(self.portion_vnodes as usize).map(|place| place.vnode).collect();
        self.portion = Some(Portion { vnodes, first, began_at: None });
    }
}

/// The order of a group's vnodes, given the nights of each vnode's last turn and proof.
fn places(vnodes: &VnodeSet, turns: &[(u32, u32)]) -> Vec<Place> {
    let place = |vnode: Vnode| {
        let (last_turn, last_proof) = turns[vnode.0 as usize];
        Place { is_regular: true, last_turn, last_proof, vnode }
    };
    let mut places: Vec<Place> = vnodes.iter().map(place).collect();

    if places.iter().map(|place| place.last_proof).max() == places.iter().map(|place| place.last_turn).max() {
        let failed = vnodes.iter().map(place).filter(|place| place.last_proof < place.last_turn);
        places.extend(failed.map(|place| Place { is_regular: false, ..place }));
    }
    places.sort_unstable();
    places
}

fn is_blocked(queues: &[Queue], absent: &Absent) -> bool {
    queues.iter().all(|queue| obstacle(absent, queue).is_some())
}

/// Whether every queue that can run has tried the portion. A group in which none can run keeps its place.
fn is_portion_done(queues: &[Queue], absent: &Absent) -> bool {
    let is_done = |queue: &Queue| !queue.has_new_work() || obstacle(absent, queue).is_some();
    queues.iter().all(is_done) && !is_blocked(queues, absent)
}
