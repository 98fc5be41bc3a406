//! Applies the predicates of a search to merged rows.

use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::codec::row::values::RowValues;
use trefoil_model::{
    ClusteringKey, ColumnId, ColumnKind, Error, LiveColumns, Order, PagePosition, PartitionKey, Result, Row,
    RowPosition, Table, Type, collection,
};
use trefoil_storage::index::Predicate;

use super::narrowing::Narrowing;
use crate::coordinator::ResultRow;

/// The predicates and the columns that a search applies to the rows of a read.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Filter {
    /// Rows that fail any of these need not be returned.
    pub predicates: Vec<Predicate>,
    /// Whether an index supports the first predicate, so that replicas nominate keys by it.
    pub is_indexed: bool,
    /// The static and regular columns that must be returned; `None` for all.
    pub columns: Option<Vec<ColumnId>>,
    /// The rows and elements that replicas may leave out.
    pub narrowing: Narrowing,
}

impl Filter {
    /// The maximum number of predicates of a search. Nothing meters their CPU time, so the caller applies any others
    /// itself.
    pub const PREDICATES_MAX: usize = 8;

    /// The maximum size of the values in one predicate, in bytes.
    pub const VALUE_BYTES_MAX: usize = 64 << 10;

    /// The sorted IDs of `columns`, as a command carries them to replicas.
    pub(super) fn column_ids(&self) -> Option<Vec<u32>> {
        let mut ids: Vec<u32> = self.columns.as_ref()?.iter().map(|id| id.0).collect();
        ids.sort_unstable();
        Some(ids)
    }

    /// The same filter with one more predicate, unless that is too large. In a full filter it replaces the last one.
    pub fn with(&self, predicate: Predicate) -> Filter {
        let mut filter = self.clone();
        if predicate.value_bytes() <= Filter::VALUE_BYTES_MAX {
            filter.predicates.truncate(Filter::PREDICATES_MAX - 1);
            filter.predicates.push(predicate);
        }
        filter
    }
}

/// Predicates that have been checked against their table.
pub(super) struct Matcher {
    pub(super) table: Arc<Table>,
    /// The predicates, each with the index of its column in the table.
    predicates: Vec<(usize, Predicate)>,
    /// The number of leading predicates that test the partition key or a static column.
    per_partition: usize,
    pub(super) live: LiveColumns,
    partition_len: usize,
    clustering: Vec<(Type, Order)>,
    pub(super) now_s: i64,
}

impl Matcher {
    pub(super) fn new(table: Arc<Table>, predicates: &[Predicate], now_s: i64) -> Result<Matcher> {
        let invalid = |reason: &str| Error::invalid("filter", reason);
        if predicates.len() > Filter::PREDICATES_MAX {
            return Err(invalid("it has too many predicates"));
        }

        let check = |predicate: &Predicate| {
            let at = table.columns.iter().position(|column| column.id == predicate.column);
            let at = at.ok_or_else(|| invalid("it tests a column that the table does not have"))?;
            match predicate.value_bytes() <= Filter::VALUE_BYTES_MAX && predicate.fits(&table.columns[at].ty) {
                true => Ok((at, predicate.clone())),
                false => Err(invalid("a value is too large, or does not have the type of its column")),
            }
        };

        let mut predicates = predicates.iter().map(check).collect::<Result<Vec<_>>>()?;
        let tests_rows = |(at, _): &(usize, Predicate)| !is_per_partition(&table.columns[*at].kind);
        predicates.sort_by_key(tests_rows);
        let per_partition = predicates.partition_point(|it| !tests_rows(it));

        let partition_len = table.partition_key().count();
        let clustering = table.clustering_types();
        Ok(Matcher {
            live: LiveColumns::of(&table),
            table,
            predicates,
            per_partition,
            partition_len,
            clustering,
            now_s,
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.predicates.is_empty()
    }

    pub(super) fn accepts(&self, row: &ResultRow) -> Result<bool> {
        self.passes(row, &self.predicates)
    }

    /// Whether a predicate tests a clustering or regular column.
    pub(super) fn tests_rows(&self) -> bool {
        self.predicates.len() > self.per_partition
    }

    /// Applies the predicates on the partition key and on static columns to a key and an encoded static row.
    pub(super) fn accepts_partition(&self, key: &PartitionKey, statics: &mut RowValues<'_>) -> Result<bool> {
        let component = |at| Ok(key.decode(self.table.partition_types())?.into_iter().nth(at));
        self.accepts_encoded(&self.predicates[..self.per_partition], component, statics)
    }

    /// Applies the predicates on clustering and regular columns to an encoded row, whose key lies in `memory`.
    #[inline]
    pub(super) fn accepts_row(&self, memory: &Bytes, key: &[u8], values: &mut RowValues<'_>) -> Result<bool> {
        let component = |at: usize| {
            let components = ClusteringKey::from_bytes(memory.slice_ref(key))?.decode(&self.clustering)?;
            Ok(components.into_iter().nth(at - self.partition_len))
        };
        self.accepts_encoded(&self.predicates[self.per_partition..], component, values)
    }

    #[inline]
    fn accepts_encoded(
        &self,
        predicates: &[(usize, Predicate)],
        component: impl Fn(usize) -> Result<Option<Bytes>>,
        values: &mut RowValues<'_>,
    ) -> Result<bool> {
        for (at, predicate) in predicates {
            let column = &self.table.columns[*at];
            let passes = match column.kind {
                ColumnKind::Static | ColumnKind::Regular => match values.get(column)? {
                    Some(value) => predicate.accepts_value(&column.ty, value, || Bytes::copy_from_slice(value))?,
                    None => false,
                },
                _ => predicate.accepts(&column.ty, component(*at)?.as_ref())?,
            };
            if !passes {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Moves the end of a read to the end of its partition, if `last` shows that no row of it can match.
    pub(super) fn skip(&self, last: Option<&ResultRow>, mut end: PagePosition) -> Result<PagePosition> {
        if let Some(last) = last.filter(|last| last.partition == end.partition)
            && !self.passes(last, &self.predicates[..self.per_partition])?
        {
            end.row = RowPosition::End;
        }
        Ok(end)
    }

    fn passes(&self, row: &ResultRow, predicates: &[(usize, Predicate)]) -> Result<bool> {
        for (at, predicate) in predicates {
            if !predicate.accepts(&self.table.columns[*at].ty, self.value(row, *at)?.as_ref())? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn value(&self, row: &ResultRow, at: usize) -> Result<Option<Bytes>> {
        let column = &self.table.columns[at];
        let among = |cells: &Row| match (cells.cell(column.id), cells.complex(column.id)) {
            (Some(cell), _) => Ok(cell.bytes_at(self.now_s)),
            (None, Some(complex)) => collection::put_together(&column.ty, complex, self.now_s),
            (None, None) => Ok(None),
        };

        match (&column.kind, &row.clustering) {
            (ColumnKind::PartitionKey, _) => {
                Ok(row.partition.decode(self.table.partition_types())?.into_iter().nth(at))
            }
            (ColumnKind::Clustering(_), Some(key)) => {
                Ok(key.decode(&self.clustering)?.into_iter().nth(at - self.partition_len))
            }
            (ColumnKind::Clustering(_), None) => Ok(None),
            (ColumnKind::Static, _) => row.static_row.as_deref().map_or(Ok(None), among),
            (ColumnKind::Regular, _) => among(&row.row),
        }
    }
}

fn is_per_partition(kind: &ColumnKind) -> bool {
    matches!(kind, ColumnKind::PartitionKey | ColumnKind::Static)
}
