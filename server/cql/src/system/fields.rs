//! A row of a system table as named values, and its encoding.

use bytes::Bytes;
use trefoil::model::{Table, Value};

use crate::{Error, Result};

/// The columns of a row that are not null.
pub(super) type Fields = Vec<(&'static str, Value)>;

pub(super) fn text(text: impl ToString) -> Value {
    Value::Text(text.to_string())
}

pub(super) fn texts(texts: impl IntoIterator<Item = impl ToString>) -> Vec<Value> {
    texts.into_iter().map(text).collect()
}

pub(super) fn text_map(entries: impl IntoIterator<Item = (impl ToString, impl ToString)>) -> Value {
    Value::Map(entries.into_iter().map(|(key, value)| (text(key), text(value))).collect())
}

/// One value for each column of `table`. As in a stored row, an empty set is null unless it is frozen.
pub(super) fn encode(table: &Table, fields: &Fields) -> Result<Vec<Option<Bytes>>> {
    let mut row = vec![None; table.columns.len()];
    for (name, value) in fields {
        let failed = |reason: String| Error::server(format!("column {name} of system table {}: {reason}", table.name));
        let at = table.columns.iter().position(|column| column.name == *name);
        let at = at.ok_or_else(|| failed("no such column".to_owned()))?;
        let ty = &table.columns[at].ty;
        if !(ty.is_complex() && matches!(value, Value::Set(elements) if elements.is_empty())) {
            row[at] = Some(value.encode(ty).map_err(|error| failed(error.to_string()))?);
        }
    }
    Ok(row)
}
