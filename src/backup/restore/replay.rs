//! Replays archived log chunks into memtables, and from there into SSTables of the restored tables.
//!
//! A record is skipped if it is later than the point in time, came from another copy before, or is in the SSTables of
//! its node. The last rule is not only an optimization: a tombstone may have been purged there together with the row,
//! which must not return without it.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use trefoil_model::codec::mutation::view::MutationView;
use trefoil_model::cold::CollectMap;
use trefoil_model::{Direction, NodeId, Result, ScanRange, Slice, Stamp, TableId, Token};
use trefoil_storage::commitlog::Logged;
use trefoil_storage::memtable::Memtable;
use trefoil_storage::received::gathered::Gathered;
use trefoil_storage::store::{Expected, Staged, Store};

use super::adapter::Adapter;
use super::checkpoint::Checkpoint;
use super::point_in_time::PointInTime;
use super::task::TableLoad;
use crate::objects::{LogChunk, LogChunkHead};

/// The memtables are flushed when they hold this many bytes together.
pub(super) const MEMORY_BYTES: u64 = 64 << 20;

/// The applied mutation IDs are forgotten when they form more intervals than this, of 16 bytes each. The records of
/// other tables and tokens leave gaps between them. A record that is then applied again changes nothing.
const SEEN_INTERVALS_MAX: usize = 1 << 19;

/// Whether a chunk may have a record at or before `at`. Other chunks need not be fetched.
pub fn has_records_through(head: &LogChunkHead, at: Stamp) -> bool {
    head.stamps.is_some_and(|(lowest, _)| lowest <= at)
}

struct Table<'a> {
    load: &'a TableLoad,
    memtable: Arc<Memtable>,
    stamps: Option<(Stamp, Stamp)>,
}

impl Table<'_> {
    /// Inserts a mutation, and updates `bytes`, the size of all tables' memtables.
    fn insert(&mut self, token: Token, mutation: &MutationView<'_>, stamp: Stamp, bytes: &mut u64) -> Result<()> {
        let others = *bytes - self.memtable.bytes();
        let inserted = self.memtable.insert(token, mutation);
        *bytes = others + self.memtable.bytes();
        inserted?;

        let (least, greatest) = self.stamps.unwrap_or((stamp, stamp));
        self.stamps = Some((least.min(stamp), greatest.max(stamp)));
        Ok(())
    }

    /// Replaces the memtable with an empty one. `None` if it is empty.
    fn take_memtable(&mut self) -> Option<(Arc<Memtable>, Expected)> {
        let stamps = self.stamps.take()?;
        let memtable = std::mem::take(&mut self.memtable);
        let expected = expected_of(&memtable, stamps);
        Some((memtable, expected))
    }
}

/// The state of one node's log replay.
pub struct Replay<'a> {
    point: PointInTime<'a>,
    /// The loaded tables, by their IDs in the backup.
    tables: BTreeMap<TableId, Table<'a>>,
    /// The size of their memtables.
    memtable_bytes: u64,
    /// The mutation IDs that were applied.
    seen: Gathered,
    /// The last chunk of each node that was passed.
    read: BTreeMap<NodeId, u64>,
}

