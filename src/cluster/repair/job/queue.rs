//! The remaining work of an audit for the vnodes of one keyspace that have the same replicas.
//!
//! New vnodes are taken from the front, in batches whose size adapts to their duration. The vnodes that a batch failed
//! to prove return to the back in two halves, which isolates a bad vnode from its neighbours.

use std::collections::{BTreeMap, VecDeque};

use trefoil_model::pacing::backoff;
use trefoil_model::{Instant, KeyspaceId, NodeId, TableId, Vnode};

use super::{Batch, SECOND_US, VnodeSet};
use crate::repair::batch_size::BatchSize;
use crate::repair::outcome::AUDIT_UNITS_MAX;

/// The first batch is this fraction of the vnodes.
const FIRST_BATCH_DIVISOR: u32 = 32;

/// How many batches in a row must prove nothing before the queue is given up.
const FAILURES_MIN: u32 = 8;

/// Vnodes that wait for a batch.
#[derive(Debug)]
struct Work {
    vnodes: VnodeSet,
    is_retry: bool,
}

/// The queue of one replica set.
#[derive(Debug)]
pub(super) struct Queue {
    pub(super) keyspace: KeyspaceId,
    pub(super) replicas: Vec<NodeId>,
    /// All vnodes of the replica set, checked or not.
    pub(super) vnodes: VnodeSet,
    /// The latest failure of each vnode that has had one.
    pub(super) reasons: BTreeMap<Vnode, String>,
    /// The pending work. New work comes before retries.
    work: VecDeque<Work>,
    /// The vnodes that [`Queue::admit`] has given a second attempt.
    repeated: VnodeSet,
    batch_size: BatchSize,
    /// The time since which batches have proven nothing, and the number of those batches.
    failing: Option<(Instant, u32)>,
    not_before: Instant,
}

impl Queue {
    pub(super) fn new(keyspace: KeyspaceId, replicas: Vec<NodeId>, vnodes: VnodeSet) -> Queue {
        let batch_size = BatchSize::new(vnodes.len().div_ceil(FIRST_BATCH_DIVISOR));
        let work = VecDeque::from([Work { vnodes: vnodes.clone(), is_retry: false }]);
        let reasons = BTreeMap::new();
        let repeated = VnodeSet::default();
        let not_before = Instant(0);
        Queue { keyspace, replicas, vnodes, reasons, work, repeated, batch_size, failing: None, not_before }
    }

    /// A queue that gets its work from [`Queue::admit`].
    pub(super) fn empty(keyspace: KeyspaceId, replicas: Vec<NodeId>, vnodes: VnodeSet) -> Queue {
        Queue { work: VecDeque::new(), ..Queue::new(keyspace, replicas, vnodes) }
    }

    /// Adds new vnodes. Those that have failed get a second attempt after them, since a nightly audit may never reach
    /// its retries.
    pub(super) fn admit(&mut self, vnodes: VnodeSet, now: Instant) {
        for work in std::mem::take(&mut self.work) {
            if work.vnodes.intersection(&self.repeated).is_empty() {
                self.repeated.add(&work.vnodes);
                self.work.push_front(Work { is_retry: false, ..work });
            } else {
                self.work.push_back(Work { is_retry: true, ..work });
            }
        }
        self.work.push_front(Work { vnodes, is_retry: false });
        self.not_before = self.not_before.min(now.plus_us(SECOND_US));
    }

    pub(super) fn has_new_work(&self) -> bool {
        self.work.front().is_some_and(|work| !work.is_retry)
    }

    /// Treats all new work as failed.
    pub(super) fn shelve(&mut self, reason: &str) {
        for work in self.work.iter_mut().filter(|work| !work.is_retry) {
            work.is_retry = true;
            for vnode in work.vnodes.iter() {
                self.reasons.entry(vnode).or_insert_with(|| reason.to_owned());
            }
        }
    }

    /// Whether no batch will follow: the queue is empty, or every vnode was tried and retries keep failing.
    pub(super) fn is_finished(&self, patience_us: u64, now: Instant) -> bool {
        let is_hopeless = |(since, count)| count >= FAILURES_MIN && now.since_us(since) >= patience_us;
        self.work.front().is_none_or(|work| work.is_retry && self.failing.is_some_and(is_hopeless))
    }

    pub(super) fn is_waiting(&self, now: Instant) -> bool {
        now < self.not_before
    }

    /// Takes the next batch, given the unchecked vnodes of each table. No table is audited twice in a vnode.
    pub(super) fn take(&mut self, unchecked: &[(TableId, VnodeSet)], may_retry: bool) -> Option<Batch> {
        let mut any = VnodeSet::default();
        for (_, vnodes) in unchecked {
            any.add(vnodes);
        }

        while may_retry || self.has_new_work() {
            let Work { vnodes, is_retry } = self.work.pop_front()?;
            let wanted = vnodes.intersection(&any);
            let Some(first) = wanted.iter().next() else { continue };

            let mut alike = wanted.clone();
            let mut tables = Vec::new();
            for (table, vnodes) in unchecked {
                tables.extend(vnodes.contains(first).then_some(*table));
                alike = if vnodes.contains(first) { alike.intersection(vnodes) } else { alike.without(vnodes) };
            }

            let vnodes = alike.lowest(self.batch_size.vnodes().min((AUDIT_UNITS_MAX / tables.len()) as u32));
            let rest = wanted.without(&vnodes);
            if !rest.is_empty() {
                self.work.push_front(Work { vnodes: rest, is_retry });
            }
            return Some(Batch { keyspace: self.keyspace, vnodes, tables });
        }
        None
    }

    /// Puts a batch that was interrupted by a pause back at the front of the queue, and forgets past failures.
    pub(super) fn put_back(&mut self, vnodes: VnodeSet) {
        self.work.push_front(Work { vnodes, is_retry: false });
        self.failing = None;
    }

    /// Records the end of a batch that ran from `began` to `now`. The vnodes in `failed` will be retried.
    pub(super) fn on_batch(
        &mut self,
        batch: &VnodeSet,
        failed: VnodeSet,
        (began, now): (Instant, Instant),
        patience_us: u64,
    ) {
        self.batch_size.adapt(now.since_us(began), batch.len(), failed.len());

        let half = failed.lowest(failed.len() / 2);
        let halves = [failed.without(&half), half].into_iter().filter(|vnodes| !vnodes.is_empty());
        self.work.extend(halves.map(|vnodes| Work { vnodes, is_retry: true }));

        if failed != *batch {
            self.failing = None;
            return;
        }

        let (since, count) = self.failing.unwrap_or((now, 0));
        self.failing = Some((since, count + 1));
        // Retries back off. New vnodes only pause briefly, in case a replica has just died.
        let is_retry_next = self.work.front().is_some_and(|work| work.is_retry);
        let doublings = if is_retry_next { count.min(10) } else { 0 };
        self.not_before = now.plus_us(backoff(SECOND_US, doublings, patience_us / u64::from(FAILURES_MIN)));
    }
}
