//! The vnode directory: the location of each vnode's data in an SSTable.
//!
//! ```text
//! directory   vnode bits u8 | count varint | vnode ...    ascending, those without partitions are left out
//! vnode       number varint | start, end of its blocks in the file: u64 each | partitions varint | rows varint
//! ```
//!
//! SSTables are sorted by token, so a vnode is a run of blocks. A block in which one vnode ends and the next starts
//! belongs to both runs. (Splitting blocks at vnode boundaries would turn every small file into a thousand tiny
//! blocks.)

use std::ops::Range;

use bytes::Bytes;
use trefoil_model::codec::varint::{Reader, put_varint};
use trefoil_model::{Result, Token, Vnode, VnodeBits};

/// A vnode takes at least this many bytes of the directory.
const VNODE_LEAST_BYTES: usize = 19;

/// The location and size of one vnode's data in a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VnodeSpan {
    /// The vnode.
    pub vnode: Vnode,
    /// The byte range of the blocks that hold any of its data.
    pub blocks: Range<u64>,
    /// The number of its partitions.
    pub partitions: u64,
    /// The number of its rows. Static rows are not counted.
    pub rows: u64,
}

/// The vnodes that a file holds. The number of vnodes in the ring is fixed when the file is written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VnodeDirectory {
    /// The number of vnodes.
    pub bits: VnodeBits,
    /// The vnodes that have partitions in the file, in ascending order.
    pub spans: Vec<VnodeSpan>,
}

/// A directory that is being written.
pub(super) struct VnodeBuilder {
    directory: VnodeDirectory,
    /// The index of the first span that has data in the current block. All later spans do too.
    touched: usize,
}

impl VnodeBuilder {
    /// An empty directory.
    pub(super) fn new(bits: VnodeBits) -> VnodeBuilder {
        VnodeBuilder { directory: VnodeDirectory { bits, spans: Vec::new() }, touched: 0 }
    }

    /// Counts a partition that begins in the block that will be written at offset `block_at`.
    pub(super) fn partition(&mut self, token: Token, block_at: u64) {
        let VnodeDirectory { bits, spans } = &mut self.directory;
        let vnode = bits.vnode(token);
        if spans.last().is_none_or(|span| span.vnode != vnode) {
            spans.push(VnodeSpan { vnode, blocks: block_at..block_at, partitions: 0, rows: 0 });
        }
        if let Some(span) = spans.last_mut() {
            span.partitions += 1;
        }
        self.touch();
    }

    /// Counts a row of the current partition in the current block.
    pub(super) fn row(&mut self) {
        if let Some(span) = self.directory.spans.last_mut() {
            span.rows += 1;
        }
        self.touch();
    }

    /// Notes that the current block holds an entry of the current partition, such as a change of the range deletion.
    pub(super) fn touch(&mut self) {
        self.touched = self.touched.min(self.directory.spans.len().saturating_sub(1));
    }

    /// Notes that the current block was written, and ends at offset `end`.
    pub(super) fn block_written(&mut self, end: u64) {
        for span in &mut self.directory.spans[self.touched..] {
            span.blocks.end = end;
        }
        self.touched = self.directory.spans.len();
    }

    /// Returns the finished directory.
    pub(super) fn finish(self) -> VnodeDirectory {
        self.directory
    }
}

impl VnodeDirectory {
    /// The section's bytes.
    pub(super) fn encode(&self) -> Vec<u8> {
        let VnodeDirectory { bits, spans } = self;
        let mut out = vec![bits.bits()];
        put_varint(&mut out, spans.len() as u64);
        for span in spans {
            put_varint(&mut out, u64::from(span.vnode.0));
            out.extend_from_slice(&span.blocks.start.to_le_bytes());
            out.extend_from_slice(&span.blocks.end.to_le_bytes());
            put_varint(&mut out, span.partitions);
            put_varint(&mut out, span.rows);
        }
        out
    }

    /// Reads a section's bytes.
    pub(super) fn decode(bytes: Bytes) -> Result<VnodeDirectory> {
        let mut reader = Reader::new("vnode directory", bytes);
        let bits = reader.u8()?;
        let bits =
            VnodeBits::new(bits).ok_or_else(|| reader.corrupt(format!("invalid number of vnode bits: {bits}")))?;

        let count = reader.count(VNODE_LEAST_BYTES)?;
        let mut spans: Vec<VnodeSpan> = Vec::with_capacity(count);
        for _ in 0..count {
            let vnode = Vnode(reader.varint_u32()?);
            let blocks = reader.u64()?..reader.u64()?;
            let partitions = reader.varint()?;
            let rows = reader.varint()?;
            if vnode.0 >= bits.count() || spans.last().is_some_and(|before| before.vnode >= vnode) {
                return Err(reader.corrupt("vnodes are not in ascending order").into());
            }
            spans.push(VnodeSpan { vnode, blocks, partitions, rows });
        }

        reader.end()?;
        Ok(VnodeDirectory { bits, spans })
    }

    /// The span of `vnode`, if the file holds any of its data.
    pub fn span(&self, vnode: Vnode) -> Option<&VnodeSpan> {
        let at = self.spans.binary_search_by_key(&vnode, |span| span.vnode).ok()?;
        Some(&self.spans[at])
    }
}
