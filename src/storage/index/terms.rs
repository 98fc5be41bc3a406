//! Terms: the byte strings by which an index sorts values.
//!
//! **Invariant:** values that a predicate finds equal have the same term, and a greater value never has a smaller term.
//! Different values may share a term, so whatever an index finds is tested again. The one exception to the order is
//! [`UNORDERED`], which every lookup of a type with decimals includes.
//!
//! Terms are stored. A change to them needs a new `TERMS_VERSION` in `definition.rs`, which rebuilds all index files.

use bytes::Bytes;
use num_bigint::{BigInt, Sign};
use trefoil_model::{Order, Type, ordered, value};

/// Longer terms are cut to this many bytes.
pub(super) const TERM_BYTES_MAX: usize = 128;

/// The term of a value with a decimal above [`DECIMAL_BYTES_MAX`].
pub(super) const UNORDERED: &[u8] = &[0xff];

/// Finding the digits of a longer decimal would hold up the commit log.
const DECIMAL_BYTES_MAX: usize = 1_024;

/// How precisely a term identifies its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Precision {
    /// No other value has this term.
    Exact,
    /// Neighbouring values may have it too.
    Rounded,
    /// The term is [`UNORDERED`], and says nothing about the value.
    Unordered,
}

/// Replaces `term` with that of a value.
pub(super) fn of_value(term: &mut Vec<u8>, ty: &Type, value: &Bytes) -> Precision {
    term.clear();
    let precision = put(term, ty, value);
    finish(term, precision)
}

/// Replaces `term` with that of one entry of a map of the type `map`.
pub(super) fn of_entry(term: &mut Vec<u8>, map: &Type, key: Bytes, value: Bytes) -> Precision {
    term.clear();
    let precision = put_parts(term, map, &[Some(key), Some(value)]);
    finish(term, precision)
}

/// Appends `bytes` so that nothing which follows, unless it starts with `ff`, affects their order.
pub(crate) fn put_escaped(out: &mut Vec<u8>, bytes: &[u8]) {
    for byte in bytes {
        out.push(*byte);
        out.extend((*byte == 0).then_some(0xff_u8));
    }
    out.push(0);
}

fn finish(term: &mut Vec<u8>, precision: Precision) -> Precision {
    if precision == Precision::Unordered {
        *term = UNORDERED.to_vec();
        return precision;
    }
    term.truncate(TERM_BYTES_MAX);
    if term.len() == TERM_BYTES_MAX { Precision::Rounded } else { precision }
}

/// Writes to an empty `out`. The empty value, which sorts first in every type, has the empty term.
fn put(out: &mut Vec<u8>, ty: &Type, bytes: &Bytes) -> Precision {
    let is_valid = || !bytes.is_empty() && value::validate(ty, bytes).is_ok();
    match ty {
        Type::Decimal if is_valid() => return put_decimal(out, bytes),
        // The ordered form has only two bytes for the length.
        Type::VarInt if bytes.len() > usize::from(u16::MAX) => {
            out.resize(TERM_BYTES_MAX, if bytes[0] < 0x80 { 0xff } else { 0 });
        }
        Type::TinyInt
        | Type::SmallInt
        | Type::Int
        | Type::BigInt
        | Type::VarInt
        | Type::Timestamp
        | Type::Float
        | Type::Double
        | Type::Uuid
        | Type::TimeUuid
            if is_valid() =>
        {
            ordered::put(out, bytes, ty, Order::Ascending);
            // The marker is the same for all values.
            out.remove(0);
        }
        _ => {
            if !ty.is_scalar()
                && let Ok(parts) = value::parts(ty, bytes)
            {
                return put_parts(out, ty, &parts);
            }
            out.extend_from_slice(&bytes[..bytes.len().min(TERM_BYTES_MAX)]);
        }
    }
    Precision::Exact
}

