//! Converts a value of a Parquet file to the type of a column. Only `--round` lets a conversion change the value.

use std::sync::Arc;

use jiff::SignedDuration;
use jiff::civil::Date;
use jiff::tz::{AmbiguousOffset, TimeZone};
use num_bigint::BigInt;
use trefoil_model::{Type, Value};
use uuid::Uuid;

use super::datum::{DAY_NS, Datum};
use super::schema::DURATION_FIELDS;
use crate::formats::spelling::Spelling;
use crate::values::{json, text};

/// The limit of exact integers in a double. A larger double may be the rounded form of another integer.
const EXACT_DOUBLE_MAX: f64 = (1u64 << f64::MANTISSA_DIGITS) as f64;
/// The limit of exact integers in a float.
const EXACT_FLOAT_MAX: f32 = (1u32 << f32::MANTISSA_DIGITS) as f32;

/// The datum as a valid value of `ty`; `None` is null.
pub fn to_value(datum: &Datum, ty: &Type, spelling: &Spelling) -> Result<Option<Value>, String> {
    let value = nullable(datum, ty, spelling)?;
    if let Some(value) = &value {
        value.encode(ty).map_err(|error| error.to_string())?;
    }
    Ok(value)
}

fn nullable(datum: &Datum, ty: &Type, spelling: &Spelling) -> Result<Option<Value>, String> {
    match datum {
        Datum::Null => Ok(None),
        _ => convert(datum, ty, spelling).map(Some),
    }
}

fn convert(datum: &Datum, ty: &Type, spelling: &Spelling) -> Result<Value, String> {
    let all =
        |data: &[Datum], ty: &Type| data.iter().map(|datum| convert(datum, ty, spelling)).collect::<Result<_, _>>();
    Ok(match (datum, ty) {
        (Datum::Null, _) => return Err("a collection cannot contain null".to_owned()),
        (Datum::Boolean(value), Type::Boolean) => Value::Boolean(*value),
        (Datum::Integer(_) | Datum::Float(_) | Datum::Double(_) | Datum::Decimal(..), _) => match ty {
            Type::Timestamp | Type::Date => spelling.since_1970(&datum.text(), ty)?,
            _ => number(datum, ty).or_else(|reason| spelling.rounded(&datum.text(), ty, reason))?,
        },
        (Datum::Binary(bytes), Type::Blob) => Value::Blob(bytes.clone()),
        (Datum::Binary(bytes), Type::Uuid | Type::TimeUuid) if let Ok(uuid) = Uuid::from_slice(bytes) => {
            Value::Uuid(uuid)
        }
        (Datum::Text(bytes), _) | (Datum::Binary(bytes), Type::Ascii | Type::Text) => {
            let invalid = |error: std::str::Utf8Error| format!("invalid UTF-8 at byte {}", error.valid_up_to());
            spelling.value(str::from_utf8(bytes).map_err(invalid)?, ty)?
        }
        (Datum::Uuid(uuid), Type::Uuid | Type::TimeUuid) => Value::Uuid(*uuid),
        (Datum::Uuid(uuid), Type::Ascii | Type::Text) => Value::Text(uuid.to_string()),
        (Datum::Date(value), Type::Date) | (Datum::Time(value), Type::Time) => Value::Integer(*value),
        // pandas has no type for dates.
        (Datum::Timestamp { ns, .. }, Type::Date) if ns % DAY_NS == 0 => Value::Integer((ns / DAY_NS) as i64),
        (Datum::Timestamp { .. }, Type::Date) => return Err(inexact(datum, ty)),
        (Datum::Timestamp { ns, is_utc }, Type::Timestamp) => {
            let ms = spelling.milliseconds(*ns, || datum.text())?;
            Value::Integer(if *is_utc {
                ms
            } else {
                in_zone(ms, &spelling.zone()).map_err(|why| datum.text() + why)?
            })
        }
        (Datum::Interval([months, days, ms]), Type::Duration) => {
            let [months, days] = [months, days].map(|part| i32::try_from(*part).map_err(|_| inexact(datum, ty)));
            Value::Duration { months: months?, days: days?, nanos: i64::from(*ms) * 1_000_000 }
        }
        (Datum::Struct(fields), Type::Duration) => duration(fields, spelling)?,
        (Datum::List(data), Type::List { element, .. } | Type::Vector { element, .. }) => {
            Value::List(all(data, element)?)
        }
        (Datum::List(data), Type::Set { element, .. }) => Value::Set(all(data, element)?),
        (Datum::Map(pairs), Type::Map { key, value, .. }) => {
            let pair =
                |pair: &(Datum, Datum)| Ok((convert(&pair.0, key, spelling)?, convert(&pair.1, value, spelling)?));
            Value::Map(pairs.iter().map(pair).collect::<Result<_, String>>()?)
        }
        (Datum::List(data), Type::Tuple(types)) => tuple(data.iter(), types, spelling)?,
        (Datum::Struct(fields), Type::Tuple(types)) => tuple(fields.iter().map(|(_, datum)| datum), types, spelling)?,
        (Datum::Struct(fields), Type::User { definition, .. }) => {
            let members: Vec<(&str, &Type)> = definition.fields.iter().map(|field| (&*field.name, &field.ty)).collect();
            Value::Tuple(by_name(fields, &members, spelling)?)
        }
        _ => return Err(mismatch(datum, ty)),
    })
}

