//! The CSV of cqlsh's COPY TO and COPY FROM.
//!
//! COPY TO escapes twice. It first formats text for display (`\\`, `\n`, `\x1b`); its CSV writer then escapes each
//! backslash and quote. COPY FROM undoes only the second step, so cqlsh corrupts its own files, and a field for COPY FROM
//! must be escaped only once. To tell the two apart, an export starts each field that contains a backslash with `""`.
//! COPY FROM ignores that pair, and COPY TO never writes it. Other fields read the same either way.

use std::borrow::Cow;
use std::fmt::Write;

use jiff::Timestamp;
use trefoil_model::cold::ColdSort;
use trefoil_model::{Column, ColumnKind, Type, Value};

use super::{Field, Quoting, literal};
use crate::values::json;

/// The error for files written before Python 3.10, whose CSV writer did not escape backslashes, so that `\\n` meant
/// something else.
pub const OLD_ESCAPES: &str = "the backslashes are not escaped as cqlsh escapes them on Python 3.10 or later, so they \
                               are ambiguous; export again with a newer Python, or with DSBulk";

/// The years 1 to 9999, which Python's dates cover, in milliseconds since 1970.
const PYTHON_MS: std::ops::Range<i64> = -62_135_596_800_000..253_402_300_800_000;

/// The years 0 to 9999, in days since 1970. cqlsh writes other dates as that number.
const FOUR_DIGIT_DAYS: std::ops::RangeInclusive<i64> = -719_528..=2_932_896;

/// Sorts columns as COPY does without a column list: the primary key, then the others by name.
pub fn order(columns: &mut [&Column]) {
    columns.cold_sort_by_key(|&column| match column.kind {
        ColumnKind::PartitionKey => (0, ""),
        ColumnKind::Clustering(_) => (1, ""),
        ColumnKind::Static | ColumnKind::Regular => (2, column.name.as_str()),
    });
}

/// Undoes the escapes for display.
pub fn unescape(field: Field<'_>, delimiter: u8) -> Result<Cow<'_, str>, String> {
    if field.quoting == Quoting::Verbatim || !field.text.contains('\\') {
        return Ok(Cow::Borrowed(field.text));
    }
    // Only the old writer quotes a field because of a backslash.
    if field.quoting == Quoting::Quoted && !field.text.contains(char::from(delimiter)) {
        return Err(OLD_ESCAPES.to_owned());
    }

    let mut out = String::with_capacity(field.text.len());
    let mut rest = field.text;
    while let Some((before, escape)) = rest.split_once('\\') {
        let (byte, length) = match escape.as_bytes() {
            [b'\\', ..] => (Some(b'\\'), 1),
            [b'n', ..] => (Some(b'\n'), 1),
            [b'r', ..] => (Some(b'\r'), 1),
            [b't', ..] => (Some(b'\t'), 1),
            [b'x', ..] => (escape.get(1..3).and_then(|digits| u8::from_str_radix(digits, 16).ok()), 3),
            _ => (None, 0),
        };
        out.push_str(before);
        out.push(char::from(byte.ok_or(OLD_ESCAPES)?));
        rest = &escape[length..];
    }

    Ok(Cow::Owned(out + rest))
}

/// Writes a field that is escaped only once.
pub fn print_verbatim(text: &str, separator: char, line: &mut String) {
    line.push_str("\"\"");
    for character in text.chars() {
        if matches!(character, '\\' | '"' | '\n' | '\r') || character == separator {
            line.push('\\');
        }
        line.push(character);
    }
}

/// Writes a value as COPY FROM reads it.
pub fn print(value: &Value, ty: &Type, out: &mut String) {
    match (value, ty) {
        (Value::Boolean(value), _) => out.push_str(if *value { "True" } else { "False" }),
        (Value::Integer(ms), Type::Timestamp) => print_timestamp(*ms, out),
        (Value::Integer(days), Type::Date) if !FOUR_DIGIT_DAYS.contains(days) => out.push_str(&days.to_string()),
        _ if ty.is_scalar() => json::print_text(value, ty, out),
        _ => literal::print(value, ty, print, out),
    }
}

fn print_timestamp(ms: i64, out: &mut String) {
    // COPY FROM converts a date to seconds in floating point, which loses a millisecond for some dates. Those are
    // written as a number, which is exact.
    let is_exact = PYTHON_MS.contains(&ms) && (ms as f64 / 1000.0 * 1000.0) as i64 == ms;
    // Writing to a string does not fail.
    let _ = match Timestamp::from_millisecond(ms) {
        Ok(instant) if is_exact => write!(out, "{}", instant.strftime("%Y-%m-%d %H:%M:%S%.3f+0000")),
        _ => write!(out, "{ms}"),
    };
}

/// Restores the leading zeros that COPY TO omits from a timestamp before the year 1000.
pub fn with_full_year(timestamp: &str) -> Cow<'_, str> {
    const LENGTH: usize = "0999-01-01 00:00:00.000+0000".len();
    match timestamp.find('-') {
        Some(digits @ 1..4) if timestamp.len() + 4 == LENGTH + digits => Cow::Owned("0".repeat(4 - digits) + timestamp),
        _ => Cow::Borrowed(timestamp),
    }
}
