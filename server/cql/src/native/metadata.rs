//! The descriptions of result columns and bind variables, with their types.

use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use sha2::{Digest, Sha256};
use trefoil_model::Type;

use super::envelope::ProtocolVersion;
use super::notation::{put_bytes, put_short_bytes, put_string};
use crate::execution::ColumnSpec;

const GLOBAL_TABLE: u32 = 0x01;
const HAS_MORE_PAGES: u32 = 0x02;
const NO_METADATA: u32 = 0x04;
const METADATA_CHANGED: u32 = 0x08;

/// The ID of a type that is given by the name of its class in Cassandra.
const CUSTOM: u16 = 0x00;

/// Whether a page of rows describes its columns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Metadata {
    /// The page describes its columns.
    Full,
    /// The description is omitted, because the client has it.
    Skipped,
    /// The client's description is outdated. The page has the new one, with this [`metadata_id`]. Only in version 5.
    Changed([u8; 16]),
}

/// A hash of the names and types of result columns.
pub fn metadata_id(columns: &[ColumnSpec]) -> [u8; 16] {
    let mut bytes = BytesMut::new();
    put_columns(&mut bytes, columns, ProtocolVersion::V5);
    let mut id = [0; 16];
    id.copy_from_slice(&Sha256::digest(&bytes)[..16]);
    id
}

/// The metadata of a page of rows, or of the result of a prepared statement.
pub(super) fn put_result(
    out: &mut BytesMut,
    columns: &[ColumnSpec],
    metadata: Metadata,
    paging_state: Option<&[u8]>,
    version: ProtocolVersion,
) {
    let flags = match metadata {
        Metadata::Full => table_flag(columns),
        Metadata::Skipped => NO_METADATA,
        Metadata::Changed(_) => table_flag(columns) | METADATA_CHANGED,
    };
    out.put_u32(flags | if paging_state.is_some() { HAS_MORE_PAGES } else { 0 });
    out.put_u32(columns.len() as u32);

    if paging_state.is_some() {
        put_bytes(out, paging_state);
    }
    if let Metadata::Changed(id) = metadata {
        put_short_bytes(out, &id);
    }
    if metadata != Metadata::Skipped {
        put_columns(out, columns, version);
    }
}

/// The metadata of bind variables. `partition_key` has the index of the variable of each partition key column.
pub(super) fn put_variables(
    out: &mut BytesMut,
    variables: &[ColumnSpec],
    partition_key: &[u16],
    version: ProtocolVersion,
) {
    out.put_u32(table_flag(variables));
    out.put_u32(variables.len() as u32);
    if version >= ProtocolVersion::V4 {
        out.put_u32(partition_key.len() as u32);
        for index in partition_key {
            out.put_u16(*index);
        }
    }
    put_columns(out, variables, version);
}

fn table_flag(columns: &[ColumnSpec]) -> u32 {
    let Some((first, rest)) = columns.split_first() else { return 0 };
    // The columns of a SELECT share their names' memory.
    let same = |left: &Arc<str>, right: &Arc<str>| Arc::ptr_eq(left, right) || left == right;
    let is_shared = rest.iter().all(|it| same(&it.table, &first.table) && same(&it.keyspace, &first.keyspace));
    if is_shared { GLOBAL_TABLE } else { 0 }
}

fn put_columns(out: &mut BytesMut, columns: &[ColumnSpec], version: ProtocolVersion) {
    let is_global = table_flag(columns) == GLOBAL_TABLE;
    for (index, column) in columns.iter().enumerate() {
        if index == 0 || !is_global {
            put_string(out, &column.keyspace);
            put_string(out, &column.table);
        }
        put_string(out, &column.name);
        put_type(out, &column.ty, version);
    }
}

