//! An operation on one column. It is checked against the column's type when it is prepared, and evaluated when it is
//! executed.

use bytes::Bytes;
use trefoil_cluster::requests::changes::{CellOp, element_type, removed_type};
use trefoil_model::collection::field_path;
use trefoil_model::{Column, ColumnId, ColumnKind, Type};

use super::equal_keys::with_distinct_keys;
use super::lists::ListEdit;
use crate::execution::BoundValue;
use crate::functions::addition;
use crate::syntax::{self, Expr, Subject};
use crate::term::{Binder, Context, Receiver, Term};
use crate::values::is_null_field;
use crate::{Error, Result};

/// A list, set or map without elements.
pub(super) const NO_ELEMENTS: Bytes = Bytes::from_static(&[0; 4]);

/// A prepared change of a column.
#[derive(Debug)]
pub(super) struct Operation {
    column: Column,
    kind: Kind,
}

#[derive(Debug)]
enum Kind {
    Set(Term),
    Delete,
    Add(Term),
    Subtract(Term),
    Prepend(Term),
    /// Sets an element, by a map's key or a list's index.
    SetElement(Term, Term),
    DeleteElement(Term),
    /// Sets a field of a user-defined type, by the field's path.
    SetField(Bytes, Term),
}

/// An operation with its values.
#[derive(Debug)]
pub(super) struct Edit {
    pub(super) column: ColumnId,
    pub(super) is_static: bool,
    pub(super) effect: Effect,
}

#[derive(Debug)]
pub(super) enum Effect {
    Cell(CellOp),
    /// A change of a list that is not frozen.
    List(ListEdit),
    Increment(i64),
    /// An addition to a number or a string, in a conditional write.
    Sum(Bytes),
}

impl Operation {
    /// `column = value`
    pub(super) fn set(column: &Column, value: &Expr, binder: &mut Binder<'_>) -> Result<Operation> {
        let term = binder.term(value, &Receiver::column(column))?;
        if column.ty == Type::Counter {
            let name = &column.name;
            return Err(Error::invalid(format!("counter {name} cannot be set; add to it with {name} = {name} + 1")));
        }
        Ok(Operation { column: column.clone(), kind: Kind::Set(term) })
    }

    /// One part of a SET clause. A conditional statement may also add to numbers and strings.
    pub(super) fn update(
        column: &Column,
        operation: &syntax::Operation,
        is_conditional: bool,
        binder: &mut Binder<'_>,
    ) -> Result<Operation> {
        let is_sum = column.ty == Type::Counter || is_collection(&column.ty);
        let kind = match operation {
            syntax::Operation::Set(value) => return Operation::set(column, value, binder),
            syntax::Operation::Add(value) if is_sum || (is_conditional && addition(&column.ty).is_some()) => {
                Kind::Add(binder.term(value, &Receiver::column(column))?)
            }
            syntax::Operation::Subtract(value) if is_sum => {
                Kind::Subtract(binder.term(value, &Receiver::new(column.name.as_str(), removed_type(&column.ty)))?)
            }
            syntax::Operation::Add(_) | syntax::Operation::Subtract(_) => {
                let reason = "+ and - need a counter, or a collection that is not frozen; with an IF clause, + also \
                              takes numbers and strings";
                return Err(wrong_type(column, reason));
            }
            syntax::Operation::Prepend(value) if is_list(&column.ty) => {
                Kind::Prepend(binder.term(value, &Receiver::column(column))?)
            }
            syntax::Operation::Prepend(_) => {
                return Err(wrong_type(column, "prepending needs a list that is not frozen"));
            }
            syntax::Operation::SetElement(key, value) => {
                let (Type::List { element: ty, frozen: false } | Type::Map { value: ty, frozen: false, .. }) =
                    &column.ty
                else {
                    return Err(wrong_type(column, "setting an element needs a list or a map that is not frozen"));
                };
                let key = binder.term(key, &key_receiver(column)?)?;
                Kind::SetElement(key, binder.term(value, &part_receiver("value", column, ty))?)
            }
            syntax::Operation::SetField(name, value) => {
                let (path, ty) = field(column, name)?;
                Kind::SetField(path, binder.term(value, &Receiver::new(format!("{}.{name}", column.name), ty.clone()))?)
            }
        };
        Ok(Operation { column: column.clone(), kind })
    }

