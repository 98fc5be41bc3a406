//! The in-memory state that applied records update: memtables, received sets and the clock. Replay and the write path
//! share it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use smallvec::SmallVec;
use trefoil_model::codec::CheckedRecord;
use trefoil_model::{Error, InternalTable, PartitionKey, Result, TableId, Token, VnodeBits};

use super::table::{Span, Table};
use super::unflushed::Unflushed;
use super::view::View;
use crate::commitlog::Position;
use crate::memtable::PREFETCHED;
use crate::received::Slice;
use crate::store::change_logs::{self, ChangeLogs, Deriver};
use crate::store::replication::mutation_ids::MutationIds;
use crate::store::replication::ownership::Marks;
use crate::store::steps;

pub(in crate::store) type Tables = BTreeMap<TableId, Arc<Table>>;

pub(in crate::store) struct Memory {
    pub(in crate::store) tables: ArcSwap<Tables>,
    /// The change logs among `tables`, by source table. Locked throughout an insert, and while `tables` is replaced.
    pub(in crate::store) change_logs: Mutex<ChangeLogs>,
    /// The partition key of each vnode in a change log.
    pub(in crate::store) change_partitions: OnceLock<Vec<PartitionKey>>,
    /// Tables that have been removed from `tables`, but whose data has not been removed yet.
    pub(in crate::store) leaving: Mutex<Tables>,
    pub(in crate::store) unflushed: Arc<Unflushed>,
    pub(in crate::store) mutation_ids: Mutex<MutationIds>,
    /// The keyspace vnodes that await a rebuild and must not be read here, each with the placement version under which
    /// it was reported. Changed only while the manifest is locked.
    pub(in crate::store) withdrawn: ArcSwap<BTreeMap<Slice, u64>>,
    /// The manifest's marks. Changed only while the manifest is locked.
    pub(in crate::store) marks: ArcSwap<Marks>,
    /// The highest HLC timestamp seen.
    pub(in crate::store) last_stamp: AtomicI64,
    pub(in crate::store) vnode_bits: VnodeBits,
}

impl Memory {
    /// Whether the table is among the [`Memory::holders`]. The caller holds the manifest lock.
    pub(in crate::store) fn holds(&self, table: &Arc<Table>) -> bool {
        let is_among = |tables: &Tables| tables.get(&table.spec().id).is_some_and(|held| Arc::ptr_eq(held, table));
        is_among(&self.tables.load()) || is_among(&self.leaving.lock())
    }

    /// All tables that hold data, including those in `leaving`.
    pub(in crate::store) fn holders(&self) -> Vec<Arc<Table>> {
        // A table is added to `leaving` before it is removed from `tables`, so reading them in this order misses none.
        let mut holders: Vec<_> = self.tables.load().values().cloned().collect();
        holders.extend(self.leaving.lock().values().cloned());
        steps::count(holders.len());
        holders
    }

    /// Replaces the tables between two inserts.
    pub(in crate::store) fn set_tables(&self, tables: Tables) {
        let next_logs = change_logs::by_source(&tables);
        let tables = Arc::new(tables);

        let mut logs = self.change_logs.lock();
        *logs = next_logs;
        self.tables.store(tables.clone());
        self.mutation_ids.lock().arrivals.retain(&tables);
    }

    /// Applies a logged record, in log order. A record of an unknown table changes no data, but its mutation ID counts
    /// as received.
    pub(in crate::store) fn insert(&self, record: &CheckedRecord, end: Position) -> Result<()> {
        self.insert_all(&[record], &[end]).pop().map_or(Ok(()), |(_, error)| Err(error))
    }

    /// Applies records that were logged together, like `insert`. Returns the index and error of each record that
    /// failed.
    pub(in crate::store) fn insert_all<R: AsRef<CheckedRecord>>(
        &self,
        records: &[R],
        ends: &[Position],
    ) -> Vec<(usize, Error)> {
        let change_logs = self.change_logs.lock();
        let tables = self.tables.load();
        let (inserted_to, failed) = self.insert_rows(&tables, &change_logs, records, ends);

        // Record the mutation IDs after all rows are inserted. Both steps use hash lookups, and interleaved they would
        // evict each other's data from the CPU cache.
        self.record_ids(&change_logs, records, ends, inserted_to, &failed);
        failed
    }

