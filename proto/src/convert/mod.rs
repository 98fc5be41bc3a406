//! Conversions between protobuf messages and the model's values, schemas, roles and limits.
//!
//! Client input is validated here: every value that leaves this module fits the type of its column. Invalid input gets an
//! [`InvalidDetail`] that names the column and the change.

use std::fmt;

use trefoil_model::{Error as CoreError, Invalid};

use crate::v1::cell_write::Op;
use crate::v1::{CellWrite, InvalidDetail, Value};

pub mod batch;
pub mod limits;
pub mod options;
pub mod role;
pub mod schema;
pub mod types;
pub mod value;

/// The result of converting client input.
pub type Result<T, E = InvalidDetail> = std::result::Result<T, E>;

impl CellWrite {
    /// Sets a column to a value, or to null.
    pub fn set(column: impl Into<String>, value: Value) -> CellWrite {
        CellWrite { column: column.into(), op: Some(Op::Value(value)) }
    }

    /// The value that the column is set to, or `None` if the write is another kind of operation.
    pub fn value(&self) -> Option<&Value> {
        match &self.op {
            Some(Op::Value(value)) => Some(value),
            _ => None,
        }
    }
}

impl InvalidDetail {
    /// A request that can never be accepted, for this reason.
    pub fn new(reason: impl Into<String>) -> InvalidDetail {
        InvalidDetail { reason: reason.into(), ..InvalidDetail::default() }
    }

    /// Names the column that the error is about.
    pub fn column(mut self, column: &str) -> InvalidDetail {
        self.column = column.to_owned();
        self
    }

    /// Names the table that the error is about.
    pub fn table(mut self, keyspace: &str, table: &str) -> InvalidDetail {
        self.keyspace = keyspace.to_owned();
        self.table = table.to_owned();
        self
    }

    /// Names the element of a list in the request that the error is about, counted from 0.
    pub fn op(mut self, index: usize) -> InvalidDetail {
        self.op_index = u32::try_from(index).ok();
        self
    }

    /// Converts the core's error about one value or key.
    pub fn from_core(error: &CoreError) -> InvalidDetail {
        InvalidDetail::new(error.to_string())
    }
}

impl From<Invalid> for InvalidDetail {
    fn from(Invalid { reason, keyspace, table, column, change }: Invalid) -> InvalidDetail {
        let op_index = change.and_then(|index| u32::try_from(index).ok());
        InvalidDetail { reason, keyspace, table, column, op_index }
    }
}

impl fmt::Display for InvalidDetail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.table.is_empty() {
            write!(f, "{}.{}: ", self.keyspace, self.table)?;
        } else if !self.keyspace.is_empty() {
            write!(f, "{}: ", self.keyspace)?;
        }
        if let Some(index) = self.op_index {
            write!(f, "#{index}: ")?;
        }
        if !self.column.is_empty() {
            write!(f, "{}: ", self.column)?;
        }
        f.write_str(&self.reason)
    }
}

impl std::error::Error for InvalidDetail {}
