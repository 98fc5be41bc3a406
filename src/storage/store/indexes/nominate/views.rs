//! Nomination for a materialized view: the first terms of a range, in the order of the view.
//!
//! Each memtable, and each segment of an index file, is walked from the start of the range up to a *horizon*, which
//! only moves back. A source without the view's index has no such order, so every answer must scan all of it. If that
//! is too much, the replica declines until the index is built.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::once_with;
use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::codec::vnode_set::VnodeSet;
use trefoil_model::{
    Direction, Error, Fragment, PartitionKey, ReadCost, Result, ScanRange, Slice, Stream, TableId, Token, TokenRange,
    VnodeBits,
};

use super::remote::{GROUP_FILES, RemoteIndex, try_in_parallel};
use super::sstables::give_up;
use super::{CACHED_TERMS_MAX, Nominator};
use crate::index::{Definition, KeyRef, ViewKeys, ViewRange, ViewTerms, base_token};
use crate::memtable::Memtable;
use crate::sstable::{Access, FragmentStream};
use crate::store::Content;
use crate::store::files::Files;
use crate::store::indexes::LOOKS_MAX;
use crate::store::indexes::index_file::Segments;
use crate::store::manifest::vnode_runs;
use crate::store::read::base::{BaseFiles, Extent, IfMissing, one_per_file, tokens_between};
use crate::store::tables::file_tree::{Query, SearchOrder};
use crate::store::tables::view::{LiveFile, View};

/// An answer ends once one source has offered this many terms, which may all belong to other vnodes.
const WALKED_TERMS_MAX: u32 = if cfg!(test) { 20 } else { 8_192 };

/// The limits on what one answer scans of sources without the index: the size of the SSTables in bytes, and the number
/// of rows.
pub const VIEW_SCANNED_BYTES_MAX: u64 = 64 << 20;
const SCANNED_ROWS_MAX: u64 = 1_000_000;

/// Asks a replica for the terms of a view.
pub struct ViewCommand<'a> {
    /// The view's base table.
    pub table: TableId,
    /// See [`ViewKeys::hash`].
    pub hash: u64,
    /// The terms to read, and their direction.
    pub range: &'a ViewRange,
    /// The token of the table's only partition that can have these terms, if there is one.
    pub token: Option<Token>,
    /// The replica must be able to serve all these vnodes of the table, and ignores all others.
    pub vnodes: &'a VnodeSet,
    /// The answer ends after this many terms, or this many bytes of them.
    pub limit_terms: usize,
    /// The limit on the size of the terms, in bytes.
    pub limit_bytes: usize,
}

/// The state of one view nomination: the first terms found so far, and the horizon.
struct Walk<'a> {
    command: &'a ViewCommand<'a>,
    definition: &'a Definition,
    keys: &'a ViewKeys,
    bits: VnodeBits,
    access: Access,
    found: BTreeSet<Bytes>,
    found_bytes: usize,
    horizon: Option<Bytes>,
    /// The number of terms that the current source has offered.
    walked: u32,
    scanned_rows: u64,
    cost: ReadCost,
}

impl Nominator<'_> {
    /// The answer to a view's command; `None` if too much data lacks the view's index.
    ///
    /// # Errors
    /// Those of [`crate::store::Store::nominate`].
    pub fn nominate_view(&self, command: &ViewCommand<'_>, access: Access) -> Result<(Option<ViewTerms>, ReadCost)> {
        let version = || self.memory.tables.load().get(&command.table).map(|table| table.view().files.version());
        for _ in 1..LOOKS_MAX {
            let before = version();
            let (terms, cost) = self.walk_view(command, access)?;
            if terms.is_some() || version() == before {
                return Ok((terms, cost));
            }
        }
        self.walk_view(command, access)
    }

    /// Estimates the work of scanning a table, in rows. Every `row_bytes` bytes count as one more row.
    pub fn scan_work(&self, table: TableId, row_bytes: u64) -> u64 {
        let tables = self.memory.tables.load();
        let Some(view) = tables.get(&table).map(|table| table.view()) else { return 0 };
        let rows: u64 = view.files.iter().map(|file| file.sstable.stats().rows).sum();
        rows + (view.files.bytes() + view.memtable_bytes()) / row_bytes
    }

    fn walk_view(&self, command: &ViewCommand<'_>, access: Access) -> Result<(Option<ViewTerms>, ReadCost)> {
        let tables = self.memory.tables.load();
        let unknown = || Error::UnknownTable { table: command.table };
        let table = tables.get(&command.table).ok_or_else(unknown)?;
        let indexes = table.indexes.load_full().ok_or_else(unknown)?;
        // Otherwise the coordinator has another version of the table.
        let definition = indexes.definitions.iter().find(|it| it.is_of_view(command.hash)).ok_or_else(unknown)?;
        let keys = definition.view.as_ref().ok_or_else(unknown)?;

        let view = table.view();
        let spec = table.spec();
        if let Some(vnode) =
            command.vnodes.iter().next().filter(|_| spec.content == Content::Loading && view.base.is_none())
        {
            return Err(Error::Withdrawn { table: command.table, vnode });
        }
        let runs = once_with(|| vnode_runs::collect(command.vnodes.iter())).flatten();
        let base = self.reader.admit_vnodes(spec.keyspace, command.table, &view, runs, IfMissing::Merge(access))?;

        let mut walk = Walk {
            command,
            definition,
            keys,
            bits: self.memory.vnode_bits,
            access,
            found: BTreeSet::new(),
            found_bytes: 0,
            horizon: None,
            walked: 0,
            scanned_rows: 0,
            cost: ReadCost::default(),
        };
        let walked = walk.sources(self.files, &view, base.map(|base| base.as_ref()));
        let is_built = walked.map_err(|error| self.quarantines.on_failed_read(table, error, access))?;

        let mut terms = Vec::from_iter(walk.found);
        if command.range.is_reversed {
            terms.reverse();
        }
        Ok((is_built.then_some(ViewTerms { terms, end: walk.horizon }), walk.cost))
    }
}

