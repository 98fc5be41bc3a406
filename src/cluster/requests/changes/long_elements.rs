//! Refuses set elements and map keys above 65,535 bytes below cluster level 3, because older builds cannot read them.

use bytes::Bytes;
use trefoil_meta::metadata::{ClusterState, Level};
use trefoil_model::key::KEY_MAX_BYTES;
use trefoil_model::value::parts;
use trefoil_model::{Invalid, Table, Type};

use super::{CellOp, Change, ChangeOp, element_type, removed_type};

/// Checks the changes of one write against the cluster's level.
pub fn check(state: &ClusterState, table: &Table, changes: &[Change]) -> Result<(), Invalid> {
    if state.level() >= Level::THREE {
        return Ok(());
    }

    for change in changes {
        let (ChangeOp::Insert(write) | ChangeOp::Update(write)) = &change.op else { continue };
        for (id, op) in write.cells.iter().filter(|(_, op)| bytes(op) > KEY_MAX_BYTES) {
            if let Some(column) = table.column_by_id(*id).filter(|column| writes_long_element(&column.ty, op)) {
                let feature = format!("a set element or map key of more than {KEY_MAX_BYTES} bytes");
                let allowed = state.require_level(Level::THREE, &feature);
                allowed.map_err(|refusal| Invalid::new(refusal.to_string()).column(&column.name))?;
            }
        }
    }
    Ok(())
}

fn bytes(op: &CellOp) -> usize {
    match op {
        CellOp::Set(value) => value.as_ref().map_or(0, Bytes::len),
        CellOp::Append(bytes) | CellOp::Prepend(bytes) | CellOp::Remove(bytes) | CellOp::DeleteElement(bytes) => {
            bytes.len()
        }
        CellOp::SetElement(path, value) => path.len() + value.as_ref().map_or(0, Bytes::len),
    }
}

fn writes_long_element(ty: &Type, op: &CellOp) -> bool {
    let is_long = |path: &Bytes| path.len() > KEY_MAX_BYTES && matches!(ty, Type::Set { .. } | Type::Map { .. });
    match op {
        CellOp::Set(None) => false,
        CellOp::Set(Some(value)) | CellOp::Append(value) | CellOp::Prepend(value) => contains_long_element(ty, value),
        CellOp::Remove(value) => contains_long_element(&removed_type(ty), value),
        CellOp::SetElement(path, Some(value)) => {
            is_long(path) || element_type(ty, path).is_ok_and(|element| contains_long_element(element, value))
        }
        CellOp::SetElement(path, None) | CellOp::DeleteElement(path) => is_long(path),
    }
}

fn contains_long_element(ty: &Type, value: &Bytes) -> bool {
    if ty.is_scalar() || value.len() <= KEY_MAX_BYTES {
        return false;
    }
    parts(ty, value).unwrap_or_default().iter().enumerate().any(|(at, part)| {
        let is_path = matches!((ty, at % 2), (Type::Set { .. }, _) | (Type::Map { .. }, 0));
        let part = part.as_ref().filter(|part| part.len() > KEY_MAX_BYTES);
        part.zip(ty.part(at)).is_some_and(|(part, inner)| is_path || contains_long_element(inner, part))
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::sync::Arc;

    use trefoil_meta::metadata::{Birth, Member, birth_at};
    use trefoil_meta::ring::Zone;
    use trefoil_model::{Column, ColumnId, ColumnKind, KeyspaceId, TableId, TableOptions, Value, VnodeBits};
    use uuid::Uuid;

    use super::*;
    use crate::requests::changes::RowWrite;

    #[test]
    fn a_long_element_needs_level_3() {
        let zone = Zone { region: "local".into(), name: "a".into() };
        let members = vec![Member { zone, peer_address: "a:1".into(), client_address: "a:2".into() }];
        let birth =
            Birth { cluster: Uuid::nil(), name: "test".into(), vnode_bits: VnodeBits::new(1).unwrap(), members };
        let ty = Type::Set { element: Arc::new(Type::Blob), frozen: false };
        let table = Table {
            id: TableId(Uuid::nil()),
            keyspace: KeyspaceId(1),
            name: "t".into(),
            version: 1,
            columns: vec![Column { id: ColumnId(1), name: "s".into(), ty, kind: ColumnKind::Regular }],
            options: TableOptions::default(),
        };
        for (level, len, is_refused) in
            [(Level::TWO, 65_535, false), (Level::TWO, 65_536, true), (Level::THREE, 65_536, false)]
        {
            let cells = vec![(ColumnId(1), CellOp::DeleteElement(vec![0; len].into()))];
            let op = ChangeOp::Update(RowWrite { clustering: Vec::new(), cells });
            let checked =
                check(&birth_at(&birth, level).unwrap(), &table, &[Change { timestamp: None, ttl_s: None, op }]);
            assert_eq!(checked.is_err_and(|invalid| invalid.reason.contains("needs cluster level 3")), is_refused);
        }
    }

    #[test]
    fn only_elements_of_sets_and_keys_of_maps_count() {
        let (text, long) = (|| Arc::new(Type::Text), || Value::Text("x".repeat(KEY_MAX_BYTES + 1)));
        let (path, short) = (long().encode(&Type::Text).unwrap(), || Value::Text("x".repeat(KEY_MAX_BYTES)));
        let set = Type::Set { element: text(), frozen: true };
        let map = Type::Map { key: text(), value: text(), frozen: false };
        let sets = Type::List { element: Arc::new(set.clone()), frozen: false };
        let whole = |ty: &Type, value: Value| CellOp::Set(Some(value.encode(ty).unwrap()));
        let long_set = Value::Set(vec![long()]).encode(&set).unwrap();
        for (at, (ty, op, expected)) in [
            (&set, CellOp::Set(Some(long_set.clone())), true),
            (&set, whole(&set, Value::Set(vec![short()])), false),
            (&map, whole(&map, Value::Map(vec![(long(), short())])), true),
            (&map, whole(&map, Value::Map(vec![(short(), long())])), false),
            (&map, CellOp::SetElement(path.clone(), Some(Bytes::new())), true),
            (&map, CellOp::SetElement(Bytes::new(), Some(path.clone())), false),
            (&map, CellOp::DeleteElement(path), true),
            (&map, CellOp::Remove(long_set.clone()), true),
            (&sets, whole(&sets, Value::List(vec![Value::Set(vec![long()])])), true),
            (&sets, CellOp::SetElement(Bytes::from_static(&[1]), Some(long_set)), true),
        ]
        .into_iter()
        .enumerate()
        {
            assert_eq!(writes_long_element(ty, &op), expected, "case {at}");
        }
    }
}
