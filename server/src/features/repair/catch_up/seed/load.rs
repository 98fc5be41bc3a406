//! Loads some vnodes of one keyspace from one replica's copy in the bucket. Blocks.
//!
//! ```text
//!   the part's SSTables ─► their blocks of these vnodes, unchanged ─┐
//!   the archived log after the part ─► memtables ─► SSTables ───────┴─► files that no manifest lists yet
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::{StreamExt, stream};
use tokio::runtime::Handle;
use trefoil_backup::objects::LogChunkHead;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::codec::CheckedRecord;
use trefoil_model::{Direction, Error, Instant, KeyspaceId, ScanRange, Slice as RowSlice, Stamp, TableId, Vnode};
use trefoil_s3::Class;
use trefoil_s3::repository::{Moment, Repository, Source, TableAt};
use trefoil_storage::compaction::Unpaced;
use trefoil_storage::memtable::Memtable;
use trefoil_storage::received::Slice;
use trefoil_storage::store::{Cleared, Expected, Refill, Store, token_ranges};
use uuid::Uuid;

use crate::archive::Archive;
use crate::clock;
use crate::features::repair::catch_up::error::SeedError;
use crate::foreground::Foreground;

/// Memtables are written out when they hold this much together, in bytes.
const MEMORY_BYTES: u64 = 64 << 20;

/// Log chunks that are fetched concurrently.
const CHUNKS_AT_ONCE: usize = 4;

/// Why vnodes were not loaded.
#[derive(Debug)]
pub(super) enum Failure {
    /// An object is missing or damaged, so this copy can never be used.
    Unusable(Defect),
    /// This copy cannot be loaded yet, which is no fault of the bucket.
    Early(SeedError),
    /// The bucket or the disk has failed, and a later attempt may succeed.
    Transient(SeedError),
}

/// Why a replica's copy in the backup can never be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum Defect {
    #[error("it lacks data that a restore, rewind or undo has loaded")]
    LacksLoad,
    #[error(transparent)]
    Object(#[from] trefoil_s3::Error),
    #[error(transparent)]
    Content(#[from] Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        if let Some(cause) = trefoil_s3::Error::behind(&error) {
            return cause.clone().into();
        }
        match error {
            Error::Corrupt(_) | Error::Version { .. } => Failure::Unusable(error.into()),
            _ => Failure::Transient(error.into()),
        }
    }
}

impl From<trefoil_s3::Error> for Failure {
    fn from(error: trefoil_s3::Error) -> Failure {
        match matches!(error.class, Class::NotFound | Class::Damaged) || error.is_archived() {
            true => Failure::Unusable(error.into()),
            false => Failure::Transient(error.into()),
        }
    }
}

/// The records that are in memory.
#[derive(Default)]
struct Buffer {
    /// Each table's records, with the range of their timestamps.
    tables: BTreeMap<TableId, (Arc<Memtable>, (Stamp, Stamp))>,
    bytes: u64,
}

/// The load of some vnodes from one copy.
pub(super) struct Load {
    pub(super) archive: Arc<Archive>,
    pub(super) repository: Repository,
    pub(super) store: Arc<Store>,
    pub(super) foreground: Arc<Foreground>,
    pub(super) runtime: Handle,
    /// This node's metadata, which is no older than any in the copy.
    pub(super) state: Arc<ClusterState>,
    /// The copy; it has one source.
    pub(super) copy: Arc<Moment>,
    pub(super) keyspace: KeyspaceId,
    pub(super) vnodes: BTreeSet<Vnode>,
    /// The rebuild marks under which the copy was found suitable. The files are refused if they change.
    pub(super) withdrawn: Arc<BTreeMap<Slice, u64>>,
}