    /// One target of a DELETE.
    pub(super) fn delete(column: &Column, target: &Subject, binder: &mut Binder<'_>) -> Result<Operation> {
        let kind = match target {
            Subject::Element(_, key) => Kind::DeleteElement(binder.term(key, &key_receiver(column)?)?),
            Subject::Field(_, name) => Kind::SetField(field(column, name)?.0, Term::from(BoundValue::Null)),
            _ => Kind::Delete,
        };
        Ok(Operation { column: column.clone(), kind })
    }

    /// Whether it needs the present elements of a list.
    pub(super) fn reads_first(&self) -> bool {
        is_list(&self.column.ty)
            && matches!(self.kind, Kind::Subtract(_) | Kind::SetElement(..) | Kind::DeleteElement(_))
    }

    /// Whether applying it again with the same timestamp changes nothing. New list elements get new positions.
    pub(super) fn is_idempotent(&self) -> bool {
        !is_list(&self.column.ty) || matches!(self.kind, Kind::Delete)
    }

    /// Evaluates the operation. Returns `None` if it changes nothing, as with an unset value.
    pub(super) fn evaluate(&self, context: &Context<'_>) -> Result<Option<Edit>> {
        let effect = match &self.kind {
            Kind::Set(term) => match term.evaluate(context)? {
                BoundValue::Unset => None,
                value => return Edit::set(&self.column, value.into_option()).map(Some),
            },
            Kind::Delete if is_list(&self.column.ty) => Some(Effect::List(ListEdit::Delete)),
            Kind::Delete => Some(Effect::Cell(CellOp::Set(None))),
            Kind::Add(term) | Kind::Subtract(term) | Kind::Prepend(term) => self.sum(term.evaluate(context)?)?,
            Kind::SetElement(key, value) => {
                let key = self.key(key.evaluate(context)?)?;
                let value = self.element_value(&key, value.evaluate(context)?)?;
                match is_list(&self.column.ty) {
                    true => Some(Effect::List(ListEdit::SetAt(self.index(&key)?, value))),
                    false => set_element(key, value),
                }
            }
            Kind::DeleteElement(key) => match (key.evaluate(context)?, is_list(&self.column.ty)) {
                (BoundValue::Unset, true) => None,
                (key, true) => Some(Effect::List(ListEdit::SetAt(self.index(&self.key(key)?)?, BoundValue::Null))),
                (key, false) => Some(Effect::Cell(CellOp::DeleteElement(self.key(key)?))),
            },
            Kind::SetField(path, value) => match (value.evaluate(context)?, element_type(&self.column.ty, path)) {
                (BoundValue::Bytes(bytes), Ok(ty)) if is_null_field(ty, &bytes) => {
                    set_element(path.clone(), BoundValue::Null)
                }
                (value, _) => set_element(path.clone(), self.element_value(path, value)?),
            },
        };
        Ok(effect.map(|effect| Edit::new(&self.column, effect)))
    }

    /// The effect of `+` or `-`.
    fn sum(&self, operand: BoundValue) -> Result<Option<Effect>> {
        let Column { name, ty, .. } = &self.column;
        let operand = match operand {
            BoundValue::Null if *ty == Type::Counter => {
                return Err(Error::invalid(format!("the amount to add to counter {name} cannot be null")));
            }
            BoundValue::Null | BoundValue::Unset => return Ok(None),
            BoundValue::Bytes(operand) => operand,
        };

        let subtracts = matches!(self.kind, Kind::Subtract(_));
        let operand = if subtracts { operand } else { with_distinct_keys(ty, operand)? };
        Ok(Some(match ty {
            Type::Counter => {
                let amount = operand[..].try_into().ok().map(i64::from_be_bytes);
                let amount = amount.and_then(|amount| if subtracts { amount.checked_neg() } else { Some(amount) });
                let message = || format!("the amount to add to counter {name} is not a signed 64-bit integer");
                Effect::Increment(amount.ok_or_else(|| Error::invalid(message()))?)
            }
            _ if !ty.is_complex() => Effect::Sum(operand),
            _ if operand == NO_ELEMENTS => return Ok(None),
            Type::List { .. } => Effect::List(match self.kind {
                Kind::Subtract(_) => ListEdit::remove(ty, &operand)?,
                Kind::Prepend(_) => ListEdit::Prepend(ListEdit::elements(ty, &operand)?),
                _ => ListEdit::Append(ListEdit::elements(ty, &operand)?),
            }),
            _ => Effect::Cell(if subtracts { CellOp::Remove(operand) } else { CellOp::Append(operand) }),
        }))
    }

