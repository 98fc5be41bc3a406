//! One table: its view, and the log positions that its memtables cover.
//!
//! **Invariant:** a memtable switch is exact. Inserting and freezing take the same lock, and inserts happen in log
//! order, so a frozen memtable and its predecessors hold all of the table's records up to one position and none after
//! it (tests `b020_*`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use arc_swap::{ArcSwap, ArcSwapOption, Guard};
use parking_lot::{Mutex, MutexGuard};
use trefoil_model::codec::CheckedRecord;
use trefoil_model::codec::mutation::view::MutationView;
use trefoil_model::{PurgeBy, Result, Stamp, Token, Vnode};

use super::unflushed::{Account, Unflushed};
use super::view::{Frozen, LiveFile, View};
use crate::commitlog::Position;
use crate::memtable::Intent;
use crate::store::compaction::space_goal::SpaceMerges;
use crate::store::compaction::survey::Surveyed;
use crate::store::indexes::Indexes;
use crate::store::memo::Memo;
use crate::store::replication::ownership::ForeignRuns;
use crate::store::{TableSpec, VnodeEstimate, steps};

pub(in crate::store) struct Table {
    spec: ArcSwap<TableSpec>,
    view: ArcSwap<View>,
    /// See `Indexer::set_indexes`.
    pub(in crate::store) indexes: ArcSwapOption<Indexes>,
    /// See `PurgeRules::set_purge_gates`. Changed only with the manifest locked.
    purge_gate: AtomicI64,
    /// See `PurgeRules::set_purge_rules`.
    purges_by_deletion_time: AtomicBool,
    /// The bytes that flushes and compactions have written.
    pub(in crate::store) work: Work,
    pub(in crate::store) surveyed: Surveyed,
    pub(in crate::store) space_merges: SpaceMerges,
    /// See [`crate::store::Store::vnode_estimates`]. Keyed by the version of the files and by the foreign vnodes.
    pub(in crate::store) estimates: Memo<(u64, ForeignRuns), BTreeMap<Vnode, VnodeEstimate>>,
    /// Whether foreign data can be dropped. Keyed by the version of the files, the foreign vnodes, and whether vnodes
    /// are moving.
    pub(in crate::store) needs_cleanup: Memo<(u64, ForeignRuns, bool), bool>,
    /// Held while records are inserted and while the view is changed.
    active: Mutex<Active>,
}

/// The state of the active memtable.
#[derive(Debug, Default)]
struct Active {
    /// The log position before its first record, or `None` while it is empty.
    begin: Option<Position>,
    /// The end of the last record of the table.
    last: Position,
    stamps: (Stamp, Stamp),
    /// Whether the table has been dropped. Further inserts then have no effect.
    is_closed: bool,
    /// The table's entry in the memtable totals. It exists from the first write until the table's data is removed.
    account: Option<Account>,
}

impl Active {
    /// Must follow every change of the memtables, under the same lock.
    fn update_account(&mut self, view: &View) {
        let begin = view.frozen.iter().map(|frozen| frozen.begin).chain(self.begin).min();
        if let Some(account) = &mut self.account {
            account.update(view.memtable_bytes(), begin, !view.frozen.is_empty());
        }
    }
}

/// The bytes that flushes and compactions of a table have written since the start.
#[derive(Debug)]
pub(in crate::store) struct Work {
    flushed: AtomicU64,
    compacted: AtomicU64,
    /// The moving average of the size of a flush.
    flush_bytes: AtomicU64,
}

impl Work {
    /// Creates zeroed counters. Until the first flush, the size of the smallest file serves as the size of a flush.
    fn new(files: &[Arc<LiveFile>]) -> Work {
        let smallest = files.iter().map(|file| file.meta.bytes).min().unwrap_or(0);
        Work { flushed: AtomicU64::new(0), compacted: AtomicU64::new(0), flush_bytes: AtomicU64::new(smallest) }
    }

