//! The arena that holds a shard's keys and rows, in chunks that are freed together with the memtable.
//!
//! ```text
//! piece   key length varint, key bytes | [row length varint, row]        the key of a partition has no row
//! ```
//!
//! Other structures refer to a piece by its eight-byte [`Place`]. Readers share only the chunk's memory, so a row never
//! pins the message that it arrived in; pieces of a chunk that is still being filled are copied for readers.
//! Overwritten bytes remain until the flush, and count towards the flush threshold.
//!
//! A write leaves hardly more than its own size in the chunks. If it would leave a copy of a much larger row, that row
//! is *detached*: it moves to memory of its own, which later writes replace. Its place then names no chunk, so the
//! bounds check that every access needs anyway tells the two kinds apart.

use std::ops::Range;

use bytes::Bytes;
use prefetch_index::prefetch_index;
use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::entry::decode_single_row;
use trefoil_model::codec::row::{self, Merged};
use trefoil_model::codec::varint::{Cursor, VARINT_MAX_BYTES, put_bytes};
use trefoil_model::{ClusteringKey, PartitionKey, Result, Token};

use super::layered::LayeredRow;

/// The range of chunk sizes, in bytes. Chunks are small while the memtable is, so that a hundred idle tables cost
/// little.
const CHUNK_BYTES: Range<usize> = 1 << 10..64 << 10;

/// The next chunk is about the arena's size divided by this, rounded to a power of two so that allocators can reuse
/// freed chunks. With larger chunks, the 64 shards of a memtable of a few MiB would hold more free space than rows, and
/// cause an early flush.
const GROWTH_SHARE: u64 = 8;

/// A piece that is larger than the maximum chunk size divided by this, and does not fit, gets its own allocation. That
/// bounds the waste at the end of a chunk.
const LARGE_SHARE: usize = 4;

/// The approximate overhead of one allocation, in bytes.
pub(super) const ALLOCATION_BYTES: usize = 48;

/// A row is detached if it is larger than its update by more than this, in bytes.
const COPIED_BYTES_MAX: usize = if cfg!(test) { 16 } else { 256 };

/// The chunk number of detached rows.
const DETACHED: u32 = u32::MAX;

/// The size of a cache line.
const LINE_BYTES: usize = 64;

/// The number of cache lines prefetched for a read or write, enough for a small row. The processor's own prefetcher
/// follows a larger one.
const LINES_AHEAD: usize = 4;

/// The location of a piece in the arena.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Place {
    chunk: u32,
    at: u32,
}

/// The chunks of one shard, of which one is being filled, and their total allocated size.
#[derive(Debug, Default)]
pub(super) struct Arena {
    /// The full chunks, with an empty placeholder for the one being filled.
    chunks: Vec<Bytes>,
    /// The chunk being filled.
    room: Vec<u8>,
    /// The index of the chunk being filled.
    filling: Option<u32>,
    /// Indexed by the offsets of their places.
    detached: Vec<DetachedRow>,
    held: u64,
}

#[derive(Debug)]
struct DetachedRow {
    key: ClusteringKey,
    row: LayeredRow,
}

/// The memory that holds a piece.
enum Storage<'a> {
    Filling,
    Full(&'a Bytes),
    Detached,
}

impl Arena {
    /// Stores a row after its key.
    pub(super) fn put_row(&mut self, key: &[u8], row: &[u8]) -> Place {
        self.put(&[key, row])
    }

    /// Merges `update` into the row at `place`, whose key is `key`. The row may move.
    #[inline]
    pub(super) fn merge_row(&mut self, place: &mut Place, key: &[u8], update: &[u8]) -> Result<()> {
        let (_, held) = match self.storage(*place) {
            Storage::Filling => fields_in(&self.room, *place),
            Storage::Full(chunk) => fields_in(chunk, *place),
            Storage::Detached => return self.merge_detached(*place, update),
        };

        match row::merged(held, update)? {
            Merged::Held => {}
            Merged::Other => *place = self.put_row(key, update),
            Merged::Both(both) if both.bytes().len() <= update.len() + COPIED_BYTES_MAX => {
                *place = self.put_row(key, both.bytes());
            }
            Merged::Both(both) => *place = self.detach_row(*place, both.bytes())?,
        }
        Ok(())
    }

