//! The byte-comparable encoding of clustering components: converts between CQL's serialized form and bytes whose
//! unsigned order is the order of the values.
//!
//! ```text
//! component            marker | enc
//!   40 | enc             a value; all bytes of enc are inverted where the column descends
//!   3e                   the empty value of a type of fixed size or of a number, ascending: before all others
//!   41                   the same where the column descends: after all others
//!   (3f                  null, which occurs only inside tuples and user types)
//!
//! enc of               is
//!   integers, timestamp  sign bit flipped                       (so negative numbers come first)
//!   float, double        sign bit flipped; all bits if negative (-0.0 < 0.0 < infinity < NaN; one NaN for all)
//!   boolean, date, time  the CQL bytes
//!   varint               sign and length, magnitude             (see `put_varint`)
//!   decimal              sign, exponent, digits                 (see `put_decimal`)
//!   uuid                 version, then time for version 1 or else the bytes in their order, then the low half
//!   timeuuid             1, time, then the low half with each byte's sign bit flipped (CQL compares them as signed)
//!   text, ascii, blob,   each 00 becomes 00 ff; 00 ends it      (so "a" < "a\0" < "ab"; empty is just 00)
//!   inet
//!   list, set, vector,   each element (of a map: key, value, key, value) as an ascending component, then 38
//!   map
//!   tuple, user type     the same, with 3f for a field that is null
//! ```
//!
//! No `enc` of a type is a prefix of another, and the byte after it (a marker, or the end of a key or bound) is never
//! 00 or ff. The first differing component therefore decides the order of two keys. The empty value needs its own
//! marker because a fixed-size type uses all byte patterns. Composite types have no empty value, except user-defined
//! types, where it is the value without fields. Every `enc` decodes to the original CQL bytes, except that any NaN
//! becomes the canonical one, and a decimal gets its normal form (see `decimal`).

use std::cmp::Ordering;

use bytes::Bytes;
use num_bigint::BigInt;

use super::decimal::{DIGITS_MAX, Digits};
use super::schema::Order;
use super::types::Type;
use super::value;

/// The marker before a component with a value.
pub(super) const COMPONENT: u8 = 0x40;
/// The marker that stands for an empty value whose type has no `enc` for it, in an ascending column.
pub(super) const EMPTY_ASCENDING: u8 = 0x3e;
/// The marker for such an empty value in a descending column.
pub(super) const EMPTY_DESCENDING: u8 = 0x41;

/// The marker that stands for a null part. A key holds null only inside a tuple or user-defined type.
const NULL: u8 = 0x3f;
/// The marker after the last part of a composite value.
const PARTS_END: u8 = 0x38;

const SIGN: u8 = 0x80;
const ESCAPED_ZERO: u8 = 0xff;
const NAN_FLOAT: u32 = 0x7fc0_0000;
const NAN_DOUBLE: u64 = 0x7ff8_0000_0000_0000;
/// The first byte of a positive varint whose length follows in two bytes.
const LONG_VARINT: u8 = 0xff;
/// The longest magnitude whose length fits the first byte.
const SHORT_VARINT_MAX_BYTES: usize = (LONG_VARINT - SIGN) as usize;
/// The first byte of a decimal.
const NEGATIVE: u8 = 1;
const ZERO: u8 = 2;
const POSITIVE: u8 = 3;
/// Flips the sign bit of each byte of half a UUID.
const SIGNS: u64 = 0x8080_8080_8080_8080;

/// Whether a component can begin with this byte.
pub(super) fn is_marker(byte: u8) -> bool {
    matches!(byte, COMPONENT | EMPTY_ASCENDING | EMPTY_DESCENDING)
}

/// Appends one component. `value` must be valid CQL bytes of `ty`, and `ty` one that keys may have.
pub fn put(out: &mut Vec<u8>, value: &[u8], ty: &Type, order: Order) {
    if value.is_empty() && !is_escaped(ty) {
        out.push(match order {
            Order::Ascending => EMPTY_ASCENDING,
            Order::Descending => EMPTY_DESCENDING,
        });
        return;
    }

    out.push(COMPONENT);
    let start = out.len();
    match ty {
        Type::Boolean | Type::Date | Type::Time => out.extend_from_slice(value),
        Type::TinyInt | Type::SmallInt | Type::Int | Type::BigInt | Type::Timestamp => {
            out.extend_from_slice(value);
            out[start] ^= SIGN;
        }
        Type::Float | Type::Double => put_float(out, value),
        Type::VarInt => put_varint(out, value),
        Type::Decimal => put_decimal(out, value),
        Type::Uuid | Type::TimeUuid => put_uuid(out, value, ty),
        Type::Ascii | Type::Text | Type::Blob | Type::Inet | Type::Duration | Type::Counter => {
            put_escaped(out, value);
        }
        _ => put_parts(out, value, ty),
    }

    if order == Order::Descending {
        invert(&mut out[start..]);
    }
}

