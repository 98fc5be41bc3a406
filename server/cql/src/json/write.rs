//! Prints values and rows as JSON, with Cassandra's spacing.

use std::fmt::Write;

use bytes::Bytes;
use trefoil_model::Type;
use trefoil_model::value::parts;

use super::{Dialect, plain};
use crate::values::{Checked, is_numeric, temporal, text};
use crate::{Error, Result};

const ROW_USUAL_BYTES: usize = 128;

/// The longest document. It is checked while the text grows, because field names and escapes can make that hundreds of
/// times as long as the stored value.
pub const TEXT_BYTES_MAX: usize = 32 << 20;

/// The document of one row of a SELECT JSON, from the name, type and value of each column.
pub fn row<'a>(columns: impl Iterator<Item = (&'a str, &'a Type, Option<&'a Bytes>)>) -> Result<Bytes> {
    let mut out = String::with_capacity(ROW_USUAL_BYTES);
    object(Dialect::Cassandra, &mut out, columns).map_err(unprintable)?;
    Ok(out.into())
}

pub(super) fn unprintable(reason: String) -> Error {
    Error::invalid(format!("cannot print a row as JSON: {reason}"))
}

/// Formats one value for display: a scalar as CAST prints it, and any other as JSON.
pub fn display(ty: &Type, bytes: &Bytes) -> Result<String> {
    let printed =
        if ty.is_scalar() { text::print(ty, bytes).map(Option::unwrap_or_default) } else { to_json(ty, Some(bytes)) };
    printed.map_err(|reason| Error::invalid(format!("cannot print a value of type {ty}: {reason}")))
}

pub(crate) fn to_json(ty: &Type, bytes: Option<&Bytes>) -> Checked<String> {
    let mut out = String::new();
    value(Dialect::Cassandra, &mut out, ty, bytes)?;
    Ok(out)
}

fn value(dialect: Dialect, out: &mut String, ty: &Type, bytes: Option<&Bytes>) -> Checked<()> {
    let Some(bytes) = bytes else {
        out.push_str("null");
        return Ok(());
    };
    if ty.is_scalar() {
        return scalar(dialect, out, ty, bytes);
    }

    let parts = parts(ty, bytes).map_err(|error| error.to_string())?;
    let part = |at: usize| parts.get(at).and_then(Option::as_ref);
    match ty {
        Type::User { definition, .. } => {
            let fields = definition.fields.iter().enumerate();
            object(dialect, out, fields.map(|(at, field)| (&*field.name, &field.ty, part(at))))
        }
        Type::Map { key, value: inner, .. } => joined(out, ['{', '}'], parts.as_chunks::<2>().0.iter(), |out, pair| {
            let start = out.len();
            value(dialect, out, key, pair[0].as_ref())?;
            if !out[start..].starts_with('"') {
                let name = out.split_off(start);
                string(out, &name)?;
            }
            out.push_str(": ");
            value(dialect, out, inner, pair[1].as_ref())
        }),
        _ => {
            let elements = (0..parts.len()).filter_map(|at| Some((ty.part(at)?, part(at))));
            joined(out, ['[', ']'], elements, |out, (ty, element)| value(dialect, out, ty, element))
        }
    }
}

fn scalar(dialect: Dialect, out: &mut String, ty: &Type, bytes: &Bytes) -> Checked<()> {
    if let Type::Text | Type::Ascii = ty {
        return string(out, str::from_utf8(bytes).map_err(|error| error.to_string())?);
    }

    // No other type has characters to escape.
    if dialect == Dialect::Plain {
        return plain::write_scalar(out, ty, bytes);
    }
    let is_quoted = bytes.is_empty() || !(is_numeric(ty) || matches!(ty, Type::Boolean));
    let quote = if is_quoted { "\"" } else { "" };
    out.push_str(quote);
    let start = out.len();
    match (ty, bytes.as_ref().try_into()) {
        (Type::Timestamp, Ok(ms)) => out.push_str(&temporal::print_timestamp(i64::from_be_bytes(ms), ' ')),
        _ => _ = text::write(out, ty, bytes)?,
    }

    if matches!(ty, Type::Float | Type::Double) && is_special(&out[start..]) {
        out.insert(start, '"');
        out.push('"');
    }
    out.push_str(quote);
    Ok(())
}

/// Whether this is the text of a floating-point number for which JSON has none.
pub(super) fn is_special(number: &str) -> bool {
    matches!(number, "NaN" | "Infinity" | "-Infinity")
}

pub(super) fn object<'a>(
    dialect: Dialect,
    out: &mut String,
    members: impl Iterator<Item = (&'a str, &'a Type, Option<&'a Bytes>)>,
) -> Checked<()> {
    joined(out, ['{', '}'], members, |out, (name, ty, bytes)| {
        if name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_')) {
            out.push('"');
            out.push_str(name);
            out.push('"');
        } else if dialect == Dialect::Plain || name.to_lowercase() == name {
            string(out, name)?;
        } else {
            string(out, &format!("\"{name}\""))?;
        }
        out.push_str(": ");
        value(dialect, out, ty, bytes)
    })
}

fn joined<T>(
    out: &mut String,
    [open, close]: [char; 2],
    items: impl Iterator<Item = T>,
    write: impl Fn(&mut String, T) -> Checked<()>,
) -> Checked<()> {
    out.push(open);
    for (at, item) in items.enumerate() {
        out.push_str(if at == 0 { "" } else { ", " });
        write(out, item)?;
        check_length(out)?;
    }
    out.push(close);
    Ok(())
}

fn check_length(out: &str) -> Checked<()> {
    if out.len() <= TEXT_BYTES_MAX {
        return Ok(());
    }
    Err(format!("the text exceeds {} MiB; select fewer columns, or read the values without JSON", TEXT_BYTES_MAX >> 20))
}

/// Unlike serde_json, Cassandra writes the digits of `\u001F` in upper case.
fn string(out: &mut String, text: &str) -> Checked<()> {
    out.push('"');
    let mut rest = text;
    while let Some(at) = rest.bytes().position(|byte| matches!(byte, b'"' | b'\\' | ..b' ')) {
        out.push_str(&rest[..at]);
        let c = char::from(rest.as_bytes()[at]);
        rest = &rest[at + 1..];
        match c {
            '"' | '\\' | '\n' | '\r' | '\t' => out.extend(c.escape_default()),
            '\u{8}' => out.push_str("\\b"),
            '\u{c}' => out.push_str("\\f"),
            _ => _ = write!(out, "\\u{:04X}", u32::from(c)),
        }
        check_length(out)?;
    }
    out.push_str(rest);
    out.push('"');
    Ok(())
}
