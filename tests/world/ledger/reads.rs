//! Checks each read against the model and against earlier reads.

use std::collections::{BTreeMap, BTreeSet};

use super::book::{Book, WriteId};
use super::cells::Cells;
use super::report::{Promise, Violation};
use super::request::{Action, Cell, Key, Read, Replicas, Row, Selection};
use super::time::Span;
use super::viewpoint::{Presence, Viewpoint};
use super::{counters, loss, revert, schema};
use crate::excuses::Excuse;
use crate::tables::{Column, Part};

/// A read has shown the effect of these writes on a row.
struct Sighting {
    writes: BTreeSet<WriteId>,
    replicas: Replicas,
    span: Span,
}

/// What reads have revealed so far.
#[derive(Default)]
pub(super) struct Reads {
    sightings: BTreeMap<(String, Key), Vec<Sighting>>,
    shown: BTreeSet<WriteId>,
}

impl Reads {
    pub fn have_shown(&self, write: WriteId) -> bool {
        self.shown.contains(&write)
    }

    /// Checks one row against the model, but not against other reads.
    pub fn check_alone(&mut self, book: &Book, read: &Read, key: Key) -> Result<(), Violation> {
        self.shown.extend(RowCheck::new(book, read, key).explain(None)?);
        Ok(())
    }

    pub fn check(&mut self, book: &Book, read: &Read) -> Result<(), Violation> {
        if let Some(since_us) = read.lacks_extra_since_us {
            check_missing_column(book, read, since_us)?;
        }

        let mut keys: BTreeSet<Key> = book.keys(&read.table).filter(|key| is_selected(read, *key)).collect();
        keys.extend(read.rows.keys());

        for key in keys {
            let mut row = RowCheck::new(book, read, key);
            let mut writes = row.explain(None)?;

            // The other checks concern writes that are in doubt.
            let doubtful = row.cells.doubtful_writes();
            writes.retain(|write| doubtful.contains(write));
            self.shown.extend(&writes);
            if doubtful.is_empty() {
                continue;
            }
            let reverted_us = revert::last_reverted_us(book, &read.table, key.partition);
            if let Some(loss_us) = loss::last_accepted_us(book, &read.table, key).max(reverted_us) {
                writes.retain(|write| book.entry(*write).span.from > loss_us);
            }

            if !book.is_disturbed(&read.table, key.partition, book.effective_span(read.span, read.replicas)) {
                row.require(&writes, Promise::AtomicRows)?;
            }

            let sightings = self.sightings.entry((read.table.clone(), key)).or_default();
            let earlier = sightings.iter().filter(|sighting| sighting.binds(book, read, key));
            row.require(&earlier.flat_map(|it| &it.writes).copied().collect(), Promise::MonotonicReads)?;

            if !writes.is_empty() && read.replicas != Replicas::Few && read.columns.is_none() {
                sightings.push(Sighting { writes, replicas: read.replicas, span: read.span });
            }
        }
        Ok(())
    }
}

/// The exception `stale-schema`: `SELECT *` omits a column only if its coordinator may not have learned of it.
fn check_missing_column(book: &Book, read: &Read, since_us: i64) -> Result<(), Violation> {
    if !must_have_extra(book, read, read.span) {
        return Ok(());
    }

    let may_lag = !must_have_extra(book, read, Span { from: since_us, ..read.span });
    if Excuse::apply_first(&[Excuse::StaleSchema.holds_if(may_lag).near_if(true)]) {
        return Ok(());
    }
    Err(Violation::new(Promise::Columns, format!("{:?} {}", read.span, read.description)))
}

fn must_have_extra(book: &Book, read: &Read, span: Span) -> bool {
    let viewpoint = Viewpoint::of_read(book, &read.table, span, read.replicas);
    schema::presence(book, viewpoint, Some(Part::Column)) == Presence::Must
}

/// Checks that scans which show part of a batch show all of it. That holds once open batches have been replayed.
pub(super) fn check_batches(book: &Book, scans: &[Read]) -> Result<(), Violation> {
    let mut rows = Vec::new();
    for scan in scans {
        rows.extend(book.keys(&scan.table).map(|key| RowCheck::new(book, scan, key)));
    }

    let mut shown = BTreeSet::new();
    for row in &rows {
        shown.extend(row.explain(None)?);
    }

    let parts = shown.into_iter().flat_map(|id| book.atomic_unit(id));
    let required = parts.filter(|entry| book.is_undisturbed(entry)).map(|entry| entry.id).collect();

    // A copy may be from before the batch.
    rows.retain(|row| book.timelines[&row.read.table].family == row.read.table);
    rows.iter_mut().try_for_each(|row| row.require(&required, Promise::AtomicBatches))
}

impl Sighting {
    /// Whether `read` must show these writes too, or newer ones.
    fn binds(&self, book: &Book, read: &Read, key: Key) -> bool {
        let both = Span { from: self.span.from, to: read.span.to };
        self.span.precedes(read.span)
            && self.replicas.meets(read.replicas)
            && !book.is_disturbed(&read.table, key.partition, both)
    }
}

fn is_selected(read: &Read, key: Key) -> bool {
    match read.selection {
        Selection::Row(row) | Selection::SerialRow(row) => row == key,
        Selection::Partition(partition) => partition == key.partition,
        Selection::UpTo(last) => (0..=last).contains(&key.partition),
        Selection::Table => true,
        Selection::Group(_) | Selection::Nearest { .. } => key.row != Key::STATIC_ROW,
    }
}