fn put_type(out: &mut BytesMut, ty: &Type, version: ProtocolVersion) {
    let (id, _) = id_and_class(ty);
    if id == CUSTOM || version < first_version_with_id(ty) {
        out.put_u16(CUSTOM);
        return put_string(out, &class_name(ty, false));
    }

    out.put_u16(id);
    match ty {
        Type::List { element, .. } | Type::Set { element, .. } => put_type(out, element, version),
        Type::Map { key, value, .. } => {
            put_type(out, key, version);
            put_type(out, value, version);
        }
        Type::Tuple(types) => {
            out.put_u16(types.len() as u16);
            for ty in types.iter() {
                put_type(out, ty, version);
            }
        }
        Type::User { definition, .. } => {
            put_string(out, &definition.keyspace);
            put_string(out, &definition.name);
            out.put_u16(definition.fields.len() as u16);
            for field in &definition.fields {
                put_string(out, &field.name);
                put_type(out, &field.ty, version);
            }
        }
        _ => {}
    }
}

fn first_version_with_id(ty: &Type) -> ProtocolVersion {
    match ty {
        Type::Duration => ProtocolVersion::V5,
        Type::Date | Type::Time | Type::SmallInt | Type::TinyInt => ProtocolVersion::V4,
        _ => ProtocolVersion::V3,
    }
}

/// The name of a type's class with its parameters, from which drivers parse the types that have no ID.
fn class_name(ty: &Type, is_within_frozen: bool) -> String {
    let class = |name: &str| format!("org.apache.cassandra.db.marshal.{name}Type");
    let inner = |ty: &Type| class_name(ty, true);
    let name = class(id_and_class(ty).1);

    let parameters: Vec<String> = match ty {
        Type::Vector { element, dimension } => {
            return format!("{name}({} , {dimension})", class_name(element, is_within_frozen));
        }
        Type::List { element, .. } | Type::Set { element, .. } => vec![inner(element)],
        Type::Map { key, value, .. } => vec![inner(key), inner(value)],
        Type::Tuple(types) => types.iter().map(inner).collect(),
        Type::User { definition, .. } => {
            let fields =
                definition.fields.iter().map(|field| format!("{}:{}", hex::encode(&field.name), inner(&field.ty)));
            [definition.keyspace.clone(), hex::encode(&definition.name)].into_iter().chain(fields).collect()
        }
        _ => return name,
    };

    let name = format!("{name}({})", parameters.join(","));
    if is_within_frozen || matches!(ty, Type::Tuple(_)) { name } else { format!("{}({name})", class("Frozen")) }
}

fn id_and_class(ty: &Type) -> (u16, &'static str) {
    match ty {
        Type::Vector { .. } => (CUSTOM, "Vector"),
        Type::Ascii => (0x01, "Ascii"),
        Type::BigInt => (0x02, "Long"),
        Type::Blob => (0x03, "Bytes"),
        Type::Boolean => (0x04, "Boolean"),
        Type::Counter => (0x05, "CounterColumn"),
        Type::Decimal => (0x06, "Decimal"),
        Type::Double => (0x07, "Double"),
        Type::Float => (0x08, "Float"),
        Type::Int => (0x09, "Int32"),
        Type::Timestamp => (0x0B, "Timestamp"),
        Type::Uuid => (0x0C, "UUID"),
        Type::Text => (0x0D, "UTF8"),
        Type::VarInt => (0x0E, "Integer"),
        Type::TimeUuid => (0x0F, "TimeUUID"),
        Type::Inet => (0x10, "InetAddress"),
        Type::Date => (0x11, "SimpleDate"),
        Type::Time => (0x12, "Time"),
        Type::SmallInt => (0x13, "Short"),
        Type::TinyInt => (0x14, "Byte"),
        Type::Duration => (0x15, "Duration"),
        Type::List { .. } => (0x20, "List"),
        Type::Map { .. } => (0x21, "Map"),
        Type::Set { .. } => (0x22, "Set"),
        Type::User { .. } => (0x30, "User"),
        Type::Tuple(_) => (0x31, "Tuple"),
    }
}
