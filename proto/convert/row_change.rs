//! The difference between two versions of a row becomes a [`v1::RowChange`].

use bytes::Bytes;
use trefoil_backup::restore::partitions::RowChange;
use trefoil_model::collection::put_together;
use trefoil_model::{Cell, CellKind, Column, Complex, PartitionKey, Row, Table};
use trefoil_proto::v1;

/// Compared rows hold only cells that were visible, so none of their cells counts as expired.
const BEFORE_ALL_EXPIRIES_S: i64 = i64::MIN;

/// The columns of `table` that differ, with their values.
pub fn to_proto(table: &Table, partition: &PartitionKey, change: &RowChange) -> trefoil_model::Result<v1::RowChange> {
    let mut columns = Vec::new();
    for column in &table.columns {
        let before = Content::of(change.before.as_ref(), column);
        let after = Content::of(change.after.as_ref(), column);
        if before != after {
            columns.push(v1::ColumnChange {
                column: column.name.clone(),
                before: before.value(column)?,
                after: after.value(column)?,
                before_expires_at_s: before.expiry_s(),
                after_expires_at_s: after.expiry_s(),
            });
        }
    }

    let clustering = change.clustering.as_ref().map(|key| key.decode(&table.clustering_types())).transpose()?;
    Ok(v1::RowChange {
        partition: partition.decode(table.partition_types())?,
        is_static: clustering.is_none(),
        clustering: clustering.unwrap_or_default(),
        exists_before: change.before.is_some(),
        exists_after: change.after.is_some(),
        columns,
        is_abridged: false,
    })
}

/// One column of one row.
#[derive(PartialEq)]
struct Content<'a> {
    cell: Option<&'a Cell>,
    complex: Option<&'a Complex>,
}

impl<'a> Content<'a> {
    fn of(row: Option<&'a Row>, column: &Column) -> Content<'a> {
        Content { cell: row.and_then(|row| row.cell(column.id)), complex: row.and_then(|row| row.complex(column.id)) }
    }

    fn value(&self, column: &Column) -> trefoil_model::Result<Option<Bytes>> {
        match self.complex {
            Some(complex) => put_together(&column.ty, complex, BEFORE_ALL_EXPIRIES_S),
            None => Ok(self.cell.and_then(|cell| cell.bytes_at(BEFORE_ALL_EXPIRIES_S))),
        }
    }

    /// The earliest expiry.
    fn expiry_s(&self) -> Option<i64> {
        let elements = self.complex.into_iter().flat_map(|complex| &complex.cells).map(|(_, cell)| cell);
        let expiry_s = |cell: &Cell| match cell.kind {
            CellKind::Expiring { expiry_s, .. } => Some(expiry_s),
            _ => None,
        };
        self.cell.into_iter().chain(elements).filter_map(expiry_s).min()
    }
}
