//! Takes some columns or elements out of an encoded row, without decoding the others.

use bytes::Bytes;
use smallvec::SmallVec;

use super::super::varint::{put_bytes, put_varint};
use super::view::{Part, RowView};
use super::{put_cell_view, put_complex_head, put_head};
use crate::{ColumnId, Complex, Result, Row};

/// Says which parts of a row are wanted.
pub trait Selector {
    /// Whether the cell of a column is wanted, or the deletion and any elements of a complex one.
    fn wants_column(&self, column: ColumnId) -> bool;

    /// Whether an element of such a column is wanted.
    fn wants_element(&self, _column: ColumnId, _path: &[u8]) -> bool {
        true
    }
}

/// The IDs of the wanted columns, ascending; `None` for all.
impl Selector for Option<&[ColumnId]> {
    #[inline]
    fn wants_column(&self, column: ColumnId) -> bool {
        self.is_none_or(|ids| ids.binary_search(&column).is_ok())
    }
}

/// Calls `each` with the wanted parts.
#[inline]
fn visit<'a>(
    row: &mut RowView<'a>,
    selector: &impl Selector,
    mut each: impl FnMut(Part<'a>) -> Result<()>,
) -> Result<()> {
    while let Some(part) = row.parts.next() {
        let part = part?;
        let column = match part {
            Part::Cell(cell) if selector.wants_column(cell.column) => {
                each(part)?;
                continue;
            }
            Part::Cell(_) => continue,
            Part::Complex { column, .. } if !selector.wants_column(column) => {
                row.parts.skip_elements_while(|_| true)?;
                continue;
            }
            Part::Complex { column, .. } => column,
            Part::Element(_, cell) => cell.column,
        };
        each(part)?;
        row.parts.skip_elements_while(|path| !selector.wants_element(column, path))?;
    }
    Ok(())
}

/// Replaces `out` with the wanted parts of `row`, which lies in `memory`.
#[inline]
pub fn decode_selected(memory: &Bytes, row: &[u8], selector: &impl Selector, out: &mut Row) -> Result<()> {
    let mut row = RowView::new(row)?;
    (out.marker, out.deletion) = (row.marker, row.deletion);
    out.cells.clear();
    out.complex.clear();

    visit(&mut row, selector, |part| {
        match (part, out.complex.last_mut()) {
            (Part::Cell(cell), _) => out.cells.push((cell.column, cell.to_cell(memory)?)),
            (Part::Complex { column, deletion, .. }, _) => {
                out.complex.push((column, Complex { deletion, cells: Vec::new() }));
            }
            (Part::Element(path, cell), Some((_, complex))) => {
                complex.cells.push((memory.slice_ref(path), cell.to_cell(memory)?));
            }
            (Part::Element(..), None) => unreachable!("an element follows its column"),
        }
        Ok(())
    })
}

/// Appends the encoding of the marker, the deletion and the wanted parts. Appends nothing if there are none.
pub fn put_selected(out: &mut Vec<u8>, row: &[u8], selector: &impl Selector) -> Result<()> {
    let mut row = RowView::new(row)?;
    let mut parts = SmallVec::<Part<'_>, 8>::new();
    visit(&mut row, selector, |part| {
        parts.push(part);
        Ok(())
    })?;

    let (cells, complex) = parts.split_at(parts.partition_point(|part| matches!(part, Part::Cell(_))));
    let columns = complex
        .chunk_by(|_, next| matches!(next, Part::Element(..)))
        .filter(|column| !matches!(column, [Part::Complex { deletion: None, .. }]));
    let timestamps = parts.iter().filter_map(|part| match part {
        Part::Cell(cell) | Part::Element(_, cell) => Some(cell.timestamp),
        Part::Complex { deletion, .. } => deletion.map(|deletion| deletion.timestamp),
    });
    let own = row.marker.map(|marker| marker.timestamp).max(row.deletion.map(|deletion| deletion.timestamp));
    let Some(base) = timestamps.max().max(own) else { return Ok(()) };

    let column_count = columns.clone().count();
    put_head(out, base, row.marker, row.deletion, column_count > 0);
    put_varint(out, cells.len() as u64);
    let mut before = 0;
    for cell in cells.iter().filter_map(Part::cell) {
        put_varint(out, u64::from(cell.column.0 - std::mem::replace(&mut before, cell.column.0)));
        put_cell_view(out, base, cell.timestamp, cell.kind);
    }

    if column_count > 0 {
        put_varint(out, column_count as u64);
    }
    let mut before = 0;
    for parts in columns {
        for part in parts {
            match part {
                Part::Complex { column, deletion, .. } => {
                    put_varint(out, u64::from(column.0 - std::mem::replace(&mut before, column.0)));
                    put_complex_head(out, base, *deletion, parts.len() - 1);
                }
                Part::Element(path, cell) => {
                    put_bytes(out, path);
                    put_cell_view(out, base, cell.timestamp, cell.kind);
                }
                Part::Cell(_) => unreachable!("cells precede complex columns"),
            }
        }
    }
    Ok(())
}
