//! A condition on one column: its types, its validity, and whether a value meets it. The rules are Cassandra 5's.

use bytes::Bytes;
use trefoil_model::value::{self, compare_numerically, parts};
use trefoil_model::{Column, ColumnId, ColumnKind, Invalid, Type};

use crate::values::position_of_key;

/// A list, set or map without elements.
const NO_ELEMENTS: [u8; 4] = [0; 4];

/// A comparison of a column, or of a part of it, with given values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Condition {
    /// A static or regular column.
    pub column: ColumnId,
    /// The part that is compared; the whole value if absent.
    pub part: Option<Part>,
    /// The comparison.
    pub operator: Operator,
    /// Normalized values of [`Condition::operand_type`]: any number for [`Operator::In`], otherwise one. `None` is
    /// null, which only `Equal`, `NotEqual` and `In` accept. An empty collection that is not frozen is null too.
    pub operands: Vec<Option<Bytes>>,
}

/// A part of a value, frozen or not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Part {
    /// An element, by a value of [`Condition::key_type`]: a map's key, or a list's index as an `int`.
    Element(Bytes),
    /// A field of a user-defined type, by position.
    Field(u16),
}

/// The comparisons. A null column meets `Equal` and `In` with null, `NotEqual` with a value, and nothing else.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operator {
    /// `=`
    Equal,
    /// `!=`
    NotEqual,
    /// `<`
    Less,
    /// `<=`
    LessOrEqual,
    /// `>`
    Greater,
    /// `>=`
    GreaterOrEqual,
    /// Equal to one of the operands.
    In,
    /// A list or set has the element, or a map has the value.
    Contains,
    /// A map has the key.
    ContainsKey,
}

impl Condition {
    /// The type of the value in a [`Part::Element`] of `column`.
    pub fn key_type(column: &Column) -> Result<Type, Invalid> {
        match &column.ty {
            Type::List { .. } => Ok(Type::Int),
            Type::Map { key, .. } => Ok((**key).clone()),
            ty => Err(refusal(column, format!("a condition on an element needs a list or a map, not {ty}"))),
        }
    }

    /// The type of the operands. Fails if the column does not support such a condition.
    pub fn operand_type<'a>(column: &'a Column, part: Option<&Part>, operator: Operator) -> Result<&'a Type, Invalid> {
        if matches!(column.kind, ColumnKind::PartitionKey | ColumnKind::Clustering(_)) {
            return Err(refusal(column, "is part of the primary key, which takes no conditions"));
        }

        let subject = subject_type(column, part)?;
        match (operator, subject) {
            (Operator::Contains, Type::List { element, .. } | Type::Set { element, .. }) => Ok(element),
            (Operator::Contains, Type::Map { value, .. }) => Ok(value),
            (Operator::Contains, _) => Err(refusal(column, format!("CONTAINS needs a collection, not {subject}"))),
            (Operator::ContainsKey, Type::Map { key, .. }) => Ok(key),
            (Operator::ContainsKey, _) => Err(refusal(column, format!("CONTAINS KEY needs a map, not {subject}"))),
            (Operator::Equal | Operator::NotEqual | Operator::In, _) => Ok(subject),
            _ if subject.any(&mut |ty| *ty == Type::Duration) => {
                Err(refusal(column, "durations have no order; compare them with =, != or IN"))
            }
            _ => Ok(subject),
        }
    }

    pub(super) fn check(&self, column: &Column) -> Result<(), Invalid> {
        let ty = Condition::operand_type(column, self.part.as_ref(), self.operator)?;
        let validate = |ty, bytes| value::validate(ty, bytes).map_err(|error| refusal(column, error.to_string()));

        if let Some(Part::Element(key)) = &self.part {
            let key_type = Condition::key_type(column)?;
            value::validate(&key_type, key).map_err(|error| refusal(column, error.to_string()))?;
            if matches!(column.ty, Type::List { .. }) && index(key).is_none() {
                return Err(refusal(column, "the index in a condition cannot be negative or empty"));
            }
        }

        if self.operator != Operator::In && self.operands.len() != 1 {
            return Err(refusal(column, format!("the comparison takes one value, not {}", self.operands.len())));
        }
        for operand in &self.operands {
            match self.operand(column, operand) {
                Some(operand) => validate(ty, operand)?,
                None if matches!(self.operator, Operator::Equal | Operator::NotEqual | Operator::In) => {}
                None => {
                    return Err(refusal(column, "null and empty collections can be compared only by =, != and IN"));
                }
            }
        }
        Ok(())
    }

    /// Whether the condition holds if `column` has this value. The condition must have passed `check`.
    pub(super) fn holds(&self, column: &Column, value: Option<Bytes>) -> Result<bool, Invalid> {
        let ty = subject_type(column, self.part.as_ref())?;
        let found = match (value, &self.part) {
            (Some(whole), Some(part)) => part_of(&column.ty, &whole, part)?,
            (whole, _) => whole,
        };

        for operand in &self.operands {
            let holds = match (&found, self.operand(column, operand)) {
                (Some(found), Some(operand)) => self.operator.holds(ty, found, operand)?,
                (None, None) => self.operator != Operator::NotEqual,
                _ => self.operator == Operator::NotEqual,
            };
            if holds {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// An operand, with an empty collection mapped to null where the column cannot distinguish the two.
    fn operand<'a>(&self, column: &Column, operand: &'a Option<Bytes>) -> Option<&'a Bytes> {
        let is_whole = self.part.is_none() && !matches!(self.operator, Operator::Contains | Operator::ContainsKey);
        operand.as_ref().filter(|operand| match &column.ty {
            ty if !is_whole || !ty.is_complex() => true,
            Type::User { .. } => true,
            _ => operand[..] != NO_ELEMENTS,
        })
    }
}

