//! Receivers, which give a term its type, and the bind variables that result.

use trefoil_model::{Column, ColumnId, Type};

/// The place that a term is assigned to or compared with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Receiver {
    /// The name used in errors, which is also the name of a `?` in this place.
    pub name: String,
    /// The type of its values.
    pub ty: Type,
    /// The column, if the receiver is a whole column.
    pub column: Option<ColumnId>,
}

impl Receiver {
    /// A receiver that is not a column, such as `[limit]`.
    pub fn new(name: impl Into<String>, ty: Type) -> Receiver {
        Receiver { name: name.into(), ty, column: None }
    }

    /// A whole column.
    pub fn column(column: &Column) -> Receiver {
        Receiver { name: column.name.clone(), ty: column.ty.clone(), column: Some(column.id) }
    }

    /// The receiver of an element, key, value or field, by its place among the parts of a value.
    pub(super) fn part(&self, at: usize) -> Option<Receiver> {
        let ty = self.ty.part(at)?.clone();
        let name = match &self.ty {
            Type::Map { .. } if at.is_multiple_of(2) => format!("key({})", self.name),
            Type::Tuple(_) => format!("{}[{at}]", self.name),
            Type::User { definition, .. } => format!("{}.{}", self.name, definition.fields[at].name),
            _ => format!("value({})", self.name),
        };
        Some(Receiver::new(name, ty))
    }
}

/// A bind marker with its type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Variable {
    /// The keyspace of its statement's table.
    pub keyspace: String,
    /// Its statement's table.
    pub table: String,
    /// The marker's name, or else its receiver's.
    pub name: String,
    /// The type of its values.
    pub ty: Type,
    /// The column, if the marker stands for the whole value of one.
    pub column: Option<ColumnId>,
}
