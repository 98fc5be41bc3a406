//! Reads a whole SSTable and verifies its checksums, structure and metadata.

use std::sync::Arc;

use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::sha256::Sha256;
use trefoil_model::codec::sink::Sink;
use trefoil_model::{Fragment, PartitionHeader, Result, Stream};

use super::READ_AHEAD_BYTES;
use super::block::{Block, Continued, StaticRow};
use super::filter::{Filter, Known};
use super::format::HEADER_BYTES;
use super::order::Order;
use super::read::cursor::IndexCursor;
use super::read::read_ahead::ReadAhead;
use super::reader::Sstable;
use super::stats::Stats;
use super::vnodes::VnodeBuilder;

impl Sstable {
    /// Runs [`Sstable::verify_unlisted`] first, because that can locate a fault, and then compares the file's SHA-256
    /// with `hash`.
    pub fn verify(self: &Arc<Self>, hash: &[u8; 32]) -> Result<()> {
        self.verify_unlisted()?;
        self.verify_hash(hash, |_| Ok(()))
    }

    /// Verifies a file for which no hash is recorded. It checks that:
    ///
    /// - every byte matches its checksum;
    /// - the blocks follow each other as the index says, and repeat the partition headers correctly;
    /// - all fragments are in order, and their rows are well-formed;
    /// - the filter admits every partition and row;
    /// - the statistics and the vnode directory match the data.
    pub fn verify_unlisted(self: &Arc<Self>) -> Result<()> {
        self.verify_index()?;
        self.verify_contents()
    }

    /// Compares the file's SHA-256 with `hash`, which was recorded when the file was written. `go_on` is called with
    /// the size in bytes of each chunk that was read; its error ends the check.
    pub fn verify_hash(&self, hash: &[u8; 32], go_on: impl FnMut(u64) -> Result<()>) -> Result<()> {
        if self.sha256(go_on)? != *hash {
            return Err(self.corrupt("the SHA-256 differs from the one recorded when the file was written"));
        }
        Ok(())
    }

    /// Hashes the whole file. `go_on` is as in [`Sstable::verify_hash`].
    pub(crate) fn sha256(&self, mut go_on: impl FnMut(u64) -> Result<()>) -> Result<[u8; 32]> {
        let mut hasher = Sha256::new();
        let piece = |at: u64| usize::try_from(self.bytes - at).unwrap_or(usize::MAX).min(READ_AHEAD_BYTES);
        // One buffer serves the whole file, as in `ReadAhead`.
        let mut buffer = vec![0; piece(0)];
        let mut at = 0;

        while at < self.bytes {
            let len = piece(at);
            self.file.read_at(&mut buffer[..len], at)?;
            hasher.update(&buffer[..len]);
            at += len as u64;
            go_on(len as u64)?;
        }
        Ok(hasher.finish())
    }

    fn verify_index(self: &Arc<Self>) -> Result<()> {
        let mut ahead = ReadAhead::new(self, Arc::default());
        let mut vnodes = VnodeBuilder::new(self.held.bits);
        let mut known = Known::default();
        let mut end = HEADER_BYTES as u64;
        let mut leaves = 0;
        let mut block_bytes = 0;
        let mut last_header = None;

        for number in 0..self.blocks() {
            self.pass_leaves(&mut ahead.index, &mut leaves, &mut end)?;
            let block = ahead.block(number, None)?;
            let leaf = ahead.index.leaf_of(self, number)?;
            let entry = leaf.entry(number)?;

            let begins = match block.continued() {
                Some(continued) => entry.key == continued.key.bytes() && entry.place == block.key(0),
                None => entry.key == block.key(0) && entry.place.is_empty(),
            };
            if entry.offset != end || !begins {
                return Err(self.corrupt(format!("block {number} does not match the index")));
            }
            if block.continued().is_some_and(|continued| !matches_header(continued, last_header.as_ref())) {
                return Err(self.corrupt(format!("block {number} contradicts the header of its partition")));
            }

            let header = note_vnodes(&mut vnodes, &block, end).map_err(|error| self.placed(error, entry.offset))?;
            last_header = header.map(|header| (number, header)).or(last_header);
            if !admits(&leaf.filter, &mut known, &block, number == leaf.first)? {
                return Err(self.corrupt("the bloom filter rejects a partition or row that is in the file"));
            }

            end += u64::from(entry.len);
            block_bytes += u64::from(entry.len);
            vnodes.block_written(end);
        }

        self.pass_leaves(&mut ahead.index, &mut leaves, &mut end)?;
        if vnodes.finish() != *self.read_vnodes()? {
            return Err(self.corrupt("the vnode directory does not match the data"));
        }
        if end != self.blocks_end {
            return Err(self.corrupt("trailing bytes after the last indexed block"));
        }
        if block_bytes != self.block_bytes() {
            return Err(self.corrupt("the summary does not match the blocks"));
        }
        Ok(())
    }

