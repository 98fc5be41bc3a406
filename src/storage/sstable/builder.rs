//! Writes an SSTable sequentially, in key order.
//!
//! An entry's length is known before its block is chosen, so nothing is ever rolled back (tests `b113_*`). The content
//! hash is computed as the bytes are written. After an error the builder refuses to finish, so no manifest ever lists
//! an incomplete file.

use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::compress::Compressor;
use trefoil_model::codec::entry::{put_change, put_header, row_len};
use trefoil_model::codec::sha256::Sha256;
use trefoil_model::codec::sink::Sink;
use trefoil_model::{Bound, Deletion, Error, Fragment, PartitionHeader, Result};
use uuid::Uuid;

use self::indexer::{Indexer, Start};
use super::block::{BlockBuilder, Continued, StaticRow};
use super::format::{self, SECTIONS, Section};
use super::leaf::Paging;
use super::order::Order;
use super::partitions::{PartitionWatch, Size};
use super::stats::Stats;
use super::vnodes::VnodeBuilder;
use super::{BLOCK_BYTES_MAX, BuilderOptions, SstableMeta, file_name};
use crate::vfs::burst::burst_bytes;
use crate::vfs::{File, Vfs};

mod adopt;
mod indexer;

pub(super) use self::adopt::Fit;

/// The size of the write buffer, in bytes.
const WRITE_BYTES: usize = 256 * 1024;

/// A static row is repeated in every block of its partition if this many copies of it fit in a block.
const STATIC_ROWS_IN_A_BLOCK: usize = 8;

/// The bytes of a block's checksum and index entry, without the keys in that entry.
const BLOCK_OVERHEAD_BYTES: usize = 24;

/// Writes one SSTable, from start to end in key order.
pub struct Builder {
    options: BuilderOptions,
    output: Output,
    order: Order<Vec<u8>>,
    block: BlockBuilder,
    /// The state of the partition being written, for the prologue of a block that continues it.
    partition: Option<Continued>,
    /// The encoding of the current entry, unless it is a row.
    entry: Vec<u8>,
    /// The compressed form of the current block.
    stored: Vec<u8>,
    compressor: Compressor,
    indexer: Indexer,
    stats: Stats,
    vnodes: VnodeBuilder,
    /// The partition and position of the current block's first entry, for the index. `None` while the block is empty.
    first: Option<Start>,
    failed: Option<Error>,
    watch: Option<Arc<PartitionWatch>>,
    /// The size of the partition being written.
    size: Size,
}

impl Builder {
    /// Begins a file.
    pub fn create(vfs: &dyn Vfs, options: BuilderOptions, paging: Paging) -> Result<Builder> {
        Ok(Builder {
            output: Output::create(vfs, &options, paging.version())?,
            order: Order::default(),
            block: BlockBuilder::default(),
            partition: None,
            entry: Vec::new(),
            stored: Vec::new(),
            compressor: Compressor::new(paging.compression).with_small_blocks(paging.small_blocks),
            indexer: Indexer::new(paging),
            stats: Stats::new(options.table, options.stamps, options.columns.clone()),
            vnodes: VnodeBuilder::new(options.vnode_bits),
            first: None,
            failed: None,
            watch: None,
            size: Size::default(),
            options,
        })
    }

    /// Makes the builder report the size of each partition to `watch`.
    pub fn watched(self, watch: Arc<PartitionWatch>) -> Builder {
        Builder { watch: Some(watch), ..self }
    }

    /// Adds the next fragment. Fragments must come in forward order and obey the invariants of `model::fragment`. One
    /// that does not is refused with [`Error::Invalid`], and the file can then not be finished.
    pub fn add(&mut self, fragment: &Fragment<EncodedRow>) -> Result<()> {
        self.fragment(fragment)
    }

    /// The number of bytes written so far, without the current block.
    pub fn bytes(&self) -> u64 {
        self.output.offset
    }

    /// Writes the index, filter, statistics and footer, and syncs the file. Its name is durable only after `sync_dir`.
    pub fn finish(mut self) -> Result<SstableMeta> {
        if let Some(error) = self.failed {
            return Err(error);
        }

        self.order.end().map_err(|reason| out_of_order(&self.options, reason))?;
        self.leave_partition();
        self.cut_block()?;

        let [root, summary] = self.indexer.finish(self.compressor.dictionary(), &mut self.output)?;
        let parts = [root, summary, self.stats.encode(), self.vnodes.finish().encode()];
        self.output.finish(&self.options, parts.each_ref().map(Vec::as_slice))
    }

