//! Turns pulled changes into events, and then adds their mutation IDs to the cursor.
//!
//! **Invariant:** a vnode has one read at a time, for its changes or its snapshot, so no event has an older row than
//! the one before it.

use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::{Instant, NodeId, Stamp, Vnode};
use trefoil_storage::received::reported_state::ReportedState;

use super::{Action, Gateway, Now};
use crate::feed::cursor::{ResetReason, Stage};
use crate::feed::pull::Change;

/// The limit for all reads in flight. It is divided among the replicas, within the next two limits.
const ALL_READS: usize = 96;
const REPLICA_READS_MIN: usize = 4;
const REPLICA_READS_MAX: usize = 32;
/// Fewer reads run if as many of the largest recent page would exceed this.
const ALL_PAGES_BYTES: usize = 32 << 20;
/// How often a later page is retried before its delivery is given up, which repeats the earlier pages.
const PAGE_RETRIES_MAX: u32 = 8;
/// The pause after a failure, in microseconds.
const RETRY_US: u64 = 300_000;

/// The purpose of a pull or a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Work {
    Changes,
    Snapshot,
}

/// Identifies a read.
#[derive(Debug, Clone, Copy)]
pub struct ReadTicket {
    /// The vnode.
    pub vnode: Vnode,
    /// The replica that the read must include, because it may be the only one with a write.
    pub replica: NodeId,
    pub(super) work: Work,
    generation: u64,
}

impl ReadTicket {
    /// Whether it is for a page of a snapshot, which may wait for the results of other reads.
    pub fn is_snapshot(&self) -> bool {
        self.work == Work::Snapshot
    }
}

/// One replica's answer for one vnode, on its way to the consumer.
pub(super) struct Delivery {
    pub(super) replica: NodeId,
    pub(super) changes: Arc<[Change]>,
    /// Their size when they were pulled.
    pub(super) bytes: usize,
    /// Where the next page starts.
    pub(super) position: Bytes,
    /// How often that page has failed.
    pub(super) failures: u32,
    /// The replica had no further changes.
    pub(super) is_complete: bool,
    /// This and the following fields hold once the last page is sent.
    pub(super) reported: ReportedState,
    pub(super) through: Stamp,
    pub(super) settled: Stamp,
    /// Set if earlier changes may have expired unseen.
    pub(super) reset_at: Option<Instant>,
}

impl Gateway {
    /// Takes the result of a read: the position of the next page, if there is one.
    ///
    /// If it returns true, the caller must send the page before any further event or cursor, and otherwise discard it.
    pub fn on_page(&mut self, ticket: ReadTicket, result: Result<Option<Bytes>, String>, now: Now) -> bool {
        let ReadTicket { vnode, replica, work, generation } = ticket;
        self.replica(replica).end_read(work);

        let state = self.vnode(vnode);
        if state.generation(work) != generation {
            return false;
        }
        state.reading = None;
        state.last_read = work;

        let is_read = result.is_ok();
        match work {
            Work::Changes => self.on_page_of_changes(ticket, result, now),
            Work::Snapshot => self.on_snapshot_page(ticket, result, now),
        }
        self.read_next(vnode);
        is_read
    }

    fn on_page_of_changes(&mut self, ticket: ReadTicket, result: Result<Option<Bytes>, String>, now: Now) {
        let ReadTicket { vnode, replica, .. } = ticket;
        let deliveries = &mut self.vnode(vnode).deliveries;
        let delivery = deliveries.front_mut().expect("a delivery outlasts its valid read");

        match result {
            Ok(Some(position)) => {
                delivery.position = position;
                delivery.failures = 0;
            }
            Ok(None) => self.finish_delivery(vnode),
            Err(_) if !delivery.position.is_empty() && delivery.failures < PAGE_RETRIES_MAX => {
                delivery.failures += 1;
                self.retry_later(vnode, Work::Changes, now);
            }
            Err(reason) => {
                deliveries.pop_front();
                self.replica(replica).on_failure(vnode, reason, now.instant);
            }
        }
    }

    /// Takes the size of a page. One large row can make it far larger than was asked for.
    pub fn note_page_bytes(&mut self, bytes: usize) {
        self.largest_page_bytes = self.largest_page_bytes.max(bytes);
    }

    pub(super) fn retry_later(&mut self, vnode: Vnode, work: Work, now: Now) {
        let until = now.instant.plus_us(RETRY_US);
        match work {
            Work::Changes => {
                self.paused.insert(vnode, until);
            }
            Work::Snapshot => self.snapshots.postpone(vnode, until),
        }
    }

