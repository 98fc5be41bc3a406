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

use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::sink::Sink;
use trefoil_model::{Bound, Deletion, Error, PartitionHeader, Result, Stream, Token, VnodeBits};

use crate::sstable::{Builder, SstableMeta};

/// Within a shard, a file ends at the next vnode boundary once it has reached this multiple of the target size.
const OVERSIZE: u64 = 2;

/// At this multiple of the target size, a file ends at the next partition.
const OVERSIZE_IN_VNODE: u64 = 4;

/// A vnode has at most 2^this shards.
pub(super) const SPLIT_BITS_MAX: u8 = 12;

/// The rule for splitting output into files.
#[derive(Debug, Clone, Copy)]
pub struct Cut {
    bits: VnodeBits,
    /// The ring has 2^this shards.
    shard_bits: u8,
    target_bytes: u64,
}

impl Cut {
    /// Chooses the shard size for data that would take `density` bytes if it covered the whole ring.
    pub fn new(bits: VnodeBits, density: f64, target_bytes: u64) -> Cut {
        let mut shard_bits = 0;
        // Files may exceed the target by half before their number is doubled.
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

    /// The vnodes that a file can cover if it begins in vnode `first`.
    #[cfg(test)]
    pub(super) fn shard(&self, first: trefoil_model::Vnode) -> std::ops::Range<u32> {
        let run_bits = self.bits.bits().saturating_sub(self.shard_bits);
        let begin = first.0 >> run_bits << run_bits;
        first.0..begin + (1 << run_bits)
    }

    /// Whether a file of `bytes` bytes, whose last partition has the token `last`, must end before the token `next`.
    fn ends_before(&self, next: Token, last: Token, bytes: u64) -> bool {
        // The leading bits that two tokens share say which aligned ranges hold both.
        let common_bits = (next.0 ^ last.0).leading_zeros();
        common_bits < u32::from(self.shard_bits)
            || (common_bits < u32::from(self.bits.bits()) && bytes >= self.target_bytes.saturating_mul(OVERSIZE))
            || (next != last && bytes >= self.target_bytes.saturating_mul(OVERSIZE_IN_VNODE))
    }
}

/// A sink that writes a sequence of SSTables. After an error, the caller must remove the files that were started.
pub struct Outputs<'a> {
    cut: Cut,
    begin: &'a mut dyn FnMut() -> Result<Builder>,
    finished: Vec<SstableMeta>,
    /// The file being written, and the token of its last partition.
    present: Option<(Builder, Token)>,
    /// A partition header that holds only its key. It is omitted unless data follows it.
    waiting: Option<PartitionHeader<EncodedRow>>,
}

impl<'a> Outputs<'a> {
    /// Creates the sink. `begin` is called to start each file.
    pub fn new(cut: Cut, begin: &'a mut dyn FnMut() -> Result<Builder>) -> Outputs<'a> {
        Outputs { cut, begin, finished: Vec::new(), present: None, waiting: None }
    }

    /// Finishes the last file, and returns all files. Their contents are durable, but their directory entries are not.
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
            self.present = Some(((self.begin)()?, token));
        }

        let Some((builder, last)) = &mut self.present else { return Ok(()) };
        *last = token;
        builder.partition(header)
    }

    /// Returns the file for the next row or range tombstone, after writing a pending partition header.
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

/// Writes `stream` to files that `begin` starts, and returns them. After an error, the caller must remove the files
/// that were started.
pub fn write(
    stream: &mut impl Stream<EncodedRow>,
    cut: Cut,
    begin: &mut dyn FnMut() -> Result<Builder>,
) -> Result<Vec<SstableMeta>> {
    let mut outputs = Outputs::new(cut, begin);
    while let Some(fragment) = stream.next()? {
        outputs.fragment(&fragment)?;
    }
    outputs.finish()
}
