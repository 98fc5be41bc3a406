//! Turns a statement with an IF clause, or a batch that has one, into a program for the partition's leader.

use std::collections::{BTreeMap, HashMap};
use std::mem::discriminant;
use std::sync::Arc;

use bytes::Bytes;
use trefoil_cluster::requests::changes::{CellOp, Change, ChangeOp, RowWrite};
use trefoil_cluster::requests::{SerialRequest, TableView, WriteBody};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::value::assembled;
use trefoil_model::{PartitionKey, Table};

use super::applied::AppliedResult;
use super::bound::{Bound, Scope};
use super::execution::Step;
use super::lists::ListEdit;
use super::modification::Modification;
use super::operation::{Edit, Effect};
use super::writes::{Collector, refusal};
use crate::conditional::{self, Guard, ListChange, Program, Sum};
use crate::execution::{BoundValue, Options};
use crate::term::Context;
use crate::{Error, Result, WriteType};

/// Checks the rules that do not depend on values. At least one of the statements has an IF clause.
pub(super) fn check_batch<'a>(statements: impl Iterator<Item = &'a Modification>) -> Result<()> {
    let mut table = None;
    for statement in statements {
        if *table.get_or_insert(statement.table().id) != statement.table().id {
            return Err(Error::invalid("Batch with conditions cannot span multiple tables; change only one table"));
        }
        if statement.lists_keys() {
            return Err(Error::invalid("a batch with conditions cannot name rows by IN; use a statement for each row"));
        }
    }
    Ok(())
}

/// Starts statements, each with its values. At least one has an IF clause, and all are on one table.
pub(super) fn start(
    statements: &[(&Modification, &[BoundValue])],
    is_batch: bool,
    state: &Arc<ClusterState>,
    options: &Options,
) -> Result<Step> {
    let wrong_level = || Error::invalid("the serial consistency level of a condition must be SERIAL or LOCAL_SERIAL");
    let serial = options.serial_write.ok_or_else(wrong_level)?;

    let meter = &options.meter();
    let mut collector = Collector::new(WriteType::Cas, None, options, &[]);
    let mut program = Program::default();
    let mut prepends = Vec::new();
    let mut partition: Option<(TableView, PartitionKey)> = None;

    for (statement, values) in statements {
        let context = Context { values, now_us: options.now_us, meter };
        let Some(mut bound) = statement.bind(state, &context)? else { continue };
        match &bound.keys[..] {
            [key] if partition.as_ref().is_none_or(|(_, first)| first == key) => {
                partition.get_or_insert_with(|| (bound.table.clone(), key.clone()));
            }
            _ => {
                let message = "Batch with conditions cannot span multiple partitions; change only one partition";
                return Err(Error::invalid(message));
            }
        }

        if let Some(clause) = statement.if_clause() {
            program.guards.extend(clause.guards(guarded_row(&bound), &context)?);
        }

        // As in Cassandra, the proposal's timestamp replaces that of a statement without a condition.
        bound.timestamp = None;
        defer(&mut bound, &mut program, &mut prepends)?;
        bound.collect(&mut collector)?;
    }

    check_guards(&program.guards)?;
    if let Some(WriteBody::Changes(changes)) = collector.finish()?.requests.pop().map(|request| request.body) {
        program.changes.extend(changes);
    }
    // The elements of one write are placed in order, and a later prepend must come first.
    program.changes.extend(prepends.into_iter().rev());

    let (table, key) = partition.ok_or_else(|| Error::server("a conditional write names no partition"))?;
    let read = program.read(&table, key, options.level, options.deadline, options.observed, options.guards);
    let request = SerialRequest { read: read.map_err(refusal)?, serial, program: Some(program.encode()) };
    let statements = statements.iter().map(|(statement, _)| *statement);
    Ok(Step::Conditional(request, Box::new(AppliedResult::new(table, statements, program.guards, is_batch))))
}

