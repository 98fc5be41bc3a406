//! Merges two encoded rows in one pass over their bytes.
//!
//! **Invariant:** the result is the encoding of what [`crate::reconcile::merge_rows`] returns.

use std::cmp::Ordering;

use super::super::varint::{put_bytes, put_varint};
use super::view::{KindView, Part, RowView};
use super::{EncodedRow, put_cell_view, put_complex_head, put_head};
use crate::reconcile::{merge_deletions, merge_markers};
use crate::{ColumnId, Deletion, Result, Timestamp};

/// The merged row, which takes about `capacity` bytes. `None` if timestamps alone do not decide it.
pub(super) fn by_timestamps(a: RowView<'_>, b: RowView<'_>, capacity: usize) -> Result<Option<EncodedRow>> {
    // Without counters, only a deletion with the same timestamp can remove the newest part.
    let base = a.newest.max(b.newest);
    let deletion = merge_deletions(a.deletion, b.deletion);
    let marker = merge_markers(a.marker, b.marker).filter(|marker| survives(marker.timestamp, deletion));
    let Some(parts) = merge_parts(a, b, deletion)? else { return Ok(None) };

    let (cells, complex) = parts.split_at(parts.partition_point(|part| matches!(part, Part::Cell(_))));
    let columns = complex.chunk_by(|_, next| matches!(next, Part::Element(..)));
    let columns = columns.filter(|column| !matches!(column, [Part::Complex { deletion: None, .. }]));
    let column_count = columns.clone().count();

    let mut out = Vec::with_capacity(capacity);
    put_head(&mut out, base, marker, deletion, column_count > 0);
    put_varint(&mut out, cells.len() as u64);
    put_parts(&mut out, base, cells, &mut 0);

    if column_count > 0 {
        put_varint(&mut out, column_count as u64);
        let mut last_column = 0;
        for column in columns {
            put_parts(&mut out, base, column, &mut last_column);
        }
    }
    Ok(Some(EncodedRow(out.into())))
}

/// The winning parts that no deletion covers. Complex columns may be left empty, and their counts are not updated.
fn merge_parts<'a>(
    RowView { parts: mut a, .. }: RowView<'a>,
    RowView { parts: mut b, .. }: RowView<'a>,
    row_deletion: Option<Deletion>,
) -> Result<Option<Vec<Part<'a>>>> {
    let mut merged = Vec::with_capacity(a.cells_left() + b.cells_left());
    let mut covering = row_deletion;
    let mut left = a.next().transpose()?;
    let mut right = b.next().transpose()?;

    while !is_counter(&left) && !is_counter(&right) {
        let (order, part) = match (&left, &right) {
            (None, None) => return Ok(Some(merged)),
            (Some(_), None) => (Ordering::Less, left),
            (None, Some(_)) => (Ordering::Greater, right),
            (Some(ours), Some(theirs)) => match place(ours).cmp(&place(theirs)) {
                Ordering::Less => (Ordering::Less, left),
                Ordering::Greater => (Ordering::Greater, right),
                Ordering::Equal => (Ordering::Equal, winner(ours, theirs).copied()),
            },
        };

        match part {
            None => break,
            Some(Part::Complex { column, deletion, elements }) => {
                let deletion = deletion.filter(|own| survives(own.timestamp, row_deletion));
                covering = deletion.or(row_deletion);
                merged.reserve(1 + elements);
                merged.push(Part::Complex { column, deletion, elements });
            }
            Some(part @ (Part::Cell(cell) | Part::Element(_, cell))) if survives(cell.timestamp, covering) => {
                merged.push(part);
            }
            Some(_) => {}
        }

        if order.is_le() {
            left = a.next().transpose()?;
        }
        if order.is_ge() {
            right = b.next().transpose()?;
        }
    }
    Ok(None)
}

/// The key by which the parts of a row ascend.
#[inline]
fn place<'a>(part: &Part<'a>) -> (bool, ColumnId, Option<&'a [u8]>) {
    match *part {
        Part::Cell(cell) => (false, cell.column, None),
        Part::Complex { column, .. } => (true, column, None),
        Part::Element(path, cell) => (true, cell.column, Some(path)),
    }
}

/// The later of two parts at one place. `None` if they are different cells with the same timestamp.
#[inline]
fn winner<'p, 'a>(a: &'p Part<'a>, b: &'p Part<'a>) -> Option<&'p Part<'a>> {
    if let (Part::Complex { deletion: ours, .. }, Part::Complex { deletion: theirs, .. }) = (a, b) {
        return Some(if ours < theirs { b } else { a });
    }
    match a.cell()?.timestamp.cmp(&b.cell()?.timestamp) {
        Ordering::Less => Some(b),
        Ordering::Greater => Some(a),
        Ordering::Equal => (a == b).then_some(a),
    }
}

fn is_counter(part: &Option<Part<'_>>) -> bool {
    matches!(part, Some(Part::Cell(cell)) if matches!(cell.kind, KindView::Counter(_)))
}

fn survives(timestamp: Timestamp, deletion: Option<Deletion>) -> bool {
    deletion.is_none_or(|deletion| !deletion.covers(timestamp))
}

/// Appends the cells of a row, or one complex column with its elements.
fn put_parts(out: &mut Vec<u8>, base: Timestamp, parts: &[Part<'_>], last_column: &mut u32) {
    for part in parts {
        match place(part) {
            (_, _, Some(path)) => put_bytes(out, path),
            (_, ColumnId(column), None) => put_varint(out, u64::from(column - std::mem::replace(last_column, column))),
        }
        match *part {
            Part::Cell(cell) | Part::Element(_, cell) => put_cell_view(out, base, cell.timestamp, cell.kind),
            Part::Complex { deletion, .. } => put_complex_head(out, base, deletion, parts.len() - 1),
        }
    }
}
