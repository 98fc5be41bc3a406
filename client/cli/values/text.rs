//! Scalar values as text: one form for each type, the same in JSON strings, CSV fields and error messages.
//!
//! The text form of a composite value is JSON, so `json::parse_text` and `json::print_text` serve all types.
//!
//! `docs/data-model.md` lists the forms. **Invariant:** parsing a printed value gives an equal value, and each value
//! has exactly one printed form (except that a NaN loses its payload). [`parse_scalar`] rejects input that would have
//! to be truncated or guessed at. It rounds only a `float` or `double`, to the nearest one, and never to zero.

mod calendar;
mod duration;

use std::fmt::Write;

use jiff::civil::Time;
use num_bigint::BigInt;
use trefoil_model::text::{clock, write_blob, write_duration};
use trefoil_model::{Type, Value};
use uuid::Uuid;

/// The maximum number of digits of a varint or a decimal. Parsing time grows with the square of that number.
const DIGITS_MAX: usize = 100_000;
/// The limit of zeros after the point with which a decimal is written. Beyond it, the decimal gets an exponent.
const LEADING_ZEROS_MAX: usize = 6;

/// Parses `text` as a value of the scalar type `ty`.
pub fn parse_scalar(text: &str, ty: &Type) -> Result<Value, String> {
    let value = match ty {
        Type::Ascii | Type::Text => Some(Value::Text(text.to_owned())),
        Type::Blob => blob(text),
        Type::Boolean => text.parse().ok().map(Value::Boolean),
        Type::TinyInt => integer::<i8>(text)?,
        Type::SmallInt => integer::<i16>(text)?,
        Type::Int => integer::<i32>(text)?,
        Type::BigInt | Type::Counter => integer::<i64>(text)?,
        Type::VarInt => digits(text)?.map(Value::VarInt),
        Type::Decimal => decimal(text)?,
        Type::Float => float(text, f32::NAN, f32::INFINITY, f32::is_finite)?.map(Value::Float),
        Type::Double => float(text, f64::NAN, f64::INFINITY, f64::is_finite)?.map(Value::Double),
        Type::Date => calendar::date(text)?,
        Type::Time => time(text),
        Type::Timestamp => calendar::timestamp(text)?,
        Type::Duration => Some(duration::parse(text)?),
        Type::Uuid | Type::TimeUuid => uuid(text),
        Type::Inet => text.parse().ok().map(Value::Inet),
        _ => None,
    };
    value.ok_or_else(|| format!("{} is not a valid {}; expected {}", shown(text), ty, form(ty)))
}

/// Writes a value of the scalar type `ty`, and nothing for a composite value.
pub fn print_scalar(value: &Value, ty: &Type, out: &mut String) {
    // Writing to a String does not fail.
    let _ = match value {
        Value::Boolean(value) => write!(out, "{value}"),
        Value::Integer(value) => match ty {
            Type::Date => calendar::print_date(*value, out),
            Type::Time => print_time(*value, out),
            Type::Timestamp => calendar::print_timestamp(*value, out),
            _ => write!(out, "{value}"),
        },
        Value::Float(value) if value.is_finite() => write!(out, "{value:?}"),
        Value::Float(value) => out.write_str(infinite(f64::from(*value))),
        Value::Double(value) if value.is_finite() => write!(out, "{value:?}"),
        Value::Double(value) => out.write_str(infinite(*value)),
        Value::Text(value) => out.write_str(value),
        Value::Blob(bytes) => return write_blob(out, bytes),
        Value::Uuid(value) => write!(out, "{value}"),
        Value::Inet(value) => write!(out, "{value}"),
        Value::VarInt(value) => write!(out, "{value}"),
        Value::Decimal { scale, unscaled } => print_decimal(*scale, unscaled, out),
        Value::Duration { months, days, nanos } => write_duration(out, i64::from(*months), i64::from(*days), *nanos),
        Value::List(_) | Value::Set(_) | Value::Map(_) | Value::Tuple(_) => Ok(()),
    };
}

