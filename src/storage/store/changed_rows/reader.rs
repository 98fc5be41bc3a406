//! Reads the rows of one table that have changed since the last proof of each vnode.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use trefoil_model::{Error, PartitionKey, Result, Stamp, TableId, Token, Vnode};

use super::key_file::Index;
use super::proofs::{Mark, Proof, proof_of};
use super::slices::Slices;
use super::{ChangedRows, key_file_of};
use crate::vfs::File;

/// The changes of a table up to a [`Mark`]. It keeps the indexes of the key files, but none of them open.
#[derive(Debug)]
pub struct ChangedRowsReader {
    table: TableId,
    proofs: Vec<Proof>,
    end_file: u64,
    indexes: BTreeMap<u64, Index>,
}

impl ChangedRowsReader {
    pub(super) fn new(table: TableId, proofs: Vec<Proof>, mark: Mark) -> ChangedRowsReader {
        ChangedRowsReader { table, proofs, end_file: mark.next_file, indexes: BTreeMap::new() }
    }

    /// The table whose changed rows are read.
    pub fn table(&self) -> TableId {
        self.table
    }

    /// Passes the changed partitions of a vnode, from the key `from` on, to `take`. They ascend within each key file;
    /// once `take` returns false, the rest of that file is skipped.
    ///
    /// Returns the start of the job that last proved the vnode, or `None` if its changes are not known. Any of its rows
    /// may then have changed.
    pub fn read(
        &mut self,
        source: &ChangedRows,
        vnode: Vnode,
        from: Option<&PartitionKey>,
        read_bytes: &mut u64,
        take: &mut dyn FnMut(PartitionKey, Slices) -> bool,
    ) -> Option<Stamp> {
        let &Proof { first_file, started_at, .. } = proof_of(&self.proofs, vnode)?;

        for number in first_file..self.end_file {
            if let Err(error) = self.read_file(source, number, vnode, from, read_bytes, take) {
                let table = self.table;
                tracing::warn!(%error, %table, "cannot read a list of changed rows; the audit compares whole vnodes");
                self.proofs.retain(|proof| proof.first_file > number);
                return None;
            }
        }
        Some(started_at)
    }

    fn read_file(
        &mut self,
        source: &ChangedRows,
        number: u64,
        vnode: Vnode,
        from: Option<&PartitionKey>,
        read_bytes: &mut u64,
        take: &mut dyn FnMut(PartitionKey, Slices) -> bool,
    ) -> Result<()> {
        let path = source.directory.join(key_file_of(self.table, number));
        let in_file = |error: Error| error.in_file(&path, 0);
        let index_of = |file: &dyn File| Index::decode(&|offset, bytes| file.map(offset, bytes), file.len()?);
        let index = match self.indexes.entry(number) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => {
                let index = index_of(&*source.vfs.open(&path)?).map_err(in_file)?;
                *read_bytes += index.bytes();
                unknown.insert(index)
            }
        };

        let blocks = index.blocks(source.vnode_bits, vnode, from.map_or(Token(i64::MIN), PartitionKey::token));
        if blocks.is_empty() {
            return Ok(());
        }

        let file = source.vfs.open(&path)?;
        for block in blocks {
            let block = index.read_block(&|offset, bytes| file.map(offset, bytes), block, read_bytes);
            for (key, slices) in block.map_err(in_file)? {
                if from.is_none_or(|from| key >= *from) && !take(key, slices) {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}
