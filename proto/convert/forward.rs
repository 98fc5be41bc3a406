//! Forwarded writes: a resolved [`WriteRequest`] becomes the protobuf request that another node resolves again.
//!
//! The receiver may have another version of the schema. Columns therefore travel by name, and scalars in their typed form
//! wherever that preserves their bytes, so that a changed type is an error there instead of a misread value.

use bytes::Bytes;
use trefoil_cluster::requests::changes::{CellOp, Change, ChangeOp, Increment, RowWrite, element_type, removed_type};
use trefoil_cluster::requests::{WriteBody, WriteRequest};
use trefoil_model::{Column, ColumnId, Error, Result, Table, Type};
use trefoil_proto::convert::{schema, value};
use trefoil_proto::v1::cell_write::{Element, Op};
use trefoil_proto::v1::pipe_operation::Op as Operation;
use trefoil_proto::v1::{self, Value, ValueForm};

use super::level;

/// The protobuf form of a write. Fails only if the request does not match its own table.
pub fn operation(request: &WriteRequest) -> Result<Operation> {
    let table = &*request.table.table;
    let pinned = request.pinned;
    let reference = Some(v1::TableRef {
        keyspace: request.table.keyspace.name.clone(),
        name: table.name.clone(),
        id: if pinned.id { schema::table_id(table.id) } else { Bytes::new() },
        version: if pinned.version { table.version } else { 0 },
    });
    let options = Some(v1::Options {
        consistency: level::from_model(request.level).into(),
        default_timestamp_us: request.default_timestamp.map(|timestamp| timestamp.0),
        request_id: request.request_id.clone(),
        observed_stamp: request.observed.0,
        ..v1::Options::default()
    });

    let partition = key(&request.key.decode(table.partition_types())?, table.partition_key());
    Ok(match &request.body {
        WriteBody::Changes(all) => {
            let mutation = Some(v1::Mutation { table: reference, partition, changes: changes(all, table)? });
            Operation::Mutate(Box::new(v1::MutateRequest { options, mutation }))
        }
        WriteBody::Increment(increment) => {
            let (clustering, adds) = adds(increment, table)?;
            Operation::Increment(Box::new(v1::IncrementRequest {
                options,
                table: reference,
                partition,
                clustering,
                adds,
            }))
        }
    })
}

/// The inverse of [`super::mutation::resolve`].
pub(crate) fn changes(changes: &[Change], table: &Table) -> Result<Vec<v1::Change>> {
    let change = |change: &Change| {
        let op = match &change.op {
            ChangeOp::Insert(write) => v1::change::Op::Insert(row_write(write, table)?),
            ChangeOp::Update(write) => v1::change::Op::Update(row_write(write, table)?),
            ChangeOp::DeleteRow(row) => v1::change::Op::DeleteRow(v1::RowRef { clustering: clustering(row, table) }),
            ChangeOp::DeleteRange(range) => v1::change::Op::DeleteRange(v1::ClusteringRange {
                from: clustering(&range.from, table),
                from_exclusive: range.from_exclusive,
                to: clustering(&range.to, table),
                to_exclusive: range.to_exclusive,
            }),
            ChangeOp::DeletePartition => v1::change::Op::DeletePartition(v1::WholePartition {}),
        };
        Ok(v1::Change {
            timestamp_us: change.timestamp.map(|timestamp| timestamp.0),
            ttl_s: change.ttl_s,
            op: Some(op),
        })
    };
    changes.iter().map(change).collect()
}

fn adds(increment: &Increment, table: &Table) -> Result<(Vec<Value>, Vec<v1::CounterAdd>)> {
    let row = increment.clustering.as_ref().map(|row| row.decode(&table.clustering_types())).transpose()?;
    let add = |(id, add): (ColumnId, i64)| Ok(v1::CounterAdd { column: column(table, id)?.name.clone(), add });
    Ok((clustering(&row.unwrap_or_default(), table), increment.adds().map(add).collect::<Result<_>>()?))
}

fn row_write(write: &RowWrite, table: &Table) -> Result<v1::RowWrite> {
    let cell = |(id, op): &(ColumnId, CellOp)| {
        let Column { name, ty, .. } = column(table, *id)?;
        let op = cell_op(op, ty).ok_or_else(|| Error::invalid(name.clone(), "has no such field"))?;
        Ok(v1::CellWrite { column: name.clone(), op: Some(op) })
    };
    let cells = write.cells.iter().map(cell).collect::<Result<_>>()?;
    Ok(v1::RowWrite { clustering: clustering(&write.clustering, table), cells })
}

fn cell_op(op: &CellOp, ty: &Type) -> Option<Op> {
    let or_null = |value: &Option<Bytes>, ty: &Type| value.as_ref().map_or_else(value::null, |value| exact(value, ty));
    let path = |path: &Bytes| match ty {
        Type::Map { key: of, .. } | Type::Set { element: of, .. } => Some(exact(path, of)),
        _ => value::Converter::new(ValueForm::Typed).path(path, ty),
    };
    Some(match op {
        CellOp::Set(value) => Op::Value(or_null(value, ty)),
        CellOp::Append(value) => Op::Append(exact(value, ty)),
        CellOp::Prepend(value) => Op::Prepend(exact(value, ty)),
        CellOp::Remove(value) => Op::Remove(exact(value, &removed_type(ty))),
        CellOp::SetElement(at, value) => {
            Op::SetElement(Element { path: Some(path(at)?), value: Some(or_null(value, element_type(ty, at).ok()?)) })
        }
        CellOp::DeleteElement(at) => Op::DeleteElement(path(at)?),
    })
}

fn column(table: &Table, id: ColumnId) -> Result<&Column> {
    table.column_by_id(id).ok_or_else(|| Error::invalid(table.name.clone(), format!("has no column with id {}", id.0)))
}

fn clustering(values: &[Bytes], table: &Table) -> Vec<Value> {
    key(values, table.clustering().map(|(column, _)| column))
}

fn key<'a>(values: &[Bytes], columns: impl Iterator<Item = &'a Column>) -> Vec<Value> {
    values.iter().zip(columns).map(|(bytes, column)| exact(bytes, &column.ty)).collect()
}

/// The typed form of a scalar if it converts back to the same bytes, otherwise the raw form. The typed form of a vector
/// or collection could be too large for a message.
fn exact(bytes: &Bytes, ty: &Type) -> Value {
    if !ty.is_scalar() {
        return value::raw(bytes.clone());
    }
    let typed = value::from_bytes(bytes.clone(), ty, ValueForm::Typed);
    let has_one_encoding = matches!(ty, Type::Ascii | Type::Text | Type::Blob | Type::Int | Type::BigInt | Type::Uuid);
    match has_one_encoding || value::to_bytes(typed.clone(), ty).is_ok_and(|again| again.as_ref() == Some(bytes)) {
        true => typed,
        false => value::raw(bytes.clone()),
    }
}
