//! An open SSTable, and access to its blocks and leaves.

use std::borrow::Cow;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use trefoil_model::codec::compress::{Dictionary, decompressed_bytes, read_block};
use trefoil_model::{Corrupt, Error, PartitionKey, ReadCost, Result, Token};
use uuid::Uuid;

use super::block::Block;
use super::cache::BlockCache;
use super::format::{self, BLOCK_CRC_BYTES, FOOTER_BYTES, HEADER_BYTES, Section};
use super::held::HeldVnodes;
use super::index::IndexEntry;
use super::leaf::{Leaf, Root, Summary};
use super::read::cursor::{Fetch, IndexCursor};
use super::read::{large_blocks, nonblocking};
use super::sizes::SizeSample;
use super::stats::Stats;
use super::vnodes::VnodeDirectory;
use super::{Access, BLOCK_BYTES_MAX, legacy};
use crate::vfs::{File, Vfs};

/// The maximum number of groups of vnodes whose counts a paged file keeps in memory.
const VNODE_GROUPS_MAX: usize = 32;

/// An open file. Up to format 3, everything but its blocks is held in memory. Of format 4, only the statistics and two
/// small summaries are; the index and the filter are paged through the cache.
pub struct Sstable {
    pub(super) id: Uuid,
    pub(super) version: u32,
    pub(super) path: PathBuf,
    pub(super) file: Arc<dyn File>,
    pub(super) bytes: u64,
    /// Where the blocks and leaves end, and the sections begin.
    pub(super) blocks_end: u64,
    pub(super) index: FileIndex,
    pub(super) stats: Stats,
    pub(super) held: HeldVnodes,
    /// In a paged file, empty until [`Sstable::vnodes`] is called.
    pub(super) vnodes: OnceLock<VnodeDirectory>,
    /// Empty until [`Sstable::sample_sizes`] is called.
    pub(super) size_sample: OnceLock<SizeSample>,
    pub(super) cache: Arc<BlockCache>,
}

/// A file's index and filter. Use them through an [`IndexCursor`].
pub(super) enum FileIndex {
    Resident(Leaf),
    Paged(Paged),
}

/// The sections of a paged file that are read on demand, and its summary.
pub(super) struct Paged {
    root: Section,
    /// The summary, which holds the dictionary.
    dictionary: Section,
    vnodes: Section,
    pub(super) summary: Summary,
    /// The root, once a lookup has found it too large for the cache.
    pub(super) large_root: OnceLock<Arc<Root>>,
}

impl Sstable {
    /// Opens a file and checks its header, its footer and the sections that it reads against their checksums. Damage to
    /// a paged index or filter is found when that part is used.
    pub fn open(vfs: &dyn Vfs, path: &Path, cache: Arc<BlockCache>) -> Result<Sstable> {
        let file = vfs.open_immutable(path)?;
        let bytes = file.len()?;
        let Some(footer_at) = bytes.checked_sub(FOOTER_BYTES as u64).filter(|at| *at >= HEADER_BYTES as u64) else {
            let reason = format!("length {bytes} is too short for the header and footer");
            return Err(Corrupt::new("SSTable", reason).at(path, bytes).into());
        };

        let header = read_at(&*file, 0, HEADER_BYTES)?;
        let footer = read_at(&*file, footer_at, FOOTER_BYTES)?;
        let (id, version) = match format::read_header(header, path) {
            // A newer build would have written its version to both the header and the footer.
            Err(Error::Version { found, .. }) if format::is_readable_footer(footer.clone()) => {
                let reason = format!("the header has format version {found}, but the footer does not");
                return Err(Corrupt::new("SSTable header", reason).at(path, 0).into());
            }
            read => read.map_err(|error| error.in_file(path, 0))?,
        };
        let sections =
            format::read_footer(footer, id, version, bytes).map_err(|error| error.in_file(path, footer_at))?;

        let [first, second, stats, vnodes] = sections;
        let blocks_end = first.offset;
        let is_paged = version >= format::PAGED_VERSION;
        let index = if is_paged {
            let summary = section(&*file, path, id, second, |bytes| Summary::decode(bytes, version, first.len))?;
            FileIndex::Paged(Paged { root: first, dictionary: second, vnodes, summary, large_root: OnceLock::new() })
        } else {
            FileIndex::Resident(legacy::read_leaf(&*file, path, id, version, sections)?)
        };

        let stats = section(&*file, path, id, stats, |bytes| Stats::decode(bytes, version))?;
        let directory = section(&*file, path, id, vnodes, VnodeDirectory::decode)?;
        let held = HeldVnodes::of(&directory, if is_paged { VNODE_GROUPS_MAX } else { usize::MAX });
        let vnodes = if is_paged { OnceLock::new() } else { OnceLock::from(directory) };
        let path = path.to_owned();
        let size_sample = OnceLock::new();
        Ok(Sstable { id, version, path, file, bytes, blocks_end, index, stats, held, vnodes, size_sample, cache })
    }