    pub(in crate::store) fn flushed(&self, bytes: u64) {
        self.flushed.fetch_add(bytes, Ordering::Relaxed);
        // Only one flush runs at a time, so a separate load and store are safe.
        let before = self.flush_bytes.load(Ordering::Relaxed);
        let now = if before == 0 { bytes } else { before - before / 8 + bytes / 8 };
        self.flush_bytes.store(now, Ordering::Relaxed);
    }

    pub(in crate::store) fn compacted(&self, bytes: u64) {
        self.compacted.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(in crate::store) fn flush_bytes(&self) -> u64 {
        self.flush_bytes.load(Ordering::Relaxed)
    }

    /// Bytes written by flushes, and by compactions.
    pub(in crate::store) fn written(&self) -> (u64, u64) {
        (self.flushed.load(Ordering::Relaxed), self.compacted.load(Ordering::Relaxed))
    }
}

/// The location of a record in the commit log.
#[derive(Debug, Clone, Copy)]
pub(in crate::store) struct Span {
    /// A position at or before its first byte.
    pub(in crate::store) begin: Position,
    /// The position after its last byte.
    pub(in crate::store) end: Position,
}

/// Inserts records into the active memtable.
pub(in crate::store) struct Writer<'a> {
    active: MutexGuard<'a, Active>,
    view: Guard<Arc<View>>,
    indexes: &'a ArcSwapOption<Indexes>,
}

impl Drop for Writer<'_> {
    fn drop(&mut self) {
        self.active.update_account(&self.view);
    }
}

impl Writer<'_> {
    /// Inserts a record, in log order. A record that ends at or before the table's last position is skipped, because
    /// replay also meets records that were already flushed.
    pub(in crate::store) fn insert(&mut self, record: &CheckedRecord, span: Span) -> Result<()> {
        if !self.takes(span) {
            return Ok(());
        }
        self.insert_mutation(record.token(), &record.mutation()?, record.stamp(), span)
    }

    /// Whether the table is open, and lacks the record at `span`.
    #[inline]
    pub(in crate::store) fn takes(&self, span: Span) -> bool {
        span.end > self.active.last && !self.active.is_closed
    }

    /// Inserts a mutation on behalf of a record that the table [takes](Writer::takes).
    #[inline]
    pub(in crate::store) fn insert_mutation(
        &mut self,
        token: Token,
        mutation: &MutationView<'_>,
        stamp: Stamp,
        span: Span,
    ) -> Result<()> {
        let active = &mut *self.active;
        let memtable = &self.view.active;
        memtable.insert(token, mutation)?;
        active.last = span.end;
        if memtable.is_empty() {
            return Ok(());
        }

        match active.begin {
            Some(_) => active.stamps = (active.stamps.0.min(stamp), active.stamps.1.max(stamp)),
            None => {
                active.begin = Some(span.begin);
                active.stamps = (stamp, stamp);
                if let Some(indexes) = self.indexes.load_full() {
                    memtable.start_terms(&indexes.definitions);
                }
            }
        }

        memtable.add_terms(token, mutation);
        Ok(())
    }
}

impl Table {
    /// A table whose records up to `flushed` are all in `files`.
    pub(in crate::store) fn new(spec: TableSpec, files: Vec<Arc<LiveFile>>, flushed: Position) -> Table {
        let active = Mutex::new(Active { last: flushed, ..Active::default() });
        let work = Work::new(&files);
        let spec = ArcSwap::from_pointee(spec);
        let view = ArcSwap::from_pointee(View::new(files));
        Table {
            spec,
            view,
            indexes: ArcSwapOption::empty(),
            purge_gate: AtomicI64::new(0),
            purges_by_deletion_time: AtomicBool::new(false),
            work,
            surveyed: Surveyed::default(),
            space_merges: SpaceMerges::default(),
            estimates: Memo::default(),
            needs_cleanup: Memo::default(),
            active,
        }
    }

    pub(in crate::store) fn purge_gate(&self) -> Stamp {
        Stamp(self.purge_gate.load(Ordering::SeqCst))
    }

    pub(in crate::store) fn set_purge_gate(&self, gate: Stamp) {
        self.purge_gate.store(gate.0, Ordering::SeqCst);
    }

