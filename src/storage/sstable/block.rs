//! A block: the unit of compression, checksumming, reading and caching. Each block decodes independently.
//!
//! ```text
//! block      prologue | entry (codec/entry.rs) ...          at least one entry; a row is never split
//! prologue   flags u8 | [key length varint, key | [deletion] | [block varint] | [static row] | [in force]]
//! flags      01 continued: the block begins within a partition, and the optional fields are present
//!            02 that partition is deleted   08 a range deletion is in force at the beginning
//!            04 its static row is in another block, or   10 is repeated here
//! deletion, in force   timestamp i64 | ldt varint          block   number of the block that holds the static row
//! ```
//!
//! The file stores no entry offsets. A reader walks the block once, which also validates its structure and order, and
//! the cached block keeps the resulting offset table. Rows and partitions are then found by searching, and only the
//! requested row is decoded.

use std::convert::Infallible;

use bytes::Bytes;
use prefetch_index::prefetch_index;
use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::entry::{
    Trust, decode_single_row, is_bare_header, put_deletion, put_row_bytes, read_deletion, read_entry,
    read_header_behind_key, read_static_row, row_behind_key, walked_row,
};
use trefoil_model::codec::skim::{Outline, skim_entry};
use trefoil_model::codec::varint::{Cursor, Reader, put_bytes, put_varint, varint_len};
use trefoil_model::{ClusteringKey, Corrupt, Deletion, Fragment, PartitionHeader, PartitionKey, Result, Token};

use super::interpolation::Spread;
use super::order::{Disorder, Order};

const CONTINUED: u8 = 0x01;
const DELETED: u8 = 0x02;
const STATIC_ROW_ELSEWHERE: u8 = 0x04;
const IN_FORCE: u8 = 0x08;
const STATIC_ROW_HERE: u8 = 0x10;

/// A guess at the size of an entry, for the table of a block's entries.
const ENTRY_BYTES_USUAL: usize = 128;

/// The size of a CPU cache line, in bytes.
const LINE_BYTES: usize = 64;

/// The number of cache lines that a lookup prefetches: enough for a header with a small row, or for the tokens around a
/// guess.
const LINES_AHEAD: usize = 4;

/// The partition within which a block begins, and its state at that point.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Continued {
    pub(super) key: PartitionKey,
    /// The partition's own deletion.
    pub(super) deletion: Option<Deletion>,
    pub(super) static_row: Option<StaticRow>,
    /// The range deletion in force before the first entry.
    pub(super) in_force: Option<Deletion>,
}

/// The static row of a partition that began in an earlier block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum StaticRow {
    /// A copy of the row, so that a lookup needs no other block.
    Here(EncodedRow),
    /// The number of the block with the partition's header, because the row is too large to repeat.
    InBlock(u32),
}

/// A block that is being filled.
#[derive(Default)]
pub(super) struct BlockBuilder {
    bytes: Vec<u8>,
    prologue_len: usize,
}

impl BlockBuilder {
    /// Begins a block. `continued` must be given unless the first entry will be a partition header.
    pub(super) fn begin(&mut self, continued: Option<&Continued>) {
        self.bytes.clear();
        put_prologue(&mut self.bytes, continued);
        self.prologue_len = self.bytes.len();
    }

    /// Appends an encoded entry.
    pub(super) fn push(&mut self, entry: &[u8]) {
        self.bytes.extend_from_slice(entry);
    }

    /// Appends a row: its clustering key and its encoding.
    #[inline]
    pub(super) fn push_row(&mut self, key: &[u8], row: &[u8]) {
        put_row_bytes(&mut self.bytes, key, row);
    }

    /// The size of the entries, in bytes.
    pub(super) fn entries_len(&self) -> usize {
        self.bytes.len() - self.prologue_len
    }

    /// The size of the prologue, in bytes.
    pub(super) fn prologue_len(&self) -> usize {
        self.prologue_len
    }

    /// Discards the block's contents.
    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.prologue_len = 0;
    }

    /// The encoded block, which [`Block::decode`] reads.
    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