/// The row that the statement's IF clause is about; `None` is the static row.
fn guarded_row(bound: &Bound) -> Option<Vec<Bytes>> {
    let row = match &bound.scope {
        Scope::Edit(edits) => edits.rows.first(),
        Scope::DeleteRows(rows) => rows.first(),
        Scope::DeleteRanges(_) | Scope::DeletePartition => None,
    };
    Some(row.cloned().unwrap_or_default()).filter(|row| row.len() == bound.table.table.clustering().count())
}

/// A row is tested in only one way: IF EXISTS, IF NOT EXISTS, or by its columns.
fn check_guards(guards: &[Guard]) -> Result<()> {
    let mut kinds = HashMap::new();
    for Guard { row, test } in guards.iter().filter(|_| guards.len() > 1) {
        if *kinds.entry(row).or_insert(discriminant(test)) != discriminant(test) {
            return Err(Error::invalid("a row can have only one of IF EXISTS, IF NOT EXISTS and column conditions"));
        }
    }
    Ok(())
}

/// Leaves lists and sums to the leader: it has the present values, and the timestamp that orders new elements.
fn defer(bound: &mut Bound, program: &mut Program, prepends: &mut Vec<Change>) -> Result<()> {
    let Scope::Edit(edits) = &mut bound.scope else { return Ok(()) };
    let [row] = &edits.rows[..] else {
        return Err(Error::server("a statement of a conditional write names several rows"));
    };

    let (table, ttl_s): (&Table, _) = (&bound.table.table, bound.ttl_s);
    let list = |column| (column, ListChange { row: row.clone(), column, ttl_s, edits: Vec::new() });
    let mut read: BTreeMap<_, _> = edits.reading().map(|edit| list(edit.column)).collect();

    for Edit { column, is_static, effect } in std::mem::take(&mut edits.edits) {
        let edit = match effect {
            Effect::List(edit) => edit,
            Effect::Sum(operand) => {
                program.sums.push(Sum { row: row.clone(), column, ttl_s, operand });
                continue;
            }
            effect => {
                edits.edits.push(Edit { column, is_static, effect });
                continue;
            }
        };

        let ty = &table.column_by_id(column).ok_or_else(|| Error::invalid("a column of the write was dropped"))?.ty;
        let list = |values: Vec<Bytes>| assembled(ty, values.into_iter().map(Some).collect());
        // Each is a change of its own, so that new elements keep their order.
        let change = |op| Change {
            timestamp: None,
            ttl_s,
            op: ChangeOp::Update(RowWrite { clustering: row.clone(), cells: vec![(column, op)] }),
        };

        match (edit, read.get_mut(&column)) {
            (ListEdit::Replace(values), _) => program.changes.push(change(CellOp::Set(Some(list(values)?)))),
            (ListEdit::Delete, _) => program.changes.push(change(CellOp::Set(None))),
            (ListEdit::Append(values), None) => program.changes.push(change(CellOp::Append(list(values)?))),
            (ListEdit::Prepend(values), None) => prepends.push(change(CellOp::Prepend(list(values)?))),
            (edit, Some(read)) => read.edits.extend(deferred(edit)),
            (_, None) => return Err(Error::server("a list edit by index or value has no read")),
        }
    }

    program.lists.extend(read.into_values());
    Ok(())
}

/// The leader's form of an edit; `None` for one of the whole list.
fn deferred(edit: ListEdit) -> Option<conditional::ListEdit> {
    Some(match edit {
        ListEdit::Replace(_) | ListEdit::Delete => return None,
        ListEdit::Append(values) => conditional::ListEdit::Append(values),
        ListEdit::Prepend(values) => conditional::ListEdit::Prepend(values),
        ListEdit::Remove(values) => conditional::ListEdit::Remove(values.into_iter().collect()),
        ListEdit::SetAt(index, BoundValue::Unset) => conditional::ListEdit::CheckIndex(index),
        ListEdit::SetAt(index, value) => conditional::ListEdit::SetAt(index, value.into_option()),
    })
}