    /// The value that is written to the element at `path`.
    fn element_value(&self, path: &[u8], value: BoundValue) -> Result<BoundValue> {
        Ok(match (value, element_type(&self.column.ty, path)) {
            (BoundValue::Bytes(bytes), Ok(ty)) => BoundValue::Bytes(with_distinct_keys(ty, bytes)?),
            (value, _) => value,
        })
    }

    fn key(&self, key: BoundValue) -> Result<Bytes> {
        let BoundValue::Bytes(key) = key else {
            return Err(Error::invalid(format!(
                "the index or key in {}[...] cannot be null or unset",
                self.column.name
            )));
        };
        Ok(key)
    }

    fn index(&self, index: &[u8]) -> Result<i32> {
        let empty = |_| Error::invalid(format!("the index in {}[...] cannot be empty", self.column.name));
        index.try_into().map(i32::from_be_bytes).map_err(empty)
    }
}

impl Edit {
    fn new(column: &Column, effect: Effect) -> Edit {
        Edit { column: column.id, is_static: column.kind == ColumnKind::Static, effect }
    }

    /// Replaces a column's value.
    pub(super) fn set(column: &Column, value: Option<Bytes>) -> Result<Edit> {
        let value = value.map(|value| with_distinct_keys(&column.ty, value)).transpose()?;
        // Null replaces the elements by none. Unlike DELETE, that spares elements with the same timestamp.
        let effect = match &column.ty {
            ty if !ty.is_complex() => Effect::Cell(CellOp::Set(value)),
            Type::User { .. } => Effect::Cell(CellOp::Set(Some(value.unwrap_or_default()))),
            Type::List { .. } => {
                Effect::List(ListEdit::Replace(ListEdit::elements(&column.ty, &value.unwrap_or(NO_ELEMENTS))?))
            }
            _ => Effect::Cell(CellOp::Set(Some(value.unwrap_or(NO_ELEMENTS)))),
        };
        Ok(Edit::new(column, effect))
    }
}

fn set_element(path: Bytes, value: BoundValue) -> Option<Effect> {
    (value != BoundValue::Unset).then(|| Effect::Cell(CellOp::SetElement(path, value.into_option())))
}

fn is_list(ty: &Type) -> bool {
    matches!(ty, Type::List { frozen: false, .. })
}

fn is_collection(ty: &Type) -> bool {
    ty.is_complex() && !matches!(ty, Type::User { .. })
}

/// The receiver of `key` in `column[key]`.
fn key_receiver(column: &Column) -> Result<Receiver> {
    match &column.ty {
        Type::List { frozen: false, .. } => Ok(part_receiver("idx", column, &Type::Int)),
        Type::Set { element, frozen: false } => Ok(part_receiver("value", column, element)),
        Type::Map { key, frozen: false, .. } => Ok(part_receiver("key", column, key)),
        _ => Err(wrong_type(column, "changing an element needs a collection that is not frozen")),
    }
}

fn part_receiver(part: &str, column: &Column, ty: &Type) -> Receiver {
    Receiver::new(format!("{part}({})", column.name), ty.clone())
}

/// The path and the type of a field.
fn field<'a>(column: &'a Column, name: &str) -> Result<(Bytes, &'a Type)> {
    let Type::User { definition, frozen: false } = &column.ty else {
        return Err(wrong_type(column, "changing a field needs a user-defined type that is not frozen"));
    };
    let position = definition.position(name).ok_or_else(|| wrong_type(column, &format!("it has no field {name}")))?;
    Ok((field_path(position), &definition.fields[position].ty))
}

fn wrong_type(column: &Column, reason: &str) -> Error {
    Error::invalid(format!("cannot change column {} of type {}: {reason}", column.name, column.ty))
}

/// The edits of the operations that change something.
pub(super) fn evaluate(operations: &[Operation], context: &Context<'_>) -> Result<Vec<Edit>> {
    let mut edits = Vec::with_capacity(operations.len());
    for operation in operations {
        edits.extend(operation.evaluate(context)?);
    }
    Ok(edits)
}

/// Whether an operation is on a static column.
pub(super) fn any_static(operations: &[Operation]) -> bool {
    operations.iter().any(|operation| operation.column.kind == ColumnKind::Static)
}

/// Whether there are operations, and all are on static columns.
pub(super) fn are_static(operations: &[Operation]) -> bool {
    !operations.is_empty() && operations.iter().all(|operation| operation.column.kind == ColumnKind::Static)
}