    /// Inserts the records into the memtables of their tables and change logs. Returns the log position reached, and
    /// the index and error of each record that failed.
    #[inline]
    fn insert_rows<R: AsRef<CheckedRecord>>(
        &self,
        tables: &Tables,
        change_logs: &ChangeLogs,
        records: &[R],
        ends: &[Position],
    ) -> (Position, Vec<(usize, Error)>) {
        let mut begin = self.mutation_ids.lock().inserted();

        let mut failed = Vec::new();
        let mut last_stamp = i64::MIN;
        let mut ends_left = ends.iter().enumerate();
        let of_one_table = records.chunk_by(|a, b| a.as_ref().table() == b.as_ref().table());
        for group in of_one_table.flat_map(|records| records.chunks(PREFETCHED)) {
            let tokens: SmallVec<Token, PREFETCHED> = group.iter().map(|record| record.as_ref().token()).collect();
            let mut writer = tables.get(&group[0].as_ref().table()).map(|table| table.writer(&tokens, &self.unflushed));
            let mut deriver = change_logs.get(&group[0].as_ref().table()).map(|logs| Deriver::new(self, logs));
            for (record, (at, end)) in group.iter().map(AsRef::as_ref).zip(&mut ends_left) {
                let span = Span { begin, end: *end };
                let inserted = writer.as_mut().map_or(Ok(()), |writer| writer.insert(record, span));
                match inserted.and_then(|()| deriver.as_mut().map_or(Ok(()), |deriver| deriver.insert(record, span))) {
                    Ok(()) => last_stamp = last_stamp.max(record.stamp().0),
                    Err(error) => failed.push((at, error)),
                }
                begin = begin.max(*end);
            }
        }
        self.last_stamp.fetch_max(last_stamp, Ordering::Relaxed);
        (begin, failed)
    }

    /// Advances the inserted position over the records that have not failed, and notes their mutation IDs.
    #[inline]
    fn record_ids<R: AsRef<CheckedRecord>>(
        &self,
        change_logs: &ChangeLogs,
        records: &[R],
        ends: &[Position],
        inserted_to: Position,
        failed: &[(usize, Error)],
    ) {
        let mut ids = self.mutation_ids.lock();
        ids.prefetch(inserted_to, records.iter().map(|record| record.as_ref().slice(self.vnode_bits)));
        ids.note_foreign(records.iter().map(|record| record.as_ref().slice(self.vnode_bits)));
        for (at, (record, end)) in records.iter().map(AsRef::as_ref).zip(ends).enumerate() {
            if failed.iter().all(|(failed, _)| *failed != at) {
                ids.on_inserted(*end, record.name(self.vnode_bits));
            }
            if let Some(logs) = change_logs.get(&record.table()) {
                let vnode = self.vnode_bits.vnode(record.token());
                logs.keys().for_each(|log| ids.arrivals.on_derived(*log, vnode, *end));
            }
        }
    }

    /// Bytes held by all memtables.
    #[inline]
    pub(in crate::store) fn memtable_bytes(&self) -> u64 {
        self.unflushed.bytes()
    }

    /// Whether the table still belongs to the store, and has not been dropped.
    pub(in crate::store) fn is_live(&self, table: &Arc<Table>) -> bool {
        self.tables.load().get(&table.spec().id).is_some_and(|live| Arc::ptr_eq(live, table))
    }

    /// Whether a table may have any rows or tombstones.
    pub(in crate::store) fn has_rows(&self, id: TableId) -> bool {
        let tables = self.tables.load();
        tables.get(&id).map(|table| table.view()).is_some_and(|view| view.has_unflushed() || !view.files.is_empty())
    }

    /// The tables of logged batches that may have rows or tombstones.
    pub(in crate::store) fn batch_tables(&self) -> Vec<TableId> {
        let tables = self.tables.load();
        let is_of_batches = |id: &TableId| {
            id.internal_keyspace().is_some_and(|keyspace| *id == TableId::internal(keyspace, InternalTable::Batches))
        };
        tables.keys().copied().filter(|id| is_of_batches(id) && self.has_rows(*id)).collect()
    }

    pub(in crate::store) fn view_of(&self, table: TableId) -> Option<Arc<View>> {
        self.tables.load().get(&table).map(|table| table.view())
    }

    /// Whether a keyspace vnode awaits a rebuild because it is new here, and not because data was lost.
    pub(in crate::store) fn is_acquiring(&self, slice: Slice) -> bool {
        let withdrawn = self.withdrawn.load().get(&slice).copied();
        withdrawn.is_some_and(|placement| self.marks.load().acquired(slice) > Some(placement))
    }
}
