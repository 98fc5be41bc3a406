//! The result of a conditional write: the column `[applied]` and, if it is false, the values that were found.

use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;
use trefoil_cluster::coordinator::ResultRow;
use trefoil_cluster::requests::{ResultPage, SerialResult, TableView};
use trefoil_model::{Column, ColumnId, ColumnKind, Type};

use super::insert::is_key;
use super::modification::Modification;
use crate::conditional::{self, Guard};
use crate::execution::{ColumnSpec, Rows};
use crate::{Result, select};

/// Builds the rows that answer a conditional write, as Cassandra does.
#[derive(Debug)]
pub struct AppliedResult {
    table: TableView,
    guards: Vec<Guard>,
    /// The columns that conditions compare, in their order.
    compared: Vec<ColumnId>,
    /// Whether a guard is IF EXISTS or IF NOT EXISTS. The result then has all columns.
    tests_existence: bool,
    /// Whether a statement with a condition changes a static column. If not, the static columns that are not compared
    /// are shown as null.
    changes_static_row: bool,
    /// The result of a batch starts with the primary key.
    is_batch: bool,
}

impl AppliedResult {
    pub(super) fn new<'a>(
        table: TableView,
        statements: impl Iterator<Item = &'a Modification>,
        guards: Vec<Guard>,
        is_batch: bool,
    ) -> AppliedResult {
        let mut compared = Vec::new();
        let mut tests_existence = false;
        let mut changes_static_row = false;
        for statement in statements {
            let Some(clause) = statement.if_clause() else { continue };
            changes_static_row |= statement.changes_static_row();
            match clause.columns() {
                Some(columns) => compared.extend(columns),
                None => tests_existence = true,
            }
        }

        AppliedResult { table, guards, compared, tests_existence, changes_static_row, is_batch }
    }

    /// The rows for the outcome of the write.
    pub fn rows(&self, result: &SerialResult) -> Result<Rows> {
        let is_applied = result.written.is_some();
        let found = if is_applied { Vec::new() } else { self.found(&result.page)? };
        let columns = if found.is_empty() { Vec::new() } else { self.columns() };

        let applied = Some(Bytes::from_static(if is_applied { &[1] } else { &[0] }));
        let mut values = Vec::from_iter(found.is_empty().then(|| applied.clone()));
        for row in &found {
            values.push(applied.clone());
            self.add_values(row, &columns, result.page.now_s, &mut values)?;
        }

        let (keyspace, table): (Arc<str>, Arc<str>) =
            (self.table.keyspace.name.as_str().into(), self.table.table.name.as_str().into());
        let spec =
            |name: &str, ty| ColumnSpec { keyspace: keyspace.clone(), table: table.clone(), name: name.into(), ty };
        let specs = columns.iter().map(|column| spec(&column.name, column.ty.clone()));
        let specs: Arc<[ColumnSpec]> = std::iter::once(spec("[applied]", Type::Boolean)).chain(specs).collect();
        select::pad(&specs, &mut values)?;
        Ok(Rows::new(specs, values))
    }

    /// The guarded rows that exist. If there are none, the static row stands in for them.
    fn found(&self, page: &ResultPage) -> Result<Vec<ResultRow>> {
        let guarded: HashSet<&Vec<Bytes>> = self.guards.iter().filter_map(|guard| guard.row.as_ref()).collect();
        let types = self.table.table.clustering_types();
        let mut found = Vec::new();
        for row in &page.rows {
            let Some(key) = &row.clustering else { continue };
            if (guarded.is_empty() && found.is_empty()) || guarded.contains(&key.decode(&types)?) {
                found.push(row.clone());
            }
        }

        let Some(first) = page.rows.first().filter(|_| found.is_empty()) else { return Ok(found) };
        for column in self.table.table.columns.iter().filter(|column| self.shows_static(column)) {
            if conditional::value(first.static_row.as_deref(), column, page.now_s)?.is_some() {
                return Ok(vec![ResultRow { clustering: None, row: Default::default(), ..first.clone() }]);
            }
        }
        Ok(found)
    }

    fn shows_static(&self, column: &Column) -> bool {
        column.kind == ColumnKind::Static && (self.changes_static_row || self.compared.contains(&column.id))
    }

    fn columns(&self) -> Vec<&Column> {
        let table = &*self.table.table;
        if self.tests_existence {
            return select::wildcard_columns(table);
        }

        let key = table.columns.iter().filter(|column| self.is_batch && is_key(column));
        let mut seen = HashSet::new();
        key.chain(self.compared.iter().filter(|id| seen.insert(**id)).filter_map(|id| table.column_by_id(*id)))
            .collect()
    }

    fn add_values(&self, row: &ResultRow, columns: &[&Column], now_s: i64, out: &mut Vec<Option<Bytes>>) -> Result<()> {
        let table = &*self.table.table;
        let mut key = row.partition.decode(table.partition_types())?;
        if let Some(clustering) = &row.clustering {
            key.extend(clustering.decode(&table.clustering_types())?);
        }

        // Key columns are either all absent, or come first and in their order.
        for (index, column) in columns.iter().enumerate() {
            out.push(match column.kind {
                ColumnKind::PartitionKey | ColumnKind::Clustering(_) => key.get(index).cloned(),
                ColumnKind::Static if !self.shows_static(column) => None,
                ColumnKind::Static => conditional::value(row.static_row.as_deref(), column, now_s)?,
                ColumnKind::Regular => conditional::value(Some(&row.row), column, now_s)?,
            });
        }
        Ok(())
    }
}
