//! Gives vnodes their first position, and takes their snapshots beside their changes.
//!
//! **Invariants:**
//!
//! - Only a first position adopts mutation IDs whose changes were not delivered.
//! - Every page of a snapshot is read with a replica that has all IDs that the cursor had at the reset, and still has.

use std::collections::BTreeMap;

use bytes::Bytes;
use trefoil_model::{Instant, NodeId, Stamp, Vnode};
use trefoil_storage::received::reported_state::ReportedState;

use super::schedule::Step;
use super::{Action, Gateway, Inventory, Now, PullTicket, ReadTicket, Work};
use crate::feed::cursor::{ResetReason, Stage};
use crate::feed::pull::VnodeChanges;

/// The number of rounds that a call waits for the first reconciled watermark of a keyspace.
const FIRST_RECONCILIATION_ROUNDS: u64 = 15;
/// The same limit while a replica fails.
const DEGRADED_RECONCILIATION_ROUNDS: u64 = 4;

impl Gateway {
    /// Invalidates the work in flight for a vnode's snapshot, and schedules what its stage still needs.
    pub(super) fn restart_snapshot(&mut self, vnode: Vnode) {
        self.snapshots.remove(vnode);
        self.vnode(vnode).cancel(Work::Snapshot);

        let progress = &self.vnodes[&vnode].progress;
        match progress.stage {
            Stage::Following => {}
            _ if self.is_skipping || !progress.has_position() => {
                self.watermark = Stamp(0);
                self.snapshots.await_position(vnode);
            }
            Stage::Due { reason } if self.is_history_only => {
                self.notices.gaps.insert(vnode, reason);
                self.stop_scanning(vnode);
            }
            Stage::Scanning { .. } if self.is_history_only => self.stop_scanning(vnode),
            Stage::Due { .. } | Stage::Scanning { .. } => {
                self.watermark = Stamp(0);
                self.snapshots.await_turn(vnode);
            }
        }
        self.read_next(vnode);
    }

    /// Asks for the received sets that are first positions, and for those with which snapshots start or continue.
    pub(super) fn start_snapshots(&mut self, now: Now, actions: &mut Vec<Action>) {
        if self.outlook.obstacle.is_some() {
            return;
        }

        let mut by_replica: BTreeMap<NodeId, Vec<Vnode>> = BTreeMap::new();
        for vnode in self.snapshots.take_unopened() {
            let replica = self.best_replica(vnode, now.instant);
            self.snapshots.set_opening(vnode, replica);
            by_replica.entry(replica).or_default().push(vnode);
        }

        for vnode in self.snapshots.admit(now.wall) {
            if self.vnodes[&vnode].progress.is_due() {
                for node in &self.outlook.route(vnode).nodes {
                    self.replicas.entry(*node).or_default().on_round();
                }
            }
        }

        // An old mutation after the reset could revive a row whose tombstone the snapshot no longer has.
        let may_start = |(vnode, turn): &(Vnode, Stamp)| {
            !self.vnodes[vnode].progress.is_due() || self.delivered_through(*vnode) >= *turn
        };
        let starting: Vec<(Vnode, Stamp)> = self.snapshots.admitted().filter(may_start).collect();
        for (vnode, _) in starting {
            let replica = self.best_replica(vnode, now.instant);
            self.snapshots.set_step(vnode, Step::Asked(replica));
            by_replica.entry(replica).or_default().push(vnode);
        }

        actions.extend(by_replica.iter().map(|(node, vnodes)| self.pull(*node, vnodes, Work::Snapshot, now)));
    }

    /// Continues the snapshots of a hanging replica with another, without waiting for the timeout. Each moves only
    /// once, because a slow consumer makes replicas seem to hang, and a move discards a page.
    pub(super) fn move_hanging_snapshots(&mut self, now: Instant) {
        let is_prompt = |node: NodeId| self.replicas[&node].failure.is_none() && !self.replicas[&node].is_slow(now);
        let should_move = |(vnode, replica): &(Vnode, NodeId)| {
            self.replicas[replica].is_hanging(now) && self.outlook.route(*vnode).has_quorum(&is_prompt)
        };
        let moving: Vec<(Vnode, NodeId)> = self.snapshots.movable().filter(should_move).collect();

        for (vnode, _) in moving {
            self.snapshots.note_move(vnode);
            self.restart_snapshot(vnode);
        }
    }

