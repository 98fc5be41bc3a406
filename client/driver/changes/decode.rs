//! Converts the messages of a change stream into typed batches.

use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::value::{normalised, validate};
use trefoil_model::{Type, Value};
use trefoil_proto::v1;
use trefoil_proto::v1::change_event::Kind;

use super::batch::{Change, ChangeBatch, ChangeEvent, ChangeGap, ChangedCell, ElementExpiries, RangeBound};
use super::columns::{ChangeSchema, malformed};
use crate::error::{Error, Result};
use crate::row::{Row, path_type};

impl ChangeBatch {
    /// Converts a message whose values are in raw form, for example to test a consumer. `previous` is the schema of
    /// the batch before it.
    pub fn from_wire(wire: v1::ChangeBatch, previous: Option<&Arc<ChangeSchema>>) -> Result<ChangeBatch> {
        let schema = match wire.schema {
            Some(schema) => Arc::new(ChangeSchema::new(schema)?),
            None => previous.cloned().ok_or_else(|| malformed("a first batch without a schema"))?,
        };
        let events = wire.events.into_iter().map(|wire| event(&schema, wire)).collect::<Result<_>>()?;

        Ok(ChangeBatch {
            schema,
            events,
            // A slice would keep the whole message in memory.
            cursor: (!wire.cursor.is_empty()).then(|| Bytes::copy_from_slice(&wire.cursor)),
            complete_through_us: unless_zero(wire.complete_through_us),
            started_at_us: unless_zero(wire.started_at_us),
            waiting_for: Some(wire.waiting_for).filter(|reason| !reason.is_empty()),
            followed_through_us: unless_zero(wire.followed_through_us),
            completed_snapshots: wire.completed_snapshots,
            gaps: wire.gaps.iter().map(|gap| ChangeGap { vnode: gap.vnode, reason: gap.reason() }).collect(),
        })
    }
}

fn event(schema: &ChangeSchema, wire: v1::ChangeEvent) -> Result<ChangeEvent> {
    let kind = wire.kind();
    let reason = wire.reason();
    let element_expiries = wire.element_expiries.iter().map(|wire| expiries(schema, wire)).collect::<Result<_>>()?;
    let v1::ChangeEvent { vnode, values, expires_at_s, range, cells, timestamp_us, snapshot, .. } = wire;
    let expires_at_s: Vec<Option<i64>> = expires_at_s.into_iter().map(unless_zero).collect();

    let change = match kind {
        Kind::Unspecified => return Err(malformed("an unknown kind of event")),
        Kind::Reset => Change::Reset { reason },
        Kind::Row => Change::Row { row: Row::of_values(&schema.heading, values)?, expires_at_s },
        Kind::StaticRow => Change::StaticRow { row: Row::of_values(&schema.heading, values)?, expires_at_s },
        Kind::Write => {
            let key =
                if values.len() == schema.partition_columns { &schema.partition_key } else { &schema.primary_key };
            let cells = cells.iter().map(|wire| cell(schema, wire)).collect::<Result<_>>()?;
            Change::Write { key: Row::of_values(key, values)?, cells }
        }
        Kind::DeleteRow => Change::DeleteRow { key: Row::of_values(&schema.primary_key, values)?, timestamp_us },
        Kind::DeleteRange => {
            let range = range.ok_or_else(|| malformed("a range deletion without a range"))?;
            let from = bound(schema, &range.from, range.from_exclusive)?;
            let to = bound(schema, &range.to, range.to_exclusive)?;
            Change::DeleteRange { key: Row::of_values(&schema.partition_key, values)?, from, to, timestamp_us }
        }
        Kind::DeletePartition => {
            Change::DeletePartition { key: Row::of_values(&schema.partition_key, values)?, timestamp_us }
        }
    };
    Ok(ChangeEvent { vnode, snapshot, change, element_expiries })
}

fn expiries(schema: &ChangeSchema, wire: &v1::ElementExpiries) -> Result<ElementExpiries> {
    let (name, _) = schema.columns.get(wire.column as usize).ok_or_else(|| malformed("an unknown column's expiry"))?;
    let expires_at_s = wire.expires_at_s.iter().copied().map(unless_zero).collect();
    Ok(ElementExpiries { column: name.clone(), expires_at_s })
}

fn bound(schema: &ChangeSchema, values: &[v1::Value], exclusive: bool) -> Result<RangeBound> {
    if values.len() > schema.clustering_columns {
        return Err(malformed("a range with too many values"));
    }

    let mut prefix = Vec::new();
    for (value, (name, ty)) in values.iter().zip(schema.columns.iter().skip(schema.partition_columns)) {
        prefix.push(decode(name, ty, raw(value).ok_or_else(|| malformed("a range with a null"))?)?);
    }
    Ok(RangeBound { prefix, exclusive })
}

fn cell(schema: &ChangeSchema, wire: &v1::ChangedCell) -> Result<ChangedCell> {
    let mut cell = ChangedCell {
        column: None,
        path: None,
        value: None,
        value_type: None,
        deleted: wire.deleted,
        timestamp_us: wire.timestamp_us,
        expires_at_s: unless_zero(wire.expires_at_s),
    };
    let Some(index) = wire.column else { return Ok(cell) };
    let (name, ty) = schema.columns.get(index as usize).ok_or_else(|| malformed("a cell of an unknown column"))?;
    cell.column = Some(name.clone());

    if let Some(bytes) = wire.path.as_ref().and_then(raw) {
        // Without a path, the deletion of one element would look like a deletion of all elements.
        cell.path = Some(decode(name, &path_type(ty), bytes)?.unwrap_or(Value::Blob(Bytes::new())));
    }
    if let Some(bytes) = wire.value.as_ref().and_then(raw) {
        let ty = value_type(ty, cell.path.as_ref()).ok_or_else(|| malformed("a value of an unknown element"))?;
        cell.value = decode(name, ty, bytes)?;
        cell.value_type = Some(ty.clone());
    }
    Ok(cell)
}

/// The type of the cell at `path` of a column.
fn value_type<'a>(column: &'a Type, path: Option<&Value>) -> Option<&'a Type> {
    match (column, path) {
        (_, None) => Some(column),
        (Type::List { element: value, .. } | Type::Map { value, .. }, Some(_)) => Some(&**value),
        (Type::User { definition, .. }, Some(Value::Text(name))) => {
            definition.fields.iter().find(|field| field.name == *name).map(|field| &field.ty)
        }
        _ => None,
    }
}

fn raw(value: &v1::Value) -> Option<&Bytes> {
    match &value.kind {
        Some(v1::value::Kind::Raw(bytes)) => Some(bytes),
        _ => None,
    }
}

fn decode(column: &str, ty: &Type, bytes: &Bytes) -> Result<Option<Value>> {
    // As in a row, a user-defined value may spell out its trailing null fields.
    let is_padded = !ty.is_scalar() && validate(ty, bytes).is_err();
    let trimmed = is_padded.then(|| normalised(ty, bytes.clone()).ok()).flatten();
    Value::decode(ty, trimmed.as_ref().unwrap_or(bytes))
        .map_err(|error| Error::Column { column: column.to_owned(), reason: error.to_string() })
}

fn unless_zero(time: i64) -> Option<i64> {
    (time != 0).then_some(time)
}
