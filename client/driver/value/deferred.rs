//! Values whose conversion is deferred until the type of their column is known.
//!
//! `IntoValue::into_value` neither knows that type nor can fail, and [`Value`] cannot get more variants. Times, named
//! fields and failed conversions therefore become placeholders, which [`resolve`] replaces when the request is built.
//! Each contains a *tag*: a duration with negative months and positive days. No column accepts such a duration, so a
//! placeholder can neither be stored nor be mistaken for a valid value.

use bytes::Bytes;
use trefoil_model::{Type, UserType, Value};
use trefoil_proto::convert::value::{from_model, null, raw, to_bytes};
use trefoil_proto::v1;
use trefoil_proto::v1::value::{Entries, Items, Kind};

/// The `months` field of every tag. The `days` field is a [`Type::code`] or one of the codes below.
const TAG_MONTHS: i32 = i32::MIN;
/// The code of a tag that begins a tuple of alternating field names and values.
const NAMED_FIELDS: i32 = 1_000;
/// The code of a tag that begins a tuple with the reason why a conversion failed.
const FAILED: i32 = 1_001;

fn tag(code: i32, number: i64) -> Value {
    Value::Duration { months: TAG_MONTHS, days: code, nanos: number }
}

/// The code and number of a tag.
fn as_tag(value: &v1::Value) -> Option<(i32, i64)> {
    match &value.kind {
        Some(Kind::Duration(tag)) if tag.months == TAG_MONTHS && tag.days > 0 => Some((tag.days, tag.nanos)),
        _ => None,
    }
}

/// A placeholder for a number that is valid only for `ty`, which gives it its unit.
pub(super) fn number_of(ty: &Type, number: i64) -> Value {
    tag(ty.code().into(), number)
}

/// A placeholder for a user-defined value with these fields, in any order.
pub(crate) fn named_fields(fields: Vec<(&str, Option<Value>)>) -> Value {
    let mut parts = vec![Some(tag(NAMED_FIELDS, 0))];
    parts.extend(fields.into_iter().flat_map(|(name, value)| [Some(Value::Text(name.to_owned())), value]));
    Value::Tuple(parts)
}

/// A placeholder that makes its request fail with `reason`.
pub(super) fn failed(reason: &str) -> Value {
    Value::Tuple(vec![Some(tag(FAILED, 0)), Some(Value::Text(reason.to_owned()))])
}

/// Whether `value` is or contains a placeholder.
pub(crate) fn is_deferred(value: &v1::Value) -> bool {
    match &value.kind {
        Some(Kind::List(parts) | Kind::Set(parts) | Kind::Tuple(parts)) => parts.items.iter().any(is_deferred),
        Some(Kind::Map(Entries { keys, values })) => keys.iter().chain(values).any(is_deferred),
        _ => as_tag(value).is_some(),
    }
}

/// Whether `value` is or contains a tuple that is not a placeholder.
pub(crate) fn has_tuple(value: &v1::Value) -> bool {
    match &value.kind {
        Some(Kind::Tuple(parts)) if parts.items.first().and_then(as_tag) != Some((NAMED_FIELDS, 0)) => true,
        Some(Kind::List(parts) | Kind::Set(parts) | Kind::Tuple(parts)) => parts.items.iter().any(has_tuple),
        Some(Kind::Map(Entries { keys, values })) => keys.iter().chain(values).any(has_tuple),
        _ => false,
    }
}

/// Like [`Value::encode`], for a value that may contain placeholders.
pub(crate) fn encode(value: &Value, ty: &Type) -> Result<Bytes, String> {
    value.encode(ty).or_else(|error| {
        let mut wire = from_model(value.clone());
        if !is_deferred(&wire) {
            return Err(error.to_string());
        }
        resolve(&mut wire, ty)?;
        to_bytes(wire, ty).map(Option::unwrap_or_default).map_err(|invalid| invalid.reason)
    })
}

/// Replaces the placeholders in a value of type `ty`. Other mistakes are left for the node to report.
pub(crate) fn resolve(value: &mut v1::Value, ty: &Type) -> Result<(), String> {
    if let Some((code, number)) = as_tag(value)
        && let Some(own) = u8::try_from(code).ok().and_then(Type::scalar)
    {
        if own != *ty {
            return Err(format!("expected {ty}, found {own}"));
        }
        // Unlike an integer, raw bytes are refused if the type has changed since the statement was prepared.
        *value = raw(Value::Integer(number).encode(ty).map_err(|error| error.to_string())?);
        return Ok(());
    }

    match &mut value.kind {
        Some(Kind::List(Items { items }) | Kind::Set(Items { items }) | Kind::Tuple(Items { items })) => {
            match items.first().and_then(as_tag) {
                Some((FAILED, _)) => Err(items.iter().map(text).collect()),
                Some((NAMED_FIELDS, _)) => {
                    *items = by_position(std::mem::take(items), ty)?;
                    Ok(())
                }
                _ => resolve_parts(items.iter_mut(), ty),
            }
        }
        Some(Kind::Map(Entries { keys, values })) => {
            resolve_parts(keys.iter_mut().zip(values).flat_map(|(key, value)| [key, value]), ty)
        }
        _ => Ok(()),
    }
}

fn resolve_parts<'a>(parts: impl Iterator<Item = &'a mut v1::Value>, ty: &Type) -> Result<(), String> {
    parts.enumerate().try_for_each(|(at, part)| ty.part(at).map_or(Ok(()), |ty| resolve(part, ty)))
}

/// Puts the parts of [`named_fields`] into the order of the type's fields.
fn by_position(parts: Vec<v1::Value>, ty: &Type) -> Result<Vec<v1::Value>, String> {
    let Type::User { definition, .. } = ty else { return Err(format!("expected {ty}, found a user-defined value")) };

    let mut fields = vec![null(); definition.fields.len()];
    let mut parts = parts.into_iter().skip(1);
    while let Some((name, mut value)) = parts.next().zip(parts.next()) {
        let name = text(&name);
        let at = field_position(definition, name)?;
        resolve(&mut value, &definition.fields[at].ty).map_err(|reason| format!("field {name}: {reason}"))?;
        fields[at] = value;
    }
    Ok(fields)
}

/// The index of a field, or an error that lists the fields.
pub(crate) fn field_position(definition: &UserType, name: &str) -> Result<usize, String> {
    definition.position(name).ok_or_else(|| {
        let names: Vec<&str> = definition.fields.iter().map(|field| field.name.as_str()).collect();
        format!("the type {} has no field {name}; its fields are {}", definition.name, names.join(", "))
    })
}

fn text(value: &v1::Value) -> &str {
    match &value.kind {
        Some(Kind::Text(text)) => text.as_str(),
        _ => "",
    }
}
