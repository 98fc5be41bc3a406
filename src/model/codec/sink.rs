//! A push interface for writing the contents of memtables and SSTables to new SSTables.
//!
//! Reads pull fragments from a [`Stream`](crate::Stream), because only the reader knows when to stop. Flushes
//! and compactions consume everything, so the source can push borrowed data: each row is inspected in place and copied
//! once, into its block.

use super::EncodedRow;
use crate::{Bound, Deletion, Fragment, PartitionHeader, Result};

/// Receives the fragments of a forward stream in order, with the invariants of `model::fragment`. After an error it
/// accepts nothing more.
pub trait Sink {
    /// Begins a partition.
    fn partition(&mut self, header: &PartitionHeader<EncodedRow>) -> Result<()>;

    /// Adds a row, given its clustering key and its encoding.
    fn row(&mut self, key: &[u8], row: &[u8]) -> Result<()>;

    /// Sets the range deletion that is in force from `bound` on.
    fn change(&mut self, bound: &Bound, deletion: Option<Deletion>) -> Result<()>;

    /// Passes a fragment to the method for its kind.
    fn fragment(&mut self, fragment: &Fragment<EncodedRow>) -> Result<()> {
        match fragment {
            Fragment::Partition(header) => self.partition(header),
            Fragment::Row(key, row) => self.row(key.bytes(), row.bytes()),
            Fragment::Change(bound, deletion) => self.change(bound, *deletion),
        }
    }
}
