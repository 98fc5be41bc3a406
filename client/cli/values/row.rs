//! Validates the column values of an input row or key, and splits them into key and cells.

use trefoil_model::{Column, ColumnKind, Table, Value};
use trefoil_proto::VALUE_BYTES_MAX;

use crate::terminal::fault::Fault;

/// The content that an input gives for a column.
#[derive(Debug, Clone, PartialEq, Default)]
pub enum Given {
    /// The input omits the column, so it stays unchanged.
    #[default]
    Unset,
    /// The column is null.
    Null,
    /// A value that is valid for the column's type.
    Value(Value),
}

/// A row to be written.
#[derive(Debug, Clone, PartialEq)]
pub struct RowInput {
    /// One value per column of the partition key.
    pub partition: Vec<Value>,
    /// One value per clustering column; empty if only static columns are written.
    pub clustering: Vec<Value>,
    /// The other columns by their index in the table, with `None` for null.
    pub cells: Vec<(usize, Option<Value>)>,
}

/// The key of a row, or a prefix of it.
#[derive(Debug, Clone, PartialEq)]
pub struct KeyInput {
    /// One value per column of the partition key.
    pub partition: Vec<Value>,
    /// Values of the first clustering columns.
    pub clustering: Vec<Value>,
}

/// Checks that a value is valid for the column's type, and not too large.
pub fn checked(value: Value, column: &Column) -> Result<Given, Fault> {
    let bytes = match &value {
        Value::Text(text) => text.len(),
        Value::Blob(bytes) => bytes.len(),
        _ => 0,
    };
    if bytes > VALUE_BYTES_MAX {
        let reason = format!("a value of {bytes} bytes exceeds the limit of {VALUE_BYTES_MAX}");
        return Err(Fault::of(&column.name, reason));
    }

    // The text forms of all other types yield valid values only.
    let checked_already = !matches!(
        value,
        Value::Text(_)
            | Value::Uuid(_)
            | Value::Duration { .. }
            | Value::List(_)
            | Value::Set(_)
            | Value::Map(_)
            | Value::Tuple(_)
    );
    if !checked_already {
        value.encode(&column.ty).map_err(|error| Fault::of(&column.name, error.to_string()))?;
    }
    Ok(Given::Value(value))
}

impl RowInput {
    /// Splits the values into key and cells. `given` has one entry for each column of the table, in its order.
    pub fn new(table: &Table, given: Vec<Given>) -> Result<RowInput, Fault> {
        let mut row = RowInput { partition: Vec::new(), clustering: Vec::new(), cells: Vec::new() };
        let mut missing: Option<&Column> = None;
        let mut regular: Option<&Column> = None;

        for (at, (column, given)) in table.columns.iter().zip(given).enumerate() {
            match (column.kind, given) {
                (ColumnKind::PartitionKey, Given::Value(value)) => row.partition.push(value),
                (ColumnKind::PartitionKey, _) => return Err(absent(column)),
                (ColumnKind::Clustering(_), Given::Value(value)) => row.clustering.push(value),
                (ColumnKind::Clustering(_), _) => missing = missing.or(Some(column)),
                (_, Given::Unset) => {}
                (kind, Given::Null) => {
                    // An export prints a row of only static columns with null in all other columns. Ignore those nulls.
                    if kind == ColumnKind::Static || missing.is_none() {
                        row.cells.push((at, None));
                    }
                }
                (kind, Given::Value(value)) => {
                    if kind == ColumnKind::Regular {
                        regular = regular.or(Some(column));
                    }
                    row.cells.push((at, Some(value)));
                }
            }
        }

        match (missing, regular) {
            (Some(column), _) if !row.clustering.is_empty() => Err(absent(column)),
            (Some(column), Some(regular)) => Err(Fault::of(
                &column.name,
                format!(
                    "the clustering key is missing; without one only static columns can be set, not {}",
                    regular.name
                ),
            )),
            (Some(column), None) if row.cells.is_empty() => Err(absent(column)),
            _ => Ok(row),
        }
    }
}

impl KeyInput {
    /// Builds a key or a prefix of one. `given` has one entry for each column of the table, in its order.
    pub fn new(table: &Table, given: Vec<Given>) -> Result<KeyInput, Fault> {
        let mut key = KeyInput { partition: Vec::new(), clustering: Vec::new() };
        let mut missing: Option<&Column> = None;

        for (column, given) in table.columns.iter().zip(given) {
            match (column.kind, given) {
                (ColumnKind::PartitionKey, Given::Value(value)) => key.partition.push(value),
                (ColumnKind::PartitionKey, _) => return Err(absent(column)),
                (ColumnKind::Clustering(_), Given::Value(value)) => match missing {
                    None => key.clustering.push(value),
                    Some(missing) => return Err(absent(missing)),
                },
                (ColumnKind::Clustering(_), Given::Null) => {
                    return Err(Fault::of(&column.name, "key columns cannot be null"));
                }
                (ColumnKind::Clustering(_), Given::Unset) => missing = missing.or(Some(column)),
                (_, Given::Unset) => {}
                _ => return Err(Fault::of(&column.name, "not part of the primary key; remove it from the key")),
            }
        }
        Ok(key)
    }
}

fn absent(column: &Column) -> Fault {
    Fault::of(&column.name, "key column must have a value")
}

/// The index of a column in the table, or an error that lists the table's columns.
pub fn place_of(table: &Table, name: &str) -> Result<usize, Fault> {
    table.columns.iter().position(|column| column.name == name).ok_or_else(|| {
        let names: Vec<&str> = table.columns.iter().map(|column| column.name.as_str()).collect();
        Fault::of(name, format!("no such column in table {}; its columns are {}", table.name, names.join(", ")))
    })
}