/// The expected text form of a type, for error messages.
pub fn form(ty: &Type) -> &'static str {
    match ty {
        Type::Ascii | Type::Text => "text",
        Type::Blob => "0x followed by pairs of hex digits",
        Type::Boolean => "true or false",
        Type::TinyInt | Type::SmallInt | Type::Int | Type::BigInt | Type::Counter | Type::VarInt => "an integer",
        Type::Decimal => "a number like -12.50 or 1e-9",
        Type::Float | Type::Double => "a number, NaN, Infinity or -Infinity",
        Type::Date => "a date like 2013-01-31",
        Type::Time => "a time of day like 23:59:59.5",
        Type::Timestamp => "a timestamp like 2013-01-31T23:59:59.5Z",
        Type::Duration => "a duration like 1y2mo3d4h5m6s7ms8us9ns",
        Type::Uuid | Type::TimeUuid => "a UUID like 123e4567-e89b-12d3-a456-426614174000",
        Type::Inet => "an IPv4 or IPv6 address",
        Type::List { .. } | Type::Set { .. } => "a JSON array",
        Type::Vector { .. } => "a JSON array with one element per dimension",
        Type::Tuple(_) => "a JSON array with one element per component",
        Type::Map { .. } => "a JSON object",
        Type::User { .. } => "a JSON object with one member per field",
    }
}

/// A text in quotes for a message, truncated if it is long.
pub fn shown(text: &str) -> String {
    match text.char_indices().nth(60) {
        Some((end, _)) => format!("{:?}...", &text[..end]),
        None => format!("{text:?}"),
    }
}

/// A JSON value for a message, truncated if it is long.
pub fn shown_json(json: &serde_json::Value) -> String {
    match json {
        serde_json::Value::String(text) => shown(text),
        other => {
            let text = other.to_string();
            match text.char_indices().nth(60) {
                Some((end, _)) => format!("{}...", &text[..end]),
                None => text,
            }
        }
    }
}

/// Whether the text is decimal digits with an optional leading minus.
fn is_integer(text: &str) -> bool {
    let digits = text.strip_prefix('-').unwrap_or(text);
    !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit())
}

fn integer<T: TryFrom<i64>>(text: &str) -> Result<Option<Value>, String> {
    if !is_integer(text) {
        return Ok(None);
    }
    match text.parse::<i64>().ok().filter(|&value| T::try_from(value).is_ok()) {
        Some(value) => Ok(Some(Value::Integer(value))),
        None => {
            let last = u64::MAX >> (65 - 8 * size_of::<T>());
            Err(format!("{} is out of range; expected -{} to {last}", shown(text), last + 1))
        }
    }
}

fn digits(text: &str) -> Result<Option<BigInt>, String> {
    if !is_integer(text) {
        return Ok(None);
    }
    if text.len() > DIGITS_MAX {
        return Err(format!("the number has {} digits; the limit is {DIGITS_MAX}", text.len()));
    }
    Ok(text.parse().ok())
}

/// Parses `[-]digits[.digits][e[-]digits]`. The digits after the point and the exponent determine the scale.
fn decimal(text: &str) -> Result<Option<Value>, String> {
    let (number, exponent) = match text.split_once(['e', 'E']) {
        Some((number, exponent)) => (number, exponent.strip_prefix('+').unwrap_or(exponent)),
        None => (text, "0"),
    };
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let fraction_given = number.len() > whole.len();
    if !is_integer(whole) || !is_integer(exponent) || (fraction_given && !is_plain_digits(fraction)) {
        return Ok(None);
    }

    let Some(unscaled) = digits(&[whole, fraction].concat())? else { return Ok(None) };
    let scale = exponent.parse::<i64>().ok().and_then(|exponent| (fraction.len() as i64).checked_sub(exponent));
    match scale.and_then(|scale| i32::try_from(scale).ok()) {
        Some(scale) => Ok(Some(Value::Decimal { scale, unscaled })),
        None => Err(format!("{} has an exponent out of range; the scale must fit in 32 bits", shown(text))),
    }
}

fn is_plain_digits(text: &str) -> bool {
    is_integer(text) && !text.starts_with('-')
}

fn print_decimal(scale: i32, unscaled: &BigInt, out: &mut String) -> std::fmt::Result {
    let text = unscaled.to_string();
    let (sign, digits) = text.strip_prefix('-').map_or(("", text.as_str()), |digits| ("-", digits));
    match usize::try_from(scale) {
        Ok(0) => write!(out, "{text}"),
        Ok(scale) if scale < digits.len() + LEADING_ZEROS_MAX => {
            // The padding is built by hand, because `format!` limits a width to 65,535.
            let padded = "0".repeat((scale + 1).saturating_sub(digits.len())) + digits;
            let (whole, fraction) = padded.split_at(padded.len() - scale);
            write!(out, "{sign}{whole}.{fraction}")
        }
        _ => write!(out, "{text}e{}", -i64::from(scale)),
    }
}

