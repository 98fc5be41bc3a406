//! Checks the invariants of a forward stream (see `model::fragment`), fragment by fragment: in the builder before
//! writing, and again when a block is read.

use trefoil_model::{Deletion, Token};

/// The position of a stream, for checking its order. `K` holds the latest keys: a writer copies them, and a reader
/// borrows them from its block.
#[derive(Default)]
pub(super) struct Order<K> {
    /// The token of the current partition, whose key is `key`.
    partition: Option<Token>,
    key: K,
    /// Whether the partition has had a row or a change. If so, `place` is the position of the last one.
    has_place: bool,
    place: K,
    in_force: Option<Deletion>,
}

/// The reason why a fragment is out of order.
pub(super) type Disorder = &'static str;

/// Storage for the latest key, either borrowed or copied.
pub(super) trait Remember<'a>: AsRef<[u8]> + Default {
    /// Replaces the stored key.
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
    /// Starts within a partition, with `in_force` as the open range deletion.
    pub(super) fn within(token: Token, key: &'a [u8], in_force: Option<Deletion>) -> Order<K> {
        let mut order: Order<K> = Order { partition: Some(token), in_force, ..Order::default() };
        order.key.remember(key);
        order
    }

    /// Checks the start of a partition.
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

    /// Checks the next row.
    #[inline]
    pub(super) fn row(&mut self, key: &'a [u8]) -> Result<(), Disorder> {
        self.advance(key)
    }

    /// Checks the next change of the range deletion in force.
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
    /// Checks the end of a partition or of the stream: no range tombstone may be open.
    pub(super) fn end(&self) -> Result<(), Disorder> {
        match self.in_force {
            Some(_) => Err("a range tombstone is not closed"),
            None => Ok(()),
        }
    }
}