/// Decodes the component at `at` and advances `at`, or returns why it is invalid. Only the framing and encodings that
/// cannot be reversed are checked: not, for example, that text is UTF-8.
pub(super) fn take(source: &Bytes, at: &mut usize, ty: &Type, order: Order) -> Result<Bytes, &'static str> {
    let marker = *source.get(*at).ok_or("a component is missing")?;
    *at += 1;
    match (marker, order) {
        (COMPONENT, _) => {}
        (EMPTY_ASCENDING, Order::Ascending) | (EMPTY_DESCENDING, Order::Descending) if !is_escaped(ty) => {
            return Ok(Bytes::new());
        }
        _ => return Err("a component begins with an invalid marker byte for its column"),
    }
    Encoded { source, at, mask: if order == Order::Descending { 0xff } else { 0 } }.value(ty)
}

/// Compares two values of a fixed-width type by their `enc`s.
pub(super) fn compare_fixed(left: &[u8], right: &[u8], ty: &Type) -> Ordering {
    let enc = |value: &[u8]| {
        let mut out = Vec::with_capacity(value.len() + 1);
        put(&mut out, value, ty, Order::Ascending);
        out
    };
    enc(left).cmp(&enc(right))
}

/// Appends the parts of a composite value, each as an ascending component or a null, and then the end marker.
fn put_parts(out: &mut Vec<u8>, value: &[u8], ty: &Type) {
    for (at, part) in value::split(ty, value).unwrap_or_default().into_iter().enumerate() {
        match part.zip(ty.part(at)) {
            Some((part, ty)) => put(out, part, ty, Order::Ascending),
            None => out.push(NULL),
        }
    }
    out.push(PARTS_END);
}

/// Whether values of the type are escaped and terminated, so that the empty value needs no marker of its own. Durations
/// cannot be in keys, and are listed only for completeness.
fn is_escaped(ty: &Type) -> bool {
    matches!(ty, Type::Ascii | Type::Text | Type::Blob | Type::Inet | Type::Duration | Type::User { .. })
}

fn invert(bytes: &mut [u8]) {
    for byte in bytes {
        *byte = !*byte;
    }
}

fn own<const N: usize>(bytes: [u8; N]) -> Bytes {
    Bytes::copy_from_slice(&bytes)
}

fn flip_sign<const N: usize>(mut bytes: [u8; N]) -> Bytes {
    bytes[0] ^= SIGN;
    own(bytes)
}

fn put_float(out: &mut Vec<u8>, value: &[u8]) {
    let start = out.len();
    if let Ok(bits) = <[u8; 4]>::try_from(value) {
        let nan = f32::from_be_bytes(bits).is_nan();
        out.extend_from_slice(&if nan { NAN_FLOAT.to_be_bytes() } else { bits });
    } else if let Ok(bits) = <[u8; 8]>::try_from(value) {
        let nan = f64::from_be_bytes(bits).is_nan();
        out.extend_from_slice(&if nan { NAN_DOUBLE.to_be_bytes() } else { bits });
    }

    let ordered = &mut out[start..];
    if ordered[0] & SIGN == 0 {
        ordered[0] ^= SIGN;
    } else {
        invert(ordered);
    }
}

fn take_float<const N: usize>(
    mut bytes: [u8; N],
    is_nan: fn([u8; N]) -> bool,
    nan: [u8; N],
) -> Result<Bytes, &'static str> {
    if bytes[0] & SIGN == 0 {
        invert(&mut bytes);
    } else {
        bytes[0] ^= SIGN;
    }

    if is_nan(bytes) && bytes != nan {
        return Err("a NaN is not in canonical form");
    }
    Ok(own(bytes))
}

/// ```text
/// v >= 0    7f + n | magnitude of n bytes, no leading zeros (zero: one byte 00)     n in 1..=127
///           ff | n, two bytes | magnitude                                           longer ones
/// v < 0     all bits of the encoding of -1 - v, inverted                            -1 is 7f ff, -256 is 7f 00
/// ```
fn put_varint(out: &mut Vec<u8>, value: &[u8]) {
    let start = out.len();
    let negative = value[0] & SIGN != 0;
    // The only redundant byte in a shortest two's complement is a first byte that holds just the sign.
    let sign_only = if negative { 0xff } else { 0 };
    let magnitude = if value.len() > 1 && value[0] == sign_only { &value[1..] } else { value };

    if magnitude.len() <= SHORT_VARINT_MAX_BYTES {
        out.push(SIGN | (magnitude.len() - 1) as u8);
    } else {
        out.push(LONG_VARINT);
        out.extend_from_slice(&(magnitude.len() as u16).to_be_bytes());
    }

    if negative {
        invert(&mut out[start..]);
    }
    // Two's complement holds the magnitude of a negative number inverted already.
    out.extend_from_slice(magnitude);
}

