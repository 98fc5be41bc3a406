//! JSON that the usual libraries of applications read and write without configuration, and without losing anything.
//!
//! Unlike in Cassandra's dialect, a blob is in base64, timestamps and durations are in ISO 8601, and a name is written
//! as it is. Numbers that a double cannot hold are strings.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use serde_json::Value as Json;
use trefoil_model::Type;

use super::read::Budget;
use super::{Dialect, iso, read, write};
use crate::values::{Checked, Duration, is_numeric, temporal, text};
use crate::{Error, Result};

/// Parses a whole document.
pub fn parse(document: &str) -> Result<Json> {
    read::parse(document.as_bytes(), &Budget::default()).map_err(Error::invalid)
}

/// The value of type `ty` that `json` stands for; `None` is null.
pub fn value(ty: &Type, json: &Json) -> Result<Option<Bytes>> {
    read::value(Dialect::Plain, ty, json, &Budget::default()).map_err(Error::invalid)
}

/// Appends the object of one row, from the name, type and value of each column.
pub fn write_row<'a>(
    out: &mut String,
    columns: impl Iterator<Item = (&'a str, &'a Type, Option<&'a Bytes>)>,
) -> Result<()> {
    write::object(Dialect::Plain, out, columns).map_err(write::unprintable)
}

pub(super) fn read_string(ty: &Type, text: &str) -> Checked<Bytes> {
    match ty {
        Type::Text | Type::Ascii => text::parse(ty, text),
        Type::Blob => read_blob(text),
        _ if text.is_empty() => Err("the text is empty; send null instead".to_owned()),
        // The stored form of a date is no use to an application.
        Type::Date if text.parse::<u32>().is_ok() => Err("expected a date such as 2011-02-03".to_owned()),
        // Libraries print a local time like this, which is not meant as UTC.
        Type::Timestamp if temporal::is_local_timestamp(text) => {
            Err("the timestamp has no time zone; end it with Z or an offset such as +01:00".to_owned())
        }
        Type::Date | Type::Timestamp => text::parse_quoted(ty, iso::shorten_year(text).as_deref().unwrap_or(text)),
        Type::Duration => text::parse_quoted(ty, iso::duration_to_cql(text).as_deref().unwrap_or(text)),
        _ => text::parse_quoted(ty, text),
    }
}

/// Every other interface writes a blob as `0xcafe01`, which is also the base64 of other bytes. So is a digest such as
/// MD5's in hexadecimal, and real base64 of that length has other characters too.
fn read_blob(text: &str) -> Checked<Bytes> {
    let is_digest = text.len() >= 32 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    if is_digest || text::parse_hex(text).is_some() {
        let advice = r#"convert it, or if it is base64, put "base64:" before it"#;
        return Err(format!("expected base64, but the text looks like hexadecimal; {advice}"));
    }

    let digits = text.strip_prefix("base64:").unwrap_or(text);
    BASE64_STANDARD.decode(digits).map(Bytes::from).map_err(|_| "expected base64".to_owned())
}

pub(super) fn read_number(ty: &Type, digits: &str) -> Checked<Bytes> {
    if !is_numeric(ty) && *ty != Type::Timestamp {
        return Err(format!("a number is no value of type {ty}"));
    }
    text::parse(ty, digits)
}

/// Appends a scalar that is not a text.
pub(super) fn write_scalar(out: &mut String, ty: &Type, bytes: &Bytes) -> Checked<()> {
    let printed = match ty {
        Type::Blob => Some(BASE64_STANDARD.encode(bytes)),
        Type::Date | Type::Timestamp => text::print(ty, bytes)?.map(iso::expand_year),
        Type::Duration => text::print(ty, bytes)?.and(Duration::decode(bytes)).map(iso::print_duration),
        _ => text::print(ty, bytes)?,
    };
    let Some(printed) = printed else {
        out.push_str("null");
        return Ok(());
    };

    let is_bare = match ty {
        Type::Boolean | Type::TinyInt | Type::SmallInt | Type::Int => true,
        Type::Float | Type::Double => !write::is_special(&printed),
        _ => false,
    };
    let quote = if is_bare { "" } else { "\"" };
    out.extend([quote, &printed, quote]);
    Ok(())
}