    #[cold]
    fn merge_detached(&mut self, place: Place, update: &[u8]) -> Result<()> {
        let row = &mut self.detached[place.at as usize].row;
        let before = row.bytes();
        row.put(update)?;

        let after = row.bytes();
        self.account(after);
        self.release(before);
        Ok(())
    }

    /// Replaces the row at `place` by a detached copy of `row`, and returns its place.
    #[cold]
    pub(super) fn detach_row(&mut self, place: Place, row: &[u8]) -> Result<Place> {
        let row = LayeredRow::new(row)?;
        self.account(row.bytes());
        if place.chunk == DETACHED {
            let replaced = std::mem::replace(&mut self.detached[place.at as usize].row, row);
            self.release(replaced.bytes());
            return Ok(place);
        }

        let key = owned_key(Bytes::copy_from_slice(self.key(place)));
        self.account(2 * size_of::<DetachedRow>() + key.bytes().len() + ALLOCATION_BYTES);
        self.detached.push(DetachedRow { key, row });

        // A large row has a chunk to itself.
        if let Storage::Full(chunk) = self.storage(place)
            && place.at == 0
            && fields_in(chunk, place).1.as_ptr_range().end == chunk.as_ptr_range().end
        {
            let freed = std::mem::take(&mut self.chunks[place.chunk as usize]);
            self.release(freed.len());
        }
        Ok(Place { chunk: DETACHED, at: self.detached.len() as u32 - 1 })
    }

    /// Stores the key of a partition.
    pub(super) fn put_key(&mut self, key: &[u8]) -> Place {
        self.put(&[key])
    }

    /// Prefetches the memory for the next piece, without waiting for it.
    pub(super) fn prefetch_room(&self) {
        for line in 0..LINES_AHEAD {
            prefetch_index(&self.room, self.room.len() + line * LINE_BYTES);
        }
    }

    /// Prefetches the start of a piece.
    pub(super) fn prefetch_key(&self, place: Place) {
        prefetch_index(self.chunk(place), place.at as usize);
    }

    /// Prefetches a piece that has a row.
    pub(super) fn prefetch_row(&self, place: Place) {
        let chunk = self.chunk(place);
        for line in 0..LINES_AHEAD {
            prefetch_index(chunk, place.at as usize + line * LINE_BYTES);
        }
    }

    fn put(&mut self, fields: &[&[u8]]) -> Place {
        let most = fields.iter().map(|field| VARINT_MAX_BYTES + field.len()).sum::<usize>();
        if most > self.room.capacity() - self.room.len() {
            if most > CHUNK_BYTES.end / LARGE_SHARE {
                return self.put_alone(fields, most);
            }
            self.grow(most);
        }

        let place = Place { chunk: self.filling.unwrap_or_default(), at: self.room.len() as u32 };
        for field in fields {
            put_bytes(&mut self.room, field);
        }
        place
    }

    fn put_alone(&mut self, fields: &[&[u8]], most: usize) -> Place {
        let mut alone = Vec::with_capacity(most);
        for field in fields {
            put_bytes(&mut alone, field);
        }

        self.held += (most + ALLOCATION_BYTES) as u64;
        let place = Place { chunk: self.chunks.len() as u32, at: 0 };
        self.chunks.push(alone.into());
        place
    }

    fn grow(&mut self, at_least: usize) {
        let share = usize::try_from(self.held / GROWTH_SHARE).unwrap_or(usize::MAX);
        let len = 1 << share.clamp(CHUNK_BYTES.start, CHUNK_BYTES.end).ilog2();
        let len = at_least.max(len);
        self.held += (len + ALLOCATION_BYTES) as u64;

        let full = std::mem::replace(&mut self.room, Vec::with_capacity(len));
        if let Some(filled) = self.filling {
            self.chunks[filled as usize] = full.into();
        }
        self.filling = Some(self.chunks.len() as u32);
        self.chunks.push(Bytes::new());
    }

    /// The key of a piece.
    #[inline]
    pub(super) fn key(&self, place: Place) -> &[u8] {
        match self.storage(place) {
            Storage::Filling => field(&mut cursor_in(&self.room, place)),
            Storage::Full(chunk) => field(&mut cursor_in(chunk, place)),
            Storage::Detached => &self.detached[place.at as usize].key.bytes()[..],
        }
    }

