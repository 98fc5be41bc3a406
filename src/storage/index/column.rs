//! Reads one column, of any kind, from the entries of a single memtable or SSTable.

use bytes::Bytes;
use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::row::is_visible_at;
use trefoil_model::codec::row::view::{CellView, KindView, Part, RowView};
use trefoil_model::collection::put_together;
use trefoil_model::{ClusteringKey, ColumnId, ColumnKind, Order, Result, Table, Type};

use super::key::{HEADER, KeyRef, WHOLE};
use super::{Predicate, Test};

/// A column, and where its values are stored.
#[derive(Debug)]
pub struct ColumnReader {
    pub(crate) id: ColumnId,
    pub(crate) ty: Type,
    place: Place,
}

/// Where a column's values are stored. Key columns have the number of their component, and the types of all components.
#[derive(Debug)]
enum Place {
    Partition(usize, Vec<Type>),
    Clustering(usize, Vec<(Type, Order)>),
    Static,
    Regular,
}

impl ColumnReader {
    /// `None` if the table has no such column.
    pub fn of(table: &Table, id: ColumnId) -> Option<ColumnReader> {
        let column = table.column_by_id(id)?;
        let place = match column.kind {
            ColumnKind::PartitionKey => {
                let at = table.partition_key().position(|other| other.id == id)?;
                Place::Partition(at, table.partition_types().cloned().collect())
            }
            ColumnKind::Clustering(_) => {
                Place::Clustering(table.clustering().position(|(other, _)| other.id == id)?, table.clustering_types())
            }
            ColumnKind::Static => Place::Static,
            ColumnKind::Regular => Place::Regular,
        };
        Some(ColumnReader { id, ty: column.ty.clone(), place })
    }

    /// Stands for whole rows, whose terms a view makes from several columns. No column has its ID.
    pub(super) fn of_rows() -> ColumnReader {
        ColumnReader { id: ColumnId(0), ty: Type::Blob, place: Place::Regular }
    }

    /// Whether a partition has one value of the column, rather than each row.
    pub fn is_per_partition(&self) -> bool {
        matches!(self.place, Place::Partition(..) | Place::Static)
    }

    /// The position that stands for the entry at `at`: a header stands for its whole partition if the column has its
    /// value there.
    pub(crate) fn position<'a>(&self, at: KeyRef<'a>) -> KeyRef<'a> {
        if self.is_per_partition() { KeyRef { row: WHOLE, ..at } } else { at }
    }

    /// Whether the entry at `at` can make its row or partition match. `row` is the entry's row or static row.
    pub fn matches(&self, predicate: &Predicate, at: KeyRef<'_>, row: Option<&[u8]>, now_s: i64) -> Result<bool> {
        if !self.ty.is_complex() {
            return predicate.accepts(&self.ty, self.value(at, row, now_s)?.as_ref());
        }

        let Some(row) = self.own_row(at, row) else { return Ok(false) };
        let row = EncodedRow::trusted(Bytes::copy_from_slice(row)).decode()?;
        let Some(complex) = row.complex(self.id) else { return Ok(false) };

        match predicate.test {
            Test::Contains(_) | Test::ContainsKey(_) | Test::Entry(..) => {
                predicate.accepts(&self.ty, put_together(&self.ty, complex, now_s)?.as_ref())
            }
            // The whole value may be spread over several sources, so any part of it must do.
            _ => Ok(complex.is_live_at(now_s)),
        }
    }

    /// The value at `now_s` of a column that is not complex.
    pub(crate) fn value(&self, at: KeyRef<'_>, row: Option<&[u8]>, now_s: i64) -> Result<Option<Bytes>> {
        match (&self.place, self.own_row(at, row)) {
            (Place::Partition(nth, types), _) => Ok(at.partition_key().decode(types)?.into_iter().nth(*nth)),
            (_, None) => Ok(None),
            (Place::Clustering(nth, types), Some(row)) => {
                if !is_visible_at(row, now_s)? {
                    return Ok(None);
                }
                let key = ClusteringKey::from_bytes(Bytes::copy_from_slice(at.row))?;
                Ok(key.decode(types)?.into_iter().nth(*nth))
            }
            (Place::Static | Place::Regular, Some(row)) => {
                for part in RowView::new(row)?.parts {
                    match part? {
                        Part::Cell(cell) if cell.column < self.id => {}
                        Part::Cell(cell) if cell.column == self.id => return Ok(live_value(&cell, now_s)),
                        _ => break,
                    }
                }
                Ok(None)
            }
        }
    }

    /// Visits the path and the value of each element of a complex column, including those that have expired.
    pub(super) fn for_each_element(
        &self,
        at: KeyRef<'_>,
        row: Option<&[u8]>,
        mut visit: impl FnMut(Bytes, Bytes),
    ) -> Result<()> {
        let Some(row) = self.own_row(at, row) else { return Ok(()) };
        for part in RowView::new(row)?.parts {
            if let Part::Element(path, cell) = part?
                && cell.column == self.id
                && let Some(value) = live_value(&cell, i64::MIN)
            {
                visit(Bytes::copy_from_slice(path), value);
            }
        }
        Ok(())
    }

    /// `row`, unless it is a static row and the column belongs to ordinary rows.
    fn own_row<'a>(&self, at: KeyRef<'_>, row: Option<&'a [u8]>) -> Option<&'a [u8]> {
        row.filter(|_| self.is_per_partition() || at.row != HEADER)
    }
}

fn live_value(cell: &CellView<'_>, now_s: i64) -> Option<Bytes> {
    match cell.kind {
        KindView::Live(value) => Some(Bytes::copy_from_slice(value)),
        KindView::Expiring { value, expiry_s, .. } if now_s < expiry_s => Some(Bytes::copy_from_slice(value)),
        _ => None,
    }
}
