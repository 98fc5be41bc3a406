//! The functions that hide a value or a part of it: `mask_inner` and the like.

use bytes::Bytes;
use sha2::{Digest, Sha224, Sha256, Sha384, Sha512};
use trefoil_model::Type;

use super::function::{Body, Call, Function, Output};
use super::time::from_ms;
use crate::values::{assemble, check_size, text};
use crate::{Error, Result};

/// The masking function `name`, or `None` if it does not take this value and this many other arguments.
pub(super) fn generic(name: &str, value: &Type, others: usize) -> Option<Function> {
    let (parameters, result, body): (Vec<Type>, Type, Body) = match (name, others) {
        ("mask_null", 0) => (Vec::new(), value.clone(), |_| Ok(None)),
        ("mask_default", 0) => (Vec::new(), value.clone(), |call| {
            check_size(&call.function.result)?;
            default(&call.function.result).map(Some)
        }),
        ("mask_replace", 1) => (vec![value.clone()], value.clone(), |call| Ok(call.arguments[1].clone())),
        ("mask_hash", 0 | 1) => (vec![Type::Text], Type::Blob, hash),
        ("mask_inner" | "mask_outer", 2 | 3) if matches!(value, Type::Ascii | Type::Text) => {
            (vec![Type::Int, Type::Int, Type::Text], value.clone(), partial)
        }
        _ => return None,
    };
    Some(Function::new(name, [std::slice::from_ref(value), &parameters[..others]].concat(), result, body))
}

fn default(ty: &Type) -> Result<Bytes> {
    let spelled = match ty {
        Type::List { .. } | Type::Set { .. } | Type::Map { .. } => return assemble(ty, Vec::new()),
        Type::Tuple(_) | Type::User { .. } | Type::Vector { .. } => {
            let parts = (0..).map_while(|at| ty.part(at)).map(|part| default(part).map(Some));
            return assemble(ty, parts.collect::<Result<_>>()?);
        }
        Type::Date | Type::TimeUuid => return from_ms(ty, 0).map_err(Error::server),
        Type::Ascii | Type::Text => "****",
        Type::Blob => "0x",
        Type::Boolean => "false",
        Type::Duration => "0s",
        Type::Inet => "0.0.0.0",
        Type::Uuid => "00000000-0000-0000-0000-000000000000",
        _ => "0",
    };
    text::parse(ty, spelled).map_err(Error::server)
}

fn hash(call: &Call) -> Output {
    let Some(value) = &call.arguments[0] else { return Ok(None) };
    let digest = match call.argument(1).map(|name| name.to_ascii_uppercase()).as_deref() {
        None | Some(b"SHA-256") => Sha256::digest(value).to_vec(),
        Some(b"SHA-224") => Sha224::digest(value).to_vec(),
        Some(b"SHA-384") => Sha384::digest(value).to_vec(),
        Some(b"SHA-512") => Sha512::digest(value).to_vec(),
        Some(_) => return Err(call.invalid("the algorithm must be SHA-224, SHA-256, SHA-384 or SHA-512")),
    };
    Ok(Some(digest.into()))
}

/// Masks the characters between the first and the last few (`mask_inner`), or those few (`mask_outer`).
fn partial(call: &Call) -> Output {
    let padding = call.argument(3).map_or("*".into(), |padding| String::from_utf8_lossy(padding));
    if padding.chars().count() != 1 || (call.function.result == Type::Ascii && !padding.is_ascii()) {
        return Err(call.invalid("the padding must be one character of the value's type"));
    }

    let Some(value) = call.argument(0).map(|value| String::from_utf8_lossy(value)) else { return Ok(None) };
    let count = |at: usize| call.number(at)?.map_or(Ok(0), |number| call.checked(number.to_i64()));
    let inner = count(1)?..value.chars().count() as i64 - count(2)?;

    let hides_inner = call.function.name == "mask_inner";
    let padding = padding.chars().next().unwrap_or('*');
    let masked = value.chars().zip(0..).map(|(c, at)| if inner.contains(&at) == hides_inner { padding } else { c });
    Ok(Some(masked.collect::<String>().into()))
}
