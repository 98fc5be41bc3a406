//! The block index: one entry per block, with the block's first key and its location in the file.
//!
//! ```text
//! index    entry ... | offset of each entry within the index u32 ... | count u32
//! entry    token i64 | key length varint, key | place length varint, place | block offset varint, block length varint
//! place    the clustering key or bound of the block's first entry; empty: it is the partition's header
//! ```
//!
//! Entries ascend by (token, key, place), with the empty place first, so one binary search finds both the block of a
//! partition and the block of a row in a wide partition. The index is searched in its encoded form.
//!
//! A paged file has one such index in each leaf, and one over its leaves in the root (`leaf.rs`).

use std::ops::Range;

use bytes::Bytes;
use trefoil_model::codec::varint::{Cursor, put_bytes, put_varint};
use trefoil_model::{Corrupt, Error, PartitionKey, Result, Token};

use super::interpolation::Spread;

const WHAT: &str = "SSTable index";
const COUNT_BYTES: usize = 4;
const OFFSET_BYTES: usize = 4;

/// An index that is being written.
#[derive(Default)]
pub(super) struct IndexBuilder {
    bytes: Vec<u8>,
    offsets: Vec<u32>,
}

impl IndexBuilder {
    /// Adds the next block.
    pub(super) fn push(&mut self, key: &PartitionKey, place: &[u8], offset: u64, len: u32) -> Result<()> {
        let at = u32::try_from(self.bytes.len())
            .map_err(|_| Error::invalid("SSTable index", "the index would exceed 4 GiB; write smaller files"))?;
        self.offsets.push(at);

        self.bytes.extend_from_slice(&key.token().0.to_le_bytes());
        put_bytes(&mut self.bytes, key.bytes());
        put_bytes(&mut self.bytes, place);
        put_varint(&mut self.bytes, offset);
        put_varint(&mut self.bytes, u64::from(len));
        Ok(())
    }

    /// The number of blocks added.
    pub(super) fn count(&self) -> u32 {
        self.offsets.len() as u32
    }

    /// The size of the entries so far, in bytes.
    pub(super) fn entry_bytes(&self) -> usize {
        self.bytes.len() + self.offsets.len() * OFFSET_BYTES
    }

    /// The section's bytes.
    pub(super) fn finish(mut self) -> Vec<u8> {
        let count = self.count();
        for offset in self.offsets {
            self.bytes.extend_from_slice(&offset.to_le_bytes());
        }
        self.bytes.extend_from_slice(&count.to_le_bytes());
        self.bytes
    }
}

/// The index of an open file.
pub(super) struct Index {
    bytes: Bytes,
    offsets_at: usize,
    /// The tokens at which blocks begin.
    tokens: Spread,
    /// The file offset at which the blocks end.
    blocks_end: u64,
}

/// The index entry of one block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct IndexEntry<'a> {
    pub(super) token: Token,
    pub(super) key: &'a [u8],
    pub(super) place: &'a [u8],
    pub(super) offset: u64,
    pub(super) len: u32,
}

/// The sort key of index entries: token, partition key and place.
pub(super) type Position<'a> = (Token, &'a [u8], &'a [u8]);

impl<'a> IndexEntry<'a> {
    /// The position of the block's first entry.
    pub(super) fn position(&self) -> Position<'a> {
        (self.token, self.key, self.place)
    }

    /// The block's bytes in the file.
    pub(super) fn extent(&self) -> Range<u64> {
        self.offset..self.offset + u64::from(self.len)
    }
}

impl Index {
    /// Opens an index from a section's bytes, whose checksum was verified. All blocks must end at or before
    /// `blocks_end`.
    pub(super) fn open(bytes: Bytes, blocks_end: u64) -> Result<Index> {
        let (rest, count) =
            bytes.split_last_chunk::<COUNT_BYTES>().ok_or_else(|| corrupt("the entry count is missing"))?;
        let count = u32::from_le_bytes(*count);
        let offsets_at = (count as usize)
            .checked_mul(OFFSET_BYTES)
            .and_then(|len| rest.len().checked_sub(len))
            .ok_or_else(|| corrupt("the index is too short for its entry count"))?;

        let mut index = Index { bytes, offsets_at, tokens: Spread::EMPTY, blocks_end };
        if let Some(last) = count.checked_sub(1) {
            index.tokens = Spread { count, ends: (index.token(0)?, index.token(last)?) };
        }
        Ok(index)
    }

