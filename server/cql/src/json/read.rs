//! Reads values and rows from JSON.

use std::cell::Cell;
use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::{Map, Value as Json};
use trefoil_model::value::assembled;
use trefoil_model::{ColumnId, Table, Type};

use super::{Dialect, plain};
use crate::values::{Checked, assemble, is_numeric, text};
use crate::{Error, Result};

/// Most values in a document.
pub const VALUES_MAX: usize = 1_000_000;

/// The most memory that reading a document may take, in addition to what is proportional to its length.
const BUDGET_BYTES: usize = 64 << 20;

/// The memory that the parser's tree takes for each value, and additionally for each member, array and object.
const VALUE_BYTES: usize = 64;
const MEMBER_BYTES: usize = 64;
const ARRAY_BYTES: usize = 128;
const OBJECT_BYTES: usize = 512;

/// The memory of a field that an object omits, but that is stored as null, in all copies of its value.
const OMITTED_FIELD_BYTES: usize = 16;

/// The memory that a document has used, with the documents in its strings.
#[derive(Default)]
pub(super) struct Budget(Cell<usize>);

impl Budget {
    fn charge(&self, bytes: usize) -> Checked<()> {
        self.0.set(self.0.get() + bytes);
        if self.0.get() <= BUDGET_BYTES {
            return Ok(());
        }
        let limit = BUDGET_BYTES >> 20;
        Err(format!("the JSON takes more than {limit} MiB to parse; send fewer values, or bind them without JSON"))
    }
}

/// The columns that the document of an INSERT JSON names, with their values.
pub fn columns(document: &[u8], table: &Table) -> Result<Vec<(ColumnId, Option<Bytes>)>> {
    let budget = &Budget::default();
    let Json::Object(members) = parse(document, budget).map_err(Error::invalid)? else {
        return Err(Error::invalid("INSERT JSON needs an object whose members are columns"));
    };

    let column = |(name, json): (String, &Json)| {
        let unknown = || Error::invalid(format!("the JSON names a column {name}, which table {} lacks", table.name));
        let column = table.column(&name).ok_or_else(unknown)?;
        let invalid = |reason| Error::invalid(format!("invalid JSON for {name} of type {}: {reason}", column.ty));
        Ok((column.id, value(Dialect::Cassandra, &column.ty, json, budget).map_err(invalid)?))
    };
    by_name(&members).map_err(Error::invalid)?.into_iter().map(column).collect()
}

/// The value that `text` stands for as a JSON string: a scalar without quotes, or the document of any other value.
pub fn from_text(ty: &Type, text: &str) -> Result<Bytes> {
    from_string(Dialect::Cassandra, ty, text, &Budget::default()).map_err(Error::invalid)
}

pub(crate) fn from_json(ty: &Type, document: &[u8]) -> Checked<Option<Bytes>> {
    let budget = &Budget::default();
    value(Dialect::Cassandra, ty, &parse(document, budget)?, budget)
}

/// Parses a whole document, in which no object may repeat a name.
pub(super) fn parse(document: &[u8], budget: &Budget) -> Checked<Json> {
    let counts = Counts::of(document);
    if counts.values > VALUES_MAX {
        return Err(format!("a JSON document can have at most {VALUES_MAX} values"));
    }
    budget.charge(counts.tree_bytes())?;

    let json = serde_json::from_slice(document).map_err(|error| format!("the text is not JSON: {error}"))?;
    // The parser keeps only the last of the members that share a name.
    if count_members(&json) != counts.members {
        return Err("an object of the JSON document repeats a name".to_owned());
    }
    Ok(json)
}

/// The size of a document, found without parsing it.
struct Counts {
    /// Every value but the outermost follows a comma or an opening bracket.
    values: usize,
    /// Every member of an object has a colon.
    members: usize,
    arrays: usize,
    objects: usize,
}

impl Counts {
    fn of(document: &[u8]) -> Counts {
        let mut counts = Counts { values: 1, members: 0, arrays: 0, objects: 0 };
        let mut is_in_string = false;
        let mut bytes = document.iter();
        while let Some(byte) = bytes.next() {
            match byte {
                b'\\' => _ = bytes.next(),
                b'"' => is_in_string = !is_in_string,
                _ if is_in_string => {}
                b',' => counts.values += 1,
                b':' => counts.members += 1,
                b'[' => counts.arrays += 1,
                b'{' => counts.objects += 1,
                _ => {}
            }
        }

        counts.values += counts.arrays + counts.objects;
        counts
    }

