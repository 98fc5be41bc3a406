//! Composite values: converts between CQL's serialized form and the bytes of their elements.
//!
//! ```text
//! list, set     count i32 | (length i32 | element) ...                     big-endian, as all of CQL
//! map           count i32 | (length i32 | key | length i32 | value) ...
//! tuple         length i32 | element, for each; length -1 and no bytes after it: null
//! user type     the same for each field, up to the last one that is not null
//! vector        the elements, concatenated; those of variable size each follow their length (an unsigned vint)
//! ```
//!
//! Each value has one canonical form: sets and maps are sorted by their type's order and have no duplicates; only
//! tuples and user-defined types contain nulls; a nested value is empty only if its type has an empty value; and a
//! nested NaN is the canonical one. [`normalised`] converts the other forms that CQL accepts.

use std::cmp::Ordering;

use bytes::Bytes;

use super::compare::compare;
use super::{array, validate};
use crate::decimal::has_decimal;
use crate::duration::{put_vint, take_vint};
use crate::key::KEY_MAX_BYTES;
use crate::{Error, Result, Type};

/// The length that stands for a null part.
const NULL_LENGTH: i32 = -1;
/// The most elements that a tuple may omit. They are stored as nulls, so a short request could fill the memory.
const OMITTED_ELEMENTS_MAX: usize = 16;
const CANONICAL_NAN_FLOAT: u32 = 0x7fc0_0000;
const CANONICAL_NAN_DOUBLE: u64 = 0x7ff8_0000_0000_0000;

/// Checks that `bytes` are the canonical form of a value of the composite type `ty`.
pub(super) fn validate_composite(ty: &Type, bytes: &[u8]) -> Result<()> {
    let parts = split_with(ty, bytes, Nulls::Canonical)?;
    for (at, part) in parts.iter().enumerate() {
        validate_part(ty, at, *part)?;
    }

    match ty {
        Type::Set { element, .. } => ascending(ty, element, parts.iter()),
        Type::Map { key, .. } => ascending(ty, key, parts.iter().step_by(2)),
        Type::Tuple(elements) if parts.len() < elements.len() => Err(refused(
            ty,
            format!("wrong number of elements: {} given, the type has {}", parts.len(), elements.len()),
        )),
        Type::User { .. } if matches!(parts.last(), Some(None)) => {
            Err(refused(ty, "the last field is null; omit trailing null fields"))
        }
        _ => Ok(()),
    }
}

/// Splits a value of `ty` into its parts, in order: the elements of a collection, the alternating keys and values of a
/// map, or the fields, which are `None` where null. The parts share the memory of `bytes`. Any negative length stands
/// for null.
pub fn parts(ty: &Type, bytes: &Bytes) -> Result<Vec<Option<Bytes>>> {
    let shared = |part: Option<&[u8]>| part.map(|part| bytes.slice_ref(part));
    Ok(split(ty, bytes)?.into_iter().map(shared).collect())
}

/// Assembles a value from its parts (see [`parts`]), which must be valid for their own types. Set elements and map
/// pairs may come in any order, and set elements may be repeated. Tuples and user-defined types may omit trailing
/// parts.
pub fn assembled(ty: &Type, parts: Vec<Option<Bytes>>) -> Result<Bytes> {
    assembled_from(ty, borrowed(&parts))
}

/// Like `assembled`, from borrowed parts.
pub(crate) fn assembled_from(ty: &Type, mut parts: Vec<Option<&[u8]>>) -> Result<Bytes> {
    for (at, part) in parts.iter_mut().enumerate() {
        if let Some(part) = part {
            canonical_nan(ty.part(at), part);
        }
        validate_part(ty, at, *part)?;
    }

    match ty {
        Type::Set { element, .. } => {
            parts.sort_by(|left, right| compare_parts(element, *left, *right));
            parts.dedup();
        }
        Type::Map { key, .. } => sort_pairs(ty, key, &mut parts)?,
        Type::Vector { dimension, .. } if parts.len() != usize::from(*dimension) => {
            return Err(refused(
                ty,
                format!("wrong number of elements: {} given, the type has {dimension}", parts.len()),
            ));
        }
        Type::Tuple(elements) if parts.len() + OMITTED_ELEMENTS_MAX < elements.len() => {
            return Err(refused(
                ty,
                format!("more than {OMITTED_ELEMENTS_MAX} elements are omitted; add nulls for them"),
            ));
        }
        Type::Tuple(elements) => parts.resize(elements.len().max(parts.len()), None),
        Type::User { .. } => {
            let given = parts.iter().rposition(Option::is_some).map_or(0, |last| last + 1);
            parts.truncate(given);
        }
        _ => {}
    }
    Ok(joined(ty, &parts).into())
}

