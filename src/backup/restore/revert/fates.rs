//! Decides which parts of a partition's records stay, and which are removed.
//!
//! A revert can select single columns. So a record is divided into one part for each column that any revert of the
//! partition has named, and one for the rest. The last command that selects a part decides about it.

use std::collections::BTreeSet;

use trefoil_model::codec::{CheckedRecord, Reversal};
use trefoil_model::{ColumnId, LiveColumns, Mutation, Result, Row, Stamp};

use super::has_column;
use super::marks::{Commands, Marks};
use super::repeats::selected;
use super::times::Role;

/// The decision on one part of a record.
#[derive(Clone, Copy)]
pub(super) struct Fate {
    pub(super) is_selected: bool,
    is_reverted: bool,
    pub(super) role: Role,
}

/// The decisions on one partition's records, which are addressed by their index in `records`.
pub(super) struct Fates<'a> {
    pub(super) records: Vec<&'a CheckedRecord>,
    own: Reversal,
    /// Reverts that wrote after this time are computed again.
    start: Stamp,
    selection: Vec<bool>,
    earlier: Commands,
    named: BTreeSet<ColumnId>,
}

impl<'a> Fates<'a> {
    pub(super) fn new(
        own: Reversal,
        records: Vec<&'a CheckedRecord>,
        marks: &Marks,
        columns: &LiveColumns,
    ) -> Result<Fates<'a>> {
        let start = marks.start(own);
        let selection = selected(own, &records, columns)?;
        let earlier = marks.commands(start, &records, columns)?;
        let named = earlier.named_columns().chain(own.columns.named()).collect();
        Ok(Fates { records, own, start, selection, earlier, named })
    }

    /// The fate of one part of a record. A `part` of `None` is the part without the named columns.
    fn of(&self, index: usize, part: Option<ColumnId>) -> Fate {
        let record = self.records[index];
        let is_selected = self.selection[index] && self.own.columns.covers(part);
        let is_reverted = if is_selected { !self.own.is_undo } else { self.earlier.has_reverted(index, part) };
        let is_recomputed = record.reversal().is_some() && record.stamp() > self.start;

        let role = match (is_reverted || is_recomputed, if self.own.is_undo { is_recomputed } else { is_selected }) {
            (false, _) => Role::Kept,
            (true, true) => Role::Removed,
            (true, false) => Role::Settled,
        };
        Fate { is_selected, is_reverted, role }
    }

    fn parts(&self) -> impl Iterator<Item = Option<ColumnId>> {
        self.named.iter().copied().map(Some).chain([None])
    }

    /// Whether any part of a record is selected or reverted.
    pub(super) fn is_affected(&self, index: usize) -> bool {
        self.parts().map(|part| self.of(index, part)).any(|fate| fate.is_selected || fate.is_reverted)
    }

    /// Whether the marks in all logs, and also those that a quorum has, already record this revert's decision on the
    /// selected parts.
    pub(super) fn is_marked(&self, certain: &Marks, columns: &LiveColumns) -> Result<bool> {
        let certain = certain.commands(self.start, &self.records, columns)?;
        for (index, record) in self.records.iter().enumerate().filter(|(index, _)| self.selection[*index]) {
            for part in self.parts().filter(|part| self.own.columns.covers(*part)) {
                let differs = |commands: &Commands| commands.has_reverted(index, part) == self.own.is_undo;
                if (differs(&self.earlier) || differs(&certain))
                    && (part.is_none() || has_column(record, |column| Some(column) == part)?)
                {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Divides the mutation of a record. The last part may be empty.
    pub(super) fn divide(&self, index: usize, mut mutation: Mutation) -> Vec<(Fate, Mutation)> {
        let mut parts = Vec::new();
        for column in &self.named {
            let part = take_column(&mut mutation, *column);
            if !part.is_empty() {
                parts.push((self.of(index, Some(*column)), part));
            }
        }
        parts.push((self.of(index, None), mutation));
        parts
    }
}

/// Moves the cells of one column into a mutation of their own.
fn take_column(mutation: &mut Mutation, column: ColumnId) -> Mutation {
    let take = |row: &mut Row| {
        let cells = row.cells.extract_if(.., |(id, _)| *id == column).collect();
        let complex = row.complex.extract_if(.., |(id, _)| *id == column).collect();
        Some(Row { cells, complex, ..Row::default() }).filter(|taken| !taken.is_empty())
    };

    let mut part = Mutation::new(mutation.table, mutation.key.clone());
    part.static_row = mutation.static_row.as_mut().and_then(take);
    part.rows = mutation.rows.iter_mut().filter_map(|(key, row)| Some((key.clone(), take(row)?))).collect();

    mutation.static_row.take_if(|row| row.is_empty());
    mutation.rows.retain(|(_, row)| !row.is_empty());
    part
}
