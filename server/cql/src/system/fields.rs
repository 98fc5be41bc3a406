//! The rows of a system table as named values, and their encoding.

use bytes::Bytes;
use trefoil_model::{Table, Value};

use crate::select::Part;
use crate::{Error, Result};

/// The columns of a row that are not null.
pub(super) type Fields = Vec<(&'static str, Value)>;

/// The rows whose keys begin with the same values.
pub(super) struct Group<'a> {
    /// The columns that all rows share, which include the partition key.
    shared: Fields,
    /// Computes the other columns of each row.
    rows: Box<dyn Fn() -> Vec<Fields> + 'a>,
}

impl<'a> Group<'a> {
    pub(super) fn new(shared: Fields, rows: impl Fn() -> Vec<Fields> + 'a) -> Group<'a> {
        Group { shared, rows: Box::new(rows) }
    }

    pub(super) fn of_row(row: Fields) -> Group<'a> {
        Group::new(row, || vec![Fields::new()])
    }

    pub(super) fn encode(self, table: &'a Table) -> Result<Part<'a>> {
        let shared = encode(table, &self.shared, vec![None; table.columns.len()])?;
        let rows = self.rows;
        let key_len = table.partition_key().count() + table.clustering().count();
        let key = shared.iter().take(key_len).map_while(Option::clone).collect();
        Ok(Part { key, rows: Box::new(move || rows().iter().map(|row| encode(table, row, shared.clone())).collect()) })
    }
}

pub(super) fn text(text: impl ToString) -> Value {
    Value::Text(text.to_string())
}

pub(super) fn texts(texts: impl IntoIterator<Item = impl ToString>) -> Vec<Value> {
    texts.into_iter().map(text).collect()
}

pub(super) fn text_map(entries: impl IntoIterator<Item = (impl ToString, impl ToString)>) -> Value {
    Value::Map(entries.into_iter().map(|(key, value)| (text(key), text(value))).collect())
}

/// Adds `fields` to a row of `table`. As in a stored row, an empty set is null unless it is frozen.
fn encode(table: &Table, fields: &Fields, mut row: Vec<Option<Bytes>>) -> Result<Vec<Option<Bytes>>> {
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
