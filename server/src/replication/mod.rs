//! Replication state: which mutations each replica holds, this node's closed timestamp, and the watermarks that follow.
//!
//! ```text
//!   store: new mutation IDs ─► Exchange ─► a report to each peer, once a second
//!   reports of peers ────────►    ├─► reconciled watermark ─► manifest ─► purge watermark ─► compaction    save
//!                                 └─► missing mutations and lost vnodes                           transfer, losses
//!   at start: the peers' record of this node shows whether its data directory is current                handshake
//! ```
//!
//! The protocol is [`trefoil_storage::received::exchange`], and `jobs::catch_up` drives it. The log thread and the
//! lanes consult this state directly, but only for records at or below the closed timestamp.
//!
//! **Invariant:** a closed timestamp is published first, then the store is asked for writes still in flight, and only
//! then are the sets of mutation IDs read for a report.

mod fetch_failures;
pub(crate) mod handshake;
mod heard;
mod intake;
mod losses;
mod ownership;
mod pacer;
mod purge_stalls;
mod region_lag;
pub(crate) mod rollback_loss;
mod save;
mod status;
pub(crate) mod stream_resets;
mod streaming;
mod suspensions;
#[cfg(test)]
mod tests;
mod throttle;
mod transfer;
pub mod wanted;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Semaphore;
use trefoil_cluster::repair::{Losses, Merges};
use trefoil_meta::metadata::{ClusterState, Epoch};
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{Identity, Instant, NodeId, ReadCommand, Stamp};
use trefoil_storage::received::Slice;
use trefoil_storage::received::exchange::{Exchange, RegionLag, SliceStatus, Taken, Whereabouts};
use trefoil_storage::received::lagged::LaggedWatermarks;
use trefoil_storage::received::report::Report;
use trefoil_storage::store::Store;

use crate::clock;
use crate::peers::{ITEM_BYTES_MAX, LinkCompression};
use crate::replica::{Arrivals, Judgement};
use crate::runtime::erased::spawn_blocking;

pub use heard::HeardClocks;
pub use intake::Intake;
pub(crate) use intake::IntakeError;
use pacer::Pacer;
pub use status::{Other, Summary, age_s};
use streaming::Streaming;
use throttle::Throttle;
pub(crate) use transfer::{ANSWER_BYTES_MAX, MetadataBehind, wait_for_epoch};

/// The maximum bytes of vnode entries in one report. It leaves room in the message for the rest of the report.
const REPORT_SLICES_BYTES_MAX: usize = ITEM_BYTES_MAX - (1 << 10);

/// The number of keyspace vnodes whose status is computed while the exchange stays locked. The log thread may need that
/// lock.
const STATUS_BATCH_VNODES: usize = 512;

/// The maximum number of change pulls that a node reads at once, each on a blocking thread.
const PULLS_MAX: usize = 8;

/// The settings of replication reports, watermarks and catch-up.
#[derive(Debug, Clone)]
pub struct ReplicationSettings {
    /// The interval between two reports.
    pub report: Duration,
    /// How far a node's closed timestamp lags behind its clock.
    pub closed_behind: Duration,
    /// How long a reconciled watermark must have been in the manifest before tombstones up to it may be purged.
    pub purge_after: Duration,
    /// The rate limit of fetching from other replicas, in bytes per second.
    pub fetch_bytes_per_s: u64,
    /// The behavior of a starting node while no other node answers.
    pub without_others: WithoutOthers,
    /// Which links are compressed.
    pub link_compression: LinkCompression,
}

/// The behaviour of a starting node while no other node answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WithoutOthers {
    /// The node waits, because only a peer can confirm that its data directory holds all that it has reported.
    Wait,
    /// The node starts, because an operator has declared that no other node is left.
    Start,
}

impl Default for ReplicationSettings {
    fn default() -> ReplicationSettings {
        ReplicationSettings {
            report: Duration::from_secs(1),
            closed_behind: Duration::from_secs(60),
            purge_after: Duration::from_secs(600),
            fetch_bytes_per_s: 16 << 20,
            without_others: WithoutOthers::Wait,
            link_compression: LinkCompression::default(),
        }
    }
}

