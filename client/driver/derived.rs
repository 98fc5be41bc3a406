//! The functions that derived implementations call. They are not for applications, and may change.
//!
//! The macros refuse a struct that is ambiguous, and attributes that they do not know:
//!
//! ```compile_fail
//! #[derive(trefoil_client::ToRow)]
//! struct User { id: i32, #[trefoil(rename = "id")] other: i32 }
//! ```
//!
//! ```compile_fail
//! #[derive(trefoil_client::FromRow)]
//! struct User { #[trefoil(renamed = "id")] other: i32 }
//! ```

use std::sync::Arc;

use trefoil_model::{Type, UserType, Value};

use crate::error::Result;
use crate::row::Row;
use crate::value::{FromValue, IntoValue, deferred, read};

/// One entry of a row to write.
pub fn column<T: IntoValue + Clone>(name: &str, value: &T) -> (String, Option<Value>) {
    (name.to_owned(), value.clone().into_value())
}

/// A user-defined value with these fields, in any order.
pub fn user_value(fields: Vec<(&str, Option<Value>)>) -> Option<Value> {
    Some(deferred::named_fields(fields))
}

/// The columns of a row that is being read.
#[non_exhaustive]
pub struct Columns<'a>(&'a Row);

impl<'a> Columns<'a> {
    /// Starts to read a row.
    pub fn new(row: &'a Row) -> Columns<'a> {
        Columns(row)
    }

    /// Reads a column that must exist.
    pub fn read<T: FromValue>(&self, name: &str) -> Result<T> {
        self.0.get(name)
    }

    /// Reads a column that may be missing or null.
    pub fn read_or_default<T: FromValue + Default>(&self, name: &str) -> Result<T> {
        match self.0.heading().columns().any(|(column, _)| column == name) {
            true => self.read::<Option<T>>(name).map(Option::unwrap_or_default),
            false => Ok(T::default()),
        }
    }
}

/// The fields of a user-defined value that is being read. Each can be read once.
#[non_exhaustive]
pub struct Fields {
    definition: Arc<UserType>,
    values: Vec<Option<Value>>,
}

impl Fields {
    /// Starts to read a user-defined value. Fails unless `ty` gives the names of its fields.
    pub fn new(value: Value, ty: Option<&Type>) -> Result<Fields, String> {
        match (ty, value) {
            (Some(Type::User { definition, .. }), Value::Tuple(values)) => {
                Ok(Fields { definition: definition.clone(), values })
            }
            (Some(other), _) => Err(format!("expected a user-defined type, found {other}")),
            (None, _) => Err("the field names of this value are unknown; read it with Row::get, and derive FromValue \
                              for the structs that contain it"
                .to_owned()),
        }
    }

    /// Reads a field that must exist.
    pub fn read<T: FromValue>(&mut self, name: &str) -> Result<T, String> {
        let at = deferred::field_position(&self.definition, name)?;
        let value = self.values.get_mut(at).and_then(Option::take);
        read(Some(&self.definition.fields[at].ty), value).map_err(|reason| format!("field {name}: {reason}"))
    }

    /// Reads a field that may be missing or null.
    pub fn read_or_default<T: FromValue + Default>(&mut self, name: &str) -> Result<T, String> {
        match self.definition.position(name) {
            Some(_) => self.read::<Option<T>>(name).map(Option::unwrap_or_default),
            None => Ok(T::default()),
        }
    }
}
