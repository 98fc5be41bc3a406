//! Typed values, and their conversion to and from CQL's serialized form.
//!
//! [`validate`] checks bytes once, where they enter the system, so stored values are always valid. Where CQL accepts
//! several encodings of one value, only the canonical one is allowed (a boolean is 00 or 01; variable-length integers
//! are in their shortest form), so that equal values have equal bytes in digests and tie-breaks. The exceptions are
//! forms that CQL distinguishes or compares elsewhere: a decimal's scale, -0.0, and a NaN's payload.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use bytes::Bytes;
use num_bigint::BigInt;
use uuid::Uuid;

use super::duration::Duration;
use super::types::Type;
use crate::{Error, Result};

mod compare;
mod composite;

pub use compare::compare;
pub use compare::{compare_numerically, has_decimal_keys};
pub use composite::{assembled, normalised, parts};
pub(super) use composite::{assembled_from, rejoined, split};

/// The nanoseconds in a day, which is the exclusive upper bound of a time.
const DAY_NANOS: i64 = 86_400_000_000_000;
/// The CQL date of 1970-01-01.
const DATE_EPOCH: i64 = 1 << 31;

/// A value that is not null.
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    /// boolean
    Boolean(bool),
    /// tinyint, smallint, int, bigint; date (days since 1970), time (ns since midnight), timestamp (ms since 1970)
    Integer(i64),
    /// float
    Float(f32),
    /// double
    Double(f64),
    /// ascii, text
    Text(String),
    /// blob
    Blob(Bytes),
    /// uuid, timeuuid
    Uuid(Uuid),
    /// inet
    Inet(IpAddr),
    /// varint
    VarInt(BigInt),
    /// decimal: `unscaled * 10^-scale`
    Decimal {
        /// Digits after the point; may be negative.
        scale: i32,
        /// The digits.
        unscaled: BigInt,
    },
    /// duration; all parts of one sign
    Duration {
        /// Months.
        months: i32,
        /// Days.
        days: i32,
        /// Nanoseconds.
        nanos: i64,
    },
    /// list, vector
    List(Vec<Value>),
    /// set; elements may be in any order and repeated until it is encoded
    Set(Vec<Value>),
    /// map: keys and values, in any order until it is encoded
    Map(Vec<(Value, Value)>),
    /// tuple, or the fields of a user-defined type by position; `None` is null, as are omitted trailing elements
    Tuple(Vec<Option<Value>>),
}

impl Value {
    /// Encodes this value as CQL bytes of type `ty`. Fails if it is not a valid value of that type.
    pub fn encode(&self, ty: &Type) -> Result<Bytes> {
        let bytes = match (self, ty) {
            (Value::Boolean(value), Type::Boolean) => owned([u8::from(*value)]),
            (Value::Integer(value), ty) if is_integer(ty) => integer_bytes(*value, ty)?,
            (Value::Float(value), Type::Float) => owned(value.to_be_bytes()),
            (Value::Double(value), Type::Double) => owned(value.to_be_bytes()),
            (Value::Text(value), Type::Ascii | Type::Text) => Bytes::copy_from_slice(value.as_bytes()),
            (Value::Blob(value), Type::Blob) => value.clone(),
            (Value::Uuid(value), Type::Uuid | Type::TimeUuid) => owned(*value.as_bytes()),
            (Value::Inet(IpAddr::V4(value)), Type::Inet) => owned(value.octets()),
            (Value::Inet(IpAddr::V6(value)), Type::Inet) => owned(value.octets()),
            (Value::VarInt(value), Type::VarInt) => value.to_signed_bytes_be().into(),
            (Value::Decimal { scale, unscaled }, Type::Decimal) => {
                [scale.to_be_bytes().as_slice(), &unscaled.to_signed_bytes_be()].concat().into()
            }
            (Value::Duration { months, days, nanos }, Type::Duration) => {
                Duration { months: *months, days: *days, nanos: *nanos }.encode()
            }
            (Value::List(_) | Value::Set(_) | Value::Map(_) | Value::Tuple(_), ty) => return self.encode_parts(ty),
            _ => return Err(self.type_mismatch(ty)),
        };

        match ty {
            // The encodings of the other types are always valid.
            Type::Ascii | Type::Time | Type::TimeUuid | Type::Duration => validate(ty, &bytes)?,
            _ => {}
        }
        Ok(bytes)
    }

