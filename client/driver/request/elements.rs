//! Resolves the deferred values in operations on elements and in conditions, whose types follow from their column's.

use std::sync::Arc;

use trefoil_model::Type;
use trefoil_proto::v1::cell_write::{Element, Op};
use trefoil_proto::v1::condition::Operator;
use trefoil_proto::v1::value::Kind;
use trefoil_proto::v1::{CellWrite, Condition, InvalidDetail, Value};

use crate::error::Result;
use crate::row::path_type;
use crate::schema::TableView;
use crate::value::deferred::resolve;

/// Resolves a change of elements.
pub(crate) fn resolve_write(view: &TableView, write: &mut CellWrite) -> Result<()> {
    let ty = &view.column(&write.column)?.ty;
    let resolved = match &mut write.op {
        Some(Op::Value(value) | Op::Append(value) | Op::Prepend(value)) => resolve(value, ty),
        Some(Op::Remove(keys)) => resolve(keys, &Type::Set { element: Arc::new(path_type(ty)), frozen: true }),
        Some(Op::DeleteElement(path)) => resolve(path, &path_type(ty)),
        Some(Op::SetElement(Element { path: Some(path), value: Some(value) })) => {
            follow(path, ty).and_then(|element| element.map_or(Ok(()), |element| resolve(value, element)))
        }
        Some(Op::SetElement(_)) | None => Ok(()),
    };
    resolved.map_err(|reason| view.place(InvalidDetail::new(reason).column(&write.column)))
}

/// Resolves a condition. The node reports unknown columns and elements.
pub(crate) fn resolve_condition(view: &TableView, condition: &mut Condition) -> Result<()> {
    let Some(column) = view.table.column(&condition.column) else { return Ok(()) };
    let fault = |reason: String| view.place(InvalidDetail::new(reason).column(&column.name));

    let subject = match &mut condition.path {
        Some(path) => follow(path, &column.ty).map_err(fault)?,
        None => Some(&column.ty),
    };
    // Part 0 of a map is a key and part 1 a value; all parts of a list or set are elements.
    let operand = match condition.operator() {
        Operator::ContainsKey => subject.and_then(|ty| ty.part(0)),
        Operator::Contains => subject.and_then(|ty| ty.part(1)),
        _ => subject,
    };
    let Some(ty) = operand else { return Ok(()) };
    condition.operands.iter_mut().try_for_each(|value| resolve(value, ty)).map_err(fault)
}

/// Resolves a path into a value of type `ty`, and returns the type of the element that it names.
fn follow<'a>(path: &mut Value, ty: &'a Type) -> Result<Option<&'a Type>, String> {
    resolve(path, &path_type(ty))?;
    let at = match (ty, &path.kind) {
        (Type::User { definition, .. }, Some(Kind::Text(name))) => definition.position(name),
        (Type::User { .. }, Some(Kind::Integer(at))) => usize::try_from(*at).ok(),
        (Type::User { .. }, _) => None,
        _ => Some(1),
    };
    Ok(at.and_then(|at| ty.part(at)))
}
