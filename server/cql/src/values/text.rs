//! Converts scalar values from and to text, for literals, CAST and JSON.

use std::fmt::Write;
use std::net::IpAddr;
use std::str::FromStr;

use bytes::Bytes;
use trefoil_model::calendar::Date;
use trefoil_model::text::write_blob;
use trefoil_model::{Type, Value};
use uuid::Uuid;

use super::decimal::parse_integer;
use super::{Checked, Decimal, Duration, Number, is_numeric, temporal};

/// Like `parse`, for a text that was written in quotes. Unlike a bare number, '20240501' may be meant as a date.
pub(crate) fn parse_quoted(ty: &Type, text: &str) -> Checked<Bytes> {
    if matches!(ty, Type::Timestamp | Type::Time) && temporal::is_compact_form(text) {
        return Err(
            "the digits are ambiguous; write separators as in 2011-02-03 or 08:12:54, or a number without quotes"
                .to_owned(),
        );
    }
    parse(ty, text)
}

/// The value of `text` as a `ty`. A blob is written with `0x`.
pub(crate) fn parse(ty: &Type, text: &str) -> Checked<Bytes> {
    let expected = |form: &str| format!("expected {form}");
    let value = match ty {
        Type::Ascii | Type::Text => Value::Text(text.to_owned()),
        Type::Blob => return parse_hex(text).ok_or_else(|| expected("0x and an even number of hexadecimal digits")),
        Type::Date => Value::Integer(temporal::parse_date(text).ok_or_else(|| expected("a date such as 2011-02-03"))?),
        Type::Time => {
            Value::Integer(temporal::parse_time(text).ok_or_else(|| expected("a time such as 08:12:54.123"))?)
        }
        Type::Boolean if text.is_empty() => return Ok(Bytes::new()),
        Type::Boolean => Value::Boolean(text.to_ascii_lowercase().parse().map_err(|_| expected("true or false"))?),
        Type::Inet | Type::Timestamp | Type::Uuid | Type::TimeUuid if text.is_empty() => return Ok(Bytes::new()),
        Type::Int | Type::BigInt | Type::Float | Type::Double | Type::Decimal if text.is_empty() => {
            return Ok(Bytes::new());
        }
        Type::TinyInt | Type::SmallInt | Type::Int | Type::BigInt | Type::Counter => {
            Value::Integer(text.parse().map_err(|_| expected("an integer within the range of the type"))?)
        }
        Type::VarInt => Value::VarInt(parse_integer(text)?),
        Type::Decimal => return Number::Decimal(Decimal::parse(text)?).encode(ty),
        Type::Float => Value::Float(parse_float(text)?),
        Type::Double => Value::Double(parse_float(text)?),
        Type::Timestamp if temporal::begins_with_missing_day(text) => {
            return Err("the month has no such day".to_owned());
        }
        Type::Timestamp => Value::Integer(temporal::parse_timestamp(text).ok_or_else(|| {
            expected("a timestamp such as 2011-02-03 04:05:06.789+0100; time zones must be given as offsets")
        })?),
        Type::Duration => Duration::parse(text)?,
        Type::Uuid | Type::TimeUuid => {
            Value::Uuid(Uuid::try_parse(text).ok().filter(|_| text.len() == 36).ok_or_else(|| expected("a UUID"))?)
        }
        Type::Inet => Value::Inet(text.parse::<IpAddr>().map_err(|_| expected("an IP address"))?.to_canonical()),
        _ => return Err(expected(&format!("a value of type {ty}, not a scalar"))),
    };
    value.encode(ty).map_err(|error| error.to_string())
}

/// The nearest float or double. That must not be infinite or zero unless the number is.
fn parse_float<T: FromStr + Copy + Into<f64>>(text: &str) -> Checked<T> {
    let text = text.trim();
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    // Rust also reads `inf` and `nan`.
    let is_java = !unsigned.starts_with(char::is_alphabetic) || unsigned == "NaN" || unsigned == "Infinity";
    let value: T = text.parse().ok().filter(|_| is_java).ok_or("expected a number")?;

    let mut mantissa = text.bytes().take_while(|byte| !matches!(byte, b'e' | b'E'));
    if (value.into() == 0.0 || value.into().is_infinite()) && mantissa.any(|byte| matches!(byte, b'1'..=b'9')) {
        return Err("the number is out of range".to_owned());
    }
    Ok(value)
}

pub(crate) fn parse_hex(text: &str) -> Option<Bytes> {
    let digits = text.strip_prefix("0x").or_else(|| text.strip_prefix("0X"))?;
    hex::decode(digits).ok().map(Bytes::from)
}

/// A scalar value as CAST prints it; `None` if it is empty and its type has no such value.
pub(crate) fn print(ty: &Type, bytes: &Bytes) -> Checked<Option<String>> {
    let mut out = String::new();
    Ok(write(&mut out, ty, bytes)?.then_some(out))
}

/// Appends a scalar value as CAST prints it. Returns false if the value has no text; see `print`.
pub(crate) fn write(out: &mut String, ty: &Type, bytes: &Bytes) -> Checked<bool> {
    if is_numeric(ty) {
        return Ok(Number::decode(ty, bytes)?.is_some_and(|number| write!(out, "{number}").is_ok()));
    }

    match (Value::decode(ty, bytes).map_err(|error| error.to_string())?, ty) {
        (Some(Value::Text(text)), _) => out.push_str(&text),
        (Some(Value::Blob(blob)), _) => write_blob(out, &blob),
        (Some(Value::Boolean(value)), _) => out.push_str(if value { "true" } else { "false" }),
        (Some(Value::Integer(days)), Type::Date) => out.push_str(&Date::from_days(days).to_string()),
        (Some(Value::Integer(nanos)), Type::Time) => out.push_str(&temporal::print_time(nanos)),
        (Some(Value::Integer(ms)), _) => out.push_str(&temporal::print_timestamp(ms, 'T')),
        (Some(Value::Uuid(uuid)), _) => out.push_str(uuid.hyphenated().encode_lower(&mut Uuid::encode_buffer())),
        (Some(Value::Inet(address)), _) => out.push_str(&match address.to_canonical() {
            IpAddr::V4(address) => address.to_string(),
            IpAddr::V6(address) => address.segments().map(|segment| format!("{segment:x}")).join(":"),
        }),
        (Some(Value::Duration { .. }), _) => {
            return Ok(Duration::decode(bytes).is_some_and(|duration| write!(out, "{duration}").is_ok()));
        }
        _ => return Ok(false),
    }
    Ok(true)
}