/// Converts a value to its canonical form from any form that CQL accepts: sets and maps in any order, tuples that end
/// early, trailing null fields, and nulls with a length other than -1.
pub fn normalised(ty: &Type, bytes: Bytes) -> Result<Bytes> {
    if ty.is_scalar() {
        validate(ty, &bytes)?;
        return Ok(bytes);
    }
    if validate(ty, &bytes).is_ok() {
        return Ok(bytes);
    }

    let mut parts = parts(ty, &bytes)?;
    for (at, part) in parts.iter_mut().enumerate() {
        if let (Some(given), Some(ty)) = (part.take(), ty.part(at)) {
            *part = Some(normalised(ty, given)?);
        }
    }
    assembled(ty, parts)
}

/// Joins the parts of a value that was split, and validates the result. Nothing is sorted.
pub(crate) fn rejoined(ty: &Type, parts: &[Option<Bytes>]) -> Result<Bytes> {
    let bytes = Bytes::from(joined(ty, &borrowed(parts)));
    validate(ty, &bytes)?;
    Ok(bytes)
}

fn borrowed(parts: &[Option<Bytes>]) -> Vec<Option<&[u8]>> {
    parts.iter().map(Option::as_deref).collect()
}

fn sort_pairs(ty: &Type, key: &Type, parts: &mut [Option<&[u8]>]) -> Result<()> {
    let (pairs, []) = parts.as_chunks_mut::<2>() else { return Err(refused(ty, "a key has no value")) };
    pairs.sort_by(|left, right| compare_parts(key, left[0], right[0]));
    if pairs.windows(2).any(|pair| pair[0][0] == pair[1][0]) {
        return Err(refused(ty, "duplicate key"));
    }
    Ok(())
}

fn compare_parts(ty: &Type, left: Option<&[u8]>, right: Option<&[u8]>) -> Ordering {
    compare(ty, left.unwrap_or_default(), right.unwrap_or_default())
}

fn ascending<'a>(ty: &Type, ordered: &Type, parts: impl Iterator<Item = &'a Option<&'a [u8]>>) -> Result<()> {
    let mut last: Option<&[u8]> = None;
    for part in parts {
        let part = part.unwrap_or_default();
        match last.map_or(Ordering::Less, |last| compare(ordered, last, part)) {
            Ordering::Less => last = Some(part),
            Ordering::Equal => return Err(refused(ty, "duplicate element or key")),
            Ordering::Greater => return Err(refused(ty, "elements are not in ascending order")),
        }
    }
    Ok(())
}

/// Checks that `part` is valid at index `at` of a value of `ty`.
fn validate_part(ty: &Type, at: usize, part: Option<&[u8]>) -> Result<()> {
    let place = |reason: String| refused(ty, format!("{} {}: {reason}", part_name(ty), at + 1));
    let Some(inner) = ty.part(at) else { return Err(refused(ty, format!("too many elements; the type has {at}"))) };
    let nullable = matches!(ty, Type::Tuple(_) | Type::User { .. });
    let Some(bytes) = part else {
        return if nullable { Ok(()) } else { Err(place("collections cannot contain null".to_owned())) };
    };

    if bytes.is_empty() && !inner.has_empty_value() {
        return Err(place(format!("a nested value of type {inner} cannot be empty")));
    }
    let is_path = matches!((ty, at % 2), (Type::Set { .. }, _) | (Type::Map { .. }, 0));
    // Sorting longer decimals would take too long.
    if is_path && bytes.len() > KEY_MAX_BYTES && has_decimal(inner) {
        return Err(place(format!("{} bytes exceeds the limit of {KEY_MAX_BYTES}", bytes.len())));
    }

    if is_other_nan(inner, bytes) {
        return Err(place("a nested NaN must be in canonical form".to_owned()));
    }
    validate(inner, bytes).map_err(|error| place(error.to_string()))
}

fn part_name(ty: &Type) -> &'static str {
    match ty {
        Type::Map { .. } => "key or value",
        Type::User { .. } => "field",
        _ => "element",
    }
}

fn is_other_nan(ty: &Type, bytes: &[u8]) -> bool {
    match (ty, bytes.len()) {
        (Type::Float, 4) => {
            let bits = u32::from_be_bytes(array(bytes));
            f32::from_bits(bits).is_nan() && bits != CANONICAL_NAN_FLOAT
        }
        (Type::Double, 8) => {
            let bits = u64::from_be_bytes(array(bytes));
            f64::from_bits(bits).is_nan() && bits != CANONICAL_NAN_DOUBLE
        }
        _ => false,
    }
}

fn canonical_nan(ty: Option<&Type>, bytes: &mut &[u8]) {
    if let Some(ty) = ty
        && is_other_nan(ty, bytes)
    {
        *bytes = match ty {
            Type::Float => const { &CANONICAL_NAN_FLOAT.to_be_bytes() },
            _ => const { &CANONICAL_NAN_DOUBLE.to_be_bytes() },
        };
    }
}

/// Splits a value into its parts without validating them. It checks only their lengths, and that none is missing.
pub(crate) fn split<'a>(ty: &Type, bytes: &'a [u8]) -> Result<Vec<Option<&'a [u8]>>> {
    split_with(ty, bytes, Nulls::AnyNegative)
}

