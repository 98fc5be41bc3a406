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
//! a row that one of its own enclosing tombstones covers.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;
use prefetch_index::prefetch_index;
use smallvec::SmallVec;

use crate::Result;
use crate::codec::EncodedRow;
use crate::codec::mutation::view::MutationView;
use crate::codec::sink::Sink;
use crate::model::{Deletion, Direction, Glance, PartitionKey, RangeDeletion, ScanRange, Slice, Stream, Token};
use arena::Arena;
pub(crate) use codes::CodeList;
use iter::{PartitionStream, ScanStream};
use partition::Partition;
use partitions::Partitions;
use table::Home;
pub(crate) use terms::TermSet;
use terms::Terms;

mod arena;
mod codes;
mod contents;
mod iter;
mod partition;
mod partitions;
mod rows;
mod table;
mod terms;
#[cfg(test)]
mod tests;

/// The number of shards: few enough to walk, many enough that readers rarely meet the writer, and that partitions that are
/// sorted hold up the others of their shard for well below a millisecond.
const SHARDS: usize = 64;

/// Tokens that [`Memtable::prefetch`] is best given at once: about as many lines of memory as a processor fetches side by side.
pub const PREFETCHED: usize = 16;

/// What [`Memtable::prefetch`] prepares for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Intent {
    /// Lookups.
    Read,
    /// Lookups, and stores into room that nobody has touched yet: the release of a shard's lock would wait for those.
    Write,
}

/// One table's writes since some position of the log. Many readers, one writer at a time per shard.
#[derive(Debug)]
pub struct Memtable {
    shards: [RwLock<Shard>; SHARDS],
    bytes: AtomicU64,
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
    /// An empty one.
    pub fn new() -> Memtable {
        Memtable {
            shards: std::array::from_fn(|_| RwLock::default()),
            bytes: AtomicU64::new(0),
            terms: OnceLock::new(),
        }
    }

    /// Applies a mutation of a partition with this token, by the rule of `model::reconcile`; visible to readers as a whole.
    /// One that changes nothing leaves no trace (B106).
    pub fn insert(&self, token: Token, mutation: &MutationView<'_>) -> Result<()> {
        let ranges = mutation.ranges()?;
        if mutation.deletion.is_none() && mutation.static_row.is_none() && mutation.rows.is_empty() && ranges.is_empty()
        {
            return Ok(());
        }
        let mut shard = self.shards[shard_of(token)].write();
        let before = shard.arena.held();
        let outcome = shard.apply(token, mutation, &ranges);
        self.bytes.fetch_add(shard.arena.held() - before, Ordering::Relaxed);
        outcome
    }

    /// Brings into the processor's caches what reads or writes of these tokens will look at first. Changes nothing and waits for no lock.
    ///
    /// A lookup misses the caches three times, each behind the other: bucket, entry, key and row. Here each step is taken for all tokens before
    /// the next, so that their misses overlap (group prefetching: Chen, Ailamaki, Gibbons and Mowry, 2004).
    pub fn prefetch(&self, tokens: &[Token], intent: Intent) {
        if tokens.len() < 2 || self.is_empty() {
            return;
        }
        tokens.iter().for_each(|token| prefetch_index(&self.shards, shard_of(*token)));
        // All locks first: taking one waits for every load before it.
        let locked = tokens.iter().filter_map(|token| Some((self.shards[shard_of(*token)].try_read()?, *token)));
        let locked: SmallVec<[_; PREFETCHED]> = locked.collect();
        // Hashes apart: with them in the loop the processor would not look far enough ahead to translate many addresses at once.
        let homes = locked.iter().filter_map(|(shard, token)| shard.partitions.home(*token));
        homes.collect::<SmallVec<[_; PREFETCHED]>>().iter().for_each(Home::prefetch);
        if intent == Intent::Write {
            for (shard, _) in &locked {
                shard.arena.prefetch_room();
                shard.partitions.prefetch_room();
            }
        }
        let slots = locked.iter().filter_map(|(shard, token)| Some((shard, shard.partitions.prefetch_likely(*token)?)));
        for (shard, slot) in slots.collect::<SmallVec<[_; PREFETCHED]>>() {
            slot.prefetch(&shard.arena);
        }
    }

    /// Bytes held, overhead included.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Whether nothing was ever inserted.
    pub fn is_empty(&self) -> bool {
        self.bytes() == 0
    }

    /// How many partitions it holds something of.
    pub fn partitions(&self) -> u64 {
        self.shards.iter().map(|shard| shard.read().partitions.len() as u64).sum()
    }

    /// The partition's header, and its rows and range changes within `slices` (none: only the header), in `direction`;
    /// nothing if it holds nothing of the partition. Rows are taken in batches: a mutation that arrives meanwhile may be
    /// seen in part by a read that takes more than one, never in part within one row.
    pub fn partition(
        self: &Arc<Self>,
        key: &PartitionKey,
        slices: &[Slice],
        direction: Direction,
    ) -> Result<Option<Box<dyn Stream<EncodedRow> + Send>>> {
        let stream = PartitionStream::open(self.clone(), key, slices, direction);
        Ok(stream.map(|stream| Box::new(stream) as Box<dyn Stream<EncodedRow> + Send>))
    }

    /// The deletion of the partition as a whole.
    pub fn deletion(&self, key: &PartitionKey) -> Option<Deletion> {
        self.shards[shard_of(key.token())].read().partition(key)?.deletion()
    }

    /// What it holds of the partition within the slice, if that is one row at most: the shortest way to it.
    pub fn glance(&self, key: &PartitionKey, slice: &Slice) -> Glance<EncodedRow> {
        let shard = self.shards[shard_of(key.token())].read();
        shard.partition(key).map_or(Glance::Absent, |partition| partition.glance(slice, &shard.arena))
    }

    /// Every partition of the range, in order, each within `slices` in `direction`. Works in batches as
    /// [`Memtable::partition`] does.
    pub fn scan(
        self: &Arc<Self>,
        range: ScanRange,
        slices: &[Slice],
        direction: Direction,
    ) -> Box<dyn Stream<EncodedRow> + Send> {
        Box::new(ScanStream::new(self.clone(), range, slices, direction))
    }

    /// Pushes everything, in order. For one that takes no more writes: a shard's readers go on, its writers wait.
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

/// The first token of a shard; `None` behind the last one.
fn first_token(shard: usize) -> Option<Token> {
    let top = (shard as u64) << (u64::BITS - SHARDS.ilog2());
    (shard < SHARDS).then_some(Token(top as i64 ^ i64::MIN))
}
