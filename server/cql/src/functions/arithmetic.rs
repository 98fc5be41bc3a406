//! The operators, on numbers, on times and durations, and on strings.

use std::ops::{Add, Div, Mul, Rem, Sub};

use num_bigint::Sign;
use trefoil_model::Type;

use super::function::{Call, Function, Output};
use super::time::{time_argument, time_result};
use crate::syntax::Arithmetic;
use crate::values::{Checked, DIGITS_MAX, Decimal, Duration, NUMERIC_TYPES, Number, too_many_digits};

pub(crate) const NEGATE: &str = "_negate";

const OPERATORS: [Arithmetic; 5] =
    [Arithmetic::Add, Arithmetic::Subtract, Arithmetic::Multiply, Arithmetic::Divide, Arithmetic::Remainder];
const BY_ZERO: &str = "division by zero";

/// Cassandra's name, which clients see in errors and in the names of bind variables.
pub(crate) fn operator_name(operator: Arithmetic) -> &'static str {
    match operator {
        Arithmetic::Add => "_add",
        Arithmetic::Subtract => "_substract",
        Arithmetic::Multiply => "_multiply",
        Arithmetic::Divide => "_divide",
        Arithmetic::Remainder => "_modulo",
    }
}

fn operator(name: &str) -> Option<Arithmetic> {
    OPERATORS.into_iter().find(|operator| operator_name(*operator) == name)
}

pub(super) fn overloads(name: &str) -> Vec<Function> {
    if name == NEGATE {
        return NUMERIC_TYPES.map(|ty| Function::new(name, [ty.clone()], ty, negate)).into();
    }

    let Some(operator) = operator(name) else { return Vec::new() };
    let mut all = Vec::new();
    for left in NUMERIC_TYPES {
        all.extend(
            NUMERIC_TYPES
                .map(|right| Function::new(name, [left.clone(), right.clone()], wider(&left, &right), numeric)),
        );
    }

    if matches!(operator, Arithmetic::Add | Arithmetic::Subtract) {
        all.extend(
            [Type::Timestamp, Type::Date].map(|ty| Function::new(name, [ty.clone(), Type::Duration], ty, shift)),
        );
    }

    if operator == Arithmetic::Add {
        let texts = [[Type::Text, Type::Text], [Type::Ascii, Type::Text], [Type::Text, Type::Ascii]];
        all.extend(texts.map(|parameters| Function::new(name, parameters, Type::Text, concatenate)));
        all.push(Function::new(name, [Type::Ascii, Type::Ascii], Type::Ascii, concatenate));
    }
    all
}

/// `+` on two numbers or strings of type `ty`; `None` for other types.
pub(crate) fn addition(ty: &Type) -> Option<Function> {
    let name = operator_name(Arithmetic::Add);
    let parameters = [ty.clone(), ty.clone()];
    match ty {
        Type::Text | Type::Ascii => Some(Function::new(name, parameters, ty.clone(), concatenate)),
        _ => NUMERIC_TYPES.contains(ty).then(|| Function::new(name, parameters, ty.clone(), numeric)),
    }
}

/// The type of the result: as wide as the wider operand, and fractional if either is.
fn wider(left: &Type, right: &Type) -> Type {
    let bytes = |ty: &Type| match ty {
        Type::TinyInt => 1,
        Type::SmallInt => 2,
        Type::Int | Type::Float => 4,
        Type::BigInt | Type::Counter | Type::Double => 8,
        _ => u32::MAX,
    };
    let is_fractional = |ty: &Type| matches!(ty, Type::Float | Type::Double | Type::Decimal);

    match (bytes(left).max(bytes(right)), is_fractional(left) || is_fractional(right)) {
        (1, _) => Type::TinyInt,
        (2, _) => Type::SmallInt,
        (4, false) => Type::Int,
        (4, true) => Type::Float,
        (8, false) => Type::BigInt,
        (8, true) => Type::Double,
        (_, false) => Type::VarInt,
        (_, true) => Type::Decimal,
    }
}

