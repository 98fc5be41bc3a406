//! The columns and collection elements that a SELECT reads. Replicas and the decoder leave out the others.

use bytes::Bytes;
use trefoil_cluster::requests::{ElementRange, Filter, Narrowing};
use trefoil_model::cold::ColdSort;
use trefoil_model::{ColumnId, ColumnKind, Table, Type};

use super::selection::Selection;
use crate::execution::BoundValue;
use crate::term::{Context, Term};

/// The columns and elements of a stored row that a statement needs.
#[derive(Debug)]
pub(super) struct Needs {
    /// The static and regular columns, ascending; `None` if all are needed.
    pub(super) columns: Option<Vec<ColumnId>>,
    /// For the sets and maps that are not needed whole, the first and last key of each use.
    ranges: Vec<(ColumnId, [Term; 2])>,
}

impl Needs {
    /// `tested` are the indexes of the columns that filters or a vector search read.
    pub(super) fn new(table: &Table, selection: &Selection, tested: impl Iterator<Item = usize>) -> Needs {
        let mut whole: Vec<ColumnId> = tested.map(|at| table.columns[at].id).collect();
        let mut ranges = Vec::new();
        for (at, keys) in selection.column_uses() {
            match (&table.columns[at], keys) {
                (column, Some(keys)) if has_elements(&column.ty) => ranges.push((column.id, keys)),
                (column, _) => whole.push(column.id),
            }
        }
        whole.cold_sort_by_key(|id| *id);
        ranges.retain(|(id, _)| whole.binary_search(id).is_err());

        let stored = table.columns.iter().filter(|it| matches!(it.kind, ColumnKind::Static | ColumnKind::Regular));
        let is_needed = |id: &ColumnId| whole.binary_search(id).is_ok() || ranges.iter().any(|(other, _)| other == id);
        let (mut needed, others): (Vec<ColumnId>, Vec<ColumnId>) = stored.map(|column| column.id).partition(is_needed);
        needed.cold_sort_by_key(|id| *id);

        if ranges.len() > Narrowing::RANGES_MAX {
            ranges.clear();
        }
        Needs { columns: (!others.is_empty()).then_some(needed), ranges }
    }

    pub(super) fn has_ranges(&self) -> bool {
        !self.ranges.is_empty()
    }

    /// The ranges in one execution. With an invalid key there are none, and the first row reports the error.
    pub(super) fn ranges(&self, context: &Context<'_>) -> Vec<ElementRange> {
        let bound = |key: &Term| -> Option<Option<Bytes>> { key.evaluate(context).ok().map(BoundValue::into_option) };
        let range = |(column, [first, last]): &(ColumnId, [Term; 2])| {
            let range = ElementRange { column: *column, first: bound(first)?, last: bound(last)? };
            (range.key_bytes() <= Filter::VALUE_BYTES_MAX).then_some(range)
        };

        self.ranges.iter().map(range).collect::<Option<_>>().unwrap_or_default()
    }
}

fn has_elements(ty: &Type) -> bool {
    matches!(ty, Type::Set { frozen: false, .. } | Type::Map { frozen: false, .. })
}
