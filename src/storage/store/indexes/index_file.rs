//! The contents of an index file: the terms of one index in one SSTable, with the addresses of their entries.
//!
//! ```text
//! file       an SSTable with one partition
//! row key    40 | segment u32, big-endian | 40 | term, escaped | 38
//! row        one cell: the term's addresses in the segment (index/addresses.rs)
//! last row   segment ffffffff and the empty term: the address at which each segment ends
//! ```
//!
//! A *segment* covers consecutive entries of the SSTable, as many as the writer could sort in memory. The SSTable's
//! format provides checksums, paging through the cache, and a filter that rules out most absent terms.
//!
//! An index of vectors has one segment, whose rows are *packs* of codes in the order of the SSTable:
//!
//! ```text
//! term       the last address of the pack u64, big-endian
//! cell       (address u64 | token i64 | code (index/codes.rs)) ...
//! ```

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use trefoil_model::codec::sink::Sink;
use trefoil_model::codec::varint::{Cursor, put_bytes, put_prefixed};
use trefoil_model::{Corrupt, PartitionHeader, PartitionKey, ReadCost, Result, Token};

use crate::index::{TOKEN_BYTES, TermSpan, put_addresses, put_escaped, read_addresses};
use crate::sstable::{Access, Builder, Entries, EntryReader, Sstable};

const WHAT: &str = "index file";

static PARTITION: LazyLock<PartitionKey> = LazyLock::new(|| PartitionKey::from_bytes(Bytes::from_static(b"i")));

/// The segment number of the last row.
const DIRECTORY: u32 = u32::MAX;

/// A row up to the value of its only cell: no marker, timestamp 0, column 1, live.
const ROW_PREFIX: [u8; 12] = [0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 1, 8];

/// A pack ends once it has this many bytes.
const PACK_BYTES: usize = if cfg!(test) { 100 } else { 16 << 10 };

/// The address and the token before each code.
const PLACE_BYTES: usize = 16;

/// Writes an index file. Terms are added in the order of their addresses.
pub(in crate::store) struct TermWriter {
    builder: Builder,
    segment_bytes: usize,
    /// The terms of the current segment.
    terms: Vec<u8>,
    postings: Vec<Posting>,
    ends: Vec<u64>,
    /// The current pack, and its last address.
    pack: Vec<u8>,
    packed_to: u64,
}

struct Posting {
    /// The term's first bytes, which decide most comparisons.
    head: u64,
    address: u64,
    start: u32,
    len: u32,
}

/// An open index file.
pub(in crate::store) struct Segments {
    pub(in crate::store) sstable: Arc<Sstable>,
    ends: Vec<u64>,
}

/// Reads an index file through the cache.
pub(in crate::store) struct TermReader<'a> {
    entries: EntryReader<'a>,
    ends: &'a [u64],
}

impl TermWriter {
    /// A segment ends once it takes `segment_bytes` of memory.
    pub(in crate::store) fn new(mut builder: Builder, segment_bytes: usize) -> Result<TermWriter> {
        builder.partition(&PartitionHeader { key: PARTITION.clone(), deletion: None, static_row: None })?;
        Ok(TermWriter {
            builder,
            segment_bytes,
            terms: Vec::new(),
            postings: Vec::new(),
            ends: Vec::new(),
            pack: Vec::new(),
            packed_to: 0,
        })
    }

    pub(in crate::store) fn add(&mut self, term: &[u8], address: u64) {
        let mut head = [0; 8];
        let head_len = term.len().min(8);
        head[..head_len].copy_from_slice(&term[..head_len]);
        let start = self.terms.len() as u32;
        let len = term.len() as u32;
        self.postings.push(Posting { head: u64::from_be_bytes(head), address, start, len });
        self.terms.extend_from_slice(term);
    }

    /// Adds a term of a view. It identifies its row, and needs no address. Its token is added as a term too, so that
    /// the filter knows it.
    pub(super) fn add_of_view(&mut self, term: &[u8]) {
        self.add(term, 0);
        self.add(&term[..TOKEN_BYTES], 0);
    }

    /// Adds the code of a vector. A file has either codes or terms.
    pub(super) fn add_code(&mut self, code: &[u8], address: u64, token: Token) {
        self.pack.extend(address.to_le_bytes());
        self.pack.extend(token.0.to_le_bytes());
        self.pack.extend_from_slice(code);
        self.packed_to = address;
    }