impl Operator {
    fn holds(self, ty: &Type, found: &Bytes, operand: &Bytes) -> Result<bool, Invalid> {
        let order = || compare_numerically(ty, found, operand);
        Ok(match self {
            Operator::Equal | Operator::In => order().is_eq(),
            Operator::NotEqual => order().is_ne(),
            Operator::Less => order().is_lt(),
            Operator::LessOrEqual => order().is_le(),
            Operator::Greater => order().is_gt(),
            Operator::GreaterOrEqual => order().is_ge(),
            Operator::Contains | Operator::ContainsKey => {
                // The parts of a map alternate between keys and values.
                let is_map = matches!(ty, Type::Map { .. });
                let first = usize::from(is_map && self == Operator::Contains);
                let mut members = parts(ty, found)?.into_iter().skip(first).step_by(1 + usize::from(is_map)).flatten();
                ty.part(first).is_some_and(|ty| members.any(|member| compare_numerically(ty, &member, operand).is_eq()))
            }
        })
    }
}

/// The type of the value that is compared.
fn subject_type<'a>(column: &'a Column, part: Option<&Part>) -> Result<&'a Type, Invalid> {
    match (part, &column.ty) {
        (None, ty) => Ok(ty),
        (Some(Part::Element(_)), Type::List { element: ty, .. } | Type::Map { value: ty, .. }) => Ok(ty),
        (Some(Part::Element(_)), ty) => {
            Err(refusal(column, format!("a condition on an element needs a list or a map, not {ty}")))
        }
        (Some(Part::Field(position)), Type::User { definition, .. })
            if usize::from(*position) < definition.fields.len() =>
        {
            Ok(&definition.fields[usize::from(*position)].ty)
        }
        (Some(Part::Field(position)), ty) => Err(refusal(column, format!("{ty} has no field at position {position}"))),
    }
}

fn part_of(ty: &Type, whole: &Bytes, part: &Part) -> Result<Option<Bytes>, Invalid> {
    let parts = parts(ty, whole)?;
    let position = match (part, ty) {
        (Part::Field(position), _) => Some(usize::from(*position)),
        (Part::Element(wanted), Type::Map { key, .. }) => {
            position_of_key(key, parts.iter().step_by(2).flatten(), wanted).map(|entry| 2 * entry + 1)
        }
        (Part::Element(key), _) => index(key),
    };
    Ok(position.and_then(|position| parts.into_iter().nth(position)).flatten())
}

fn index(key: &[u8]) -> Option<usize> {
    usize::try_from(i32::from_be_bytes(key.try_into().ok()?)).ok()
}

fn refusal(column: &Column, reason: impl Into<String>) -> Invalid {
    Invalid::new(reason).column(&column.name)
}