    /// The first and the last token of the file `id`, without reading its index. `None` if it is empty.
    pub fn read_token_bounds(vfs: &dyn Vfs, path: &Path, id: Uuid) -> Result<Option<(Token, Token)>> {
        let file = vfs.open_immutable(path)?;
        let bytes = file.len()?;
        let Some(footer_at) = bytes.checked_sub(FOOTER_BYTES as u64).filter(|at| *at >= HEADER_BYTES as u64) else {
            return Err(Corrupt::new("SSTable", "it is too short for the header and footer").at(path, bytes).into());
        };

        let (_, version) = format::read_header(read_at(&*file, 0, HEADER_BYTES)?, path)?;
        // The checksums of another file do not match under this ID.
        let [_, _, stats, _] = format::read_footer(read_at(&*file, footer_at, FOOTER_BYTES)?, id, version, bytes)?;
        let stats = section(&*file, path, id, stats, |bytes| Stats::decode(bytes, version))?;
        Ok(stats.keys.as_ref().map(|(first, last)| (first.token(), last.token())))
    }

    /// Frees the column list of the statistics, for a user that knows the table's schema.
    pub(crate) fn without_columns(mut self) -> Sstable {
        self.stats.forget_columns();
        self
    }

    /// The file's ID.
    pub fn id(&self) -> Uuid {
        self.id
    }

    /// Whether its format allows zstd blocks.
    pub(crate) fn may_have_zstd(&self) -> bool {
        self.version >= format::ZSTD_VERSION
    }

    pub(crate) fn has_newest_format(&self) -> bool {
        self.version == format::VERSION
    }

    /// The file's length in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The memory held outside the cache for its index, filter and vnode directory, in bytes.
    pub fn index_bytes(&self) -> u64 {
        let index = match &self.index {
            FileIndex::Resident(leaf) => leaf.weight_bytes(),
            FileIndex::Paged(paged) => {
                paged.summary.sample.weight_bytes() + paged.large_root.get().map_or(0, |root| root.weight_bytes())
            }
        };
        let directory = self.vnodes.get().map_or(0, |directory| size_of_val(&*directory.spans));
        index + directory as u64 + self.held.weight_bytes()
    }

    /// Its whole index and filter, unless they are paged.
    pub(super) fn resident(&self) -> Option<&Leaf> {
        match &self.index {
            FileIndex::Resident(leaf) => Some(leaf),
            FileIndex::Paged(_) => None,
        }
    }

    /// Checks that the file still has the length it was opened with.
    pub(crate) fn check_length(&self) -> Result<()> {
        match self.file.len()? {
            found if found == self.bytes => Ok(()),
            found => Err(self.corrupt(format!("the file length changed from {} to {found} bytes", self.bytes))),
        }
    }

    /// The number of blocks.
    pub fn blocks(&self) -> u32 {
        match &self.index {
            FileIndex::Resident(leaf) => leaf.index.count(),
            FileIndex::Paged(paged) => paged.summary.blocks,
        }
    }

    /// The stored size of all blocks, in bytes.
    pub fn block_bytes(&self) -> u64 {
        match &self.index {
            FileIndex::Resident(_) => self.blocks_end - HEADER_BYTES as u64,
            FileIndex::Paged(paged) => paged.summary.block_bytes,
        }
    }

    /// The statistics of the file's contents.
    pub fn stats(&self) -> &Stats {
        &self.stats
    }

    /// Whether the file may hold any data of the partition. `false` is certain. A paged filter may have to be read from
    /// the disk; if that fails, the result is `true`.
    pub fn may_hold_partition(&self, key: &PartitionKey) -> bool {
        let mut index = IndexCursor::new(Fetch::Cached(Access::Disk));
        self.spans(key) && self.filter_admits_partition(&mut index, key).unwrap_or(true)
    }

    /// Whether the partition lies between the file's first and last partition.
    pub(super) fn spans(&self, key: &PartitionKey) -> bool {
        self.stats.keys.as_ref().is_some_and(|(first, last)| (first..=last).contains(&key))
    }

    /// The vnode directory, which locates each vnode's blocks in the file.
    ///
    /// A paged file reads its directory again at the first call, and keeps it from then on. If that read fails, the
    /// vnodes are still exact, but their counts are estimates and each has the range of all blocks.
    pub fn vnodes(&self) -> &VnodeDirectory {
        self.vnodes.get_or_init(|| match self.read_vnodes() {
            Ok(directory) => directory.into_owned(),
            Err(_) => self.held.estimated_directory(HEADER_BYTES as u64..self.blocks_end),
        })
    }