    fn tree_bytes(&self) -> usize {
        self.values * VALUE_BYTES
            + self.members * MEMBER_BYTES
            + self.arrays * ARRAY_BYTES
            + self.objects * OBJECT_BYTES
    }
}

fn count_members(json: &Json) -> usize {
    match json {
        Json::Array(elements) => elements.iter().map(count_members).sum(),
        Json::Object(members) => members.len() + members.values().map(count_members).sum::<usize>(),
        _ => 0,
    }
}

fn by_name(members: &Map<String, Json>) -> Checked<BTreeMap<String, &Json>> {
    let name = |key: &str| match key.strip_prefix('"').and_then(|key| key.strip_suffix('"')) {
        Some(exact) => exact.to_owned(),
        None => key.to_lowercase(),
    };

    let mut named = BTreeMap::new();
    for (key, json) in members {
        if named.insert(name(key), json).is_some() {
            return Err(format!("the JSON names {} twice", name(key)));
        }
    }
    Ok(named)
}

pub(super) fn value(dialect: Dialect, ty: &Type, json: &Json, budget: &Budget) -> Checked<Option<Bytes>> {
    match json {
        Json::Null => Ok(None),
        Json::String(text) => from_string(dialect, ty, text, budget).map(Some),
        _ if ty.is_scalar() => scalar(dialect, ty, json).map(Some),
        _ => composite(dialect, ty, json, budget).map(Some),
    }
}

/// Every value may be given as a string, and the keys of a map must be.
fn from_string(dialect: Dialect, ty: &Type, text: &str, budget: &Budget) -> Checked<Bytes> {
    match dialect {
        _ if !ty.is_scalar() => composite(dialect, ty, &parse(text.as_bytes(), budget)?, budget),
        Dialect::Cassandra => text::parse_quoted(ty, text),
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

    // As in Cassandra, a timestamp of 32 bits is refused. It is probably in seconds.
    if is_numeric(ty) || (*ty == Type::Timestamp && number.parse::<i32>().is_err()) {
        return text::parse(ty, number);
    }
    let form = match ty {
        Type::Timestamp | Type::Date => r#"a string such as "2024-05-01""#,
        Type::Time => r#"a string such as "08:12:54""#,
        Type::Boolean => "true or false",
        _ => "a string",
    };
    Err(format!("this number is no value of type {ty}; write {form}"))
}

fn composite(dialect: Dialect, ty: &Type, json: &Json, budget: &Budget) -> Checked<Bytes> {
    let value = |ty: &Type, json: &Json| value(dialect, ty, json, budget);
    let parts = match (ty, json) {
        (Type::Tuple(types), Json::Array(elements)) if elements.len() != types.len() => {
            return Err(format!("{ty} needs {} elements, not {}", types.len(), elements.len()));
        }
        (Type::List { .. } | Type::Set { .. } | Type::Vector { .. } | Type::Tuple(_), Json::Array(elements)) => {
            let element = |(at, json)| value(ty.part(at).ok_or_else(|| format!("too many elements for {ty}"))?, json);
            elements.iter().enumerate().map(element).collect::<Checked<_>>()?
        }
        (Type::Map { key, value: inner, .. }, Json::Object(members)) => {
            let pairs = members
                .iter()
                .flat_map(|(name, json)| [from_string(dialect, key, name, budget).map(Some), value(inner, json)]);
            // Unlike `assemble`, this refuses two spellings of one key, whose order the parser has not kept.
            return assembled(ty, pairs.collect::<Checked<_>>()?).map_err(|error| error.to_string());
        }
        (Type::User { definition, .. }, Json::Object(members)) => {
            let mut fields = vec![None; definition.fields.len()];
            let named = match dialect {
                Dialect::Cassandra => by_name(members)?,
                Dialect::Plain => members.iter().map(|(name, json)| (name.clone(), json)).collect(),
            };
            for (name, json) in named {
                let at = definition.position(&name).ok_or_else(|| format!("type {ty} has no field {name}"))?;
                fields[at] = value(&definition.fields[at].ty, json)?;
            }

            let stored = fields.iter().rposition(Option::is_some).map_or(0, |last| last + 1);
            budget.charge(stored.saturating_sub(members.len()) * OMITTED_FIELD_BYTES)?;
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
