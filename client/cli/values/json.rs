//! Rows and keys as JSON objects with one member per column, as described in `docs/data-model.md`.
//!
//! Numbers keep all their digits in both directions: they never pass through a float on their way to an integer.

use std::collections::HashSet;
use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use trefoil_model::{Field, Table, Type, Value};
use trefoil_proto::convert::value::to_bytes;
use trefoil_proto::v1;

use super::row::{Given, KeyInput, RowInput, checked, place_of};
use super::text;
use crate::terminal::fault::Fault;
use crate::terminal::output::count;

/// The most elements in one JSON text or CQL literal: as many as fit in the largest value.
const ELEMENTS_MAX: usize = trefoil_proto::VALUE_BYTES_MAX / 4;

/// Reads the scalars of a value. A plain function accepts only the standard JSON type of each.
pub trait ReadScalar {
    /// Reads the text of a scalar or of a map's key.
    fn text(&self, text: &str, ty: &Type) -> Result<Value, String>;

    /// Reads a JSON value by the implementation's own rules; `None` leaves it to the standard rules.
    fn json(&self, _json: &serde_json::Value, _ty: &Type) -> Option<Result<Value, String>> {
        None
    }
}

impl<F: Fn(&str, &Type) -> Result<Value, String>> ReadScalar for F {
    fn text(&self, text: &str, ty: &Type) -> Result<Value, String> {
        self(text, ty)
    }
}

/// Any reader of scalars.
pub type Scalars<'a> = &'a dyn ReadScalar;

/// Returns the index of the column for a member of an object, or `None` if no column gets its value.
pub type PlaceMember<'a> = &'a mut dyn FnMut(&str, &serde_json::Value) -> Result<Option<usize>, Fault>;

/// The members of an object, in order. serde_json's own map would silently keep only the last of two members with the
/// same name.
struct Members(Vec<(String, serde_json::Value)>);

impl<'de> Deserialize<'de> for Members {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Members, D::Error> {
        deserializer.deserialize_map(MembersVisitor).map(Members)
    }
}

struct MembersVisitor;

impl<'de> Visitor<'de> for MembersVisitor {
    type Value = Vec<(String, serde_json::Value)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with one member per column")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut members = Vec::with_capacity(map.size_hint().unwrap_or(16));
        while let Some(member) = map.next_entry()? {
            members.push(member);
        }
        Ok(members)
    }
}

/// Whether values of the type are JSON objects, in which a name could appear twice.
fn has_members(ty: &Type) -> bool {
    matches!(ty, Type::Map { .. } | Type::User { .. })
}

/// Deserializes from any JSON in which no object has a duplicate name.
struct UniqueNames;

impl<'de> Deserialize<'de> for UniqueNames {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<UniqueNames, D::Error> {
        deserializer.deserialize_any(UniqueNames)
    }
}

impl<'de> Visitor<'de> for UniqueNames {
    type Value = UniqueNames;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<UniqueNames, E> {
        Ok(UniqueNames)
    }

    fn visit_bool<E>(self, _: bool) -> Result<UniqueNames, E> {
        Ok(UniqueNames)
    }

    fn visit_i64<E>(self, _: i64) -> Result<UniqueNames, E> {
        Ok(UniqueNames)
    }

    fn visit_u64<E>(self, _: u64) -> Result<UniqueNames, E> {
        Ok(UniqueNames)
    }

    fn visit_f64<E>(self, _: f64) -> Result<UniqueNames, E> {
        Ok(UniqueNames)
    }