impl<'a> Replay<'a> {
    /// A replay with empty memtables.
    pub fn new(point: PointInTime<'a>, loads: &'a [TableLoad]) -> Replay<'a> {
        let table = |load: &'a TableLoad| (load.source, Table { load, memtable: Arc::default(), stamps: None });
        Replay {
            point,
            tables: loads.iter().map(table).collect_map(),
            memtable_bytes: 0,
            seen: Gathered::default(),
            read: BTreeMap::new(),
        }
    }

    /// Applies the records of a chunk. `on_applied` is called after each that was not skipped, and must flush or stage
    /// the memtables if the replay [is full](Replay::is_full).
    pub fn apply(&mut self, chunk: &LogChunk, mut on_applied: impl FnMut(&mut Replay<'a>) -> Result<()>) -> Result<()> {
        // A failed flush must not be taken for damage of the chunk.
        let mut flushed = Ok(());
        let read = chunk.for_each(|logged| {
            if flushed.is_ok() && self.take(chunk.head.node, &logged)? {
                flushed = on_applied(self);
            }
            Ok(())
        });

        if self.seen.intervals() > SEEN_INTERVALS_MAX {
            self.seen = Gathered::default();
        }
        flushed.and(read.map_err(|error| error.in_file(Path::new(&chunk.head.key()), 0)))
    }

    fn take(&mut self, node: NodeId, logged: &Logged) -> Result<bool> {
        let record = &logged.record;
        let Some(table) = self.tables.get_mut(&record.table()) else { return Ok(false) };
        if !table.load.owns(record.token()) || !table.load.copies.includes(self.point, node, logged) {
            return Ok(false);
        }

        let is_new = |(slice, name)| self.seen.add(slice, name);
        if !record.name(self.point.state.ring().vnode_bits()).is_none_or(is_new) {
            return Ok(false);
        }

        table.insert(record.token(), &record.mutation()?, record.stamp(), &mut self.memtable_bytes)?;
        Ok(true)
    }

    /// Applies a part of a logged batch, unless its table is not loaded or its token is not this node's.
    pub(super) fn add_part(&mut self, mutation: &MutationView<'_>, stamp: Stamp) -> Result<()> {
        let token = mutation.token();
        let Some(table) = self.tables.get_mut(&mutation.table).filter(|it| it.load.owns(token)) else { return Ok(()) };
        table.insert(token, mutation, stamp, &mut self.memtable_bytes)
    }

    /// Moves past a chunk that was applied or not needed.
    pub fn pass(&mut self, head: &LogChunkHead) {
        self.read.insert(head.node, head.number);
    }

    /// Whether the memtables have reached their limit.
    pub fn is_full(&self) -> bool {
        self.memtable_bytes >= MEMORY_BYTES
    }

    /// Turns the memtables into live SSTables. `on_loaded` gets each table's bytes. After an error the replay must be
    /// started again from the checkpoint.
    pub fn flush(&mut self, store: &Store, mut on_loaded: impl FnMut(u64)) -> Result<()> {
        for table in self.tables.values_mut() {
            let Some((memtable, expected)) = table.take_memtable() else { continue };
            self.memtable_bytes -= memtable.bytes();
            on_loaded(load_memtable(store, table.load.table, &memtable, &table.load.adapter, &expected)?);
        }
        Ok(())
    }

    /// Turns the memtables into scratch files, for an undo. A checkpoint must not record their chunks.
    pub fn stage(&mut self, staged: &mut Staged<'_>) -> Result<()> {
        for table in self.tables.values_mut() {
            let Some((memtable, expected)) = table.take_memtable() else { continue };
            self.memtable_bytes -= memtable.bytes();
            let mut all =
                table.load.adapter.apply(memtable.scan(ScanRange::default(), &[Slice::all()], Direction::Forward));
            staged.write(table.load.table, &mut all, &expected)?;
        }
        Ok(())
    }

    /// Records the chunks that were passed. Call it only directly after a successful [`Replay::flush`].
    pub fn record(&self, checkpoint: &mut Checkpoint) {
        checkpoint.logs.extend(&self.read);
    }
}

/// Estimates the SSTables of a memtable, given its lowest and highest HLC timestamp.
pub(super) fn expected_of(memtable: &Memtable, stamps: (Stamp, Stamp)) -> Expected {
    Expected { stamps, density_bytes: memtable.bytes() as f64 }
}

/// Turns a memtable into live SSTables of `table`, and returns their bytes.
pub(super) fn load_memtable(
    store: &Store,
    table: TableId,
    memtable: &Arc<Memtable>,
    adapter: &Adapter,
    expected: &Expected,
) -> Result<u64> {
    let mut all = adapter.apply(memtable.scan(ScanRange::default(), &[Slice::all()], Direction::Forward));
    let files = store.loader(table)?.write(&mut all, expected)?;
    let bytes = files.iter().map(|file| file.bytes).sum();
    store.load(table, files)?;
    Ok(bytes)
}
