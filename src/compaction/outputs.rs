//! Splits one stream into several SSTables at aligned token boundaries.
//!
//! ```text
//! vnodes      0 1 2 3 | 4 5 6 7 | 8 9 ...      shards: aligned runs of 2^k vnodes, or a 2^k-th of a large vnode, so any
//! files       ──────── ── ────── ──────        two shards are disjoint or nested; a shard that is much larger than
//!                                              expected is split further
//! ```
//!
//! **Invariant:** a partition is never split (tests `b049_*`). Files end between partitions, where no range tombstone
//! is open.

use std::ops::Range;

use crate::codec::EncodedRow;
use crate::codec::sink::Sink;
use crate::model::{Bound, Deletion, PartitionHeader, Stream, Token, Vnode, VnodeBits};
use crate::sstable::{Builder, SstableMeta};
use crate::{Error, Result};

/// Within a shard a file is cut at the next vnode once it is this many times the target.
const OVERSIZE: u64 = 2;

/// At this many times the target, it is cut at the next partition.
const OVERSIZE_IN_VNODE: u64 = 4;

/// A vnode has at most 2^this shards.
pub(super) const SPLIT_BITS_MAX: u8 = 12;

/// Where files end.
#[derive(Debug, Clone, Copy)]
pub struct Cut {
    bits: VnodeBits,
    /// The ring has 2^this shards.
    shard_bits: u8,
    target_bytes: u64,
}

impl Cut {
    /// Cuts for data that, spread over the whole ring at the density it has, would take `density` bytes.
    pub fn new(bits: VnodeBits, density: f64, target_bytes: u64) -> Cut {
        let mut shard_bits = 0;
        // A file may be half as large again before twice as many are made.
        let is_oversized = |shard_bits: u8| density / (1_u64 << shard_bits) as f64 > target_bytes as f64 * 1.5;
        while shard_bits < bits.bits() + SPLIT_BITS_MAX && is_oversized(shard_bits) {
            shard_bits += 1;
        }
        Cut { bits, shard_bits, target_bytes }
    }

    /// One file, of any size, for each aligned run of 2^`run_bits` vnodes.
    pub(super) fn aligned(bits: VnodeBits, run_bits: u8) -> Cut {
        Cut { bits, shard_bits: bits.bits() - run_bits, target_bytes: u64::MAX }
    }

    /// The vnodes that a file which begins with `first` can reach.
    pub fn shard(&self, first: Vnode) -> Range<u32> {
        let run_bits = self.bits.bits().saturating_sub(self.shard_bits);
        let begin = first.0 >> run_bits << run_bits;
        first.0..begin + (1 << run_bits)
    }

    /// Into how many shards a vnode is divided.
    pub(crate) fn shards_per_vnode(&self) -> u64 {
        1 << self.shard_bits.saturating_sub(self.bits.bits())
    }

    /// Whether a file of so many bytes, whose last partition has the token `last`, ends before the token `next`.
    fn ends_before(&self, next: Token, last: Token, bytes: u64) -> bool {
        // The leading bits that two tokens share say which aligned ranges hold both.
        let common_bits = (next.0 ^ last.0).leading_zeros();
        common_bits < u32::from(self.shard_bits)
            || (common_bits < u32::from(self.bits.bits()) && bytes >= self.target_bytes.saturating_mul(OVERSIZE))
            || (next != last && bytes >= self.target_bytes.saturating_mul(OVERSIZE_IN_VNODE))
    }
}

/// Files that are being written, one behind the other. Files that were begun are the caller's to remove after an error.
pub struct Outputs<'a> {
    cut: Cut,
    begin: &'a mut dyn FnMut(Vnode) -> Result<Builder>,
    finished: Vec<SstableMeta>,
    /// The one at hand, and the token of its last partition.
    present: Option<(Builder, Token)>,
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
        let token = header.key.token();
        let ends = |(builder, last): &(Builder, Token)| self.cut.ends_before(token, *last, builder.bytes());
        if self.present.as_ref().is_none_or(ends) {
            self.finish_present()?;
            self.present = Some(((self.begin)(self.cut.bits.vnode(token))?, token));
        }
        let Some((builder, last)) = &mut self.present else { return Ok(()) };
        *last = token;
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
