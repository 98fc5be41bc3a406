//! Takes the snapshots of vnodes, a few at a time.
//!
//! **Invariant:** every page of a snapshot is read with a replica that has all mutation IDs of the vnode's cursor.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{Action, Gateway, Now, PullTicket, ReadTicket};
use crate::feed::cursor::{ResetReason, Stage};
use crate::feed::pull::VnodeChanges;
use crate::model::{Instant, NodeId, Stamp, Vnode};
use crate::received::told::Told;

/// The snapshots of large vnodes that run at once. They are few, because each must end within the retention.
const RUNNING_MIN: usize = 8;
/// The same for vnodes that fit in one page.
const RUNNING_MAX: usize = 64;
/// The same for snapshots that are skipped.
const SKIPPING_MAX: usize = 1_024;
/// For how many rounds a call waits for the first reconciled watermark of a keyspace.
const FIRST_RECONCILIATION_ROUNDS: u64 = 15;
/// The same while a replica fails.
const DEGRADED_RECONCILIATION_ROUNDS: u64 = 4;

/// The vnodes that need a snapshot and are not paused.
#[derive(Default)]
pub(super) struct Snapshots {
    waiting: BTreeSet<Vnode>,
    running: BTreeSet<Vnode>,
    /// The replica with which each vnode's snapshot last started.
    replicas: BTreeMap<Vnode, NodeId>,
    /// The vnodes that have left a hanging replica.
    moved: BTreeSet<Vnode>,
    /// The number of successive pages that have ended a snapshot.
    last_pages: usize,
}

impl Snapshots {
    pub(super) fn enqueue(&mut self, vnode: Vnode) {
        self.running.remove(&vnode);
        self.waiting.insert(vnode);
    }

    pub(super) fn remove(&mut self, vnode: Vnode) {
        self.running.remove(&vnode);
        self.waiting.remove(&vnode);
    }

    pub(super) fn is_running(&self) -> bool {
        !self.running.is_empty()
    }

    /// The vnodes to start. They start in groups, which share their pulls.
    fn admit(&mut self, is_skipping: bool) -> Vec<Vnode> {
        let limit = if is_skipping { SKIPPING_MAX } else { RUNNING_MAX.min(RUNNING_MIN + self.last_pages) };
        let room = if self.running.len() > limit / 2 { 0 } else { limit - self.running.len() };

        let admitted: Vec<Vnode> = std::iter::from_fn(|| self.waiting.pop_first()).take(room).collect();
        self.running.extend(&admitted);
        admitted
    }
}

impl Gateway {
    /// Asks for the received sets with which snapshots start or continue.
    pub(super) fn start_snapshots(&mut self, now: Now, actions: &mut Vec<Action>) {
        if self.outlook.obstacle.is_some() {
            return;
        }

        let mut by_replica: BTreeMap<NodeId, Vec<Vnode>> = BTreeMap::new();
        for vnode in self.snapshots.admit(self.is_skipping) {
            let replica = self.best_replica(vnode, now.instant);
            self.snapshots.replicas.insert(vnode, replica);
            by_replica.entry(replica).or_default().push(vnode);
        }
        actions.extend(by_replica.iter().map(|(node, vnodes)| self.pull(*node, vnodes, true, now)));
    }

    /// Continues the snapshots of a hanging replica with another, without waiting for the timeout. Each moves only
    /// once, because a slow consumer makes replicas seem to hang, and a move discards a page.
    pub(super) fn move_hanging_snapshots(&mut self, now: Instant) {
        let is_prompt = |node: NodeId| self.replicas[&node].failure.is_none() && !self.replicas[&node].is_slow(now);
        let should_move = |vnode: &Vnode| {
            self.snapshots.replicas.get(vnode).is_some_and(|node| self.replicas[node].is_hanging(now))
                && self.outlook.route(*vnode).has_quorum(&is_prompt)
        };
        let unmoved = self.snapshots.running.difference(&self.snapshots.moved);
        let moving: Vec<Vnode> = unmoved.copied().filter(should_move).collect();

        for vnode in moving {
            self.snapshots.moved.insert(vnode);
            self.vnode(vnode).generation += 1;
            self.snapshots.enqueue(vnode);
        }
    }

    /// Whether to ask for a set again. The first reconciled watermark of a new keyspace could look like the end of a
    /// long outage, and cause a second snapshot.
    pub(super) fn awaits_reconciliation(&self, vnode: Vnode, set: &VnodeChanges) -> bool {
        let is_degraded = self.outlook.route(vnode).nodes.iter().any(|node| self.replicas[node].failure.is_some());
        let rounds_max = if is_degraded { DEGRADED_RECONCILIATION_ROUNDS } else { FIRST_RECONCILIATION_ROUNDS };
        self.vnodes[&vnode].progress.settled.max(set.reconciled) <= Stamp(0) && self.rounds <= rounds_max
    }

    /// Starts or continues a snapshot with the replica that has sent its set. Returns the reset to send.
    pub(super) fn on_set(&mut self, ticket: &PullTicket, vnode: Vnode, set: VnodeChanges) -> Option<ResetReason> {
        let is_skipping = self.is_skipping;
        let progress = &mut self.vnode(vnode).progress;

        let Stage::Due { reason } = progress.stage else {
            // The remaining pages may miss the writes that this replica lacks, so these must come as changes.
            let common = progress.told.set().difference(&set.told.lacks(&progress.told));
            progress.told = Told::new(common, progress.told.floors().clone());
            self.queue_read(vnode, ticket.node);
            return None;
        };

        progress.told = set.told;
        progress.through = ticket.began;
        progress.settled = progress.settled.max(set.reconciled);
        if is_skipping {
            self.finish_snapshot(vnode);
            return None;
        }

        progress.stage = Stage::Scanning { position: Bytes::new() };
        self.queue_read(vnode, ticket.node);
        Some(reason)
    }

    pub(super) fn on_snapshot_page(&mut self, ticket: ReadTicket, result: Result<Option<Bytes>, String>, now: Now) {
        let ReadTicket { vnode, replica, .. } = ticket;
        match result {
            Ok(Some(position)) => {
                self.snapshots.last_pages = 0;
                self.vnode(vnode).progress.stage = Stage::Scanning { position };
                self.replicas.values_mut().for_each(|replica| replica.forgive(vnode));
                self.queue_read(vnode, replica);
            }
            Ok(None) => {
                self.snapshots.last_pages += 1;
                self.finish_snapshot(vnode);
            }
            Err(reason) => {
                self.snapshots.last_pages = 0;
                self.replica(replica).on_failure(vnode, reason, now.instant);
                self.retry_later(vnode, now);
            }
        }
    }

    fn finish_snapshot(&mut self, vnode: Vnode) {
        self.vnode(vnode).progress.stage = Stage::Following;
        self.snapshots.remove(vnode);
        self.replicas.values_mut().for_each(|replica| replica.forgive(vnode));
    }
}
