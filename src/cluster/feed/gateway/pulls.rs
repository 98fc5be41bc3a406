//! Sends pulls, and judges their answers: whether they count, and whether changes may have expired unseen.
//!
//! Replicas keep changes for an hour beyond the retention. The limits here divide that hour.

use bytes::Bytes;
use trefoil_model::catch_up::AHEAD_MAX_US;
use trefoil_model::cold::CollectMap;
use trefoil_model::{NodeId, Stamp, TableId, Vnode};

use super::{Action, Delivery, Gateway, Now, Work};
use crate::feed::FeedError;
use crate::feed::cursor::ResetReason;
use crate::feed::pull::{Pull, Pulled, Rest, VnodeChanges, VnodePull};

/// How far a running call may fall behind the retention, in seconds.
const LAG_GRACE_S: i64 = 1_200;
/// How far the reconciled watermark may be behind the retention without a gap, in seconds.
const GAP_GRACE_S: i64 = 2_400;
/// How far a replica's clock may be ahead, in microseconds.
const CLOCK_LEAD_MAX_US: i64 = 600_000_000;
/// The time from finding a gap to its reset, in microseconds. By then, other gateways find it by their clocks too.
const GAP_DELAY_US: u64 = 2_000_000;

/// The size of one pull from every replica together.
const ALL_PULLS_BYTES: u64 = 6 << 20;
const PULL_BYTES_MIN: u64 = 64 << 10;
const PULL_BYTES_MAX: u64 = 1 << 20;
/// A replica is not pulled while its deliveries amount to this many full answers.
const QUEUED_PULLS_MAX: u64 = 3;

/// Identifies a pull in flight.
#[derive(Debug)]
pub struct PullTicket {
    /// The replica.
    pub node: NodeId,
    log: TableId,
    /// A snapshot asks only for received sets.
    work: Work,
    pub(super) began: Stamp,
    /// The vnodes of the request, with their generations.
    vnodes: Vec<(Vnode, u64)>,
}

impl Gateway {
    /// Takes the result of a pull. The caller must send the returned resets before any further event or cursor.
    pub fn on_pulled(
        &mut self,
        ticket: &PullTicket,
        result: Result<Pulled, String>,
        now: Now,
    ) -> Result<Vec<(Vnode, ResetReason)>, FeedError> {
        if ticket.work == Work::Changes {
            self.replica(ticket.node).pulling_since = None;
        }
        if ticket.log != self.outlook.log {
            return Ok(Vec::new());
        }

        let result = result.and_then(|pulled| self.usable(ticket, pulled, now));
        self.replica(ticket.node).failure = result.as_ref().err().cloned();
        let Ok(pulled) = result else {
            for (vnode, generation) in &ticket.vnodes {
                if ticket.work == Work::Snapshot && self.vnodes[vnode].generation(ticket.work) == *generation {
                    self.retry_later(*vnode, ticket.work, now);
                }
            }
            return Ok(Vec::new());
        };
        if ticket.work == Work::Changes {
            self.replica(ticket.node).on_mark(pulled.mark, pulled.changed.as_deref(), ticket.began);
        }

        let lead_us = now.catch_up.wall_us(pulled.wall).saturating_sub(ticket.began.0).max(0);
        let mut resets = Vec::new();
        for ((vnode, answer), (_, generation)) in pulled.vnodes.into_iter().zip(&ticket.vnodes) {
            if self.vnodes[&vnode].generation(ticket.work) != *generation {
                continue;
            }
            match (ticket.work, answer) {
                (Work::Changes, Ok(changes)) => self.on_changes(ticket, vnode, changes, lead_us, now)?,
                (Work::Changes, Err(reason)) => self.replica(ticket.node).on_failure(vnode, reason, now.instant),
                (Work::Snapshot, Ok(set)) if self.awaits_reconciliation(vnode, &set) => {
                    self.retry_later(vnode, ticket.work, now);
                }
                (Work::Snapshot, Ok(set)) => resets.extend(self.on_set(ticket, vnode, set).map(|why| (vnode, why))),
                (Work::Snapshot, Err(reason)) => {
                    self.replica(ticket.node).note_failure(vnode, reason, now.instant);
                    self.retry_later(vnode, ticket.work, now);
                }
            }
        }
        Ok(resets)
    }

    pub(super) fn start_pulls(&mut self, now: Now, actions: &mut Vec<Action>) {
        let queued_bytes_max = QUEUED_PULLS_MAX * self.pull_bytes();
        let may_follow = !self.is_skipping && self.outlook.obstacle.is_none();
        let states = &self.vnodes;
        let is_followed = |vnode: Vnode| may_follow && states[&vnode].progress.has_position();

        let mut pulls = Vec::new();
        for (node, replica) in self.replicas.iter_mut().filter(|(_, it)| it.queued_bytes < queued_bytes_max) {
            let is_nearest = |vnode: Vnode| states[&vnode].nearest == Some(*node);
            pulls.extend(replica.start_pull(now.instant, &is_followed, &is_nearest).map(|vnodes| (*node, vnodes)));
        }
        actions.extend(pulls.iter().map(|(node, vnodes)| self.pull(*node, vnodes, Work::Changes, now)));
    }

