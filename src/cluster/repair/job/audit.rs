//! The driver's side of an audit: assigns batches to workers and collects their ledgers.
//!
//! A batch reads data on all its replicas, so it starts only if each of them is alive and in no other batch. It also
//! needs their current ledgers, so that finished work is not repeated.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_meta::metadata::{AuditCoverage, RepairCounts, RepairExtent, RepairJob};
use trefoil_model::{Instant, KeyspaceId, NodeId, TableId, Vnode};

use super::checked::Checked;
use super::extent::ExtentSum;
use super::queue::Queue;
use super::rotation::{Absent, Rotation, Situation, obstacle};
use super::tally::Tally;
use super::{Answer, CALL_US_MAX, DOWN, Ledger, Request, SECOND_US, View, VnodeSet, patience_us, plan};

/// The longest time that a batch may run, in microseconds. Workers have deadlines on progress; this one only covers a
/// worker that hangs.
const BATCH_US_MAX: u64 = 6 * 3_600 * SECOND_US;

/// A call that has not been answered.
#[derive(Debug)]
struct Pending {
    since: Instant,
    /// The index of the queue and the vnodes of the batch; `None` if the call only collects the ledger.
    batch: Option<(usize, VnodeSet)>,
    /// The sum of the placement versions of those vnodes. They only rise, so it changes whenever one of them does.
    placements: u64,
}

fn placements_of(view: &View, vnodes: &VnodeSet) -> u64 {
    vnodes.iter().map(|vnode| view.state.ring().placement(vnode)).fold(0, u64::wrapping_add)
}

/// The driver's view of one replica.
#[derive(Debug, Default)]
struct Worker {
    ledger: Ledger,
    /// Whether `ledger` holds all of the node's results.
    is_collected: bool,
    pending: Option<Pending>,
    not_before: Instant,
    /// Since when the node has been unable to take part, and why.
    trouble: Option<(Instant, String)>,
}

impl Worker {
    fn fail(&mut self, reason: String, now: Instant) {
        self.is_collected = false;
        self.trouble = Some((self.trouble.as_ref().map_or(now, |(since, _)| *since), reason));
    }
}

/// One audit.
#[derive(Debug, Default)]
pub(super) struct Audit {
    /// The sum of the placement versions for which `queues` was planned.
    planned_for: Option<u64>,
    queues: Vec<Queue>,
    /// Feeds the queues of a nightly audit. Those of other audits begin with all their vnodes.
    rotation: Option<Rotation>,
    workers: BTreeMap<NodeId, Worker>,
    checked: Checked,
    /// The number of batches started so far, by which the workers take turns.
    batches: usize,
}

impl Audit {
    /// The calls to make now.
    pub(super) fn step(&mut self, view: &View, job: &RepairJob) -> Vec<(NodeId, Request)> {
        if self.planned_for != Some(view.state.placement_sum()) {
            self.plan(view, job);
        }

        let is_running = view.state.repairs().is_running(job);
        let mut calls = Vec::new();
        for node in self.workers.keys().copied().collect::<Vec<_>>() {
            self.check_call(view, job, node, is_running);
            let worker = self.workers.entry(node).or_default();
            if !view.alive.contains(&node) {
                worker.fail(format!("node {} {DOWN}", node.0), view.now);
            } else if !worker.is_collected && worker.pending.is_none() && worker.not_before <= view.now {
                worker.pending = Some(Pending { since: view.now, batch: None, placements: 0 });
                calls.push((node, Request::Collect));
            }
            if let Some((since, _)) = worker.trouble.as_mut().filter(|_| !is_running) {
                *since = view.now;
            }
        }

        if is_running {
            self.rotate(view, job);
            self.start_batches(view, job, &mut calls);
        }
        calls
    }

