//! Splits one stream into several SSTables at vnode boundaries.
//!
//! ```text
//! vnodes      0 1 2 3 | 4 5 6 7 | 8 9 ...      shards: aligned runs of 2^k vnodes, so any two shards are disjoint or
//! files       ──────── ── ────── ──────        nested; a shard much larger than the rest is split further if it has
//!                                              more than one vnode
//! ```
//!
//! **Invariant:** a partition is never split (tests `b049_*`). Files end between partitions, where no range tombstone
//! is open.

use std::ops::Range;

use crate::codec::EncodedRow;
use crate::codec::sink::Sink;
use crate::model::{Bound, Deletion, PartitionHeader, Stream, Vnode, VnodeBits};
use crate::sstable::{Builder, SstableMeta};
use crate::{Error, Result};

/// Within a shard a file is cut once it is this many times the target.
const OVERSIZE: u64 = 2;

/// Where files end.
#[derive(Debug, Clone, Copy)]
pub struct Cut {
    bits: VnodeBits,
    /// Vnodes of a shard, as a power of two.
    shard_bits: u8,
    target_bytes: u64,
}

impl Cut {
    /// Cuts for data that, spread over the whole ring at the density it has, would take `density` bytes.
    pub fn new(bits: VnodeBits, density: f64, target_bytes: u64) -> Cut {
        let mut shards = 0;
        // A file may be half as large again before twice as many are made.
        while shards < bits.bits() && density / f64::from(1u32 << shards) > target_bytes as f64 * 1.5 {
            shards += 1;
        }
        Cut { bits, shard_bits: bits.bits() - shards, target_bytes }
    }

    /// One file, of any size, for each aligned run of 2^`shard_bits` vnodes.
    pub(super) fn aligned(bits: VnodeBits, shard_bits: u8) -> Cut {
        Cut { bits, shard_bits, target_bytes: u64::MAX }
    }

    /// The vnodes that a file which begins with `first` can reach.
    pub fn shard(&self, first: Vnode) -> Range<u32> {
        let begin = first.0 >> self.shard_bits << self.shard_bits;
        first.0..begin + (1 << self.shard_bits)
    }

    /// Whether a file of so many bytes, whose last partition is in vnode `last`, ends before `vnode`.
    fn ends_before(&self, vnode: Vnode, last: Vnode, bytes: u64) -> bool {
        (vnode.0 >> self.shard_bits) != (last.0 >> self.shard_bits)
            || (vnode != last && bytes >= self.target_bytes.saturating_mul(OVERSIZE))
    }
}

/// Files that are being written, one behind the other. Files that were begun are the caller's to remove after an error.
pub struct Outputs<'a> {
    cut: Cut,
    begin: &'a mut dyn FnMut(Vnode) -> Result<Builder>,
    finished: Vec<SstableMeta>,
    /// The one at hand, and the vnode of its last partition.
    present: Option<(Builder, Vnode)>,
    /// A partition of which nothing has come but its key: without anything behind it it is left out.
    waiting: Option<PartitionHeader<EncodedRow>>,
}

impl<'a> Outputs<'a> {
    /// None yet; `begin` begins each.
    pub fn new(cut: Cut, begin: &'a mut dyn FnMut(Vnode) -> Result<Builder>) -> Outputs<'a> {
        Outputs { cut, begin, finished: Vec::new(), present: None, waiting: None }
    }

    /// The files, all durable but for their names.
    pub fn finish(mut self) -> Result<Vec<SstableMeta>> {
        self.finish_present()?;
        Ok(self.finished)
    }

    fn finish_present(&mut self) -> Result<()> {
        if let Some((builder, _)) = self.present.take() {
            self.finished.push(builder.finish()?);
        }
        Ok(())
    }

    fn begin_partition(&mut self, header: &PartitionHeader<EncodedRow>) -> Result<()> {
        let vnode = self.cut.bits.vnode(header.key.token());
        let ends = |(builder, last): &(Builder, Vnode)| self.cut.ends_before(vnode, *last, builder.bytes());
        if self.present.as_ref().is_none_or(ends) {
            self.finish_present()?;
            self.present = Some(((self.begin)(vnode)?, vnode));
        }
        let Some((builder, last)) = &mut self.present else { return Ok(()) };
        *last = vnode;
        builder.partition(header)
    }

    /// The file that takes what comes, now that something does.
    #[inline]
    fn builder(&mut self) -> Result<&mut Builder> {
        if let Some(header) = self.waiting.take() {
            self.begin_partition(&header)?;
        }
        match &mut self.present {
            Some((builder, _)) => Ok(builder),
            None => Err(Error::invalid("SSTable output stream", "does not begin with a partition")),
        }
    }
}

impl Sink for Outputs<'_> {
    fn partition(&mut self, header: &PartitionHeader<EncodedRow>) -> Result<()> {
        self.waiting = None;
        if header.says_something() {
            return self.begin_partition(header);
        }
        self.waiting = Some(header.clone());
        Ok(())
    }

    #[inline]
    fn row(&mut self, key: &[u8], row: &[u8]) -> Result<()> {
        self.builder()?.row(key, row)
    }

    fn change(&mut self, bound: &Bound, deletion: Option<Deletion>) -> Result<()> {
        self.builder()?.change(bound, deletion)
    }
}

/// Writes `stream` into files that `begin` begins, and answers them. Files that were begun are the caller's to remove
/// after an error.
pub fn write(
    stream: &mut impl Stream<EncodedRow>,
    cut: Cut,
    begin: &mut dyn FnMut(Vnode) -> Result<Builder>,
) -> Result<Vec<SstableMeta>> {
    let mut outputs = Outputs::new(cut, begin);
    while let Some(fragment) = stream.next()? {
        outputs.fragment(&fragment)?;
    }
    outputs.finish()
}
