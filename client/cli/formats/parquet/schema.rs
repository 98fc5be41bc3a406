//! The Parquet schema of exported columns.

use std::sync::Arc;

use parquet::basic::{LogicalType, Repetition, TimeUnit, Type as Physical};
use parquet::errors::Result;
use parquet::schema::types::{Type as Field, TypePtr};
use trefoil_model::Type;

/// The fields of a duration's struct. Parquet's `INTERVAL` has no sign and only milliseconds.
pub const DURATION_FIELDS: [(&str, Type); 3] =
    [("months", Type::Int), ("days", Type::Int), ("nanoseconds", Type::BigInt)];

/// The schema of a file with these columns. All are optional: a row of only static values has a null clustering key.
/// A `portable` file has strings in place of `UUID` and `TIME`.
pub fn message(columns: &[(String, Type)], portable: bool) -> Result<TypePtr> {
    let fields =
        columns.iter().map(|(name, ty)| field(name, ty, Repetition::OPTIONAL, portable)).collect::<Result<_>>()?;
    Field::group_type_builder("schema").with_fields(fields).build().map(Arc::new)
}

/// The number of primitive columns that store a value of this type.
pub fn leaves(ty: &Type) -> usize {
    match ty {
        Type::Duration => DURATION_FIELDS.len(),
        _ if ty.is_scalar() => 1,
        _ => ty.parts().into_iter().map(leaves).sum(),
    }
}

fn field(name: &str, ty: &Type, repetition: Repetition, portable: bool) -> Result<TypePtr> {
    let required = |name: &str, ty: &Type| field(name, ty, Repetition::REQUIRED, portable);
    let optional = |name: &str, ty: &Type| field(name, ty, Repetition::OPTIONAL, portable);
    let primitive = |physical, logical| {
        let length = if physical == Physical::FIXED_LEN_BYTE_ARRAY { 16 } else { -1 };
        let builder = Field::primitive_type_builder(name, physical).with_length(length);
        builder.with_repetition(repetition).with_logical_type(logical).build().map(Arc::new)
    };
    let structure = |fields: Result<Vec<TypePtr>>| group(name, repetition, None, fields?);

    match ty {
        // A Parquet DECIMAL has one scale per column and at most 38 digits in most readers, so it would round.
        Type::Ascii | Type::Text | Type::Inet | Type::VarInt | Type::Decimal => {
            primitive(Physical::BYTE_ARRAY, Some(LogicalType::String))
        }
        Type::Uuid | Type::TimeUuid | Type::Time if portable => {
            primitive(Physical::BYTE_ARRAY, Some(LogicalType::String))
        }
        Type::Blob => primitive(Physical::BYTE_ARRAY, None),
        Type::Boolean => primitive(Physical::BOOLEAN, None),
        Type::TinyInt => primitive(Physical::INT32, Some(LogicalType::integer(8, true))),
        Type::SmallInt => primitive(Physical::INT32, Some(LogicalType::integer(16, true))),
        Type::Int => primitive(Physical::INT32, None),
        Type::BigInt | Type::Counter => primitive(Physical::INT64, None),
        Type::Float => primitive(Physical::FLOAT, None),
        Type::Double => primitive(Physical::DOUBLE, None),
        Type::Date => primitive(Physical::INT32, Some(LogicalType::Date)),
        Type::Time => primitive(Physical::INT64, Some(LogicalType::time(false, TimeUnit::NANOS))),
        Type::Timestamp => primitive(Physical::INT64, Some(LogicalType::timestamp(true, TimeUnit::MILLIS))),
        Type::Uuid | Type::TimeUuid => primitive(Physical::FIXED_LEN_BYTE_ARRAY, Some(LogicalType::Uuid)),
        Type::Duration => structure(DURATION_FIELDS.iter().map(|(name, ty)| required(name, ty)).collect()),
        Type::List { element, .. } | Type::Set { element, .. } | Type::Vector { element, .. } => {
            let list = group("list", Repetition::REPEATED, None, vec![required("element", element)?])?;
            group(name, repetition, Some(LogicalType::List), vec![list])
        }
        Type::Map { key, value, .. } => {
            let pair = vec![required("key", key)?, required("value", value)?];
            group(name, repetition, Some(LogicalType::Map), vec![group("key_value", Repetition::REPEATED, None, pair)?])
        }
        Type::Tuple(types) => {
            structure(types.iter().enumerate().map(|(at, ty)| optional(&format!("_{}", at + 1), ty)).collect())
        }
        Type::User { definition, .. } => {
            structure(definition.fields.iter().map(|field| optional(&field.name, &field.ty)).collect())
        }
    }
}

fn group(name: &str, repetition: Repetition, logical: Option<LogicalType>, fields: Vec<TypePtr>) -> Result<TypePtr> {
    let builder = Field::group_type_builder(name).with_repetition(repetition).with_logical_type(logical);
    builder.with_fields(fields).build().map(Arc::new)
}