    /// Plans from the current placements. Vnodes that have moved are audited again, and their batches are abandoned.
    fn plan(&mut self, view: &View, job: &RepairJob) {
        self.planned_for = Some(view.state.placement_sum());
        let old = std::mem::take(&mut self.queues);
        if view.state.is_part_of_cycle(job) || view.state.repairs().is_nightly_incremental(job) {
            self.rotation = Some(Rotation::new(view, job, &mut self.queues));
        } else {
            for (keyspace, _) in plan::keyspaces(view.state, job) {
                let sets = plan::replica_sets(view.state, job, keyspace).into_iter();
                self.queues.extend(sets.map(|(replicas, vnodes)| Queue::new(keyspace.id, replicas, vnodes)));
            }
        }

        for node in self.queues.iter().flat_map(|queue| &queue.replicas) {
            self.workers.entry(*node).or_default();
        }

        self.checked = Checked::default();
        for worker in self.workers.values_mut() {
            worker.ledger.follow(view.state.ring());
            self.checked.add(&worker.ledger);

            let Some(Pending { batch: Some((at, vnodes)), placements, .. }) = &mut worker.pending else { continue };
            let is_successor = |queue: &Queue| {
                (queue.keyspace, &queue.replicas) == (old[*at].keyspace, &old[*at].replicas)
                    && vnodes.without(&queue.vnodes).is_empty()
            };
            match self.queues.iter().position(is_successor).filter(|_| *placements == placements_of(view, vnodes)) {
                Some(successor) => *at = successor,
                None => (worker.pending, worker.is_collected) = (None, false),
            }
        }
    }

    /// Abandons the call to a node if it is overdue, if it needs a node that is down, or if its job must wait or end.
    fn check_call(&mut self, view: &View, job: &RepairJob, node: NodeId, is_running: bool) {
        let must_stop = !is_running || self.rotation.as_ref().is_some_and(Rotation::is_overdue);
        let Some(worker) = self.workers.get_mut(&node) else { return };
        if must_stop && let Some(pending) = worker.pending.take_if(|pending| pending.batch.is_some()) {
            worker.is_collected = false;
            if let Some((queue, vnodes)) = pending.batch {
                self.queues[queue].put_back(vnodes);
            }
        }

        let Some(Pending { since, batch, .. }) = &worker.pending else { return };
        let (needed, limit_us) = match batch {
            Some((queue, _)) => (self.queues[*queue].replicas.clone(), BATCH_US_MAX),
            None => (vec![node], CALL_US_MAX),
        };

        let reason = match needed.iter().find(|node| !view.alive.contains(node)) {
            Some(down) => format!("node {} {DOWN}", down.0),
            None if view.now.since_us(*since) < limit_us => return,
            None => format!("node {} did not answer within {} s", node.0, limit_us / SECOND_US),
        };
        self.on_answer(view, job, node, Err(reason));
    }

    /// The indices of the queues that are running a batch.
    fn running(&self) -> BTreeSet<usize> {
        self.workers.values().filter_map(|worker| worker.pending.as_ref()?.batch.as_ref()).map(|(at, _)| *at).collect()
    }

    /// The nodes whose trouble has outlasted the job's patience.
    fn absent(&self, view: &View, job: &RepairJob) -> Absent {
        let troubles = self.workers.iter().filter_map(|(node, worker)| Some((*node, worker.trouble.as_ref()?)));
        let lasting = troubles.filter(|(_, (since, _))| view.now.since_us(*since) >= patience_us(job));
        lasting.map(|(node, (_, reason))| (node, reason.clone())).collect()
    }

    fn rotate(&mut self, view: &View, job: &RepairJob) {
        let absent = self.absent(view, job);
        let running = self.running();
        let has_begun = self.batches > 0;
        if let Some(rotation) = &mut self.rotation {
            let situation = Situation { checked: &self.checked, absent: &absent, running: &running, has_begun };
            rotation.advance(view, job, &mut self.queues, &situation);
        }
    }

    fn start_batches(&mut self, view: &View, job: &RepairJob, calls: &mut Vec<(NodeId, Request)>) {
        let mut busy: BTreeSet<NodeId> =
            self.running().into_iter().flat_map(|at| self.queues[at].replicas.clone()).collect();
        // A group that waits for busy nodes keeps its other nodes from later groups, which could otherwise starve it.
        let mut reserved: BTreeSet<NodeId> = BTreeSet::new();
        let groups = self.rotation.as_ref().map_or_else(|| vec![(0..self.queues.len(), true)], Rotation::order);
        for (queues, may_retry) in groups {
            let mut first_waiting = None;
            for at in queues {
                let queue = &self.queues[at];
                let has_work = queue.has_new_work() || (may_retry && !queue.is_finished(patience_us(job), view.now));
                let is_usable = |node: &NodeId| !reserved.contains(node) && self.workers[node].is_collected;
                if !has_work || queue.is_waiting(view.now) || !queue.replicas.iter().all(is_usable) {
                    continue;
                }
                if queue.replicas.iter().any(|node| busy.contains(node)) {
                    first_waiting = first_waiting.or(Some(at));
                } else if let Some(call) = self.start_batch(view, job, at, may_retry) {
                    busy.extend(&self.queues[at].replicas);
                    calls.push(call);
                }
            }
            if let Some(at) = first_waiting {
                reserved.extend(&self.queues[at].replicas);
            }
        }
    }

