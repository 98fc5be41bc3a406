//! Finds the elements of a set or a map that a key names.
//!
//! Elements are stored under the bytes of their keys, but CQL compares decimals by number: 2.5 names the element 2.50.
//! A write by such a key therefore needs the stored keys, and changes every element whose key is equal.

use std::collections::BTreeMap;

use bytes::Bytes;
use trefoil_cluster::requests::changes::{CellOp, removed_type};
use trefoil_model::collection::take_apart;
use trefoil_model::value::{assembled, compare_numerically, has_decimal_keys, validate};
use trefoil_model::{Complex, Result, Type};

/// The position among `keys` of the one with the bytes of `wanted`, or else of the first that equals it.
pub(crate) fn position_of_key<'a>(ty: &Type, keys: impl Iterator<Item = &'a Bytes>, wanted: &Bytes) -> Option<usize> {
    let mut first_equal = None;
    for (position, key) in keys.enumerate() {
        if key == wanted {
            return Some(position);
        }
        if first_equal.is_none() && compare_numerically(ty, key, wanted).is_eq() {
            first_equal = Some(position);
        }
    }
    first_equal
}

/// Whether a write to a column of type `ty` names elements that may be stored under other bytes.
pub(crate) fn needs_stored_keys(ty: &Type, op: &CellOp) -> bool {
    !matches!(op, CellOp::Set(_) | CellOp::Prepend(_)) && ty.is_complex() && has_decimal_keys(ty)
}

/// `op` as a write to the elements of `stored` that its keys name; `None` if it needs no change.
pub(crate) fn with_stored_keys(ty: &Type, op: &CellOp, stored: &Complex, now_s: i64) -> Result<Option<CellOp>> {
    let (Type::Set { element: key_type, .. } | Type::Map { key: key_type, .. }) = ty else { return Ok(None) };
    let elements_of = |ty: &Type, value: &Bytes| {
        validate(ty, value)?;
        take_apart(ty, value, || Ok(Bytes::new()))
    };
    let (mut named, is_removal) = match op {
        CellOp::Append(value) => (elements_of(ty, value)?, false),
        CellOp::Remove(keys) => (elements_of(&removed_type(ty), keys)?, true),
        CellOp::SetElement(key, Some(value)) => (vec![(key.clone(), value.clone())], false),
        CellOp::SetElement(key, None) | CellOp::DeleteElement(key) => (vec![(key.clone(), Bytes::new())], true),
        CellOp::Set(_) | CellOp::Prepend(_) => return Ok(None),
    };
    named.iter().try_for_each(|(key, _)| validate(key_type, key))?;
    named.sort_by(|(left, _), (right, _)| compare_numerically(key_type, left, right));

    let mut written = BTreeMap::new();
    let mut is_stored = vec![false; named.len()];
    let mut has_other_key = false;
    for (path, _) in stored.values_at(now_s) {
        let Ok(position) = named.binary_search_by(|(key, _)| compare_numerically(key_type, key, path)) else {
            continue;
        };
        let (key, value) = &named[position];
        written.insert(path.clone(), value.clone());
        is_stored[position] = true;
        has_other_key |= key != path;
    }
    if !has_other_key {
        return Ok(None);
    }

    // A removal also covers its own key, under which an older write may still arrive.
    written.extend(named.into_iter().zip(is_stored).filter(|(_, is_stored)| is_removal || !is_stored).map(|it| it.0));
    Ok(Some(match ty {
        _ if is_removal => CellOp::Remove(assembled(&removed_type(ty), written.into_keys().map(Some).collect())?),
        Type::Set { .. } => CellOp::Append(assembled(ty, written.into_keys().map(Some).collect())?),
        _ => CellOp::Append(assembled(
            ty,
            written.into_iter().flat_map(|(key, value)| [Some(key), Some(value)]).collect(),
        )?),
    }))
}