/// ```text
/// 0                     02
/// 0.digits * 10^e       03 | e, as a varint | 1 + each pair of digits, the last one filled with 0 | 00
/// negative              01 | all bits inverted of the rest
/// ```
fn put_decimal(out: &mut Vec<u8>, value: &[u8]) {
    let Digits { is_negative, digits, exponent } = Digits::of(value);
    if digits.is_empty() {
        out.push(ZERO);
        return;
    }

    out.push(if is_negative { NEGATIVE } else { POSITIVE });
    let start = out.len();
    put_varint(out, &BigInt::from(exponent).to_signed_bytes_be());
    out.extend(digits.chunks(2).map(|pair| 1 + 10 * pair[0] + pair.get(1).copied().unwrap_or(0)));
    out.push(0);
    if is_negative {
        invert(&mut out[start..]);
    }
}

/// The half of a UUID that holds version and time, with the most significant parts in front. The layout in a UUID is
/// `time_low 32 | time_mid 16 | version 4 | time_high 12`.
fn order_high(high: u64) -> u64 {
    let version = (high >> 12) & 0xf;
    if version == 1 {
        high << 48 | (high >> 16 & 0xffff) << 32 | high >> 32
    } else {
        version << 60 | high >> 16 << 12 | (high & 0xfff)
    }
}

fn unorder_high(ordered: u64) -> u64 {
    let version = ordered >> 60;
    if version == 1 {
        ordered << 32 | (ordered >> 32 & 0xffff) << 16 | ordered >> 48
    } else {
        (ordered >> 12) << 16 | version << 12 | (ordered & 0xfff)
    }
}

fn put_uuid(out: &mut Vec<u8>, value: &[u8], ty: &Type) {
    let (high, low) = value.split_at(8);
    let word = |half: &[u8]| half.iter().fold(0u64, |word, &byte| word << 8 | u64::from(byte));
    let signs = if *ty == Type::TimeUuid { SIGNS } else { 0 };
    out.extend_from_slice(&order_high(word(high)).to_be_bytes());
    out.extend_from_slice(&(word(low) ^ signs).to_be_bytes());
}

fn take_uuid(enc: [u8; 16], ty: &Type) -> Result<Bytes, &'static str> {
    let ordered = u128::from_be_bytes(enc);
    let high = (ordered >> 64) as u64;
    let low = ordered as u64;
    if *ty == Type::Uuid {
        return Ok(own((u128::from(unorder_high(high)) << 64 | u128::from(low)).to_be_bytes()));
    }
    if high >> 60 != 1 {
        return Err("a timeuuid is not a version 1 UUID");
    }
    Ok(own((u128::from(unorder_high(high)) << 64 | u128::from(low ^ SIGNS)).to_be_bytes()))
}

fn put_escaped(out: &mut Vec<u8>, value: &[u8]) {
    for (at, part) in value.split(|&byte| byte == 0).enumerate() {
        if at > 0 {
            out.extend_from_slice(&[0, ESCAPED_ZERO]);
        }
        out.extend_from_slice(part);
    }
    out.push(0);
}

/// The `enc` of one component, read from `at` on; `mask` undoes the inversion of a descending column.
struct Encoded<'a> {
    source: &'a Bytes,
    at: &'a mut usize,
    mask: u8,
}

const TRUNCATED: &str = "a component is truncated";