    pub(in crate::store) fn purge_by(&self) -> PurgeBy {
        if self.purges_by_deletion_time.load(Ordering::SeqCst) { PurgeBy::DeletionTime } else { PurgeBy::Timestamp }
    }

    pub(in crate::store) fn set_purge_by(&self, rule: PurgeBy) {
        self.purges_by_deletion_time.store(rule == PurgeBy::DeletionTime, Ordering::SeqCst);
    }

    /// The earliest HLC timestamp in the active memtable, unless that is empty.
    pub(in crate::store) fn oldest_active(&self) -> Option<Stamp> {
        let active = self.active.lock();
        active.begin.map(|_| active.stamps.0)
    }

    pub(in crate::store) fn spec(&self) -> Arc<TableSpec> {
        self.spec.load_full()
    }

    pub(super) fn set_spec(&self, spec: TableSpec) {
        self.spec.store(Arc::new(spec));
    }

    pub(in crate::store) fn view(&self) -> Arc<View> {
        steps::count(1);
        self.view.load_full()
    }

    /// The view, and the highest HLC timestamp of the records in its memtables.
    pub(in crate::store) fn view_with_unflushed_stamp(&self) -> (Arc<View>, Option<Stamp>) {
        let active = self.active.lock();
        let view = self.view();
        let last = view.frozen.iter().map(|frozen| frozen.stamps.1).chain(active.begin.map(|_| active.stamps.1)).max();
        (view, last)
    }

    /// Takes the insert lock, and prefetches the memtable for these tokens. The view does not change until the writer
    /// is dropped.
    pub(in crate::store) fn writer(&self, tokens: &[Token], unflushed: &Arc<Unflushed>) -> Writer<'_> {
        let mut active = self.active.lock();
        if active.account.is_none() && !active.is_closed {
            active.account = Some(Account::new(unflushed.clone(), self.spec().id));
        }
        let view = self.view.load();
        view.active.prefetch(tokens, Intent::Write);
        Writer { active, view, indexes: &self.indexes }
    }

    /// Releases the memtables of a closed table whose data is removed, so that they neither count against the budget
    /// nor pin the log.
    pub(in crate::store) fn abandon_memtables(&self) {
        self.active.lock().account = None;
    }

    /// Stops accepting writes. A concurrent insert either completes first or has no effect.
    pub(in crate::store) fn close(&self) {
        self.active.lock().is_closed = true;
    }

    /// Undoes [`Table::close`].
    pub(in crate::store) fn open(&self) {
        self.active.lock().is_closed = false;
    }

    /// Freezes the active memtable, unless it is empty.
    pub(in crate::store) fn freeze(&self) {
        let mut active = self.active.lock();
        if let Some(begin) = active.begin.take() {
            self.view.store(Arc::new(self.view.load().with_frozen(begin, active.last, active.stamps)));
            active.update_account(&self.view.load());
        }
    }

    /// Replaces the view by the one that `change` derives from it.
    pub(in crate::store) fn change_view(&self, change: impl FnOnce(&View) -> View) {
        let mut active = self.active.lock();
        self.view.store(Arc::new(change(&self.view.load())));
        active.update_account(&self.view.load());
    }

    /// Whether `unflushed` keeps the log of all its memtables.
    pub(in crate::store) fn pins_its_log(&self, unflushed: &Unflushed) -> bool {
        let active = self.active.lock();
        let begin = self.view.load().frozen.first().map(|frozen| frozen.begin).or(active.begin);
        begin.is_none_or(|begin| unflushed.begin(None).is_some_and(|pinned| pinned <= begin))
    }

    /// The log position at which the table's unflushed records begin, treating the memtable `flushed` as already
    /// flushed. Returns `None` if there are none.
    pub(in crate::store) fn unflushed_from(&self, flushed: &Arc<Frozen>) -> Option<Position> {
        let active = self.active.lock();
        let view = self.view.load();
        let left = view.frozen.iter().filter(|frozen| !Arc::ptr_eq(flushed, frozen));
        left.map(|frozen| frozen.begin).chain(active.begin).min()
    }
}