    /// Runs `put`, unless an earlier step has failed. An error is remembered, and returned by all later calls.
    #[inline]
    fn take(&mut self, put: impl FnOnce(&mut Builder) -> Result<()>) -> Result<()> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        put(self).inspect_err(|error| self.failed = Some(error.clone()))
    }

    /// Ends the current block if an entry of this length does not fit in it.
    #[inline]
    fn make_room(&mut self, entry_len: usize) -> Result<()> {
        if entry_len > BLOCK_BYTES_MAX / 2 {
            let reason = format!("a row of {entry_len} bytes is too large for an SSTable");
            return Err(Error::invalid(format!("table {}", self.options.table), reason));
        }

        let block_bytes = self.compressor.small_block_bytes().unwrap_or(self.options.block_bytes);
        if self.block.entries_len() + entry_len > block_bytes {
            self.cut_block()?;
        }
        Ok(())
    }

    /// Appends the current encoded entry to the block, which has room for it.
    fn push_entry(&mut self) {
        self.size.bytes += self.entry.len() as u64;
        self.compressor.begin_row(self.block.bytes().len());
        self.block.push(&self.entry);
    }

    /// If the next entry begins a block, writes the block's prologue and notes the entry's position `place` for the
    /// index.
    #[inline]
    fn begin_block_if_empty(&mut self, place: &[u8]) {
        if let (None, Some(partition)) = (&self.first, &self.partition) {
            let continued = (!place.is_empty()).then_some(partition);
            self.block.begin(continued);
            if let Some(continued) = continued {
                self.indexer.continued(continued);
            }
            self.first = Some((partition.key.clone(), Bytes::copy_from_slice(place)));
        }
    }

    fn leave_partition(&mut self) {
        let size = std::mem::take(&mut self.size);
        if let (Some(watch), Some(partition)) = (&self.watch, &self.partition) {
            watch.written(self.options.table, &partition.key, &size);
        }
    }

    fn enter_partition(&mut self, header: &PartitionHeader<EncodedRow>) {
        self.leave_partition();
        self.vnodes.partition(header.key.token(), self.output.offset);
        let static_row = |row: &EncodedRow| match row.bytes().len() <= self.options.block_bytes / STATIC_ROWS_IN_A_BLOCK
        {
            true => StaticRow::Here(row.clone()),
            false => StaticRow::InBlock(self.indexer.block_number()),
        };
        self.partition = Some(Continued {
            key: header.key.clone(),
            deletion: header.deletion,
            static_row: header.static_row.as_ref().map(static_row),
            in_force: None,
        });
    }

    /// Compresses and writes the current block, unless it is empty.
    fn cut_block(&mut self) -> Result<()> {
        let Some(first) = self.first.take() else { return Ok(()) };
        let (key, place) = &first;
        let overhead_bytes = BLOCK_OVERHEAD_BYTES + key.bytes().len() + place.len() + self.block.prologue_len();

        self.stored.clear();
        self.compressor.put_indexed(&mut self.stored, self.block.bytes(), overhead_bytes);
        self.put_stored(first, self.block.bytes().len())
    }

    /// Writes the current compressed block, whose first entry is at `start`.
    fn put_stored(&mut self, start: Start, body_len: usize) -> Result<()> {
        let (offset, len) = self.output.put_checked(&mut self.stored)?;
        self.indexer.count_body(body_len);
        self.vnodes.block_written(self.output.offset);
        self.block.clear();
        self.indexer.block_written(start, offset, len, &mut self.output)
    }
}

/// Bookkeeping for the index, filter, statistics and vnode directory, wherever an entry's bytes come from. The `see_*`
/// methods check and count an entry. The `place_*` methods record its location, once its block is chosen.
impl Builder {
    fn see_partition(&mut self, header: &PartitionHeader<EncodedRow>) -> Result<()> {
        let ordered = self.order.partition(header.key.token(), header.key.bytes());
        ordered.map_err(|reason| out_of_order(&self.options, reason))?;
        self.stats.partition(header)
    }

    #[inline]
    fn see_row(&mut self, key: &[u8], row: &[u8]) -> Result<()> {
        self.order.row(key).map_err(|reason| out_of_order(&self.options, reason))?;
        self.stats.row(key, row)
    }

    fn see_change(&mut self, bound: &Bound, deletion: Option<Deletion>) -> Result<()> {
        let ordered = self.order.change(bound.bytes(), deletion);
        ordered.map_err(|reason| out_of_order(&self.options, reason))?;
        self.stats.change(bound, deletion)
    }

    fn place_partition(&mut self, header: &PartitionHeader<EncodedRow>) {
        self.enter_partition(header);
        self.begin_block_if_empty(&[]);
        self.indexer.partition(header);
    }

    #[inline]
    fn place_row(&mut self, key: &[u8]) {
        self.vnodes.row();
        self.size.rows += 1;
        self.begin_block_if_empty(key);
        self.indexer.row(key);
    }

    fn place_change(&mut self, bound: &Bound, deletion: Option<Deletion>) {
        self.vnodes.touch();
        self.begin_block_if_empty(bound.bytes());
        self.indexer.change();
        if let Some(partition) = &mut self.partition {
            partition.in_force = deletion;
        }
    }
}

