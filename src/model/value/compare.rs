//! The sort order of each type, used for set elements, map keys and clustering columns.
//!
//! Lists, sets, vectors and maps compare element by element, with the shorter first on a tie. Tuples and user-defined
//! types compare field by field, with null first. The empty value sorts before all others. Values that CQL considers
//! equal but whose bytes differ (1.0 and 1.00) are ordered by their bytes.

use std::cmp::Ordering;

use bytes::Bytes;
use num_bigint::{BigInt, Sign};

use super::composite::split;
use super::{array, signed};
use crate::decimal::{has_decimal, normal_form};
use crate::{Type, ordered};

/// Compares two values. Both must be valid CQL bytes of `ty`, which must not be or contain a duration.
pub fn compare(ty: &Type, left: &[u8], right: &[u8]) -> Ordering {
    compare_with(ty, left, right, true)
}

/// Like [`compare`], except that decimals such as 1.0 and 1.00 are equal, also inside other values.
pub fn compare_numerically(ty: &Type, left: &[u8], right: &[u8]) -> Ordering {
    if ty.is_scalar() || !ty.any(&mut has_decimal_keys) {
        return compare_with(ty, left, right, false);
    }

    // Scales can decide the stored order of elements, as in {(1.0, 2), (1.00, 1)}.
    let normal = |bytes: &[u8]| {
        let given = Bytes::copy_from_slice(bytes);
        normal_form(ty, given.clone()).unwrap_or(given)
    };
    compare_with(ty, &normal(left), &normal(right), false)
}

/// Whether the type is a set or a map in which keys with different bytes can be equal.
pub fn has_decimal_keys(ty: &Type) -> bool {
    matches!(ty, Type::Set { element: key, .. } | Type::Map { key, .. } if has_decimal(key))
}

fn compare_with(ty: &Type, left: &[u8], right: &[u8], scale_counts: bool) -> Ordering {
    if left.is_empty() || right.is_empty() {
        return left.len().min(1).cmp(&right.len().min(1));
    }

    match ty {
        Type::TinyInt | Type::SmallInt | Type::Int | Type::BigInt | Type::Timestamp | Type::Counter => {
            signed(left).cmp(&signed(right))
        }
        Type::VarInt => BigInt::from_signed_bytes_be(left).cmp(&BigInt::from_signed_bytes_be(right)),
        Type::Decimal if scale_counts => compare_decimals(left, right).then_with(|| left.cmp(right)),
        Type::Decimal => compare_decimals(left, right),
        Type::Float | Type::Double | Type::Uuid | Type::TimeUuid => ordered::compare_fixed(left, right, ty),
        Type::List { .. }
        | Type::Set { .. }
        | Type::Map { .. }
        | Type::Tuple(_)
        | Type::User { .. }
        | Type::Vector { .. } => compare_parts(ty, left, right, scale_counts),
        _ => left.cmp(right),
    }
}

fn compare_parts(ty: &Type, left: &[u8], right: &[u8], scale_counts: bool) -> Ordering {
    let (Ok(left), Ok(right)) = (split(ty, left), split(ty, right)) else { return left.cmp(right) };
    for (at, (left, right)) in left.iter().zip(&right).enumerate() {
        let by_part = match (left, right, ty.part(at)) {
            (Some(left), Some(right), Some(inner)) => compare_with(inner, left, right, scale_counts),
            (left, right, _) => left.is_some().cmp(&right.is_some()),
        };
        if by_part != Ordering::Equal {
            return by_part;
        }
    }

    // A user-defined type omits its trailing null fields. The longer value has a further field that is not null, so it
    // is the greater.
    left.len().cmp(&right.len())
}

/// Compares two decimals numerically. Numbers of very different magnitude are compared without expanding them to a
/// common scale.
fn compare_decimals(left: &[u8], right: &[u8]) -> Ordering {
    let parse = |bytes: &[u8]| {
        let scale = i64::from(i32::from_be_bytes(array(bytes)));
        (scale, BigInt::from_signed_bytes_be(&bytes[4..]))
    };
    let ((left_scale, left), (right_scale, right)) = (parse(left), parse(right));

    let by_sign = left.sign().cmp(&right.sign());
    if by_sign != Ordering::Equal || left.sign() == Sign::NoSign {
        return by_sign;
    }

    // The number of digits before the point, to within one.
    let size = |scale: i64, digits: &BigInt| digits.bits() as f64 * std::f64::consts::LOG10_2 - scale as f64;
    let left_size = size(left_scale, &left);
    let right_size = size(right_scale, &right);
    if (left_size - right_size).abs() > 2.0 {
        let by_size = left_size.total_cmp(&right_size);
        return if left.sign() == Sign::Minus { by_size.reverse() } else { by_size };
    }

    // The magnitudes are close, so the scales differ by about as much as the numbers of digits do.
    let raised = |digits: BigInt, by: i64| digits * BigInt::from(10).pow(u32::try_from(by).unwrap_or(0));
    let most = left_scale.max(right_scale);
    raised(left, most - left_scale).cmp(&raised(right, most - right_scale))
}