    fn type_mismatch(&self, ty: &Type) -> Error {
        Error::invalid(ty.to_string(), format!("expected a value of this type, found {}", self.kind()))
    }

    fn encode_parts(&self, ty: &Type) -> Result<Bytes> {
        let values: Vec<Option<&Value>> = match (self, ty) {
            (Value::List(values), Type::List { .. } | Type::Vector { .. }) | (Value::Set(values), Type::Set { .. }) => {
                values.iter().map(Some).collect()
            }
            (Value::Map(pairs), Type::Map { .. }) => {
                pairs.iter().flat_map(|(key, value)| [Some(key), Some(value)]).collect()
            }
            (Value::Tuple(values), Type::Tuple(_) | Type::User { .. }) => values.iter().map(Option::as_ref).collect(),
            _ => return Err(self.type_mismatch(ty)),
        };

        let encode = |(at, value): (usize, Option<&Value>)| match (value, ty.part(at)) {
            (Some(value), Some(part)) => value.encode(part).map(Some),
            (Some(_), None) => Err(Error::invalid(ty.to_string(), format!("too many elements; the type has {at}"))),
            (None, _) => Ok(None),
        };
        assembled(ty, values.into_iter().enumerate().map(encode).collect::<Result<_>>()?)
    }

    /// Decodes a composite value that has already been validated.
    fn decode_parts(ty: &Type, bytes: &Bytes) -> Result<Option<Value>> {
        let decode = |(at, part): (usize, Option<Bytes>)| match (part, ty.part(at)) {
            (Some(part), Some(ty)) => Value::decode(ty, &part),
            _ => Ok(None),
        };
        let mut values: Vec<Option<Value>> =
            parts(ty, bytes)?.into_iter().enumerate().map(decode).collect::<Result<_>>()?;

        Ok(Some(match ty {
            Type::Set { .. } => Value::Set(values.into_iter().flatten().collect()),
            Type::Map { .. } => {
                let mut values = values.into_iter().flatten();
                let pairs = std::iter::from_fn(|| values.next().zip(values.next()));
                Value::Map(pairs.collect())
            }
            Type::Tuple(_) => Value::Tuple(values),
            Type::User { definition, .. } => {
                values.resize(definition.fields.len(), None);
                Value::Tuple(values)
            }
            _ => Value::List(values.into_iter().flatten().collect()),
        }))
    }

    /// Decodes CQL bytes of type `ty`. Empty bytes are legal in storage for every type; for all but ascii, text and
    /// blob they have no typed value, and the result is `Ok(None)`. Sets and maps are returned in their order, and
    /// user-defined types with all fields.
    pub fn decode(ty: &Type, bytes: &Bytes) -> Result<Option<Value>> {
        Value::decode_within(ty, bytes, bytes)
    }

    /// Like `decode`, for `bytes` that lie within `memory`. Only blobs and composite values share that memory.
    #[inline]
    pub fn decode_within(ty: &Type, memory: &Bytes, bytes: &[u8]) -> Result<Option<Value>> {
        validate(ty, bytes)?;
        if bytes.is_empty() && !ty.has_empty_value() {
            return Ok(None);
        }
        if !ty.is_scalar() {
            return Value::decode_parts(ty, &memory.slice_ref(bytes));
        }

        Ok(Some(match ty {
            Type::Ascii | Type::Text => Value::Text(str::from_utf8(bytes).unwrap_or_default().to_owned()),
            Type::Blob => Value::Blob(memory.slice_ref(bytes)),
            Type::Boolean => Value::Boolean(bytes[0] != 0),
            Type::TinyInt
            | Type::SmallInt
            | Type::Int
            | Type::BigInt
            | Type::Time
            | Type::Timestamp
            | Type::Counter => Value::Integer(signed(bytes)),
            Type::Date => Value::Integer(i64::from(u32::from_be_bytes(array(bytes))) - DATE_EPOCH),
            Type::VarInt => Value::VarInt(BigInt::from_signed_bytes_be(bytes)),
            Type::Decimal => Value::Decimal {
                scale: i32::from_be_bytes(array(&bytes[..4])),
                unscaled: BigInt::from_signed_bytes_be(&bytes[4..]),
            },
            Type::Float => Value::Float(f32::from_be_bytes(array(bytes))),
            Type::Double => Value::Double(f64::from_be_bytes(array(bytes))),
            Type::Duration => {
                let Duration { months, days, nanos } = decode_duration(bytes)?;
                Value::Duration { months, days, nanos }
            }
            Type::Uuid | Type::TimeUuid => Value::Uuid(Uuid::from_bytes(array(bytes))),
            Type::Inet if bytes.len() == 4 => Value::Inet(Ipv4Addr::from(array::<4>(bytes)).into()),
            Type::Inet => Value::Inet(Ipv6Addr::from(array::<16>(bytes)).into()),
            // Not reached: the remaining types are not scalar.
            _ => return Ok(None),
        }))
    }

