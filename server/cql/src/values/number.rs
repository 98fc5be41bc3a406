//! Numbers of every type, and the conversions between them. None wraps around or saturates.

use std::fmt;
use std::mem::discriminant;

use bytes::Bytes;
use num_bigint::BigInt;
use trefoil_model::{Type, Value};

use super::decimal::{Decimal, Rounding, too_many_digits};
use super::{Checked, DIGITS_MAX, float};

pub(crate) const NUMERIC_TYPES: [Type; 9] = [
    Type::TinyInt,
    Type::SmallInt,
    Type::Int,
    Type::BigInt,
    Type::Float,
    Type::Double,
    Type::Decimal,
    Type::VarInt,
    Type::Counter,
];

/// Whether `ty` is one of `NUMERIC_TYPES`, none of which has parameters.
pub(crate) fn is_numeric(ty: &Type) -> bool {
    NUMERIC_TYPES.iter().any(|numeric| discriminant(numeric) == discriminant(ty))
}

/// The size of the longest allowed decimal: a digit takes 0.4153 bytes, and the scale takes four.
const NUMBER_MAX_BYTES: usize = DIGITS_MAX * 4_153 / 10_000 + 5;

/// The most characters of a number that an error quotes.
const SHOWN_MAX_CHARS: usize = 60;

#[derive(Debug, Clone)]
pub(crate) enum Number {
    /// Any integer type of fixed width.
    Integer(i64),
    VarInt(BigInt),
    Float(f32),
    Double(f64),
    Decimal(Decimal),
}

impl Number {
    /// `None` if the value is empty, or `ty` is not numeric.
    pub(crate) fn decode(ty: &Type, bytes: &Bytes) -> Checked<Option<Number>> {
        if bytes.len() > NUMBER_MAX_BYTES {
            return Err(too_many_digits());
        }
        Ok(match Value::decode(ty, bytes).map_err(|error| error.to_string())? {
            Some(Value::Integer(value)) => Some(Number::Integer(value)),
            Some(Value::VarInt(value)) => Some(Number::VarInt(value)),
            Some(Value::Float(value)) => Some(Number::Float(value)),
            Some(Value::Double(value)) => Some(Number::Double(value)),
            Some(Value::Decimal { scale, unscaled }) => {
                Some(Number::Decimal(Decimal { unscaled, scale: scale.into() }))
            }
            _ => None,
        })
    }

    /// Encodes the number as a value of the numeric type `ty`, or fails if it is out of range. An integer type drops
    /// the fraction, and a floating-point type takes the nearest value.
    pub(crate) fn encode(&self, ty: &Type) -> Checked<Bytes> {
        let bytes = match ty {
            Type::TinyInt => self.to_fixed_width::<i8>(ty)?.to_be_bytes().to_vec(),
            Type::SmallInt => self.to_fixed_width::<i16>(ty)?.to_be_bytes().to_vec(),
            Type::Int => self.to_fixed_width::<i32>(ty)?.to_be_bytes().to_vec(),
            Type::Float => self.to_nearest(ty, Number::to_f32)?.to_be_bytes().to_vec(),
            Type::Double => self.to_nearest(ty, Number::to_f64)?.to_be_bytes().to_vec(),
            Type::VarInt => self.to_big_integer()?.to_signed_bytes_be(),
            Type::Decimal => {
                let Decimal { unscaled, scale } = self.to_decimal()?;
                let scale = i32::try_from(scale).map_err(|_| "the scale does not fit in 32 bits")?;
                [scale.to_be_bytes().as_slice(), &unscaled.to_signed_bytes_be()].concat()
            }
            _ => self.to_fixed_width::<i64>(ty)?.to_be_bytes().to_vec(),
        };
        Ok(bytes.into())
    }

    pub(crate) fn from_i128(value: i128) -> Number {
        i64::try_from(value).map_or_else(|_| Number::VarInt(value.into()), Number::Integer)
    }

    /// The error for a number that `ty` cannot hold.
    pub(crate) fn out_of_range(&self, ty: &Type) -> String {
        let text = self.to_string();
        let rest = if text.len() > SHOWN_MAX_CHARS { "..." } else { "" };
        format!("{text:.SHOWN_MAX_CHARS$}{rest} is out of range for {ty}")
    }

    pub(crate) fn is_finite(&self) -> bool {
        !matches!(self, Number::Float(_) | Number::Double(_)) || self.to_f64().is_finite()
    }

    pub(crate) fn is_zero(&self) -> bool {
        match self {
            Number::VarInt(digits) | Number::Decimal(Decimal { unscaled: digits, .. }) => *digits == BigInt::ZERO,
            _ => self.to_f64() == 0.0,
        }
    }

    fn to_nearest<T: Copy + Into<f64>>(&self, ty: &Type, convert: fn(&Number) -> T) -> Checked<T> {
        let nearest = convert(self);
        if self.is_finite() && !nearest.into().is_finite() { Err(self.out_of_range(ty)) } else { Ok(nearest) }
    }

    fn to_fixed_width<T: TryFrom<i64>>(&self, ty: &Type) -> Checked<T> {
        let wide = match self {
            Number::Integer(value) => Some(*value),
            _ if self.is_finite() => i64::try_from(self.to_big_integer()?).ok(),
            _ => None,
        };
        wide.and_then(|wide| T::try_from(wide).ok()).ok_or_else(|| self.out_of_range(ty))
    }

    pub(crate) fn to_i64(&self) -> Checked<i64> {
        self.to_fixed_width(&Type::BigInt)
    }

    pub(crate) fn to_big_integer(&self) -> Checked<BigInt> {
        match self {
            Number::Integer(value) => Ok((*value).into()),
            Number::VarInt(value) => Ok(value.clone()),
            Number::Decimal(value) => Ok(value.clone().bounded()?.with_scale(0, Rounding::Down).unscaled),
            // With a precision, Rust prints the exact digits.
            _ => format!("{:.0}", self.to_f64().trunc()).parse().map_err(|_| self.out_of_range(&Type::VarInt)),
        }
    }

    pub(crate) fn to_f32(&self) -> f32 {
        match self {
            Number::Integer(value) => *value as f32,
            Number::Float(value) => *value,
            Number::Double(value) => *value as f32,
            Number::VarInt(_) | Number::Decimal(_) => self.to_string().parse().unwrap_or(f32::NAN),
        }
    }

    pub(crate) fn to_f64(&self) -> f64 {
        match self {
            Number::Integer(value) => *value as f64,
            Number::Float(value) => f64::from(*value),
            Number::Double(value) => *value,
            Number::VarInt(_) | Number::Decimal(_) => self.to_string().parse().unwrap_or(f64::NAN),
        }
    }

    /// A floating-point number yields the digits with which it is printed.
    pub(crate) fn to_decimal(&self) -> Checked<Decimal> {
        match self {
            Number::Integer(value) => Ok(Decimal::integer(*value)),
            Number::VarInt(value) => Ok(Decimal::integer(value.clone())),
            Number::Decimal(value) => Ok(value.clone()),
            _ => Decimal::parse(&self.to_string()).map_err(|_| format!("{self} cannot be a decimal")),
        }
    }
}

impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Number::Integer(value) => value.fmt(f),
            Number::VarInt(value) => value.fmt(f),
            Number::Float(value) => f.write_str(&float::print(*value, f32::MANTISSA_DIGITS)),
            Number::Double(value) => f.write_str(&float::print(*value, f64::MANTISSA_DIGITS)),
            Number::Decimal(value) => value.fmt(f),
        }
    }
}
