//! Accumulates mutation IDs one record at a time.
//!
//! A replica handles every ID three times: for the log segment, for the records awaiting an fsync, and for its received
//! sets. Keyspace vnodes occur in random order, so they are looked up by hash and sorted only on output.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::hint::black_box;

use trefoil_model::{KeyspaceId, MutationId, Vnode};

use super::ReceivedSet;

/// Received sets by keyspace vnode, optimized for adding one mutation ID at a time.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Gathered {
    /// No set is empty.
    sets: HashMap<(KeyspaceId, Vnode), ReceivedSet, BuildHasherDefault<SliceHasher>>,
}

impl Gathered {
    /// Adds a mutation ID, and returns whether it is new.
    pub fn add(&mut self, slice: (KeyspaceId, Vnode), name: MutationId) -> bool {
        self.sets.entry(slice).or_default().add(name)
    }

    /// Loads the sets of these keyspace vnodes into the processor's caches. Cache misses overlap in this short loop,
    /// but would not while IDs are being added.
    pub fn prefetch(&self, slices: impl Iterator<Item = (KeyspaceId, Vnode)>) {
        for slice in slices {
            black_box(self.sets.get(&slice).map(ReceivedSet::is_empty));
        }
    }

    /// Adds all mutation IDs of `names`, which must not be empty.
    pub fn add_all(&mut self, slice: (KeyspaceId, Vnode), names: ReceivedSet) {
        self.sets.entry(slice).and_modify(|ours| ours.union(&names)).or_insert(names);
    }

    /// Removes the set of a keyspace vnode.
    pub fn remove(&mut self, slice: (KeyspaceId, Vnode)) {
        self.sets.remove(&slice);
    }

    /// Removes and returns all sets, in arbitrary order.
    pub fn drain(&mut self) -> impl Iterator<Item = ((KeyspaceId, Vnode), ReceivedSet)> {
        self.sets.drain()
    }

    /// Removes and returns up to `slices_max` sets.
    pub fn take(&mut self, slices_max: usize) -> impl Iterator<Item = ((KeyspaceId, Vnode), ReceivedSet)> {
        self.sets.extract_if(|_, _| true).take(slices_max)
    }

    /// The keyspace vnodes that have a set, in arbitrary order.
    pub fn slices(&self) -> impl Iterator<Item = &(KeyspaceId, Vnode)> {
        self.sets.keys()
    }

    /// Whether the set of a keyspace vnode contains this mutation ID.
    pub fn contains(&self, slice: (KeyspaceId, Vnode), name: MutationId) -> bool {
        self.sets.get(&slice).is_some_and(|names| names.contains(name))
    }

    /// The number of intervals in all sets, which determines their memory.
    pub fn intervals(&self) -> usize {
        self.sets.values().flat_map(ReceivedSet::runs).map(|(_, _, intervals)| intervals.len()).sum()
    }

    /// Whether the set of `slice` contains any of `names`.
    pub fn meets(&self, slice: (KeyspaceId, Vnode), names: &ReceivedSet) -> bool {
        self.sets.get(&slice).is_some_and(|ours| names.meets(ours))
    }

    /// The sets by ascending keyspace and vnode.
    pub fn in_order(&self) -> Vec<(&(KeyspaceId, Vnode), &ReceivedSet)> {
        let mut sets: Vec<_> = self.sets.iter().collect();
        sets.sort_unstable_by_key(|(slice, _)| **slice);
        sets
    }
}

/// Hashes with one multiplication per number. The cluster assigns these numbers, so an attacker cannot choose them to
/// collide.
#[derive(Debug, Clone, Default)]
struct SliceHasher(u64);

impl Hasher for SliceHasher {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u32(u32::from(*byte));
        }
    }

    fn write_u32(&mut self, number: u32) {
        // Knuth's multiplicative hash, with the golden ratio.
        self.0 = (self.0.rotate_left(32) ^ u64::from(number)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    fn finish(&self) -> u64 {
        // Hash tables use both the lowest and the highest bits.
        self.0 ^ self.0 >> 32
    }
}
