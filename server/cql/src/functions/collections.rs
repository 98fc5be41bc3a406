//! The functions on collections, and the selection of an element or a field.

use trefoil_model::Type;

use super::aggregate::Aggregate;
use super::function::{Body, Call, Function, Output};
use crate::values::{assemble, position_of_key};
use crate::{Error, Result};

/// The collection function `name` for this type, or `None` if there is no such function.
pub(super) fn generic(name: &str, collection: &Type) -> Option<Result<Function>> {
    let (result, body): (Type, Body) = match (name, collection) {
        ("map_keys", Type::Map { key, .. }) => {
            (Type::Set { element: key.clone(), frozen: true }, |call| every_other(call, 0))
        }
        ("map_values", Type::Map { value, .. }) => {
            (Type::List { element: value.clone(), frozen: true }, |call| every_other(call, 1))
        }
        ("collection_count", Type::List { .. } | Type::Set { .. } | Type::Map { .. }) => {
            (Type::Int, |call| Ok(call.argument(0).map(|collection| collection.slice(..4))))
        }
        (_, Type::List { element, .. } | Type::Set { element, .. }) if name.starts_with("collection_") => {
            match aggregate_of(name, element)? {
                Ok(aggregate) => (aggregate.result_type(), aggregate_elements),
                Err(error) => return Some(Err(error)),
            }
        }
        _ => return None,
    };
    Some(Ok(Function::new(name, [collection.clone()], result, body)))
}

fn aggregate_of(name: &str, element: &Type) -> Option<Result<Aggregate>> {
    Aggregate::new(name.strip_prefix("collection_")?, element)
}

fn aggregate_elements(call: &Call) -> Output {
    let aggregate = aggregate_of(&call.function.name, &call.function.result);
    let (Some(elements), Some(aggregate)) = (call.parts(0)?, aggregate) else { return Ok(None) };
    let mut accumulator = aggregate?.start();
    for element in &elements {
        accumulator.add(element.as_ref())?;
    }
    accumulator.finish()
}

fn every_other(call: &Call, first: usize) -> Output {
    let Some(parts) = call.parts(0)? else { return Ok(None) };
    assemble(&call.function.result, parts.into_iter().skip(first).step_by(2).collect()).map(Some)
}

/// `collection[key]`: the value of a map at the key, or the key itself if a set has it.
pub(crate) fn element(collection: &Type) -> Result<Function> {
    let (Type::Map { key, value, .. } | Type::Set { element: key @ value, .. }) = collection else {
        return Err(Error::invalid(format!("only sets and maps have elements to select, and {collection} is neither")));
    };
    Ok(Function::new("element", [collection.clone(), (**key).clone()], (**value).clone(), |call| {
        let wanted = call.arguments[1].as_ref().ok_or_else(|| call.invalid("the key is null"))?;
        let Some(parts) = call.parts(0)? else { return Ok(None) };
        let width = if matches!(call.function.parameters[0], Type::Map { .. }) { 2 } else { 1 };
        let keys = parts.iter().step_by(width).flatten();
        let position = position_of_key(&call.function.parameters[1], keys, wanted);
        Ok(position.and_then(|position| parts.get(position * width + width - 1)?.clone()))
    }))
}

/// `value.field`. The function has the name of the field.
pub(crate) fn field(ty: &Type, name: &str) -> Result<Function> {
    let position = position(ty, name).ok_or_else(|| Error::invalid(format!("type {ty} has no field {name}")))?;
    Ok(Function::new(name, [ty.clone()], ty.parts()[position].clone(), |call| {
        let position = self::position(&call.function.parameters[0], &call.function.name);
        Ok(call.parts(0)?.zip(position).and_then(|(fields, position)| fields.into_iter().nth(position)?))
    }))
}

fn position(ty: &Type, field: &str) -> Option<usize> {
    let Type::User { definition, .. } = ty else { return None };
    definition.position(field)
}