/// Counters of replication events since the start, for metrics.
#[derive(Debug, Default)]
pub struct Counts {
    /// Reports sent.
    pub reports: AtomicU64,
    /// The total size of those reports, in bytes.
    pub report_bytes: AtomicU64,
    /// Keyspace vnodes listed in those reports.
    pub slices_reported: AtomicU64,
    /// Records that were refused because they came too late.
    pub too_late: AtomicU64,
    /// Records that were fetched from another replica's log.
    pub fetched: AtomicU64,
    /// Bytes that were read to compare data with another replica.
    pub compared_bytes: AtomicU64,
    /// Vnodes whose data was made equal to another replica's, and which then adopted its set of mutation IDs.
    pub adopted: AtomicU64,
    /// Keyspace vnodes that had lost data on this node, and were rebuilt from other replicas.
    pub rebuilt: AtomicU64,
}

/// A node's replication state: which mutations it and its peers hold, and its closed timestamp.
pub struct Replication {
    pub(crate) identity: Identity,
    pub(crate) store: Arc<Store>,
    pub(crate) settings: ReplicationSettings,
    pub(crate) exchange: Mutex<Exchange>,
    /// A copy of [`Exchange::published`] that can be read without the lock.
    published: AtomicI64,
    known: Mutex<LaggedWatermarks>,
    /// Locked before `exchange`.
    region_lag: Mutex<RegionLag>,
    /// When each peer's last report came.
    heard: Mutex<BTreeMap<NodeId, Instant>>,
    /// The newest unprocessed report of each peer.
    reports: Mutex<BTreeMap<NodeId, Bytes>>,
    heard_clocks: Arc<HeardClocks>,
    /// The keyspace vnodes whose reads are refused: they still lack mutations that peers had at this node's start, or
    /// they have lost data.
    withheld: ArcSwap<BTreeSet<Slice>>,
    /// The epoch of the latest state whose duties were applied. It is locked while a vnode enters or leaves service,
    /// and before `exchange`.
    pub(crate) followed: Mutex<Option<Epoch>>,
    /// The keyspace vnodes that this node holds as a learner, filled or not. They count for no consistency level.
    learning: ArcSwap<BTreeSet<Slice>>,
    pub(crate) losses: Mutex<Losses>,
    /// Why a restore that this node drives cannot fill its replicas.
    pub(crate) stalled_restore: Mutex<Option<String>>,
    /// Why this node's load of an instant restore makes no progress.
    pub(crate) stalled_load: Mutex<Option<String>>,
    /// Locked before `exchange`.
    pub(crate) merges: Mutex<Merges>,
    pub(crate) purge_stalls: Mutex<purge_stalls::PurgeStalls>,
    pub(crate) fetch_failures: Mutex<fetch_failures::FetchFailures>,
    pub(crate) counts: Counts,
    pub(crate) pacer: Pacer,
    pub(crate) throttle: Throttle,
    /// Limits the memory and the concurrent reads for the tables of instant restores, whose pages may wait for a
    /// bucket.
    bucket_throttle: Throttle,
    streaming: OnceLock<Streaming>,
    /// Limits the concurrent change pulls.
    pub(crate) pulls: Arc<Semaphore>,
    /// The number of answers with records or pages from other regions. Neighbours wait for this node while the count
    /// rises.
    pub(crate) imports: AtomicU64,
    wanted_suspensions: suspensions::WantedSuspensions,
}

impl Replication {
    /// Builds the state for the run `incarnation` from the store. `closed` is an upper bound of the closed timestamps
    /// of earlier runs.
    pub fn new(
        identity: Identity,
        incarnation: u64,
        closed: Stamp,
        store: Arc<Store>,
        heard_clocks: Arc<HeardClocks>,
        settings: ReplicationSettings,
    ) -> Replication {
        let purge_after_us = u64::try_from(settings.purge_after.as_micros()).unwrap_or(u64::MAX);
        let mut exchange = Exchange::new(identity.node, incarnation, closed, purge_after_us)
            .in_parts_of(REPORT_SLICES_BYTES_MAX)
            .awaiting_stable();

        let mut reconciled = store.saved_reconciled();
        let purged = store.saved_purged_through();
        let known = Mutex::new(LaggedWatermarks::new(&reconciled));
        for (slice, purged) in purged.iter() {
            known.lock().include_purged(*slice, *purged);
        }

        let now = clock::now();
        let mut sets: BTreeMap<Slice, _> = store.replication_state().take_grown().into_iter().collect();
        sets.extend(store.received().into_iter().filter(|(slice, _)| !sets.contains_key(slice)).collect::<Vec<_>>());
        for slice in reconciled.keys() {
            sets.entry(*slice).or_default();
        }

        for (slice, set) in sets {
            let purged = purged.get(&slice).copied().unwrap_or_default();
            exchange.restore(slice, set, reconciled.remove(&slice).unwrap_or_default(), purged, now);
        }
        for slice in store.withdrawn().keys() {
            exchange.withdraw(*slice, now);
        }

        let published = exchange.published();
        store.close_through(published);
        let published = AtomicI64::new(published.0);
        let exchange = Mutex::new(exchange);

        Replication {
            identity,
            store,
            throttle: Throttle::new(settings.fetch_bytes_per_s),
            bucket_throttle: Throttle::new(settings.fetch_bytes_per_s),
            streaming: OnceLock::new(),
            pulls: Arc::new(Semaphore::new(PULLS_MAX)),
            imports: AtomicU64::new(0),
            settings,
            exchange,
            published,
            known,
            region_lag: Mutex::default(),
            heard: Mutex::default(),
            reports: Mutex::default(),
            heard_clocks,
            withheld: ArcSwap::default(),
            followed: Mutex::default(),
            learning: ArcSwap::default(),
            losses: Mutex::default(),
            stalled_restore: Mutex::default(),
            stalled_load: Mutex::default(),
            merges: Mutex::default(),
            purge_stalls: Mutex::default(),
            counts: Counts::default(),
            pacer: Pacer::default(),
            fetch_failures: Mutex::default(),
            wanted_suspensions: suspensions::WantedSuspensions::default(),
        }
    }

