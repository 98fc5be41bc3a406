//! A vector search in which replicas nominate their nearest keys.
//!
//! ```text
//! count the matches of an indexed condition ─► merge the replicas' shortlists ─► read their rows, best first ─► page
//!                                                └──────── longer ones, if too few rows qualify ◄──┘
//! ```
//!
//! This search leaves the page untouched until it has the whole result, so the ordinary search can take over at any
//! time. That happens if the condition has few matches, too few replicas answer, or the last round ends undecided.
//!
//! **Invariant:** the result has only rows that were read at the request's level, and its last row comes before every
//! vector of an unread row on the nominating replicas.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_model::{ColumnId, Slice};
use trefoil_storage::index::{Candidate, Near, Rank, Ranked, ShortlistBuilder, Test};

use super::command::{Found, Method, SearchCommand};
use super::position::Position;
use super::results::Results;
use super::streams::{Item, Items, Stream, is_in};
use super::{Filter, Search};
use crate::coordinator::ResultRow;
use crate::requests::failure::Failure;
use crate::requests::host::Host;
use crate::requests::operation::{ReadRequest, ResultPage};
use crate::requests::read::memory::ReadMemory;
use crate::requests::roles::Searches;

/// An indexed condition with fewer matches than this is looked up instead.
const LOOKUP_KEYS_MAX: u32 = 2_000;

/// The first shortlist has twice the keys of the result, and this many more.
const SPARE_KEYS: u32 = 16;

/// Each round asks for this many times the keys of the one before.
const GROWTH: u32 = 4;
const ROUNDS_MAX: u32 = 3;

/// The state of a vector search.
pub(super) struct Nearest {
    column: ColumnId,
    near: Near,
    count: usize,
    phase: Phase,
    /// The candidates of this round that have not been read.
    shortlist: ShortlistBuilder,
    read: BTreeSet<Candidate>,
    /// The best matching rows, with their sizes.
    rows: BTreeMap<Ranked, (ResultRow, u64)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Counting { matches: usize },
    Round(u32),
    Abandoned,
}

impl Nearest {
    /// Creates the state of a vector search; `None` unless vector codes can answer it. A request for a later page means
    /// that they could not.
    pub(super) fn of(request: &ReadRequest, filter: &Filter) -> Option<Box<Nearest>> {
        let predicate = filter.predicates.last()?;
        let Test::Near(near) = &predicate.test else { return None };
        let count = near.count.filter(|count| (1..=request.page_rows).contains(count))?;

        let table = &request.table.table;
        let has_codes = table.options.indexes.iter().any(|it| it.column == predicate.column && it.has_codes(table));
        if !has_codes || request.paging.is_some() {
            return None;
        }

        Some(Box::new(Nearest {
            column: predicate.column,
            near: near.clone(),
            count: count as usize,
            phase: if filter.is_indexed { Phase::Counting { matches: 0 } } else { Phase::Round(1) },
            shortlist: ShortlistBuilder::new(count.saturating_mul(2).saturating_add(SPARE_KEYS)),
            read: BTreeSet::new(),
            rows: BTreeMap::new(),
        }))
    }

    /// The method of the next commands, and their limit in keys.
    pub(super) fn method(&self) -> (Method, u32) {
        match self.phase {
            Phase::Counting { .. } => (Method::Nominate, LOOKUP_KEYS_MAX),
            _ => (Method::Nearest, self.shortlist.limit),
        }
    }

    /// Takes the answers to a stream's command; `None` if too few replicas have answered.
    pub(super) fn take_answers(&mut self, stream: &mut Stream, command: &SearchCommand, answers: Option<Vec<Found>>) {
        match answers.and_then(|answers| self.merge(stream, command, &answers)) {
            Some(end) => stream.advance(&command.scope.target, end),
            None => self.phase = Phase::Abandoned,
        }
    }

    /// Merges the answers to one command. Returns where the shortest answer ends, or `None` if an answer is unusable.
    fn merge(&mut self, stream: &Stream, command: &SearchCommand, answers: &[Found]) -> Option<Position> {
        let shortest = answers.iter().min_by(|left, right| left.end.cmp(&right.end))?;
        if let Phase::Counting { matches } = &mut self.phase {
            *matches += shortest.candidates.len();
            return Some(shortest.end.clone());
        }

        let is_asked_for = |Ranked { key, .. }: &Ranked| {
            command.scope.covers(stream.bits, &key.partition)
                && key.row.as_ref().is_some_and(|row| is_in(&command.slices, row))
        };
        for found in answers {
            let list = found.shortlist().ok().flatten().filter(|list| list.best.iter().all(is_asked_for))?;
            self.shortlist.merge(list);
        }
        Some(shortest.end.clone())
    }

