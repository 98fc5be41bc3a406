//! The functions whose signature depends on where they are called.

use bytes::Bytes;
use trefoil_model::{Token, Type};

use super::function::{Call, Function, Output};
use super::{collections, masks, math};
use crate::json::{from_json, to_json};
use crate::{Error, Result};

/// The context of a call, from which the signature of a generic function is derived.
pub(crate) struct Site<'a> {
    /// The type that each argument suggests, if any.
    pub(crate) arguments: &'a [Option<Type>],
    /// The type that the result is assigned to; none in a selector.
    pub(crate) receiver: Option<&'a Type>,
    /// The types of the partition key of the statement's table.
    pub(crate) partition_key: &'a [Type],
}

/// The function for this call. The caller checks the arguments against its parameters.
pub(crate) fn generic(name: &str, site: &Site) -> Result<Function> {
    let first = || {
        let suggested = site.arguments.first().ok_or_else(|| Error::invalid(format!("{name} needs an argument")))?;
        suggested.as_ref().ok_or_else(|| {
            Error::invalid(format!(
                "cannot infer the type of the argument of {name}; add a hint such as (int) before it"
            ))
        })
    };
    let mismatch = |ty: &Type| {
        let count = site.arguments.len();
        Error::invalid(format!("{name} cannot be called on type {ty} with {count} argument(s)"))
    };

    match name {
        "token" => Ok(Function::new(name, site.partition_key, Type::BigInt, token)),
        "to_json" | "tojson" => Ok(Function::new(name, [first()?.clone()], Type::Text, |call| {
            Ok(Some(call.checked(to_json(&call.function.parameters[0], call.argument(0)))?.into()))
        })),
        "from_json" | "fromjson" => {
            let result = site.receiver.ok_or_else(|| Error::invalid(format!("{name} cannot be used in a selector")))?;
            Ok(Function::new(name, [Type::Text], result.clone(), |call| {
                call.argument(0).map_or(Ok(None), |document| call.checked(from_json(&call.function.result, document)))
            }))
        }
        "map_keys" | "map_values" | "collection_count" | "collection_min" | "collection_max" | "collection_sum"
        | "collection_avg" => {
            let collection = first()?;
            collections::generic(name, collection).ok_or_else(|| mismatch(collection))?
        }
        "mask_null" | "mask_default" | "mask_replace" | "mask_hash" | "mask_inner" | "mask_outer" => {
            let value = first()?;
            masks::generic(name, value, site.arguments.len() - 1).ok_or_else(|| mismatch(value))
        }
        _ => {
            let body = math::similarity(name).ok_or_else(|| Error::invalid(format!("unknown function {name}")))?;
            let floats = |ty: &&Type| matches!(ty, Type::Vector { element, .. } if **element == Type::Float);
            let vector = site.arguments.iter().flatten().find(floats);
            let vector =
                vector.ok_or_else(|| Error::invalid(format!("{name} needs an argument of type vector<float, n>")))?;
            Ok(Function::new(name, [vector.clone(), vector.clone()], Type::Float, body))
        }
    }
}

/// Computes the token of a partition key. Unlike a stored key, the argument may be empty or of any length.
fn token(call: &Call) -> Output {
    let Some(components) = call.arguments.iter().map(Option::as_deref).collect::<Option<Vec<_>>>() else {
        return Ok(None);
    };

    let token = match components[..] {
        [[]] => i64::MIN,
        [only] => Token::of(only).0,
        _ => {
            let framed = |component: &&[u8]| [&(component.len() as u16).to_be_bytes()[..], component, &[0]].concat();
            Token::of(&components.iter().flat_map(framed).collect::<Vec<u8>>()).0
        }
    };
    Ok(Some(Bytes::copy_from_slice(&token.to_be_bytes())))
}