    /// Moves the offset `end` past the leaves that are there. `passed` counts the leaves before it.
    fn pass_leaves(&self, index: &mut IndexCursor, passed: &mut u32, end: &mut u64) -> Result<()> {
        while let Some(leaf) = index.leaf_extent(self, *passed)?
            && leaf.start == *end
        {
            *passed += 1;
            *end = leaf.end;
        }
        Ok(())
    }

    fn verify_contents(self: &Arc<Self>) -> Result<()> {
        let mut order = Order::default();
        let mut stats = Stats::new(self.stats.table, self.stats.stamps, self.stats.columns.clone());
        let mut stream = self.scan_sequentially()?;
        while let Some(fragment) = stream.next()? {
            stats.fragment(&fragment)?;
            self.verify_order(&mut order, &fragment)?;
        }
        order.end().map_err(|reason| self.corrupt(reason))?;

        if self.stats.row_columns.is_none() {
            stats.row_columns = None;
        }
        if stats != self.stats {
            return Err(self.corrupt("the statistics do not match the data"));
        }
        Ok(())
    }

    fn verify_order(&self, order: &mut Order<Vec<u8>>, fragment: &Fragment<EncodedRow>) -> Result<()> {
        let ordered = match fragment {
            Fragment::Partition(header) => order.partition(header.key.token(), header.key.bytes()),
            Fragment::Row(key, _) => order.row(key.bytes()),
            Fragment::Change(bound, deletion) => order.change(bound.bytes(), *deletion),
        };
        ordered.map_err(|reason| self.corrupt(reason))
    }
}

/// Whether a block's prologue agrees with its partition's header, which is given with the number of its block. They
/// must agree, because lookups use the prologue and compactions use the header.
fn matches_header(continued: &Continued, header: Option<&(u32, PartitionHeader<EncodedRow>)>) -> bool {
    let Some((beginning, header)) = header else { return false };
    let is_static_row = match (&continued.static_row, &header.static_row) {
        (None, None) => true,
        (Some(StaticRow::Here(repeated)), Some(row)) => repeated == row,
        (Some(StaticRow::InBlock(block)), Some(_)) => block == beginning,
        _ => false,
    };
    is_static_row && continued.deletion == header.deletion
}

/// Whether the filter of a block's leaf admits everything in the block.
fn admits(filter: &Filter, known: &mut Known, block: &Block, begins_leaf: bool) -> Result<bool> {
    let resumed = block.continued().filter(|_| begins_leaf);
    let mut is_admitted = resumed.is_none_or(|continued| filter.admits_continued(known, continued));
    for entry in 0..block.len() {
        is_admitted &= filter.admits(known, &block.fragment(entry)?);
    }
    Ok(is_admitted)
}

/// Adds the block at `offset` to the vnode directory, as the builder did. Returns the block's last partition header.
fn note_vnodes(vnodes: &mut VnodeBuilder, block: &Block, offset: u64) -> Result<Option<PartitionHeader<EncodedRow>>> {
    let mut last = None;
    for entry in 0..block.len() {
        match block.fragment(entry)? {
            Fragment::Partition(header) => vnodes.partition(last.insert(header).key.token(), offset),
            Fragment::Row(..) => vnodes.row(),
            Fragment::Change(..) => vnodes.touch(),
        }
    }
    Ok(last)
}
