//! The store's interface for replication: closed timestamps, received sets, and the copying of vnodes.
//!
//! ```text
//!   begin(lowest) ─► reject late records ─► append ─► sync, insert ─► reportable        the writing thread
//!   close(c) ─► sets that have grown ─► report                                          once a second
//! ```
//!
//! **Invariant (closed timestamp):** once [`Store::close_through`] has returned s, sets taken afterwards contain every
//! mutation ID with an HLC timestamp up to s that this node will ever have, except those already reported by another
//! replica. The writer announces what it is about to log and then reads the closed timestamp; the closing thread
//! publishes the closed timestamp and then reads that announcement. Both use one lock, so at least one sees the other.
//!
//! - `mutation_ids` tracks the IDs that this replica has and may report.
//! - `log` retains and reads the commit log for other replicas and for the archive. `archive` lists SSTables to upload.
//! - `ownership` records which vnodes this store holds, and `withdraw` takes lost ones out of service and clears them.
//! - `stream` and `missed` send a vnode's data to another replica, and `refill` receives it.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::{Mutex, MutexGuard};
use trefoil_model::{Error, MutationId, Result, Stamp, Timestamp};

use super::Store;
use super::manifest::Manifest;
use super::manifest::change::Change;
use super::manifest::invariants::assert_sets_grow;
use super::tables::memory::Memory;
use super::write::LogWriter;
use crate::received::reported_state::{IncarnationWatermarks, Reconciled, ReportedState};
use crate::received::{ReceivedSet, Slice};
use missed::NO_FLOOR;

mod archive;
pub(super) mod log;
pub(super) mod missed;
pub(super) mod mutation_ids;
pub(super) mod ownership;
pub(super) mod refill;
pub(super) mod stream;
pub(super) mod withdraw;

/// The number of keyspace vnodes whose new IDs are merged into the sets before the lock is yielded to the log writer.
/// That takes some tens of microseconds.
const MERGE_BATCH_VNODES: usize = 64;

/// Keeps the received sets and the reconciled watermarks in step with the manifest.
pub struct ReplicationState<'a> {
    memory: &'a Memory,
    manifest: &'a Mutex<Manifest>,
    log_writer: LogWriter<'a>,
}

impl Store {
    /// Borrows the store as a [`ReplicationState`].
    pub fn replication_state(&self) -> ReplicationState<'_> {
        ReplicationState { memory: &self.memory, manifest: &self.manifest, log_writer: self.log_writer() }
    }

    /// Announces that records are about to be logged, the lowest of whose HLC timestamps is `lowest`, and returns the
    /// closed timestamp. The caller must check the records at or before that timestamp ([`Store::has_name`]). The
    /// appending thread must call this before each [`Store::append`].
    pub fn begin_append(&self, lowest: Stamp) -> Stamp {
        self.memory.mutation_ids.lock().begin(lowest)
    }

    /// Cancels the last announced append. Call it only if the append was not attempted.
    pub fn cancel_append(&self) {
        self.memory.mutation_ids.lock().cancel();
    }

    /// Advances the closed timestamp: no mutation with an ID and an HLC timestamp at or before `through` will be
    /// logged, unless another replica has reported its ID. Returns the HLC timestamp up to which sets taken from here
    /// on are complete, which is below all records that are still being logged.
    pub fn close_through(&self, through: Stamp) -> Stamp {
        self.memory.mutation_ids.lock().close(through)
    }

    /// The closed timestamp.
    pub fn closed_through(&self) -> Stamp {
        self.memory.mutation_ids.lock().closed_through()
    }

    /// Whether the record with this mutation ID is synced and inserted here.
    pub fn has_name(&self, slice: Slice, name: MutationId) -> bool {
        self.memory.mutation_ids.lock().has(slice, name)
    }

    /// The mutation IDs of one keyspace vnode whose records are synced and inserted.
    pub fn received_of(&self, slice: Slice) -> ReceivedSet {
        self.memory.mutation_ids.lock().of(slice)
    }

    /// Adds mutation IDs whose data arrived without them. All that data must already be in the log or in SSTables. The
    /// log is synced, and the IDs are saved in one manifest edit, because no log record carries them.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the vnode has moved or awaits a rebuild. Its data will be removed, including the data of
    /// these IDs.
    pub fn adopt(&self, slice: Slice, names: &ReceivedSet) -> Result<()> {
        self.replication_state().adopt_from_floor(slice, names, NO_FLOOR)
    }

    /// The reconciled watermarks that are saved in the manifest.
    pub fn saved_reconciled(&self) -> BTreeMap<Slice, Reconciled> {
        self.manifest.lock().state().reconciled.clone()
    }

    /// The purge watermarks that are saved in the manifest.
    pub fn saved_purged_through(&self) -> BTreeMap<Slice, Stamp> {
        self.manifest.lock().state().purged_through.clone()
    }
}