    /// Declares that all terms of the entries before `address` have been added.
    pub(in crate::store) fn reached(&mut self, address: u64) -> Result<()> {
        if self.pack.len() >= PACK_BYTES {
            self.write_pack()?;
        }
        let is_full = self.terms.len() + size_of_val(self.postings.as_slice()) >= self.segment_bytes;
        if is_full { self.write_segment(address) } else { Ok(()) }
    }

    /// Makes the file durable, and returns its SHA-256. `end` is the address after the SSTable's entries.
    pub(in crate::store) fn finish(mut self, end: u64) -> Result<[u8; 32]> {
        if !self.pack.is_empty() {
            self.write_pack()?;
        }
        self.write_segment(end)?;

        let mut key = Vec::new();
        let mut row = Vec::new();
        put_key(&mut key, DIRECTORY, &[]);
        put_row(&mut row, &self.ends);
        self.builder.row(&key, &row)?;
        self.builder.finish().map(|meta| meta.hash)
    }

    fn write_pack(&mut self) -> Result<()> {
        let mut key = Vec::new();
        let mut row = ROW_PREFIX.to_vec();
        put_key(&mut key, 0, &self.packed_to.to_be_bytes());
        put_bytes(&mut row, &self.pack);
        self.builder.row(&key, &row)?;
        self.pack.clear();
        Ok(())
    }

    fn write_segment(&mut self, end: u64) -> Result<()> {
        let segment = self.ends.len() as u32;
        let terms = self.terms.as_slice();
        self.postings.sort_unstable_by(|left, right| {
            let by_term = left.head.cmp(&right.head).then_with(|| left.term(terms).cmp(right.term(terms)));
            by_term.then(left.address.cmp(&right.address))
        });

        let mut key = Vec::new();
        let mut row = Vec::new();
        let mut addresses = Vec::new();
        let is_same =
            |left: &Posting, right: &Posting| left.head == right.head && left.term(terms) == right.term(terms);
        for postings in self.postings.chunk_by(is_same) {
            addresses.clear();
            addresses.extend(postings.iter().map(|posting| posting.address));
            addresses.dedup();
            put_key(&mut key, segment, postings[0].term(terms));
            put_row(&mut row, &addresses);
            self.builder.row(&key, &row)?;
        }

        self.terms.clear();
        self.postings.clear();
        self.ends.push(end);
        Ok(())
    }
}

impl Posting {
    fn term<'a>(&self, terms: &'a [u8]) -> &'a [u8] {
        &terms[self.start as usize..][..self.len as usize]
    }
}

impl Segments {
    /// Reads the list of segments, and checks that they cover `indexed`.
    pub(in crate::store) fn open(sstable: Sstable, indexed: &Arc<Sstable>) -> Result<Segments> {
        let segments = Segments::read(Arc::new(sstable))?;
        if segments.ends.last() != Some(&indexed.end_address()) {
            return Err(Corrupt::new(WHAT, "the segments do not cover the SSTable").into());
        }
        Ok(segments)
    }

    /// Reads the list of segments of a file that has been opened with its SSTable before, on any node.
    pub(in crate::store) fn read(sstable: Arc<Sstable>) -> Result<Segments> {
        let mut ends = Vec::new();
        let mut reader = TermReader { entries: EntryReader::cached(&sstable, Access::Disk), ends: &[] };
        reader.walk(DIRECTORY, &TermSpan::single(Vec::new()), |_, list| {
            let keep = |end: u64| {
                ends.push(end);
                true
            };
            read_addresses(list, 0, keep).map(|()| false)
        })?;
        drop(reader);

        if ends.is_empty() {
            return Err(Corrupt::new(WHAT, "the list of segments is missing").into());
        }
        Ok(Segments { sstable, ends })
    }

    /// The size of the file.
    pub(in crate::store) fn bytes(&self) -> u64 {
        self.sstable.bytes()
    }

    pub(in crate::store) fn count(&self) -> u32 {
        self.ends.len() as u32
    }

    pub(in crate::store) fn reader(&self, access: Access) -> TermReader<'_> {
        TermReader { entries: EntryReader::cached(&self.sstable, access), ends: &self.ends }
    }
}

