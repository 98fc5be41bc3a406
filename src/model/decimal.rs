//! Decimals in clustering keys.
//!
//! Keys are compared as bytes, and 1.0 and 1.00 must name the same row. So a key holds only the number, and returns it
//! in its *normal form*: without trailing zeros, except those of a whole number of up to [`WHOLE_DIGITS_MAX`] digits.

use bytes::Bytes;
use num_bigint::{BigInt, Sign};

use super::key::KEY_MAX_BYTES;
use super::types::Type;
use super::value;
use crate::{Error, Result};

/// The longest decimal in a clustering key: about 2,450 digits. Finding the digits takes quadratic time.
const DECIMAL_BYTES_MAX: usize = 1_024;

/// An upper bound on the digits of a decimal of [`DECIMAL_BYTES_MAX`] bytes.
pub(super) const DIGITS_MAX: usize = 2_500;

/// Longer whole numbers get a negative scale, so that 1e999999999 stays short.
const WHOLE_DIGITS_MAX: i64 = 100;

/// The number `0.digits * 10^exponent`.
pub(super) struct Digits {
    pub(super) is_negative: bool,
    /// Each from 0 to 9. Neither the first nor the last is 0, and zero has none.
    pub(super) digits: Vec<u8>,
    pub(super) exponent: i64,
}

impl Digits {
    pub(super) const ZERO: Digits = Digits { is_negative: false, digits: Vec::new(), exponent: 0 };

    /// Parses the CQL bytes of a decimal, which must be valid.
    pub(super) fn of(bytes: &[u8]) -> Digits {
        let Some((scale, unscaled)) = bytes.split_first_chunk::<4>() else { return Digits::ZERO };
        let (sign, mut digits) = BigInt::from_signed_bytes_be(unscaled).to_radix_be(10);
        let Some(last) = digits.iter().rposition(|digit| *digit != 0) else { return Digits::ZERO };
        let exponent = digits.len() as i64 - i64::from(i32::from_be_bytes(*scale));
        digits.truncate(last + 1);
        Digits { is_negative: sign == Sign::Minus, digits, exponent }
    }

    /// The CQL bytes of the normal form; `None` if the number does not fit in a key.
    pub(super) fn into_bytes(self) -> Option<Bytes> {
        let Digits { is_negative, mut digits, exponent } = self;
        if digits.is_empty() {
            return Some(Bytes::from_static(&[0; 5]));
        }

        let scale = (digits.len() as i64).checked_sub(exponent)?;
        let least = if exponent <= WHOLE_DIGITS_MAX { 0 } else { i32::MIN };
        let normal = i32::try_from(scale.max(i64::from(least))).ok()?;
        let len = usize::try_from(exponent.checked_add(i64::from(normal))?).ok().filter(|len| *len <= DIGITS_MAX)?;

        digits.resize(len, 0);
        let unscaled = BigInt::from_radix_be(if is_negative { Sign::Minus } else { Sign::Plus }, &digits, 10)?;
        let bytes = [normal.to_be_bytes().as_slice(), &unscaled.to_signed_bytes_be()].concat();
        (bytes.len() <= DECIMAL_BYTES_MAX).then(|| Bytes::from(bytes))
    }
}

/// Whether the type is or contains `decimal`.
pub fn has_decimal(ty: &Type) -> bool {
    if ty.is_scalar() { matches!(ty, Type::Decimal) } else { ty.any(&mut |part| matches!(part, Type::Decimal)) }
}

