//! Evaluates a program on the rows that its Paxos round has read.

use std::collections::BTreeMap;

use bytes::Bytes;
use trefoil_cluster::requests::changes::{CellOp, Change, ChangeOp, RowWrite};
use trefoil_cluster::requests::{ResultPage, TableView};
use trefoil_model::value::validate;
use trefoil_model::{Column, ColumnId, ColumnKind, Invalid, Row, Table, collection};

use super::edited_list::EditedList;
use super::program::{Guard, GuardTest, ListChange, Program, Sum, column, row_key};
use crate::functions::addition;
use crate::values::{needs_stored_keys, with_stored_keys};

/// The most memory that the element edits and sums of one program may pass over. Each passes over its whole column.
const WORK_BYTES_MAX: usize = 64 << 20;

/// The changes of the encoded `program` if its guards hold on `page`, the complete result of [`Program::read`].
pub fn decide(table: &TableView, program: &Bytes, page: &ResultPage) -> Result<Option<Vec<Change>>, Invalid> {
    let program = Program::decode(program)?;
    program.check(&table.table)?;

    let partition = Partition { table: &table.table, page };
    for guard in &program.guards {
        if !partition.meets(guard)? {
            return Ok(None);
        }
    }

    let mut changes = program.changes;
    let mut budget = Budget(0);
    for change in &mut changes {
        partition.use_stored_keys(change, &mut budget)?;
    }
    for list in &program.lists {
        let ops = partition.edit(list, &mut budget)?.into_iter();
        changes.extend(ops.map(|op| update(&list.row, list.column, list.ttl_s, op)));
    }
    changes.extend(partition.add_all(&program.sums, &mut budget)?);
    Ok(Some(changes))
}

/// Directs the changes to the elements that their keys name, as far as `page` has their rows.
pub fn use_stored_keys(table: &Table, changes: &mut [Change], page: &ResultPage) -> Result<(), Invalid> {
    let partition = Partition { table, page };
    let mut budget = Budget(0);
    changes.iter_mut().try_for_each(|change| partition.use_stored_keys(change, &mut budget))
}

struct Partition<'a> {
    table: &'a Table,
    page: &'a ResultPage,
}

