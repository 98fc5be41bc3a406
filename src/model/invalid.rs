//! The error of a request that can never be accepted.

use crate::{Column, Error};

/// The reason why a request is invalid, and the place of the mistake.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Invalid {
    /// The explanation.
    pub reason: String,
    /// The keyspace name, or empty.
    pub keyspace: String,
    /// The table name, or empty.
    pub table: String,
    /// The column name, or empty.
    pub column: String,
    /// The index of the change within its mutation.
    pub change: Option<usize>,
}

impl Invalid {
    /// An error without a location.
    pub fn new(reason: impl Into<String>) -> Invalid {
        Invalid { reason: reason.into(), ..Invalid::default() }
    }

    /// The same error, about this column.
    pub fn column(self, name: &str) -> Invalid {
        Invalid { column: name.to_owned(), ..self }
    }

    /// The error for a key with the wrong number of values.
    pub fn wrong_count<'a>(key: &str, found: usize, columns: impl Iterator<Item = &'a Column>) -> Invalid {
        let names: Vec<&str> = columns.map(|column| column.name.as_str()).collect();
        let values = if found == 1 { "value" } else { "values" };
        Invalid::new(format!("{found} {values} for the {key} ({})", names.join(", ")))
    }
}

impl From<Error> for Invalid {
    fn from(error: Error) -> Invalid {
        Invalid::new(error.to_string())
    }
}