fn mismatch(datum: &Datum, ty: &Type) -> String {
    format!("a Parquet {} cannot be converted to {ty}", datum.kind())
}

fn inexact(datum: &Datum, ty: &Type) -> String {
    format!("the {} {} cannot be stored as {ty} without changing it", datum.kind(), datum.text())
}

/// The instant of a local time, both in milliseconds since 1970. The error continues a sentence about the time.
fn in_zone(ms: i64, zone: &TimeZone) -> Result<i64, &'static str> {
    const OUT_OF_RANGE: &str = " is out of range";
    if let Ok(offset) = zone.to_fixed_offset() {
        return ms.checked_sub(i64::from(offset.seconds()) * 1_000).ok_or(OUT_OF_RANGE);
    }

    // Unlike jiff's timestamps, its civil times reach the end of the year 9999.
    let local = Date::constant(1970, 1, 1).at(0, 0, 0, 0).checked_add(SignedDuration::from_millis(ms));
    match zone.to_ambiguous_timestamp(local.map_err(|_| OUT_OF_RANGE)?).offset() {
        AmbiguousOffset::Unambiguous { offset } => Ok(ms - i64::from(offset.seconds()) * 1_000),
        _ => Err(" is skipped or repeated by a clock change in that zone"),
    }
}

fn tuple<'a>(
    data: impl ExactSizeIterator<Item = &'a Datum>,
    types: &[Type],
    spelling: &Spelling,
) -> Result<Value, String> {
    if data.len() != types.len() {
        return Err(format!("the tuple has {} components, but the file has {}", types.len(), data.len()));
    }
    data.zip(types).map(|(datum, ty)| nullable(datum, ty, spelling)).collect::<Result<_, _>>().map(Value::Tuple)
}

/// The values of a struct in the order of `members`. Members that it lacks are null.
fn by_name(
    fields: &[(Arc<str>, Datum)],
    members: &[(&str, &Type)],
    spelling: &Spelling,
) -> Result<Vec<Option<Value>>, String> {
    let mut values = vec![None; members.len()];
    for (name, datum) in fields {
        let fault = |reason: &str| format!("field {}: {reason}", text::shown(name));
        let at = members.iter().position(|(member, _)| *member == &**name);
        let at = at.ok_or_else(|| fault("the column's type has no such field"))?;
        let value = nullable(datum, members[at].1, spelling).map_err(|reason| fault(&reason))?;
        if std::mem::replace(&mut values[at], value).is_some() {
            return Err(fault("appears twice"));
        }
    }
    Ok(values)
}

