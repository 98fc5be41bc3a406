//! An SSTable's filter of partitions and rows, consulted before any block is read.
//!
//! ```text
//! partition     token
//! row           mix(token) ^ murmur(clustering key without its last byte)      without clustering columns: the partition's
//! beyond rows   mix(token)         the partition has a deletion, a static row or range deletions
//! ```
//!
//! All three kinds of key go into one bloom filter. A single-row lookup probes for the row and for the "beyond rows"
//! key, since partition-level data also affects rows that the file lacks. The file is skipped only if both are absent.
//! So even if a partition is in every SSTable, a lookup reads only those that have the row, unless there are wider
//! deletions.
//!
//! Each key takes ten bits: 1.25 bytes per row, or 0.7 % of a 190-byte row. Files of format 1 have no row keys.
//!
//! In a paged file each leaf has a filter for its own blocks. A leaf that begins inside a partition repeats the
//! partition's key, and its "beyond rows" key if it has a deletion, a static row or an open range deletion. So the
//! leaf in which a row would be is enough to rule it out.

use bytes::Bytes;
use trefoil_model::{Fragment, PartitionHeader, PartitionKey, Result, Token};

use super::block::Continued;
use super::bloom::{Bloom, mix};

/// The hash under which filters store a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RowHash(u64);

impl RowHash {
    /// Hashes a row of a partition. `components` are the bytes of its clustering key, or of a bound at it, without the
    /// last byte. If they are empty, the row is the partition's only one, and has the partition's hash.
    pub fn of(partition: &PartitionKey, components: &[u8]) -> RowHash {
        RowHash::new(partition.token(), components)
    }

    pub(super) fn new(partition: Token, components: &[u8]) -> RowHash {
        match components {
            [] => RowHash(partition.0 as u64),
            components => RowHash(beyond_rows(partition) ^ Token::of(components).0 as u64),
        }
    }
}

fn beyond_rows(partition: Token) -> u64 {
    mix(partition.0 as u64)
}

/// Whether a filter has keys for rows, or only for partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Granularity {
    Partitions,
    Rows,
}

/// A finished filter.
pub(super) struct Filter {
    bloom: Bloom,
    knows: Granularity,
}

impl Filter {
    /// Opens a filter from a section's bytes, whose checksum was verified.
    pub(super) fn open(bytes: Bytes, knows: Granularity) -> Result<Filter> {
        Ok(Filter { bloom: Bloom::open(bytes)?, knows })
    }

    /// The section's bytes.
    pub(super) fn bytes(&self) -> &[u8] {
        self.bloom.bytes()
    }

    /// Prefetches the filter line that a lookup probes first: that of the row if one is given, otherwise that of the
    /// partition.
    pub(super) fn prefetch(&self, partition: Token, row: Option<RowHash>) {
        self.bloom.prefetch(row.filter(|_| self.knows == Granularity::Rows).map_or(partition.0 as u64, |row| row.0));
    }

    /// Whether the file may hold any data of the partition. `false` is certain.
    pub(super) fn may_hold_partition(&self, partition: Token) -> bool {
        self.bloom.may_contain(partition.0 as u64)
    }

    /// Whether the file may hold the row itself. `false` is certain.
    pub(super) fn may_hold_row(&self, partition: Token, row: RowHash) -> bool {
        self.may_hold_partition(partition) && (self.knows == Granularity::Partitions || self.bloom.may_contain(row.0))
    }

    /// Whether any data in the file may affect these rows of the partition. `false` is certain.
    pub(super) fn may_concern_rows(&self, partition: Token, rows: &[RowHash]) -> bool {
        match self.knows {
            Granularity::Partitions => self.may_hold_partition(partition),
            Granularity::Rows => {
                rows.iter().any(|row| self.bloom.may_contain(row.0)) || self.bloom.may_contain(beyond_rows(partition))
            }
        }
    }
}

impl Filter {
    /// Whether the file may hold a deletion, a static row or a range deletion of the partition. `false` is certain.
    pub(super) fn may_know_more_than_rows(&self, partition: Token) -> bool {
        self.knows == Granularity::Partitions || self.bloom.may_contain(beyond_rows(partition))
    }
}

/// Derives the filter keys of a sequence of fragments. A builder adds these keys, and verification checks for them.
#[derive(Default)]
pub(super) struct Known {
    /// The "beyond rows" key of the current partition.
    beyond: u64,
    is_beyond_rows: bool,
}

impl Known {
    /// Begins a partition, and returns its filter keys.
    pub(super) fn partition<R>(&mut self, header: &PartitionHeader<R>) -> [Option<u64>; 2] {
        self.begin(header.key.token(), header.says_something())
    }

    /// Resumes the partition in which a leaf begins, and returns the keys that the leaf's filter needs for it.
    pub(super) fn resume(&mut self, continued: &Continued) -> [Option<u64>; 2] {
        let Continued { key, deletion, static_row, in_force } = continued;
        self.begin(key.token(), deletion.is_some() || static_row.is_some() || in_force.is_some())
    }

    fn begin(&mut self, token: Token, is_beyond_rows: bool) -> [Option<u64>; 2] {
        *self = Known { beyond: beyond_rows(token), is_beyond_rows };
        [Some(token.0 as u64), is_beyond_rows.then_some(self.beyond)]
    }

    /// A hash of the current partition.
    pub(super) fn partition_hash(&self) -> u64 {
        self.beyond
    }

    /// The filter key of the current partition's row with this clustering key. A table without clustering columns has
    /// none.
    #[inline]
    pub(super) fn row(&self, key: &[u8]) -> Option<u64> {
        match key.split_last() {
            None | Some((_, [])) => None,
            Some((_, components)) => Some(self.beyond ^ Token::of(components).0 as u64),
        }
    }

    /// The filter key for a range deletion in the current partition, unless it was already returned.
    pub(super) fn change(&mut self) -> Option<u64> {
        (!std::mem::replace(&mut self.is_beyond_rows, true)).then_some(self.beyond)
    }

    fn fragment<R>(&mut self, fragment: &Fragment<R>) -> [Option<u64>; 2] {
        match fragment {
            Fragment::Partition(header) => self.partition(header),
            Fragment::Row(key, _) => [self.row(key.bytes()), None],
            Fragment::Change(..) => [self.change(), None],
        }
    }
}

impl Filter {
    /// Whether the filter has the keys that a leaf needs for the partition in which it begins.
    pub(super) fn admits_continued(&self, known: &mut Known, continued: &Continued) -> bool {
        known.resume(continued).into_iter().flatten().all(|hash| self.bloom.may_contain(hash))
    }

    /// Whether the filter has the keys of a fragment.
    pub(super) fn admits<R>(&self, known: &mut Known, fragment: &Fragment<R>) -> bool {
        let is_partition = matches!(fragment, Fragment::Partition(_));
        let [first, second] = known.fragment(fragment);
        match (self.knows, is_partition) {
            (Granularity::Rows, _) => [first, second].into_iter().flatten().all(|hash| self.bloom.may_contain(hash)),
            (Granularity::Partitions, true) => first.is_none_or(|hash| self.bloom.may_contain(hash)),
            (Granularity::Partitions, false) => true,
        }
    }
}
