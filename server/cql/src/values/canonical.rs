//! Turns the encodings that Cassandra accepts from clients into the one that Trefoil stores.

use bytes::Bytes;
use trefoil_model::Type;
use trefoil_model::value::{assembled, compare, parts, validate};

use crate::{Error, Result};

/// The maximum number of scalars that the type of a hint or a mask may require in each value.
const SCALARS_MAX: usize = 1 << 16;

/// Checks `bytes` as a value of `ty`. A canonical value is returned as it is.
pub(crate) fn canonical(ty: &Type, bytes: Bytes) -> Result<Bytes> {
    if bytes.is_empty() && matches!(ty, Type::TinyInt | Type::SmallInt | Type::Date | Type::Time | Type::Duration) {
        return Err(Error::invalid(format!("a value of type {ty} cannot be empty")));
    }

    let Err(error) = validate(ty, &bytes) else { return Ok(bytes) };
    match ty {
        Type::Boolean if bytes.len() == 1 => Ok(Bytes::from_static(&[1])),
        Type::VarInt => Ok(bytes.slice(redundant_bytes(&bytes)..)),
        Type::Decimal if bytes.len() > 4 => {
            Ok([&bytes[..4], &bytes[4 + redundant_bytes(&bytes[4..])..]].concat().into())
        }
        _ if ty.is_scalar() => Err(error.into()),
        _ => {
            let mut parts = parts(ty, &bytes)?;
            for (at, part) in parts.iter_mut().enumerate() {
                if let (Some(bytes), Some(ty)) = (part.as_mut(), ty.part(at)) {
                    *bytes = canonical(ty, bytes.clone())?;
                }
            }
            assemble(ty, parts)
        }
    }
}

/// The value that consists of these canonical parts. Of equal keys of a map, the last wins.
pub(crate) fn assemble(ty: &Type, mut parts: Vec<Option<Bytes>>) -> Result<Bytes> {
    if matches!(ty, Type::Tuple(_) | Type::User { .. }) {
        for (at, part) in parts.iter_mut().enumerate() {
            part.take_if(|bytes| ty.part(at).is_some_and(|field| is_null_field(field, bytes)));
        }
    }

    if let Type::Map { key, .. } = ty {
        let mut pairs: Vec<&[Option<Bytes>]> = parts.chunks(2).rev().collect();
        pairs.sort_by(|a, b| compare(key, a[0].as_deref().unwrap_or_default(), b[0].as_deref().unwrap_or_default()));
        pairs.dedup_by(|a, b| a[0] == b[0]);
        parts = pairs.concat();
    }

    Ok(assembled(ty, parts)?)
}

/// Whether a field of a tuple or a user-defined type becomes null. Drivers send an empty value for some absent ones,
/// as gocql does for the zero time, and only strings, blobs and user-defined values can be stored empty in a field.
pub(crate) fn is_null_field(ty: &Type, bytes: &[u8]) -> bool {
    bytes.is_empty() && !ty.has_empty_value()
}

/// Refuses a type whose smallest full value is huge, as vectors of vectors can be.
pub(crate) fn check_size(ty: &Type) -> Result<()> {
    if scalars(ty) > SCALARS_MAX {
        return Err(Error::invalid(format!("a value of type {ty} has more than {SCALARS_MAX} elements")));
    }
    Ok(())
}

fn scalars(ty: &Type) -> usize {
    match ty {
        Type::Vector { element, dimension } => scalars(element).saturating_mul(usize::from(*dimension)),
        _ => ty.parts().into_iter().map(scalars).fold(0, usize::saturating_add).max(1),
    }
}

/// How many leading bytes of a two's complement number only repeat its sign.
fn redundant_bytes(number: &[u8]) -> usize {
    number.windows(2).take_while(|pair| matches!(pair, [0x00, 0x00..=0x7f] | [0xff, 0x80..=0xff])).count()
}