/// A decoded block.
pub(super) struct Block {
    bytes: Bytes,
    continued: Option<Continued>,
    entries: Box<[Entry]>,
    /// The token and entry number of each partition header in the block.
    partitions: Box<[(Token, u32)]>,
    /// The number and range of these tokens, for interpolation search.
    tokens: Spread,
    /// The changes of the range deletion in the block, by entry number.
    changes: Box<[(u32, Option<Deletion>)]>,
}

#[derive(Debug, Clone, Copy)]
struct Entry {
    end: u32,
    key_at: u32,
    key_end: u32,
}

/// The entries that a block holds of one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Span {
    /// The entry that is its header, if that is in this block.
    pub(super) header: Option<u32>,
    /// Its first row or change.
    pub(super) start: u32,
    /// The entry after its last one.
    pub(super) end: u32,
}

impl Block {
    /// Parses a block, and checks that its entries are complete and in order.
    pub(super) fn decode(bytes: Bytes) -> Result<Block> {
        let mut reader = Reader::new("SSTable block", bytes.clone());
        let continued = read_prologue(&mut reader)?;
        let entries_at = reader.offset();

        let mut walk = Walk {
            order: match &continued {
                Some(at) => Order::within(at.key.token(), at.key.bytes(), at.in_force),
                None => Order::default(),
            },
            entries: Vec::with_capacity(bytes.len() / ENTRY_BYTES_USUAL),
            partitions: Vec::new(),
            changes: Vec::new(),
        };
        walk.entries(&bytes, entries_at)?;
        if continued.is_some() && walk.partitions.first().is_some_and(|(_, header)| *header == 0) {
            return Err(reader.corrupt("the block continues a partition but has no entry for it").into());
        }

        let Walk { entries, partitions, changes, .. } = walk;
        let tokens = match (partitions.first(), partitions.last()) {
            (Some((first, _)), Some((last, _))) => Spread { count: partitions.len() as u32, ends: (*first, *last) },
            _ => Spread::EMPTY,
        };
        let entries = entries.into();
        let partitions = partitions.into();
        let changes = changes.into();
        Ok(Block { bytes, continued, entries, partitions, tokens, changes })
    }

    /// The bytes that the block was decoded from.
    pub(super) fn into_bytes(self) -> Bytes {
        self.bytes
    }

    /// The size of the block before compression, in bytes.
    pub(super) fn body_len(&self) -> usize {
        self.bytes.len()
    }

    /// The memory that the block takes, in bytes.
    pub(super) fn weight_bytes(&self) -> u64 {
        let tables = size_of_val(&*self.entries) + size_of_val(&*self.partitions) + size_of_val(&*self.changes);
        (size_of::<Block>() + self.bytes.len() + tables) as u64
    }

    /// The partition within which the block begins, if any.
    pub(super) fn continued(&self) -> Option<&Continued> {
        self.continued.as_ref()
    }

    /// The number of entries.
    pub(super) fn len(&self) -> u32 {
        self.entries.len() as u32
    }

    /// The bytes by which an entry is ordered within its partition. For a header, this is the partition key.
    #[inline]
    pub(super) fn key(&self, entry: u32) -> &[u8] {
        let Entry { key_at, key_end, .. } = self.entries[entry as usize];
        &self.bytes[key_at as usize..key_end as usize]
    }

    /// An entry's key, and its first eight bytes as a big-endian number, padded with zeros. If the numbers of two keys
    /// differ, the key with the smaller number comes first.
    #[inline]
    pub(super) fn key_and_head(&self, entry: u32) -> (&[u8], u64) {
        let key = self.key(entry);
        let head = match (self.bytes.get(self.entries[entry as usize].key_at as usize..), key.len()) {
            (_, 0) => 0,
            // The bytes that follow a shorter key are shifted out.
            (Some([a, b, c, d, e, f, g, h, ..]), len) => {
                let missing_bits = 64 - 8 * len.min(8) as u32;
                u64::from_be_bytes([*a, *b, *c, *d, *e, *f, *g, *h]) >> missing_bits << missing_bits
            }
            _ => key.iter().chain(std::iter::repeat(&0)).take(8).fold(0, |head, byte| (head << 8) | u64::from(*byte)),
        };
        (key, head)
    }

