//! The partitions of one shard: looked up by hash, and sorted on demand.
//!
//! An ordered map incurs a cache miss per level on every read and write; a hash table incurs one or two. Scans and
//! flushes pay for ordering instead: the first one after a new partition sorts the shard's tokens. Partitions are never
//! removed, so a sorted list stays valid, though possibly incomplete, for as long as a scan uses it.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use trefoil_model::{PartitionKey, Token};

use super::arena::{Arena, Place};
use super::partition::Partition;
use super::table::{BUCKETS_BYTES, Home, Table};

/// The memory of a partition apart from its key, in bytes: its entry in the table, its share of the buckets, and its
/// token in the sorted list.
const PARTITION_OVERHEAD_BYTES: usize = size_of::<(Token, Slot)>() + BUCKETS_BYTES + size_of::<Token>();

#[derive(Debug, Default)]
pub(super) struct Partitions {
    by_token: Table<Slot>,
    /// The partitions whose token was already taken by another key. There are none unless keys were chosen to collide.
    /// The map is ordered, so that such keys cannot make it slow.
    collided: BTreeMap<PartitionKey, Partition>,
    /// The tokens in order, computed on demand and discarded when a token is added.
    sorted: OnceLock<Arc<[Token]>>,
}

/// The first partition that was inserted with a token.
#[derive(Debug)]
pub(super) struct Slot {
    key: Place,
    partition: Partition,
}

impl Slot {
    /// The last step of a lookup: prefetches the key, and the row if there is only one.
    pub(super) fn prefetch(&self, arena: &Arena) {
        arena.prefetch_key(self.key);
        if let Some(row) = self.partition.only_row() {
            arena.prefetch_row(row);
        }
    }
}

impl Partitions {
    pub(super) fn len(&self) -> usize {
        self.by_token.len() + self.collided.len()
    }

    pub(super) fn get(&self, token: Token, key: &[u8], arena: &Arena) -> Option<&Partition> {
        match self.by_token.get(token)? {
            slot if arena.key(slot.key) == key => Some(&slot.partition),
            _ => self.collided.get(&owned(token, key)),
        }
    }

    pub(super) fn get_mut(&mut self, token: Token, key: &[u8], arena: &Arena) -> Option<&mut Partition> {
        match self.by_token.get_mut(token)? {
            slot if arena.key(slot.key) == key => Some(&mut slot.partition),
            _ => self.collided.get_mut(&owned(token, key)),
        }
    }

    /// The first step of a lookup: finds the token's home bucket.
    pub(super) fn home(&self, token: Token) -> Option<Home<'_>> {
        self.by_token.home(token)
    }

    /// The second step of a lookup; see [`Table::prefetch_likely`].
    pub(super) fn prefetch_likely(&self, token: Token) -> Option<&Slot> {
        self.by_token.prefetch_likely(token)
    }

    /// See [`Table::prefetch_room`].
    pub(super) fn prefetch_room(&self) {
        self.by_token.prefetch_room();
    }

    /// Adds a partition that does not exist yet.
    pub(super) fn insert(&mut self, token: Token, key: &[u8], partition: Partition, arena: &mut Arena) {
        arena.account(PARTITION_OVERHEAD_BYTES);
        if self.by_token.get(token).is_some() {
            self.collided.insert(PartitionKey::with_token(token, arena.copy_alone(key)), partition);
        } else {
            self.sorted.take();
            self.by_token.insert(token, Slot { key: arena.put_key(key), partition });
        }
    }

    /// The first partition of each token with its key, in insertion order, without the first `start`.
    pub(super) fn starting_at(&self, start: usize) -> impl Iterator<Item = (Token, Place, &Partition)> {
        self.by_token.starting_at(start).map(|(token, slot)| (*token, slot.key, &slot.partition))
    }

    /// The tokens of all partitions, in order.
    pub(super) fn tokens(&self) -> Arc<[Token]> {
        let sort = || {
            let mut tokens: Vec<Token> = self.by_token.tokens().collect();
            tokens.sort_unstable();
            tokens.into()
        };
        self.sorted.get_or_init(sort).clone()
    }

    /// The partitions that [`Partitions::starting_at`] leaves out.
    pub(super) fn collided(&self) -> impl Iterator<Item = (&PartitionKey, &Partition)> {
        self.collided.iter()
    }

    /// The first partition of the token whose key is greater than `after`. That key need not be in the memtable.
    pub(super) fn of_token(
        &self,
        token: Token,
        after: Option<&Bytes>,
        arena: &Arena,
    ) -> Option<(PartitionKey, &Partition)> {
        let is_after = |key: &[u8]| after.is_none_or(|after| key > &after[..]);
        let slot = self.by_token.get(token).filter(|slot| is_after(arena.key(slot.key)));
        let slot = slot.map(|slot| (arena.partition_key(token, slot.key), &slot.partition));
        if self.collided.is_empty() {
            return slot;
        }

        let start = match after {
            Some(after) => Bound::Excluded(PartitionKey::with_token(token, after.clone())),
            None => Bound::Included(PartitionKey::with_token(token, Bytes::new())),
        };
        let collided = self.collided.range((start, Bound::Unbounded)).next().filter(|(key, _)| key.token() == token);
        let collided = collided.map(|(key, partition)| (key.clone(), partition));
        collided.into_iter().chain(slot).min_by(|(a, _), (b, _)| a.cmp(b))
    }
}

fn owned(token: Token, key: &[u8]) -> PartitionKey {
    PartitionKey::with_token(token, Bytes::copy_from_slice(key))
}
