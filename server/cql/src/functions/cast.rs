//! CAST, and the conversions from and to blobs.

use bytes::Bytes;
use trefoil_model::Type;

use super::function::{Body, Call, Function, Output};
use super::time;
use crate::values::{NUMERIC_TYPES, canonical, temporal, text};

/// The types other than numbers that can be cast to text.
const PRINTABLE: [Type; 7] =
    [Type::Inet, Type::Boolean, Type::TimeUuid, Type::Timestamp, Type::Date, Type::Time, Type::Uuid];

pub(crate) fn cast_name(ty: &Type) -> String {
    format!("cast_as_{ty}")
}

/// A function that reinterprets the bytes of a value as another type, if they are valid for it.
pub(crate) fn conversion(from: &Type, to: &Type) -> Function {
    Function::new(&cast_name(to), [from.clone()], to.clone(), reinterpret)
}

pub(super) fn overloads(name: &str) -> Vec<Function> {
    let after = |prefixes: &[&str]| Type::from_word(prefixes.iter().find_map(|prefix| name.strip_prefix(prefix))?);
    let before = |suffixes: &[&str]| Type::from_word(suffixes.iter().find_map(|suffix| name.strip_suffix(suffix))?);
    if let Some(to) = after(&["cast_as_"]) {
        return casts(name, &to);
    }

    match (after(&["blob_as_", "blobas"]), before(&["_as_blob", "asblob"])) {
        (Some(Type::Blob), _) | (None, None) => Vec::new(),
        (Some(to), _) => vec![Function::new(name, [Type::Blob], to, reinterpret)],
        (_, Some(from)) => vec![Function::new(name, [from], Type::Blob, reinterpret)],
    }
}

fn casts(name: &str, to: &Type) -> Vec<Function> {
    let (sources, body): (Vec<Type>, Body) = match to {
        Type::Ascii | Type::Text => ([&NUMERIC_TYPES[..], &PRINTABLE, &[Type::Ascii]].concat(), print),
        Type::Date => (vec![Type::TimeUuid, Type::Timestamp], time::convert),
        Type::Timestamp => (vec![Type::TimeUuid, Type::Date], time::convert),
        _ if NUMERIC_TYPES.contains(to) && *to != Type::Counter => (NUMERIC_TYPES.into(), numeric),
        _ => return Vec::new(),
    };
    sources.into_iter().filter(|from| from != to).map(|from| Function::new(name, [from], to.clone(), body)).collect()
}

fn reinterpret(call: &Call) -> Output {
    let Some(bytes) = call.arguments[0].clone() else { return Ok(None) };
    if let ([Type::Int], Type::Date, Ok(stored)) =
        (&call.function.parameters[..], &call.function.result, bytes[..].try_into())
        && temporal::days_of_stored(u32::from_be_bytes(stored)).is_none()
    {
        return Err(call.invalid("the number is not the stored form of a date in the years 0 to 9999"));
    }
    canonical(&call.function.result, bytes).map(Some).map_err(|error| call.invalid(error))
}

fn print(call: &Call) -> Output {
    let Some(bytes) = call.argument(0) else { return Ok(None) };
    Ok(call.checked(text::print(&call.function.parameters[0], bytes))?.map(Bytes::from))
}

fn numeric(call: &Call) -> Output {
    let Some(number) = call.number(0)? else { return Ok(None) };
    let ty = &call.function.result;
    let vanishes = match ty {
        Type::Float => number.to_f32() == 0.0,
        Type::Double => number.to_f64() == 0.0,
        _ => false,
    };
    call.numeric_result(if vanishes && !number.is_zero() { Err(number.out_of_range(ty)) } else { Ok(number) })
}
