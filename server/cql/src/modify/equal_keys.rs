//! Keeps a written value from having two elements whose keys are the same number, such as 2.5 and 2.50.

use bytes::Bytes;
use trefoil_cluster::requests::changes::{CellOp, Change, ChangeOp, element_type};
use trefoil_model::value::{assembled, compare_numerically, has_decimal_keys, parts};
use trefoil_model::{Invalid, Table, Type};

/// Whether a column of the table is or contains a set or a map whose keys have decimals.
pub fn has_equal_keys(table: &Table) -> bool {
    table.columns.iter().any(|column| may_repeat_keys(&column.ty))
}

/// Makes the keys distinct in all values that the changes write.
pub fn unite_equal_keys(table: &Table, changes: &mut [Change]) -> Result<(), Invalid> {
    for change in changes {
        let (ChangeOp::Insert(write) | ChangeOp::Update(write)) = &mut change.op else { continue };
        for (id, op) in &mut write.cells {
            let Some(column) = table.column_by_id(*id) else { continue };
            let (ty, value) = match op {
                CellOp::Set(Some(value)) | CellOp::Append(value) | CellOp::Prepend(value) => (&column.ty, value),
                CellOp::SetElement(path, Some(value)) => (element_type(&column.ty, path)?, value),
                _ => continue,
            };
            *value =
                with_distinct_keys(ty, value.clone()).map_err(|error| Invalid::from(error).column(&column.name))?;
        }
    }
    Ok(())
}

/// The value with only the first of equal keys, in every set and map that it contains. Fails if equal keys of a map
/// have different values, because the order in which the client gave them is lost.
#[inline]
pub(super) fn with_distinct_keys(ty: &Type, value: Bytes) -> trefoil_model::Result<Bytes> {
    if may_repeat_keys(ty) && !value.is_empty() { unite(ty, &value) } else { Ok(value) }
}

fn may_repeat_keys(ty: &Type) -> bool {
    !ty.is_scalar() && ty.any(&mut has_decimal_keys)
}

#[cold]
fn unite(ty: &Type, value: &Bytes) -> trefoil_model::Result<Bytes> {
    let mut parts = parts(ty, value)?;
    for (at, part) in parts.iter_mut().enumerate() {
        if let (Some(part), Some(inner)) = (part, ty.part(at)) {
            *part = with_distinct_keys(inner, part.clone())?;
        }
    }

    let (key_type, width) = match ty {
        Type::Set { element, .. } => (element, 1),
        Type::Map { key, .. } => (key, 2),
        _ => return assembled(ty, parts),
    };
    let compare = |left: &&[Option<Bytes>], right: &&[Option<Bytes>]| {
        compare_numerically(key_type, left[0].as_deref().unwrap_or_default(), right[0].as_deref().unwrap_or_default())
    };
    let mut elements: Vec<&[Option<Bytes>]> = parts.chunks(width).collect();
    elements.sort_by(compare);

    let mut distinct = Vec::with_capacity(parts.len());
    for equal in elements.chunk_by(|left, right| compare(left, right).is_eq()) {
        if equal.iter().any(|element| element[1..] != equal[0][1..]) {
            let reason = "two keys are the same number, but have different values; remove one";
            return Err(trefoil_model::Error::invalid(ty.to_string(), reason));
        }
        distinct.extend_from_slice(equal[0]);
    }
    assembled(ty, distinct)
}