impl Load {
    /// Removes leftovers of the vnodes, and writes their files. `quarantined` is for [`Store::clear_withdrawn`].
    pub(super) fn run(&self, quarantined: &BTreeSet<Uuid>, now_us: i64) -> Result<Refill, Failure> {
        if self.store.clear_withdrawn(self.keyspace, &self.vnodes, quarantined, now_us, &Unpaced)? == Cleared::NotYet {
            return Err(Failure::Transient(SeedError::FilesBusy));
        }

        let mut refill = self.store.stream_receiver().begin_refill(self.keyspace, &self.vnodes, &self.withdrawn);
        for table in self.state.schema().stored_tables().filter(|table| table.keyspace == self.keyspace) {
            self.copy_files(&mut refill, table.id)?;
        }
        self.copy.sources.values().try_for_each(|source| self.replay(&mut refill, source))?;

        refill.build_indexes(&self.store, &self.foreground.throttle())?;
        Ok(refill)
    }

    fn copy_files(&self, refill: &mut Refill, table: TableId) -> Result<(), Error> {
        #[allow(clippy::disallowed_methods, reason = "it copies the files of a replica, and recovers no past")]
        let at = TableAt::new(&self.repository, &self.copy, (self.keyspace, table), self.runtime.clone());
        let mut since = clock::now();
        let mut counted = 0;
        for extract in at.extracts(&token_ranges(self.copy.vnode_bits(), self.vnodes.iter().copied())) {
            let source = at.open(&extract)?;
            let copied = refill.loader(&self.store, table)?.copy(&source, &extract.tokens, |ranges| {
                Ok(at.fetch(&extract, ranges)?.inspect(|_| self.foreground.give_way(&mut since)))
            })?;
            refill.add_files(copied);
            let fetched = at.fetched().0;
            self.count(fetched - std::mem::replace(&mut counted, fetched), &mut since);
        }
        Ok(())
    }

    fn replay(&self, refill: &mut Refill, source: &Source) -> Result<(), Failure> {
        let fetch = |head: &LogChunkHead| self.repository.chunk(head.node, head.number);
        let mut chunks =
            stream::iter(source.chunks.iter().filter(|head| head.records > 0).map(fetch)).buffered(CHUNKS_AT_ONCE);
        let mut buffer = Buffer::default();
        let mut since = clock::now();

        while let Some(chunk) = self.runtime.block_on(chunks.next()).transpose()? {
            self.count(chunk.bytes(), &mut since);

            // A failed flush must not be taken for damage of the chunk.
            let mut flushed = Ok(());
            let replayed = chunk.for_each(|logged| {
                if flushed.is_ok() && !source.is_in_files(&logged) {
                    self.insert(&mut buffer, &logged.record)?;
                }
                if buffer.bytes >= MEMORY_BYTES {
                    flushed = self.flush(refill, std::mem::take(&mut buffer));
                }
                Ok(())
            });
            flushed?;
            replayed.map_err(|error| error.in_file(Path::new(&chunk.head.key()), 0))?;
        }
        Ok(self.flush(refill, buffer)?)
    }

    fn insert(&self, buffer: &mut Buffer, record: &CheckedRecord) -> Result<(), Error> {
        let table = record.table();
        let stamp = record.stamp();
        let vnode = self.copy.vnode_bits().vnode(record.token());
        if record.keyspace() != self.keyspace || !self.vnodes.contains(&vnode) || self.state.is_dropped(table) {
            return Ok(());
        }

        // Its mutation ID is adopted, so it must not be skipped.
        self.state.schema().table(table).ok_or(Error::UnknownTable { table })?;
        let (memtable, stamps) = buffer.tables.entry(table).or_insert_with(|| (Arc::default(), (stamp, stamp)));
        *stamps = (stamps.0.min(stamp), stamps.1.max(stamp));

        let others = buffer.bytes - memtable.bytes();
        memtable.insert(record.token(), &record.mutation()?)?;
        buffer.bytes = others + memtable.bytes();
        Ok(())
    }

    fn flush(&self, refill: &mut Refill, buffer: Buffer) -> Result<(), Error> {
        for (table, (memtable, stamps)) in buffer.tables {
            let expected = Expected { stamps, density_bytes: memtable.bytes() as f64 };
            let mut all = memtable.scan(ScanRange::default(), &[RowSlice::all()], Direction::Forward);
            let files = refill.loader(&self.store, table)?.write(&mut all, &expected)?;
            refill.add_files(files);
        }
        Ok(())
    }

    fn count(&self, bytes: u64, since: &mut Instant) {
        self.archive.seeded_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.foreground.give_way(since);
    }
}