    pub(super) fn start_reads(&mut self, actions: &mut Vec<Action>) {
        let reads_max = (ALL_READS / self.replicas.len()).clamp(REPLICA_READS_MIN, REPLICA_READS_MAX);
        let reads_max = (ALL_PAGES_BYTES / self.replicas.len() / self.largest_page_bytes.max(1)).clamp(1, reads_max);

        let is_valid = |ticket: &ReadTicket| self.vnodes[&ticket.vnode].generation(ticket.work) == ticket.generation;
        for replica in self.replicas.values_mut() {
            while let Some(ticket) = replica.start_read(reads_max, &is_valid) {
                let state = &self.vnodes[&ticket.vnode];
                let (changes, position) = match (ticket.work, state.deliveries.front(), &state.progress.stage) {
                    (Work::Changes, Some(delivery), _) => (Some(Arc::clone(&delivery.changes)), &delivery.position),
                    (Work::Snapshot, _, Stage::Scanning { position }) => (None, position),
                    _ => unreachable!("a read is cancelled together with its delivery or snapshot"),
                };
                self.idle_rounds = 0;
                actions.push(Action::Read { ticket, changes, position: position.clone() });
            }
        }
    }

    /// Queues the vnode's next read, unless it has one.
    pub(super) fn read_next(&mut self, vnode: Vnode) {
        if self.vnodes[&vnode].reading == Some(Work::Changes) {
            return;
        }
        let supplier = if self.paused.contains_key(&vnode) { None } else { self.next_delivery(vnode) };
        let scanner = self.snapshots.scanner(vnode);

        let state = self.vnode(vnode);
        let (work, replica) = match (supplier, scanner) {
            _ if state.reading.is_some() => return,
            (Some(_), Some(scanner)) if state.last_read == Work::Changes => (Work::Snapshot, scanner),
            (Some(supplier), _) => (Work::Changes, supplier),
            (None, Some(scanner)) => (Work::Snapshot, scanner),
            (None, None) => return,
        };
        state.reading = Some(work);

        let generation = state.generation(work);
        self.replica(replica).queue_read(ReadTicket { vnode, replica, work, generation });
    }

    /// Finishes the vnode's deliveries up to the first that has new changes, and returns the replica of that one.
    fn next_delivery(&mut self, vnode: Vnode) -> Option<NodeId> {
        loop {
            let state = self.vnode(vnode);
            let delivery = state.deliveries.front_mut()?;

            // Another replica may have supplied the same changes since the pull began.
            if delivery.position.is_empty() {
                let reported = &state.progress.reported;
                let is_new = |it: &&Change| {
                    !reported.lists(it.id) && it.id.incarnation >= reported.watermarks().of(it.id.origin)
                };
                delivery.changes = delivery.changes.iter().filter(is_new).cloned().collect();
            }

            if !delivery.changes.is_empty() {
                return Some(delivery.replica);
            }
            self.finish_delivery(vnode);
        }
    }

    /// Gives up a delivery whose replica has stopped answering, if others wait for it and none of its events is sent.
    pub(super) fn bypass_slow_replica(&mut self, vnode: Vnode, now: Instant) {
        let deliveries = &self.vnodes[&vnode].deliveries;
        if deliveries.len() < 2 || !deliveries[0].position.is_empty() {
            return;
        }

        // The next attempt runs to its end, because the replica may be the only one with a write.
        let slow = deliveries[0].replica;
        let is_retry = self.replicas[&slow].failed_at(vnode).is_some();
        let is_prompt = |node: NodeId| self.replicas[&node].failure.is_none() && !self.replicas[&node].is_slow(now);
        if is_retry || is_prompt(slow) || !self.outlook.route(vnode).has_quorum(&is_prompt) {
            return;
        }

        self.vnode(vnode).cancel(Work::Changes);
        self.vnode(vnode).deliveries.pop_front();
        self.replica(slow).on_failure(vnode, "it is slow".to_owned(), now);
        self.read_next(vnode);
    }

    fn finish_delivery(&mut self, vnode: Vnode) {
        let state = self.vnode(vnode);
        let Some(delivery) = state.deliveries.pop_front() else { return };
        state.progress.reported.join(&delivery.reported);
        state.progress.settled = state.progress.settled.max(delivery.settled);
        self.advance_rereads(vnode, &delivery);
        let has_lost_rows = self.drop_lost_ids(vnode, &delivery);

        let replica = self.replica(delivery.replica);
        replica.on_delivered(vnode, delivery.through, !delivery.is_complete && !delivery.changes.is_empty());
        if !delivery.is_complete {
            replica.hurry();
        }

        if has_lost_rows || delivery.reset_at.is_some() {
            let resets = self.outlook.resets[vnode.0 as usize];
            self.vnode(vnode).progress.reset(ResetReason::Gap, resets);
            self.restart(vnode);
            if let Some(at) = delivery.reset_at.filter(|_| !self.is_history_only) {
                self.snapshots.postpone(vnode, at);
            }
        }
    }

    /// Removes from the cursor the mutation IDs that no replica has. Returns whether that calls for a reset.
    fn drop_lost_ids(&mut self, vnode: Vnode, delivery: &Delivery) -> bool {
        let Some(state) = self.vnodes.get_mut(&vnode) else { return false };
        let Some(shortfall) = state.inventory.count(delivery, &self.outlook.route(vnode).nodes) else { return false };

        state.progress.reported = shortfall.held;
        shortfall.needs_reset && !state.progress.is_due()
    }
}