    /// The counters of replication events since the start.
    pub fn counts(&self) -> &Counts {
        &self.counts
    }

    /// The HLC timestamp up to which every replica of the keyspace vnode held all mutations, before any read now in
    /// flight began. Data that is written back to replicas carries this timestamp.
    pub fn known_through(&self, slice: Slice) -> Stamp {
        self.known.lock().through(slice)
    }

    /// The status of every keyspace vnode of this node.
    pub fn status(&self) -> Vec<SliceStatus> {
        let mut all: Vec<SliceStatus> = Vec::new();
        loop {
            let before = all.len();
            let after = all.last().map(|status| status.slice);
            let exchange = self.exchange.lock();
            all.extend(exchange.status_after(after).take(STATUS_BATCH_VNODES));
            MutexGuard::unlock_fair(exchange);
            if all.len() < before + STATUS_BATCH_VNODES {
                return all;
            }
        }
    }

    /// Handles a report from a peer, received over a connection that has proved the peer to be `from`. Of the reports
    /// that wait, only the newest is processed, because it repeats everything that this node has not confirmed
    /// receiving.
    pub async fn on_report(&self, from: NodeId, report: Bytes) {
        let earlier = self.reports.lock().insert(from, report);
        if earlier.is_none() {
            let newest = || self.reports.lock().remove(&from);
            self.pacer
                .run(|| {
                    if let Some(report) = newest() {
                        self.take_in(from, report);
                    }
                })
                .await;
        }
    }

    fn take_in(&self, from: NodeId, report: Bytes) {
        match Report::decode(report) {
            Ok(report) => {
                let number = report.number;
                self.heard.lock().insert(from, clock::now());
                if self.exchange.lock().on_report(from, report, clock::now()) == Taken::Gap {
                    tracing::debug!(
                        peer = from.0,
                        ?number,
                        "an incremental replication report refers to a report that was not received"
                    );
                }
            }
            Err(error) => tracing::error!(peer = from.0, %error, "cannot decode a replication report"),
        }
    }

    /// Forgets the state of dropped keyspaces, which peers may still report for a while. Peers may also report
    /// keyspaces that this node does not know yet, and the state of those is kept.
    pub(crate) fn forget_dropped(&self, state: &ClusterState) {
        let is_dropped = |slice: &Slice| state.schema().is_keyspace_dropped(slice.0);
        let mut exchange = self.exchange.lock();
        let gone: Vec<Slice> = exchange.slices().filter(is_dropped).collect();
        for slice in gone {
            exchange.remove(slice);
        }
        drop(exchange);

        self.known.lock().forget(is_dropped);
    }

    /// Whether this replica counts for the keyspace vnode: it has lost none of its data, or has been rebuilt.
    pub fn is_whole(&self, slice: Slice) -> bool {
        !self.withheld.load().contains(&slice) || self.exchange.lock().is_whole(slice)
    }

    /// Whether these keyspace vnodes have received the mutations that they were waiting for, including any that arrived
    /// since the last report. It is called for every read of them, so it does nothing else until they have.
    fn has_caught_up(&self, slices: &[Slice]) -> bool {
        let sets: Vec<_> = slices.iter().map(|slice| (*slice, self.store.received_of(*slice))).collect();
        let mut exchange = self.exchange.lock();
        if !sets.iter().all(|(slice, set)| exchange.would_answer(*slice, set)) {
            return false;
        }

        let now = clock::now();
        for (slice, set) in &sets {
            exchange.own_changed(*slice, set, now);
        }
        drop(exchange);

        self.refresh_withheld();
        true
    }

