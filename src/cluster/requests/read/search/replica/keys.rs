//! Nominates keys: from an index, or from the merged rows where its entries are close together and mostly stale.

use bytes::Bytes;
use trefoil_model::{ClusteringKey, Error, PageEnd, ReadCommand, ReadCost, Result};
use trefoil_storage::index::{Candidate, ColumnReader, HEADER, KeyRef, NominateCommand, ShortlistBuilder};
use trefoil_storage::store::{Access, Store};

use super::merged::MergedScan;
use super::{READ_ROWS_MAX, SearchJob, WORK_ROWS};
use crate::requests::read::search::command::{Found, Method, SearchCommand};
use crate::requests::read::search::position::Position;

/// The maximum number of candidates in one answer.
const CANDIDATES_MAX: u32 = 512;

/// An answer that ends with this many candidates is followed by a read of as many rows, to see how many match.
const PROBE_ROWS: u32 = 64;

/// An answer is also followed by such a read if this many entries were tested in vain, because a memtable has
/// overwritten them.
const MISSES_MIN: u64 = 512;

/// Reading one candidate costs more than scanning this many rows.
const CANDIDATE_ROWS: u32 = 8;

/// A scan may take this many times the work of the lookup that it replaces, up to a limit in rows.
const SCAN_FACTOR: u64 = 128;
const SCAN_WORK_MAX: u64 = 65_536;

/// The matches that a scan has found.
struct Matches<'a> {
    command: &'a NominateCommand,
    column: ColumnReader,
    candidates: Vec<Candidate>,
    rows: usize,
    matching_rows: usize,
    is_match: bool,
}

impl SearchJob {
    pub(super) fn nominate(
        &self,
        store: &Store,
        access: Access,
        shortlist: Option<&mut ShortlistBuilder>,
        cost: &mut ReadCost,
    ) -> Result<Found> {
        let SearchCommand { table, scope, slices, predicates, now_s, limit_rows, .. } = &self.command;
        let predicate = predicates.first().ok_or_else(|| Error::invalid("search", "it has no predicate to look up"))?;
        let command = NominateCommand {
            table: *table,
            target: scope.remaining(),
            vnodes: scope.vnodes.clone(),
            vnode_bits: self.bits,
            slices: slices.clone(),
            predicate: predicate.clone(),
            after: scope.start.within().cloned(),
            now_s: *now_s,
            limit_keys: (*limit_rows).min(CANDIDATES_MAX),
            limit_work: WORK_ROWS,
        };
        let (nominations, spent) = store.nominator().nominate_into(&command, shortlist, access)?;
        *cost += spent;

        let found = self.within_limits(nominations.candidates, position_of(nominations.end));
        if found.end == Position::End || self.command.method != Method::Nominate {
            return Ok(found);
        }
        self.probe(store, access, &command, found, cost)
    }

    /// Compares an incomplete answer, which has cost `cost`, with the first rows. Continues with a scan if that is
    /// cheaper.
    fn probe(
        &self,
        store: &Store,
        access: Access,
        command: &NominateCommand,
        found: Found,
        cost: &mut ReadCost,
    ) -> Result<Found> {
        let tested = cost.rows;
        let has_many = found.candidates.len() >= PROBE_ROWS as usize;
        let has_misses = tested >= MISSES_MIN + 4 * found.candidates.len() as u64;
        let may_scan = || !self.reads().any(|read| store.needs_base(&read));
        let column = ColumnReader::of(&self.matcher.table, command.predicate.column);
        let Some(column) = column.filter(|_| has_many || (has_misses && may_scan())) else { return Ok(found) };

        let reads = self.reads().map(|read| ReadCommand { slices: command.slices.clone(), ..read });
        let mut scan = MergedScan::new(store, access, reads);
        scan.skips_rows = column.is_per_partition();
        let mut live = Matches { command, column, candidates: Vec::new(), rows: 0, matching_rows: 0, is_match: false };
        let mut end = self.command.scope.start.clone();
        while end != Position::End && scan.work < u64::from(PROBE_ROWS) {
            end = scan.step(PROBE_ROWS, |at, row| live.visit(at, row))?;
        }

        // Count the entries of the index among those rows.
        let mut listed = found.candidates.partition_point(|candidate| position_after(candidate) <= end);
        if has_misses && may_scan() {
            let limit_work = PROBE_ROWS / CANDIDATE_ROWS;
            let (first, spent) = store.nominate(&NominateCommand { limit_work, ..command.clone() }, access)?;
            *cost += spent;
            listed += if position_of(first.end) <= end { limit_work as usize } else { 0 };
        }
        let stale = listed.saturating_sub(live.candidates.len());
        let is_cheaper = stale > live.candidates.len().max(1)
            && listed * CANDIDATE_ROWS as usize >= live.rows.min(PROBE_ROWS as usize);
        if !is_cheaper || !may_scan() {
            *cost += scan.cost;
            let is_dense = has_many && live.matching_rows * 2 >= live.rows.max(1);
            return Ok(Found { is_dense, ..found });
        }
        if access == Access::CachedOnly {
            return Err(Error::NotCached);
        }

        let work_max = (tested * SCAN_FACTOR).min(SCAN_WORK_MAX);
        while end != Position::End && scan.work < work_max && live.candidates.len() < command.limit_keys as usize {
            end = scan.step(READ_ROWS_MAX, |at, row| live.visit(at, row))?;
        }
        *cost += scan.cost;
        Ok(self.within_limits(live.candidates, end))
    }

    /// The answer with as many of the candidates up to `end` as the limit in bytes allows.
    fn within_limits(&self, mut candidates: Vec<Candidate>, mut end: Position) -> Found {
        let mut bytes = 0;
        let last = candidates.iter().position(|it| {
            bytes += it.partition.bytes().len() + it.row.as_ref().map_or(0, |row| row.bytes().len());
            bytes > self.command.limit_bytes as usize && position_after(it) > self.command.scope.start
        });
        if let Some(last) = last {
            candidates.truncate(last + 1);
            end = position_after(&candidates[last]);
        }
        Found { candidates, ..Found::nothing(end) }
    }
}

impl Matches<'_> {
    fn visit(&mut self, at: KeyRef<'_>, row: Option<&[u8]>) -> Result<()> {
        let is_header = at.row == HEADER;
        let is_tested = is_header == self.column.is_per_partition();
        if is_tested {
            self.is_match = self.column.matches(&self.command.predicate, at, row, self.command.now_s)?;
        }
        if is_tested && self.is_match {
            let row = (!is_header).then(|| ClusteringKey::from_bytes(Bytes::copy_from_slice(at.row))).transpose()?;
            self.candidates.push(Candidate { partition: at.partition_key(), row });
        }

        if is_tested || !is_header {
            self.rows += 1;
            self.matching_rows += usize::from(self.is_match);
        }
        Ok(())
    }
}

fn position_after(candidate: &Candidate) -> Position {
    Position::after(&candidate.partition, candidate.row.as_ref())
}

fn position_of(end: PageEnd) -> Position {
    match end {
        PageEnd::Complete => Position::End,
        PageEnd::At(position) => Position::At(position),
    }
}
