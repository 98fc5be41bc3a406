//! Point lookups, the most frequent reads: one row is looked up in each source and encoded, without streams or a merge.
//! They return the same bytes as the general path, and fall back to it if a source has a range tombstone or more than
//! one row in the slice.

use trefoil_model::codec::EncodedRow;
use trefoil_model::{Direction, Order, PartitionKey, PointLookup, ReadCommand, ReadCost, Result, Slice, Target, Type};

use crate::sstable::{Access, Point, RowHash};
use crate::store::tables::view::View;

/// Returns the point that a read looks up, if it has the form of a point lookup: a forward read of one partition from
/// its start, with no slice or with one that surrounds a single clustering prefix. The prefix need not be a full key,
/// so the lookup may still find several rows.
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

/// The maximum number of rows that a read checks individually against the filters of files.
const ROWS_MAX: usize = 16;

/// The hashes of the rows that the slices select, by which a read can skip files. Empty if any slice may hold several
/// rows, or if there are more than `ROWS_MAX` slices.
pub(super) fn rows_sought(key: &PartitionKey, slices: &[Slice], types: &[(Type, Order)]) -> Vec<RowHash> {
    if slices.len() > ROWS_MAX {
        return Vec::new();
    }
    let row = |slice: &Slice| slice.only_row(types).map(|components| RowHash::of(key, components));
    slices.iter().map(row).collect::<Option<_>>().unwrap_or_default()
}

/// Looks up the point in the view's memtables and files, and merges the results. `cost` must be zero on entry.
pub(super) fn look_up(
    view: &View,
    point: &Point<'_>,
    access: Access,
    cost: &mut ReadCost,
) -> Result<PointLookup<EncodedRow>> {
    let mut lookup = PointLookup::Absent;
    for memtable in view.memtables() {
        lookup = lookup.merge(memtable.point_lookup(point.key, &point.slice))?;
        if matches!(lookup, PointLookup::More) {
            return Ok(lookup);
        }
    }

    cost.rows += lookup.rows();
    for file in view.files.at(point) {
        if let Some(deletion) = lookup.deletion()
            && file.sstable.is_older_than(deletion)
        {
            break;
        }
        let found = file.sstable.point_lookup(point, &lookup, access, cost)?;
        lookup = lookup.merge(found)?;
        if matches!(lookup, PointLookup::More) {
            break;
        }
    }

    cost.sstables_skipped = view.files.len() as u64 - cost.sstables_read;
    Ok(lookup)
}
