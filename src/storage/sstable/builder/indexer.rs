//! Builds the index and the filter of a new SSTable, as leaves under a root (`leaf.rs`).
//!
//! An entry is reported after its block has been chosen, because a leaf's filter covers exactly the leaf's blocks.
//! One run of leaves and the root are held in memory. The root has one entry per leaf.

use bytes::Bytes;
use trefoil_model::{PartitionHeader, PartitionKey, Result};

use super::Output;
use crate::sstable::BLOCK_BYTES;
use crate::sstable::block::Continued;
use crate::sstable::bloom::{self, BloomBuilder};
use crate::sstable::filter::Known;
use crate::sstable::index::IndexBuilder;
use crate::sstable::leaf::{Leaf, Paging, Root, Summary};
use crate::sstable::stats::detached;

/// An index entry counts as at most this many bytes of its leaf. With long keys, leaves would otherwise have few
/// entries, and the root would be nearly as large as all of them.
const ENTRY_BYTES_COUNTED_MAX: usize = 512;

/// The partition and the place of a block's first entry.
pub(super) type Start = (PartitionKey, Bytes);

/// Builds the index and the filter of one new file.
pub(super) struct Indexer {
    paging: Paging,
    known: Known,
    /// The blocks written so far.
    blocks: u32,
    /// Their size before compression, each counted as at most full.
    body_bytes: u64,
    /// The start, the index and the filter's keys of the leaf being filled.
    start: Option<Start>,
    index: IndexBuilder,
    hashes: Vec<u64>,
    /// The bodies of full leaves that are not written yet, and their size.
    run: Vec<(Start, Vec<u8>)>,
    run_bytes: usize,
    /// The first block of each full leaf.
    firsts: Vec<u32>,
    root: IndexBuilder,
    summary: Summary,
}

impl Indexer {
    pub(super) fn new(paging: Paging) -> Indexer {
        Indexer {
            paging,
            known: Known::default(),
            blocks: 0,
            body_bytes: 0,
            start: None,
            index: IndexBuilder::default(),
            hashes: Vec::new(),
            run: Vec::new(),
            run_bytes: 0,
            firsts: Vec::new(),
            root: IndexBuilder::default(),
            summary: Summary::default(),
        }
    }

    /// The number of the block being filled.
    pub(super) fn block_number(&self) -> u32 {
        self.blocks
    }

    /// Notes that a block begins inside a partition.
    pub(super) fn continued(&mut self, continued: &Continued) {
        if self.index.count() == 0 {
            let hashes = self.known.resume(continued);
            self.add(hashes);
        }
    }

    pub(super) fn partition<R>(&mut self, header: &PartitionHeader<R>) {
        let hashes = self.known.partition(header);
        self.add(hashes);
    }

    #[inline]
    pub(super) fn row(&mut self, key: &[u8]) {
        let hash = self.known.row(key);
        self.add([hash]);
        self.summary.sample.add(hash.unwrap_or(self.known.partition_hash()));
    }

    pub(super) fn change(&mut self) {
        let hash = self.known.change();
        self.add([hash]);
    }

    #[inline]
    fn add<const N: usize>(&mut self, hashes: [Option<u64>; N]) {
        for hash in hashes.into_iter().flatten() {
            self.hashes.push(hash);
        }
    }

    /// Notes the size of a block before compression.
    pub(super) fn count_body(&mut self, len: usize) {
        self.body_bytes += len.min(BLOCK_BYTES) as u64;
    }

    /// Notes that a block of `len` bytes was written at `offset`. This may write leaves after it.
    pub(super) fn block_written(&mut self, start: Start, offset: u64, len: u32, output: &mut Output) -> Result<()> {
        let (key, place) = start;
        self.index.push(&key, &place, offset, len)?;
        self.blocks += 1;
        self.summary.block_bytes += u64::from(len);
        if self.start.is_none() {
            self.start = Some((detached(&key), place));
        }

        let index_bytes = self.index.entry_bytes().min(self.index.count() as usize * ENTRY_BYTES_COUNTED_MAX);
        if index_bytes + bloom::bytes_for(self.hashes.len()) >= self.paging.leaf_bytes {
            self.cut_leaf();
        }
        if self.run_bytes >= self.paging.run_bytes {
            self.write_run(output)?;
        }
        Ok(())
    }

    /// Writes the remaining leaves, and returns the file's root and summary.
    pub(super) fn finish(mut self, dictionary: Option<&Bytes>, output: &mut Output) -> Result<[Vec<u8>; 2]> {
        self.cut_leaf();
        self.write_run(output)?;

        self.summary.mean_body_bytes = self.body_bytes / u64::from(self.blocks.max(1));
        Ok([Root::encode(&self.firsts, &self.root.finish()), self.summary.encode(output.version(), dictionary)])
    }

    /// Ends the leaf being filled, unless it is empty.
    fn cut_leaf(&mut self) {
        let Some(start) = self.start.take() else { return };
        let index = std::mem::take(&mut self.index);
        let mut filter = BloomBuilder::new(self.hashes.len() as u64);
        for hash in self.hashes.drain(..) {
            filter.add(hash);
        }

        self.firsts.push(self.summary.blocks);
        self.summary.blocks += index.count();
        self.summary.leaves += 1;

        let body = Leaf::encode(&filter.finish(), &index.finish());
        self.run_bytes += body.len();
        self.run.push((start, body));
    }

    fn write_run(&mut self, output: &mut Output) -> Result<()> {
        self.run_bytes = 0;
        for ((key, place), mut body) in self.run.drain(..) {
            let (offset, len) = output.put_checked(&mut body)?;
            self.root.push(&key, &place, offset, len)?;
        }
        Ok(())
    }
}
