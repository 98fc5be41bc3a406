//! Conversions of the decimal types of `bigdecimal` and `rust_decimal`. They never round.

use num_bigint::BigInt;
use trefoil_model::Value;

use super::{FromValue, IntoValue};

fn unscaled_and_scale(value: Value) -> Result<(BigInt, i32), String> {
    match value {
        Value::Decimal { scale, unscaled } => Ok((unscaled, scale)),
        other => Err(format!("{other:?} is not a decimal")),
    }
}

#[cfg(feature = "bigdecimal")]
impl IntoValue for bigdecimal::BigDecimal {
    fn into_value(self) -> Option<Value> {
        let (unscaled, scale) = self.into_bigint_and_exponent();
        Some(match i32::try_from(scale) {
            Ok(scale) => {
                Value::Decimal { scale, unscaled: BigInt::from_signed_bytes_le(&unscaled.to_signed_bytes_le()) }
            }
            Err(_) => super::deferred::failed(&format!("the scale {scale} is out of range for a decimal")),
        })
    }
}

#[cfg(feature = "bigdecimal")]
impl FromValue for bigdecimal::BigDecimal {
    fn from_value(value: Value) -> Result<Self, String> {
        let (unscaled, scale) = unscaled_and_scale(value)?;

        // `bigdecimal` has an earlier version of `BigInt`.
        Ok(Self::new(
            bigdecimal::num_bigint::BigInt::from_signed_bytes_le(&unscaled.to_signed_bytes_le()),
            scale.into(),
        ))
    }
}

#[cfg(feature = "rust_decimal")]
impl IntoValue for rust_decimal::Decimal {
    fn into_value(self) -> Option<Value> {
        Some(Value::Decimal { scale: self.scale().cast_signed(), unscaled: self.mantissa().into() })
    }
}

#[cfg(feature = "rust_decimal")]
impl FromValue for rust_decimal::Decimal {
    fn from_value(value: Value) -> Result<Self, String> {
        let (unscaled, scale) = unscaled_and_scale(value)?;

        // The type has no negative scales.
        let factor = 10_i128.checked_pow(scale.min(0).unsigned_abs());
        let mantissa = factor.and_then(|factor| i128::try_from(&unscaled).ok()?.checked_mul(factor));
        let exact =
            mantissa.and_then(|digits| Self::try_from_i128_with_scale(digits, scale.max(0).unsigned_abs()).ok());
        exact.ok_or_else(|| "the decimal is out of range for rust_decimal; read it as BigDecimal or Value".to_owned())
    }
}
