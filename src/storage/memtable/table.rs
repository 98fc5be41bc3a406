//! A hash table keyed by token that grows incrementally, by linear hashing (Litwin, 1980).
//!
//! ```text
//! parts    0  1  2  3 │ 4  5       growing from four to eight: 0 was split into 0 and 4, 1 into 1 and 5; 2 is next
//! part     eight-byte buckets with linear probing: a hash and an entry number
//! entries  tokens and their values, in insertion order; growth never moves them
//! ```
//!
//! A table that doubles when full rehashes everything while the writer waits, and allocates one large region whose
//! pages the kernel must zero. Here all allocations are small, and inserting a token touches one cold cache line: its
//! bucket.

use std::hash::{BuildHasher, RandomState};
use std::num::NonZeroU32;

use prefetch_index::prefetch_index;
use trefoil_model::Token;

/// The average number of entries per part. Parts that were split hold between half and all of this, and the others up
/// to twice as many, for which 1,024 buckets suffice.
const PART_ENTRIES: usize = 384;

/// The bucket memory per entry in a large table, in bytes.
pub(super) const BUCKETS_BYTES: usize = (1_024 * size_of::<Option<Bucket>>()).div_ceil(PART_ENTRIES);

/// The number of entries per allocation.
const CHUNK_ENTRIES: usize = 64;

/// A map from tokens to values.
#[derive(Debug)]
pub(super) struct Table<V> {
    parts: Vec<Part>,
    /// The full chunks of entries.
    full: Vec<Vec<(Token, V)>>,
    /// The last chunk, which is being filled.
    filling: Vec<(Token, V)>,
    seed: u64,
}

/// **Invariant:** the number of buckets is a power of two, and at least an eighth of them are free.
#[derive(Debug)]
struct Part {
    buckets: Box<[Option<Bucket>]>,
    len: usize,
}

#[derive(Debug, Clone, Copy)]
struct Bucket {
    /// The lowest bits of the hash select the part, and the highest the bucket.
    hash: NonZeroU32,
    entry: u32,
}

/// The bucket at which the search for a token begins.
pub(super) struct Home<'a>(&'a Option<Bucket>);

impl Home<'_> {
    /// Prefetches the bucket, without waiting for it.
    pub(super) fn prefetch(&self) {
        prefetch_index(std::slice::from_ref(self.0), 0);
    }
}

impl<V> Default for Table<V> {
    fn default() -> Self {
        Table { parts: Vec::new(), full: Vec::new(), filling: Vec::new(), seed: RandomState::new().hash_one(0) }
    }
}

impl<V> Table<V> {
    pub(super) fn len(&self) -> usize {
        self.full.len() * CHUNK_ENTRIES + self.filling.len()
    }

    pub(super) fn get(&self, token: Token) -> Option<&V> {
        self.find(token).map(|(chunk, at)| &self.chunk(chunk)[at].1)
    }

    pub(super) fn get_mut(&mut self, token: Token) -> Option<&mut V> {
        self.find(token).map(|(chunk, at)| &mut self.full.get_mut(chunk).unwrap_or(&mut self.filling)[at].1)
    }

