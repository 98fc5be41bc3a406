//! Point lookups, the most frequent reads: one row is looked up in each source and encoded, without streams or a merge.
//! They return the same bytes as the general path, and fall back to it if a source has a range tombstone or more than
//! one row in the slice.

use super::view::View;
use crate::Result;
use crate::codec::EncodedRow;
use crate::model::{Direction, Glance, Order, PartitionKey, ReadCommand, ReadCost, Slice, Target, Type};
use crate::sstable::{Access, Point, RowHash};

/// What a read asks for that begins at its slice's start and may find no more than one row, by the form of the slice: from
/// before to after one key. It may be the key's beginning, and then there may be more.
pub(super) fn sought<'a>(command: &'a ReadCommand, types: &[(Type, Order)]) -> Option<Point<'a>> {
    let (Target::Partition(key), None, Direction::Forward) = (&command.target, &command.after, command.direction)
    else {
        return None;
    };
    let slice = match command.slices.as_slice() {
        [] => Slice::all(),
        [slice] if slice.surrounds_one_prefix() => slice.clone(),
        _ => return None,
    };
    let row = slice.only_row(types).map(|components| RowHash::of(key, components));
    Some(Point { key, slice, row })
}

/// The most rows that a read looks for in the filters of files one by one.
const ROWS_MAX: usize = 16;

/// The rows that the slices are, by which files may be passed over; none if one of them may hold several.
pub(super) fn rows_sought(key: &PartitionKey, slices: &[Slice], types: &[(Type, Order)]) -> Vec<RowHash> {
    if slices.len() > ROWS_MAX {
        return Vec::new();
    }
    let row = |slice: &Slice| slice.only_row(types).map(|components| RowHash::of(key, components));
    slices.iter().map(row).collect::<Option<_>>().unwrap_or_default()
}

/// What the view holds at the point. `cost` must be zero at first.
pub(super) fn glance(
    view: &View,
    point: &Point<'_>,
    access: Access,
    cost: &mut ReadCost,
) -> Result<Glance<EncodedRow>> {
    let mut glance = Glance::Absent;
    for memtable in view.memtables() {
        glance = glance.merge(memtable.glance(point.key, &point.slice))?;
        if matches!(glance, Glance::More) {
            return Ok(glance);
        }
    }
    cost.rows += glance.rows();
    for file in view.files.at(point) {
        if let Some(deletion) = glance.deletion()
            && file.sstable.is_older_than(deletion)
        {
            break;
        }
        let found = file.sstable.glance(point, &glance, access, cost)?;
        glance = glance.merge(found)?;
        if matches!(glance, Glance::More) {
            break;
        }
    }
    cost.sstables_skipped = view.files.len() as u64 - cost.sstables_read;
    Ok(glance)
}
