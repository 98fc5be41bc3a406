//! A materialized view as reads need it: its keys, and the filters of its WHERE clause.

use std::collections::BTreeSet;

use bytes::Bytes;
use trefoil_model::{ClusteringKey, ColumnId, ColumnKind, PartitionKey, Result, Slice, Table, Target, Type, View};
use trefoil_storage::index::{Predicate, RowKey, ViewKeys};

use crate::requests::read::search::streams::is_in;

/// The keys and filters of a materialized view. It is built once for a prepared statement.
#[derive(Debug)]
pub struct ViewSource {
    pub(super) name: String,
    pub(super) keys: ViewKeys,
    /// The predicates of the view, each with the position and the type of its column in the table's key.
    tests: Vec<(usize, Type, Predicate)>,
    slices: Vec<Slice>,
    /// The static and regular columns of the table that reads need; `None` if they need all.
    pub(super) needed: Option<Vec<ColumnId>>,
}

impl ViewSource {
    /// The view has those rows of `table` that are in the ascending `slices`, and whose keys pass all `predicates`.
    pub fn new(table: &Table, view: &View, predicates: Vec<Predicate>, slices: Vec<Slice>) -> ViewSource {
        let test = |predicate: Predicate| {
            let at = table.columns.iter().position(|column| column.id == predicate.column)?;
            Some((at, table.columns[at].ty.clone(), predicate))
        };
        let tests = predicates.into_iter().filter_map(test).collect();
        ViewSource { name: view.name.clone(), keys: ViewKeys::of(table, view), tests, slices, needed: None }
    }

    /// Lets reads leave out the columns of `table` that are neither `used` nor in the view's key.
    #[must_use]
    pub fn selecting(self, table: &Table, used: &[ColumnId]) -> ViewSource {
        let stored = table.columns.iter().filter(|it| matches!(it.kind, ColumnKind::Static | ColumnKind::Regular));
        let is_needed = |id: &ColumnId| used.contains(id) || self.keys.added_column() == Some(*id);
        let (needed, others): (Vec<_>, Vec<_>) = stored.map(|column| column.id).partition(is_needed);
        ViewSource { needed: (!others.is_empty()).then_some(needed), ..self }
    }

    /// A hash of the view's key columns and their order.
    pub fn key_hash(&self) -> u64 {
        self.keys.hash
    }

    /// The values of the view's clustering columns in a row of a page.
    pub fn clustering_values(&self, partition: &PartitionKey, clustering: &ClusteringKey) -> Result<Vec<Bytes>> {
        self.keys.clustering_values(partition, clustering)
    }

    /// The targets that have the rows of `targets`, each once; `None` if they are the same. They differ if the view's
    /// partition key has a decimal from a clustering column of the table, where 12.50 has become 12.5.
    pub fn normal_targets(&self, targets: &[Target]) -> Result<Option<Vec<Target>>> {
        if !self.keys.normalizes_partitions() {
            return Ok(None);
        }

        let mut seen = BTreeSet::new();
        let mut normal = Vec::new();
        for target in targets {
            let Target::Partition(key) = target else { return Ok(None) };
            let key = self.keys.normal_partition(key)?;
            if seen.insert(key.clone()) {
                normal.push(Target::Partition(key));
            }
        }
        Ok(Some(normal))
    }

    /// The table's key for a key of the view; `None` if the filters exclude that row.
    pub(super) fn base_key(&self, own: &RowKey) -> Option<RowKey> {
        let (base, values) = self.keys.base_key(own)?;
        let passes = self.tests.iter().all(|(at, ty, test)| test.accepts(ty, values.get(*at)).unwrap_or(false));
        (passes && !self.slices.is_empty() && is_in(&self.slices, &base.clustering)).then_some(base)
    }
}
