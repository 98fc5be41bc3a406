//! A store in memory whose syncs and reads block while a test holds them, for the tests of the threads around it.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::path::Path;
use std::sync::Arc;
use std::thread::ThreadId;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{
    CompactionOptions, Deletion, Direction, Durability, KeyspaceId, Mutation, MutationId, NodeId, PartitionKey,
    ReadCommand, Result, Stamp, TableId, Target, Timestamp,
};
use trefoil_storage::store::{Store, StoreOptions, TableSpec};
use trefoil_storage::vfs::memory::MemoryVfs;
use trefoil_storage::vfs::{File, Lock, Vfs};
use uuid::Uuid;

use super::empty_store::identity;

const KEYSPACE: KeyspaceId = KeyspaceId(1);

const PATIENCE: Duration = Duration::from_secs(60);

/// Waits for a condition that other threads bring about.
pub(super) fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !is_so() {
        assert!(Instant::now() < deadline, "gave up waiting until {what}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// One kind of call. All pass until [`Gate::hold`].
#[derive(Default)]
pub(super) struct Gate {
    state: Mutex<Calls>,
    changed: Condvar,
}

#[derive(Default)]
struct Calls {
    callers: Vec<ThreadId>,
    /// How many calls may pass; `None` for all.
    allowed: Option<usize>,
}

impl Gate {
    /// Forgets the calls so far, and blocks further ones.
    pub(super) fn hold(&self) {
        *self.state.lock() = Calls { callers: Vec::new(), allowed: Some(0) };
    }

    /// Lets the first `count` calls since [`Gate::hold`] pass, or all.
    pub(super) fn allow(&self, count: Option<usize>) {
        self.state.lock().allowed = count;
        self.changed.notify_all();
    }

    /// The thread of each call that has begun.
    pub(super) fn callers(&self) -> Vec<ThreadId> {
        self.state.lock().callers.clone()
    }

    fn pass(&self) {
        let mut state = self.state.lock();
        let number = state.callers.len();
        state.callers.push(std::thread::current().id());
        while state.allowed.is_some_and(|allowed| number >= allowed) {
            self.changed.wait(&mut state);
        }
    }
}

#[derive(Clone)]
pub(super) struct GatedVfs {
    pub(super) memory: MemoryVfs,
    pub(super) reads: Arc<Gate>,
    pub(super) writes: Arc<Gate>,
    pub(super) syncs: Arc<Gate>,
}

impl GatedVfs {
    pub(super) fn on(memory: MemoryVfs) -> GatedVfs {
        GatedVfs { memory, reads: Arc::default(), writes: Arc::default(), syncs: Arc::default() }
    }

    /// Opens a store with the tables 1 to `tables`.
    pub(super) fn store(&self, tables: u64) -> Arc<Store> {
        let options = StoreOptions {
            directory: "/node".into(),
            segment_bytes: 256 << 10,
            log_kept_bytes_max: 0,
            memtable_budget_bytes: 64 << 20,
            cache_bytes: 1 << 20,
            snapshots: Default::default(),
            opening_threads: None,
        };
        let spec = |number: u64| TableSpec {
            id: table(number),
            keyspace: KEYSPACE,
            durability: Durability::Commit,
            lateness_s: 3_600,
            compaction: CompactionOptions::default(),
            space: Default::default(),
            content: Default::default(),
            clustering: Vec::new(),
            columns: Vec::new(),
            live: None,
            label: Default::default(),
        };
        let specs: Vec<TableSpec> = (1..=tables).map(spec).collect();
        Arc::new(Store::open(Arc::new(self.clone()), options, identity(), &specs).unwrap())
    }

    fn wrap(&self, file: Arc<dyn File>) -> Arc<dyn File> {
        Arc::new(GatedFile { vfs: self.clone(), file })
    }
}

pub(super) fn table(number: u64) -> TableId {
    TableId(Uuid::from_u128(number.into()))
}

/// A partition key that starts with `number` and has `padding` more bytes.
pub(super) fn key(number: u64, padding: usize) -> PartitionKey {
    let mut bytes = number.to_be_bytes().to_vec();
    bytes.resize(bytes.len() + padding, 0);
    PartitionKey::from_bytes(bytes.into())
}

/// A partition tombstone, with `number` as its sequence number and HLC timestamp.
pub(super) fn record(table: TableId, key: PartitionKey, number: u64) -> CheckedRecord {
    let deletion = Some(Deletion { timestamp: Timestamp(1), ldt_s: 1 });
    let kind = RecordKind::Named(MutationId { origin: NodeId(1), incarnation: 1, sequence: number });
    CheckedRecord::encode(kind, KEYSPACE, Stamp(number as i64), &Mutation { deletion, ..Mutation::new(table, key) })
}

pub(super) fn command(table: TableId, target: Target) -> ReadCommand {
    let direction = Direction::Forward;
    ReadCommand {
        table,
        target,
        slices: Vec::new(),
        direction,
        after: None,
        now_s: 0,
        limit_rows: 1,
        limit_bytes: 1 << 20,
    }
}

impl Vfs for GatedVfs {
    fn create(&self, path: &Path) -> Result<Arc<dyn File>> {
        Ok(self.wrap(self.memory.create(path)?))
    }

    fn open(&self, path: &Path) -> Result<Arc<dyn File>> {
        Ok(self.wrap(self.memory.open(path)?))
    }

    fn exists(&self, path: &Path) -> Result<bool> {
        self.memory.exists(path)
    }

    fn list(&self, directory: &Path) -> Result<Vec<String>> {
        self.memory.list(directory)
    }

    fn create_dir(&self, directory: &Path) -> Result<()> {
        self.memory.create_dir(directory)
    }

    fn sync_dir(&self, directory: &Path) -> Result<()> {
        self.memory.sync_dir(directory)
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        self.memory.rename(from, to)
    }

    fn link(&self, from: &Path, to: &Path) -> Result<()> {
        self.memory.link(from, to)
    }

    fn remove(&self, path: &Path) -> Result<()> {
        self.memory.remove(path)
    }

    fn remove_dir(&self, directory: &Path) -> Result<()> {
        self.memory.remove_dir(directory)
    }

    fn lock(&self, path: &Path) -> Result<Box<dyn Lock>> {
        self.memory.lock(path)
    }
}

struct GatedFile {
    vfs: GatedVfs,
    file: Arc<dyn File>,
}

impl File for GatedFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<()> {
        self.vfs.reads.pass();
        self.file.read_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> Result<()> {
        self.vfs.writes.pass();
        self.file.write_at(bytes, offset)
    }

    /// Blocks after it has synced, so that it does not cover what is written meanwhile.
    fn sync(&self) -> Result<()> {
        let synced = self.file.sync();
        self.vfs.syncs.pass();
        synced
    }

    fn len(&self) -> Result<u64> {
        self.file.len()
    }

    fn set_len(&self, len: u64) -> Result<()> {
        self.file.set_len(len)
    }

    fn map(&self, offset: u64, len: usize) -> Result<Bytes> {
        self.vfs.reads.pass();
        self.file.map(offset, len)
    }
}