    /// The vnodes that it holds. A store uses this instead of [`Sstable::vnodes`]: it reads nothing and is small.
    pub(crate) fn held_vnodes(&self) -> &HeldVnodes {
        &self.held
    }

    /// The vnode directory as it was written.
    pub(super) fn read_vnodes(&self) -> Result<Cow<'_, VnodeDirectory>> {
        match &self.index {
            FileIndex::Resident(_) => Ok(Cow::Borrowed(self.vnodes())),
            FileIndex::Paged(paged) => self.read_section(paged.vnodes, VnodeDirectory::decode).map(Cow::Owned),
        }
    }

    /// The bytes of a paged file's root and summary. They are for a copy of this `version`, which is not older.
    pub(super) fn index_sections(&self, index: &mut IndexCursor, version: u32) -> Result<[Vec<u8>; 2]> {
        let FileIndex::Paged(paged) = &self.index else {
            return Err(Error::invalid("SSTable copy", "only a paged file can be copied whole"));
        };

        let root = self.read_section(paged.root, |bytes| Ok(bytes.to_vec()))?;
        let summary = paged.summary.encode(version, index.dictionary(self)?.map(Dictionary::bytes));
        Ok([root, summary])
    }

    /// Reads the root from the file.
    pub(super) fn read_root(&self, paged: &Paged, access: Access) -> Result<Root> {
        let bytes = self.read_page(paged.root.offset, section_len(&self.path, paged.root)?, access)?;
        let decode = |bytes| Root::decode(bytes, &paged.summary, self.blocks_end);
        decode_section(bytes, &self.path, self.id, paged.root, decode)
    }

    /// Reads the dictionary from the file.
    pub(super) fn read_dictionary(&self, paged: &Paged, access: Access) -> Result<Dictionary> {
        let bytes = self.read_page(paged.dictionary.offset, section_len(&self.path, paged.dictionary)?, access)?;
        decode_section(bytes, &self.path, self.id, paged.dictionary, Summary::decode_dictionary)
    }

    /// Reads a leaf from the file.
    pub(super) fn read_leaf(&self, root: &Root, number: u32, access: Access) -> Result<Leaf> {
        let entry = root.index.entry(number).map_err(|error| self.placed_in_index(error))?;
        let stored = self.read_page(entry.offset, entry.len as usize, access)?;
        let body = self.checked("SSTable leaf", &stored, entry.offset);
        let leaf = body.and_then(|body| Leaf::decode(stored.slice_ref(body), root, number, self.blocks_end));
        leaf.map_err(|error| self.placed(error, entry.offset))
    }

    fn read_page(&self, offset: u64, len: usize, access: Access) -> Result<Bytes> {
        match access {
            // Not `read_at`: a file in a bucket keeps separate read-ahead windows for the two.
            Access::Disk => self.file.map(offset, len),
            Access::CachedOnly => nonblocking::read(&*self.file, offset, len),
        }
    }

    fn read_section<T>(&self, place: Section, decode: impl FnOnce(Bytes) -> Result<T>) -> Result<T> {
        section(&*self.file, &self.path, self.id, place, decode)
    }

    /// The stored bytes of a range that a [`super::BlockCopy`] of this file asks for.
    pub fn read_stored(&self, range: std::ops::Range<u64>) -> Result<Bytes> {
        read_at(&*self.file, range.start, (range.end - range.start) as usize)
    }

    /// The file as plain bytes.
    pub(crate) fn raw(&self) -> Arc<dyn File> {
        self.file.clone()
    }

    /// Gets a block from the cache, or reads it into the cache, and counts it in `cost`.
    pub(super) fn block(&self, number: u32, index: &mut IndexCursor, cost: &mut ReadCost) -> Result<Arc<Block>> {
        self.block_for(number, index, cost, false)
    }

    /// Like `block`. If `is_one_row` is set, the cache may decline the block, because a point lookup does not ask for
    /// it again.
    pub(super) fn block_for(
        &self,
        number: u32,
        index: &mut IndexCursor,
        cost: &mut ReadCost,
        is_one_row: bool,
    ) -> Result<Arc<Block>> {
        let id = (self.id, number);
        if let Some(block) = self.cache.get(&id) {
            cost.blocks_cached += 1;
            return Ok(block);
        }

        let access = index.access();
        let IndexEntry { offset, len, .. } = index.entry(self, number)?;
        let block = Arc::new(match access {
            Access::Disk => {
                large_blocks::announce(len as usize);
                let stored = read_at(&*self.file, offset, len as usize)?;
                large_blocks::announce(decompressed_bytes(&stored));
                self.decode_block(index, stored, offset)?
            }
            Access::CachedOnly => {
                let stored = nonblocking::read(&*self.file, offset, len as usize)?;
                let dictionary = index.dictionary_for(self, &stored)?;
                if dictionary.is_some() {
                    nonblocking::count_as_small_block();
                }
                // The block is too large or damaged. A thread that may block finds out which.
                let block = self.try_decode_block(stored, dictionary, offset, nonblocking::BYTES_MAX);
                block.map_err(|_| Error::NotCached)?
            }
        });

        cost.blocks_read += 1;
        cost.bytes_read += u64::from(len);
        if !is_one_row || access == Access::Disk || self.cache.admits_cheap_block() {
            self.cache.insert(id, Arc::clone(&block));
        }
        Ok(block)
    }

    /// Verifies and decodes the stored block from `offset`.
    pub(super) fn decode_block(&self, index: &mut IndexCursor, stored: Bytes, offset: u64) -> Result<Block> {
        let dictionary = index.dictionary_for(self, &stored)?;
        self.try_decode_block(stored, dictionary, offset, BLOCK_BYTES_MAX).map_err(|error| self.placed(error, offset))
    }

    fn try_decode_block(
        &self,
        stored: Bytes,
        dictionary: Option<&Dictionary>,
        offset: u64,
        bytes_max: usize,
    ) -> Result<Block> {
        let body = stored.slice_ref(self.checked_block(&stored, offset)?);
        Block::decode(read_block(body, dictionary, bytes_max)?)
    }

    /// Verifies the checksum of the stored block from `offset`, and returns its body.
    pub(super) fn checked_block<'a>(&self, stored: &'a [u8], offset: u64) -> Result<&'a [u8]> {
        self.checked("SSTable block", stored, offset)
    }

    fn checked<'a>(&self, what: &'static str, stored: &'a [u8], offset: u64) -> Result<&'a [u8]> {
        let Some((body, crc)) = stored.split_last_chunk::<BLOCK_CRC_BYTES>() else {
            return Err(Corrupt::new(what, "the checksum is missing").into());
        };

        let computed = format::block_crc(self.id, offset, body).to_le_bytes();
        if *crc != computed {
            let reason = format!("checksum mismatch: stored {crc:02x?}, computed {computed:02x?}");
            return Err(Corrupt::new(what, reason).into());
        }
        Ok(body)
    }

    /// Adds this file and an offset to an error.
    pub(super) fn placed(&self, error: Error, offset: u64) -> Error {
        error.in_file(&self.path, offset)
    }

    /// Adds this file to an error, with the offset of the section that holds the index or the root.
    pub(super) fn placed_in_index(&self, error: Error) -> Error {
        self.placed(error, self.blocks_end)
    }

    /// A corruption error about this file as a whole.
    pub(super) fn corrupt(&self, reason: impl Into<String>) -> Error {
        Corrupt { file: Some(self.path.clone()), ..Corrupt::new("SSTable", reason) }.into()
    }
}

