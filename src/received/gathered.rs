//! Accumulates mutation IDs one record at a time.
//!
//! A replica handles every ID three times: for the log segment, for the records awaiting an fsync, and for its received
//! sets. Keyspace vnodes occur in random order, so they are looked up by hash and sorted only on output.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::hint::black_box;

use super::ReceivedSet;
use crate::model::{KeyspaceId, MutationName, Vnode};

/// Sets that grow name by name.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Gathered {
    /// None is empty.
    sets: HashMap<(KeyspaceId, Vnode), ReceivedSet, BuildHasherDefault<SliceHasher>>,
}

impl Gathered {
    /// Adds a name; whether it is new.
    pub fn add(&mut self, slice: (KeyspaceId, Vnode), name: MutationName) -> bool {
        self.sets.entry(slice).or_default().add(name)
    }

    /// Brings the sets of these slices into the processor's caches. In a loop so short many misses overlap, which they do not while
    /// names are added.
    pub fn prefetch(&self, slices: impl Iterator<Item = (KeyspaceId, Vnode)>) {
        for slice in slices {
            black_box(self.sets.get(&slice).map(ReceivedSet::is_empty));
        }
    }

    /// Adds all names of a set that is not empty.
    pub fn add_all(&mut self, slice: (KeyspaceId, Vnode), names: ReceivedSet) {
        self.sets.entry(slice).and_modify(|ours| ours.union(&names)).or_insert(names);
    }

    /// Lets a slice's names go.
    pub fn remove(&mut self, slice: (KeyspaceId, Vnode)) {
        self.sets.remove(&slice);
    }

    /// Takes everything out, in no order.
    pub fn drain(&mut self) -> impl Iterator<Item = ((KeyspaceId, Vnode), ReceivedSet)> {
        self.sets.drain()
    }

    /// Takes out what there is of so many slices at most.
    pub fn take(&mut self, slices_max: usize) -> impl Iterator<Item = ((KeyspaceId, Vnode), ReceivedSet)> {
        self.sets.extract_if(|_, _| true).take(slices_max)
    }

    /// The slices that have names, in no order.
    pub fn slices(&self) -> impl Iterator<Item = &(KeyspaceId, Vnode)> {
        self.sets.keys()
    }

    pub(crate) fn contains(&self, slice: (KeyspaceId, Vnode), name: MutationName) -> bool {
        self.sets.get(&slice).is_some_and(|names| names.contains(name))
    }

    /// Whether one of `names` is among those of the slice.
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

/// A multiplication for each number: they are the cluster's own, so nobody can choose them to collide.
#[derive(Debug, Clone, Default)]
struct SliceHasher(u64);

impl Hasher for SliceHasher {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u32(u32::from(*byte)));
    }

    fn write_u32(&mut self, number: u32) {
        // The golden ratio, as Knuth would have it.
        self.0 = (self.0.rotate_left(32) ^ u64::from(number)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    fn finish(&self) -> u64 {
        // Tables look at the lowest bits and at the highest.
        self.0 ^ self.0 >> 32
    }
}