    /// The key bytes and row bytes of a piece that has a row.
    #[inline]
    pub(super) fn fields(&self, place: Place) -> (&[u8], &[u8]) {
        match self.storage(place) {
            Storage::Filling => fields_in(&self.room, place),
            Storage::Full(chunk) => fields_in(chunk, place),
            Storage::Detached => {
                let (key, row) = self.detached_row(place);
                (&key.bytes()[..], &row.bytes()[..])
            }
        }
    }

    /// The key and row of a piece that has a row.
    pub(super) fn row(&self, place: Place) -> (ClusteringKey, EncodedRow) {
        let (key, row) = match self.storage(place) {
            Storage::Filling => {
                let (key, row) = fields_in(&self.room, place);
                (Bytes::copy_from_slice(key), Bytes::copy_from_slice(row))
            }
            Storage::Full(chunk) => {
                let (key, row) = fields_in(chunk, place);
                (chunk.slice_ref(key), chunk.slice_ref(row))
            }
            Storage::Detached => {
                let (key, row) = self.detached_row(place);
                return (key.clone(), row.clone());
            }
        };
        (owned_key(key), EncodedRow::trusted(row))
    }

    /// Like `row`, for a point lookup that reads no other row; see [`decode_single_row`].
    pub(super) fn single_row(&self, place: Place) -> (ClusteringKey, EncodedRow) {
        let Storage::Full(chunk) = self.storage(place) else { return self.row(place) };
        let (key, row) = fields_in(chunk, place);
        decode_single_row(chunk, key, row).expect("it was a key when it was put")
    }

    #[cold]
    fn detached_row(&self, place: Place) -> (&ClusteringKey, &EncodedRow) {
        let DetachedRow { key, row } = &self.detached[place.at as usize];
        (key, row.whole())
    }

    /// The bytes of a piece's row.
    pub(super) fn row_bytes(&self, place: Place) -> &[u8] {
        self.fields(place).1
    }

    /// The partition key stored at `place`, whose token is `token`.
    pub(super) fn partition_key(&self, token: Token, place: Place) -> PartitionKey {
        let key = self.key(place);
        let bytes = match self.storage(place) {
            Storage::Full(chunk) => chunk.slice_ref(key),
            Storage::Filling | Storage::Detached => Bytes::copy_from_slice(key),
        };
        PartitionKey::with_token(token, bytes)
    }

    /// The memory to prefetch for a piece. For a detached row it is arbitrary.
    #[inline]
    fn chunk(&self, place: Place) -> &[u8] {
        match self.storage(place) {
            Storage::Full(chunk) => &chunk[..],
            Storage::Filling | Storage::Detached => &self.room[..],
        }
    }

    #[inline(always)]
    fn storage(&self, place: Place) -> Storage<'_> {
        if self.filling == Some(place.chunk) {
            return Storage::Filling;
        }
        self.chunks.get(place.chunk as usize).map_or(Storage::Detached, Storage::Full)
    }

    /// Copies `bytes` into an allocation of their own. This is for data that few partitions have.
    pub(super) fn copy_alone(&mut self, bytes: &[u8]) -> Bytes {
        self.account(bytes.len() + ALLOCATION_BYTES);
        Bytes::copy_from_slice(bytes)
    }

    /// Counts memory that is allocated outside the chunks.
    pub(super) fn account(&mut self, bytes: usize) {
        self.held += bytes as u64;
    }

    /// Stops counting memory that was freed.
    pub(super) fn release(&mut self, bytes: usize) {
        self.held -= bytes as u64;
    }

    /// The bytes that are allocated, in chunks and outside them.
    pub(super) fn held(&self) -> u64 {
        self.held
    }
}

fn owned_key(key: Bytes) -> ClusteringKey {
    ClusteringKey::from_bytes(key).expect("it was a key when it was put")
}

#[inline]
fn cursor_in(chunk: &[u8], place: Place) -> Cursor<'_> {
    Cursor::new("memtable", &chunk[place.at as usize..])
}

#[inline]
fn fields_in(chunk: &[u8], place: Place) -> (&[u8], &[u8]) {
    let mut cursor = cursor_in(chunk, place);
    (field(&mut cursor), field(&mut cursor))
}

#[inline]
fn field<'a>(cursor: &mut Cursor<'a>) -> &'a [u8] {
    cursor.bytes().expect("the arena wrote the length itself")
}