    /// A description of the value's kind, for error messages.
    fn kind(&self) -> &'static str {
        match self {
            Value::Boolean(_) => "a boolean",
            Value::Integer(_) => "an integer",
            Value::Float(_) => "a float",
            Value::Double(_) => "a double",
            Value::Text(_) => "text",
            Value::Blob(_) => "a blob",
            Value::Uuid(_) => "a uuid",
            Value::Inet(_) => "an inet",
            Value::VarInt(_) => "a varint",
            Value::Decimal { .. } => "a decimal",
            Value::Duration { .. } => "a duration",
            Value::List(_) => "a list",
            Value::Set(_) => "a set",
            Value::Map(_) => "a map",
            Value::Tuple(_) => "a tuple",
        }
    }
}

/// Checks that `bytes` are a canonical value of `ty`. Empty bytes are legal for every scalar type. For scalar types it
/// allocates only to build an error.
pub fn validate(ty: &Type, bytes: &[u8]) -> Result<()> {
    if bytes.is_empty() && (ty.is_scalar() || ty.has_empty_value()) {
        return Ok(());
    }
    match ty {
        Type::Blob => Ok(()),
        Type::Ascii => validate_ascii(bytes),
        Type::Text => validate_text(bytes),
        Type::Boolean => validate_boolean(bytes),
        Type::TinyInt => validate_width(ty, bytes, 1),
        Type::SmallInt => validate_width(ty, bytes, 2),
        Type::Int | Type::Float | Type::Date => validate_width(ty, bytes, 4),
        Type::BigInt | Type::Double | Type::Timestamp => validate_width(ty, bytes, 8),
        Type::Uuid => validate_width(ty, bytes, 16),
        Type::Time => validate_time(bytes),
        Type::TimeUuid => validate_timeuuid(bytes),
        Type::VarInt => validate_shortest(ty, bytes),
        Type::Decimal => validate_decimal(bytes),
        Type::Duration => decode_duration(bytes).map(drop),
        Type::Inet => validate_inet(bytes),
        Type::Counter => validate_width(ty, bytes, 8),
        _ => composite::validate_composite(ty, bytes),
    }
}

fn validate_width(ty: &Type, bytes: &[u8], width: usize) -> Result<()> {
    if bytes.len() != width {
        return Err(Error::invalid(ty.word(), format!("expected length {width}, found {}", bytes.len())));
    }
    Ok(())
}

fn validate_ascii(bytes: &[u8]) -> Result<()> {
    match bytes.iter().position(|byte| !byte.is_ascii()) {
        None => Ok(()),
        Some(at) => Err(Error::invalid(
            "ascii",
            format!(
                "byte {at} is 0x{:02x}, but ASCII allows only 0x00 to 0x7f; use text for other characters",
                bytes[at]
            ),
        )),
    }
}

fn validate_text(bytes: &[u8]) -> Result<()> {
    match std::str::from_utf8(bytes) {
        Ok(_) => Ok(()),
        Err(error) => Err(Error::invalid(
            "text",
            format!("invalid UTF-8 at byte {}; use blob for arbitrary bytes", error.valid_up_to()),
        )),
    }
}

