//! Memtables hold writes that are not yet in an SSTable. Each table has one active memtable, and older ones that wait
//! to be flushed.
//!
//! ```text
//! shard 0 .. 63   by the top bits of the token, so that shard order is ring order
//!   lock ─► partitions by hash ─► deletion, static row, range tombstones (rare) · rows, sorted
//!           arena: chunks that hold keys and rows, freed together after the flush
//! ```
//!
//! A row is copied into the arena after its key and referred to by eight bytes, so a write never pins the message that
//! it arrived in. Data shadowed by a tombstone is dropped on insertion (see `partition.rs`), so a memtable never yields
//! a row that one of its own enclosing tombstones covers. A small update does not copy a large row (see `layered.rs`).

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;
use prefetch_index::prefetch_index;
use smallvec::SmallVec;

use arena::Arena;
pub(crate) use codes::CodeList;
use iter::{PartitionStream, ScanStream};
use partition::Partition;
use partitions::Partitions;
pub(crate) use plain::MemoryRows;
use table::Home;
pub(crate) use terms::TermSet;
use terms::Terms;
use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::mutation::view::MutationView;
use trefoil_model::codec::sink::Sink;
use trefoil_model::{
    Deletion, Direction, PartitionKey, PointLookup, RangeDeletion, Result, ScanRange, Slice, Stream, Timestamp, Token,
};

mod arena;
mod codes;
mod contents;
mod iter;
mod layered;
mod partition;
mod partitions;
mod plain;
mod rows;
mod table;
mod terms;
#[cfg(test)]
mod tests;
pub mod window;

/// The number of shards. It is small enough to iterate over, and large enough that readers rarely meet the writer and
/// that sorting one shard's partitions blocks it for well under a millisecond.
const SHARDS: usize = 64;

/// The best number of tokens for one call of [`Memtable::prefetch`]: about as many cache lines as a processor fetches
/// in parallel.
pub const PREFETCHED: usize = 16;

/// The kind of access that [`Memtable::prefetch`] prepares for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Intent {
    /// Lookups.
    Read,
    /// Lookups, and stores into untouched memory, for which releasing a shard's lock would otherwise wait.
    Write,
}

/// One table's writes since some position of the log. Each shard admits many readers or one writer.
#[derive(Debug)]
pub struct Memtable {
    shards: [RwLock<Shard>; SHARDS],
    bytes: AtomicU64,
    /// The highest timestamp that was inserted.
    newest: AtomicI64,
    /// Set if the table had indexes at the first write.
    terms: OnceLock<Terms>,
}

#[derive(Debug, Default)]
struct Shard {
    partitions: Partitions,
    arena: Arena,
}

impl Default for Memtable {
    fn default() -> Self {
        Memtable::new()
    }
}

impl Memtable {
    /// Creates an empty memtable.
    pub fn new() -> Memtable {
        Memtable {
            shards: std::array::from_fn(|_| RwLock::default()),
            bytes: AtomicU64::new(0),
            newest: AtomicI64::new(i64::MIN),
            terms: OnceLock::new(),
        }
    }

    /// Merges a mutation into the partition with this token, by the rules of `model::reconcile`. Readers see it
    /// atomically. An empty mutation leaves no trace (B106).
    pub fn insert(&self, token: Token, mutation: &MutationView<'_>) -> Result<()> {
        let mut newest = None;
        let ranges = mutation.walk(|_, timestamp| newest = newest.max(Some(timestamp)))?;
        let Some(newest) = newest else { return Ok(()) };
        self.newest.fetch_max(newest.0, Ordering::Relaxed);

        let mut shard = self.shards[shard_of(token)].write();
        let before = shard.arena.held();
        let outcome = shard.apply(token, mutation, &ranges);
        // The shard may also have shrunk.
        self.bytes.fetch_add(shard.arena.held().wrapping_sub(before), Ordering::Relaxed);
        outcome
    }

    /// Loads into the processor's caches the memory that reads or writes of these tokens touch first. It changes
    /// nothing and waits for no lock.
    ///
    /// A lookup has three dependent cache misses: the bucket, the entry, and the key with its row. Here each step is
    /// done for all tokens before the next, so that their misses overlap (group prefetching: Chen, Ailamaki, Gibbons
    /// and Mowry, 2004).
    pub fn prefetch(&self, tokens: &[Token], intent: Intent) {
        if tokens.len() < 2 || self.is_empty() {
            return;
        }

        for token in tokens {
            prefetch_index(&self.shards, shard_of(*token));
        }

        // Take all locks first, because taking one waits for every earlier load.
        let locked = tokens.iter().filter_map(|token| Some((self.shards[shard_of(*token)].try_read()?, *token)));
        let locked: SmallVec<_, PREFETCHED> = locked.collect();

        // Compute the hashes in a separate pass. With them in the loop, the processor would not look far enough ahead
        // to translate many addresses at once.
        let homes = locked.iter().filter_map(|(shard, token)| shard.partitions.home(*token));
        homes.collect::<SmallVec<_, PREFETCHED>>().iter().for_each(Home::prefetch);

        if intent == Intent::Write {
            for (shard, _) in &locked {
                shard.arena.prefetch_room();
                shard.partitions.prefetch_room();
            }
        }

        let slots = locked.iter().filter_map(|(shard, token)| Some((shard, shard.partitions.prefetch_likely(*token)?)));
        for (shard, slot) in slots.collect::<SmallVec<_, PREFETCHED>>() {
            slot.prefetch(&shard.arena);
        }
    }

