//! Projects the core's merged rows into the rows of a response page.

use bytes::Bytes;
use trefoil_model::collection::put_together;
use trefoil_model::list::compare_list_paths;
use trefoil_model::value::compare;
use trefoil_model::{
    Cell as ModelCell, CellKind, ClusteringKey, ColumnKind, Complex, LivenessKind, PartitionKey, Row as ModelRow,
    Table, Type,
};
use trefoil_proto::convert::schema;
use trefoil_proto::convert::value::Converter;
use trefoil_proto::v1::{Cell, CellElement, Column, Row, Value};

use super::key::Clustering;
use super::read::{Headings, Metadata, ProjectionParts};

/// Builds the rows of one page; in the raw form, of any number of pages.
#[derive(Debug)]
pub struct Projector<'a> {
    table: &'a Table,
    clustering: Clustering<'a>,
    parts: &'a ProjectionParts,
    converter: Converter,
    now_s: i64,
}

impl<'a> Projector<'a> {
    /// Creates a projector for rows of `table` as of `now_s`.
    pub fn new(table: &'a Table, parts: &'a ProjectionParts, now_s: i64) -> Projector<'a> {
        Projector { table, clustering: Clustering::new(table), parts, converter: Converter::new(parts.form), now_s }
    }

    /// The converter of the page's values. A row that exceeds its limit must not be sent.
    pub fn converter(&self) -> &Converter {
        &self.converter
    }

    /// The column headings of a page. Empty if the projection omits them.
    pub fn columns(&self) -> Vec<Column> {
        match self.parts.headings {
            Headings::Omitted => Vec::new(),
            Headings::Included => {
                self.parts.columns.iter().map(|&at| schema::column(&self.table.columns[at])).collect()
            }
        }
    }

    /// The values of a partition key. They are decoded once for all rows of the partition.
    pub fn partition(&self, key: &PartitionKey) -> trefoil_model::Result<Vec<Value>> {
        let components = key.decode(self.table.partition_types())?;
        let columns = self.table.partition_key();
        Ok(components.into_iter().zip(columns).map(|(bytes, column)| self.converter.value(bytes, &column.ty)).collect())
    }

    /// A row with the static columns of its partition.
    pub fn row(
        &self,
        partition: &[Value],
        key: &ClusteringKey,
        row: &ModelRow,
        static_row: Option<&ModelRow>,
    ) -> trefoil_model::Result<Row> {
        let components = self.clustering.decode(key)?;
        let clustering = components
            .into_iter()
            .zip(self.clustering.columns())
            .map(|(bytes, column)| self.converter.value(bytes, &column.ty))
            .collect();
        let cells = self.cells(Some(row), static_row)?;
        Ok(Row { partition: partition.to_vec(), clustering, cells, static_only: false })
    }

    /// A row that holds only the static columns of a partition.
    pub fn static_row(&self, partition: &[Value], static_row: &ModelRow) -> trefoil_model::Result<Row> {
        let cells = self.cells(None, Some(static_row))?;
        Ok(Row { partition: partition.to_vec(), clustering: Vec::new(), cells, static_only: true })
    }

    /// The timestamp and lifetime of a row's marker, as a cell without a value; empty if the row has no live marker.
    pub fn marker(&self, row: &ModelRow) -> Cell {
        let Some(marker) = row.marker.filter(|marker| marker.is_live_at(self.now_s)) else { return Cell::default() };
        let mut answer = Cell { timestamp_us: Some(marker.timestamp.0), ..Cell::default() };
        if let LivenessKind::Expiring { ttl_s, expiry_s } = marker.kind {
            (answer.ttl_s, answer.expires_at_s) = (Some(ttl_s), Some(expiry_s));
        }
        answer
    }

    fn cells(&self, row: Option<&ModelRow>, static_row: Option<&ModelRow>) -> trefoil_model::Result<Vec<Cell>> {
        let mut cells = Vec::with_capacity(self.parts.columns.len());
        for &at in &self.parts.columns {
            let column = &self.table.columns[at];
            let source = if column.kind == ColumnKind::Static { static_row } else { row };
            if let Some(cell) = source.and_then(|row| row.cell(column.id)) {
                cells.push(self.cell(cell, &column.ty));
            } else if let Some(complex) = source.and_then(|row| row.complex(column.id)) {
                cells.push(self.complex(complex, &column.ty)?);
            } else {
                cells.push(Cell::default());
            }
        }
        Ok(cells)
    }

    /// Assembles a multi-cell column into one value.
    fn complex(&self, complex: &Complex, ty: &Type) -> trefoil_model::Result<Cell> {
        let Some(bytes) = put_together(ty, complex, self.now_s)? else { return Ok(Cell::default()) };
        let mut answer = Cell { value: Some(self.converter.value(bytes, ty)), ..Cell::default() };

        if self.parts.metadata != Metadata::Without {
            let live = complex.cells.iter().filter(|(_, cell)| cell.is_live_at(self.now_s));
            answer.timestamp_us = live.map(|(_, cell)| cell.timestamp.0).max();
        }
        if self.parts.metadata == Metadata::WithElements {
            answer.elements = self.elements(complex, ty);
        }
        Ok(answer)
    }

    /// The live elements of a multi-cell column, in the order of its value.
    fn elements(&self, complex: &Complex, ty: &Type) -> Vec<CellElement> {
        let live = complex.cells.iter().filter(|(_, cell)| cell.is_live_at(self.now_s));
        let mut live: Vec<&(Bytes, ModelCell)> = live.collect();
        live.sort_by(|(a, _), (b, _)| match ty {
            Type::List { .. } => compare_list_paths(a, b),
            Type::Map { key: named, .. } | Type::Set { element: named, .. } => compare(named, a, b),
            _ => a.cmp(b),
        });

        let element = |(path, cell): &(Bytes, ModelCell)| {
            let (ttl_s, expires_at_s) = expiry(cell).unzip();
            let path = Some(self.converter.path(path, ty)?);
            Some(CellElement { path, timestamp_us: cell.timestamp.0, ttl_s, expires_at_s })
        };
        live.into_iter().filter_map(element).collect()
    }

    fn cell(&self, cell: &ModelCell, ty: &Type) -> Cell {
        let Some(bytes) = cell.bytes_at(self.now_s) else { return Cell::default() };
        let mut answer = Cell { value: Some(self.converter.value(bytes, ty)), ..Cell::default() };
        if self.parts.metadata != Metadata::Without {
            answer.timestamp_us = Some(cell.timestamp.0);
            (answer.ttl_s, answer.expires_at_s) = expiry(cell).unzip();
        }
        answer
    }
}

/// Time to live and expiry, in seconds, of a cell that has them.
fn expiry(cell: &ModelCell) -> Option<(u32, i64)> {
    match cell.kind {
        CellKind::Expiring { ttl_s, expiry_s, .. } => Some((ttl_s, expiry_s)),
        _ => None,
    }
}
