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

use super::block::Continued;
use super::bloom::{Bloom, mix};
use crate::Result;
use crate::model::{Fragment, PartitionHeader, PartitionKey, Token};

/// A row as filters know it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RowHash(u64);

impl RowHash {
    /// The row of a partition that has these components of a clustering key: a key's bytes, or those of a bound at it,
    /// without the last. Without any it is the partition's only row, there if the partition is.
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

/// Whether a filter knows rows.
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
    /// Takes a section's bytes, whose checksum was verified.
    pub(super) fn open(bytes: Bytes, knows: Granularity) -> Result<Filter> {
        Ok(Filter { bloom: Bloom::open(bytes)?, knows })
    }

    /// The section's bytes.
    pub(super) fn bytes(&self) -> &[u8] {
        self.bloom.bytes()
    }

    /// Asks for what is looked at first about a row of the partition, or without one about the partition.
    pub(super) fn prefetch(&self, partition: Token, row: Option<RowHash>) {
        self.bloom.prefetch(row.filter(|_| self.knows == Granularity::Rows).map_or(partition.0 as u64, |row| row.0));
    }

    /// `false`: nothing of the partition is in the file.
    pub(super) fn may_hold_partition(&self, partition: Token) -> bool {
        self.bloom.may_contain(partition.0 as u64)
    }

    /// `false`: the row itself is not in the file.
    pub(super) fn may_hold_row(&self, partition: Token, row: RowHash) -> bool {
        self.may_hold_partition(partition) && (self.knows == Granularity::Partitions || self.bloom.may_contain(row.0))
    }

    /// `false`: nothing in the file concerns these rows of the partition.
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
    /// `false`: the file has nothing of the partition but rows.
    pub(super) fn may_know_more_than_rows(&self, partition: Token) -> bool {
        self.knows == Granularity::Partitions || self.bloom.may_contain(beyond_rows(partition))
    }
}

/// What fragments, in order, have to do with a filter: all that a builder adds, and all that is looked for when a file is verified.
#[derive(Default)]
pub(super) struct Known {
    /// What lies beyond the rows of the partition.
    beyond: u64,
    is_beyond_rows: bool,
}

impl Known {
    /// What the filter must know of a partition that begins.
    pub(super) fn partition<R>(&mut self, header: &PartitionHeader<R>) -> [Option<u64>; 2] {
        self.begin(header.key.token(), header.says_something())
    }

    /// What the filter of a leaf must know of the partition in which the leaf begins.
    pub(super) fn resume(&mut self, continued: &Continued) -> [Option<u64>; 2] {
        let Continued { key, deletion, static_row, in_force } = continued;
        self.begin(key.token(), deletion.is_some() || static_row.is_some() || in_force.is_some())
    }

    fn begin(&mut self, token: Token, is_beyond_rows: bool) -> [Option<u64>; 2] {
        *self = Known { beyond: beyond_rows(token), is_beyond_rows };
        [Some(token.0 as u64), is_beyond_rows.then_some(self.beyond)]
    }

    /// A hash of the present partition.
    pub(super) fn partition_hash(&self) -> u64 {
        self.beyond
    }

    /// What it must know of a row of the partition, whose clustering key this is.
    #[inline]
    pub(super) fn row(&self, key: &[u8]) -> Option<u64> {
        match key.split_last() {
            None | Some((_, [])) => None,
            Some((_, components)) => Some(self.beyond ^ Token::of(components).0 as u64),
        }
    }

    /// What it must know of a range deletion in the partition.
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
    /// Whether it admits what a leaf's filter must know of the partition in which the leaf begins.
    pub(super) fn admits_continued(&self, known: &mut Known, continued: &Continued) -> bool {
        known.resume(continued).into_iter().flatten().all(|hash| self.bloom.may_contain(hash))
    }

    /// Whether it admits what a filter must know of a fragment.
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