impl Encoded<'_> {
    fn value(&mut self, ty: &Type) -> Result<Bytes, &'static str> {
        match ty {
            Type::Boolean => self.fixed::<1>().map(own),
            Type::TinyInt => self.fixed::<1>().map(flip_sign),
            Type::SmallInt => self.fixed::<2>().map(flip_sign),
            Type::Int => self.fixed::<4>().map(flip_sign),
            Type::BigInt | Type::Timestamp => self.fixed::<8>().map(flip_sign),
            Type::Date => self.fixed::<4>().map(own),
            Type::Time => self.fixed::<8>().map(own),
            Type::Float => {
                take_float(self.fixed::<4>()?, |bits| f32::from_be_bytes(bits).is_nan(), NAN_FLOAT.to_be_bytes())
            }
            Type::Double => {
                take_float(self.fixed::<8>()?, |bits| f64::from_be_bytes(bits).is_nan(), NAN_DOUBLE.to_be_bytes())
            }
            Type::VarInt => self.varint(),
            Type::Decimal => self.decimal(),
            Type::Uuid | Type::TimeUuid => take_uuid(self.fixed::<16>()?, ty),
            Type::Ascii | Type::Text | Type::Blob | Type::Inet | Type::Duration | Type::Counter => self.escaped(),
            _ => self.parts(ty),
        }
    }

    fn parts(&mut self, ty: &Type) -> Result<Bytes, &'static str> {
        let mut parts = Vec::new();
        loop {
            let [marker] = self.fixed::<1>()?;
            match (marker, ty.part(parts.len())) {
                (PARTS_END, _) => break,
                (NULL, Some(_)) => parts.push(None),
                (COMPONENT, Some(inner)) => parts.push(Some(self.value(inner)?)),
                _ => return Err("a value has more elements than its type"),
            }
        }
        value::rejoined(ty, &parts).map_err(|_| "the elements do not form a valid value")
    }

    fn slice(&mut self, len: usize) -> Result<&[u8], &'static str> {
        let end = self.at.checked_add(len).ok_or(TRUNCATED)?;
        let slice = self.source.get(*self.at..end).ok_or(TRUNCATED)?;
        *self.at = end;
        Ok(slice)
    }

    fn fixed<const N: usize>(&mut self) -> Result<[u8; N], &'static str> {
        let mask = self.mask;
        let bytes = <[u8; N]>::try_from(self.slice(N)?).map_err(|_| TRUNCATED)?;
        Ok(bytes.map(|byte| byte ^ mask))
    }

    fn varint(&mut self) -> Result<Bytes, &'static str> {
        let [first] = self.fixed::<1>()?;

        // From here on a negative number is read as -1 minus itself, and inverted back at the end.
        let sign = if first & SIGN == 0 { 0xff } else { 0 };
        let len = match first ^ sign {
            LONG_VARINT => {
                let len = usize::from(u16::from_be_bytes(self.fixed::<2>()?.map(|byte| byte ^ sign)));
                if len <= SHORT_VARINT_MAX_BYTES {
                    return Err("the length of a varint is not in its shortest encoding");
                }
                len
            }
            short => usize::from(short & !SIGN) + 1,
        };

        let mask = self.mask ^ sign;
        let magnitude = self.slice(len)?;
        let top = magnitude[0] ^ mask;
        if top == 0 && len > 1 {
            return Err("a varint is not in its shortest encoding");
        }

        let mut value = Vec::with_capacity(len + 1);
        if top & SIGN != 0 {
            value.push(sign);
        }
        value.extend(magnitude.iter().map(|byte| byte ^ mask ^ sign));
        Ok(Bytes::from(value))
    }

    fn decimal(&mut self) -> Result<Bytes, &'static str> {
        const INVALID: &str = "a decimal is out of range, or not in canonical form";
        let (is_negative, mask) = match self.fixed::<1>()? {
            [ZERO] => return Digits::ZERO.into_bytes().ok_or(INVALID),
            [NEGATIVE] => (true, !self.mask),
            [POSITIVE] => (false, self.mask),
            _ => return Err(INVALID),
        };

        let mut rest = Encoded { source: self.source, at: &mut *self.at, mask };
        let exponent = i64::try_from(&BigInt::from_signed_bytes_be(&rest.varint()?)).map_err(|_| INVALID)?;

        let mut digits = Vec::new();
        loop {
            match rest.fixed::<1>()? {
                [0] => break,
                [pair @ 1..=100] if digits.len() < DIGITS_MAX => digits.extend([(pair - 1) / 10, (pair - 1) % 10]),
                _ => return Err(INVALID),
            }
        }

        if digits.last() == Some(&0) {
            digits.pop();
        }
        if [digits.first(), digits.last()].into_iter().any(|digit| matches!(digit, None | Some(0))) {
            return Err(INVALID);
        }
        Digits { is_negative, digits, exponent }.into_bytes().ok_or(INVALID)
    }

    /// Decodes an escaped value. It shares the key's memory if it is stored there unchanged.
    fn escaped(&mut self) -> Result<Bytes, &'static str> {
        let start = *self.at;
        let zero = self.mask;
        let rest = &self.source[start..];
        let first = rest.iter().position(|&byte| byte == zero).ok_or(TRUNCATED)?;
        if zero == 0 && rest.get(first + 1) != Some(&ESCAPED_ZERO) {
            *self.at = start + first + 1;
            return Ok(self.source.slice(start..start + first));
        }

        let mut value = Vec::with_capacity(rest.len());
        let mut at = 0;
        loop {
            let byte = rest.get(at).ok_or(TRUNCATED)? ^ zero;
            at += 1;
            if byte == 0 {
                if rest.get(at).is_none_or(|&next| next ^ zero != ESCAPED_ZERO) {
                    break;
                }
                at += 1;
            }
            value.push(byte);
        }

        *self.at = start + at;
        Ok(Bytes::from(value))
    }
}

#[cfg(test)]
mod tests;
