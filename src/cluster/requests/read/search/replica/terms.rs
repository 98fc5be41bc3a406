//! Nominates the terms of a view: all that its index lists, or only those that this replica's merged rows have.
//!
//! For the latter, the listed terms are checked one by one. Once that has taken a fraction of the work of a scan and
//! found little, a scan takes over. The table has another order than the view, so the scan must end within the command.

use std::collections::BTreeSet;
use std::iter::once;

use bytes::Bytes;
use trefoil_model::{ReadCommand, ReadCost, Result, Slice, Target};
use trefoil_storage::index::{RowKey, ViewKeys, ViewRange, ViewTerms};
use trefoil_storage::store::{Access, Store, ViewCommand};

use super::merged::MergedScan;
use super::{READ_ROWS_MAX, ROW_WORK_BYTES, SearchJob, WORK_ROWS};
use crate::requests::read::search::command::SearchCommand;
use crate::requests::read::search::position::Position;

/// The number of terms that are listed at a time to be checked.
const BATCH_TERMS: u32 = 256;

/// A table is scanned only if the estimated work is at most this many rows. The scan gives up at twice as many.
const SCAN_WORK_MAX: u64 = 500_000;

/// Terms are checked for this fraction of a scan's work.
const CHECKS_DIVISOR: u64 = 16;

/// A scan follows only if the checks have filled less than this fraction of the answer.
const FILLED_DIVISOR: usize = 8;

/// The maximum number of terms that a scan returns. It may exceed the command's limit, which saves further scans.
const SCAN_TERMS_MAX: usize = 1_024;

/// One command for the view with this hash.
pub(super) struct TermSearch<'a> {
    pub(super) job: &'a SearchJob,
    pub(super) store: &'a Store,
    pub(super) access: Access,
    pub(super) hash: u64,
    pub(super) cost: &'a mut ReadCost,
}

impl TermSearch<'_> {
    /// The first terms in the index; `None` if the view is not built.
    pub(super) fn listed(&mut self, range: &ViewRange, limit_terms: u32) -> Result<Option<ViewTerms>> {
        let SearchCommand { table, scope, limit_bytes, .. } = &self.job.command;
        let command = ViewCommand {
            table: *table,
            hash: self.hash,
            range,
            token: if let Target::Partition(key) = &scope.target { Some(key.token()) } else { None },
            vnodes: &scope.vnodes,
            limit_terms: limit_terms.min(WORK_ROWS) as usize,
            limit_bytes: *limit_bytes as usize,
        };
        let (terms, spent) = self.store.nominator().nominate_view(&command, self.access)?;
        *self.cost += spent;
        Ok(terms)
    }

    /// Like `listed`, but without stale terms, unless the rows are still in a bucket.
    pub(super) fn live(&mut self, range: &ViewRange) -> Result<Option<ViewTerms>> {
        let job = self.job;
        let SearchCommand { limit_rows, limit_bytes, .. } = job.command;
        let table = &job.matcher.table;
        let keys = table.options.views.iter().map(|view| ViewKeys::of(table, view)).find(|it| it.hash == self.hash);
        let Some(keys) = keys.filter(|_| !job.reads().any(|read| self.store.needs_base(&read))) else {
            return self.listed(range, limit_rows);
        };

        let scan_work = self.store.nominator().scan_work(table.id, ROW_WORK_BYTES as u64);
        let mut rest = range.clone();
        let mut terms = Vec::new();
        let mut bytes = 0;
        let end = loop {
            let Some(listed) = self.listed(&rest, BATCH_TERMS)? else { return Ok(None) };
            for term in listed.terms {
                if self.is_stale(&keys, &term)? {
                    continue;
                }
                bytes += term.len();
                terms.push(term.clone());
                if terms.len() >= limit_rows as usize || bytes >= limit_bytes as usize {
                    return Ok(Some(ViewTerms { terms, end: Some(term) }));
                }
            }

            let Some(end) = listed.end else { return Ok(Some(ViewTerms { terms, end: None })) };
            if self.cost.rows >= scan_work.min(SCAN_WORK_MAX) / CHECKS_DIVISOR {
                break end;
            }
            rest.skip_term(&end);
        };

        if scan_work <= SCAN_WORK_MAX
            && terms.len() * FILLED_DIVISOR < limit_rows as usize
            && let Some(scanned) = self.scan(&keys, range, keys.only_added_value(range, &end).as_ref())?
        {
            return Ok(Some(scanned));
        }
        Ok(Some(ViewTerms { terms, end: Some(end) }))
    }

    /// Whether the term's row has another term here, or none.
    fn is_stale(&mut self, keys: &ViewKeys, term: &[u8]) -> Result<bool> {
        let Some((base, _)) = RowKey::of_term(term).and_then(|own| keys.base_key(&own)) else { return Ok(false) };
        let read = self.job.read_of(Target::Partition(base.partition));
        let read = ReadCommand { slices: vec![Slice::one(&base.clustering)], ..read };

        let mut scan = MergedScan::new(self.store, self.access, once(read));
        let mut is_live = false;
        // With room for one more row, the read can tell that it is complete.
        let end = scan.step(2, |at, row| {
            is_live |= keys.live_term(at, row, self.job.command.now_s, None)?.as_deref() == Some(term);
            Ok(())
        })?;
        *self.cost += scan.cost;
        Ok(!is_live && end == Position::End)
    }

    /// The first terms of all rows; `None` if there are too many rows. See [`ViewKeys::live_term`] for `only`.
    fn scan(&mut self, keys: &ViewKeys, range: &ViewRange, only: Option<&Bytes>) -> Result<Option<ViewTerms>> {
        let job = self.job;
        let mut scan = MergedScan::new(self.store, self.access, job.reads());
        let mut found = BTreeSet::<Bytes>::new();
        let mut bytes = 0;
        let mut end = None::<Bytes>;
        let mut reached = job.command.scope.start.clone();
        while reached != Position::End && scan.work < 2 * SCAN_WORK_MAX {
            reached = scan.step(READ_ROWS_MAX, |at, row| {
                if let Some(term) = keys.live_term(at, row, job.command.now_s, only)?
                    && range.contains(&term)
                    && end.as_ref().is_none_or(|end| range.precedes(&term, end))
                {
                    bytes += term.len();
                    found.insert(term.into());
                }
                Ok(())
            })?;

            while found.len() > SCAN_TERMS_MAX || (found.len() > 1 && bytes > job.command.limit_bytes as usize) {
                let dropped = if range.is_reversed { found.pop_first() } else { found.pop_last() };
                bytes -= dropped.map_or(0, |term| term.len());
                end = if range.is_reversed { found.first().cloned() } else { found.last().cloned() };
            }
        }
        *self.cost += scan.cost;

        let mut terms = Vec::from_iter(found);
        if range.is_reversed {
            terms.reverse();
        }
        Ok((reached == Position::End).then_some(ViewTerms { terms, end }))
    }
}
