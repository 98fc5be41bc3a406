//! Sorts records by token in limited memory, the selected ones of each token first. Sorted runs go to one file, and are
//! merged when they are read.
//!
//! ```text
//! run   (token i64 | length u32 | checksum u32 | rank u8 | record) ...
//! ```
//!
//! The file has no name, and no other process or release reads it.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Range;
use std::sync::Arc;

use trefoil_model::codec::varint::Cursor;
use trefoil_model::codec::{CheckedRecord, Reversal};
use trefoil_model::{Corrupt, Result, Token};
use trefoil_storage::vfs::File;

const HEADER_BYTES: usize = 17;

/// The smallest read from a run, in bytes.
const READ_BYTES_MIN: usize = 4 << 10;

/// The size of a write to the file, in bytes.
const WRITE_BYTES: usize = 256 << 10;

pub(super) struct Spool {
    reversal: Reversal,
    file: Arc<dyn File>,
    memory_bytes: usize,
    runs: Vec<Range<u64>>,
    /// The entries of the next run, in their order of arrival.
    buffer: Vec<u8>,
    entries: Vec<((Token, u8), Range<usize>)>,
}

impl Spool {
    pub(super) fn new(reversal: Reversal, file: Arc<dyn File>, memory_bytes: usize) -> Spool {
        Spool { reversal, file, memory_bytes, runs: Vec::new(), buffer: Vec::new(), entries: Vec::new() }
    }

    /// The size of all records, with their headers.
    pub(super) fn bytes(&self) -> u64 {
        self.written() + self.buffer.len() as u64
    }

    fn written(&self) -> u64 {
        self.runs.last().map_or(0, |run| run.end)
    }

    pub(super) fn push(&mut self, record: &CheckedRecord) -> Result<()> {
        let start = self.buffer.len();
        let bytes = record.bytes();
        let rank = u8::from(!super::selects(&self.reversal, record)?);
        self.buffer.extend(record.token().0.to_le_bytes());
        self.buffer.extend((bytes.len() as u32).to_le_bytes());
        self.buffer.extend(checksum_of(rank, bytes).to_le_bytes());
        self.buffer.push(rank);
        self.buffer.extend_from_slice(bytes);
        self.entries.push(((record.token(), rank), start..self.buffer.len()));

        if self.buffer.len() >= self.memory_bytes { self.write_run() } else { Ok(()) }
    }

    fn write_run(&mut self) -> Result<()> {
        let buffer = std::mem::take(&mut self.buffer);
        let mut entries = std::mem::take(&mut self.entries);
        entries.sort_unstable_by_key(|(order, _)| *order);

        let start = self.written();
        let mut end = start;
        let mut block = Vec::new();
        for (index, (_, range)) in entries.iter().enumerate() {
            block.extend_from_slice(&buffer[range.clone()]);
            if block.len() >= WRITE_BYTES || index + 1 == entries.len() {
                self.file.write_at(&block, end)?;
                end += block.len() as u64;
                block.clear();
            }
        }
        self.runs.extend((end > start).then_some(start..end));
        Ok(())
    }

    /// All records so far, by ascending token.
    pub(super) fn sorted(&mut self) -> Result<Sorted> {
        self.write_run()?;

        let read_bytes = (self.memory_bytes / self.runs.len().max(1)).max(READ_BYTES_MIN);
        let reader = |run: &Range<u64>| RunReader {
            file: self.file.clone(),
            unread: run.clone(),
            read_bytes,
            buffer: Vec::new(),
            used: 0,
        };
        let mut sorted =
            Sorted { runs: self.runs.iter().map(reader).collect(), next: BinaryHeap::new(), bytes_read: 0 };
        (0..self.runs.len()).try_for_each(|run| sorted.advance(run))?;
        Ok(sorted)
    }
}

pub(super) struct Sorted {
    runs: Vec<RunReader>,
    /// The header that each unfinished run has reached.
    next: BinaryHeap<Reverse<Header>>,
    pub(super) bytes_read: u64,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Header {
    token: Token,
    rank: u8,
    run: usize,
    length: u32,
    checksum: u32,
}

impl Sorted {
    pub(super) fn next_token(&self) -> Option<Token> {
        self.next.peek().map(|Reverse(header)| header.token)
    }

    /// The next record, if it has this token.
    pub(super) fn next_of(&mut self, token: Token) -> Result<Option<CheckedRecord>> {
        let next = (self.next_token() == Some(token)).then(|| self.next.pop()).flatten();
        let Some(Reverse(Header { rank, run, length, checksum, .. })) = next else { return Ok(None) };

        let bytes = self.runs[run].take(length as usize)?;
        let record =
            (checksum_of(rank, &bytes) == checksum).then(|| CheckedRecord::trusted(bytes.into())).transpose()?;
        let record = record.filter(|record| record.token() == token).ok_or_else(damaged)?;
        self.bytes_read += HEADER_BYTES as u64 + u64::from(length);
        self.advance(run)?;
        Ok(Some(record))
    }

