//! SSTables (sorted string tables): the immutable files written by flushes and compactions.
//!
//! ```text
//! file        header | block ... | leaf ... | root | summary | statistics | vnode directory | footer
//! header      magic, version, the file's uuid, crc                                          format.rs
//! block       body, compressed (codec/compress.rs) | crc32 u32, bound to uuid and offset    block.rs
//! leaf        the index and the filter of consecutive blocks                                leaf.rs
//! index       per block: token, key and place of its first entry; offset, length            index.rs
//! filter      ten bits for each partition and row, in lines of 64 bytes                     filter.rs, bloom.rs
//! statistics  counts and bounds                                                             stats.rs
//! directory   per vnode: range of blocks, partitions, rows                                  vnodes.rs
//! footer      offset, length and crc of each section, crc, magic                            format.rs
//! ```
//!
//! That is format 4. Its root and leaves are paged through the block cache. Format 6 may also have zstd blocks, and a
//! dictionary with which these blocks can be small. The other formats are only read: format 5 is format 6 without a
//! dictionary, and formats 1 to 3 (`legacy/`) keep their index and filter in memory. `read/cursor.rs` hides the
//! difference from readers.
//!
//! ```text
//! partition, scan ──► rows ──► blocks ──► block cache ──► file ◄── read_ahead ◄── sequential    (bypasses the cache)
//! ```
//!
//! Each block decodes independently. A block that starts inside a partition records the partition's key, its deletion,
//! its static row (or the location of a large one), and the open range tombstone. One index, with an entry per block
//! ordered by token, key and clustering position, therefore serves as both the partition index and the row index of
//! wide partitions.
//!
//! **Invariant:** a stream omits only data outside the requested partitions and slices. The filter (by partition and
//! row) and the index (by exact position) decide which blocks are read; only `read/skip.rs` skips whole files.

mod block;
mod bloom;
mod builder;
mod cache;
mod copy;
mod duplicates;
mod filter;
mod format;
mod held;
mod index;
mod intact;
mod interpolation;
mod leaf;
mod legacy;
mod order;
mod partitions;
mod read;
mod reader;
mod sizes;
mod stats;
mod transfer;
mod verify;
mod vnodes;

#[cfg(test)]
mod tests;

use std::path::PathBuf;

use uuid::Uuid;

pub use self::builder::Builder;
pub use self::cache::BlockCache;
pub use self::copy::BlockCopy;
pub(crate) use self::duplicates::{bytes_per_copy, distinct_bytes, overwritten_bytes};
pub use self::filter::RowHash;
pub(crate) use self::held::VnodeContents;
pub use self::leaf::Paging;
#[cfg(test)]
pub(crate) use self::legacy::fixture::write_format_3;
pub use self::partitions::PartitionWatch;
pub(crate) use self::read::entries::{Entries, EntryReader};
pub use self::read::large_blocks::observe_large_blocks;
pub use self::read::nonblocking::with_nonblocking_reads;
pub use self::read::plain::{Plain, PlainRows, Progress, Reached, RowsAhead};
pub use self::read::point::Point;
pub(crate) use self::read::probes::PartitionProbes;
pub use self::read::scan::PartitionStream;
pub use self::read::sequential::SequentialScan;
pub use self::reader::Sstable;
pub use self::stats::{Stats, put_columns, read_columns};
pub(crate) use self::transfer::Export;
pub use self::transfer::Import;
pub use self::vnodes::{VnodeDirectory, VnodeSpan};
use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::varint::{Reader, put_varint};
use trefoil_model::{ColumnId, Result, Stamp, Stream, TableId, Type, VnodeBits};

/// The default size at which a block is full, in bytes before compression.
pub const BLOCK_BYTES: usize = 16 * 1024;

/// The maximum size of a block, in bytes before compression. It holds any row within the limits of a mutation, even
/// after many merges.
const BLOCK_BYTES_MAX: usize = 1 << 30;

/// The size of one read in a sequential scan, in bytes.
const READ_AHEAD_BYTES: usize = 256 << 10;

/// The stream of fragments that a reader of a file yields.
pub type FragmentStream = Box<dyn Stream<EncodedRow> + Send>;

/// The metadata of a finished SSTable, as the manifest lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SstableMeta {
    /// The file's ID.
    pub id: Uuid,
    /// The table.
    pub table: TableId,
    /// The length of the file, in bytes.
    pub bytes: u64,
    /// SHA-256 of the whole file.
    pub hash: [u8; 32],
    /// The lowest and highest HLC timestamps of the records whose data it holds.
    pub stamps: (Stamp, Stamp),
}

impl SstableMeta {
    /// Appends the encoding that manifests use.
    pub fn put(&self, out: &mut Vec<u8>) {
        out.extend(self.id.as_bytes());
        out.extend(self.table.0.as_bytes());
        put_varint(out, self.bytes);
        out.extend(self.hash);
        out.extend(self.stamps.0.0.to_le_bytes());
        out.extend(self.stamps.1.0.to_le_bytes());
    }

    /// Reads what [`SstableMeta::put`] wrote.
    pub fn read(reader: &mut Reader) -> Result<SstableMeta> {
        Ok(SstableMeta {
            id: Uuid::from_bytes(reader.array()?),
            table: TableId(Uuid::from_bytes(reader.array()?)),
            bytes: reader.varint()?,
            hash: reader.array()?,
            stamps: (Stamp(reader.i64()?), Stamp(reader.i64()?)),
        })
    }
}

/// The parameters that a builder needs before it starts.
#[derive(Debug, Clone)]
pub struct BuilderOptions {
    /// The directory in which the file is created, with the name from [`file_name`].
    pub directory: PathBuf,
    /// The file's ID.
    pub id: Uuid,
    /// The table.
    pub table: TableId,
    /// The IDs and types of the columns.
    pub columns: Vec<(ColumnId, Type)>,
    /// The number of vnode bits, for the vnode directory.
    pub vnode_bits: VnodeBits,
    /// The lowest and highest HLC timestamps of the records whose data it holds.
    pub stamps: (Stamp, Stamp),
    /// The size at which a block is full, in bytes before compression; usually [`BLOCK_BYTES`]. A larger row makes a
    /// larger block.
    pub block_bytes: usize,
}

/// Whether a read may go to the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Answer from memory, or [`trefoil_model::Error::NotCached`]: for threads that must not block.
    CachedOnly,
    /// Read missing blocks, and missing parts of indexes and filters, from their files.
    Disk,
}

/// The name of a file in its directory: `<uuid>.sst`.
pub fn file_name(id: Uuid) -> String {
    format!("{id}.sst")
}
