//! Converts between a non-frozen column's value and its cells: split into elements on write, reassembled on read.
//!
//! The value is that of the frozen type, in CQL's serialized form ([`super::value::parts`]). [`super::complex`]
//! describes the element paths.

use bytes::Bytes;

use super::complex::Complex;
use super::list::compare_list_paths;
use super::types::Type;
use super::value::{assembled_from, parts};
use crate::{Corrupt, Error, Result};

/// Splits a value of the non-frozen type `ty` into its elements, each as a path and a value. List elements get their
/// paths from `list_path`. Null fields of a user-defined type yield no element.
pub fn take_apart(
    ty: &Type,
    value: &Bytes,
    mut list_path: impl FnMut() -> Result<Bytes>,
) -> Result<Vec<(Bytes, Bytes)>> {
    let parts = parts(ty, value)?;
    let null = || Error::invalid(ty.to_string(), "an element cannot be null");
    let whole = |part: Option<Bytes>| part.ok_or_else(null);

    match ty {
        Type::List { .. } => parts.into_iter().map(|part| Ok((list_path()?, whole(part)?))).collect(),
        Type::Set { .. } => parts.into_iter().map(|part| Ok((whole(part)?, Bytes::new()))).collect(),
        Type::Map { .. } => {
            let (pairs, _) = parts.as_chunks();
            pairs.iter().map(|[key, value]| Ok((whole(key.clone())?, whole(value.clone())?))).collect()
        }
        Type::User { .. } => {
            let fields = parts.into_iter().enumerate();
            Ok(fields.filter_map(|(position, field)| Some((field_path(position), field?))).collect())
        }
        _ => Err(Error::invalid(ty.to_string(), "values of this type have no individually addressable elements")),
    }
}

/// The path of a user-defined type's field.
pub fn field_path(position: usize) -> Bytes {
    // A type has at most a thousand fields.
    Bytes::copy_from_slice(&(position as u16).to_be_bytes())
}

/// Assembles the value of a column of type `ty` at `now_s`, with its elements in the order of the type. Returns `None`
/// if no element is live then, because a collection without elements is null. Fails with [`Error::Corrupt`] if the
/// elements do not form a value of the type.
pub fn put_together(ty: &Type, complex: &Complex, now_s: i64) -> Result<Option<Bytes>> {
    let mut elements = Vec::with_capacity(complex.cells.len());
    elements.extend(complex.values_at(now_s).map(|(path, value)| (&path[..], &value[..])));
    value_of(ty, elements)
}

/// Like `put_together`, from the paths and values of the live elements.
pub(crate) fn value_of(ty: &Type, mut elements: Vec<(&[u8], &[u8])>) -> Result<Option<Bytes>> {
    if elements.is_empty() {
        return Ok(None);
    }

    let parts = match ty {
        Type::List { .. } => {
            elements.sort_by(|(a, _), (b, _)| compare_list_paths(a, b));
            elements.into_iter().map(|(_, value)| Some(value)).collect()
        }
        Type::Set { .. } => elements.into_iter().map(|(path, _)| Some(path)).collect(),
        Type::Map { .. } => elements.into_iter().flat_map(|(key, value)| [Some(key), Some(value)]).collect(),
        Type::User { definition, .. } => {
            let mut fields = vec![None; definition.fields.len()];
            for (path, value) in elements {
                let position = path.try_into().map(|position| usize::from(u16::from_be_bytes(position)));
                // A field that this node's definition does not have yet is omitted until it does.
                if let Some(field) = position.ok().and_then(|position| fields.get_mut(position)) {
                    *field = Some(value);
                }
            }
            fields
        }
        _ => {
            return Err(Error::invalid(
                ty.to_string(),
                "values of this type have no individually addressable elements",
            ));
        }
    };

    let corrupt = |error: Error| Corrupt::new("collection", error.to_string());
    Ok(Some(assembled_from(ty, parts).map_err(corrupt)?))
}

#[cfg(test)]
mod tests;