impl ReplicationState<'_> {
    /// Like `adopt`, where the mutations that are new here have no write timestamp below `floor`.
    pub fn adopt_from_floor(&self, slice: Slice, ids: &ReceivedSet, floor: Timestamp) -> Result<()> {
        self.log_writer.sync()?;
        let mut manifest = self.manifest.lock();
        if self.memory.withdrawn.load().contains_key(&slice) || self.memory.marks.load_full().is_foreign(slice) {
            return Err(Error::invalid(
                format!("cannot adopt mutation IDs for vnode {}", slice.1.0),
                "the vnode is being rebuilt or has moved",
            ));
        }

        let mut set = self.memory.mutation_ids.lock().of(slice);
        set.union(ids);
        let changes = vec![Change::Received(slice.0, slice.1, set)];
        assert_sets_grow(manifest.state(), &changes);

        manifest.commit(changes)?;
        self.memory.mutation_ids.lock().adopted(slice, ids, floor);
        Ok(())
    }

    /// The received sets that have grown since the previous call. It is cheap if none has.
    pub fn take_grown(&self) -> Vec<(Slice, ReceivedSet)> {
        let mut ids = self.memory.mutation_ids.lock();
        while ids.merge_fresh(MERGE_BATCH_VNODES) {
            MutexGuard::bump(&mut ids);
        }
        ids.take_grown()
    }

    /// Saves reconciled watermarks durably, and forgets the IDs below their incarnation watermarks. No watermark is
    /// ever lowered.
    pub fn save_reconciled(&self, reconciled: &[(Slice, Reconciled)]) -> Result<()> {
        let mut manifest = self.manifest.lock();
        let known = &manifest.state().reconciled;
        let is_news = |(slice, news): &&(Slice, Reconciled)| {
            known.get(slice).is_none_or(|held| held.through < news.through || !held.watermarks.covers(&news.watermarks))
        };
        let change =
            |((keyspace, vnode), news): &(Slice, Reconciled)| Change::Reconciled(*keyspace, *vnode, news.clone());
        let changes: Vec<_> = reconciled.iter().filter(is_news).map(change).collect();

        if changes.is_empty() {
            return Ok(());
        }
        manifest.commit(changes)?;

        let mut ids = self.memory.mutation_ids.lock();
        for (slice, news) in reconciled {
            ids.forget(*slice, &news.watermarks);
        }
        Ok(())
    }

    /// The keyspace vnodes that got mutation IDs without their records while the closed timestamp was at least
    /// `closed`.
    pub fn adopted_since(&self, closed: Stamp) -> BTreeSet<Slice> {
        let ids = self.memory.mutation_ids.lock();
        ids.adoptions.iter().filter(|(_, (at, _))| *at >= closed).map(|(slice, _)| *slice).collect()
    }

    /// Whether `others` include every mutation ID that the vnode had when it was lost. False after a restart, which
    /// forgets these IDs.
    pub fn is_loss_covered(&self, slice: Slice, others: &ReportedState) -> bool {
        let own = self.memory.mutation_ids.lock().before_loss.get(&slice).cloned();
        own.is_some_and(|own| others.covers(&ReportedState::new(own, IncarnationWatermarks::default())))
    }
}
