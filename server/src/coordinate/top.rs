//! Counts client requests by partition, table and tenant while `trefoil top` samples them.
//!
//! Callers check [`Sampler::is_active`] once per group of requests, which is the whole cost while nobody samples. Each
//! [`Sampling`] has its own sketches, sharded by thread so that lanes rarely share a lock.

mod sketch;

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use trefoil_cluster::requests::{ReadRequest, SerialRequest, TableView, WriteRequest};
use trefoil_model::{PartitionKey, TableId, Target, Token, fingerprint};

use sketch::Event;
pub(crate) use sketch::{Counts, Sketch};

/// Samplings that may run at once on a node.
pub(crate) const SAMPLINGS_MAX: usize = 8;
/// Partitions, tables or tenants in one sketch.
const KEYS_MAX: usize = 1024;
/// Bytes kept of a partition key or of a tenant's name.
const LABEL_BYTES_MAX: usize = 256;
/// Sketches of one sampling that threads fill independently.
const SHARDS: usize = 8;

/// Identifies a partition without its key, which may be long.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct PartitionId {
    pub(crate) table: TableId,
    pub(crate) token: Token,
    pub(crate) key_bytes: usize,
    /// Distinguishes keys that share a token.
    prefix_hash: u128,
}

impl PartitionId {
    /// `prefix` is the part of the key that nodes report.
    pub(crate) fn new(table: TableId, token: Token, key_bytes: usize, prefix: &[u8]) -> PartitionId {
        PartitionId { table, token, key_bytes, prefix_hash: fingerprint(prefix) }
    }
}

/// The counts of one sampling.
#[derive(Debug)]
pub(crate) struct Sample {
    /// Each with the first bytes of its key.
    pub(crate) partitions: Sketch<PartitionId, Vec<u8>>,
    pub(crate) tables: Sketch<TableId, ()>,
    pub(crate) tenants: Sketch<String, ()>,
}

impl Sample {
    pub(crate) fn new() -> Sample {
        Sample { partitions: Sketch::new(KEYS_MAX), tables: Sketch::new(KEYS_MAX), tenants: Sketch::new(KEYS_MAX) }
    }

    /// Adds the counts of another thread or node.
    pub(crate) fn merge(&mut self, other: Sample) {
        self.partitions.merge(other.partitions);
        self.tables.merge(other.tables);
        self.tenants.merge(other.tenants);
    }

    fn count_partition(&mut self, table: TableId, key: &PartitionKey, event: Event) {
        let prefix = &key.bytes()[..key.bytes().len().min(LABEL_BYTES_MAX)];
        let id = PartitionId::new(table, key.token(), key.bytes().len(), prefix);
        // A copy, because the key may share the buffer of a whole message.
        self.partitions.count(id, event, || prefix.to_vec());
    }
}

/// The samplings that run on a node.
#[derive(Default)]
pub(crate) struct Sampler {
    /// Bit `i` is set while a sampling uses slot `i` of every shard.
    slots_in_use: AtomicUsize,
    shards: [Shard; SHARDS],
}

#[derive(Default)]
#[repr(align(128))]
struct Shard(Mutex<[Option<Box<Sample>>; SAMPLINGS_MAX]>);

impl Sampler {
    /// Whether requests should be counted.
    pub(crate) fn is_active(&self) -> bool {
        self.slots_in_use.load(Ordering::Relaxed) != 0
    }

    /// Counts one read for the table, and one for each partition that it names.
    pub(crate) fn count_read(&self, read: &ReadRequest) {
        self.count_access(&read.table, partitions_of(read), Event::Read);
    }

    /// Counts a read of a materialized view for its base table. The view's keys identify no partition of the base
    /// table.
    pub(crate) fn count_view_read(&self, read: &ReadRequest) {
        self.count_access(&read.table, std::iter::empty(), Event::Read);
    }

    /// Counts a write to one partition.
    pub(crate) fn count_write(&self, write: &WriteRequest) {
        self.count_access(&write.table, std::iter::once(&write.key), Event::Write);
    }

    /// Counts a conditional write as a write, whether or not it applies, and a serial read as a read.
    pub(crate) fn count_conditional(&self, request: &SerialRequest) {
        let event = if request.program.is_some() { Event::Write } else { Event::Read };
        self.count_access(&request.read.table, partitions_of(&request.read), event);
    }

    /// Counts a request of `role NAME` or `address IP`. A refused request is neither a read nor a write.
    pub(crate) fn count_tenant(&self, tenant: &dyn Display, is_write: bool, is_refused: bool) {
        let event = match (is_refused, is_write) {
            (true, _) => Event::Refusal,
            (false, true) => Event::Write,
            (false, false) => Event::Read,
        };
        let name = tenant.to_string();
        let name = &name[..name.floor_char_boundary(LABEL_BYTES_MAX)];
        self.update(|sample| sample.tenants.count(name.to_owned(), event, || ()));
    }

    /// Starts a sampling, unless [`SAMPLINGS_MAX`] are running.
    pub(crate) fn start(self: &Arc<Self>) -> Option<Sampling> {
        let slot = (0..SAMPLINGS_MAX)
            .find(|slot| self.slots_in_use.fetch_or(1 << slot, Ordering::AcqRel) & (1 << slot) == 0)?;
        for shard in &self.shards {
            shard.0.lock()[slot] = Some(Box::new(Sample::new()));
        }
        Some(Sampling { sampler: self.clone(), slot })
    }

    fn count_access<'a>(&self, table: &TableView, keys: impl Iterator<Item = &'a PartitionKey> + Clone, event: Event) {
        let table = table.table.id;
        self.update(|sample| {
            sample.tables.count(table, event, || ());
            for key in keys.clone() {
                sample.count_partition(table, key, event);
            }
        });
    }

    /// Calls `count` for this thread's shard of every sampling.
    fn update(&self, mut count: impl FnMut(&mut Sample)) {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static SHARD: usize = THREADS.fetch_add(1, Ordering::Relaxed) % SHARDS);
        let shard = &self.shards[SHARD.with(|shard| *shard)];
        for sample in shard.0.lock().iter_mut().flatten() {
            count(sample);
        }
    }
}

fn partitions_of(read: &ReadRequest) -> impl Iterator<Item = &PartitionKey> + Clone {
    read.targets.iter().filter_map(|target| match &target.target {
        Target::Partition(key) => Some(key),
        Target::Scan(_) => None,
    })
}

/// A running sampling. Dropping it ends the counting.
pub(crate) struct Sampling {
    sampler: Arc<Sampler>,
    slot: usize,
}

impl Sampling {
    /// Ends the sampling and returns its counts.
    pub(crate) fn finish(self) -> Sample {
        let mut whole = Sample::new();
        for part in self.take_shards() {
            whole.merge(part);
        }
        whole
    }

    fn take_shards(&self) -> Vec<Sample> {
        self.sampler.shards.iter().filter_map(|shard| shard.0.lock()[self.slot].take()).map(|part| *part).collect()
    }
}

impl Drop for Sampling {
    fn drop(&mut self) {
        self.take_shards();
        self.sampler.slots_in_use.fetch_and(!(1 << self.slot), Ordering::AcqRel);
    }
}