    /// All the bytes of an entry, and the part of them after its key.
    #[inline]
    pub(super) fn entry(&self, entry: u32) -> (&[u8], &[u8]) {
        let (at, end) = self.extent(entry);
        let key_end = self.entries[entry as usize].key_end as usize;
        (&self.bytes[at..end], &self.bytes[key_end..end])
    }

    /// The bytes of the entries `from..to`.
    #[inline]
    pub(super) fn entries(&self, from: u32, to: u32) -> &[u8] {
        match to > from {
            true => &self.bytes[self.extent(from).0..self.extent(to - 1).1],
            false => &[],
        }
    }

    /// Decodes an entry that is a row.
    pub(super) fn row(&self, entry: u32) -> Result<(ClusteringKey, EncodedRow)> {
        match self.fragment(entry)? {
            Fragment::Row(key, row) => Ok((key, row)),
            _ => Err(Corrupt::new("SSTable block", "expected a row, found another kind of entry").into()),
        }
    }

    /// Decodes an entry that is a row, for a point lookup. See [`decode_single_row`].
    pub(super) fn decode_single_row(&self, entry: u32) -> Result<(ClusteringKey, EncodedRow)> {
        decode_single_row(&self.bytes, self.key(entry), row_behind_key(self.entry(entry).1)?)
    }

    /// Whether range deletions begin or end among these entries.
    pub(super) fn has_changes(&self, span: Span) -> bool {
        let before = self.changes.partition_point(|(at, _)| *at < span.start);
        self.changes.get(before).is_some_and(|(at, _)| *at < span.end)
    }

    /// Decodes an entry.
    pub(super) fn fragment(&self, entry: u32) -> Result<Fragment<EncodedRow>> {
        let (at, end) = self.extent(entry);
        let Entry { key_at, key_end, .. } = self.entries[entry as usize];
        if let Some((key, row)) = walked_row(&self.bytes, at, key_at as usize..key_end as usize, end)? {
            return Ok(Fragment::Row(key, row));
        }
        read_entry(&mut Reader::new("SSTable block entry", self.bytes.slice(at..end)), Trust::Trusted)
    }

    /// Decodes the partition deletion and the static row of a header entry.
    pub(super) fn header(&self, entry: u32) -> Result<(Option<Deletion>, Option<EncodedRow>)> {
        let Entry { end, key_end, .. } = self.entries[entry as usize];
        let behind_key = key_end as usize..end as usize;
        if is_bare_header(&self.bytes[behind_key.clone()]) {
            return Ok((None, None));
        }
        read_header_behind_key(&mut Reader::new("SSTable block entry", self.bytes.slice(behind_key)), Trust::Trusted)
    }

    #[inline]
    fn extent(&self, entry: u32) -> (usize, usize) {
        let Entry { end, key_at, key_end } = self.entries[entry as usize];
        // The key is preceded by the entry's kind, in one byte, and by the key's length.
        let length_bytes = varint_len((key_end - key_at) as usize);
        (key_at as usize - length_bytes - 1, end as usize)
    }

    /// The entry number and header of the `nth` partition that begins in the block.
    pub(super) fn partition(&self, nth: usize) -> Result<Option<(u32, PartitionHeader<EncodedRow>)>> {
        let Some((token, entry)) = self.partitions.get(nth).copied() else { return Ok(None) };
        let Entry { key_at, key_end, .. } = self.entries[entry as usize];
        let key = PartitionKey::with_token(token, self.bytes.slice(key_at as usize..key_end as usize));
        let (deletion, static_row) = self.header(entry)?;
        Ok(Some((entry, PartitionHeader { key, deletion, static_row })))
    }

    /// The token and the key of the partition that an entry belongs to, and whether the entry is its header.
    pub(super) fn partition_of(&self, entry: u32) -> (Token, &[u8], bool) {
        let begun = &self.partitions[..self.partitions.partition_point(|(_, header)| *header <= entry)];
        match (begun.last(), &self.continued) {
            (Some((token, header)), _) => (*token, self.key(*header), *header == entry),
            (None, Some(continued)) => (continued.key.token(), &continued.key.bytes()[..], false),
            (None, None) => unreachable!("decoding checked that the first entry has a partition"),
        }
    }