fn duration(fields: &[(Arc<str>, Datum)], spelling: &Spelling) -> Result<Value, String> {
    let members = DURATION_FIELDS;
    let parts = by_name(fields, &members.each_ref().map(|(name, ty)| (*name, ty)), spelling)?;
    if let [Some(Value::Integer(months)), Some(Value::Integer(days)), Some(Value::Integer(nanos))] = parts[..]
        && let (Ok(months), Ok(days)) = (i32::try_from(months), i32::try_from(days))
    {
        return Ok(Value::Duration { months, days, nanos });
    }
    Err("a duration needs the fields months and days, of 32 bits each, and nanoseconds".to_owned())
}

fn number(datum: &Datum, ty: &Type) -> Result<Value, String> {
    let value = match (datum, ty) {
        (_, Type::TinyInt | Type::SmallInt | Type::Int | Type::BigInt | Type::Counter) => match datum {
            Datum::Integer(value) => i64::try_from(*value).ok(),
            _ => integer(datum).and_then(|value| i64::try_from(value).ok()),
        }
        .map(Value::Integer),
        (_, Type::VarInt) => integer(datum).map(Value::VarInt),
        (_, Type::Decimal) => decimal(datum).map(|(unscaled, scale)| Value::Decimal { scale, unscaled }),
        (Datum::Float(value), Type::Float) => Some(Value::Float(*value)),
        (Datum::Float(value), Type::Double) => Some(Value::Double((*value).into())),
        (Datum::Double(value), Type::Double) => Some(Value::Double(*value)),
        (Datum::Double(value), Type::Float) if value.is_nan() || f64::from(*value as f32) == *value => {
            Some(Value::Float(*value as f32))
        }
        // 0.1 is not exactly a float, but it loses nothing as one: the float prints as 0.1 again.
        (_, Type::Float) => {
            datum.text().parse().ok().filter(|near| is_same_number(&Datum::Float(*near), datum)).map(Value::Float)
        }
        (_, Type::Double) => {
            datum.text().parse().ok().filter(|near| is_same_number(&Datum::Double(*near), datum)).map(Value::Double)
        }
        _ => return Err(mismatch(datum, ty)),
    };

    value.ok_or_else(|| inexact(datum, ty))
}

/// The unscaled value and the scale of a finite number; for floating point, those of its shortest text form.
fn decimal(datum: &Datum) -> Option<(BigInt, i32)> {
    match datum {
        Datum::Integer(value) => Some(((*value).into(), 0)),
        Datum::Decimal(unscaled, scale) => Some((unscaled.clone(), *scale)),
        _ => match json::parse_text(&datum.text(), &Type::Decimal) {
            Ok(Value::Decimal { scale, unscaled }) => Some((unscaled, scale)),
            _ => None,
        },
    }
}

/// Like [`decimal`], without trailing zeros, so that equal numbers have equal results.
fn reduced(datum: &Datum) -> Option<(BigInt, i64)> {
    let (mut unscaled, scale) = decimal(datum)?;
    let mut scale = if unscaled == BigInt::ZERO { 0 } else { i64::from(scale) };
    while unscaled != BigInt::ZERO && &unscaled % 10 == BigInt::ZERO {
        (unscaled, scale) = (unscaled / 10, scale - 1);
    }
    Some((unscaled, scale))
}

fn is_same_number(one: &Datum, other: &Datum) -> bool {
    reduced(one).is_some_and(|one| Some(one) == reduced(other))
}

/// The number, if it is a whole one. pandas stores integers as doubles in a column that has nulls.
fn integer(datum: &Datum) -> Option<BigInt> {
    match datum {
        Datum::Float(value) => (value.fract() == 0.0 && value.abs() < EXACT_FLOAT_MAX).then(|| (*value as i64).into()),
        Datum::Double(value) => {
            (value.fract() == 0.0 && value.abs() < EXACT_DOUBLE_MAX).then(|| (*value as i64).into())
        }
        _ => {
            let (unscaled, scale) = reduced(datum)?;
            Some(unscaled * BigInt::from(10).pow(u8::try_from(-scale).ok()?.into()))
        }
    }
}
