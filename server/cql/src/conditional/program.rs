//! The guards and changes of one conditional write, and the read that they need.

use bytes::Bytes;
use trefoil_cluster::coordinator::{Consistency, ReadGuards};
use trefoil_cluster::requests::changes::{Change, ChangeOp};
use trefoil_cluster::requests::{ReadRequest, ReadTarget, TableView};
use trefoil_model::{
    ClusteringKey, Column, ColumnId, ColumnKind, Direction, Instant, Invalid, PartitionKey, Slice, Stamp, Table,
    Target, Type,
};

use super::condition::Condition;
use crate::values::needs_stored_keys;

/// The most bytes that the rows read by one conditional write may take.
pub const READ_BYTES_MAX: u32 = 8 << 20;

/// A conditional write to one partition. It is applied if all guards hold.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Program {
    /// At least one. Several may name the same row.
    pub guards: Vec<Guard>,
    /// The changes to write. No change has a timestamp. May be empty.
    pub changes: Vec<Change>,
    /// Changes that depend on the present elements of a list.
    pub lists: Vec<ListChange>,
    /// Changes that depend on the present value of a number or a string.
    pub sums: Vec<Sum>,
}

/// A requirement on one row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Guard {
    /// The full clustering key, which is empty in a table without clustering columns. `None` is the static row.
    pub row: Option<Vec<Bytes>>,
    /// The requirement.
    pub test: GuardTest,
}

/// The requirement of a guard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GuardTest {
    /// The row is visible. The static row is visible if a static column has a value.
    Exists,
    /// The row is not visible.
    NotExists,
    /// All conditions hold. The columns of a missing row are null. Static columns may be named for any row.
    Columns(Vec<Condition>),
}

/// Edits of a list that is not frozen. Each sees the result of the one before.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListChange {
    /// The clustering key; ignored for a static column.
    pub row: Vec<Bytes>,
    /// The list.
    pub column: ColumnId,
    /// The TTL of the elements that are set, as in [`Change::ttl_s`].
    pub ttl_s: Option<u32>,
    /// The edits.
    pub edits: Vec<ListEdit>,
}

/// An edit of a list. An index out of bounds makes the write invalid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ListEdit {
    /// Removes every element that has one of these values.
    Remove(Vec<Bytes>),
    /// Sets the element at an index, or deletes it.
    SetAt(i32, Option<Bytes>),
    /// Only checks the index.
    CheckIndex(i32),
    /// Adds elements at the end. Needed only if another edit must see them.
    Append(Vec<Bytes>),
    /// Adds elements at the front.
    Prepend(Vec<Bytes>),
}

/// Adds to a number, or appends to a string. A null column stays null.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sum {
    /// The clustering key; ignored for a static column.
    pub row: Vec<Bytes>,
    /// The column.
    pub column: ColumnId,
    /// The TTL of the result, as in [`Change::ttl_s`].
    pub ttl_s: Option<u32>,
    /// A value of the column's type.
    pub operand: Bytes,
}

impl Program {
    /// Checks the program against the table, and returns the read on which [`super::decide`] evaluates it. `level` is
    /// the level of the commit.
    ///
    /// The page has the visible rows among those that the program names. If it names only the static row, the page has
    /// the partition's first row.
    pub fn read(
        &self,
        table: &TableView,
        key: PartitionKey,
        level: Consistency,
        deadline: Instant,
        observed: Stamp,
        guards: ReadGuards,
    ) -> Result<ReadRequest, Invalid> {
        self.check(&table.table)?;

        let is_regular = |id| table.table.column_by_id(id).is_some_and(|column| column.kind == ColumnKind::Regular);
        let guarded = self.guards.iter().filter_map(|guard| guard.row.as_ref());
        let lists = self.lists.iter().filter(|list| is_regular(list.column)).map(|list| &list.row);
        let sums = self.sums.iter().filter(|sum| is_regular(sum.column)).map(|sum| &sum.row);
        let keyed = rows_with_needed_keys(&table.table, &self.changes, ColumnKind::Regular);

        let rows = guarded.chain(lists).chain(sums).chain(keyed);
        let mut slices =
            rows.map(|row| Ok(Slice::one(&row_key(&table.table, row)?))).collect::<Result<Vec<_>, Invalid>>()?;
        slices.sort_by(|a, b| a.start.cmp(&b.start));
        slices.dedup();

        let limit = slices.is_empty().then_some(1);
        if slices.is_empty() {
            slices.push(Slice::all());
        }

        Ok(ReadRequest {
            table: table.clone(),
            targets: vec![ReadTarget { target: Target::Partition(key), slices }],
            direction: Direction::Forward,
            limit,
            per_partition_limit: None,
            page_rows: u32::MAX,
            page_bytes: READ_BYTES_MAX,
            paging: None,
            guards,
            level,
            deadline,
            observed,
        })
    }

    pub(super) fn check(&self, table: &Table) -> Result<(), Invalid> {
        if table.columns.iter().any(|column| column.ty == Type::Counter) {
            return Err(Invalid::new("a table of counters takes no conditional writes"));
        }
        if self.guards.is_empty() {
            return Err(Invalid::new("a conditional write needs at least one condition"));
        }
        if let Some(change) = self.changes.iter().position(|change| change.timestamp.is_some()) {
            let reason = "a conditional write cannot have a timestamp; the server assigns it";
            return Err(Invalid { change: Some(change), ..Invalid::new(reason) });
        }

        for Guard { row, test } in &self.guards {
            if row.is_none() && !table.columns.iter().any(|column| column.kind == ColumnKind::Static) {
                return Err(Invalid::new("a condition names the static row, but the table has no static column"));
            }
            let GuardTest::Columns(conditions) = test else { continue };
            if conditions.is_empty() {
                return Err(Invalid::new("a list of column conditions is empty"));
            }

            for condition in conditions {
                let column = column(table, condition.column)?;
                if row.is_none() && column.kind == ColumnKind::Regular {
                    let reason = "is not static, so its condition needs a clustering key";
                    return Err(Invalid::new(reason).column(&column.name));
                }
                condition.check(column)?;
            }
        }

        for list in &self.lists {
            let column = column(table, list.column)?;
            if !matches!(column.ty, Type::List { frozen: false, .. }) {
                return Err(Invalid::new("edits by index or value need a list that is not frozen").column(&column.name));
            }
        }
        Ok(())
    }
}

pub(super) fn column(table: &Table, id: ColumnId) -> Result<&Column, Invalid> {
    table.column_by_id(id).ok_or_else(|| Invalid::new(format!("there is no column with id {}", id.0)))
}

pub(super) fn row_key(table: &Table, values: &[Bytes]) -> Result<ClusteringKey, Invalid> {
    let types = table.clustering_types();
    if values.len() != types.len() {
        return Err(Invalid::wrong_count("clustering key", values.len(), table.clustering().map(|(column, _)| column)));
    }
    Ok(ClusteringKey::encode(values, &types)?)
}

/// The rows of the changes that depend on the stored keys of a column of this kind.
pub fn rows_with_needed_keys<'a>(
    table: &'a Table,
    changes: &'a [Change],
    kind: ColumnKind,
) -> impl Iterator<Item = &'a Vec<Bytes>> {
    changes.iter().filter_map(move |change| {
        let (ChangeOp::Insert(write) | ChangeOp::Update(write)) = &change.op else { return None };
        let mut ops = write.cells.iter().filter_map(|(id, op)| Some((table.column_by_id(*id)?, op)));
        ops.any(|(column, op)| column.kind == kind && needs_stored_keys(&column.ty, op)).then_some(&write.clustering)
    })
}