    fn visit_str<E>(self, _: &str) -> Result<UniqueNames, E> {
        Ok(UniqueNames)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<UniqueNames, A::Error> {
        while seq.next_element::<UniqueNames>()?.is_some() {}
        Ok(UniqueNames)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<UniqueNames, A::Error> {
        let mut names = HashSet::new();
        while let Some((name, UniqueNames)) = map.next_entry::<String, UniqueNames>()? {
            if let Some(name) = names.replace(name) {
                return Err(serde::de::Error::custom(format!("{} appears twice", text::shown(&name))));
            }
        }
        Ok(UniqueNames)
    }
}

/// Checks that an argument is a JSON object, before its table is known.
pub fn object(text: &str) -> Result<String, String> {
    match serde_json::from_str::<Members>(text) {
        Ok(_) => Ok(text.to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

/// The row of a JSON object.
pub fn read_row(text: &str, table: &Table) -> Result<RowInput, Fault> {
    RowInput::new(table, read_members(text, table, &read_value, &mut |name, _| place_of(table, name).map(Some))?)
}

/// The row of a line of a file. An export prints a value of zero bytes as `""`; most types read that as null.
pub fn read_imported_row(
    text: &str,
    table: &Table,
    scalars: Scalars<'_>,
    place: PlaceMember<'_>,
) -> Result<RowInput, Fault> {
    let read = |json: &serde_json::Value, ty: &Type| match json.as_str() {
        Some("") if ty.is_scalar() && !ty.has_empty_value() => Ok(None),
        _ => read_value_with(json, ty, scalars),
    };
    RowInput::new(table, read_members(text, table, &read, place)?)
}

/// The key of a JSON object, which may be a prefix of the primary key.
pub fn read_key(text: &str, table: &Table) -> Result<KeyInput, Fault> {
    KeyInput::new(table, read_members(text, table, &read_value, &mut |name, _| place_of(table, name).map(Some))?)
}

type ReadMember<'a> = &'a dyn Fn(&serde_json::Value, &Type) -> Result<Option<Value>, String>;

fn read_members(text: &str, table: &Table, read: ReadMember<'_>, place: PlaceMember<'_>) -> Result<Vec<Given>, Fault> {
    check_size(text).map_err(Fault::new)?;
    let Members(members) = serde_json::from_str(text).map_err(|error| Fault::new(syntax(&error, text)))?;
    if table.columns.iter().any(|column| column.ty.any(&mut has_members)) {
        serde_json::from_str::<UniqueNames>(text).map_err(|error| Fault::new(syntax(&error, text)))?;
    }

    let mut given = vec![Given::Unset; table.columns.len()];
    for (name, value) in members {
        let Some(place) = place(&name, &value)? else { continue };
        let column = &table.columns[place];
        if given[place] != Given::Unset {
            return Err(Fault::of(&name, "appears twice"));
        }
        given[place] = match read(&value, &column.ty).map_err(|reason| Fault::of(&name, reason))? {
            Some(value) => checked(value, column)?,
            None => Given::Null,
        };
    }

    Ok(given)
}

/// Formats a syntax error of serde_json without its "at line 1". The object is one line of a file, and the caller
/// reports that line's number.
fn syntax(error: &serde_json::Error, line: &str) -> String {
    // Python's `json` module writes these without quotes.
    let rest = line.get(error.column().saturating_sub(1)..).unwrap_or("");
    let is_bare = rest.starts_with("NaN") || rest.starts_with("Infinity");
    let advice = if is_bare { "; put NaN and Infinity in quotes, or write null" } else { "" };

    let text = error.to_string();
    let end = text.rfind(" at line ").unwrap_or(text.len());
    format!("invalid JSON object: {} at column {}{advice}", &text[..end], error.column())
}

/// Refuses a text with too many elements. A parsed element takes far more memory than its text.
pub fn check_size(text: &str) -> Result<(), String> {
    if text.len() <= ELEMENTS_MAX {
        return Ok(());
    }

    let mut elements = 0;
    let mut quote = None;
    let mut is_escaped = false;
    for byte in text.bytes() {
        match (quote, byte) {
            _ if is_escaped => is_escaped = false,
            (Some(b'"'), b'\\') => is_escaped = true,
            (Some(open), _) if byte == open => quote = None,
            (None, b'"' | b'\'') => quote = Some(byte),
            (None, b',' | b'[' | b'{' | b'(') => elements += 1,
            _ => {}
        }
    }

    if elements > ELEMENTS_MAX {
        Err(format!("found {elements} elements; the limit is {ELEMENTS_MAX}"))
    } else {
        Ok(())
    }
}

/// Parses any JSON, and refuses duplicate names in an object.
pub fn parse(text: &str) -> Result<serde_json::Value, String> {
    serde_json::from_str::<UniqueNames>(text)
        .and_then(|UniqueNames| serde_json::from_str(text))
        .map_err(|error| error.to_string())
}

/// Parses the text form of a value of any type.
pub fn parse_text(text: &str, ty: &Type) -> Result<Value, String> {
    if ty.is_scalar() { text::parse_scalar(text, ty) } else { composite(text, ty, &parse_text) }
}

/// Writes the text form of a value of any type.
pub fn print_text(value: &Value, ty: &Type, out: &mut String) {
    match value {
        Value::List(_) | Value::Set(_) | Value::Map(_) | Value::Tuple(_) => print_value(value, ty, out),
        _ => text::print_scalar(value, ty, out),
    }
}

/// Reads the text form of a composite value, which is JSON.
pub fn composite(text: &str, ty: &Type, scalars: Scalars<'_>) -> Result<Value, String> {
    let json = parse(text).map_err(|reason| {
        format!("{} is not a valid {ty} ({reason}); expected {}", text::shown(text), text::form(ty))
    })?;
    match read_value_with(&json, ty, scalars)? {
        Some(value) => Ok(value),
        None => Err(format!("{} is not a valid {ty}; expected {}", text::shown(text), text::form(ty))),
    }
}

/// The value of a JSON value as a `ty`; `None` for null.
pub fn read_value(json: &serde_json::Value, ty: &Type) -> Result<Option<Value>, String> {
    read_value_with(json, ty, &parse_text)
}

/// Like `read_value`, with another reader of scalars.
pub fn read_value_with(json: &serde_json::Value, ty: &Type, scalars: Scalars<'_>) -> Result<Option<Value>, String> {
    use serde_json::Value as Json;
    if let Some(value) = scalars.json(json, ty) {
        return value.map(Some);
    }

    match json {
        Json::Null => Ok(None),
        Json::Bool(value) if *ty == Type::Boolean => Ok(Some(Value::Boolean(*value))),
        Json::Number(number) if is_number(ty) || matches!(ty, Type::VarInt | Type::Decimal) => {
            parse_text(number.as_str(), ty).map(Some)
        }
        Json::String(text) if ty.is_scalar() && !is_number(ty) && *ty != Type::Boolean => {
            scalars.text(text, ty).map(Some)
        }
        Json::String(text) if is_float(ty) && matches!(text.as_str(), "NaN" | "Infinity" | "-Infinity") => {
            parse_text(text, ty).map(Some)
        }
        Json::Array(values) if !ty.is_scalar() && !has_members(ty) => read_array(values, ty, scalars).map(Some),
        Json::Object(members) if has_members(ty) => read_object(members, ty, scalars).map(Some),
        other => Err(format!("{} is not a valid {}; expected {}", text::shown_json(other), ty, form(ty))),
    }
}

fn read_array(values: &[serde_json::Value], ty: &Type, scalars: Scalars<'_>) -> Result<Value, String> {
    let read = |(at, value): (usize, &serde_json::Value)| match ty.part(at) {
        Some(part) => read_value_with(value, part, scalars).map_err(|reason| format!("element {}: {reason}", at + 1)),
        None => Err(format!("expected {} for {ty}, found {}", count(at, "element"), values.len())),
    };
    let read: Vec<Option<Value>> = values.iter().enumerate().map(read).collect::<Result<_, _>>()?;

    if let Type::Tuple(elements) = ty {
        let whole = read.len() == elements.len();
        return if whole {
            Ok(Value::Tuple(read))
        } else {
            Err(format!("expected {} for {ty}, found {}", count(elements.len(), "element"), read.len()))
        };
    }

    let whole = |(at, value): (usize, Option<Value>)| value.ok_or(format!("element {}: cannot be null", at + 1));
    let elements = || read.into_iter().enumerate().map(whole).collect::<Result<_, _>>();
    match ty {
        Type::Set { .. } => elements().map(Value::Set),
        _ => elements().map(Value::List),
    }
}

fn read_object(
    members: &serde_json::Map<String, serde_json::Value>,
    ty: &Type,
    scalars: Scalars<'_>,
) -> Result<Value, String> {
    let place = |name: &str, reason: String| format!("{}: {reason}", text::shown(name));
    if let Type::Map { key, value: ty, .. } = ty {
        let pair = |(name, value): (&String, &serde_json::Value)| {
            let key = scalars.text(name, key).map_err(|reason| place(name, reason))?;
            let value = read_value_with(value, ty, scalars).map_err(|reason| place(name, reason))?;
            Ok((key, value.ok_or_else(|| place(name, "cannot be null".to_owned()))?))
        };
        return members.iter().map(pair).collect::<Result<_, String>>().map(Value::Map);
    }

    let fields: &[Field] = if let Type::User { definition, .. } = ty { &definition.fields } else { &[] };
    let mut values = vec![None; fields.len()];
    for (name, value) in members {
        let at = fields.iter().position(|field| field.name == *name).ok_or_else(|| {
            let known: Vec<_> = fields.iter().map(|field| field.name.as_str()).collect();
            place(name, format!("no such field; the fields are {}", known.join(", ")))
        })?;
        values[at] = read_value_with(value, &fields[at].ty, scalars).map_err(|reason| place(name, reason))?;
    }
    Ok(Value::Tuple(values))
}

/// The expected JSON form of a type, for error messages.
fn form(ty: &Type) -> String {
    match ty {
        Type::Boolean => text::form(ty).to_owned(),
        Type::Float | Type::Double => "a number, or one of \"NaN\", \"Infinity\", \"-Infinity\"".to_owned(),
        ty if !ty.is_scalar() => text::form(ty).to_owned(),
        ty if is_number(ty) => "an integer without quotes".to_owned(),
        _ => format!("a JSON string containing {}", text::form(ty)),
    }
}

fn is_float(ty: &Type) -> bool {
    matches!(ty, Type::Float | Type::Double)
}

/// Whether values of the type are JSON numbers.
pub fn is_number(ty: &Type) -> bool {
    is_float(ty) || matches!(ty, Type::TinyInt | Type::SmallInt | Type::Int | Type::BigInt | Type::Counter)
}

/// Formats a partition key as `trefoil get` takes it, given the names and types of its columns.
pub fn key_object<'a>(columns: impl Iterator<Item = (&'a str, &'a Type)>, values: &[v1::Value]) -> String {
    let mut text = String::from("{");
    for (at, ((name, ty), value)) in columns.zip(values).enumerate() {
        if at > 0 {
            text.push(',');
        }
        print_string(name, &mut text);
        text.push(':');
        let bytes = to_bytes(value.clone(), ty).ok().flatten();
        match bytes.map(|bytes| Value::decode(ty, &bytes)) {
            Some(Ok(Some(value))) => print_value(&value, ty, &mut text),
            _ => text.push_str("null"),
        }
    }
    text.push('}');
    text
}

/// Writes a value, which is of type `ty`, as JSON.
pub fn print_value(value: &Value, ty: &Type, out: &mut String) {
    let bare = match value {
        Value::Boolean(_) => true,
        Value::Integer(_) => is_number(ty),
        Value::Float(value) => value.is_finite(),
        Value::Double(value) => value.is_finite(),
        _ => false,
    };

    match value {
        Value::List(values) | Value::Set(values) => print_array(values.iter().map(Some), ty, out),
        Value::Map(pairs) => print_map(pairs, ty, out),
        Value::Tuple(values) => match ty {
            Type::User { definition, .. } => print_fields(values, &definition.fields, out),
            _ => print_array(values.iter().map(Option::as_ref), ty, out),
        },
        Value::Text(text) => print_string(text, out),
        _ if bare => print_text(value, ty, out),
        _ => {
            // Only texts can contain characters that need escaping.
            out.push('"');
            print_text(value, ty, out);
            out.push('"');
        }
    }
}

fn print_array<'a>(values: impl Iterator<Item = Option<&'a Value>>, ty: &Type, out: &mut String) {
    out.push('[');
    for (at, value) in values.enumerate() {
        if at > 0 {
            out.push(',');
        }
        print_part(value, ty.part(at), out);
    }
    out.push(']');
}

/// Writes a map as an object. JSON keys are strings, so the map's keys are written in their text form.
fn print_map(pairs: &[(Value, Value)], ty: &Type, out: &mut String) {
    out.push('{');
    for (at, (key, value)) in pairs.iter().enumerate() {
        if at > 0 {
            out.push(',');
        }
        let mut name = String::new();
        if let Some(ty) = ty.part(0) {
            print_text(key, ty, &mut name);
        }
        print_string(&name, out);
        out.push(':');
        print_part(Some(value), ty.part(1), out);
    }
    out.push('}');
}

fn print_fields(values: &[Option<Value>], fields: &[Field], out: &mut String) {
    out.push('{');
    for (at, field) in fields.iter().enumerate() {
        if at > 0 {
            out.push(',');
        }
        print_string(&field.name, out);
        out.push(':');
        print_part(values.get(at).and_then(Option::as_ref), Some(&field.ty), out);
    }
    out.push('}');
}

fn print_part(value: Option<&Value>, ty: Option<&Type>, out: &mut String) {
    match (value, ty) {
        (Some(value), Some(ty)) => print_value(value, ty, out),
        _ => out.push_str("null"),
    }
}

/// Writes a JSON string.
pub fn print_string(text: &str, out: &mut String) {
    out.push('"');
    for character in text.chars() {
        match character {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            control if u32::from(control) < 0x20 => out.push_str(&format!("\\u{:04x}", u32::from(control))),
            other => out.push(other),
        }
    }
    out.push('"');
}

#[cfg(test)]
pub mod tests;
