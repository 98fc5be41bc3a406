//! The read that finds the newest timestamp among the data that a mutation must overwrite to take effect.
//!
//! It assembles no rows, so it covers ranges of any size, and tombstones do not fail it.

use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::row::view::RowView;
use trefoil_model::cold::ColdSort;
use trefoil_model::{Deletion, Fragment, Mutation, PageEnd, ReadCommand, Result, Row, RowPosition, Slice, Timestamp};

use super::Session;
use crate::coordinator::ReadAnswer;
use crate::requests::failure::{Cause, Failure};
use crate::requests::host::Host;
use crate::requests::roles::Reads;

/// The progress of such a read.
pub(in crate::requests) struct Overwritten {
    mutation: Mutation,
    /// The newest timestamp found, or the bound above which they matter. It is the `stamp` of the read's page.
    pub(super) newest: Timestamp,
}

impl Overwritten {
    /// Looks for timestamps above `bound`.
    pub(in crate::requests) fn new(mutation: Mutation, bound: Timestamp) -> Overwritten {
        Overwritten { mutation, newest: bound }
    }

    /// Whether the mutation changes only static columns, which come with the first row.
    pub(in crate::requests) fn needs_no_rows(&self) -> bool {
        self.mutation.deletion.is_none() && self.mutation.rows.is_empty() && self.mutation.ranges.is_empty()
    }

    /// The clustering ranges to read.
    pub(in crate::requests) fn slices(&self) -> Vec<Slice> {
        let Mutation { deletion, rows, ranges, .. } = &self.mutation;
        if deletion.is_some() || self.needs_no_rows() {
            return vec![Slice::all()];
        }

        let ranges = ranges.iter().map(|range| Slice { start: range.start.clone(), end: range.end.clone() });
        let mut slices: Vec<Slice> = rows.iter().map(|(key, _)| Slice::one(key)).chain(ranges).collect();
        slices.cold_sort_by(|one, other| one.start.cmp(&other.start));
        Slice::joined(&slices)
    }

    /// Takes a fragment from within the slices.
    fn take(&mut self, fragment: &Fragment<EncodedRow>) -> Result<()> {
        let mutation = &self.mutation;
        let newest = match fragment {
            Fragment::Partition(header) => {
                let static_row = match (&header.static_row, &mutation.static_row, mutation.deletion) {
                    (Some(stored), _, Some(_)) => self.newest_in(stored, None)?,
                    (Some(stored), Some(written), None) => self.newest_in(stored, Some(written))?,
                    _ => None,
                };
                static_row.max(timestamp_of(header.deletion))
            }
            _ if self.needs_no_rows() => None,
            Fragment::Change(_, deletion) => timestamp_of(*deletion),
            Fragment::Row(key, stored) => {
                let range = mutation.ranges.get(mutation.ranges.partition_point(|range| range.end <= key.before()));
                let is_deleted = mutation.deletion.is_some() || range.is_some_and(|range| range.start <= key.before());
                let written = mutation.rows.binary_search_by(|(other, _)| other.cmp(key)).ok();
                self.newest_in(stored, written.filter(|_| !is_deleted).map(|at| &mutation.rows[at].1))?
            }
        };
        self.newest = newest.map_or(self.newest, |newest| newest.max(self.newest));
        Ok(())
    }

    /// The newest timestamp in the parts of a row that `written` changes, or in all of it if the row is deleted.
    fn newest_in(&self, stored: &EncodedRow, written: Option<&Row>) -> Result<Option<Timestamp>> {
        let newest = RowView::new(stored.bytes())?.newest;
        let Some(written) = written.filter(|written| written.deletion.is_none() && newest > self.newest) else {
            return Ok(Some(newest));
        };

        let stored = stored.decode()?;
        let marker = written.marker.and(stored.marker).map(|marker| marker.timestamp);
        let cells = written.cells.iter().filter_map(|(column, _)| Some(stored.cell(*column)?.timestamp));
        let complex = written.complex.iter().filter_map(|(column, written)| {
            let stored = stored.complex(*column)?;
            let is_written = |path| written.cells.binary_search_by(|(other, _)| other.cmp(path)).is_ok();
            let elements = stored.cells.iter().filter(|(path, _)| written.deletion.is_some() || is_written(path));
            elements.map(|(_, cell)| cell.timestamp).max().max(timestamp_of(stored.deletion))
        });
        Ok(cells.chain(complex).max().max(marker).max(timestamp_of(stored.deletion)))
    }
}

fn timestamp_of(deletion: Option<Deletion>) -> Option<Timestamp> {
    deletion.map(|deletion| deletion.timestamp)
}

impl<H: Host> Reads<'_, '_, H> {
    /// Takes the answer to one command. Returns the session unless it has failed.
    #[cold]
    pub(super) fn find_overwritten(
        &mut self,
        mut session: Session<H>,
        command: &ReadCommand,
        answer: Result<ReadAnswer>,
    ) -> Option<Session<H>> {
        let overwritten = session.overwritten.as_mut()?;
        let needs_no_rows = overwritten.needs_no_rows();
        let end = answer.and_then(|answer| {
            answer.fragments.iter().try_for_each(|fragment| overwritten.take(fragment))?;
            Ok(answer.end)
        });

        session.memory.forget(usize::MAX);
        match end {
            Ok(PageEnd::At(position)) if position.row != RowPosition::End && !needs_no_rows => {
                session.continue_after(position);
            }
            Ok(_) => session.advance(&command.target),
            Err(error) => {
                let message = format!("cannot decode the data that the replicas returned: {error}");
                self.fail_read(session, Failure::not_applied(Cause::Corrupt(message)));
                return None;
            }
        }
        Some(session)
    }
}
