//! A statement with its values, and the changes that it makes to each partition.

use std::collections::HashMap;

use bytes::Bytes;
use smallvec::SmallVec;
use trefoil_cluster::requests::TableView;
use trefoil_cluster::requests::changes::{CellOp, Change, ChangeOp, ClusteringRange, RowWrite};
use trefoil_model::{ClusteringKey, ColumnId, PartitionKey, Table, Timestamp, Type};

use super::lists::{List, ListEdit};
use super::operation::{Edit, Effect, NO_ELEMENTS};
use super::writes::Collector;
use crate::values::needs_stored_keys;
use crate::{Error, Result};

/// A statement whose terms are evaluated.
#[derive(Debug)]
pub(super) struct Bound {
    pub(super) table: TableView,
    pub(super) keys: SmallVec<PartitionKey, 1>,
    pub(super) scope: Scope,
    pub(super) timestamp: Option<Timestamp>,
    pub(super) ttl_s: Option<u32>,
    /// The lists that were read for the statement, by partition, row (`None` for the static row) and column.
    pub(super) lists: HashMap<(PartitionKey, Option<ClusteringKey>, ColumnId), List>,
    /// Replacements for edits whose keys name elements with other bytes, by partition, row and index of the edit.
    pub(super) rekeyed: HashMap<(PartitionKey, Option<ClusteringKey>, usize), CellOp>,
}

/// The changes that a statement makes in each of its partitions.
#[derive(Debug)]
pub(super) enum Scope {
    Edit(Edits),
    DeleteRows(Vec<Vec<Bytes>>),
    DeleteRanges(Vec<ClusteringRange>),
    DeletePartition,
}

/// Changes of columns.
#[derive(Debug)]
pub(super) struct Edits {
    /// The clustering keys of the rows. One empty key if only static columns change.
    pub(super) rows: SmallVec<Vec<Bytes>, 1>,
    pub(super) edits: Vec<Edit>,
    /// Whether the row marker is written.
    pub(super) is_insert: bool,
}

/// An edit of elements whose keys have decimals.
pub(super) struct KeyedEdit<'a> {
    pub(super) index: usize,
    pub(super) edit: &'a Edit,
    pub(super) ty: &'a Type,
    pub(super) op: &'a CellOp,
}

impl Edits {
    /// The edits that need the present elements of their list.
    pub(super) fn reading(&self) -> impl Iterator<Item = &Edit> {
        self.edits.iter().filter(|edit| matches!(&edit.effect, Effect::List(list) if list.reads_first()))
    }

    /// The edits that need the stored keys of their set or map.
    pub(super) fn keyed<'a>(&'a self, table: &'a Table) -> impl Iterator<Item = KeyedEdit<'a>> {
        self.edits.iter().enumerate().filter_map(|(index, edit)| {
            let Effect::Cell(op) = &edit.effect else { return None };
            if matches!(op, CellOp::Set(_)) {
                return None;
            }
            let ty = &table.column_by_id(edit.column)?.ty;
            needs_stored_keys(ty, op).then_some(KeyedEdit { index, edit, ty, op })
        })
    }
}

impl Bound {
    /// The number of rows or ranges that it changes, plus that of the operations on them.
    pub(super) fn steps(&self) -> usize {
        let per_partition = match &self.scope {
            Scope::Edit(edits) => edits.rows.len().saturating_mul(1 + edits.edits.len()),
            Scope::DeleteRows(rows) => rows.len(),
            Scope::DeleteRanges(ranges) => ranges.len(),
            Scope::DeletePartition => 1,
        };
        self.keys.len().saturating_mul(per_partition)
    }

    pub(super) fn reads_lists(&self) -> bool {
        matches!(&self.scope, Scope::Edit(edits) if edits.reading().next().is_some())
    }

    /// The memory of its keys. Clustering values share their bytes with the request.
    pub(super) fn key_bytes(&self) -> usize {
        let of_row = |row: &Vec<Bytes>| size_of::<Vec<Bytes>>() + size_of_val(&row[..]);
        let rows: usize = match &self.scope {
            Scope::Edit(edits) => edits.rows.iter().map(of_row).sum(),
            Scope::DeleteRows(rows) => rows.iter().map(of_row).sum(),
            Scope::DeleteRanges(ranges) => ranges.iter().map(|range| of_row(&range.from) + of_row(&range.to)).sum(),
            Scope::DeletePartition => 0,
        };
        rows + self.keys.iter().map(|key| key.bytes().len()).sum::<usize>()
    }