    pub(super) fn pull(&self, node: NodeId, vnodes: &[Vnode], work: Work, now: Now) -> Action {
        let sets_only = work == Work::Snapshot;
        let request = |vnode: &Vnode| {
            let progress = &self.vnodes[vnode].progress;
            let placement = self.outlook.route(*vnode).placement;
            VnodePull { vnode: *vnode, placement, reported: progress.reported.clone(), settled: progress.settled }
        };
        let next_note = |vnode: &Vnode| Some((*vnode, *self.vnodes[vnode].unread_notes.get(&node)?));
        let pull = Pull {
            epoch: self.outlook.epoch,
            log: self.outlook.log,
            sets_only,
            bytes_max: self.pull_bytes(),
            since: self.replicas[&node].mark.filter(|_| !sets_only),
            vnodes: vnodes.iter().map(request).collect(),
            notes: vnodes.iter().filter(|_| !sets_only).filter_map(next_note).collect_map(),
        };

        let vnodes = vnodes.iter().map(|vnode| (*vnode, self.vnodes[vnode].generation(work))).collect();
        Action::Pull { ticket: PullTicket { node, log: pull.log, work, began: now.wall, vnodes }, pull }
    }

    fn pull_bytes(&self) -> u64 {
        if self.is_short_of_memory {
            return PULL_BYTES_MIN;
        }
        (ALL_PULLS_BYTES / self.replicas.len() as u64).clamp(PULL_BYTES_MIN, PULL_BYTES_MAX)
    }

    fn usable(&self, ticket: &PullTicket, pulled: Pulled, now: Now) -> Result<Pulled, String> {
        // The replica may know of a TRUNCATE, a move or a new column.
        if pulled.epoch > self.outlook.epoch {
            return Err("it has newer metadata than the serving node".to_owned());
        }
        if now.catch_up.wall_us(pulled.wall).saturating_sub(now.wall.0) > CLOCK_LEAD_MAX_US {
            return Err("its clock is far ahead of the serving node's".to_owned());
        }
        if !pulled.vnodes.iter().map(|(vnode, _)| vnode).eq(ticket.vnodes.iter().map(|(vnode, _)| vnode)) {
            return Err("it answered for other vnodes".to_owned());
        }
        Ok(pulled)
    }

    /// Queues the delivery of one vnode's answer. The replica's clock is at most `lead_us` ahead of the gateway's.
    fn on_changes(
        &mut self,
        ticket: &PullTicket,
        vnode: Vnode,
        answer: VnodeChanges,
        lead_us: i64,
        now: Now,
    ) -> Result<(), FeedError> {
        let VnodeChanges { changes, reported, rest, reconciled } = answer;
        let progress = &self.vnodes[&vnode].progress;
        self.outlook.check_age(progress, LAG_GRACE_S, now.wall)?;

        let (through, mut settled) = match rest {
            Rest::Nothing => (ticket.began, reconciled),
            Rest::From { stamp } => {
                // A replica refuses timestamps that are further ahead of its clock. They may run at half speed.
                let accepted_us = now.catch_up.wall_us(stamp).saturating_sub(2 * AHEAD_MAX_US);
                let earliest = Stamp(accepted_us.saturating_sub(lead_us));
                (ticket.began.min(earliest), reconciled.min(Stamp(stamp.0.saturating_sub(1))))
            }
            Rest::Unread => {
                self.replica(ticket.node).hurry();
                return Ok(());
            }
        };

        // A replica that was away for longer than the retention may have brought writes whose changes had expired.
        // Only the cursor and the time decide that, so that a call from an earlier cursor repeats the reset.
        let has_gap = !self.outlook.keeps(progress.settled, GAP_GRACE_S, now.wall);
        // One snapshot suffices once every replica has all of those writes.
        let is_reconciled = rest == Rest::Nothing && self.outlook.keeps(reconciled, LAG_GRACE_S, now.wall);
        let ends_gap = has_gap && is_reconciled;
        let needs_notes = self.expects_rereads(vnode) || !self.vnodes[&vnode].unread_notes.is_empty();
        if (has_gap || needs_notes) && !ends_gap {
            settled = progress.settled;
        }

        // A slow vnode must not use up the replica's limit by itself.
        let bytes: usize = changes.iter().map(|change| size_of_val(change) + change.mutation.len()).sum();
        let counted_bytes = self.pull_bytes().min(bytes as u64);
        self.replica(ticket.node).on_queued(vnode, rest, counted_bytes);

        self.vnode(vnode).deliveries.push_back(Delivery {
            replica: ticket.node,
            changes: changes.into(),
            bytes,
            position: Bytes::new(),
            failures: 0,
            is_complete: rest == Rest::Nothing,
            reported,
            through,
            settled,
            reset_at: ends_gap.then(|| now.instant.plus_us(GAP_DELAY_US)),
        });
        self.read_next(vnode);
        Ok(())
    }
}
