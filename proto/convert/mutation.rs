//! Writes: protobuf changes become the core's resolved [`Change`]s.

use bytes::Bytes;
use trefoil_cluster::requests::changes::{
    self, CellOp, Change, ChangeOp, ElementOp, RowWrite, element_type, removed_type,
};
use trefoil_model::collection::field_path;
use trefoil_model::{ColumnId, Mutation, PartitionKey, Table, Timestamp, Type};
use trefoil_proto::convert::{Result, value};
use trefoil_proto::v1::cell_write::{Element, Op};
use trefoil_proto::v1::value::Kind;
use trefoil_proto::v1::{self, CellWrite, InvalidDetail, Value};

use super::key;

pub use trefoil_cluster::requests::changes::{TIMESTAMP_AHEAD_MAX_US, WriteContext};

/// The mutation of `key` that makes these changes. Errors name the change by its index.
pub fn mutation(context: &WriteContext<'_>, key: PartitionKey, changes: Vec<v1::Change>) -> Result<Mutation> {
    Ok(changes::build(context, context.stamp.seconds(), key, resolve(changes, context.table)?)?)
}

/// Looks up the columns of these changes and validates their values. Errors name the change by its index.
pub fn resolve(changes: Vec<v1::Change>, table: &Table) -> Result<Vec<Change>> {
    let one = |(index, wire): (usize, v1::Change)| change(wire, table).map_err(|invalid| invalid.op(index));
    changes.into_iter().enumerate().map(one).collect()
}

fn change(change: v1::Change, table: &Table) -> Result<Change> {
    let op = match change.op {
        Some(v1::change::Op::Insert(write)) => ChangeOp::Insert(row_write(write, table)?),
        Some(v1::change::Op::Update(write)) => ChangeOp::Update(row_write(write, table)?),
        Some(v1::change::Op::DeleteRow(row)) => ChangeOp::DeleteRow(key::clustering_prefix(row.clustering, table)?),
        Some(v1::change::Op::DeleteRange(range)) => ChangeOp::DeleteRange(key::clustering_range(range, table)?),
        Some(v1::change::Op::DeletePartition(_)) => ChangeOp::DeletePartition,
        None => return Err(InvalidDetail::new("the change has no operation")),
    };
    Ok(Change { timestamp: change.timestamp_us.map(Timestamp), ttl_s: change.ttl_s, op })
}

fn row_write(write: v1::RowWrite, table: &Table) -> Result<RowWrite> {
    let cell = |CellWrite { column: name, op }: CellWrite| -> Result<(ColumnId, CellOp)> {
        let column = table.column(&name).ok_or_else(|| InvalidDetail::new("there is no such column").column(&name))?;
        changes::check_is_cell(column)?;
        let op = cell_op(op.unwrap_or_else(|| Op::Value(Value::default())), &column.ty);
        Ok((column.id, op.map_err(|invalid| invalid.column(&name))?))
    };
    let cells = write.cells.into_iter().map(cell).collect::<Result<_>>()?;
    Ok(RowWrite { clustering: key::clustering_prefix(write.clustering, table)?, cells })
}

fn cell_op(op: Op, ty: &Type) -> Result<CellOp> {
    Ok(match op {
        Op::Value(value) => CellOp::Set(value::to_bytes(value, ty)?),
        Op::Append(value) => {
            ElementOp::Append.check(ty)?;
            CellOp::Append(operand(value, ty)?)
        }
        Op::Prepend(value) => {
            ElementOp::Prepend.check(ty)?;
            CellOp::Prepend(operand(value, ty)?)
        }
        Op::Remove(value) => {
            ElementOp::Remove.check(ty)?;
            CellOp::Remove(operand(value, &removed_type(ty))?)
        }
        Op::SetElement(Element { path: named, value }) => {
            ElementOp::Set.check(ty)?;
            let value = value.ok_or_else(|| InvalidDetail::new("the element has no value; null deletes it"))?;
            let path = path(named.unwrap_or_default(), ty)?;
            let value = value::to_bytes(value, element_type(ty, &path)?)?;
            CellOp::SetElement(path, value)
        }
        Op::DeleteElement(named) => {
            ElementOp::Delete.check(ty)?;
            CellOp::DeleteElement(path(named, ty)?)
        }
    })
}

/// The path of the element that a request names in a column of type `ty`.
fn path(named: Value, ty: &Type) -> Result<Bytes> {
    match (ty, &named.kind) {
        (Type::Map { key: of, .. } | Type::Set { element: of, .. }, _) => operand(named, of),
        (Type::User { definition, .. }, kind) => {
            let position = match kind {
                Some(Kind::Text(name)) => definition.position(name),
                Some(Kind::Integer(position)) => usize::try_from(*position).ok(),
                _ => {
                    let reason = "a field is named by its position, an `integer`, or its name, a `text`";
                    return Err(InvalidDetail::new(reason));
                }
            };

            let position = position.filter(|position| *position < definition.fields.len());
            position.map(field_path).ok_or_else(|| InvalidDetail::new(format!("{ty} has no such field")))
        }
        (_, Some(Kind::Integer(_))) => Err(InvalidDetail::new(
            "an element of a list cannot be named by its index, as that reads the list first; name it by its id, a \
             timeuuid",
        )),
        _ => operand(named, &Type::TimeUuid),
    }
}

fn operand(value: Value, ty: &Type) -> Result<Bytes> {
    value::to_bytes(value, ty)?.ok_or_else(|| InvalidDetail::new("an operation on elements cannot take null"))
}