impl TermReader<'_> {
    /// The segment that covers an address, and the address at which it ends.
    pub(super) fn segment_at(&self, address: u64) -> (u32, u64) {
        let segment = self.ends.partition_point(|end| *end <= address);
        (segment as u32, self.ends.get(segment).copied().unwrap_or(u64::MAX))
    }

    /// Visits the terms of a span in one segment with their lists of addresses, in order, for as long as `visit`
    /// returns true.
    pub(in crate::store) fn walk(
        &mut self,
        segment: u32,
        span: &TermSpan,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool>,
    ) -> Result<()> {
        let mut start = Vec::with_capacity(2 * span.start.len() + 8);
        let mut term = Vec::new();
        put_key(&mut start, segment, &span.start);
        if span.is_single() && !self.entries.may_hold_row(&PARTITION, &start)? {
            return Ok(());
        }

        let mut from = self.entries.seek(&PARTITION, &start)?;
        while let Some(entry) = self.entries.at(from, Entries::All)? {
            if read_key(entry.place, &mut term)? != segment || !span.reaches(&term) {
                break;
            }
            if !visit(&term, read_row(entry.row)?)? || span.is_single() {
                break;
            }
            from = entry.address + 1;
        }
        Ok(())
    }

    /// Visits the codes from an address on, with their addresses and tokens, for as long as `visit` returns true.
    pub(super) fn walk_codes(
        &mut self,
        from: u64,
        code_bytes: usize,
        mut visit: impl FnMut(u64, Token, &[u8]) -> bool,
    ) -> Result<()> {
        self.walk(0, &TermSpan::starting_at(from.to_be_bytes().to_vec()), |_, pack| {
            let mut entries = pack.chunks_exact(PLACE_BYTES + code_bytes);
            if !entries.remainder().is_empty() {
                return Err(Corrupt::new(WHAT, "a row is not a pack of codes").into());
            }
            Ok(entries.all(|entry| {
                let (words, _) = entry.as_chunks::<8>();
                let address = u64::from_le_bytes(words[0]);
                address < from || visit(address, Token(i64::from_le_bytes(words[1])), &entry[PLACE_BYTES..])
            }))
        })
    }

    /// Whether the filter admits a term of a segment.
    pub(in crate::store) fn may_hold(&mut self, segment: u32, term: &[u8]) -> Result<bool> {
        let mut key = Vec::with_capacity(2 * term.len() + 8);
        put_key(&mut key, segment, term);
        self.entries.may_hold_row(&PARTITION, &key)
    }

    /// Visits the terms of one segment from `start` on and before `end`. Returns false as soon as `visit` does.
    pub(super) fn walk_between(
        &mut self,
        segment: u32,
        (start, end): (&[u8], &[u8]),
        is_reversed: bool,
        mut visit: impl FnMut(&[u8]) -> bool,
    ) -> Result<bool> {
        let mut key = Vec::new();
        let mut term = Vec::new();
        put_key(&mut key, segment, if is_reversed { end } else { start });
        let mut from = self.entries.seek(&PARTITION, &key)?;

        loop {
            let next = if is_reversed { self.entries.before(from)? } else { Some(from) };
            let Some(next) = next else { return Ok(true) };
            // The only entry without a key is the header, which precedes all terms.
            let entry = self.entries.at(next, Entries::All)?.filter(|entry| !entry.place.is_empty());
            let Some(entry) = entry else { return Ok(true) };

            if read_key(entry.place, &mut term)? != segment || term.as_slice() < start || term.as_slice() >= end {
                return Ok(true);
            }
            if !visit(&term) {
                return Ok(false);
            }
            from = if is_reversed { next } else { entry.address + 1 };
        }
    }

    pub(in crate::store) fn cost(&self) -> ReadCost {
        self.entries.cost
    }
}

fn put_key(out: &mut Vec<u8>, segment: u32, term: &[u8]) {
    out.clear();
    out.push(0x40);
    out.extend(segment.to_be_bytes());
    out.push(0x40);
    put_escaped(out, term);
    out.push(0x38);
}

/// Decodes a row key. Returns its segment, and stores its term in `term`.
fn read_key(key: &[u8], term: &mut Vec<u8>) -> Result<u32> {
    let [0x40, a, b, c, d, 0x40, escaped @ .., 0, 0x38] = key else {
        return Err(Corrupt::new(WHAT, "a key is not a segment and a term").into());
    };

    term.clear();
    let mut follows_zero = false;
    for byte in escaped {
        if !follows_zero {
            term.push(*byte);
        }
        follows_zero = *byte == 0;
    }
    Ok(u32::from_be_bytes([*a, *b, *c, *d]))
}

fn put_row(out: &mut Vec<u8>, addresses: &[u64]) {
    out.clear();
    out.extend(ROW_PREFIX);
    put_prefixed(out, |out| put_addresses(out, addresses));
}

fn read_row(row: Option<&[u8]>) -> Result<&[u8]> {
    match row.and_then(|row| row.strip_prefix(ROW_PREFIX.as_slice())) {
        Some(value) => Cursor::new(WHAT, value).bytes(),
        None => Err(Corrupt::new(WHAT, "a row is not a list of addresses").into()),
    }
}