fn negate(call: &Call) -> Output {
    let Some(number) = call.number(0)? else { return Ok(None) };
    call.numeric_result(Ok(match number {
        Number::Integer(value) => Number::from_i128(-i128::from(value)),
        Number::VarInt(value) => Number::VarInt(-value),
        Number::Float(value) => Number::Float(-value),
        Number::Double(value) => Number::Double(-value),
        Number::Decimal(value) => Number::Decimal(value.negate()),
    }))
}

fn numeric(call: &Call) -> Output {
    let (Some(left), Some(right)) = (call.number(0)?, call.number(1)?) else { return Ok(None) };
    let operator = operator(&call.function.name).ok_or_else(|| call.invalid("no such operator"))?;
    call.numeric_result(compute(operator, &left, &right, &call.function.result))
}

fn compute(operator: Arithmetic, left: &Number, right: &Number, ty: &Type) -> Checked<Number> {
    let divides = matches!(operator, Arithmetic::Divide | Arithmetic::Remainder);
    let result = match ty {
        Type::Float => Number::Float(apply(operator, left.to_f32(), right.to_f32())),
        Type::Double => Number::Double(apply(operator, left.to_f64(), right.to_f64())),
        Type::Decimal => Number::Decimal(decimal(operator, &operand(left)?, &operand(right)?)?),
        Type::VarInt => match right.to_big_integer()? {
            right if divides && right.sign() == Sign::NoSign => return Err(BY_ZERO.to_owned()),
            right => Number::VarInt(apply(operator, left.to_big_integer()?, right)),
        },
        _ => match right.to_i64()? {
            0 if divides => return Err(BY_ZERO.to_owned()),
            right => Number::from_i128(apply(operator, left.to_i64()?.into(), right.into())),
        },
    };

    // A floating-point division by zero has the result that IEEE 754 defines, but an overflow is an error.
    if !result.is_finite() && left.is_finite() && right.is_finite() && !right.is_zero() {
        return Err(format!("{left} {operator} {right} is out of range for {ty}"));
    }
    Ok(result)
}

fn apply<T>(operator: Arithmetic, left: T, right: T) -> T
where
    T: Add<Output = T> + Sub<Output = T> + Mul<Output = T> + Div<Output = T> + Rem<Output = T>,
{
    match operator {
        Arithmetic::Add => left + right,
        Arithmetic::Subtract => left - right,
        Arithmetic::Multiply => left * right,
        Arithmetic::Divide => left / right,
        Arithmetic::Remainder => left % right,
    }
}

/// Cassandra converts the types of fixed width to a double first, so that the integer 1 counts as 1.0. That scale is
/// kept, but not for an integer that would lose digits.
fn operand(number: &Number) -> Checked<Decimal> {
    match number {
        Number::VarInt(_) | Number::Decimal(_) => number.to_decimal()?.bounded(),
        Number::Integer(value) if value.unsigned_abs() > 1 << f64::MANTISSA_DIGITS => number.to_decimal(),
        _ => Number::Double(number.to_f64()).to_decimal(),
    }
}

fn decimal(operator: Arithmetic, left: &Decimal, right: &Decimal) -> Checked<Decimal> {
    let exact = match operator {
        Arithmetic::Add => left.add(right),
        Arithmetic::Subtract => left.add(&right.negate()),
        Arithmetic::Multiply => left.multiply(right),
        _ if right.unscaled.sign() == Sign::NoSign => return Err(BY_ZERO.to_owned()),
        Arithmetic::Divide => return Ok(left.divide(right)),
        Arithmetic::Remainder => return Ok(left.remainder(right)),
    };
    if exact.precision() > DIGITS_MAX as i64 { Err(too_many_digits()) } else { Ok(exact) }
}

/// A timestamp or a date, plus or minus a duration.
fn shift(call: &Call) -> Output {
    let (Some(ms), Some(duration)) = (time_argument(call, 0), call.argument(1).and_then(Duration::decode)) else {
        return Ok(None);
    };
    call.checked(duration.check_precision(&call.function.result))?;
    let times = if operator(&call.function.name) == Some(Arithmetic::Add) { 1 } else { -1 };
    time_result(call, duration.add_to(ms, times))
}

fn concatenate(call: &Call) -> Output {
    Ok(call.argument(0).zip(call.argument(1)).map(|(left, right)| [&left[..], &right[..]].concat().into()))
}
