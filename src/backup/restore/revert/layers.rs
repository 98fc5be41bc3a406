//! Decodes and merges a partition's records for one range of rows at a time. A decoded row takes about forty times its
//! encoded size, so the ranges keep the memory within a budget whatever the partition's size.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use trefoil_model::codec::{CheckedRecord, EncodedRow};
use trefoil_model::{
    ClusteringKey, Deletion, LiveColumns, Mutation, MutationBuilder, PartitionKey, RangeDeletion, Ranges, Result, Row,
    TableId,
};

use super::cells::Version;
use super::scope::Scope;
use super::times::RowKey;

/// The approximate memory of a row or a range in all layers together, in bytes, without its cells.
const ROW_BYTES: usize = 1 << 10;

/// The approximate memory, in bytes, for each encoded byte of small cells.
const EXPANSION: usize = 16;

/// The writes to a layer are merged after this many, so that a row with many versions stays small.
const UNMERGED_MAX: usize = if cfg!(test) { 3 } else { 1 << 12 };

/// The rows of a scope from `start` (inclusive) to `end` (exclusive). The static row is in the first section.
pub(super) struct Section<'a> {
    scope: Option<&'a Scope>,
    start: Option<Bytes>,
    pub(super) end: Option<Bytes>,
}

impl<'a> Section<'a> {
    /// All rows of `scope`, or of the partition.
    pub(super) fn whole(scope: Option<&'a Scope>) -> Section<'a> {
        Section { scope, start: None, end: None }
    }

    /// The longest section whose rows take at most `bytes_max` when they are decoded. It has at least one row, if any
    /// is left.
    pub(super) fn within(
        scope: &'a Scope,
        start: Option<Bytes>,
        records: &[&CheckedRecord],
        bytes_max: usize,
    ) -> Result<Section<'a>> {
        let mut section = Section { scope: Some(scope), start, end: None };
        let mut sizes: BTreeMap<Bytes, usize> = BTreeMap::new();
        let mut total = 0;
        let mut add = |section: &mut Section<'_>, key: Bytes, bytes: usize| {
            *sizes.entry(key).or_default() += bytes;
            total += bytes;
            while total > bytes_max
                && sizes.len() > 1
                && let Some((last, bytes)) = sizes.pop_last()
            {
                total -= bytes;
                section.end = Some(last);
            }
        };

        for record in records {
            let mutation = record.mutation()?;
            for range in mutation.ranges()? {
                if section.spans(range.start.bytes()) && scope.meets(&range) {
                    add(&mut section, range.start.bytes().clone(), ROW_BYTES);
                }
            }
            for row in mutation.rows {
                let (key, row) = row?;
                if section.has_row(key) {
                    add(&mut section, record.bytes().slice_ref(key), ROW_BYTES + EXPANSION * row.len());
                }
            }
        }
        Ok(section)
    }

    fn spans(&self, key: &[u8]) -> bool {
        self.start.as_deref().is_none_or(|start| start <= key) && self.end.as_deref().is_none_or(|end| key < end)
    }

    fn has_row(&self, key: &[u8]) -> bool {
        self.spans(key) && self.scope.is_none_or(|scope| scope.has_row(key))
    }

    fn meets(&self, range: &RangeDeletion) -> bool {
        self.start.as_ref().is_none_or(|start| start < range.end.bytes())
            && self.end.as_ref().is_none_or(|end| range.start.bytes() < end)
            && self.scope.is_none_or(|scope| scope.meets(range))
    }

    /// Decodes the part of a record of the partition `key` that concerns these rows, without dropped columns.
    pub(super) fn decode(&self, key: &PartitionKey, record: &CheckedRecord, columns: &LiveColumns) -> Result<Mutation> {
        let decode = |bytes: &[u8]| -> Result<Option<Row>> {
            let mut row = EncodedRow::trusted(record.bytes().slice_ref(bytes)).decode()?;
            row.retain_columns(columns);
            Ok(Some(row).filter(|row| !row.is_empty()))
        };

        let view = record.mutation()?;
        let mut mutation = Mutation::new(view.table, key.clone());
        let has_static = self.start.is_none() && self.scope.is_none_or(|scope| scope.has_static);
        mutation.deletion = view.deletion;
        mutation.static_row = view.static_row.filter(|_| has_static).map(decode).transpose()?.flatten();
        mutation.ranges = view.ranges()?.into_iter().filter(|range| self.meets(range)).collect();

        for row in view.rows {
            let (key, row) = row?;
            if self.has_row(key)
                && let Some(row) = decode(row)?
            {
                mutation.rows.push((ClusteringKey::from_bytes(record.bytes().slice_ref(key))?, row));
            }
        }
        Ok(mutation)
    }
}

/// The merges that a revert compares, for one section.
pub(super) struct Layers {
    pub(super) kept: Layer,
    /// The reverted writes, and those of the reverts that are computed again.
    pub(super) removed: Layer,
    pub(super) selected: Layer,
    pub(super) certain: Layer,
    /// The part of `kept` up to the end of the window.
    pub(super) early: Layer,
    /// Where the next section starts.
    pub(super) end: Option<Bytes>,
}

impl Layers {
    /// The rows that any of them has.
    pub(super) fn keys(&self) -> BTreeSet<&RowKey> {
        [&self.kept, &self.removed, &self.selected, &self.certain].into_iter().flat_map(|it| it.rows.keys()).collect()
    }
}

/// The merge of some mutations.
pub(super) struct Layer {
    deletion: Option<Deletion>,
    ranges: Ranges,
    rows: BTreeMap<RowKey, Row>,
}

impl Layer {
    pub(super) fn version(&self, key: &RowKey) -> Version {
        let range = key.as_ref().and_then(|key| self.ranges.in_force_at(key.bytes()));
        Version { row: self.rows.get(key).cloned().unwrap_or_default(), cover: self.deletion.max(range) }
    }
}

pub(super) struct LayerBuilder<'a> {
    table: TableId,
    key: &'a PartitionKey,
    builder: MutationBuilder,
    merged: usize,
    unmerged: usize,
}

impl<'a> LayerBuilder<'a> {
    pub(super) fn new(table: TableId, key: &'a PartitionKey) -> LayerBuilder<'a> {
        LayerBuilder { table, key, builder: MutationBuilder::new(table, key.clone()), merged: 0, unmerged: 0 }
    }

    pub(super) fn add(&mut self, mutation: Mutation) {
        self.unmerged += mutation.rows.len() + usize::from(mutation.static_row.is_some());
        self.builder.add(mutation);

        if self.unmerged > UNMERGED_MAX + self.merged {
            let merged =
                std::mem::replace(&mut self.builder, MutationBuilder::new(self.table, self.key.clone())).finish();
            self.merged = merged.rows.len();
            self.unmerged = 0;
            self.builder.add(merged);
        }
    }

    pub(super) fn finish(self) -> Layer {
        let mutation = self.builder.finish();
        let mut ranges = Ranges::new();
        for range in mutation.ranges {
            ranges.add(range.start, range.end, range.deletion);
        }

        let rows = mutation.rows.into_iter().map(|(key, row)| (Some(key), row));
        Layer {
            deletion: mutation.deletion,
            ranges,
            rows: mutation.static_row.map(|row| (None, row)).into_iter().chain(rows).collect(),
        }
    }
}
