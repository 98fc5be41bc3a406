//! Keeps six hours of samples of this node's load, in memory.
//!
//! Each node also sends its samples to one other node, its *keeper*. The keeper answers for it while it is down, and
//! returns the samples after a restart. Nothing is written to the disk, which may be the thing that is failing.

mod series;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use trefoil_meta::ring::Ring;
use trefoil_model::NodeId;
use trefoil_proto::v1;

use crate::clock;
use crate::cluster::Cluster;
use crate::metrics::disk::{DISK_READS, LOG_SYNCS};
use crate::metrics::tables::TABLES;
use series::Series;
pub(crate) use series::{INTERVAL_S, SPAN_S, add};

const INTERVAL_US: i64 = INTERVAL_S as i64 * 1_000_000;

/// The most other nodes whose samples are kept. A node becomes the keeper of more than one when others are down.
const COPIES_MAX: usize = 4;

const COPY_TIMEOUT: Duration = Duration::from_secs(2);

/// The samples that a node holds.
pub(crate) struct History {
    cluster: Arc<Cluster>,
    own: Mutex<Series>,
    copies: Mutex<BTreeMap<u32, Series>>,
}

impl History {
    pub(crate) fn new(cluster: Arc<Cluster>) -> History {
        History { cluster, own: Mutex::default(), copies: Mutex::default() }
    }

    /// Takes samples until the future is dropped. `activity` returns the node's counters since its start.
    pub(crate) async fn run(self: Arc<Self>, activity: impl Fn() -> v1::NodeActivity) {
        let mut before = activity();
        let mut keeper = None;
        loop {
            // All nodes sample at the same times, so that their samples add up.
            let now_us = clock::wall_us();
            let end_us = (now_us + INTERVAL_US * 3 / 2).div_euclid(INTERVAL_US) * INTERVAL_US;
            tokio::time::sleep(Duration::from_micros(end_us.abs_diff(now_us))).await;

            let now = activity();
            let sample = self.sample(end_us - INTERVAL_US, &before, &now);
            before = now;
            self.own.lock().append(vec![sample.clone()]);
            let state = self.cluster.state();
            TABLES.rotate(clock::now(), |table| state.schema().table(table).is_some());

            let chosen = keeper_of(state.ring(), self.cluster.node(), &self.cluster.shared.peers.alive());
            let latest = (chosen == keeper).then_some(sample);
            keeper = match chosen {
                Some(node) => self.send_copy(node, latest).await.then_some(node),
                None => None,
            };
        }
    }

    fn sample(&self, at_us: i64, before: &v1::NodeActivity, now: &v1::NodeActivity) -> v1::HistorySample {
        let replica = &self.cluster.shared.replica;
        let hints = self.cluster.shared.hints.status();
        let grown = |counter: fn(&v1::NodeActivity) -> u64| counter(now).saturating_sub(counter(before));
        let latencies = now.latency_counts.iter().zip(&before.latency_counts);
        let mut log_syncs = LOG_SYNCS.take();
        log_syncs.max_us = log_syncs.max_us.max(replica.sync_waited().as_micros() as u64);

        v1::HistorySample {
            at_us,
            duration_us: grown(|it| it.uptime_us),
            cpu_us: grown(|it| it.cpu_us),
            reads: grown(|it| it.reads),
            writes: grown(|it| it.writes),
            errors: grown(|it| it.errors),
            latency_counts: latencies.map(|(now, before)| now.saturating_sub(*before)).collect(),
            cache_hits: grown(|it| it.cache_hits),
            cache_misses: grown(|it| it.cache_misses),
            log_syncs: Some(log_syncs),
            disk_reads: Some(DISK_READS.take()),
            read_queue: replica.queued_reads() as u64,
            log_queue: replica.queued_writes() as u64,
            compaction_backlog_bytes: now.compaction_backlog_bytes,
            hint_bytes: hints.values().map(|target| target.pending_bytes).sum(),
            resident_bytes: now.resident_bytes,
        }
    }

    /// Sends `latest`, or else all samples. Returns whether the keeper has all of them now.
    async fn send_copy(&self, keeper: NodeId, latest: Option<v1::HistorySample>) -> bool {
        let copy = self.own.lock().to_copy(self.cluster.node().0, latest);
        let question = v1::NodeQuestion { history_copy: Some(copy), ..v1::NodeQuestion::default() };
        let answer = self.cluster.ask::<v1::HistoryCopied>(keeper, &question, COPY_TIMEOUT).await;
        answer.is_ok_and(|copied| self.own.lock().on_copied(copied))
    }

    /// Keeps the samples of another node.
    pub(crate) fn keep_copy(&self, copy: v1::HistoryCopy) -> v1::HistoryCopied {
        let (v1::HistorySeries { node, samples }, mut copies) = (copy.series.unwrap_or_default(), self.copies.lock());
        if !copies.contains_key(&node) && copies.len() >= COPIES_MAX {
            let stalest = copies.iter().min_by_key(|(_, series)| series.newest_us()).map(|(node, _)| *node);
            copies.retain(|node, _| Some(*node) != stalest);
        }
        copies.entry(node).or_default().on_copy(samples, copy.oldest_us)
    }

    /// The samples that this node holds of the requested nodes.
    pub(crate) fn held(&self, call: &v1::HistoryCall) -> v1::HeldHistory {
        let own_id = self.cluster.node().0;
        let own = self.own.lock();
        let copies = self.copies.lock();
        let all = std::iter::once((own_id, &*own)).chain(copies.iter().map(|(node, series)| (*node, series)));
        let series = all
            .filter(|(node, _)| call.nodes.contains(node))
            .map(|(node, series)| v1::HistorySeries { node, samples: series.in_steps(call.from_us, call.step_s) });
        v1::HeldHistory { series: series.collect() }
    }
}

/// The next live member of the node's region, in an order that alternates between the zones.
fn keeper_of(ring: &Ring, own: NodeId, alive: &BTreeSet<NodeId>) -> Option<NodeId> {
    let region = &ring.node(own)?.zone.region;
    let mut ranks = BTreeMap::<&str, usize>::new();
    let mut order = Vec::new();
    for node in ring.members().filter(|node| node.zone.region == *region) {
        let rank = ranks.entry(&node.zone.name).or_default();
        *rank += 1;
        order.push((*rank, &node.zone.name, node.id));
    }

    order.sort_unstable();
    let at = order.iter().position(|(_, _, id)| *id == own)?;
    order[at + 1..].iter().chain(&order[..at]).map(|(_, _, id)| *id).find(|id| alive.contains(id))
}
