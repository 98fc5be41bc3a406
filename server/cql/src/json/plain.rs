//! JSON that the usual libraries of applications read and write without configuration, and without losing anything.
//!
//! Unlike in Cassandra's dialect, a blob is in base64, a timestamp in ISO 8601, and a name is written as it is. Numbers
//! that a double cannot hold are strings, and the digits of a decimal never pass through a double.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use serde_json::Value as Json;
use trefoil::model::Type;

use super::{Dialect, read, write};
use crate::values::{Checked, is_numeric, temporal, text};
use crate::{Error, Result};

/// Parses a whole document.
pub fn parse(document: &str) -> Result<Json> {
    read::check_size(document.as_bytes()).map_err(Error::invalid)?;
    serde_json::from_str(document).map_err(|error| Error::invalid(format!("the text is not JSON: {error}")))
}

/// The value of type `ty` that `json` stands for; `None` is null.
pub fn value(ty: &Type, json: &Json) -> Result<Option<Bytes>> {
    read::value(Dialect::Plain, ty, json).map_err(Error::invalid)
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
        Type::Blob => BASE64_STANDARD.decode(text).map(Bytes::from).map_err(|_| "expected base64".to_owned()),
        _ if text.is_empty() => Err("the text is empty; send null instead".to_owned()),
        // Cassandra takes a number for the stored form, so 20240501 would be a day five million years ago.
        Type::Date if text.parse::<u32>().is_ok() => Err("expected a date such as 2011-02-03".to_owned()),
        // It also takes February 31 for the 28th, and 1e39 for infinity.
        Type::Timestamp if temporal::begins_with_missing_day(text) => Err("the month has no such day".to_owned()),
        Type::Float | Type::Double if overflows(ty, text) => Err("the number is out of range".to_owned()),
        _ => text::parse(ty, text),
    }
}

pub(super) fn read_number(ty: &Type, digits: &str) -> Checked<Bytes> {
    if !is_numeric(ty) && *ty != Type::Timestamp {
        return Err(format!("a number is no value of type {ty}"));
    }
    read_string(ty, digits)
}

fn overflows(ty: &Type, text: &str) -> bool {
    let is_infinite =
        |number: f64| if *ty == Type::Float { (number as f32).is_infinite() } else { number.is_infinite() };
    !text.ends_with("Infinity") && text.trim().parse().is_ok_and(is_infinite)
}

/// Appends a scalar that is not a text.
pub(super) fn write_scalar(out: &mut String, ty: &Type, bytes: &Bytes) -> Checked<()> {
    let printed = match (ty, bytes.as_ref().try_into()) {
        (Type::Blob, _) => Some(BASE64_STANDARD.encode(bytes)),
        (Type::Timestamp, Ok(ms)) => Some(temporal::print_iso_timestamp(i64::from_be_bytes(ms))),
        (Type::Duration, _) => text::print(ty, bytes)?.map(|text| if text.is_empty() { "0s".to_owned() } else { text }),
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
