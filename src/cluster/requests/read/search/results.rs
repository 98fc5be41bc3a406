//! The page that a search fills.

use trefoil_model::{PartitionKey, ReadCost, Result, Stamp, Token};

use super::matcher::Matcher;
use super::position::Position;
use crate::coordinator::{LargeRow, PagingState, ResultRow, Resume, Start};
use crate::requests::operation::{ReadRequest, ResultPage};

/// The matching rows so far.
pub(super) struct Results {
    pub(super) matcher: Matcher,
    rows: Vec<ResultRow>,
    bytes: u64,
    rows_max: usize,
    bytes_max: u64,
    start: Position,
    /// No match before this position is missing.
    pub(super) position: Position,
    /// The partition of the last row, and the number of its rows over all pages.
    shown: Option<(PartitionKey, u32)>,
    pub(super) cost: ReadCost,
    pub(super) commands: u32,
    pub(super) skipped_tombstones: u64,
    large_row: Option<LargeRow>,
}

impl Results {
    pub(super) fn new(request: &ReadRequest, matcher: Matcher, start: Position) -> Results {
        let resume = request.paging.as_ref().and_then(|paging| paging.start.resume());
        Results {
            matcher,
            rows: Vec::new(),
            bytes: 0,
            rows_max: request.page_rows.max(1) as usize,
            bytes_max: u64::from(request.page_bytes.max(1)),
            position: start.clone(),
            start,
            shown: resume.map(|resume| (resume.position.partition.clone(), resume.rows_in_partition)),
            cost: ReadCost::default(),
            commands: 0,
            skipped_tombstones: 0,
            large_row: None,
        }
    }

    /// The number of rows that the page has room for.
    pub(super) fn wanted(&self) -> u32 {
        self.rows_max.saturating_sub(self.rows.len()).max(1) as u32
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.rows.len() >= self.rows_max || self.bytes >= self.bytes_max
    }

    /// Whether the next page would start later than this one.
    pub(super) fn has_advanced(&self) -> bool {
        self.position > self.start
    }

    pub(super) fn note(&mut self, skipped_tombstones: u64, large_row: Option<LargeRow>) {
        self.skipped_tombstones += skipped_tombstones;
        self.large_row = self.large_row.take().into_iter().chain(large_row).max_by_key(|large| large.bytes);
    }

    fn shown_of(&self, partition: &PartitionKey) -> u32 {
        self.shown.as_ref().filter(|(key, _)| key == partition).map_or(0, |(_, rows)| *rows)
    }

    /// Adds the matching rows among `rows`, as far as they fit. The rows reach up to `end` and have a size of `bytes`.
    /// If `is_filtered`, replicas have applied the predicates already.
    pub(super) fn take(&mut self, rows: Vec<ResultRow>, bytes: u64, end: Position, is_filtered: bool) -> Result<()> {
        let row_bytes = bytes / rows.len().max(1) as u64;
        for row in rows {
            let shown = self.shown_of(&row.partition);
            // A read that resumes after the last row of a partition mistakes the partition for one with only static
            // values.
            if (row.clustering.is_none() && shown > 0) || !(is_filtered || self.matcher.accepts(&row)?) {
                continue;
            }

            self.position = Position::after(&row.partition, row.clustering.as_ref());
            self.shown = Some((row.partition.clone(), shown.saturating_add(1)));
            self.bytes += row_bytes;
            self.rows.push(row);
            if self.is_full() {
                return Ok(());
            }
        }

        self.reach(end);
        Ok(())
    }

    /// Takes the whole result of a vector search, each row with its size. It may exceed the page's limit in bytes,
    /// because a second page would repeat the search.
    pub(super) fn complete(&mut self, rows: impl Iterator<Item = (ResultRow, u64)>) {
        for (row, bytes) in rows {
            self.rows.push(row);
            self.bytes += bytes;
        }
        self.position = Position::End;
    }

    /// Notes that no further row matches before `end`.
    pub(super) fn reach(&mut self, end: Position) {
        if end > self.position {
            self.position = end;
        }
    }

    pub(super) fn into_page(self, stamp: Stamp) -> ResultPage {
        let start = match &self.position {
            Position::Before(token) => Some(token.0.checked_sub(1).map(Token).map_or(Start::Beginning, Start::Behind)),
            Position::At(position) => {
                let rows_in_partition = self.shown_of(&position.partition);
                Some(Start::Resume(Resume { position: position.clone(), rows_in_partition }))
            }
            Position::End => None,
        };

        let next = start.map(|start| PagingState { target: 0, start, rows_left: None });
        let Results { matcher, rows, bytes, commands, skipped_tombstones, large_row, .. } = self;
        ResultPage { rows, next, now_s: matcher.now_s, stamp, commands, bytes, skipped_tombstones, large_row }
    }
}