impl Partition<'_> {
    fn static_row(&self) -> Option<&Row> {
        self.page.rows.first()?.static_row.as_deref().filter(|row| row.is_visible_at(self.page.now_s))
    }

    fn row(&self, clustering: &[Bytes]) -> Result<Option<&Row>, Invalid> {
        let key = row_key(self.table, clustering)?;
        let rows = &self.page.rows;
        let found = rows.binary_search_by(|row| row.clustering.as_ref().cmp(&Some(&key)));
        Ok(found.ok().map(|index| &rows[index].row))
    }

    fn meets(&self, guard: &Guard) -> Result<bool, Invalid> {
        let row = match &guard.row {
            Some(clustering) => self.row(clustering)?,
            None => self.static_row(),
        };
        let conditions = match &guard.test {
            GuardTest::Exists => return Ok(row.is_some()),
            GuardTest::NotExists => return Ok(row.is_none()),
            GuardTest::Columns(conditions) => conditions,
        };

        for condition in conditions {
            let column = column(self.table, condition.column)?;
            let row = if column.kind == ColumnKind::Static { self.static_row() } else { row };
            if !condition.holds(column, value(row, column, self.page.now_s)?)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The row that holds `column`: the static row, or that with this clustering key.
    fn row_of(&self, column: &Column, clustering: &[Bytes]) -> Result<Option<&Row>, Invalid> {
        if column.kind == ColumnKind::Static { Ok(self.static_row()) } else { self.row(clustering) }
    }

    fn use_stored_keys(&self, change: &mut Change, budget: &mut Budget) -> Result<(), Invalid> {
        let (ChangeOp::Insert(write) | ChangeOp::Update(write)) = &mut change.op else { return Ok(()) };
        for (id, op) in &mut write.cells {
            if let Some(column) = self.table.column_by_id(*id).filter(|column| needs_stored_keys(&column.ty, op))
                && let Some(stored) = self.row_of(column, &write.clustering)?.and_then(|row| row.complex(*id))
            {
                budget.spend(stored.cells.len() * size_of::<Bytes>())?;
                if let Some(changed) = with_stored_keys(&column.ty, op, stored, self.page.now_s)? {
                    *op = changed;
                }
            }
        }
        Ok(())
    }

    fn edit(&self, list: &ListChange, budget: &mut Budget) -> Result<Vec<CellOp>, Invalid> {
        let column = column(self.table, list.column)?;
        let stored = self.row_of(column, &list.row)?.and_then(|row| row.complex(column.id));
        let mut edited = EditedList::new(stored, self.page.now_s);
        for edit in &list.edits {
            budget.spend(edited.len() * size_of::<Bytes>())?;
            edited.apply(edit).map_err(|invalid| invalid.column(&column.name))?;
        }
        edited.finish(&column.ty)
    }

    /// One change for each cell, with all its sums. Separate changes would share a timestamp, so only one would count.
    fn add_all(&self, sums: &[Sum], budget: &mut Budget) -> Result<Vec<Change>, Invalid> {
        let mut totals = BTreeMap::<_, (&Sum, Bytes)>::new();
        for sum in sums {
            let column = column(self.table, sum.column)?;
            let row = (column.kind != ColumnKind::Static).then(|| row_key(self.table, &sum.row)).transpose()?;
            let cell = (row, column.id);
            let found = match totals.remove(&cell) {
                Some((_, total)) => Some(total),
                None => value(self.row_of(column, &sum.row)?, column, self.page.now_s)?,
            };

            budget.spend(found.as_ref().map_or(0, Bytes::len))?;
            totals.extend(add(column, found, &sum.operand)?.map(|total| (cell, (sum, total))));
        }

        let set = |(sum, total): (&Sum, Bytes)| update(&sum.row, sum.column, sum.ttl_s, CellOp::Set(Some(total)));
        Ok(totals.into_values().map(set).collect())
    }
}

fn add(column: &Column, found: Option<Bytes>, operand: &Bytes) -> Result<Option<Bytes>, Invalid> {
    let refusal = |reason: String| Invalid::new(reason).column(&column.name);
    let addition = addition(&column.ty).ok_or_else(|| refusal(format!("+ is not defined for {}", column.ty)))?;
    validate(&column.ty, operand)?;
    addition.call(&[found, Some(operand.clone())], 0).map_err(|error| refusal(error.message))
}

/// The bytes that a program has passed over.
struct Budget(usize);

impl Budget {
    fn spend(&mut self, bytes: usize) -> Result<(), Invalid> {
        self.0 += bytes;
        if self.0 > WORK_BYTES_MAX {
            let limit = WORK_BYTES_MAX >> 20;
            return Err(Invalid::new(format!(
                "the list edits and sums pass over more than {limit} MiB; split the write"
            )));
        }
        Ok(())
    }
}

fn update(row: &[Bytes], column: ColumnId, ttl_s: Option<u32>, op: CellOp) -> Change {
    Change {
        timestamp: None,
        ttl_s,
        op: ChangeOp::Update(RowWrite { clustering: row.to_vec(), cells: vec![(column, op)] }),
    }
}

/// The value of a static or regular column in its row.
pub(crate) fn value(row: Option<&Row>, column: &Column, now_s: i64) -> trefoil_model::Result<Option<Bytes>> {
    let Some(row) = row else { return Ok(None) };
    match (row.cell(column.id), row.complex(column.id)) {
        (Some(cell), _) => Ok(cell.bytes_at(now_s)),
        (None, Some(complex)) => collection::put_together(&column.ty, complex, now_s),
        (None, None) => Ok(None),
    }
}
