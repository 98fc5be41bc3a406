//! The file that lists the rows of one flush.
//!
//! ```text
//! key file   TRFLKEY1 | frame, salt 0, of the index | frame, salt 1, of a block | frame, salt 2, of a block | ...
//! index      [first token | size of the frame]          block   [partition key | slices], ascending, of one vnode
//! ```

use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::codec::frame::{FRAME_HEADER_BYTES, Framed, claimed_bytes, put_frame, read_frame};
use trefoil_model::codec::wire::Wire;
use trefoil_model::{
    Bound, Corrupt, Direction, Fragment, PartitionKey, Result, ScanRange, Slice, Token, TokenRange, Vnode, VnodeBits,
};

use super::slices::Slices;
use crate::memtable::Memtable;

const MAGIC: &[u8; 8] = b"TRFLKEY1";
const WHAT: &str = "list of changed rows";

/// A block ends once it has about this size.
const BLOCK_BYTES: usize = 16 << 10;

/// The changed rows of some partitions. A partition without slices has only a changed static row.
type Block = Vec<(PartitionKey, Slices)>;

/// Returns the bytes of a file at an offset and with a length.
pub(super) type ReadAt<'a> = &'a dyn Fn(u64, usize) -> Result<Bytes>;

/// The key file of a frozen memtable. A deletion is listed as all the rows that it could cover.
pub(super) fn encode(memtable: &Arc<Memtable>, vnode_bits: VnodeBits) -> Result<Vec<u8>> {
    let everything = ScanRange { after: None, tokens: TokenRange::ALL };
    let mut fragments = memtable.scan(everything, &[Slice::all()], Direction::Forward);
    let mut writer = Writer::new(vnode_bits);

    // The start of the deleted range that the scan is in.
    let mut deleted_from: Option<Bound> = None;
    while let Some(fragment) = fragments.next()? {
        match fragment {
            Fragment::Partition(header) => {
                let slices = if header.deletion.is_some() { Slices::all() } else { Slices::default() };
                writer.begin_partition(header.key, slices);
            }
            Fragment::Row(key, _) if deleted_from.is_none() => writer.push(Slice::one(&key)),
            Fragment::Row(..) => {}
            Fragment::Change(bound, deletion) => {
                if let Some(start) = deleted_from.take() {
                    writer.push(Slice { start, end: bound.clone() });
                }
                deleted_from = deletion.map(|_| bound);
            }
        }
    }
    Ok(writer.finish())
}

struct Writer {
    vnode_bits: VnodeBits,
    index: Vec<(Token, u64)>,
    frames: Vec<u8>,
    block: Block,
    /// The size of the open block, without its last partition.
    block_bytes: usize,
}

impl Writer {
    fn new(vnode_bits: VnodeBits) -> Writer {
        Writer { vnode_bits, index: Vec::new(), frames: Vec::new(), block: Block::new(), block_bytes: 0 }
    }

    fn begin_partition(&mut self, key: PartitionKey, slices: Slices) {
        if let Some((last, last_slices)) = self.block.last() {
            self.block_bytes += last.bytes().len() + last_slices.bytes();
            let is_next_vnode = self.vnode_bits.vnode(last.token()) != self.vnode_bits.vnode(key.token());
            if is_next_vnode || self.block_bytes >= BLOCK_BYTES {
                self.end_block();
            }
        }
        self.block.push((key, slices));
    }

    fn push(&mut self, slice: Slice) {
        if let Some((_, slices)) = self.block.last_mut() {
            slices.push(slice);
        }
    }

    fn end_block(&mut self) {
        let Some((first, _)) = self.block.first() else { return };
        let offset = self.frames.len();
        put_frame(&mut self.frames, self.index.len() as u64 + 1, &self.block.to_wire());
        self.index.push((first.token(), (self.frames.len() - offset) as u64));

        self.block.clear();
        self.block_bytes = 0;
    }

    fn finish(mut self) -> Vec<u8> {
        self.end_block();

        let mut file = MAGIC.to_vec();
        put_frame(&mut file, 0, &self.index.to_wire());
        file.extend(self.frames);
        file
    }
}

/// The location of a block.
#[derive(Debug)]
struct Entry {
    first_token: Token,
    offset: u64,
    bytes: usize,
}

/// The blocks of a key file.
#[derive(Debug)]
pub(super) struct Index(Vec<Entry>);

impl Index {
    /// Reads the index of a file of `file_bytes`.
    pub(super) fn decode(read_at: ReadAt<'_>, file_bytes: u64) -> Result<Index> {
        let damaged = |reason: &str| Err(Corrupt::new(WHAT, reason).into());
        let head_bytes = MAGIC.len() + FRAME_HEADER_BYTES;
        if file_bytes < head_bytes as u64 {
            return damaged("the file is truncated");
        }

        let head = read_at(0, head_bytes)?;
        let frame_bytes = claimed_bytes(&head[MAGIC.len()..]);
        let mut offset = MAGIC.len() as u64 + frame_bytes;
        if !head.starts_with(MAGIC) || offset > file_bytes {
            return damaged("wrong magic number or length");
        }

        let mut entries = Vec::new();
        for (first_token, bytes) in unframe::<Vec<(Token, u64)>>(read_at(MAGIC.len() as u64, frame_bytes as usize)?, 0)?
        {
            entries.push(Entry { first_token, offset, bytes: bytes as usize });
            offset = offset.saturating_add(bytes);
        }
        if offset != file_bytes || !entries.is_sorted_by_key(|entry| entry.first_token) {
            return damaged("the index does not fit the file");
        }
        Ok(Index(entries))
    }

    /// The offset of the first block, which is the size of the index.
    pub(super) fn bytes(&self) -> u64 {
        self.0.first().map_or(0, |entry| entry.offset)
    }

    /// The numbers of the blocks that may list partitions of a vnode from `token` on.
    pub(super) fn blocks(&self, vnode_bits: VnodeBits, vnode: Vnode, token: Token) -> std::ops::Range<usize> {
        let start = self.0.partition_point(|entry| vnode_bits.vnode(entry.first_token) < vnode);
        let end = self.0.partition_point(|entry| vnode_bits.vnode(entry.first_token) <= vnode);

        // Partitions with one token may span several blocks.
        let below = self.0[start..end].partition_point(|entry| entry.first_token < token);
        start + below.saturating_sub(1)..end
    }

    /// Reads one block, and adds its size to `read_bytes`.
    pub(super) fn read_block(&self, read_at: ReadAt<'_>, number: usize, read_bytes: &mut u64) -> Result<Block> {
        let entry = &self.0[number];
        *read_bytes += entry.bytes as u64;
        unframe(read_at(entry.offset, entry.bytes)?, number as u64 + 1)
    }
}

/// Decodes bytes that are exactly one frame.
pub(super) fn unframe<T: Wire>(frame: Bytes, salt: u64) -> Result<T> {
    match read_frame(&frame, salt) {
        Framed::Whole(payload, taken) if taken == frame.len() => T::from_wire(WHAT, payload),
        _ => Err(Corrupt::new(WHAT, "wrong length or checksum").into()),
    }
}

/// Decodes a whole key file, and returns the number of its partitions.
pub fn decode_key_file(file: &Bytes) -> Result<usize> {
    let read_at = |offset: u64, bytes: usize| Ok(file.slice(offset as usize..offset as usize + bytes));
    let index = Index::decode(&read_at, file.len() as u64)?;
    (0..index.0.len()).map(|number| Ok(index.read_block(&read_at, number, &mut 0)?.len())).sum()
}