    /// The memory used in bytes, including overhead.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// The highest timestamp that was inserted, if any.
    pub(crate) fn newest_timestamp(&self) -> Option<Timestamp> {
        Some(Timestamp(self.newest.load(Ordering::Relaxed))).filter(|newest| *newest >= Timestamp::MIN)
    }

    /// Whether nothing was ever inserted.
    pub fn is_empty(&self) -> bool {
        self.bytes() == 0
    }

    /// The number of partitions that have data in the memtable.
    pub fn partitions(&self) -> u64 {
        self.shards.iter().map(|shard| shard.read().partitions.len() as u64).sum()
    }

    /// Streams a partition's header, and its rows and range tombstones within `slices`, in `direction`. With no slices,
    /// it yields only the header. Returns `None` if the memtable has nothing of the partition.
    ///
    /// Rows are read in batches. A read that needs several may see a concurrent mutation in part, but never part of one
    /// row.
    pub fn partition(
        self: &Arc<Self>,
        key: &PartitionKey,
        slices: &[Slice],
        direction: Direction,
    ) -> Result<Option<Box<dyn Stream<EncodedRow> + Send>>> {
        let stream = PartitionStream::open(self.clone(), key, slices, direction);
        Ok(stream.map(|stream| Box::new(stream) as Box<dyn Stream<EncodedRow> + Send>))
    }

    /// The partition's tombstone, if it has one.
    pub fn deletion(&self, key: &PartitionKey) -> Option<Deletion> {
        self.shards[shard_of(key.token())].read().partition(key)?.deletion()
    }

    /// A point lookup: the fast path for reading a slice of a partition that holds at most one row.
    pub fn point_lookup(&self, key: &PartitionKey, slice: &Slice) -> PointLookup<EncodedRow> {
        let shard = self.shards[shard_of(key.token())].read();
        shard.partition(key).map_or(PointLookup::Absent, |partition| partition.point_lookup(slice, &shard.arena))
    }

    /// Streams every partition of `range` in order, each within `slices` and in `direction`. It reads in batches, as
    /// [`Memtable::partition`] does.
    pub fn scan(
        self: &Arc<Self>,
        range: ScanRange,
        slices: &[Slice],
        direction: Direction,
    ) -> Box<dyn Stream<EncodedRow> + Send> {
        Box::new(ScanStream::new(self.clone(), range, slices, direction))
    }

    /// Pushes all contents to `sink`, in order. This is meant for a memtable that accepts no more writes, because it
    /// blocks a shard's writers, though not its readers.
    pub fn pour(&self, sink: &mut impl Sink) -> Result<()> {
        for shard in &self.shards {
            let shard = shard.read();
            for token in shard.partitions.tokens().iter() {
                let mut behind = None;
                while let Some((key, partition)) = shard.partitions.of_token(*token, behind.as_ref(), &shard.arena) {
                    partition.pour(&key, &shard.arena, sink)?;
                    behind = Some(key.bytes().clone());
                }
            }
        }
        Ok(())
    }
}

impl Shard {
    fn apply(&mut self, token: Token, mutation: &MutationView<'_>, ranges: &[RangeDeletion]) -> Result<()> {
        let Shard { partitions, arena } = self;
        if let Some(partition) = partitions.get_mut(token, mutation.key, arena) {
            return partition.apply(mutation, ranges, arena);
        }

        let mut partition = Partition::default();
        partition.apply(mutation, ranges, arena)?;
        partitions.insert(token, mutation.key, partition, arena);
        Ok(())
    }

    fn partition(&self, key: &PartitionKey) -> Option<&Partition> {
        self.partitions.get(key.token(), key.bytes(), &self.arena)
    }
}

/// The shard of a token: its top bits, in the order of the ring.
fn shard_of(token: Token) -> usize {
    ((token.0 ^ i64::MIN) as u64 >> (u64::BITS - SHARDS.ilog2())) as usize
}

/// The first token of a shard, or `None` past the last shard.
fn first_token(shard: usize) -> Option<Token> {
    let top = (shard as u64) << (u64::BITS - SHARDS.ilog2());
    (shard < SHARDS).then_some(Token(top as i64 ^ i64::MIN))
}
