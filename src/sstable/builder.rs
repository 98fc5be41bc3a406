//! Writes an SSTable sequentially, in key order.
//!
//! An entry's length is known before its block is chosen, so nothing is ever rolled back (tests `b113_*`). The content
//! hash is computed as the bytes are written. After an error the builder refuses to finish, so no manifest ever lists
//! an incomplete file.

use std::sync::Arc;

use bytes::Bytes;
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
use crate::codec::EncodedRow;
use crate::codec::compress::Compressor;
use crate::codec::entry::{put_change, put_header, row_len};
use crate::codec::sha256::Sha256;
use crate::codec::sink::Sink;
use crate::model::{Bound, Deletion, Fragment, PartitionHeader};
use crate::vfs::burst::burst_bytes;
use crate::vfs::{File, Vfs};
use crate::{Error, Result};

mod adopt;
mod indexer;

pub(super) use self::adopt::Fit;

/// Bytes gathered before they are written.
const WRITE_BYTES: usize = 256 * 1024;

/// A static row is repeated in every block of its partition if a block has room for so many of it.
const STATIC_ROWS_IN_A_BLOCK: usize = 8;

/// Writes a file, once, in order.
pub struct Builder {
    options: BuilderOptions,
    output: Output,
    order: Order<Vec<u8>>,
    block: BlockBuilder,
    /// The partition being written, as a block that continues it would begin.
    partition: Option<Continued>,
    /// The encoded entry at hand, unless it is a row.
    entry: Vec<u8>,
    /// The compressed block at hand.
    stored: Vec<u8>,
    compressor: Compressor,
    indexer: Indexer,
    stats: Stats,
    vnodes: VnodeBuilder,
    /// Partition and place of the first entry of the block being filled, for the index; `None`: it is empty.
    first: Option<Start>,
    failed: Option<Error>,
    watch: Option<Arc<PartitionWatch>>,
    /// Of the partition being written.
    size: Size,
}

impl Builder {
    /// Begins a file of format 3.
    pub fn create(vfs: &dyn Vfs, options: BuilderOptions) -> Result<Builder> {
        Builder::create_with(vfs, options, None)
    }

    /// The same, but of format 4 or 5 if `paging` is given. Those need no expected counts.
    #[doc(hidden)]
    pub fn create_with(vfs: &dyn Vfs, options: BuilderOptions, paging: Option<Paging>) -> Result<Builder> {
        Ok(Builder {
            output: Output::create(vfs, &options, paging)?,
            order: Order::default(),
            block: BlockBuilder::default(),
            partition: None,
            entry: Vec::new(),
            stored: Vec::new(),
            compressor: Compressor::new(paging.map(|paging| paging.compression).unwrap_or_default()),
            indexer: Indexer::new(&options, paging),
            stats: Stats::new(options.table, options.stamps, options.columns.clone()),
            vnodes: VnodeBuilder::new(options.vnode_bits),
            first: None,
            failed: None,
            watch: None,
            size: Size::default(),
            options,
        })
    }

    /// With an eye on how large partitions are.
    pub fn watched(self, watch: Arc<PartitionWatch>) -> Builder {
        Builder { watch: Some(watch), ..self }
    }

    /// Adds the next fragment; forward order, with the invariants of `model::fragment`. A fragment that breaks them is
    /// refused with [`Error::Invalid`], and the file cannot be finished any more.
    pub fn add(&mut self, fragment: &Fragment<EncodedRow>) -> Result<()> {
        self.fragment(fragment)
    }

    /// Bytes of blocks written so far.
    pub fn bytes(&self) -> u64 {
        self.output.offset
    }

    /// Writes index, filter, statistics and footer and makes the file durable (its name is durable after `sync_dir`).
    pub fn finish(mut self) -> Result<SstableMeta> {
        if let Some(error) = self.failed {
            return Err(error);
        }
        self.order.end().map_err(|reason| out_of_order(&self.options, reason))?;
        self.leave_partition();
        self.cut_block()?;
        let [first, second] = self.indexer.finish(&mut self.output)?;
        let parts = [first, second, self.stats.encode(), self.vnodes.finish().encode()];
        self.output.finish(&self.options, parts.each_ref().map(Vec::as_slice))
    }

