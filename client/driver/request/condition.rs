//! The conditions of conditional writes: comparisons of a column's current value.

use trefoil_proto::v1;
use trefoil_proto::v1::condition::Operator;

use crate::request::write::wire;
use crate::value::IntoValue;

/// A comparison of a column's current value, as in CQL's IF clause. The columns of a missing row are null.
///
/// ```
/// use trefoil_client::Condition;
///
/// let covered = Condition::column("balance").at_least(100_i64);
/// let unowned = Condition::column("tags").element("owner").is_null();
/// ```
#[derive(Debug, Clone, PartialEq)]
pub struct Condition(pub(crate) v1::Condition);

/// The column, or the element of one, that a [`Condition`] compares. Created by [`Condition::column`].
#[derive(Debug, Clone)]
#[must_use = "a condition needs a comparison"]
pub struct Subject {
    column: String,
    path: Option<v1::Value>,
}

impl Condition {
    /// Starts a condition on a regular or static column.
    pub fn column(name: impl Into<String>) -> Subject {
        Subject { column: name.into(), path: None }
    }
}

impl Subject {
    /// Compares one element: of a map by its key, of a list by its index from 0, or a named field of a user-defined
    /// type.
    pub fn element(self, path: impl IntoValue) -> Subject {
        Subject { path: Some(wire(path)), ..self }
    }

    /// `= value`; `None` is null.
    pub fn equals(self, value: impl IntoValue) -> Condition {
        self.compare(Operator::Equal, [value])
    }

    /// `!= value`; `None` is null.
    pub fn not_equals(self, value: impl IntoValue) -> Condition {
        self.compare(Operator::NotEqual, [value])
    }

    /// `= null`.
    pub fn is_null(self) -> Condition {
        self.equals(None::<bool>)
    }

    /// `!= null`.
    pub fn is_not_null(self) -> Condition {
        self.not_equals(None::<bool>)
    }

    /// `< value`. Like the other inequalities, it does not hold for null.
    pub fn less_than(self, value: impl IntoValue) -> Condition {
        self.compare(Operator::LessThan, [value])
    }

    /// `<= value`.
    pub fn at_most(self, value: impl IntoValue) -> Condition {
        self.compare(Operator::AtMost, [value])
    }

    /// `> value`.
    pub fn more_than(self, value: impl IntoValue) -> Condition {
        self.compare(Operator::MoreThan, [value])
    }

    /// `>= value`.
    pub fn at_least(self, value: impl IntoValue) -> Condition {
        self.compare(Operator::AtLeast, [value])
    }

    /// `IN values`; `None` is null.
    pub fn one_of<I: IntoIterator<Item: IntoValue>>(self, values: I) -> Condition {
        self.compare(Operator::In, values)
    }

    /// A list or set has this element, or a map has this value.
    pub fn contains(self, value: impl IntoValue) -> Condition {
        self.compare(Operator::Contains, [value])
    }

    /// A map has this key.
    pub fn contains_key(self, key: impl IntoValue) -> Condition {
        self.compare(Operator::ContainsKey, [key])
    }

    fn compare<I: IntoIterator<Item: IntoValue>>(self, operator: Operator, operands: I) -> Condition {
        let operands = operands.into_iter().map(wire).collect();
        Condition(v1::Condition { column: self.column, path: self.path, operator: operator.into(), operands })
    }
}
