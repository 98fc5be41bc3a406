//! Looks up the live values of an encoded row by column, without copying them.

use bytes::Bytes;

use super::inserted;
use super::view::{KindView, Part, RowView};
use crate::{Column, ColumnId, LiveColumns, Result, collection};

/// The values of one row at a time. Each list ascends by column.
#[derive(Debug, Default)]
pub struct RowValues<'a> {
    cells: Vec<(ColumnId, &'a [u8])>,
    /// The sums of the shards.
    counters: Vec<(ColumnId, i64)>,
    /// Paths and values.
    elements: Vec<(ColumnId, &'a [u8], &'a [u8])>,
    /// The cell after the last one that was found. Lookups often follow the order of the cells.
    next: usize,
    /// The last counter or collection that was found.
    computed: Option<Bytes>,
    has_live_marker: bool,
    /// The number of deleted and expired elements.
    dead_elements: u64,
    /// The number of other dead parts: the row's deletion, an expired marker, and deleted or expired cells.
    other_dead: u64,
}

impl<'a> RowValues<'a> {
    /// Creates an empty instance with room for `cells` values.
    pub fn with_capacity(cells: usize) -> RowValues<'a> {
        RowValues { cells: Vec::with_capacity(cells), ..RowValues::default() }
    }

    /// Replaces the values with those that `row` has at `now_s`. Returns whether the row is visible then.
    #[inline]
    pub fn load(&mut self, row: Option<&'a [u8]>, now_s: i64) -> Result<bool> {
        self.cells.clear();
        self.counters.clear();
        self.elements.clear();
        (self.next, self.has_live_marker, self.dead_elements, self.other_dead) = (0, row.is_some(), 0, 0);

        let Some(row) = row else { return Ok(false) };
        Ok(inserted::visit(row, |column, value| self.cells.push((column, value))) || self.load_parts(row, now_s)?)
    }

    fn load_parts(&mut self, row: &'a [u8], now_s: i64) -> Result<bool> {
        self.cells.clear();
        let RowView { marker, deletion, parts, .. } = RowView::new(row)?;
        let mut is_visible = marker.is_some_and(|marker| marker.is_live_at(now_s));
        self.has_live_marker = is_visible;
        self.other_dead = u64::from(deletion.is_some()) + u64::from(marker.is_some() && !is_visible);

        for part in parts {
            let (path, cell) = match part? {
                Part::Cell(cell) => (None, cell),
                Part::Element(path, cell) => (Some(path), cell),
                Part::Complex { elements, .. } => {
                    self.elements.reserve(elements);
                    continue;
                }
            };

            match cell.kind {
                KindView::Live(value) | KindView::Expiring { value, .. } if cell.is_live_at(now_s) => match path {
                    None => self.cells.push((cell.column, value)),
                    Some(path) => self.elements.push((cell.column, path, value)),
                },
                KindView::Counter(shards) => self.counters.push((cell.column, shards.sum(cell.timestamp)?)),
                _ => {
                    *(if path.is_some() { &mut self.dead_elements } else { &mut self.other_dead }) += 1;
                    continue;
                }
            }
            is_visible = true;
        }
        Ok(is_visible)
    }

    /// Whether the row is visible in a table with these columns.
    #[inline]
    pub fn is_visible_in(&self, live: &LiveColumns) -> bool {
        let simple = self.cells.iter().map(|(id, _)| *id).chain(self.counters.iter().map(|(id, _)| *id));
        self.has_live_marker || simple.chain(self.elements.iter().map(|(id, ..)| *id)).any(|id| live.contains(id))
    }

    /// The row's contribution to `trefoil_cluster::coordinator::Assembler::skipped_tombstones`.
    #[inline]
    pub fn skipped_tombstones(&self, is_returned: bool) -> u64 {
        self.dead_elements + if is_returned { 0 } else { self.other_dead }
    }

    /// The value of a column in CQL's serialized form; `None` for null.
    #[inline]
    pub fn get(&mut self, column: &Column) -> Result<Option<&[u8]>> {
        let found = match self.cells.get(self.next) {
            Some((id, _)) if *id == column.id => Ok(self.next),
            _ => self.cells.binary_search_by_key(&column.id, |(id, _)| *id),
        };
        let Ok(at) = found else { return self.compute(column) };

        self.next = at + 1;
        Ok(Some(self.cells[at].1))
    }

    fn compute(&mut self, column: &Column) -> Result<Option<&[u8]>> {
        self.computed = match self.counters.binary_search_by_key(&column.id, |(id, _)| *id) {
            Ok(at) => Some(Bytes::copy_from_slice(&self.counters[at].1.to_be_bytes())),
            Err(_) => {
                let start = self.elements.partition_point(|(id, ..)| *id < column.id);
                let end = self.elements.partition_point(|(id, ..)| *id <= column.id);
                let elements = self.elements[start..end].iter().map(|&(_, path, value)| (path, value));
                collection::value_of(&column.ty, elements.collect())?
            }
        };
        Ok(self.computed.as_deref())
    }
}