/// The lengths that stand for null.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Nulls {
    /// Only -1, as in stored values.
    Canonical,
    /// As in Cassandra. Some drivers send -2 for a field that is omitted.
    AnyNegative,
}

fn split_with<'a>(ty: &Type, bytes: &'a [u8], nulls: Nulls) -> Result<Vec<Option<&'a [u8]>>> {
    let mut rest = Rest { ty, bytes, nulls };
    let parts = match ty {
        Type::List { .. } | Type::Set { .. } => rest.counted(1)?,
        Type::Map { .. } => rest.counted(2)?,
        Type::Vector { element, dimension } => rest.vector(element, usize::from(*dimension))?,
        _ => {
            let mut parts = Vec::new();
            while !rest.bytes.is_empty() {
                parts.push(rest.part()?);
            }
            parts
        }
    };

    if !rest.bytes.is_empty() {
        return Err(refused(ty, format!("trailing bytes after the last element: {}", rest.bytes.len())));
    }
    Ok(parts)
}

/// The bytes of a composite value that remain to be split.
struct Rest<'a, 'b> {
    ty: &'b Type,
    bytes: &'a [u8],
    nulls: Nulls,
}

impl<'a> Rest<'a, '_> {
    fn take(&mut self, len: usize) -> Result<&'a [u8]> {
        let Some((taken, rest)) = self.bytes.split_at_checked(len) else {
            return Err(refused(self.ty, format!("truncated: needed length {len}, remaining {}", self.bytes.len())));
        };
        self.bytes = rest;
        Ok(taken)
    }

    fn int(&mut self) -> Result<i32> {
        Ok(i32::from_be_bytes(array(self.take(4)?)))
    }

    fn part(&mut self) -> Result<Option<&'a [u8]>> {
        match self.int()? {
            NULL_LENGTH => Ok(None),
            ..0 if self.nulls == Nulls::AnyNegative => Ok(None),
            len => match usize::try_from(len) {
                Ok(len) => self.take(len).map(Some),
                Err(_) => Err(refused(self.ty, format!("invalid element length {len}"))),
            },
        }
    }

    fn counted(&mut self, parts_each: usize) -> Result<Vec<Option<&'a [u8]>>> {
        let count = self.int()?;
        // Each part takes at least four bytes, so this bounds the allocation by the size of the input.
        let most = self.bytes.len() / 4;
        let count = usize::try_from(count).ok().and_then(|count| count.checked_mul(parts_each));
        match count.filter(|count| *count <= most) {
            Some(count) => (0..count).map(|_| self.part()).collect(),
            None => {
                Err(refused(self.ty, format!("the element count does not fit the value's {} bytes", self.bytes.len())))
            }
        }
    }

    fn vector(&mut self, element: &Type, dimension: usize) -> Result<Vec<Option<&'a [u8]>>> {
        let width = fixed_width(element);
        let one = |_| {
            let len = match width {
                Some(width) => width,
                None => {
                    let len = take_vint(&mut self.bytes).map_err(|reason| refused(self.ty, reason))?;
                    usize::try_from(len).unwrap_or(usize::MAX)
                }
            };
            self.take(len).map(Some)
        };
        (0..dimension).map(one).collect()
    }
}

fn joined(ty: &Type, parts: &[Option<&[u8]>]) -> Vec<u8> {
    let len: usize = parts.iter().flatten().map(|part| part.len()).sum();
    let mut out = Vec::with_capacity(len + 4 * (parts.len() + 1));

    let count = match ty {
        Type::List { .. } | Type::Set { .. } => Some(parts.len()),
        Type::Map { .. } => Some(parts.len() / 2),
        _ => None,
    };
    if let Some(count) = count {
        out.extend_from_slice(&(count as i32).to_be_bytes());
    }

    let (is_vector, width) = match ty {
        Type::Vector { element, .. } => (true, fixed_width(element)),
        _ => (false, None),
    };
    for &part in parts {
        match part {
            _ if !is_vector => out.extend_from_slice(&part.map_or(NULL_LENGTH, |part| part.len() as i32).to_be_bytes()),
            Some(part) if width.is_none() => put_vint(&mut out, part.len() as u64),
            _ => {}
        }
        out.extend_from_slice(part.unwrap_or_default());
    }
    out
}

/// The width of the type's values within a vector, if it is fixed. CQL treats tinyint, smallint, date and time as
/// variable in length.
fn fixed_width(ty: &Type) -> Option<usize> {
    match ty {
        Type::Boolean => Some(1),
        Type::Int | Type::Float => Some(4),
        Type::BigInt | Type::Double | Type::Timestamp => Some(8),
        Type::Uuid | Type::TimeUuid => Some(16),
        Type::Vector { element, dimension } => {
            fixed_width(element).map(|width| width.saturating_mul(usize::from(*dimension)))
        }
        _ => None,
    }
}

fn refused(ty: &Type, reason: impl Into<String>) -> Error {
    Error::invalid(ty.to_string(), reason)
}

#[cfg(test)]
mod tests;