    /// Adds its changes to `collector`.
    pub(super) fn collect(&self, collector: &mut Collector) -> Result<()> {
        for key in &self.keys {
            collector.select(&self.table, key);
            match &self.scope {
                Scope::Edit(edits) => {
                    edits.rows.iter().try_for_each(|row| self.edit_row(key, row, edits, collector))?
                }
                Scope::DeleteRows(rows) => {
                    rows.iter().try_for_each(|row| collector.add(self.change(ChangeOp::DeleteRow(row.clone()))))?;
                }
                Scope::DeleteRanges(ranges) => {
                    let mut deletions = ranges.iter().cloned().map(ChangeOp::DeleteRange);
                    deletions.try_for_each(|deletion| collector.add(self.change(deletion)))?;
                }
                Scope::DeletePartition => collector.add(self.change(ChangeOp::DeletePartition))?,
            }
        }
        Ok(())
    }

    fn change(&self, op: ChangeOp) -> Change {
        Change { timestamp: self.timestamp, ttl_s: self.ttl_s, op }
    }

    fn edit_row(&self, key: &PartitionKey, row: &[Bytes], edits: &Edits, collector: &mut Collector) -> Result<()> {
        let mut cells: Vec<(ColumnId, CellOp)> = Vec::with_capacity(edits.edits.len());
        let mut lists = self.lists_of(key, row, edits)?;

        for (index, Edit { column, effect, is_static }) in edits.edits.iter().enumerate() {
            let op = match effect {
                Effect::Increment(amount) => {
                    collector.increment(row, *column, *amount)?;
                    continue;
                }
                Effect::Sum(_) => return Err(Error::server("a sum was not left to the partition's leader")),
                Effect::Cell(op) if self.rekeyed.is_empty() => op.clone(),
                Effect::Cell(op) => {
                    let place = (key.clone(), self.row_key(row, *is_static)?, index);
                    self.rekeyed.get(&place).unwrap_or(op).clone()
                }
                Effect::List(edit) => {
                    self.edit_list(row, *column, edit, lists.get_mut(column), collector)?;
                    match edit {
                        ListEdit::Replace(_) => CellOp::Set(Some(NO_ELEMENTS)),
                        ListEdit::Delete => CellOp::Set(None),
                        _ => continue,
                    }
                }
            };

            // A change writes each column at most once.
            match cells.iter().any(|(written, _)| written == column) {
                true => collector.add(self.update(row, *column, op))?,
                false => cells.push((*column, op)),
            }
        }

        if cells.is_empty() && !edits.is_insert {
            return Ok(());
        }
        let write = RowWrite { clustering: row.to_vec(), cells };
        collector.add(self.change(if edits.is_insert { ChangeOp::Insert(write) } else { ChangeOp::Update(write) }))
    }

    fn update(&self, row: &[Bytes], column: ColumnId, op: CellOp) -> Change {
        self.change(ChangeOp::Update(RowWrite { clustering: row.to_vec(), cells: vec![(column, op)] }))
    }

    /// The clustering key of `row`, or `None` for the static row.
    fn row_key(&self, row: &[Bytes], is_static: bool) -> Result<Option<ClusteringKey>> {
        Ok((!is_static).then(|| ClusteringKey::encode(row, &self.table.table.clustering_types())).transpose()?)
    }

    /// The lists of a row that its edits depend on.
    fn lists_of(&self, key: &PartitionKey, row: &[Bytes], edits: &Edits) -> Result<HashMap<ColumnId, List>> {
        let mut lists = HashMap::new();
        for edit in edits.reading() {
            if lists.contains_key(&edit.column) {
                continue;
            }
            let list = self.lists.get(&(key.clone(), self.row_key(row, edit.is_static)?, edit.column));
            lists.insert(edit.column, list.cloned().unwrap_or_default());
        }
        Ok(lists)
    }

    /// Writes the elements of a list edit. `list` is present if the statement depends on the list's elements.
    fn edit_list(
        &self,
        row: &[Bytes],
        column: ColumnId,
        edit: &ListEdit,
        list: Option<&mut List>,
        collector: &mut Collector,
    ) -> Result<()> {
        let name = self.table.table.column_by_id(column).map_or("", |column| &column.name);
        let writes = edit.writes(name, list.as_deref().unwrap_or(&List::default()), &mut collector.positions)?;
        if let Some(list) = list {
            // Each such edit passes over the whole list, and a statement may have thousands of them.
            collector.charge(list.len() * size_of::<Bytes>())?;
            list.apply(edit, &writes, self.timestamp.unwrap_or(collector.timestamp()));
        }
        for (path, value) in writes {
            collector.add(self.update(row, column, CellOp::SetElement(path, value)))?;
        }
        Ok(())
    }
}