    /// The section's bytes.
    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The number of blocks.
    pub(super) fn count(&self) -> u32 {
        self.tokens.count
    }

    /// The entry of a block; `block` is below the count.
    pub(super) fn entry(&self, block: u32) -> Result<IndexEntry<'_>> {
        let mut cursor = Cursor::new(WHAT, self.at(block).ok_or_else(|| corrupt(format!("entry {block} is missing")))?);
        let token = Token(cursor.i64()?);
        let key = cursor.bytes()?;
        let place = cursor.bytes()?;
        let offset = cursor.varint()?;
        let len = cursor.varint()?;
        match (u32::try_from(len), offset.checked_add(len)) {
            (Ok(len), Some(end)) if end <= self.blocks_end => Ok(IndexEntry { token, key, place, offset, len }),
            _ => Err(corrupt(format!("block {block} ends after the last block")).into()),
        }
    }

    /// The number of blocks that begin before `token`, or at it and satisfy `wanted`. Among those that begin at the
    /// token, `wanted` must hold for a leading run only.
    pub(super) fn leading_interpolated(&self, token: Token, wanted: impl Fn(&IndexEntry<'_>) -> bool) -> Result<u32> {
        self.tokens.leading(token, |block| self.token(block), |block| Ok(wanted(&self.entry(block)?)))
    }

    /// The token at which a block begins; `block` is below the count.
    fn token(&self, block: u32) -> Result<Token> {
        let bytes = self.at(block).and_then(|bytes| bytes.first_chunk());
        let bytes = bytes.ok_or_else(|| corrupt(format!("entry {block} is missing")))?;
        Ok(Token(i64::from_le_bytes(*bytes)))
    }

    /// The bytes from an entry on.
    fn at(&self, block: u32) -> Option<&[u8]> {
        let slots = &self.bytes[self.offsets_at..self.bytes.len() - COUNT_BYTES];
        let at = u32::from_le_bytes(*slots.as_chunks::<OFFSET_BYTES>().0.get(block as usize)?);
        self.bytes.get(at as usize..self.offsets_at)
    }
}

fn corrupt(reason: impl Into<String>) -> Corrupt {
    Corrupt::new(WHAT, reason)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// Where blocks begin: anywhere, in a narrow slice of the ring, or many at one token.
    fn any_tokens() -> impl Strategy<Value = Vec<i64>> {
        let token = prop_oneof![4 => any::<i64>(), 2 => (1 << 40)..(1 << 40) + 300i64, 3 => -2..2i64, 1 => Just(i64::MIN), 1 => Just(i64::MAX)];
        vec(token, 0..60).prop_map(|mut tokens| {
            tokens.sort_unstable();
            tokens
        })
    }

    proptest! {
        #[test]
        fn the_blocks_before_a_place_are_found_however_tokens_are_spread(tokens in any_tokens(), sought: i64, nth: u16) {
            let mut builder = IndexBuilder::default();
            for (at, token) in tokens.iter().enumerate() {
                let key = PartitionKey::with_token(Token(*token), Bytes::from_static(b"k"));
                builder.push(&key, &(at as u16).to_be_bytes(), 0, 1).unwrap();
            }
            let index = Index::open(builder.finish().into(), 1).unwrap();
            let near = tokens.get(nth as usize % tokens.len().max(1)).copied().unwrap_or(0);
            for token in [sought, near, near.saturating_add(1), near.saturating_sub(1)].map(Token) {
                for place in [0, nth % 64, u16::MAX] {
                    let is_wanted = |entry: &IndexEntry<'_>| (entry.token, entry.place) <= (token, &place.to_be_bytes()[..]);
                    let entries = (0..index.count()).map(|block| index.entry(block).unwrap());
                    let expected = entries.take_while(is_wanted).count();
                    prop_assert_eq!(index.leading_interpolated(token, is_wanted).unwrap() as usize, expected);
                }
            }
        }
    }
}