fn float<F>(text: &str, nan: F, infinity: F, is_finite: fn(F) -> bool) -> Result<Option<F>, String>
where
    F: std::str::FromStr + std::ops::Neg<Output = F> + Copy + Default + PartialEq,
{
    match text {
        "NaN" => return Ok(Some(nan)),
        "Infinity" => return Ok(Some(infinity)),
        "-Infinity" => return Ok(Some(-infinity)),
        _ => {}
    }

    if !starts_with_digit(text) {
        return Ok(None);
    }
    match text.parse::<F>() {
        Ok(value) if value == F::default() && !is_zero(text) => {
            Err(format!("{} would be rounded to zero", shown(text)))
        }
        Ok(value) if is_finite(value) => Ok(Some(value)),
        Ok(_) => Err(format!("{} is out of range", shown(text))),
        Err(_) => Ok(None),
    }
}

/// Whether [`parse_scalar`] refuses `text` only because it is too small for the float or double `ty`.
pub fn rounds_to_zero(text: &str, ty: &Type) -> bool {
    let is_read_as_zero = match ty {
        Type::Float => text.parse::<f32>() == Ok(0.0),
        Type::Double => text.parse::<f64>() == Ok(0.0),
        _ => false,
    };
    is_read_as_zero && starts_with_digit(text) && !is_zero(text)
}

/// Whether a digit follows the optional minus.
fn starts_with_digit(number: &str) -> bool {
    number.strip_prefix('-').unwrap_or(number).starts_with(|first: char| first.is_ascii_digit())
}

fn is_zero(number: &str) -> bool {
    number.bytes().take_while(|byte| !matches!(byte, b'e' | b'E')).all(|byte| !matches!(byte, b'1'..=b'9'))
}

fn infinite(value: f64) -> &'static str {
    if value.is_nan() {
        "NaN"
    } else if value > 0.0 {
        "Infinity"
    } else {
        "-Infinity"
    }
}

fn blob(text: &str) -> Option<Value> {
    hex::decode(text.strip_prefix("0x")?).ok().map(|bytes| Value::Blob(bytes.into()))
}

/// Formats bytes like a blob: `0x` and hex digits.
pub fn hex(bytes: &[u8]) -> String {
    let mut out = String::new();
    write_blob(&mut out, bytes);
    out
}

fn uuid(text: &str) -> Option<Value> {
    let value = Uuid::try_parse(text).ok()?;
    (text.len() == 36).then_some(Value::Uuid(value))
}

/// Whether `text` begins like `pattern`, where a 0 stands for any digit.
fn begins_like(text: &str, pattern: &str) -> bool {
    text.len() >= pattern.len()
        && text.bytes().zip(pattern.bytes()).all(|(byte, like)| match like {
            b'0' => byte.is_ascii_digit(),
            _ => byte == like,
        })
}

fn time(text: &str) -> Option<Value> {
    // Refuse second 60, which other tools accept as a leap second. This type has no leap seconds.
    if !begins_like(text, "00:00:00") || text[6..].starts_with("60") {
        return None;
    }
    let time: Time = match text[8..].strip_prefix('.') {
        None if text.len() == 8 => text.parse().ok()?,
        Some(fraction) if is_plain_digits(fraction) => text.parse().ok()?,
        _ => return None,
    };

    let seconds = (i64::from(time.hour()) * 60 + i64::from(time.minute())) * 60 + i64::from(time.second());
    Some(Value::Integer(seconds * 1_000_000_000 + i64::from(time.subsec_nanosecond())))
}

fn print_time(nanos: i64, out: &mut String) -> std::fmt::Result {
    out.push_str(&clock(nanos.div_euclid(1_000_000_000)));
    match nanos.rem_euclid(1_000_000_000) {
        0 => Ok(()),
        fraction => write!(out, ".{}", format!("{fraction:09}").trim_end_matches('0')),
    }
}

#[cfg(test)]
pub mod tests;
