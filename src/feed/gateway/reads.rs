//! Turns pulled changes into events, one page at a time per vnode, and then adds their mutation IDs to the cursor.

use std::sync::Arc;

use bytes::Bytes;

use super::{Action, Gateway, Now};
use crate::feed::cursor::Stage;
use crate::feed::pull::Change;
use crate::model::{Instant, NodeId, Stamp, Vnode};
use crate::received::told::Told;

/// The reads in flight. They are divided among the replicas, within the next two limits.
const ALL_READS: usize = 96;
const REPLICA_READS_MIN: usize = 4;
const REPLICA_READS_MAX: usize = 32;
/// Fewer reads run if as many of the largest recent page would exceed this.
const ALL_PAGES_BYTES: usize = 32 << 20;
/// How often a later page is retried before its delivery is given up, which repeats the earlier pages.
const PAGE_RETRIES_MAX: u32 = 8;
/// The pause after a failure, in microseconds.
const RETRY_US: u64 = 300_000;

/// Identifies a read.
#[derive(Debug, Clone, Copy)]
pub struct ReadTicket {
    /// The vnode.
    pub vnode: Vnode,
    /// The replica that the read must include, because it may be the only one with a write.
    pub replica: NodeId,
    generation: u64,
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
    pub(super) told: Told,
    pub(super) through: Stamp,
    pub(super) settled: Stamp,
}

impl Gateway {
    /// Takes the result of a read: the position of the next page, if there is one.
    ///
    /// If it returns true, the caller must send the page before any further event or cursor, and otherwise discard it.
    pub fn on_page(&mut self, ticket: ReadTicket, result: Result<Option<Bytes>, String>, now: Now) -> bool {
        let ReadTicket { vnode, replica, generation } = ticket;
        self.replica(replica).reads -= 1;

        let state = self.vnode(vnode);
        if state.generation != generation {
            return false;
        }
        let is_read = result.is_ok();
        let Some(delivery) = state.deliveries.front_mut() else {
            self.on_snapshot_page(ticket, result, now);
            return is_read;
        };

        match result {
            Ok(Some(position)) => {
                delivery.position = position;
                delivery.failures = 0;
                self.queue_read(vnode, replica);
            }
            Ok(None) => {
                self.finish_delivery(vnode);
                self.deliver_next(vnode);
            }
            Err(_) if !delivery.position.is_empty() && delivery.failures < PAGE_RETRIES_MAX => {
                delivery.failures += 1;
                self.retry_later(vnode, now);
            }
            Err(reason) => {
                state.deliveries.pop_front();
                self.replica(replica).on_failure(vnode, reason, now.instant);
                self.deliver_next(vnode);
            }
        }
        is_read
    }

    /// Takes the size of a page. One large row can make it far larger than was asked for.
    pub fn note_page_bytes(&mut self, bytes: usize) {
        self.largest_page_bytes = self.largest_page_bytes.max(bytes);
    }

    pub(super) fn retry_later(&mut self, vnode: Vnode, now: Now) {
        self.pause(vnode, now.instant.plus_us(RETRY_US));
    }

    pub(super) fn queue_read(&mut self, vnode: Vnode, replica: NodeId) {
        let generation = self.vnode(vnode).generation;
        self.replica(replica).waiting_reads.push_back(ReadTicket { vnode, replica, generation });
    }

    pub(super) fn start_reads(&mut self, actions: &mut Vec<Action>) {
        let reads_max = (ALL_READS / self.replicas.len()).clamp(REPLICA_READS_MIN, REPLICA_READS_MAX);
        let reads_max = (ALL_PAGES_BYTES / self.replicas.len() / self.largest_page_bytes.max(1)).clamp(1, reads_max);

        for replica in self.replicas.values_mut() {
            while replica.reads < reads_max {
                let Some(ticket) = replica.waiting_reads.pop_front() else { break };
                let state = &self.vnodes[&ticket.vnode];
                if state.generation != ticket.generation {
                    continue;
                }

                let (changes, position) = match (state.deliveries.front(), &state.progress.stage) {
                    (Some(delivery), _) => (Some(Arc::clone(&delivery.changes)), delivery.position.clone()),
                    (None, Stage::Scanning { position }) => (None, position.clone()),
                    (None, _) => continue,
                };
                self.idle_rounds = 0;
                replica.reads += 1;
                actions.push(Action::Read { ticket, changes, position });
            }
        }
    }

    /// Starts to read the vnode's first delivery that has news, and finishes those before it.
    pub(super) fn deliver_next(&mut self, vnode: Vnode) {
        loop {
            let state = self.vnode(vnode);
            let Some(delivery) = state.deliveries.front_mut() else { return };

            // Another replica may have supplied the same changes since the pull began.
            let told = &state.progress.told;
            let is_new = |it: &&Change| !told.lists(it.id) && it.id.incarnation >= told.floors().of(it.id.origin);
            delivery.changes = delivery.changes.iter().filter(is_new).cloned().collect();

            if !delivery.changes.is_empty() {
                let replica = delivery.replica;
                self.queue_read(vnode, replica);
                return;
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

        self.vnode(vnode).generation += 1;
        self.vnode(vnode).deliveries.pop_front();
        self.replica(slow).on_failure(vnode, "it is slow".to_owned(), now);
        self.deliver_next(vnode);
    }

    fn finish_delivery(&mut self, vnode: Vnode) {
        let state = self.vnode(vnode);
        let Some(delivery) = state.deliveries.pop_front() else { return };
        state.progress.told.join(&delivery.told);
        state.progress.settled = state.progress.settled.max(delivery.settled);

        let replica = self.replica(delivery.replica);
        replica.on_delivered(vnode, delivery.through, !delivery.is_complete && !delivery.changes.is_empty());
        if !delivery.is_complete {
            replica.hurry();
        }
    }
}
