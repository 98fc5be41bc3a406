//! A value with its type in a Parquet file, before it is converted to the type of a column.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use num_bigint::BigInt;
use parquet::basic::{ConvertedType, LogicalType, TimeUnit};
use parquet::data_type::Int96;
use parquet::schema::types::ColumnDescriptor;
use trefoil_model::{Type, Value};
use uuid::Uuid;

use super::file::invalid;
use crate::values::{json, text};

/// Nanoseconds in a millisecond.
pub const MILLISECOND_NS: i128 = 1_000_000;
/// Nanoseconds in a day.
pub const DAY_NS: i128 = 86_400_000 * MILLISECOND_NS;
/// The Julian day of 1970-01-01.
const JULIAN_EPOCH: i128 = 2_440_588;
/// The longest `DECIMAL`, in bytes. Writers use at most 32.
const DECIMAL_BYTES_MAX: usize = 64;

/// A value of a file.
#[derive(Debug, Clone, PartialEq)]
pub enum Datum {
    Null,
    Boolean(bool),
    /// An integer of any width, signed or not.
    Integer(i128),
    Float(f32),
    Double(f64),
    /// The unscaled value and the scale.
    Decimal(BigInt, i32),
    /// A string, not yet checked to be UTF-8.
    Text(Bytes),
    Binary(Bytes),
    Uuid(Uuid),
    /// Days since 1970.
    Date(i64),
    /// Nanoseconds since midnight.
    Time(i64),
    /// Nanoseconds since 1970, in UTC or in an unknown time zone.
    Timestamp {
        ns: i128,
        is_utc: bool,
    },
    /// Months, days and milliseconds.
    Interval([u32; 3]),
    List(Vec<Datum>),
    Map(Vec<(Datum, Datum)>),
    Struct(Vec<(Arc<str>, Datum)>),
}

/// The interpretation of a primitive column's physical values.
#[derive(Debug, Clone, Copy)]
pub enum Meaning {
    Plain,
    Unsigned,
    Text,
    Uuid,
    Decimal { scale: i32 },
    Date,
    Time { unit_ns: i64 },
    Timestamp { unit_ns: i64, is_utc: bool },
    Interval,
}

impl Meaning {
    /// Reads the column's logical type, or the converted type that older writers use instead.
    pub fn of(column: &ColumnDescriptor) -> io::Result<Meaning> {
        let unit_ns = |unit: &TimeUnit| match unit {
            TimeUnit::MILLIS => 1_000_000,
            TimeUnit::MICROS => 1_000,
            TimeUnit::NANOS => 1,
        };

        Ok(match (column.logical_type_ref(), column.converted_type()) {
            (Some(LogicalType::Uuid), _) => Meaning::Uuid,
            (Some(LogicalType::Time(time)), _) => Meaning::Time { unit_ns: unit_ns(&time.unit) },
            (Some(LogicalType::Timestamp(time)), _) => {
                Meaning::Timestamp { unit_ns: unit_ns(&time.unit), is_utc: time.is_adjusted_to_u_t_c }
            }
            (Some(LogicalType::Float16), _) => {
                let name = text::shown(&column.path().string());
                return Err(invalid(format!("column {name} has type FLOAT16, which is not supported; use FLOAT")));
            }
            (_, ConvertedType::UTF8 | ConvertedType::ENUM | ConvertedType::JSON) => Meaning::Text,
            (_, ConvertedType::UINT_8 | ConvertedType::UINT_16 | ConvertedType::UINT_32 | ConvertedType::UINT_64) => {
                Meaning::Unsigned
            }
            (_, ConvertedType::DECIMAL) => Meaning::Decimal { scale: column.type_scale() },
            (_, ConvertedType::DATE) => Meaning::Date,
            (_, ConvertedType::TIME_MILLIS) => Meaning::Time { unit_ns: 1_000_000 },
            (_, ConvertedType::TIME_MICROS) => Meaning::Time { unit_ns: 1_000 },
            (_, ConvertedType::TIMESTAMP_MILLIS) => Meaning::Timestamp { unit_ns: 1_000_000, is_utc: true },
            (_, ConvertedType::TIMESTAMP_MICROS) => Meaning::Timestamp { unit_ns: 1_000, is_utc: true },
            (_, ConvertedType::INTERVAL) => Meaning::Interval,
            _ => Meaning::Plain,
        })
    }

    /// The datum of an `INT32` or `INT64`, given both readings of its bits.
    pub fn integer(self, signed: i64, unsigned: u64) -> Datum {
        match self {
            Meaning::Unsigned => Datum::Integer(unsigned.into()),
            Meaning::Decimal { scale } => Datum::Decimal(signed.into(), scale),
            Meaning::Date => Datum::Date(signed),
            Meaning::Time { unit_ns } => Datum::Time(signed.saturating_mul(unit_ns)),
            Meaning::Timestamp { unit_ns, is_utc } => {
                Datum::Timestamp { ns: i128::from(signed) * i128::from(unit_ns), is_utc }
            }
            _ => Datum::Integer(signed.into()),
        }
    }