    fn advance(&mut self, run: usize) -> Result<()> {
        if self.runs[run].remaining() > 0 {
            let bytes = self.runs[run].take(HEADER_BYTES)?;
            let mut cursor = Cursor::new("scratch file", &bytes);
            self.next.push(Reverse(Header {
                token: Token(cursor.i64()?),
                run,
                length: cursor.u32()?,
                checksum: cursor.u32()?,
                rank: cursor.u8()?,
            }));
        }
        Ok(())
    }
}

struct RunReader {
    file: Arc<dyn File>,
    unread: Range<u64>,
    read_bytes: usize,
    buffer: Vec<u8>,
    used: usize,
}

impl RunReader {
    fn remaining(&self) -> u64 {
        self.unread.end - self.unread.start + (self.buffer.len() - self.used) as u64
    }

    fn take(&mut self, length: usize) -> Result<Vec<u8>> {
        if length as u64 > self.remaining() {
            return Err(damaged());
        }

        let mut bytes = Vec::with_capacity(length);
        while bytes.len() < length {
            if self.used == self.buffer.len() {
                self.buffer.resize((self.unread.end - self.unread.start).min(self.read_bytes as u64) as usize, 0);
                self.file.read_at(&mut self.buffer, self.unread.start)?;
                self.unread.start += self.buffer.len() as u64;
                self.used = 0;
            }
            let count = (length - bytes.len()).min(self.buffer.len() - self.used);
            bytes.extend_from_slice(&self.buffer[self.used..][..count]);
            self.used += count;
        }
        Ok(bytes)
    }
}

fn checksum_of(rank: u8, record: &[u8]) -> u32 {
    crc32fast::hash(record) ^ u32::from(rank)
}

fn damaged() -> trefoil_model::Error {
    Corrupt::new("scratch file", "a record has changed on this node's disk; check the disk, or use another node").into()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use trefoil_model::codec::RecordKind;
    use trefoil_model::{KeyspaceId, Mutation, MutationId, NodeId, PartitionKey, Stamp};

    use super::super::Batches;
    use super::super::tests::{WINDOW, spool};
    use super::*;
    use crate::naive::{rows, value};

    const MEMORY_BYTES: usize = 256 << 10;

    fn filled(partitions: u32) -> Spool {
        let kind = RecordKind::Named(MutationId { origin: NodeId(1), incarnation: 1, sequence: 1 });
        let mut spool = spool(WINDOW, MEMORY_BYTES);
        for number in (0..partitions).chain(0..partitions) {
            let key = PartitionKey::from_bytes(number.to_be_bytes().to_vec().into());
            let mutation = Mutation { key, ..rows(0, [(1, value("a value", 1))]) };
            spool.push(&CheckedRecord::encode(kind, KeyspaceId(1), Stamp(15), &mutation)).unwrap();
            assert!(spool.buffer.len() < MEMORY_BYTES);
        }
        spool
    }

    #[test]
    fn ten_times_the_partitions_take_no_more_memory() {
        let largest_batch = [4_000, 40_000].map(|partitions| {
            let sorted = filled(partitions).sorted().unwrap();
            assert!(sorted.runs.iter().map(|run| run.buffer.capacity()).sum::<usize>() <= MEMORY_BYTES);

            let mut batches = Batches::new(WINDOW, sorted, MEMORY_BYTES);
            let all: Vec<_> =
                std::iter::from_fn(|| Some(batches.next_batch(None).unwrap()).filter(|it| !it.is_empty())).collect();
            let logs: Vec<_> = all.iter().flatten().collect();
            assert_eq!(logs.len(), partitions as usize);
            assert!(logs.is_sorted_by_key(|log| log.key()) && logs.iter().all(|log| log.records.len() == 2));
            all.iter().map(Vec::len).max()
        });
        assert_eq!(largest_batch[0], largest_batch[1]);
    }

    #[test]
    fn a_changed_byte_is_noticed() {
        for offset in [0, 10, 12, 16, 40] {
            let mut spool = filled(1);
            spool.write_run().unwrap();
            spool.file.write_at(&[0xa5], offset).unwrap();

            let mut sorted = spool.sorted().unwrap();
            assert!(sorted.next_of(sorted.next_token().unwrap()).is_err(), "{offset}");
        }
    }
}
