//! Nomination for a vector search: bounds all codes of a source, and scores its vectors from the highest bound down,
//! until no further one can enter the shortlist.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;

use trefoil_model::{Error, Result, Token};

use super::collector::{Collector, Step};
use super::memtables::row_at;
use super::sstables::Remaining;
use crate::index::{CodeScorer, HEADER, KeyRef, Rank};
use crate::memtable::{CodeList, Memtable};
use crate::sstable::Entries;
use crate::store::indexes::index_file::{Segments, TermReader};

/// The number of codes of an SSTable that are bounded before the best of them are scored.
const BATCH_CODES: usize = if cfg!(test) { 7 } else { 16_384 };

/// This many bytes of codes count as the work of testing one row.
const WORK_BYTES: usize = 8 << 10;

/// After this many consecutive unwanted codes, seeking is cheaper than reading on.
const SKIPPED_CODES_MAX: usize = if cfg!(test) { 2 } else { 64 };

/// Bounds, each with the address or number of its vector.
type Bounds<T> = Vec<Reverse<(Rank, T)>>;

/// The codes of an SSTable that have been read since vectors were last scored.
#[derive(Default)]
struct Batch {
    bounds: Bounds<u64>,
    codes: usize,
}

pub(super) fn search_memtable(
    memtable: &Arc<Memtable>,
    codes: &CodeList,
    scorer: &CodeScorer,
    collector: &mut Collector<'_>,
) -> Result<()> {
    let mut bounds = Vec::new();
    codes.walk(|number, token, code| {
        if collector.wants_token(token) {
            bounds.push(Reverse((Rank::of(scorer.bound(code)), number)));
        }
    });

    best_first(bounds, collector, |number, collector| {
        let key = codes.key(number);
        if collector.refuse(key.view()).is_some() {
            return Ok(());
        }
        let row = row_at(memtable, key.view())?;
        collector.test(key.view(), row.as_ref().map(|row| &row.bytes()[..]))
    })
}

fn best_first<T: Ord>(
    bounds: Bounds<T>,
    collector: &mut Collector<'_>,
    mut score: impl FnMut(T, &mut Collector<'_>) -> Result<()>,
) -> Result<()> {
    let mut bounds = BinaryHeap::from(bounds);
    while let Some(Reverse((bound, place))) = bounds.pop()
        && collector.admits(bound)
    {
        score(place, collector)?;
    }
    Ok(())
}

impl Remaining<'_> {
    /// As [`Remaining::offer_listed`], for a file of codes.
    pub(super) fn offer_nearest(
        &mut self,
        segments: &Segments,
        scorer: &CodeScorer,
        collector: &mut Collector<'_>,
        on_error: impl FnOnce(Error) -> Result<()>,
    ) -> Result<()> {
        let mut codes = segments.reader(collector.access);
        let mut batch = Batch::default();
        while self.from < self.end && !collector.is_exhausted() {
            match self.bound_run(&mut codes, scorer, collector, &mut batch) {
                Ok(Some(token)) => self.from = self.from.max(self.reader.block_of(token, &[], HEADER)?),
                Ok(None) => self.from = self.end,
                Err(error) => {
                    on_error(error)?;
                    break;
                }
            }
            if batch.codes >= BATCH_CODES {
                self.score(std::mem::take(&mut batch), scorer, collector)?;
            }
        }

        collector.cost += codes.cost();
        self.score(batch, scorer, collector)
    }

    /// Adds consecutive codes to the batch. Returns the token at which to continue, or `None` if no further code is
    /// wanted.
    fn bound_run(
        &mut self,
        codes: &mut TermReader<'_>,
        scorer: &CodeScorer,
        collector: &Collector<'_>,
        batch: &mut Batch,
    ) -> Result<Option<Token>> {
        let mut skipped = 0;
        let mut stopped_at = None;
        codes.walk_codes(self.from, scorer.code_bytes(), |address, token, code| {
            self.from = address.saturating_add(1);
            batch.codes += 1;
            if collector.wants_token(token) {
                batch.bounds.push(Reverse((Rank::of(scorer.bound(code)), address)));
                skipped = 0;
            } else {
                skipped += 1;
            }
            stopped_at = (batch.codes >= BATCH_CODES || skipped >= SKIPPED_CODES_MAX).then_some(token);
            stopped_at.is_none()
        })?;

        let next = stopped_at.and_then(|token| collector.next_token(token));
        Ok(next.filter(|token| !collector.is_past(KeyRef::before(*token))))
    }

    fn score(&mut self, batch: Batch, scorer: &CodeScorer, collector: &mut Collector<'_>) -> Result<()> {
        collector.work += (batch.codes * scorer.code_bytes()).div_ceil(WORK_BYTES) as u64;
        best_first(batch.bounds, collector, |address, collector| {
            if address < self.end
                && let Some(entry) = self.reader.at(address, Entries::All)?
            {
                let at = KeyRef { token: entry.token, partition: entry.partition, row: entry.place };
                match collector.refuse(at) {
                    None => collector.test(at, entry.row)?,
                    Some(Step::Stop) => self.end = address,
                    Some(_) => {}
                }
            }
            Ok(())
        })
    }
}
