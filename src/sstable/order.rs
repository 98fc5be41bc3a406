//! Checks the invariants of a forward stream (see `model::fragment`), fragment by fragment: in the builder before
//! writing, and again when a block is read.

use crate::model::{Deletion, Token};

/// Where a stream stands. `K` remembers the keys that came last: a writer copies them, a reader borrows them from its block.
#[derive(Default)]
pub(super) struct Order<K> {
    /// The token of the present partition, whose key is `key`.
    partition: Option<Token>,
    key: K,
    /// Whether anything of the partition has come; then the last of it stands at `place`.
    has_place: bool,
    place: K,
    in_force: Option<Deletion>,
}

/// Why a fragment cannot follow.
pub(super) type Disorder = &'static str;

/// Remembers a key until another one comes.
pub(super) trait Remember<'a>: AsRef<[u8]> + Default {
    /// From now on it is this one.
    fn remember(&mut self, key: &'a [u8]);
}

impl<'a> Remember<'a> for &'a [u8] {
    #[inline]
    fn remember(&mut self, key: &'a [u8]) {
        *self = key;
    }
}

impl Remember<'_> for Vec<u8> {
    #[inline]
    fn remember(&mut self, key: &[u8]) {
        self.clear();
        self.extend_from_slice(key);
    }
}

impl<'a, K: Remember<'a>> Order<K> {
    /// Somewhere within a partition.
    pub(super) fn within(token: Token, key: &'a [u8], in_force: Option<Deletion>) -> Order<K> {
        let mut order: Order<K> = Order { partition: Some(token), in_force, ..Order::default() };
        order.key.remember(key);
        order
    }

    /// A partition begins.
    pub(super) fn partition(&mut self, token: Token, key: &'a [u8]) -> Result<(), Disorder> {
        self.end()?;
        if self.partition.is_some_and(|before| (before, self.key.as_ref()) >= (token, key)) {
            return Err("partitions are not in ascending order");
        }
        self.partition = Some(token);
        self.key.remember(key);
        self.has_place = false;
        Ok(())
    }

    /// A row follows.
    #[inline]
    pub(super) fn row(&mut self, key: &'a [u8]) -> Result<(), Disorder> {
        self.advance(key)
    }

    /// A change of the range deletion in force follows.
    pub(super) fn change(&mut self, bound: &'a [u8], deletion: Option<Deletion>) -> Result<(), Disorder> {
        if deletion == self.in_force {
            return Err("a range tombstone bound is redundant");
        }
        self.advance(bound)?;
        self.in_force = deletion;
        Ok(())
    }

    #[inline]
    fn advance(&mut self, place: &'a [u8]) -> Result<(), Disorder> {
        if self.partition.is_none() {
            return Err("a row or range tombstone precedes the first partition");
        }
        if self.has_place && self.place.as_ref() >= place {
            return Err("rows and range tombstones are not in ascending order");
        }
        self.has_place = true;
        self.place.remember(place);
        Ok(())
    }
}

impl<K> Order<K> {
    /// The stream ends.
    pub(super) fn end(&self) -> Result<(), Disorder> {
        match self.in_force {
            Some(_) => Err("a range tombstone is not closed"),
            None => Ok(()),
        }
    }
}
