//! Reads an SSTable's entries by address, for secondary indexes.
//!
//! An address is the number of a block times 65,536, plus the number of the entry in the block. Addresses ascend with
//! the entries, and never change, because files do not.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::entry::row_behind_key;
use trefoil_model::{Error, PartitionKey, ReadCost, Result, Token};

use super::cursor::{Fetch, IndexCursor};
use super::read_ahead::ReadAhead;
use crate::sstable::Access;
use crate::sstable::block::{Block, Span};
use crate::sstable::filter::RowHash;
use crate::sstable::index::IndexEntry;
use crate::sstable::reader::Sstable;

/// The bits of an address that number the entry. A block of 16 KiB has a few thousand entries at most.
const ENTRY_BITS: u32 = 16;

/// A partition's header, a row, or one end of a range tombstone.
pub(crate) struct Entry<'a> {
    pub(crate) address: u64,
    pub(crate) token: Token,
    pub(crate) partition: &'a [u8],
    /// The clustering key or the bound. Empty for a header.
    pub(crate) place: &'a [u8],
    /// The row, or a header's static row.
    pub(crate) row: Option<&'a [u8]>,
}

/// Which entries a reader returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Entries {
    All,
    Headers,
}

/// A reader of one file's entries by address. It keeps the block that it used last.
pub(crate) struct EntryReader<'a> {
    file: &'a Sstable,
    index: IndexCursor,
    /// Set if the cache is bypassed.
    ahead: Option<ReadAhead>,
    held: Option<(u32, Arc<Block>)>,
    static_row: Option<EncodedRow>,
    pub(crate) cost: ReadCost,
}

impl Sstable {
    /// The address after all entries.
    pub(crate) fn end_address(&self) -> u64 {
        address(self.blocks(), 0)
    }
}

impl<'a> EntryReader<'a> {
    /// Reads through the cache.
    pub(crate) fn cached(file: &'a Sstable, access: Access) -> EntryReader<'a> {
        let index = IndexCursor::new(Fetch::Cached(access));
        EntryReader { file, index, ahead: None, held: None, static_row: None, cost: ReadCost::default() }
    }

    /// Reads in large pieces, bypassing the cache, and adds their bytes to `read`.
    pub(crate) fn sequential(file: &'a Arc<Sstable>, read: Arc<AtomicU64>) -> EntryReader<'a> {
        let index = IndexCursor::new(Fetch::Bypass);
        let ahead = Some(ReadAhead::new(file, read));
        EntryReader { file, index, ahead, held: None, static_row: None, cost: ReadCost::default() }
    }

    /// The number of the block that has an address.
    pub(crate) fn block_number(address: u64) -> u32 {
        (address >> ENTRY_BITS) as u32
    }

    /// The first entry at or after an address.
    pub(crate) fn at(&mut self, from: u64, wanted: Entries) -> Result<Option<Entry<'_>>> {
        let Some(entry) = self.find(from, wanted)? else { return Ok(None) };
        let Some((number, block)) = &self.held else { return Ok(None) };

        let index = &self.index;
        let file = self.file;
        let placed = |error: Error| index.placed(file, error, *number);
        let (token, partition, is_header) = block.partition_of(entry);

        let (place, row) = if is_header {
            self.static_row = block.header(entry).map_err(placed)?.1;
            (&[][..], self.static_row.as_ref().map(|row| &row.bytes()[..]))
        } else if block.has_changes(Span { header: None, start: entry, end: entry + 1 }) {
            (block.key(entry), None)
        } else {
            (block.key(entry), Some(row_behind_key(block.entry(entry).1).map_err(placed)?))
        };
        Ok(Some(Entry { address: address(*number, entry), token, partition, place, row }))
    }

    /// The address of the last entry before an address, which is at most the end of its block.
    pub fn before(&mut self, until: u64) -> Result<Option<u64>> {
        let number = (until >> ENTRY_BITS) as u32;
        if until as u16 > 0 || number == 0 {
            return Ok(until.checked_sub(1));
        }
        self.hold(number - 1)?;
        Ok(self.held.as_ref().and_then(|(_, block)| block.len().checked_sub(1)).map(|last| address(number - 1, last)))
    }

    /// The address of the block in which the entries from this position on start. It reads no block.
    pub(crate) fn block_of(&mut self, token: Token, partition: &[u8], place: &[u8]) -> Result<u64> {
        Ok(address(self.index.seek(self.file, token, starts_by(partition, place))?.unwrap_or(0), 0))
    }

    /// The address from which the entries of a partition at or after `place` are read. The file has that partition.
    pub(crate) fn seek(&mut self, partition: &PartitionKey, place: &[u8]) -> Result<u64> {
        let start = self.block_of(partition.token(), partition.bytes(), place)?;
        self.find(start, Entries::All)?;
        let within = |block: &Block| block.span(partition).map(|span| block.seek(span, |other| other < place));
        Ok(start + u64::from(self.held.as_ref().and_then(|(_, block)| within(block)).unwrap_or(0)))
    }

    /// Whether the filter admits the row with this clustering key.
    pub(crate) fn may_hold_row(&mut self, partition: &PartitionKey, key: &[u8]) -> Result<bool> {
        let token = partition.token();
        let components = &key[..key.len().saturating_sub(1)];
        let leaf = self.index.leaf_at(self.file, token, starts_by(partition.bytes(), key))?;
        Ok(leaf.is_some_and(|leaf| leaf.filter.may_hold_row(token, RowHash::new(token, components))))
    }

    /// Holds the block with the first wanted entry from an address on, and returns the entry's number in it.
    fn find(&mut self, mut from: u64, wanted: Entries) -> Result<Option<u32>> {
        while from < self.file.end_address() {
            let number = (from >> ENTRY_BITS) as u32;
            let entry = u32::from(from as u16);
            self.hold(number)?;
            let Some((_, block)) = &self.held else { break };

            let found = match wanted {
                Entries::All => (entry < block.len()).then_some(entry),
                Entries::Headers => block.first_header_from(entry),
            };
            if found.is_some() {
                return Ok(found);
            }

            from = address(number + 1, 0);
            if wanted == Entries::Headers && block.first_header_from(0).is_none() {
                // Skip to the last block of this wide partition.
                let (token, partition, _) = block.partition_of(0);
                let last = self.index.seek(self.file, token, |entry| entry.key <= partition)?;
                from = from.max(address(last.unwrap_or(0), 0));
            }
        }
        Ok(None)
    }

    fn hold(&mut self, number: u32) -> Result<()> {
        if self.held.as_ref().is_some_and(|(held, _)| *held == number) {
            return Ok(());
        }

        let before = self.held.take();
        let block = match &mut self.ahead {
            Some(ahead) => Arc::new(ahead.block(number, before.and_then(|(_, block)| Arc::into_inner(block)))?),
            None => self.file.block(number, &mut self.index, &mut self.cost)?,
        };

        if block.len() >> ENTRY_BITS != 0 {
            return Err(self.file.corrupt(format!("block {number} has {} entries", block.len())));
        }
        self.held = Some((number, block));
        Ok(())
    }
}

fn address(block: u32, entry: u32) -> u64 {
    (u64::from(block) << ENTRY_BITS) + u64::from(entry)
}

/// Whether a block with the position's token starts at or before the position.
fn starts_by(partition: &[u8], place: &[u8]) -> impl Fn(&IndexEntry<'_>) -> bool {
    move |entry: &IndexEntry<'_>| entry.key.cmp(partition).then_with(|| entry.place.cmp(place)).is_le()
}