    /// The tokens of the partitions that begin in it.
    pub(super) fn partition_tokens(&self) -> impl Iterator<Item = Token> {
        self.partitions.iter().map(|(token, _)| *token)
    }

    /// The entries that the block holds of a partition, if any.
    pub(super) fn span(&self, key: &PartitionKey) -> Option<Span> {
        if let Some(continued) = &self.continued
            && continued.key == *key
        {
            let end = self.partitions.first().map_or(self.len(), |(_, header)| *header);
            return Some(Span { header: None, start: 0, end });
        }

        let at = self.partitions_up_to(key.token(), Some(key.bytes())).checked_sub(1)?;
        let (token, header) = self.partitions[at];
        if (token, self.key(header)) != (key.token(), key.bytes()) {
            return None;
        }
        Some(self.span_of_header(at))
    }

    fn span_of_header(&self, at: usize) -> Span {
        let (_, header) = self.partitions[at];
        let end = self.partitions.get(at + 1).map_or(self.len(), |(_, next)| *next);
        Span { header: Some(header), start: header + 1, end }
    }

    /// The header entry of the first partition that begins in this block after `token` and `key`. Without a `key`, all
    /// partitions of `token` are skipped.
    pub(super) fn first_header_after(&self, token: Token, key: Option<&[u8]>) -> Option<u32> {
        self.partitions.get(self.partitions_up_to(token, key)).map(|(_, header)| *header)
    }

    /// The header entry of the first partition that begins in this block at or after `entry`.
    pub(super) fn first_header_from(&self, entry: u32) -> Option<u32> {
        self.partitions.get(self.partitions.partition_point(|(_, header)| *header < entry)).map(|(_, header)| *header)
    }

    fn partitions_up_to(&self, token: Token, key: Option<&[u8]>) -> usize {
        let token_at = |at: u32| Ok::<_, Infallible>(self.partitions[at as usize].0);
        let is_wanted = |at: u32| Ok(key.is_none_or(|key| self.key(self.partitions[at as usize].1) <= key));
        let Ok(count) = self.tokens.leading(token, token_at, is_wanted);
        count as usize
    }

    /// The header entry of the last partition with this token that begins in this block. No key is compared.
    pub(super) fn header_of(&self, token: Token) -> Option<u32> {
        let (found, header) = self.partitions[self.partitions_up_to(token, None).checked_sub(1)?];
        (found == token).then_some(header)
    }

    /// Prefetches the memory that a search for the token will touch.
    pub(super) fn prefetch_token(&self, token: Token) {
        const IN_A_LINE: usize = LINE_BYTES / size_of::<(Token, u32)>();
        let first = (self.tokens.guess(token) as usize).saturating_sub((LINES_AHEAD - 1) * IN_A_LINE / 2);
        for line in 0..LINES_AHEAD {
            prefetch_index(&self.partitions, first + line * IN_A_LINE);
        }
    }

    /// Prefetches the offsets of an entry and of the next one.
    pub(super) fn prefetch_place(&self, entry: u32) {
        prefetch_index(&self.entries, entry as usize);
        prefetch_index(&self.entries, entry as usize + 2);
    }

    /// Prefetches the bytes from an entry's key on.
    pub(super) fn prefetch_bytes(&self, entry: u32) {
        let at = self.entries[entry as usize].key_at as usize;
        for line in 0..LINES_AHEAD {
            prefetch_index(&self.bytes, at + line * LINE_BYTES);
        }
    }

