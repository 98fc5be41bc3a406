//! Extends exported rows with the expiry of each column and of the row marker, and optionally with their write times.

use std::sync::Arc;

use trefoil_driver::{CellMetadata, Heading, Row};
use trefoil_model::{Column, ColumnKind, Table, Type, Value};
use trefoil_proto::convert::value;
use trefoil_proto::v1;

use crate::formats::rows::columns_of;
use crate::terminal::error::Result;
use crate::terminal::fault::Fault;

/// A table with the extra columns, which any output format prints like its own.
pub struct Extended {
    /// The key columns, the selected other columns, and the extra ones.
    pub table: Table,
    /// The selected columns in their order, then the extra ones.
    pub names: Vec<String>,
    /// The selected columns that are not part of the key.
    cells: Vec<Column>,
    has_write_times: bool,
    heading: Arc<Heading>,
}

impl Extended {
    /// Extends the columns in `names`, or all columns.
    pub fn new(table: &Table, names: Option<&[String]>, has_write_times: bool) -> Result<Extended> {
        let mut names: Vec<String> = columns_of(table, names)?.into_iter().map(|column| column.name.clone()).collect();
        let is_cell = |column: &Column| matches!(column.kind, ColumnKind::Static | ColumnKind::Regular);
        let mut extended = table.clone();
        extended.columns.retain(|column| !is_cell(column) || names.contains(&column.name));
        let cells: Vec<Column> = extended.columns.iter().filter(|column| is_cell(column)).cloned().collect();

        let owners = cells.iter().map(|column| (column.name.as_str(), column.ty.is_complex()));
        for (owner, has_elements) in owners.chain([("*", false)]) {
            let write_time = has_write_times.then(|| format!("writetime({owner})"));
            for name in write_time.into_iter().chain([format!("expiry({owner})")]) {
                if table.column(&name).is_some() {
                    return Err(Fault::of(&name, "exported times need this name; rename the column").into());
                }
                names.push(name.clone());
                let ty = if has_elements { numbers() } else { Type::BigInt };
                extended.columns.push(Column { id: table.columns[0].id, name, ty, kind: ColumnKind::Regular });
            }
        }

        Ok(Extended { heading: Arc::new(Heading::of(&extended)), table: extended, names, cells, has_write_times })
    }

    /// Whether the marker or a selected value of a row expires.
    pub fn expires(&self, row: &Row) -> Result<bool> {
        for column in &self.cells {
            if cells_of(row, column)?.iter().any(|cell| cell.expires_at_s.is_some()) {
                return Ok(true);
            }
        }
        Ok(row.marker()?.is_some_and(|marker| marker.expires_at_s.is_some()))
    }

    /// Extends a row that was read with its elements' metadata.
    pub fn row(&self, row: &Row) -> Result<Row> {
        let raw = |column: &Column| Ok(row.bytes(&column.name)?.map(value::raw));
        let key = |column: &Column| raw(column).map(Option::unwrap_or_default);
        let clustering = self.table.clustering().filter(|_| !row.is_static_only());
        let mut values = self.cells.iter().map(raw).collect::<Result<Vec<_>>>()?;

        let skipped = usize::from(!self.has_write_times);
        for column in &self.cells {
            let cells = cells_of(row, column)?;
            let times = if column.ty.is_complex() { of_elements(&cells)? } else { of_cell(cells.first().copied()) };
            values.extend(times.into_iter().skip(skipped));
        }
        values.extend(of_cell(self.marker(row)?).into_iter().skip(skipped));

        let wire = v1::Row {
            partition: self.table.partition_key().map(key).collect::<Result<_>>()?,
            clustering: clustering.map(|(column, _)| key(column)).collect::<Result<_>>()?,
            cells: values.into_iter().map(|value| v1::Cell { value, ..v1::Cell::default() }).collect(),
            static_only: row.is_static_only(),
        };
        Ok(Row::new(&self.heading, wire)?)
    }

    /// The marker of a row. Without write times an import inserts every row, so one that has no marker gets that of its
    /// longest-lived value.
    fn marker(&self, row: &Row) -> Result<Option<CellMetadata>> {
        let marker = row.marker()?;
        if marker.is_some() || self.has_write_times {
            return Ok(marker);
        }

        let mut cells = Vec::new();
        for column in self.cells.iter().filter(|column| column.kind == ColumnKind::Regular) {
            cells.extend(cells_of(row, column)?);
        }
        Ok(cells.into_iter().max_by_key(|cell| cell.expires_at_s.unwrap_or(i64::MAX)))
    }
}

/// The metadata of a column's value, or of each of its elements.
fn cells_of(row: &Row, column: &Column) -> Result<Vec<CellMetadata>> {
    Ok(match column.ty.is_complex() {
        true => row.elements(&column.name)?.iter().map(|element| element.cell).collect(),
        false => Vec::from_iter(row.metadata(&column.name)?),
    })
}

fn numbers() -> Type {
    Type::List { element: Arc::new(Type::BigInt), frozen: true }
}

fn of_cell(cell: Option<CellMetadata>) -> [Option<v1::Value>; 2] {
    let times = [cell.map(|cell| cell.timestamp_us), cell.and_then(|cell| cell.expires_at_s)];
    times.map(|time| time.map(|time| value::raw(time.to_be_bytes().to_vec().into())))
}

fn of_elements(cells: &[CellMetadata]) -> Result<[Option<v1::Value>; 2]> {
    let list = |time: fn(&CellMetadata) -> Option<i64>| -> Result<_> {
        if cells.iter().all(|cell| time(cell).is_none()) {
            return Ok(None);
        }
        let times = cells.iter().map(|cell| Value::Integer(time(cell).unwrap_or(0))).collect();
        Ok(Some(value::raw(Value::List(times).encode(&numbers())?)))
    };
    Ok([list(|cell| Some(cell.timestamp_us))?, list(|cell| cell.expires_at_s)?])
}