    /// Where a record that `node` has missed can be found.
    pub fn whereabouts(&self, record: &CheckedRecord, node: NodeId) -> Whereabouts {
        let Some((slice, name)) = record.name(self.identity.vnode_bits) else { return Whereabouts::Nowhere };
        let whereabouts = self.exchange.lock().whereabouts(slice, name, node);
        // A mutation that has arrived since the last report is not in the exchange yet, and goes into the next report.
        match whereabouts {
            Whereabouts::Nowhere if self.store.has_name(slice, name) => Whereabouts::Elsewhere,
            _ => whereabouts,
        }
    }

    /// Updates the set of withheld vnodes that reads consult.
    fn refresh_withheld(&self) {
        // Locked until the end, so that concurrent callers cannot store an older set over a newer one.
        let exchange = self.exchange.lock();
        let withheld: BTreeSet<Slice> = exchange.withheld().into_iter().collect();
        if **self.withheld.load() != withheld {
            self.withheld.store(Arc::new(withheld));
        }
    }

    /// Publishes the exchange's closed timestamp to the store and to the log writers.
    fn publish_closed_timestamp(&self) {
        let published = self.exchange.lock().published();
        self.store.close_through(published);
        self.published.store(published.0, Ordering::Relaxed);
    }

    /// Raises the closed timestamp ahead of its usual lag; the next round reports it. The caller has made `through`
    /// durable, and the node's clock is past it.
    pub(crate) fn close_early(&self, through: Stamp) {
        self.exchange.lock().publish(through);
        self.publish_closed_timestamp();
    }

    /// Raises the closed timestamp up to `closable`, and updates the exchange with the store's new mutation IDs. The
    /// next reports carry both.
    pub(crate) fn close(&self, closable: Stamp) {
        let published = self.exchange.lock().publish(closable);
        self.published.store(published.0, Ordering::Relaxed);

        // The exchange is locked first, so that no old mutation is accepted and no placement version changes between
        // reading the store and using the result.
        let mut exchange = self.exchange.lock();
        let closed = self.store.close_through(published);
        let now = clock::now();
        for (slice, set) in &self.store.replication_state().take_grown() {
            exchange.own_changed(*slice, set, now);
        }
        exchange.close(closed);
        drop(exchange);

        self.refresh_withheld();
    }
}

impl Arrivals for Replication {
    fn published(&self) -> Stamp {
        Stamp(self.published.load(Ordering::Relaxed))
    }

    fn takes(&self, record: &CheckedRecord) -> bool {
        let is_named = matches!(record.kind(), RecordKind::Named(_));
        let slice = || (record.keyspace(), self.identity.vnode_bits.vnode(record.token()));
        !is_named || self.withheld.load().is_empty() || self.is_whole(slice())
    }

    fn withholds(&self, command: &ReadCommand) -> bool {
        let withheld = self.withheld.load();
        let asked = if withheld.is_empty() { None } else { self.store.asked(command) };
        let Some((keyspace, first, last)) = asked else { return false };

        // Vnodes that await a rebuild cannot catch up within a request. The store itself refuses their reads.
        let withdrawn = self.store.withdrawn();
        let slices = withheld.range((keyspace, first)..=(keyspace, last));
        let behind: Vec<Slice> = slices.filter(|slice| !withdrawn.contains_key(slice)).copied().collect();
        !behind.is_empty() && !self.has_caught_up(&behind)
    }

    fn judge(&self, record: &CheckedRecord) -> Judgement {
        let slice = (record.keyspace(), self.identity.vnode_bits.vnode(record.token()));
        let arrival = || self.exchange.lock().judge(slice, record.kind(), record.stamp());
        let judgement = Judgement::of_old(record, slice, &self.store, arrival);
        if judgement == Judgement::TooLate {
            self.counts.too_late.fetch_add(1, Ordering::Relaxed);
        }
        judgement
    }
}

/// Runs `work`, which may wait for a lock or the disk, on a blocking thread. Returns `None` if it panicked.
pub(crate) async fn off_runtime<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    match spawn_blocking(work).await {
        Ok(done) => Some(done),
        Err(error) => {
            tracing::error!(%error, "a replication task was aborted");
            None
        }
    }
}
