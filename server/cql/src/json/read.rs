//! Reads values and rows from JSON.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::{Deserializer, Map, Value as Json};
use trefoil::model::{ColumnId, Table, Type};

use super::{Dialect, plain};
use crate::values::{Checked, Number, assemble, text};
use crate::{Error, Result};

/// Most values in a document. This bounds the memory of its tree.
pub const VALUES_MAX: usize = 1_000_000;

/// The columns that the document of an INSERT JSON names, with their values.
pub fn columns(document: &[u8], table: &Table) -> Result<Vec<(ColumnId, Option<Bytes>)>> {
    let Json::Object(members) = parse(document).map_err(Error::invalid)? else {
        return Err(Error::invalid("INSERT JSON needs an object whose members are columns"));
    };

    let column = |(name, json): (String, &Json)| {
        let unknown = || Error::invalid(format!("the JSON names a column {name}, which table {} lacks", table.name));
        let column = table.column(&name).ok_or_else(unknown)?;
        let invalid = |reason| Error::invalid(format!("invalid JSON for {name} of type {}: {reason}", column.ty));
        Ok((column.id, value(Dialect::Cassandra, &column.ty, json).map_err(invalid)?))
    };
    by_name(&members).into_iter().map(column).collect()
}

/// The value that `text` stands for as a JSON string: a scalar without quotes, or the document of any other value.
pub fn from_text(ty: &Type, text: &str) -> Result<Bytes> {
    from_string(Dialect::Cassandra, ty, text).map_err(Error::invalid)
}

pub(crate) fn from_json(ty: &Type, document: &[u8]) -> Checked<Option<Bytes>> {
    value(Dialect::Cassandra, ty, &parse(document)?)
}

/// Parses a document. As in Cassandra, anything after the first value is ignored.
fn parse(document: &[u8]) -> Checked<Json> {
    check_size(document)?;
    let first = Deserializer::from_slice(document).into_iter().next().ok_or("the JSON document is empty")?;
    first.map_err(|error| format!("the text is not JSON: {error}"))
}

pub(super) fn check_size(document: &[u8]) -> Checked<()> {
    if document.len() > VALUES_MAX && count_values(document) > VALUES_MAX {
        return Err(format!("a JSON document can have at most {VALUES_MAX} values"));
    }
    Ok(())
}

/// Counts the values of a document without parsing it: every value but the outermost follows a comma or an opening
/// bracket.
fn count_values(document: &[u8]) -> usize {
    let mut count = 1;
    let mut is_in_string = false;
    let mut bytes = document.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => is_in_string = !is_in_string,
            b',' | b'[' | b'{' if !is_in_string => count += 1,
            _ => {}
        }
    }
    count
}

fn by_name(members: &Map<String, Json>) -> BTreeMap<String, &Json> {
    let name = |key: &str| match key.strip_prefix('"').and_then(|key| key.strip_suffix('"')) {
        Some(exact) => exact.to_owned(),
        None => key.to_lowercase(),
    };
    members.iter().map(|(key, json)| (name(key), json)).collect()
}

pub(super) fn value(dialect: Dialect, ty: &Type, json: &Json) -> Checked<Option<Bytes>> {
    match json {
        Json::Null => Ok(None),
        Json::String(text) => from_string(dialect, ty, text).map(Some),
        _ if ty.is_scalar() => scalar(dialect, ty, json).map(Some),
        _ => composite(dialect, ty, json).map(Some),
    }
}

/// Every value may be given as a string, and the keys of a map must be.
fn from_string(dialect: Dialect, ty: &Type, text: &str) -> Checked<Bytes> {
    match dialect {
        _ if !ty.is_scalar() => composite(dialect, ty, &parse(text.as_bytes())?),
        Dialect::Cassandra => text::parse(ty, text),
        Dialect::Plain => plain::read_string(ty, text),
    }
}

fn scalar(dialect: Dialect, ty: &Type, json: &Json) -> Checked<Bytes> {
    let number = match (json, ty) {
        (Json::Bool(value), Type::Boolean) => return Ok(Bytes::copy_from_slice(&[u8::from(*value)])),
        (Json::Number(number), _) if dialect == Dialect::Plain => return plain::read_number(ty, number.as_str()),
        (Json::Number(number), _) => number.as_str(),
        (_, Type::Blob) if dialect == Dialect::Plain => return Err("expected a string in base64".to_owned()),
        _ => return Err(format!("{} is no value of type {ty}", kind(json))),
    };

    // Cassandra reads a number with a fraction or an exponent as a double, whatever the type is.
    let double = number.contains(['.', 'e', 'E']).then(|| Number::Double(number.parse().unwrap_or(f64::NAN)));
    match (ty, double) {
        (Type::Float | Type::Double | Type::Decimal, Some(double)) => double.encode(ty),
        (Type::Timestamp, None) if number.parse::<i32>().is_err() => text::parse(ty, number),
        (Type::TinyInt | Type::SmallInt | Type::Int | Type::BigInt | Type::Counter | Type::VarInt, _)
        | (Type::Float | Type::Double | Type::Decimal, None) => text::parse(ty, number),
        _ => Err(format!("this number is no value of type {ty}; give it as a string")),
    }
}

fn composite(dialect: Dialect, ty: &Type, json: &Json) -> Checked<Bytes> {
    let value = |ty: &Type, json: &Json| value(dialect, ty, json);
    let parts = match (ty, json) {
        (Type::Tuple(types), Json::Array(elements)) if elements.len() != types.len() => {
            return Err(format!("{ty} needs {} elements, not {}", types.len(), elements.len()));
        }
        (Type::List { .. } | Type::Set { .. } | Type::Vector { .. } | Type::Tuple(_), Json::Array(elements)) => {
            let element = |(at, json)| value(ty.part(at).ok_or_else(|| format!("too many elements for {ty}"))?, json);
            elements.iter().enumerate().map(element).collect::<Checked<_>>()?
        }
        (Type::Map { key, value: inner, .. }, Json::Object(members)) => {
            let pairs =
                members.iter().flat_map(|(name, json)| [from_string(dialect, key, name).map(Some), value(inner, json)]);
            pairs.collect::<Checked<_>>()?
        }
        (Type::User { definition, .. }, Json::Object(members)) => {
            let mut fields = vec![None; definition.fields.len()];
            let named = match dialect {
                Dialect::Cassandra => by_name(members),
                Dialect::Plain => members.iter().map(|(name, json)| (name.clone(), json)).collect(),
            };
            for (name, json) in named {
                let at = definition.position(&name).ok_or_else(|| format!("type {ty} has no field {name}"))?;
                fields[at] = value(&definition.fields[at].ty, json)?;
            }
            fields
        }
        _ => return Err(format!("{} is no value of type {ty}", kind(json))),
    };
    assemble(ty, parts).map_err(|error| error.message)
}

fn kind(json: &Json) -> &'static str {
    match json {
        Json::Null => "null",
        Json::Bool(_) => "a boolean",
        Json::Number(_) => "a number",
        Json::String(_) => "a string",
        Json::Array(_) => "an array",
        Json::Object(_) => "an object",
    }
}
