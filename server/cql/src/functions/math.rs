//! `abs`, `round`, `exp`, `log` and `log10`, which return the type of their argument, and the similarity of vectors.

use num_bigint::{BigInt, Sign};
use trefoil_model::Type;

use super::function::{Body, Call, Function, Output};
use crate::values::{Checked, Decimal, NUMERIC_TYPES, Number, Rounding};

/// Below this, a double yields the right integer part of an exponential or a logarithm.
const INTEGER_BY_DOUBLE_MAX: f64 = 1e12;

pub(super) fn overloads(name: &str) -> Vec<Function> {
    let body: Body = match name {
        "abs" => abs,
        "round" => round,
        "exp" => |call| transcendental(call, f64::exp, Decimal::exp),
        "log" => |call| transcendental(call, f64::ln, Decimal::ln),
        "log10" => |call| transcendental(call, f64::log10, Decimal::log10),
        _ => return Vec::new(),
    };
    NUMERIC_TYPES.map(|ty| Function::new(name, [ty.clone()], ty, body)).into()
}

fn abs(call: &Call) -> Output {
    let Some(number) = call.number(0)? else { return Ok(None) };
    call.numeric_result(Ok(match number {
        Number::Integer(value) => Number::from_i128(i128::from(value).abs()),
        Number::VarInt(value) => Number::VarInt(BigInt::from(value.into_parts().1)),
        Number::Float(value) => Number::Float(value.abs()),
        Number::Double(value) => Number::Double(value.abs()),
        Number::Decimal(value) if value.unscaled.sign() == Sign::Minus => Number::Decimal(value.negate()),
        decimal @ Number::Decimal(_) => decimal,
    }))
}

/// As in Java, a floating-point number rounds halves toward positive infinity, and never to -0.0.
fn round(call: &Call) -> Output {
    let Some(number) = call.number(0)? else { return Ok(None) };
    let nearest = |value: f64| if value - value.floor() >= 0.5 { value.ceil() } else { value.floor() };
    call.numeric_result(match number {
        Number::Float(_) | Number::Double(_) => Ok(Number::Double(nearest(number.to_f64()) + 0.0)),
        Number::Decimal(value) => value.bounded().map(|value| Number::Decimal(value.with_scale(0, Rounding::HalfUp))),
        integer => Ok(integer),
    })
}

fn transcendental(call: &Call, of_double: fn(f64) -> f64, of_decimal: fn(&Decimal) -> Checked<Decimal>) -> Output {
    let Some(number) = call.number(0)? else { return Ok(None) };
    call.numeric_result(match number {
        // A double has too few digits for a large integer, whether that is the argument or the result.
        Number::Integer(value) if (value as f64).max(of_double(value as f64)) < INTEGER_BY_DOUBLE_MAX => {
            Ok(Number::Double(of_double(value as f64)))
        }
        Number::Float(_) | Number::Double(_) => match of_double(number.to_f64()) {
            f64::INFINITY if number.is_finite() => {
                Err(format!("the result is out of range for {}", call.function.result))
            }
            result => Ok(Number::Double(result)),
        },
        _ => number.to_decimal().and_then(|value| of_decimal(&value.bounded()?)).map(Number::Decimal),
    })
}

/// The body of a function on two vectors of floats. Similar vectors score near 1.
pub(super) fn similarity(name: &str) -> Option<Body> {
    let body: Body = match name {
        "similarity_dot_product" => |call| score(call, |a, b| Some((1.0 + dot(a, b)) / 2.0)),
        "similarity_euclidean" => {
            |call| score(call, |a, b| Some(1.0 / (1.0 + a.iter().zip(b).map(|(a, b)| (a - b) * (a - b)).sum::<f32>())))
        }
        "similarity_cosine" => |call| score(call, cosine),
        _ => return None,
    };
    Some(body)
}

fn score(call: &Call, measure: fn(&[f32], &[f32]) -> Option<f32>) -> Output {
    let floats = |at: usize| {
        let (floats, _) = call.argument(at)?.as_chunks();
        Some(floats.iter().map(|bytes| f32::from_be_bytes(*bytes)).collect::<Vec<_>>())
    };
    let (Some(a), Some(b)) = (floats(0), floats(1)) else { return Ok(None) };
    let score = measure(&a, &b).ok_or_else(|| call.invalid("a vector of zeros has no direction"))?;
    call.checked(Number::Float(score).encode(&Type::Float)).map(Some)
}

fn dot(a: &[f32], b: &[f32]) -> f32 {
    a.iter().zip(b).map(|(a, b)| a * b).sum()
}

fn cosine(a: &[f32], b: &[f32]) -> Option<f32> {
    let squares = dot(a, a) * dot(b, b);
    // Floats give Cassandra's last digit, unless they overflow or underflow.
    let cosine = if squares.is_normal() {
        f64::from(dot(a, b)) / f64::from(squares).sqrt()
    } else {
        let dot = |a: &[f32], b: &[f32]| a.iter().zip(b).map(|(a, b)| f64::from(*a) * f64::from(*b)).sum::<f64>();
        dot(a, b) / (dot(a, a) * dot(b, b)).sqrt()
    };

    let has_direction = |vector: &[f32]| vector.iter().any(|value| *value != 0.0);
    (has_direction(a) && has_direction(b)).then_some((1.0 + cosine as f32) / 2.0)
}