/// Stops after a part that is not exact, because later parts no longer decide the order.
fn put_parts(out: &mut Vec<u8>, ty: &Type, parts: &[Option<Bytes>]) -> Precision {
    let mut inner = Vec::new();
    for (at, part) in parts.iter().enumerate() {
        if out.len() >= TERM_BYTES_MAX {
            break;
        }
        let Some((part, ty)) = part.as_ref().zip(ty.part(at)) else {
            out.push(1);
            continue;
        };

        inner.clear();
        let precision = put(&mut inner, ty, part);
        out.push(2);
        put_escaped(out, &inner);
        if precision != Precision::Exact {
            return precision;
        }
    }
    Precision::Exact
}

/// The sign, the number of digits before the point, and the digits without trailing zeros: 1.0 and 1.00 are alike.
fn put_decimal(out: &mut Vec<u8>, bytes: &[u8]) -> Precision {
    let Some((scale, unscaled)) = bytes.split_first_chunk::<4>().filter(|_| bytes.len() <= DECIMAL_BYTES_MAX) else {
        return Precision::Unordered;
    };

    let unscaled = BigInt::from_signed_bytes_be(unscaled);
    let (class, mask): (u8, u8) = match unscaled.sign() {
        Sign::Minus => (1, 0xff),
        Sign::NoSign => (2, 0),
        Sign::Plus => (3, 0),
    };
    out.push(class);

    if unscaled.sign() != Sign::NoSign {
        let digits = unscaled.magnitude().to_string();
        let exponent = (digits.len() as i64 - i64::from(i32::from_be_bytes(*scale))) ^ i64::MIN;
        let magnitude = exponent.to_be_bytes().into_iter().chain(digits.trim_end_matches('0').bytes()).chain([0]);
        out.extend(magnitude.map(|byte| byte ^ mask));
    }
    Precision::Rounded
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::cmp::Ordering;
    use std::sync::Arc;

    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::*;
    use trefoil_model::Value;

    use super::*;

    type Parts = (Option<Vec<u8>>, Option<i64>, Option<(i8, i32)>, Option<i64>);

    fn any_parts() -> impl Strategy<Value = Parts> {
        let blob =
            (prop_oneof![4 => Just(0_usize), 1 => 120_usize..135], vec(prop_oneof![0_u8..3, Just(0xff_u8)], 0..3));
        let blob = blob.prop_map(|(len, end)| [vec![7; len], end].concat());
        let decimal = (prop_oneof![Just(10_i8), Just(100_i8), Just(-10_i8), any::<i8>()], -2_i32..3);
        (option::of(blob), option::of(prop_oneof![-1_i64..1, any::<i64>()]), option::of(decimal), option::of(-1_i64..1))
    }

    /// Each of the parts alone, and each tuple of the last ones.
    fn values((blob, varint, decimal, int): Parts) -> Vec<(Type, Bytes)> {
        let types = [Type::Blob, Type::VarInt, Type::Decimal, Type::BigInt];
        let parts = [
            blob.map(|blob| Value::Blob(blob.into())),
            varint.map(|number| Value::VarInt(number.into())),
            decimal.map(|(unscaled, scale)| Value::Decimal { scale, unscaled: unscaled.into() }),
            int.map(Value::Integer),
        ];
        let both = |at: usize| {
            let alone = parts[at].as_ref().map_or(Bytes::new(), |part| part.encode(&types[at]).unwrap());
            let ty = Type::Tuple(Arc::from(&types[at..]));
            let tuple = Value::Tuple(parts[at..].to_vec()).encode(&ty).unwrap();
            [(types[at].clone(), alone), (ty, tuple)]
        };
        (0..4).flat_map(both).collect()
    }

    proptest! {
        #[test]
        fn terms_follow_the_order_of_values(left in any_parts(), right in any_parts()) {
            for ((ty, left), (_, right)) in values(left).into_iter().zip(values(right)) {
                let (mut left_term, mut right_term) = (Vec::new(), Vec::new());
                let precision = of_value(&mut left_term, &ty, &left);
                of_value(&mut right_term, &ty, &right);
                let by_term = left_term.cmp(&right_term);
                let is_tie = by_term == Ordering::Equal && precision == Precision::Rounded;
                let by_value = value::compare(&ty, &left, &right);
                prop_assert!(is_tie || by_term == by_value, "{:?}", (&ty, &left, &right));
            }
        }
    }
}