    fn start_batch(&mut self, view: &View, job: &RepairJob, at: usize, may_retry: bool) -> Option<(NodeId, Request)> {
        let unchecked = self.checked.unchecked(view.state, job, self.queues[at].keyspace);
        let batch = self.queues[at].take(&unchecked, may_retry)?;
        let node = self.choose_worker(view, &self.queues[at].replicas)?;

        self.batches += 1;
        if let Some(rotation) = &mut self.rotation {
            rotation.on_start(at, view.now);
        }

        let placements = placements_of(view, &batch.vnodes);
        let pending = Pending { since: view.now, batch: Some((at, batch.vnodes.clone())), placements };
        self.workers.entry(node).or_default().pending = Some(pending);
        Some((node, Request::Audit { driver: view.own, batch }))
    }

    /// Takes turns among the replicas in the driver's region, so that the job's own calls stay off the WAN.
    fn choose_worker(&self, view: &View, replicas: &[NodeId]) -> Option<NodeId> {
        let region = |node: NodeId| view.state.ring().region_of(node);
        let near: Vec<NodeId> = replicas.iter().copied().filter(|node| region(*node) == region(view.own)).collect();
        let candidates = if near.is_empty() { replicas } else { &near[..] };
        candidates.get(self.batches % candidates.len().max(1)).copied()
    }

    pub(super) fn is_awaited(&self, node: NodeId) -> bool {
        self.workers.get(&node).is_some_and(|worker| worker.pending.is_some())
    }

    pub(super) fn on_answer(&mut self, view: &View, job: &RepairJob, node: NodeId, answer: Result<Answer, String>) {
        let Some(worker) = self.workers.get_mut(&node) else { return };
        let Some(pending) = worker.pending.take() else { return };

        let (gaps, default_reason) = match answer {
            Ok(Answer::Audited { mut ledger, gaps }) => {
                ledger.follow(view.state.ring());
                if !ledger.covers(&worker.ledger) {
                    // The worker has lost results that the queues no longer list.
                    self.planned_for = None;
                }
                self.checked.add(&ledger);
                (worker.ledger, worker.is_collected, worker.trouble) = (ledger, true, None);
                (gaps, "the replicas changed during the comparison".to_owned())
            }
            other => {
                let reason = other.err().unwrap_or_else(|| format!("node {} sent an unexpected answer", node.0));
                worker.is_collected = false;
                if pending.batch.is_none() {
                    worker.fail(reason.clone(), view.now);
                    worker.not_before = view.now.plus_us(SECOND_US);
                }
                (Vec::new(), reason)
            }
        };

        let Some((at, batch)) = pending.batch else { return };
        let mut failed = VnodeSet::default();
        for (_, vnodes) in self.checked.unchecked(view.state, job, self.queues[at].keyspace) {
            failed.add(&vnodes.intersection(&batch));
        }

        let queue = &mut self.queues[at];
        let mut to_retry = VnodeSet::default();
        for vnode in failed.iter() {
            let gap = gaps.iter().filter(|gap| gap.vnodes.contains(vnode)).min_by_key(|gap| gap.is_final);
            queue.reasons.insert(vnode, gap.map_or(&default_reason, |gap| &gap.reason).clone());
            if gap.is_none_or(|gap| !gap.is_final) {
                to_retry.insert(vnode);
            }
        }
        queue.on_batch(&batch, to_retry, (pending.since, view.now), patience_us(job));
    }

    /// The trouble that has kept a queue from running for the longest time.
    fn trouble(&self, queue: &Queue) -> Option<&(Instant, String)> {
        queue.replicas.iter().filter_map(|node| self.workers[node].trouble.as_ref()).min_by_key(|(since, _)| *since)
    }

    /// Whether all work is done or given up.
    pub(super) fn is_finished(&self, view: &View, job: &RepairJob) -> bool {
        if self.planned_for.is_none() || !self.running().is_empty() {
            return false;
        }

        let absent = self.absent(view, job);
        let is_settled =
            |queue: &Queue| queue.is_finished(patience_us(job), view.now) || obstacle(&absent, queue).is_some();
        match &self.rotation {
            Some(rotation) => rotation.is_finished(&self.queues, &absent, is_settled),
            None => self.queues.iter().all(is_settled),
        }
    }

