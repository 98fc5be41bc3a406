//! Writes to columns with one cell per element: lists, sets, maps and user-defined types that are not frozen.
//!
//! None of these operations reads. CQL's list operations by index or by value would have to, and are refused.

use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::collection::take_apart;
use trefoil_model::list::{LIST_TIMESTAMP_MAX, ListEnd, ListPaths};
use trefoil_model::value::{assembled, parts};
use trefoil_model::{Cell, Complex, Deletion, Error, Invalid, Type};

use super::{CellOp, Validity};

/// The operations on elements, without their operands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ElementOp {
    /// [`CellOp::Append`]
    Append,
    /// [`CellOp::Prepend`]
    Prepend,
    /// [`CellOp::Remove`]
    Remove,
    /// [`CellOp::SetElement`]
    Set,
    /// [`CellOp::DeleteElement`]
    Delete,
}

impl ElementOp {
    /// Checks that columns of this type support the operation. Front ends call it before they convert the operands.
    pub fn check(self, ty: &Type) -> Result<(), Invalid> {
        if !ty.is_complex() {
            let reason = format!("is of type {ty}, which has no elements of its own; it is set as a whole");
            return Err(Invalid::new(reason));
        }

        let (name, why) = match (self, ty) {
            (ElementOp::Append, Type::User { .. }) => ("append", "its fields are set one by one, by `set_element`"),
            (ElementOp::Prepend, Type::List { .. }) => return Ok(()),
            (ElementOp::Prepend, _) => ("prepend", "only lists support it"),
            (ElementOp::Remove, Type::List { .. }) => {
                ("remove", "removing elements by value reads the list first; delete them by their ids")
            }
            (ElementOp::Remove, Type::User { .. }) => {
                ("remove", "its fields are deleted one by one, by `delete_element`")
            }
            (ElementOp::Set, Type::Set { .. }) => ("set_element", "an element of a set has no value; `append` adds it"),
            _ => return Ok(()),
        };
        Err(Invalid::new(format!("`{name}` cannot be applied to a {ty}: {why}")))
    }
}

/// The type of the operand of [`CellOp::Remove`]: the set of keys for a map, otherwise the column's type.
pub fn removed_type(ty: &Type) -> Type {
    match ty {
        Type::Map { key, .. } => Type::Set { element: key.clone(), frozen: false },
        _ => ty.clone(),
    }
}

/// The cells that `op` writes; `None` if it adds or removes no element.
pub(super) fn write(
    ty: &Type,
    op: CellOp,
    validity: Validity,
    paths: &mut ListPaths,
) -> Result<Option<Complex>, Invalid> {
    let Validity { timestamp, now_s, .. } = validity;
    Ok(match op {
        CellOp::Set(None) => Some(Complex::deleted(Deletion { timestamp, ldt_s: now_s })),
        CellOp::Set(Some(value)) => {
            Complex::replaced(timestamp, now_s, cells(ty, &value, ListEnd::Back, validity, paths)?)
        }
        CellOp::Append(value) => {
            ElementOp::Append.check(ty)?;
            Complex::of(None, cells(ty, &value, ListEnd::Back, validity, paths)?)
        }
        CellOp::Prepend(value) => {
            ElementOp::Prepend.check(ty)?;
            Complex::of(None, cells(ty, &value, ListEnd::Front, validity, paths)?)
        }
        CellOp::Remove(value) => {
            ElementOp::Remove.check(ty)?;
            let removed = cells(&removed_type(ty), &value, ListEnd::Back, validity, paths)?;
            Complex::of(None, removed.into_iter().map(|(path, _)| (path, validity.cell(None))))
        }
        CellOp::SetElement(path, value) => {
            ElementOp::Set.check(ty)?;
            let (path, of) = (stored_path(ty, path)?, |path: &Bytes| element_type(ty, path));
            let value = value.map(|value| nested(Arc::new(of(&path)?.clone()), value)).transpose()?;
            Some(Complex { deletion: None, cells: vec![(path, validity.cell(value))] })
        }
        CellOp::DeleteElement(path) => {
            ElementOp::Delete.check(ty)?;
            Complex::of(None, [(stored_path(ty, path)?, validity.cell(None))])
        }
    })
}

/// The type of the value that [`CellOp::SetElement`] stores at `path` in a column of type `ty`.
pub fn element_type<'a>(ty: &'a Type, path: &[u8]) -> Result<&'a Type, Invalid> {
    let found = match ty {
        Type::Map { value: of, .. } | Type::List { element: of, .. } => Some(&**of),
        Type::User { definition, .. } => {
            let position = path.try_into().ok().map(|position| usize::from(u16::from_be_bytes(position)));
            position.and_then(|position| definition.fields.get(position)).map(|field| &field.ty)
        }
        _ => None,
    };
    found.ok_or_else(|| Invalid::new(format!("{ty} has no such field")))
}

/// The cells of the elements of a whole value.
fn cells(
    ty: &Type,
    value: &Bytes,
    end: ListEnd,
    validity: Validity,
    paths: &mut ListPaths,
) -> Result<Vec<(Bytes, Cell)>, Invalid> {
    let next_path = || {
        paths.next(end, validity.timestamp).ok_or_else(|| {
            let reason = format!(
                "timestamp {} µs cannot order list elements; it must be between 0 and {} µs",
                validity.timestamp.0, LIST_TIMESTAMP_MAX.0
            );
            Error::invalid(ty.to_string(), reason)
        })
    };

    let elements = take_apart(ty, value, next_path)?;
    Ok(elements.into_iter().map(|(path, value)| (path, validity.cell(Some(value)))).collect())
}

/// A client's path in the form in which cells store it.
fn stored_path(ty: &Type, path: Bytes) -> Result<Bytes, Invalid> {
    match ty {
        // A key has the limits and the canonical form of a set element.
        Type::Map { key: element, .. } | Type::Set { element, .. } => {
            only_part(&Type::Set { element: element.clone(), frozen: true }, path)
        }
        Type::List { .. } if path.is_empty() => Err(Invalid::new("the id of an element of a list is empty")),
        _ => element_type(ty, &path).map(|_| path),
    }
}

/// The bytes that a value has inside another value.
fn nested(element: Arc<Type>, value: Bytes) -> Result<Bytes, Invalid> {
    only_part(&Type::List { element, frozen: true }, value)
}

/// Wraps `part` in a value of `ty` and takes it out again.
fn only_part(ty: &Type, part: Bytes) -> Result<Bytes, Invalid> {
    let whole = assembled(ty, vec![Some(part)])?;
    parts(ty, &whole)?.pop().flatten().ok_or_else(|| Invalid::new("an element cannot be null"))
}