fn validate_boolean(bytes: &[u8]) -> Result<()> {
    validate_width(&Type::Boolean, bytes, 1)?;
    if bytes[0] > 1 {
        return Err(Error::invalid(
            "boolean",
            format!("expected 0x00 (false) or 0x01 (true), found 0x{:02x}", bytes[0]),
        ));
    }
    Ok(())
}

fn validate_time(bytes: &[u8]) -> Result<()> {
    validate_width(&Type::Time, bytes, 8)?;
    let nanos = signed(bytes);
    if !(0..DAY_NANOS).contains(&nanos) {
        return Err(Error::invalid("time", format!("{nanos} ns is outside the range 0 to {} ns", DAY_NANOS - 1)));
    }
    Ok(())
}

fn validate_timeuuid(bytes: &[u8]) -> Result<()> {
    validate_width(&Type::TimeUuid, bytes, 16)?;
    let version = bytes[6] >> 4;
    if version != 1 {
        return Err(Error::invalid("timeuuid", format!("expected a version 1 UUID, found version {version}")));
    }
    Ok(())
}

fn validate_inet(bytes: &[u8]) -> Result<()> {
    if !matches!(bytes.len(), 4 | 16) {
        return Err(Error::invalid(
            "inet",
            format!("expected 4 bytes (IPv4) or 16 bytes (IPv6), found {}", bytes.len()),
        ));
    }
    Ok(())
}

fn validate_decimal(bytes: &[u8]) -> Result<()> {
    if bytes.len() < 5 {
        return Err(Error::invalid(
            "decimal",
            format!("expected at least 5 bytes (a 4-byte scale, then the unscaled value), found {}", bytes.len()),
        ));
    }
    validate_shortest(&Type::Decimal, &bytes[4..])
}

fn validate_shortest(ty: &Type, bytes: &[u8]) -> Result<()> {
    match bytes {
        [0x00, second, ..] if *second < 0x80 => {}
        [0xff, second, ..] if *second >= 0x80 => {}
        _ => return Ok(()),
    }
    Err(Error::invalid(
        ty.word(),
        format!("the first of {} bytes is redundant; use the shortest two's complement encoding", bytes.len()),
    ))
}

fn decode_duration(bytes: &[u8]) -> Result<Duration> {
    Duration::decode(bytes).map_err(|reason| Error::invalid("duration", reason))
}

fn is_integer(ty: &Type) -> bool {
    matches!(
        ty,
        Type::TinyInt
            | Type::SmallInt
            | Type::Int
            | Type::BigInt
            | Type::Date
            | Type::Time
            | Type::Timestamp
            | Type::Counter
    )
}

fn integer_bytes(value: i64, ty: &Type) -> Result<Bytes> {
    let bytes = match ty {
        Type::TinyInt => i8::try_from(value).map(|value| owned(value.to_be_bytes())),
        Type::SmallInt => i16::try_from(value).map(|value| owned(value.to_be_bytes())),
        Type::Int => i32::try_from(value).map(|value| owned(value.to_be_bytes())),
        Type::Date => u32::try_from(value.saturating_add(DATE_EPOCH)).map(|days| owned(days.to_be_bytes())),
        _ => Ok(owned(value.to_be_bytes())),
    };

    bytes.map_err(|_| {
        let bits = match ty {
            Type::TinyInt => 7,
            Type::SmallInt => 15,
            _ => 31,
        };
        let limit = 1i64 << bits;
        Error::invalid(ty.word(), format!("{value} is outside the range {} to {}", -limit, limit - 1))
    })
}

fn owned<const N: usize>(bytes: [u8; N]) -> Bytes {
    Bytes::copy_from_slice(&bytes)
}

/// The first `N` bytes of a value whose width was checked.
fn array<const N: usize>(bytes: &[u8]) -> [u8; N] {
    let mut array = [0; N];
    array.copy_from_slice(&bytes[..N]);
    array
}

/// A big-endian two's complement number of 1 to 8 bytes.
fn signed(bytes: &[u8]) -> i64 {
    let sign = if bytes[0] & 0x80 == 0 { 0 } else { -1 };
    bytes.iter().fold(sign, |value, &byte| value << 8 | i64::from(byte))
}

#[cfg(test)]
mod tests;