impl Drop for Sstable {
    fn drop(&mut self) {
        if let FileIndex::Paged(paged) = &self.index {
            self.cache.remove_pages(self.id, paged.summary.leaves);
        }
    }
}

/// Reads bytes that are known to lie within the file.
fn read_at(file: &dyn File, offset: u64, len: usize) -> Result<Bytes> {
    let mut buffer = vec![0; len];
    file.read_at(&mut buffer, offset)?;
    Ok(buffer.into())
}

pub(super) fn section<T>(
    file: &dyn File,
    path: &Path,
    id: Uuid,
    section: Section,
    decode: impl FnOnce(Bytes) -> Result<T>,
) -> Result<T> {
    decode_section(file.map(section.offset, section_len(path, section)?)?, path, id, section, decode)
}

fn section_len(path: &Path, section: Section) -> Result<usize> {
    let too_long = || Corrupt::new("SSTable footer", "a section is too large to load").at(path, section.offset);
    usize::try_from(section.len).map_err(|_| too_long().into())
}

fn decode_section<T>(
    bytes: Bytes,
    path: &Path,
    id: Uuid,
    section: Section,
    decode: impl FnOnce(Bytes) -> Result<T>,
) -> Result<T> {
    let mut hasher = format::section_hasher(id);
    hasher.update(&bytes);
    let computed = hasher.finalize();
    if computed != section.crc {
        let reason = format!("section checksum mismatch: stored {:08x}, computed {computed:08x}", section.crc);
        return Err(Corrupt::new("SSTable", reason).at(path, section.offset).into());
    }
    decode(bytes).map_err(|error| error.in_file(path, section.offset))
}
