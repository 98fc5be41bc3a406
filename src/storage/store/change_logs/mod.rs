//! Keeps the [change logs](trefoil_model::change_log): derives their rows, and reads them.
//!
//! ```text
//!   a record with a mutation ID ─► its table's memtable ─► its change log's memtable ─► the received set
//! ```
//!
//! No second record is logged. A change log has its own flushed position and pins the commit log like any table, so
//! replay derives exactly the rows that its files lack.
//!
//! **Invariant:** once `TableLifecycle::set_tables` has added a change log, no mutation ID of its table is inserted
//! without its rows.

use std::collections::BTreeMap;

use smallvec::SmallVec;
use trefoil_model::change_log::{self, PART_BYTES, PartKey, VALUE_COLUMN};
use trefoil_model::codec::mutation::view::MutationView;
use trefoil_model::codec::row::put_single_value;
use trefoil_model::codec::varint::{put_bytes, put_prefixed, put_varint};
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{PartitionKey, Result, Stamp, TableId, Timestamp, Vnode};

use super::tables::memory::{Memory, Tables};
use super::tables::table::{Span, Writer};
use super::tables::view::LiveFile;
use super::{Store, TableSpec};
pub use activity::Activity;
pub(super) use activity::Arrivals;
pub use read::{ChangeReader, Changes};

mod activity;
mod read;

/// An upper bound on the bytes that a row adds to its part of a mutation.
const ROW_OVERHEAD_BYTES: usize = 80;

/// The change logs of each table that has any. Only replay can find more than one.
pub(super) type ChangeLogs = BTreeMap<TableId, Tables>;

pub(super) fn by_source(tables: &Tables) -> ChangeLogs {
    let mut logs = ChangeLogs::new();
    for (id, table) in tables {
        if let Some(source) = source_of(&table.spec()) {
            logs.entry(source).or_default().insert(*id, table.clone());
        }
    }
    logs
}

/// If this is a change log, the table whose writes it holds.
pub(super) fn source_of(spec: &TableSpec) -> Option<TableId> {
    if spec.id.is_change_log() { change_log::source_of(&spec.label.table) } else { None }
}

fn partition_of(memory: &Memory, vnode: Vnode) -> Option<&PartitionKey> {
    memory.change_partitions.get_or_init(|| change_log::partitions(memory.vnode_bits)).get(vnode.0 as usize)
}

/// Inserts the change rows of consecutive records of one table.
pub(super) struct Deriver<'a> {
    memory: &'a Memory,
    writers: SmallVec<Writer<'a>, 1>,
    encoded: Vec<u8>,
}

impl<'a> Deriver<'a> {
    pub(super) fn new(memory: &'a Memory, logs: &'a Tables) -> Deriver<'a> {
        let writers = logs.values().map(|log| log.writer(&[], &memory.unflushed)).collect();
        Deriver { memory, writers, encoded: Vec::new() }
    }

    /// Like [`Writer::insert`]. A record without a mutation ID leaves a note, unless it is part of a fill: that
    /// copies the source's changes and notes too.
    #[inline(never)]
    pub(super) fn insert(&mut self, record: &CheckedRecord, span: Span) -> Result<()> {
        let vnode = self.memory.vnode_bits.vnode(record.token());
        let id = match record.kind() {
            RecordKind::Named(id) => id,
            _ if self.memory.withdrawn.load().contains_key(&(record.keyspace(), vnode)) => return Ok(()),
            RecordKind::Nameless { .. } => change_log::note_id(record.stamp(), record.encoded_mutation()),
        };
        let key = partition_of(self.memory, vnode).expect("every token has a vnode");
        let timestamp = record.stamp().timestamp().max(Timestamp::MIN);
        let mutation = record.encoded_mutation();
        let parts = u16::try_from(mutation.len().div_ceil(PART_BYTES)).expect("a logged record is far below 4 GiB");

        // A mutation with only rows. Memtables ignore its table.
        let out = &mut self.encoded;
        out.clear();
        out.reserve(mutation.len() + usize::from(parts) * ROW_OVERHEAD_BYTES);
        out.extend_from_slice(record.table().0.as_bytes());
        put_bytes(out, key.bytes());
        out.push(0);
        put_varint(out, u64::from(parts));
        for (part, value) in (0..parts).zip(mutation.chunks(PART_BYTES)) {
            put_bytes(out, &PartKey { id, part, parts }.encode());
            put_prefixed(out, |out| put_single_value(out, VALUE_COLUMN, timestamp, value));
        }
        put_varint(out, 0);

        let rows = MutationView::new(&self.encoded)?;
        for writer in self.writers.iter_mut().filter(|writer| writer.takes(span)) {
            writer.insert_mutation(key.token(), &rows, record.stamp(), span)?;
        }
        Ok(())
    }
}

/// The HLC timestamp of a file's latest change. It is taken from the write timestamps, because the HLC timestamps of
/// the file's records may be those of a repair.
pub(super) fn newest(file: &LiveFile) -> Stamp {
    Stamp(file.sstable.stats().timestamps.map_or(i64::MIN, |(_, newest)| newest.0))
}

impl Store {
    /// The size of a table's SSTables; 0 for an unknown table.
    pub fn table_disk_bytes(&self, table: TableId) -> u64 {
        self.memory.tables.load().get(&table).map_or(0, |table| table.view().files.bytes())
    }
}