    /// Whether to ask for a first position again. The first reconciled watermark of a new keyspace could look like the
    /// end of a long outage, and cause a second snapshot.
    pub(super) fn awaits_reconciliation(&self, vnode: Vnode, set: &VnodeChanges) -> bool {
        let is_degraded = self.outlook.route(vnode).nodes.iter().any(|node| self.replicas[node].failure.is_some());
        let rounds_max = if is_degraded { DEGRADED_RECONCILIATION_ROUNDS } else { FIRST_RECONCILIATION_ROUNDS };
        let is_unreconciled = self.vnodes[&vnode].progress.settled.max(set.reconciled) <= Stamp(0);
        self.snapshots.is_opening(vnode) && is_unreconciled && self.rounds <= rounds_max
    }

    /// Takes a replica's received set. Returns the reset to send.
    pub(super) fn on_set(&mut self, ticket: &PullTicket, vnode: Vnode, set: VnodeChanges) -> Option<ResetReason> {
        if self.snapshots.is_opening(vnode) {
            return self.set_position(vnode, set, ticket.began);
        }

        self.record_delivered(vnode);
        let reset = self.take_reset(vnode);
        let state = self.vnode(vnode);

        // The remaining pages may miss the writes that this replica lacks, so these must come as changes.
        let lacking = set.reported.lacks(&state.in_snapshot);
        for reported in [&mut state.progress.reported, &mut state.in_snapshot] {
            *reported = ReportedState::new(reported.set().difference(&lacking), reported.watermarks().clone());
        }
        if !lacking.is_empty() {
            state.complete = Stamp(0);
        }
        if reset.is_some() || !lacking.is_empty() {
            self.restart_changes(vnode);
        }

        self.snapshots.set_step(vnode, Step::Reading(ticket.node));
        self.read_next(vnode);
        reset
    }

    fn set_position(&mut self, vnode: Vnode, set: VnodeChanges, began: Stamp) -> Option<ResetReason> {
        let progress = &mut self.vnode(vnode).progress;
        progress.reported = set.reported;
        progress.through = began;
        progress.settled = progress.settled.max(set.reconciled);

        if self.is_skipping {
            self.stop_scanning(vnode);
            return None;
        }

        // A consumer of mutations gets its reset when the scan starts, because the tombstones in the set may be purged
        // by then. So does a consumer that has rows to lose.
        let is_new = self.vnodes[&vnode].progress.stage == Stage::Due { reason: ResetReason::Start };
        let reset = if is_new && self.may_reread { self.take_reset(vnode) } else { None };
        self.restart_snapshot(vnode);
        reset
    }

    fn take_reset(&mut self, vnode: Vnode) -> Option<ResetReason> {
        let state = self.vnode(vnode);
        let Stage::Due { reason } = state.progress.stage else { return None };
        state.progress.stage = Stage::Scanning { position: Bytes::new() };
        state.in_snapshot = state.progress.reported.clone();
        state.inventory = Inventory::default();

        self.notices.completed.remove(&vnode);
        Some(reason)
    }

    pub(super) fn on_snapshot_page(&mut self, ticket: ReadTicket, result: Result<Option<Bytes>, String>, now: Now) {
        let ReadTicket { vnode, replica, .. } = ticket;
        self.snapshots.note_page(result == Ok(None));
        if result.is_ok() {
            for replica in self.replicas.values_mut() {
                replica.clear_failure(vnode);
            }
        }

        match result {
            Ok(Some(position)) => self.vnode(vnode).progress.stage = Stage::Scanning { position },
            Ok(None) => {
                self.notices.completed.insert(vnode);
                self.stop_scanning(vnode);
            }
            Err(reason) => {
                self.replica(replica).note_failure(vnode, reason, now.instant);
                self.retry_later(vnode, Work::Snapshot, now);
            }
        }
    }

    fn stop_scanning(&mut self, vnode: Vnode) {
        let state = self.vnode(vnode);
        state.progress.stage = Stage::Following;
        state.in_snapshot = ReportedState::default();
        self.snapshots.remove(vnode);
    }
}