    /// Takes something, unless anything before has failed.
    #[inline]
    fn take(&mut self, put: impl FnOnce(&mut Builder) -> Result<()>) -> Result<()> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        put(self).inspect_err(|error| self.failed = Some(error.clone()))
    }

    /// Sees to it that an entry of this length goes into a block that has room for it.
    #[inline]
    fn make_room(&mut self, entry_len: usize) -> Result<()> {
        if entry_len > BLOCK_BYTES_MAX / 2 {
            let reason = format!("a row of {entry_len} bytes is too large for an SSTable");
            return Err(Error::invalid(format!("table {}", self.options.table), reason));
        }
        if self.block.entries_len() + entry_len > self.options.block_bytes {
            self.cut_block()?;
        }
        Ok(())
    }

    /// Puts the encoded entry at hand into the block, which has room for it.
    fn push_entry(&mut self) {
        self.size.bytes += self.entry.len() as u64;
        self.compressor.begin_row(self.block.bytes().len());
        self.block.push(&self.entry);
    }

    /// Notes that the next entry stands at `place` within the partition, where it begins a block.
    #[inline]
    fn enter(&mut self, place: &[u8]) {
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

    /// Writes the block at hand, if it holds anything.
    fn cut_block(&mut self) -> Result<()> {
        let Some(first) = self.first.take() else { return Ok(()) };
        self.stored.clear();
        self.compressor.put(&mut self.stored, self.block.bytes());
        self.put_stored(first)
    }

    /// Writes the compressed block at hand, whose first entry stands at this place.
    fn put_stored(&mut self, start: Start) -> Result<()> {
        let (offset, len) = self.output.put_checked(&mut self.stored)?;
        self.vnodes.block_written(self.output.offset);
        self.block.clear();
        self.indexer.block_written(start, offset, len, &mut self.output)
    }
}

/// What index, filter, statistics and vnode directory must know of an entry, wherever its bytes come from: first what it is, then,
/// once it is decided which block it goes into, where it stands.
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
        self.enter(&[]);
        self.indexer.partition(header);
    }

    #[inline]
    fn place_row(&mut self, key: &[u8]) {
        self.vnodes.row();
        self.size.rows += 1;
        self.enter(key);
        self.indexer.row(key);
    }

    fn place_change(&mut self, bound: &Bound, deletion: Option<Deletion>) {
        self.vnodes.touch();
        self.enter(bound.bytes());
        self.indexer.change();
        self.partition.iter_mut().for_each(|partition| partition.in_force = deletion);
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

/// The file at its end: buffered, hashed, counted.
pub(super) struct Output {
    file: Arc<dyn File>,
    id: Uuid,
    version: u32,
    buffer: Vec<u8>,
    /// Everything put so far, the buffer included.
    offset: u64,
    /// What is durable of it.
    synced: u64,
    hasher: Sha256,
}

impl Output {
    /// Creates the file and puts its header: that of the paged format if `paging` is given.
    pub(super) fn create(vfs: &dyn Vfs, options: &BuilderOptions, paging: Option<Paging>) -> Result<Output> {
        let (id, version) = (options.id, paging.map_or(format::RESIDENT_VERSION, Paging::version));
        let (file, buffer) = (vfs.create(&options.directory.join(file_name(id)))?, Vec::with_capacity(WRITE_BYTES));
        let mut output = Output { file, id, version, buffer, offset: 0, synced: 0, hasher: Sha256::new() };
        output.put(&format::header(id, version))?;
        Ok(output)
    }

    /// The length of everything put so far.
    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    /// Appends the checksum to the body of a block or leaf, and puts it. Returns its offset and length.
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
            // Nothing is gained by gathering it first.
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
