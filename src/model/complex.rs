//! Complex columns: non-frozen maps, sets, lists and user-defined types, whose elements are written individually.
//!
//! Each element is a cell at a *path* within the column, and is reconciled like any other cell. Overwriting the whole
//! column adds a column-level deletion that shadows the previous elements.
//!
//! | type | path | value |
//! |---|---|---|
//! | map | the key's bytes | the value's bytes |
//! | set | the element's bytes | nothing |
//! | list | 16 bytes of a timeuuid, which give the element its place | the element's bytes |
//! | user type | the field's position, two bytes, big-endian | the field's bytes |
//!
//! Paths are ordered as unsigned bytes here; readers sort them by the column's type.

use bytes::Bytes;

use super::cell::{Cell, Deletion};
use super::reconcile::merge_cells;
use super::time::Timestamp;

/// The stored state of one complex column of one row.
///
/// Invariants, held by every constructor and checked by every decoder: paths strictly ascend as unsigned bytes; nothing
/// in it is covered by its own deletion; it is not empty; no cell in it is a counter.
#[derive(Debug, Clone, PartialEq, Eq, Default, Hash)]
pub struct Complex {
    /// The column's own deletion. The elements that it covers have been removed. It does not make a row visible.
    pub deletion: Option<Deletion>,
    /// The elements, by path.
    pub cells: Vec<(Bytes, Cell)>,
}

impl Complex {
    /// Builds a column from elements and a deletion. Elements may come in any order, and those with the same path are
    /// reconciled. Returns `None` if the result is empty.
    pub fn of(deletion: Option<Deletion>, elements: impl IntoIterator<Item = (Bytes, Cell)>) -> Option<Complex> {
        let mut elements: Vec<(Bytes, Cell)> = elements.into_iter().collect();
        elements.sort_by(|(a, _), (b, _)| a.cmp(b));

        let mut cells: Vec<(Bytes, Cell)> = Vec::with_capacity(elements.len());
        for (path, cell) in elements {
            match cells.pop() {
                Some((last, earlier)) if last == path => cells.push((path, merge_cells(earlier, cell))),
                last => cells.extend(last.into_iter().chain([(path, cell)])),
            }
        }

        Complex { deletion: None, cells }.under_own(deletion)
    }

    /// A column that is overwritten at `timestamp`: a deletion of the earlier content, and the new elements.
    ///
    /// The deletion's timestamp is one below that of the elements, so that it does not cover them. Two writes at one
    /// timestamp therefore leave the elements of both. At the smallest timestamp there is no earlier content, and no
    /// deletion is added.
    pub fn replaced(
        timestamp: Timestamp,
        ldt_s: i64,
        elements: impl IntoIterator<Item = (Bytes, Cell)>,
    ) -> Option<Complex> {
        let deletion = (timestamp > Timestamp::MIN).then(|| Deletion { timestamp: Timestamp(timestamp.0 - 1), ldt_s });
        Complex::of(deletion, elements)
    }

    /// A column that is null from `deletion` on.
    pub fn deleted(deletion: Deletion) -> Complex {
        Complex { deletion: Some(deletion), cells: Vec::new() }
    }

    /// Whether it has neither a deletion nor elements. A row never holds such a column.
    pub fn is_empty(&self) -> bool {
        self.deletion.is_none() && self.cells.is_empty()
    }

    /// The elements that have a value at `now_s`: path and value, ascending by path.
    pub fn values_at(&self, now_s: i64) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        self.cells.iter().filter_map(move |(path, cell)| Some((path, cell.value_at(now_s)?)))
    }

    /// Whether any element has a value at `now_s`.
    pub fn is_live_at(&self, now_s: i64) -> bool {
        self.cells.iter().any(|(_, cell)| cell.is_live_at(now_s))
    }

    /// The largest timestamp in it, its deletion's included; `None` if it is empty.
    pub fn newest_timestamp(&self) -> Option<Timestamp> {
        let deletion = self.deletion.map(|deletion| deletion.timestamp);
        self.cells.iter().map(|(_, cell)| cell.timestamp).chain(deletion).max()
    }

    /// Sets the column's own deletion, and removes the elements that it covers. The column must not have one yet.
    /// Returns `None` if the result is empty.
    pub(super) fn under_own(mut self, deletion: Option<Deletion>) -> Option<Complex> {
        if let Some(deletion) = deletion {
            self.cells.retain(|(_, cell)| !deletion.covers(cell.timestamp));
        }
        self.deletion = deletion;
        (!self.is_empty()).then_some(self)
    }

    /// Applies the deletion of the row or of an enclosing range or partition, which leaves only strictly later data.
    /// Returns `None` if the result is empty.
    pub(super) fn under(mut self, enclosing: Deletion) -> Option<Complex> {
        self.cells.retain(|(_, cell)| !enclosing.covers(cell.timestamp));
        self.deletion = self.deletion.filter(|own| !enclosing.covers(own.timestamp));
        (!self.is_empty()).then_some(self)
    }
}