impl Sink for Builder {
    fn partition(&mut self, header: &PartitionHeader<EncodedRow>) -> Result<()> {
        self.take(|builder| {
            builder.see_partition(header)?;
            builder.entry.clear();
            put_header(&mut builder.entry, header);
            builder.make_room(builder.entry.len())?;
            builder.place_partition(header);
            builder.push_entry();
            Ok(())
        })
    }

    #[inline]
    fn row(&mut self, key: &[u8], row: &[u8]) -> Result<()> {
        self.take(|builder| {
            builder.see_row(key, row)?;
            let entry_len = row_len(key, row);
            builder.make_room(entry_len)?;
            builder.place_row(key);
            builder.size.bytes += entry_len as u64;
            builder.compressor.begin_row(builder.block.bytes().len());
            builder.block.push_row(key, row);
            Ok(())
        })
    }

    fn change(&mut self, bound: &Bound, deletion: Option<Deletion>) -> Result<()> {
        self.take(|builder| {
            builder.see_change(bound, deletion)?;
            builder.entry.clear();
            put_change(&mut builder.entry, bound, deletion);
            builder.make_room(builder.entry.len())?;
            builder.place_change(bound, deletion);
            builder.push_entry();
            Ok(())
        })
    }
}

#[cold]
fn out_of_order(options: &BuilderOptions, reason: &str) -> Error {
    Error::invalid(format!("SSTable {} of table {}", options.id, options.table), reason)
}

/// Appends to the file through a buffer, and computes its length and hash.
pub(super) struct Output {
    file: Arc<dyn File>,
    id: Uuid,
    version: u32,
    buffer: Vec<u8>,
    /// The number of bytes appended so far, including the buffer.
    offset: u64,
    /// The number of bytes that are synced.
    synced: u64,
    hasher: Sha256,
}

impl Output {
    /// Creates the file and writes its header.
    pub(super) fn create(vfs: &dyn Vfs, options: &BuilderOptions, version: u32) -> Result<Output> {
        let id = options.id;
        let file = vfs.create(&options.directory.join(file_name(id)))?;
        let buffer = Vec::with_capacity(WRITE_BYTES);
        let mut output = Output { file, id, version, buffer, offset: 0, synced: 0, hasher: Sha256::new() };
        output.put(&format::header(id, version))?;
        Ok(output)
    }

    /// The file's format version.
    pub(super) fn version(&self) -> u32 {
        self.version
    }

    /// The number of bytes appended so far.
    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    /// Appends the checksum to the body of a block or leaf, and writes it. Returns its offset and length.
    fn put_checked(&mut self, body: &mut Vec<u8>) -> Result<(u64, u32)> {
        let offset = self.offset;
        let crc = format::block_crc(self.id, offset, body);
        body.extend_from_slice(&crc.to_le_bytes());
        self.put(body)?;
        Ok((offset, body.len() as u32))
    }

    pub(super) fn put(&mut self, bytes: &[u8]) -> Result<()> {
        let write_max = WRITE_BYTES.max(burst_bytes() as usize);
        if bytes.len() > write_max {
            return bytes.chunks(write_max).try_for_each(|chunk| self.put(chunk));
        }

        if !self.buffer.is_empty() && self.buffer.len() + bytes.len() > WRITE_BYTES {
            self.flush()?;
        }
        if self.buffer.is_empty() && self.offset - self.synced >= burst_bytes() {
            self.file.sync()?;
            self.synced = self.offset;
        }

        if bytes.len() > WRITE_BYTES {
            // Buffering such a large write would gain nothing.
            self.file.write_at(bytes, self.offset)?;
            self.hasher.update(bytes);
            self.offset += bytes.len() as u64;
            return Ok(());
        }

        self.buffer.extend_from_slice(bytes);
        self.offset += bytes.len() as u64;
        Ok(())
    }

    fn flush(&mut self) -> Result<()> {
        self.file.write_at(&self.buffer, self.offset - self.buffer.len() as u64)?;
        self.hasher.update(&self.buffer);
        self.buffer.clear();
        self.buffer.shrink_to(WRITE_BYTES);
        Ok(())
    }

    /// Writes the sections and the footer, and makes everything durable.
    pub(super) fn finish(mut self, options: &BuilderOptions, parts: [&[u8]; SECTIONS]) -> Result<SstableMeta> {
        let BuilderOptions { id, table, stamps, .. } = *options;
        let mut sections = [Section { offset: 0, len: 0, crc: 0 }; SECTIONS];
        for (section, bytes) in sections.iter_mut().zip(parts) {
            *section = Section { offset: self.offset, len: bytes.len() as u64, crc: format::section_crc(id, bytes) };
            self.put(bytes)?;
        }

        self.put(&format::footer(id, self.version, &sections))?;
        self.flush()?;
        self.file.sync()?;
        Ok(SstableMeta { id, table, bytes: self.offset, hash: self.hasher.finish(), stamps })
    }
}
