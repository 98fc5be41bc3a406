//! Prints the difference between two versions of a row, as a line of text or of JSON.

use bytes::Bytes;
use trefoil_model::{Column, Stamp, Table, Value};
use trefoil_proto::v1::{ColumnChange, RowChange};

use super::rows::Stored;
use crate::terminal::error::Result;
use crate::terminal::fault::Fault;
use crate::values::json;
use crate::values::row::place_of;

/// One side of a changed column: its value as JSON, and its expiry in seconds since 1970.
struct Side {
    value: String,
    expires_at_s: Option<i64>,
}

/// A changed column with its values printed.
struct Printed<'a> {
    name: &'a str,
    before: Side,
    after: Side,
}

/// Formats a change as `+` for an added row, `-` for a removed one or `~` for a changed one, then the key and the
/// columns that differ.
pub fn text(table: &Table, change: &RowChange) -> Result<String> {
    let describe = |Printed { name, before, after }: &Printed<'_>| match (change.exists_before, change.exists_after) {
        (false, _) => format!("{name}: {}", after.text()),
        (_, false) => format!("{name}: {}", before.text()),
        _ => format!("{name}: {} -> {}", before.text(), after.text()),
    };

    let mut parts: Vec<String> = columns(table, change)?.iter().map(describe).collect();
    let (sign, _) = kind(change);
    if change.is_abridged {
        parts.push("(too large to show)".to_owned());
    } else if parts.is_empty() && change.exists_before && change.exists_after {
        parts.push("(only the row marker or its TTL)".to_owned());
    }

    let key = key(table, &change.partition, &change.clustering)?;
    let line = format!("{sign} {key}{}  {}", if change.is_static { " static" } else { "" }, parts.join(", "));
    Ok(line.trim_end().to_owned())
}

/// An object with `change`, `key`, `static`, `abridged`, and the values and expiries before and after.
pub fn json(table: &Table, change: &RowChange) -> Result<String> {
    let columns = columns(table, change)?;
    let before: Vec<(&str, &Side)> = columns.iter().map(|column| (column.name, &column.before)).collect();
    let after: Vec<(&str, &Side)> = columns.iter().map(|column| (column.name, &column.after)).collect();
    Ok(object([
        ("change", format!("\"{}\"", kind(change).1)),
        ("key", key(table, &change.partition, &change.clustering)?),
        ("static", change.is_static.to_string()),
        ("before", values(change.exists_before, &before)),
        ("after", values(change.exists_after, &after)),
        ("before_expires_at_s", expiries(&before)),
        ("after_expires_at_s", expiries(&after)),
        ("abridged", change.is_abridged.to_string()),
    ]))
}

/// A key as `trefoil get` takes it.
pub fn key(table: &Table, partition: &[Bytes], clustering: &[Bytes]) -> Result<String> {
    let clustering = table.clustering().map(|(column, _)| column).zip(clustering);
    let mut members = Vec::new();
    for (column, bytes) in table.partition_key().zip(partition).chain(clustering) {
        members.push((column.name.as_str(), value(column, Some(bytes))?));
    }
    Ok(object(members))
}

/// Parses the output of [`json`] or [`key`].
pub fn parsed(text: &str) -> Result<serde_json::Value> {
    Ok(serde_json::from_str(text).map_err(|error| Fault::new(format!("cannot print a value as JSON: {error}")))?)
}

fn kind(change: &RowChange) -> (char, &'static str) {
    match (change.exists_before, change.exists_after) {
        (false, _) => ('+', "added"),
        (_, false) => ('-', "removed"),
        _ => ('~', "changed"),
    }
}

fn columns<'a>(table: &Table, change: &'a RowChange) -> Result<Vec<Printed<'a>>> {
    let print = |changed: &'a ColumnChange| -> Result<Printed<'a>> {
        let column = &table.columns[place_of(table, &changed.column)?];
        Ok(Printed {
            name: &changed.column,
            before: Side { value: value(column, changed.before.as_ref())?, expires_at_s: changed.before_expires_at_s },
            after: Side { value: value(column, changed.after.as_ref())?, expires_at_s: changed.after_expires_at_s },
        })
    };
    change.columns.iter().map(print).collect()
}

fn value(column: &Column, bytes: Option<&Bytes>) -> Result<String> {
    let stored = match bytes.map(|bytes| Value::decode(&column.ty, bytes)) {
        None => Stored::Null,
        Some(Ok(None)) => Stored::Empty,
        Some(Ok(Some(value))) => Stored::Value(value),
        Some(Err(error)) => return Err(Fault::of(&column.name, error.to_string()).into()),
    };
    let mut text = String::new();
    stored.print_json(&column.ty, &mut text);
    Ok(text)
}

fn values(exists: bool, sides: &[(&str, &Side)]) -> String {
    if exists { object(sides.iter().map(|(name, side)| (*name, side.value.clone()))) } else { "null".to_owned() }
}

fn expiries(sides: &[(&str, &Side)]) -> String {
    object(sides.iter().filter_map(|(name, side)| Some((*name, side.expires_at_s?.to_string()))))
}

/// An object of members whose values are JSON already.
fn object<'a>(members: impl IntoIterator<Item = (&'a str, String)>) -> String {
    let member = |(name, value): (&str, String)| {
        let mut text = String::new();
        json::print_string(name, &mut text);
        format!("{text}:{value}")
    };
    format!("{{{}}}", members.into_iter().map(member).collect::<Vec<_>>().join(","))
}

impl Side {
    fn text(&self) -> String {
        match self.expires_at_s {
            Some(expiry_s) => format!("{} (expires {})", self.value, Stamp(expiry_s.saturating_mul(1_000_000))),
            None => self.value.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::values::json::tests::table;

    #[test]
    fn a_change_shows_its_key_and_both_values_with_their_expiries() {
        let column = ColumnChange {
            column: "s".to_owned(),
            before: None,
            after: Some(Bytes::copy_from_slice(&1.5_f64.to_be_bytes())),
            before_expires_at_s: None,
            after_expires_at_s: Some(1_767_225_600),
        };
        let changed = RowChange {
            partition: vec![Bytes::from_static(b"a\"b"), Bytes::copy_from_slice(&7_i32.to_be_bytes())],
            is_static: true,
            exists_before: true,
            exists_after: true,
            columns: vec![column],
            ..RowChange::default()
        };
        assert_eq!(
            text(&table(), &changed).unwrap(),
            r#"~ {"p":"a\"b","q":7} static  s: null -> 1.5 (expires 2026-01-01T00:00:00.000Z)"#
        );
        let added = RowChange { exists_before: false, ..changed };
        let expected = serde_json::json!({
            "change": "added", "key": { "p": "a\"b", "q": 7 }, "static": true, "before": null, "after": { "s": 1.5 },
            "before_expires_at_s": {}, "after_expires_at_s": { "s": 1_767_225_600 }, "abridged": false,
        });
        assert_eq!(serde_json::from_str::<serde_json::Value>(&json(&table(), &added).unwrap()).unwrap(), expected);
    }
}