    /// The datum of a byte array of fixed or variable length.
    pub fn bytes(self, bytes: &[u8]) -> Datum {
        match (self, bytes.as_chunks::<4>()) {
            (Meaning::Text, _) => Datum::Text(Bytes::copy_from_slice(bytes)),
            (Meaning::Uuid, _) if let Ok(uuid) = Uuid::from_slice(bytes) => Datum::Uuid(uuid),
            (Meaning::Decimal { scale }, _) if bytes.len() <= DECIMAL_BYTES_MAX => {
                Datum::Decimal(BigInt::from_signed_bytes_be(bytes), scale)
            }
            (Meaning::Interval, ([months, days, ms], [])) => {
                Datum::Interval([*months, *days, *ms].map(u32::from_le_bytes))
            }
            _ => Datum::Binary(Bytes::copy_from_slice(bytes)),
        }
    }
}

impl Datum {
    /// Converts an `INT96` timestamp of Spark and Impala: nanoseconds of the day, then the Julian day, in UTC.
    pub fn of_int96(value: &Int96) -> Datum {
        let [low, high, day] = [0, 1, 2].map(|at| value.data()[at]);
        let of_day = i128::from((u64::from(high) << 32 | u64::from(low)) as i64);
        Datum::Timestamp { ns: (i128::from(day as i32) - JULIAN_EPOCH) * DAY_NS + of_day, is_utc: true }
    }

    /// The kind of datum, for messages.
    pub fn kind(&self) -> &'static str {
        match self {
            Datum::Null => "null",
            Datum::Boolean(_) => "boolean",
            Datum::Integer(_) => "integer",
            Datum::Float(_) => "float",
            Datum::Double(_) => "double",
            Datum::Decimal(..) => "decimal",
            Datum::Text(_) => "string",
            Datum::Binary(_) => "binary value",
            Datum::Uuid(_) => "UUID",
            Datum::Date(_) => "date",
            Datum::Time(_) => "time",
            Datum::Timestamp { .. } => "timestamp",
            Datum::Interval(_) => "interval",
            Datum::List(_) => "list",
            Datum::Map(_) => "map",
            Datum::Struct(_) => "struct",
        }
    }

    /// The datum in the text form of the closest column type, with nothing rounded.
    pub fn text(&self) -> String {
        let mut out = String::new();
        let mut print = |value: Value, ty: Type| json::print_text(&value, &ty, &mut out);
        match self {
            Datum::Boolean(value) => return value.to_string(),
            Datum::Integer(value) => return value.to_string(),
            Datum::Uuid(value) => return value.to_string(),
            Datum::Float(value) => print(Value::Float(*value), Type::Float),
            Datum::Double(value) => print(Value::Double(*value), Type::Double),
            Datum::Decimal(unscaled, scale) => {
                print(Value::Decimal { scale: *scale, unscaled: unscaled.clone() }, Type::Decimal);
            }
            Datum::Text(bytes) if let Ok(text) = str::from_utf8(bytes) => return text.to_owned(),
            Datum::Text(bytes) | Datum::Binary(bytes) => return text::hex(bytes),
            Datum::Date(days) => print(Value::Integer(*days), Type::Date),
            Datum::Time(ns) => print(Value::Integer(*ns), Type::Time),
            Datum::Timestamp { ns, is_utc } => {
                let day = Datum::Date(ns.div_euclid(DAY_NS) as i64).text();
                let time = Datum::Time(ns.rem_euclid(DAY_NS) as i64).text();
                return format!("{day}T{time}{}", if *is_utc { "Z" } else { "" });
            }
            Datum::Interval([months, days, ms]) => return format!("{months}mo{days}d{ms}ms"),
            Datum::Null | Datum::List(_) | Datum::Map(_) | Datum::Struct(_) => self.print_json(&mut out),
        }
        out
    }

    /// Prints the datum as JSON, for the reject file.
    pub fn print_json(&self, out: &mut String) {
        match self {
            Datum::Null => out.push_str("null"),
            Datum::Boolean(_) | Datum::Integer(_) | Datum::Decimal(..) => out.push_str(&self.text()),
            Datum::Float(value) => json::print_value(&Value::Float(*value), &Type::Float, out),
            Datum::Double(value) => json::print_value(&Value::Double(*value), &Type::Double, out),
            Datum::List(elements) => {
                out.push('[');
                for (at, element) in elements.iter().enumerate() {
                    out.push_str(if at > 0 { "," } else { "" });
                    element.print_json(out);
                }
                out.push(']');
            }
            Datum::Map(pairs) => print_object(pairs.iter().map(|(key, value)| (key.text(), value)), out),
            Datum::Struct(fields) => print_object(fields.iter().map(|(name, value)| (name.to_string(), value)), out),
            _ => json::print_string(&self.text(), out),
        }
    }
}

fn print_object<'a>(members: impl Iterator<Item = (String, &'a Datum)>, out: &mut String) {
    out.push('{');
    for (at, (name, value)) in members.enumerate() {
        out.push_str(if at > 0 { "," } else { "" });
        json::print_string(&name, out);
        out.push(':');
        value.print_json(out);
    }
    out.push('}');
}