/// A valid value of a clustering column as reads return it: with every decimal in its normal form.
///
/// # Errors
/// A decimal is too long, or two keys of a map are the same number.
pub fn normal_form(ty: &Type, bytes: Bytes) -> Result<Bytes> {
    // Encoding the key refuses a longer value.
    if !has_decimal(ty) || bytes.is_empty() || bytes.len() > KEY_MAX_BYTES {
        return Ok(bytes);
    }

    if ty.is_scalar() {
        let normal = if bytes.len() <= DECIMAL_BYTES_MAX { Digits::of(&bytes).into_bytes() } else { None };
        return normal.ok_or_else(|| {
            let reason = format!("{} bytes exceed the limit of {DECIMAL_BYTES_MAX} in a clustering key", bytes.len());
            Error::invalid("decimal", reason)
        });
    }

    let mut parts = value::parts(ty, &bytes)?;
    for (at, part) in parts.iter_mut().enumerate() {
        if let (Some(given), Some(ty)) = (part.take(), ty.part(at)) {
            *part = Some(normal_form(ty, given)?);
        }
    }
    value::assembled(ty, parts)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::sync::Arc;

    use proptest::prelude::*;

    use super::*;
    use crate::{ClusteringKey, Order, Value};

    fn number(unscaled: i64, scale: i32) -> Value {
        Value::Decimal { scale, unscaled: unscaled.into() }
    }

    fn key(ty: &Type, order: Order, value: &Value) -> Result<ClusteringKey> {
        ClusteringKey::encode(&[value.encode(ty).unwrap()], &[(ty.clone(), order)])
    }

    fn read_back(ty: &Type, value: &Value) -> Value {
        let key = key(ty, Order::Descending, value).unwrap();
        Value::decode(ty, &key.decode(&[(ty.clone(), Order::Descending)]).unwrap()[0]).unwrap().unwrap()
    }

    #[test]
    fn a_key_returns_the_normal_form() {
        for (written, read) in [
            (number(1_250, 2), number(125, 1)),
            (number(-10_000, 2), number(-100, 0)),
            (number(1, -2), number(100, 0)),
            (number(0, i32::MIN), number(0, 0)),
            (number(10, -99), number(1, -100)),
            (number(700, i32::MIN + 1), number(70, i32::MIN)),
            (number(-70, i32::MAX), number(-7, i32::MAX - 1)),
        ] {
            assert_eq!(read_back(&Type::Decimal, &written), read);
        }
        let set = Type::Set { element: Arc::new(Type::Decimal), frozen: true };
        let written = Value::Set(vec![number(20, 1), number(10, 1), number(100, 2)]);
        assert_eq!(read_back(&set, &written), Value::Set(vec![number(1, 0), number(2, 0)]));
    }

    #[test]
    fn a_key_that_could_not_be_read_or_written_again_is_refused() {
        let long =
            |bytes: usize| Value::Decimal { scale: 0, unscaled: BigInt::from_signed_bytes_be(&vec![0x7f; bytes]) };
        assert!(key(&Type::Decimal, Order::Ascending, &long(DECIMAL_BYTES_MAX - 4)).is_ok());
        let decimal = || Arc::new(Type::Decimal);
        for (ty, value, words) in [
            (Type::Decimal, long(DECIMAL_BYTES_MAX - 3), "exceed the limit of 1024"),
            (Type::List { element: decimal(), frozen: true }, Value::List(vec![number(1, -99); 2_000]), "Key length"),
            (
                Type::Map { key: decimal(), value: decimal(), frozen: true },
                Value::Map(vec![(number(1, 0), number(1, 0)), (number(10, 1), number(2, 0))]),
                "duplicate key",
            ),
        ] {
            let error = key(&ty, Order::Ascending, &value).unwrap_err().to_string();
            assert!(error.contains(words), "{error}");
        }
    }

    fn any_pair() -> impl Strategy<Value = Value> {
        let unscaled =
            prop_oneof![(-2_i64..3, 0_u32..4).prop_map(|(digit, zeros)| digit * 10_i64.pow(zeros)), any::<i64>()];
        let scale = prop_oneof![4 => -2_i32..3, 1 => i32::MIN..i32::MIN + 3, 1 => i32::MAX - 3..=i32::MAX];
        (unscaled, scale, 0_i64..3).prop_map(|(unscaled, scale, second)| {
            Value::Tuple(vec![Some(number(unscaled, scale)), Some(Value::Integer(second))])
        })
    }

    proptest! {
        #[test]
        fn keys_sort_by_number_and_then_by_what_follows(left in any_pair(), right in any_pair()) {
            let ty = Type::Tuple([Type::Decimal, Type::Int].into());
            let expected = value::compare_numerically(&ty, &left.encode(&ty).unwrap(), &right.encode(&ty).unwrap());
            for (order, expected) in [(Order::Ascending, expected), (Order::Descending, expected.reverse())] {
                prop_assert_eq!(key(&ty, order, &left).unwrap().cmp(&key(&ty, order, &right).unwrap()), expected);
            }
            let again = key(&ty, Order::Ascending, &read_back(&ty, &left)).unwrap();
            prop_assert_eq!(again, key(&ty, Order::Ascending, &left).unwrap());
        }
    }
}