/// The comparison of one row of a result, which may be absent, with the model.
struct RowCheck<'a> {
    book: &'a Book,
    read: &'a Read,
    key: Key,
    cells: Cells<'a>,
}

impl<'a> RowCheck<'a> {
    fn new(book: &'a Book, read: &'a Read, key: Key) -> RowCheck<'a> {
        RowCheck { book, read, key, cells: Cells::new(book, read, key) }
    }

    /// Checks the row again, now that `promise` requires it to hold `writes`.
    fn require(&mut self, writes: &BTreeSet<WriteId>, promise: Promise) -> Result<(), Violation> {
        if self.cells.require(writes) {
            self.explain(Some(promise))?;
        }
        Ok(())
    }

    /// Returns the writes without which the row could not be as it was read.
    fn explain(&self, promise: Option<Promise>) -> Result<BTreeSet<WriteId>, Violation> {
        let absent = Row::new();
        let row = self.read.rows.get(&self.key).unwrap_or(&absent);
        if !is_selected(self.read, self.key) && self.key.row != Key::STATIC_ROW {
            return Err(self.violation(Promise::Selections, "the row was not asked for"));
        }
        if self.book.timelines[&self.read.table].table.is_counter {
            return self.check_counter(row).map(|()| BTreeSet::new());
        }
        if let Selection::Group(group) = self.read.selection
            && is_selected(self.read, self.key)
            && row.get(&Cell::of(Column::Group)) != Some(&group)
        {
            return self.check_omission(row, group).map(|()| BTreeSet::new());
        }
        if let Selection::Nearest { to, count } = self.read.selection
            && is_selected(self.read, self.key)
            && !row.contains_key(&Cell::of(Column::Vector))
        {
            return self.check_farther(row, to, count).map(|()| BTreeSet::new());
        }

        let is_observable = |cell: &Cell| match cell.0 {
            Column::Marker => row.is_empty(),
            // The exception `stale-schema` covers the column, but not a row that exists by it.
            Column::Extra if self.read.lacks_extra_since_us.is_some() && !row.is_empty() => false,
            Column::Extra if !must_have_extra(self.book, self.read, self.read.span) => false,
            column => self.read.columns.is_none_or(|columns| columns.contains(&column)),
        };
        let cells: BTreeSet<Cell> = self.cells.written().filter(is_observable).chain(row.keys().copied()).collect();

        let mut writes = BTreeSet::new();
        for cell in cells {
            let shown = row.get(&cell).copied();
            match self.cells.explain(cell, |value| value == shown)[..] {
                [] => {
                    let promise = promise.unwrap_or_else(|| self.broken_promise(cell, shown));
                    return Err(self.violation(promise, &format!("{cell:?} cannot be {shown:?}")));
                }
                [cause] => writes.extend(cause),
                _ => {}
            }
        }
        Ok(writes)
    }

    fn check_counter(&self, row: &Row) -> Result<(), Violation> {
        let bounds = counters::bounds(self.book, &self.cells.versions);
        if bounds.contains(row.get(&Cell::of(Column::Count)).unwrap_or(&0)) {
            return Ok(());
        }
        Err(self.violation(Promise::Counters, &format!("the count must be within {bounds:?}")))
    }

    fn check_omission(&self, row: &Row, group: i64) -> Result<(), Violation> {
        if !row.is_empty() {
            return Err(self.violation(Promise::Selections, "the row does not match"));
        }
        if self.cells.explain(Cell::of(Column::Group), |value| value != Some(group)).is_empty() {
            return Err(self.violation(Promise::Selections, "the row matches, but is missing"));
        }
        Ok(())
    }

    /// A vector search may omit a row that can have no vector, or one that is no nearer than any of a full result.
    fn check_farther(&self, row: &Row, to: i64, count: usize) -> Result<(), Violation> {
        if !row.is_empty() {
            return Err(self.violation(Promise::Selections, "the row has no vector"));
        }

        let cell = Cell::of(Column::Vector);
        let shown: Vec<i64> = self.read.rows.values().filter_map(|row| row.get(&cell).copied()).collect();
        let is_farther = |own: i64| shown.len() == count && shown.iter().all(|it| it.abs_diff(to) <= own.abs_diff(to));
        if self.cells.explain(cell, |value| value.is_none_or(is_farther)).is_empty() {
            return Err(self.violation(Promise::Selections, "the row is among the nearest, but is missing"));
        }
        Ok(())
    }

    fn broken_promise(&self, cell: Cell, shown: Option<i64>) -> Promise {
        match shown.map(|value| Action::Put(cell, value)) {
            None => Promise::Durability,
            Some(put) if self.cells.versions.iter().any(|version| version.action == put) => Promise::LastWriteWins,
            Some(_) => Promise::NoRemovedData,
        }
    }

    fn violation(&self, promise: Promise, finding: &str) -> Violation {
        let Read { table, description, span, rows, .. } = self.read;
        let finding = format!("{finding}\n{span:?} {description}\nreturned {:?}", rows.get(&self.key));
        Violation::new(promise, finding).with_history(self.book, table, self.key, &self.cells.versions)
    }
}
