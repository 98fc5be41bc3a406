//! Writes out the trailing null fields of user-defined values in a result, as Cassandra does.
//!
//! Stored values omit those fields. The protocol allows that too, but a value of only null fields would be empty, and
//! drivers read an empty value as null.

use bytes::Bytes;
use trefoil_model::Type;
use trefoil_model::value::parts;

use crate::Result;
use crate::execution::ColumnSpec;

/// The maximum number of fields that are added to one page. Further values stay in their short form.
const ADDED_FIELDS_MAX: usize = 4 << 20;

/// Pads `values`, which are rows of `columns`.
pub(crate) fn pad(columns: &[ColumnSpec], values: &mut [Option<Bytes>]) -> Result<()> {
    let mut fields_left = ADDED_FIELDS_MAX;
    for (index, column) in columns.iter().enumerate().filter(|(_, column)| needs_padding(&column.ty)) {
        for value in values.iter_mut().skip(index).step_by(columns.len()).flatten() {
            *value = padded(&column.ty, value, &mut fields_left)?;
        }
    }
    Ok(())
}

/// Whether values of this type contain user-defined values. Vectors are left alone: they have another layout.
pub(super) fn needs_padding(ty: &Type) -> bool {
    match ty {
        Type::User { .. } => true,
        Type::List { element, .. } | Type::Set { element, .. } => needs_padding(element),
        Type::Map { key, value, .. } => needs_padding(key) || needs_padding(value),
        Type::Tuple(elements) => elements.iter().any(needs_padding),
        _ => false,
    }
}

fn padded(ty: &Type, value: &Bytes, fields_left: &mut usize) -> Result<Bytes> {
    let mut parts = parts(ty, value)?;
    let mut out = Vec::with_capacity(value.len());
    match ty {
        Type::User { definition, .. } => {
            let added = definition.fields.len().saturating_sub(parts.len()).min(*fields_left);
            *fields_left -= added;
            parts.resize(parts.len() + added, None);
        }
        Type::Tuple(_) => {}
        _ => out.extend(value.iter().take(size_of::<i32>())),
    }

    for (at, part) in parts.into_iter().enumerate() {
        let part = match (part, ty.part(at)) {
            (Some(part), Some(ty)) if needs_padding(ty) => Some(padded(ty, &part, fields_left)?),
            (part, _) => part,
        };
        out.extend_from_slice(&part.as_ref().map_or(-1, |part| part.len() as i32).to_be_bytes());
        out.extend_from_slice(part.as_deref().unwrap_or_default());
    }
    Ok(out.into())
}