    /// Ranks the row of one candidate, if it matches.
    fn take_row(&mut self, page: ResultPage, results: &mut Results) -> trefoil_model::Result<()> {
        results.note(page.skipped_tombstones, page.large_row);
        if page.next.is_some() && page.rows.iter().all(|row| row.clustering.is_none()) {
            self.phase = Phase::Abandoned;
        }

        for row in page.rows {
            let vector = row.row.cell(self.column).and_then(|cell| cell.bytes_at(results.matcher.now_s));
            if let Some(score) = vector.and_then(|vector| self.near.admit(&vector))
                && results.matcher.accepts(&row)?
            {
                let key = Candidate { partition: row.partition.clone(), row: row.clustering.clone() };
                self.rows.insert(Ranked { rank: Rank::of(score), key }, (row, page.bytes));
            }
            if self.rows.len() > self.count {
                self.rows.pop_last();
            }
        }
        Ok(())
    }

    /// Whether a row at this place would enter the result.
    fn would_keep(&self, entry: &Ranked) -> bool {
        self.rows.len() < self.count || self.rows.last_key_value().is_some_and(|(last, _)| entry < last)
    }

    /// The next candidates to read: as many as the result lacks, and one more for each that was read in vain.
    fn next_items(&mut self) -> Items {
        let wanted = (self.count + self.read.len()).saturating_sub(2 * self.rows.len()).max(1);
        let mut items = Items::new();
        while items.len() < wanted
            && let Some(next) = self.shortlist.list.best.pop_first()
            && self.would_keep(&next)
        {
            if self.read.insert(next.key.clone()) {
                let Candidate { partition, row } = next.key;
                let end = Position::after(&partition, row.as_ref());
                items.insert(end, Item::Rows(partition, row.iter().map(Slice::one).collect()));
            }
        }
        items
    }

    /// Fills the page, unless a vector that no replica has nominated could still enter it.
    fn try_finish(&mut self, results: &mut Results) -> bool {
        if self.shortlist.list.rest.as_ref().is_some_and(|rest| self.would_keep(rest)) {
            return false;
        }

        let mut rows = Vec::from_iter(std::mem::take(&mut self.rows));
        rows.sort_unstable_by(|(left, _), (right, _)| left.key.cmp(&right.key));
        results.complete(rows.into_iter().map(|(_, row)| row));
        true
    }
}

impl<H: Host> Searches<'_, '_, H> {
    /// Runs the nomination of nearest keys, if there is one, and returns whether it waits. Otherwise the page is
    /// complete, or left to the ordinary search.
    pub(super) fn continue_nearest(&mut self, id: u64, search: &mut Search<H::Callers>) -> Result<bool, Failure> {
        while let Some(nearest) = &mut search.nearest {
            if search.batch.pending > 0 {
                return Ok(true);
            }
            for page in search.batch.take_pages()? {
                nearest.take_row(page, &mut search.results).map_err(super::batch::corrupt)?;
            }

            // Only the ordinary search can continue in another read.
            let now = self.node.host.recently();
            let is_late = now.since_us(search.started) > search.request.deadline.since_us(now);
            let phase = if is_late || search.memory.is_spent() { Phase::Abandoned } else { nearest.phase };
            match phase {
                Phase::Abandoned => {
                    self.node.host.trace_step(|| "Scoring all matching rows instead of using vector codes".to_owned());
                    search.nearest = None;
                    search.memory = ReadMemory::default();
                    self.form_streams(search);
                }
                Phase::Counting { matches } if matches >= LOOKUP_KEYS_MAX as usize => {
                    nearest.phase = Phase::Round(1);
                    self.form_streams(search);
                }
                _ if search.streams.iter().any(|stream| stream.end != Position::End) => {
                    if !self.ask_streams(id, search) {
                        return Ok(true);
                    }
                }
                Phase::Counting { .. } => nearest.phase = Phase::Abandoned,
                Phase::Round(round) => {
                    if search.items.is_empty() {
                        search.items = nearest.next_items();
                    }

                    if !search.items.is_empty() {
                        self.start_batch(id, search, &Position::End);
                    } else if nearest.try_finish(&mut search.results) {
                        search.nearest = None;
                    } else {
                        nearest.phase = if round < ROUNDS_MAX { Phase::Round(round + 1) } else { Phase::Abandoned };
                        nearest.shortlist = ShortlistBuilder::new(nearest.shortlist.limit * GROWTH);
                        self.form_streams(search);
                    }
                }
            }
        }
        Ok(false)
    }
}