impl Walk<'_> {
    /// Walks or scans all sources. Returns false if too much data lacks the index.
    fn sources(&mut self, files: &Files, view: &View, base: Option<&dyn BaseFiles>) -> Result<bool> {
        let mut unindexed: Vec<&LiveFile> = Vec::new();
        let tokens = self.command.token.map_or((Token(i64::MIN), Token(i64::MAX)), |token| (token, token));
        for file in view.files.search(Query { tokens, slices: None, wants_headers: false }, SearchOrder::Tokens) {
            let Some((first, last)) = &file.sstable.stats().keys else { continue };
            if self.wants(first.token(), last.token()) && !self.walk_file(files, file)? {
                unindexed.push(file);
            }
        }

        let tokens = tokens_between(tokens.0, tokens.1);
        let extents = base.map_or(Ok(Vec::new()), |base| self.walk_base(base, tokens))?;
        let remote: BTreeMap<usize, u64> = extents.iter().map(|extent| (extent.index, extent.meta.bytes)).collect();
        let bytes: u64 = unindexed.iter().map(|file| file.meta.bytes).chain(remote.into_values()).sum();
        if self.command.token.is_none() && bytes > VIEW_SCANNED_BYTES_MAX {
            return Ok(false);
        }

        let range = ScanRange { after: None, tokens };
        let all = [Slice::all()];
        for memtable in view.memtables().filter(|memtable| !memtable.is_empty()) {
            if !self.walk_memtable(memtable)? && !self.scan(memtable.scan(range.clone(), &all, Direction::Forward))? {
                return Ok(false);
            }
        }

        for file in unindexed {
            self.cost.sstables_read += 1;
            if !self.scan(file.sstable.scan(range.clone(), &all, Direction::Forward, self.access)?)? {
                return Ok(false);
            }
        }

        let Some(base) = base else { return Ok(true) };
        for extent in extents {
            self.cost.sstables_read += 1;
            let sstable = base.open(&extent)?;
            let range = ScanRange { after: None, tokens: extent.tokens };
            if !self.scan(sstable.scan(range, &all, Direction::Forward, self.access)?)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Walks the index files of an instant restore's base. Returns the extents that have none.
    fn walk_base(&mut self, base: &dyn BaseFiles, tokens: TokenRange) -> Result<Vec<Extent>> {
        let mut extents = base.extents(tokens);
        extents.retain(|extent| self.wants(extent.first_token(), extent.tokens.up_to.unwrap_or(Token(i64::MAX))));
        let index = RemoteIndex { base, hash: self.definition.hash };

        let mut indexed = BTreeSet::new();
        for group in one_per_file(extents.clone()).chunks(GROUP_FILES) {
            let walks = try_in_parallel(base, group, |extent| {
                let mut walk = self.fork();
                index.read(extent, |segments| walk.walk_segments(&segments).map(|()| (extent.index, walk)))
            })?;
            for (file, walk) in walks.into_iter().flatten() {
                indexed.insert(file);
                self.join(walk);
            }
        }
        extents.retain(|extent| !indexed.contains(&extent.index));
        Ok(extents)
    }

    /// An empty walk up to the same horizon, for a source that is walked in parallel with others.
    fn fork(&self) -> Self {
        let horizon = self.horizon.clone();
        Walk { found: BTreeSet::new(), found_bytes: 0, horizon, cost: ReadCost::default(), ..*self }
    }

    fn join(&mut self, other: Walk<'_>) {
        self.cost += other.cost;
        if let Some(horizon) = &other.horizon {
            self.end_at(horizon);
        }
        for term in other.found {
            if !self.is_past(&term) {
                self.add(&term);
            }
        }
    }

    /// Moves the horizon back to a term, unless the horizon is already earlier.
    fn end_at(&mut self, term: &[u8]) {
        if !self.is_past(term) {
            self.horizon = Some(Bytes::copy_from_slice(term));
            while self.last().is_some_and(|last| self.is_past(last)) {
                self.drop_last();
            }
        }
    }

    /// Whether some token from `first` to `last` is in the command's vnodes.
    fn wants(&self, first: Token, last: Token) -> bool {
        self.command.vnodes.first_from(self.bits.vnode(first)).is_some_and(|vnode| vnode <= self.bits.vnode(last))
    }

    /// Returns whether the memtable has the index.
    fn walk_memtable(&mut self, memtable: &Arc<Memtable>) -> Result<bool> {
        let (Some(terms), range) = (memtable.terms(self.definition), self.command.range) else { return Ok(false) };
        self.walked = 0;
        for span in range.in_order() {
            if !terms.walk_between(span, range.is_reversed, |term| self.visit(term)) {
                break;
            }
        }
        self.check_access().map(|()| true)
    }

    /// Returns whether the SSTable has a usable index file. One with the terms of version 1 serves until it is rebuilt,
    /// because an upgrade would otherwise make every large view unavailable.
    fn walk_file(&mut self, files: &Files, file: &LiveFile) -> Result<bool> {
        let index =
            [self.definition.hash, self.keys.hash].into_iter().find_map(|it| files.index_file(file.meta.id, it));
        let Some(index) = index else { return Ok(false) };
        let opened = files.open_index_file(&index, file, self.access);
        match opened.and_then(|segments| self.walk_segments(segments)) {
            Ok(()) => Ok(true),
            Err(error) => give_up(files, &index, &error, self.access).map(|()| false),
        }
    }

    fn walk_segments(&mut self, segments: &Segments) -> Result<()> {
        let mut reader = segments.reader(self.access);
        let range = self.command.range;
        for segment in 0..segments.count() {
            if let Some(token) = range.token()
                && !reader.may_hold(segment, token)?
            {
                continue;
            }

            self.walked = 0;
            for span in range.in_order() {
                self.cost.rows += 1;
                if !reader.walk_between(segment, span, range.is_reversed, |term| self.visit(term))? {
                    break;
                }
            }
            self.check_access()?;
        }
        self.cost += reader.cost();
        Ok(())
    }

    /// A thread that must not block leaves a long walk to another.
    fn check_access(&self) -> Result<()> {
        let is_long = self.access == Access::CachedOnly && self.cost.rows > CACHED_TERMS_MAX as u64;
        if is_long { Err(Error::NotCached) } else { Ok(()) }
    }

    /// Takes the rows of a source in any order. Returns false if there are too many.
    fn scan(&mut self, mut stream: FragmentStream) -> Result<bool> {
        let mut partition: Option<PartitionKey> = None;
        while let Some(fragment) = stream.next()? {
            (self.cost.rows, self.scanned_rows) = (self.cost.rows + 1, self.scanned_rows + 1);
            self.check_access()?;
            if self.scanned_rows > SCANNED_ROWS_MAX {
                return Ok(false);
            }

            match fragment {
                Fragment::Partition(header) => partition = Some(header.key),
                Fragment::Row(key, row) => {
                    let Some(partition) = &partition else { continue };
                    let term = self.keys.term_of_entry(KeyRef::new(partition, key.bytes()), Some(&row.bytes()[..]))?;
                    if let Some(term) = term.filter(|term| self.command.range.contains(term) && !self.is_past(term)) {
                        self.add(&term);
                    }
                }
                Fragment::Change(..) => {}
            }
        }
        Ok(true)
    }

    fn is_past(&self, term: &[u8]) -> bool {
        self.horizon.as_ref().is_some_and(|horizon| self.command.range.precedes(horizon, term))
    }

    /// Takes the next term of an ordered source, and returns whether later ones are wanted.
    fn visit(&mut self, term: &[u8]) -> bool {
        if base_token(term).is_none() {
            return true;
        }
        if self.is_past(term) {
            return false;
        }

        self.add(term);
        (self.walked, self.cost.rows) = (self.walked + 1, self.cost.rows + 1);
        if self.walked >= WALKED_TERMS_MAX {
            self.end_at(term);
        }
        self.walked < WALKED_TERMS_MAX
    }

    /// Takes a term that is not past the horizon.
    fn add(&mut self, term: &[u8]) {
        let is_wanted = base_token(term).is_some_and(|token| self.command.vnodes.contains(self.bits.vnode(token)));
        if is_wanted && self.found.insert(Bytes::copy_from_slice(term)) {
            self.found_bytes += term.len();
        }
        let terms_max = self.command.limit_terms;
        let bytes_max = self.command.limit_bytes;
        while self.found.len() > 1 && (self.found.len() > terms_max || self.found_bytes > bytes_max) {
            self.drop_last();
            self.horizon = self.last().cloned();
        }
    }

    fn last(&self) -> Option<&Bytes> {
        if self.command.range.is_reversed { self.found.first() } else { self.found.last() }
    }

    fn drop_last(&mut self) {
        let last = if self.command.range.is_reversed { self.found.pop_first() } else { self.found.pop_last() };
        self.found_bytes -= last.map_or(0, |term| term.len());
    }
}