    /// The first entry of `span` for which `before` does not hold; it must hold for a leading run only.
    pub(super) fn seek(&self, span: Span, before: impl Fn(&[u8]) -> bool) -> u32 {
        let mut low = span.start;
        let mut high = span.end;
        while low < high {
            let middle = low + (high - low) / 2;
            if before(self.key(middle)) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    /// The range deletion in force just before an entry of `span`, in ascending order. `entry` may also be the end of
    /// the span.
    pub(super) fn in_force_before(&self, entry: u32, span: Span) -> Option<Deletion> {
        let earlier = self.changes.partition_point(|(at, _)| *at < entry);
        match earlier.checked_sub(1).map(|last| self.changes[last]) {
            Some((at, deletion)) if at >= span.start => deletion,
            _ if span.header.is_some() => None,
            _ => self.continued.as_ref().and_then(|continued| continued.in_force),
        }
    }
}

/// A single pass over a block's entries, which checks their order and builds the offset tables.
struct Walk<'a> {
    order: Order<&'a [u8]>,
    entries: Vec<Entry>,
    partitions: Vec<(Token, u32)>,
    changes: Vec<(u32, Option<Deletion>)>,
}

impl<'a> Walk<'a> {
    fn entries(&mut self, bytes: &'a [u8], entries_at: usize) -> Result<()> {
        let mut cursor = Cursor::new("SSTable block", bytes);
        cursor.take(entries_at)?;
        while cursor.remaining() > 0 {
            let at = cursor.offset();
            let (outline, key) = skim_entry(&mut cursor)?;
            self.order(outline, key).map_err(|reason| cursor.corrupt(reason))?;
            let key_at = (at + 1 + varint_len(key.len())) as u32;
            self.entries.push(Entry { end: cursor.offset() as u32, key_at, key_end: key_at + key.len() as u32 });
        }

        if self.entries.is_empty() {
            return Err(Corrupt::new("SSTable block", "the block has no entries").into());
        }
        Ok(())
    }

    fn order(&mut self, outline: Outline, key: &'a [u8]) -> Result<(), Disorder> {
        let entry = self.entries.len() as u32;
        match outline {
            Outline::Header => {
                let token = Token::of(key);
                self.partitions.push((token, entry));
                self.order.partition(token, key)
            }
            Outline::Row => self.order.row(key),
            Outline::Change(deletion) => {
                self.changes.push((entry, deletion));
                self.order.change(key, deletion)
            }
        }
    }
}

fn put_prologue(out: &mut Vec<u8>, continued: Option<&Continued>) {
    let Some(Continued { key, deletion, static_row, in_force }) = continued else {
        out.push(0);
        return;
    };

    let flag = |set: bool, flag: u8| if set { flag } else { 0 };
    out.push(
        CONTINUED
            | flag(deletion.is_some(), DELETED)
            | flag(matches!(static_row, Some(StaticRow::InBlock(_))), STATIC_ROW_ELSEWHERE)
            | flag(matches!(static_row, Some(StaticRow::Here(_))), STATIC_ROW_HERE)
            | flag(in_force.is_some(), IN_FORCE),
    );

    put_bytes(out, key.bytes());
    if let Some(deletion) = deletion {
        put_deletion(out, *deletion);
    }
    match static_row {
        Some(StaticRow::InBlock(block)) => put_varint(out, u64::from(*block)),
        Some(StaticRow::Here(row)) => put_bytes(out, row.bytes()),
        None => {}
    }
    if let Some(deletion) = in_force {
        put_deletion(out, *deletion);
    }
}

fn read_prologue(reader: &mut Reader) -> Result<Option<Continued>> {
    let flags = reader.u8()?;
    let known = CONTINUED | DELETED | STATIC_ROW_ELSEWHERE | IN_FORCE | STATIC_ROW_HERE;
    if flags & !known != 0 || (flags != 0 && flags & CONTINUED == 0) {
        return Err(reader.corrupt(format!("unknown flags {flags:02x}")).into());
    }
    if flags == 0 {
        return Ok(None);
    }

    let key = PartitionKey::from_bytes(reader.bytes()?);
    let deletion = if flags & DELETED != 0 { Some(read_deletion(reader)?) } else { None };
    let static_row = match flags & (STATIC_ROW_ELSEWHERE | STATIC_ROW_HERE) {
        0 => None,
        STATIC_ROW_ELSEWHERE => Some(StaticRow::InBlock(reader.varint_u32()?)),
        STATIC_ROW_HERE => Some(StaticRow::Here(read_static_row(reader, Trust::Trusted)?)),
        _ => return Err(reader.corrupt("the static row is flagged as both inline and in another block").into()),
    };
    let in_force = if flags & IN_FORCE != 0 { Some(read_deletion(reader)?) } else { None };
    Ok(Some(Continued { key, deletion, static_row, in_force }))
}