    /// The nodes that are running a batch.
    pub(super) fn workers(&self) -> Vec<NodeId> {
        let is_busy = |worker: &Worker| worker.pending.as_ref().is_some_and(|pending| pending.batch.is_some());
        self.workers.iter().filter(|(_, worker)| is_busy(worker)).map(|(node, _)| *node).collect()
    }

    /// The vnodes that a nightly full audit has tried and proven.
    pub(super) fn coverage(&self, view: &View, job: &RepairJob) -> Option<AuditCoverage> {
        let rotation = self.rotation.as_ref().filter(|_| view.state.is_part_of_cycle(job))?;
        let untried = rotation.untried(&self.checked.incomplete(view.state, job));
        let tables = self.checked.all_unchecked(view.state, job).into_iter();
        let tables = tables.map(|(table, unchecked)| (table, move |vnode: Vnode| !unchecked.contains(vnode)));
        Some(AuditCoverage::new(view.state, |vnode| !untried.contains(vnode), tables))
    }

    /// The amount of data that the finished batches have read.
    pub(super) fn extent(&self, view: &View) -> RepairExtent {
        let mut sum = ExtentSum::default();
        for worker in self.workers.values() {
            sum.add(&worker.ledger.extent);
        }
        sum.bounded(view.state)
    }

    /// The vnodes of one keyspace's queues that have failed or cannot run, by their reason.
    fn reasons(&self, queues: &[&Queue]) -> BTreeMap<String, VnodeSet> {
        let mut reasons: BTreeMap<String, VnodeSet> = BTreeMap::new();
        for queue in queues {
            match self.trouble(queue) {
                Some((_, reason)) => reasons.entry(reason.clone()).or_default().add(&queue.vnodes),
                None => {
                    for (vnode, why) in &queue.reasons {
                        reasons.entry(why.clone()).or_default().insert(*vnode);
                    }
                }
            }
        }
        reasons
    }

    pub(super) fn tally(&self, view: &View, job: &RepairJob) -> Tally {
        let ledgers = || self.workers.values().map(|worker| &worker.ledger);
        let mut counts: BTreeMap<TableId, RepairCounts> = BTreeMap::new();
        for (table, (_, part)) in ledgers().flat_map(|ledger| &ledger.tables) {
            counts.entry(*table).or_default().add(*part);
        }

        let mut queues: BTreeMap<KeyspaceId, Vec<&Queue>> = BTreeMap::new();
        for queue in &self.queues {
            queues.entry(queue.keyspace).or_default().push(queue);
        }
        let deferred = match &self.rotation {
            Some(rotation) => rotation.deferred(view.state, &self.checked.incomplete(view.state, job)),
            None => Ok(VnodeSet::default()),
        };

        let mut tally = Tally::default();
        let absent = self.absent(view, job);
        for (keyspace, _) in plan::keyspaces(view.state, job) {
            let queues = queues.remove(&keyspace.id).unwrap_or_default();
            let mut reasons = self.reasons(&queues);
            if let Err(reason) = deferred {
                reasons.insert(reason.to_owned(), plan::all_vnodes(view.state));
            }

            // The vnodes of an absent replica are a failure, whether or not the window would have reached them.
            let mut deferred = deferred.clone().unwrap_or_default();
            for queue in queues.iter().filter(|queue| obstacle(&absent, queue).is_some()) {
                deferred.remove(&queue.vnodes);
            }

            let with_counts = |(table, unchecked): (TableId, VnodeSet)| {
                (table, unchecked.without(&deferred), counts.get(&table).copied().unwrap_or_default())
            };
            let tables: Vec<_> =
                self.checked.unchecked(view.state, job, keyspace.id).into_iter().map(with_counts).collect();
            tally.add_keyspace(view.state, keyspace, &tables, reasons);
            tally.defer(tables.len(), &deferred);
        }

        let summary = &mut tally.summary;
        for ledger in ledgers() {
            summary.streamed_bytes = summary.streamed_bytes.saturating_add(ledger.streamed_bytes);
            for (link, bytes) in &ledger.links {
                let sum = summary.links.entry(link.clone()).or_default();
                *sum = sum.saturating_add(*bytes);
            }
        }
        tally
    }
}