    /// The home bucket of a token, or `None` while the table is empty.
    pub(super) fn home(&self, token: Token) -> Option<Home<'_>> {
        let hash = self.hash(token);
        self.parts.get(self.part_of(hash)).map(|part| Home(&part.buckets[part.home(hash)]))
    }

    /// Prefetches and returns the first value whose hash matches the token's. The token itself is not compared, so the
    /// value may belong to another.
    pub(super) fn prefetch_likely(&self, token: Token) -> Option<&V> {
        let (chunk, at) = self.candidates(token)?.next()?;
        // The entry may extend into the cache line of the next one.
        prefetch_index(self.chunk(chunk), at);
        prefetch_index(self.chunk(chunk), at + 1);
        Some(&self.chunk(chunk)[at].1)
    }

    /// Prefetches the memory for the next entry, which may extend into a second cache line.
    pub(super) fn prefetch_room(&self) {
        prefetch_index(&self.filling, self.filling.len());
        prefetch_index(&self.filling, self.filling.len() + 1);
    }

    /// Adds a value for a token that is not in the table.
    pub(super) fn insert(&mut self, token: Token, value: V) {
        if self.len() >= self.parts.len() * PART_ENTRIES {
            self.grow();
        }

        let entry = u32::try_from(self.len()).expect("so many would take a shard hundreds of gigabytes");
        // The first chunk grows on demand, so that a hundred idle tables cost little.
        self.filling.push((token, value));
        if self.filling.len() == CHUNK_ENTRIES {
            self.full.push(std::mem::replace(&mut self.filling, Vec::with_capacity(CHUNK_ENTRIES)));
        }

        self.place(Bucket { hash: self.hash(token), entry });
    }

    /// All tokens, in insertion order.
    pub(super) fn tokens(&self) -> impl Iterator<Item = Token> {
        self.full.iter().flatten().chain(&self.filling).map(|(token, _)| *token)
    }

    /// The entries in insertion order, without the first `start`.
    pub(super) fn starting_at(&self, start: usize) -> impl Iterator<Item = &(Token, V)> {
        self.full.iter().chain([&self.filling]).skip(start / CHUNK_ENTRIES).flatten().skip(start % CHUNK_ENTRIES)
    }

    /// The chunk of a token's entry, and its index in that chunk.
    fn find(&self, token: Token) -> Option<(usize, usize)> {
        self.candidates(token)?.find(|(chunk, at)| self.chunk(*chunk)[*at].0 == token)
    }

    /// The chunks and indices of all entries with the token's hash, or `None` while the table is empty.
    #[inline]
    fn candidates(&self, token: Token) -> Option<impl Iterator<Item = (usize, usize)>> {
        let hash = self.hash(token);
        let part = self.parts.get(self.part_of(hash))?;
        let alike = part.probes(hash).map_while(|at| part.buckets[at]).filter(move |bucket| bucket.hash == hash);
        Some(alike.map(|bucket| (bucket.entry as usize / CHUNK_ENTRIES, bucket.entry as usize % CHUNK_ENTRIES)))
    }

    fn chunk(&self, number: usize) -> &[(Token, V)] {
        self.full.get(number).unwrap_or(&self.filling)
    }

    fn place(&mut self, bucket: Bucket) {
        let part = self.part_of(bucket.hash);
        self.parts[part].insert(bucket);
    }

    /// Adds a part by splitting an existing one, and redistributes that part's buckets.
    fn grow(&mut self) {
        let new = self.parts.len();
        let Some(highest) = new.checked_ilog2() else { return self.parts.push(Part::new(8)) };

        let split = &mut self.parts[new ^ 1 << highest];
        let held = std::mem::replace(split, Part::new(split.buckets.len())).buckets;
        self.parts.push(Part::new(held.len()));
        for bucket in held.into_iter().flatten() {
            self.place(bucket);
        }
    }

    /// Selects a part by as many hash bits as are needed to number all parts, or by one bit less if that part does not
    /// exist yet.
    fn part_of(&self, hash: NonZeroU32) -> usize {
        let mask = self.parts.len().next_power_of_two() - 1;
        let part = hash.get() as usize & mask;
        if part < self.parts.len() { part } else { part & mask >> 1 }
    }

    /// Mixes the token with a secret seed. A token is already a hash, but a client that chooses keys can compute it,
    /// and its top bits are the same throughout a shard. It is mixed twice, because linear probing needs adjacent
    /// tokens to be scattered.
    fn hash(&self, token: Token) -> NonZeroU32 {
        /// An odd multiplier without a bit pattern, derived from the golden ratio.
        const FACTOR: u128 = 0x9e37_79b9_7f4a_7c15;
        let mix = |number: u64| {
            let product = u128::from(self.seed ^ number) * FACTOR;
            product as u64 ^ (product >> u64::BITS) as u64
        };
        NonZeroU32::new(mix(mix(token.0 as u64)) as u32).unwrap_or(NonZeroU32::MIN)
    }
}

impl Part {
    fn new(buckets: usize) -> Part {
        Part { buckets: vec![None; buckets].into(), len: 0 }
    }

    fn home(&self, hash: NonZeroU32) -> usize {
        ((u64::from(hash.get()) * self.buckets.len() as u64) >> u32::BITS) as usize
    }

    /// The bucket indices from the home of a hash on, wrapping around without end.
    fn probes(&self, hash: NonZeroU32) -> impl Iterator<Item = usize> {
        (self.home(hash)..).map(|at| at & (self.buckets.len() - 1))
    }

    fn insert(&mut self, bucket: Bucket) {
        if self.len >= self.buckets.len() / 8 * 7 {
            let held = std::mem::replace(self, Part::new(2 * self.buckets.len())).buckets;
            for bucket in held.into_iter().flatten() {
                self.insert(bucket);
            }
        }

        let free = self.probes(bucket.hash).find(|at| self.buckets[*at].is_none()).expect("probes have no end");
        self.buckets[free] = Some(bucket);
        self.len += 1;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn tokens_of_one_hash_are_told_apart() {
        let (mut table, mut seen) = (Table::default(), BTreeMap::new());
        let twins = (0..).map(Token).find_map(|token| Some((seen.insert(table.hash(token), token)?, token)));
        let (first, second) = twins.expect("hashes are fewer than tokens");
        table.insert(first, 1);
        assert_eq!(table.get(second), None);
        table.insert(second, 2);
        assert_eq!((table.get(first), table.get(second)), (Some(&1), Some(&2)));
    }

    /// Tokens that count up, as those of one shard would that somebody chose.
    #[test]
    fn what_is_inserted_is_found_and_parts_stay_small() {
        let mut table = Table { seed: 7, ..Table::default() };
        assert_eq!((table.get(Token(0)), table.len()), (None, 0));
        for count in 0..50_000 {
            table.insert(Token(count), count);
            let most = table.parts.iter().map(|part| part.buckets.len()).max();
            assert!(most <= Some(1_024), "{most:?} at {count}");
        }
        assert_eq!((table.len(), table.parts.len()), (50_000, 131));
        for count in 0..50_000 {
            assert_eq!(table.get(Token(count)), Some(&count));
            assert_eq!(table.get_mut(Token(count + 50_000)), None);
        }
        let mut tokens: Vec<Token> = table.tokens().collect();
        tokens.sort_unstable();
        assert!(tokens.into_iter().eq((0..50_000).map(Token)));
    }
}
