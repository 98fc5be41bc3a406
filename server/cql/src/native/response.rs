//! The messages of the server.

use std::net::IpAddr;

use bytes::{BufMut, Bytes, BytesMut};

use super::compression::Compression;
use super::envelope::{ProtocolVersion, RESPONSE, flag, put_response};
use super::event::{Event, put_schema_change};
use super::metadata::{self, Metadata};
use super::notation::{put_address, put_bytes, put_short_bytes, put_string, put_strings};
use crate::error::{Error, ErrorKind, Replies, WriteType};
use crate::execution::{ColumnSpec, EncodedRows, Rows};
use crate::system::{CQL_VERSION, SchemaChange};

const PROTOCOL_VERSIONS: [&str; 3] = ["3/v3", "4/v4", "5/v5"];

/// Drivers choose SASL PLAIN by this name.
const AUTHENTICATOR: &str = "org.apache.cassandra.auth.PasswordAuthenticator";

const ERROR: u8 = 0x00;
const RESULT: u8 = 0x08;

/// A response, or an event.
#[derive(Debug, Clone, Copy)]
pub enum Response<'a> {
    /// The request failed.
    Error(&'a Error),
    /// The connection has started, or has registered for events.
    Ready,
    /// The client must log in.
    Authenticate,
    /// The client has logged in.
    AuthSuccess,
    /// The options of STARTUP.
    Supported,
    /// The statement has no result.
    Void,
    /// A page of rows.
    Rows(&'a Rows, Metadata),
    /// The connection now uses this keyspace.
    SetKeyspace(&'a str),
    /// The statement is prepared.
    Prepared(Prepared<'a>),
    /// The statement has changed the schema.
    SchemaChange(&'a SchemaChange),
    /// An event; its stream is -1.
    Event(&'a Event),
}

/// The description of a prepared statement.
#[derive(Debug, Clone, Copy)]
pub struct Prepared<'a> {
    /// The ID for EXECUTE.
    pub id: [u8; 16],
    /// The [`super::metadata_id`] of `columns`.
    pub metadata_id: [u8; 16],
    /// The bind variables.
    pub variables: &'a [ColumnSpec],
    /// The index of the variable of each partition key column; empty unless all have one.
    pub partition_key: &'a [u16],
    /// The columns of the result; empty if it has no rows, or if they are not known yet.
    pub columns: &'a [ColumnSpec],
}

impl Response<'_> {
    /// Appends the message as an uncompressed envelope. Version 3 cannot carry the warnings.
    pub fn encode(self, version: ProtocolVersion, stream: i16, warnings: &[String], out: &mut BytesMut) {
        put_message(out, version, stream, self.opcode(), warnings, |out| self.put(out, version));
    }

    fn opcode(self) -> u8 {
        match self {
            Response::Error(_) => ERROR,
            Response::Ready => 0x02,
            Response::Authenticate => 0x03,
            Response::Supported => 0x06,
            Response::Void
            | Response::Rows(..)
            | Response::SetKeyspace(_)
            | Response::Prepared(_)
            | Response::SchemaChange(_) => RESULT,
            Response::Event(_) => 0x0C,
            Response::AuthSuccess => 0x10,
        }
    }

    fn put(self, out: &mut BytesMut, version: ProtocolVersion) {
        match self {
            Response::Error(error) => put_error(out, error, version),
            Response::Ready => {}
            Response::Authenticate => put_string(out, AUTHENTICATOR),
            Response::AuthSuccess => put_bytes(out, None),
            Response::Supported => put_supported(out),
            Response::Event(event) => event.put(out),
            Response::Void => out.put_u32(1),
            Response::Rows(rows, metadata) => {
                put_rows_head(out, rows, rows.len() as u32, metadata, version);
                out.reserve(rows.values.iter().map(|value| 4 + value.as_ref().map_or(0, Bytes::len)).sum());
                for value in &rows.values {
                    put_bytes(out, value.as_deref());
                }
            }
            Response::SetKeyspace(keyspace) => {
                out.put_u32(3);
                put_string(out, keyspace);
            }
            Response::Prepared(prepared) => {
                out.put_u32(4);
                prepared.put(out, version);
            }
            Response::SchemaChange(change) => {
                out.put_u32(5);
                put_schema_change(out, change);
            }
        }
    }
}

impl EncodedRows {
    /// Appends the same message as [`Response::Rows`] would for these rows.
    pub fn encode(
        &self,
        metadata: Metadata,
        version: ProtocolVersion,
        stream: i16,
        warnings: &[String],
        out: &mut BytesMut,
    ) {
        put_message(out, version, stream, RESULT, warnings, |out| {
            put_rows_head(out, &self.head, self.count, metadata, version);
            out.extend_from_slice(&self.values);
        });
    }
}

fn put_message(
    out: &mut BytesMut,
    version: ProtocolVersion,
    stream: i16,
    opcode: u8,
    warnings: &[String],
    put_body: impl FnOnce(&mut BytesMut),
) {
    let warnings = if version == ProtocolVersion::V3 { &warnings[..0] } else { warnings };
    let flags = if warnings.is_empty() { 0 } else { flag::WARNINGS };
    put_response(out, version as u8, flags, stream, opcode, |out| {
        if !warnings.is_empty() {
            put_strings(out, warnings);
        }
        put_body(out);
    });
}

/// Everything that precedes the values of `count` rows.
fn put_rows_head(out: &mut BytesMut, rows: &Rows, count: u32, metadata: Metadata, version: ProtocolVersion) {
    out.put_u32(2);
    metadata::put_result(out, &rows.columns, metadata, rows.paging_state.as_deref(), version);
    out.put_u32(count);
}

impl Prepared<'_> {
    fn put(self, out: &mut BytesMut, version: ProtocolVersion) {
        put_short_bytes(out, &self.id);
        if version >= ProtocolVersion::V5 {
            put_short_bytes(out, &self.metadata_id);
        }
        metadata::put_variables(out, self.variables, self.partition_key, version);
        let metadata = if self.columns.is_empty() { Metadata::Skipped } else { Metadata::Full };
        metadata::put_result(out, self.columns, metadata, None, version);
    }
}

fn put_supported(out: &mut BytesMut) {
    let options: [(&str, &[&str]); 3] = [
        ("CQL_VERSION", &[CQL_VERSION]),
        ("COMPRESSION", &Compression::ALL.map(Compression::name)),
        ("PROTOCOL_VERSIONS", &PROTOCOL_VERSIONS),
    ];
    out.put_u16(options.len() as u16);
    for (key, values) in options {
        put_string(out, key);
        put_strings(out, values);
    }
}

/// The error that Cassandra sends instead of one that `version` has no code for.
fn substitute(kind: &ErrorKind, version: ProtocolVersion) -> Option<ErrorKind> {
    match (kind, version) {
        (&ErrorKind::CasWriteUnknown { replies }, ProtocolVersion::V3 | ProtocolVersion::V4) => {
            Some(ErrorKind::WriteTimeout { replies, write_type: WriteType::Cas })
        }
        (&ErrorKind::WriteFailure { replies, write_type, .. }, ProtocolVersion::V3) => {
            Some(ErrorKind::WriteTimeout { replies, write_type })
        }
        (&ErrorKind::ReadFailure { replies, data_present, .. }, ProtocolVersion::V3) => {
            Some(ErrorKind::ReadTimeout { replies, data_present })
        }
        (ErrorKind::FunctionFailure { .. }, ProtocolVersion::V3) => Some(ErrorKind::Invalid),
        _ => None,
    }
}

fn put_error(out: &mut BytesMut, error: &Error, version: ProtocolVersion) {
    if let Some(kind) = substitute(&error.kind, version) {
        return put_error(out, &Error { kind, message: error.message.clone() }, version);
    }

    out.put_u32(error.code());
    put_string(out, &error.message);
    match &error.kind {
        ErrorKind::Unavailable { consistency, required, alive } => {
            out.put_u16(*consistency);
            out.put_u32(*required);
            out.put_u32(*alive);
        }
        ErrorKind::WriteTimeout { replies, write_type } => {
            put_replies(out, *replies);
            put_string(out, write_type.name());
            if *write_type == WriteType::Cas && version >= ProtocolVersion::V5 {
                // The number of contentions, which is not counted.
                out.put_u16(0);
            }
        }
        ErrorKind::CasWriteUnknown { replies } => put_replies(out, *replies),
        ErrorKind::ReadTimeout { replies, data_present } => {
            put_replies(out, *replies);
            out.put_u8((*data_present).into());
        }
        ErrorKind::ReadFailure { replies, failures, data_present } => {
            put_replies(out, *replies);
            put_failures(out, failures, version);
            out.put_u8((*data_present).into());
        }
        ErrorKind::WriteFailure { replies, failures, write_type } => {
            put_replies(out, *replies);
            put_failures(out, failures, version);
            put_string(out, write_type.name());
        }
        ErrorKind::FunctionFailure { keyspace, function, arguments } => {
            put_string(out, keyspace);
            put_string(out, function);
            put_strings(out, arguments);
        }
        ErrorKind::AlreadyExists { keyspace, table } => {
            put_string(out, keyspace);
            put_string(out, table);
        }
        ErrorKind::Unprepared { id } => put_short_bytes(out, id),
        ErrorKind::Server
        | ErrorKind::Protocol
        | ErrorKind::BadCredentials
        | ErrorKind::Overloaded
        | ErrorKind::Bootstrapping
        | ErrorKind::Truncate
        | ErrorKind::Syntax
        | ErrorKind::Unauthorized
        | ErrorKind::Invalid
        | ErrorKind::Config => {}
    }
}

fn put_replies(out: &mut BytesMut, replies: Replies) {
    out.put_u16(replies.consistency);
    out.put_u32(replies.received);
    out.put_u32(replies.required);
}

fn put_failures(out: &mut BytesMut, failures: &[(IpAddr, u16)], version: ProtocolVersion) {
    out.put_u32(failures.len() as u32);
    if version >= ProtocolVersion::V5 {
        for (address, reason) in failures {
            put_address(out, *address);
            out.put_u16(*reason);
        }
    }
}

/// The refusal of another protocol version, in the newest version that its sender can read.
pub(super) fn unsupported_version(number: u8, stream: i16) -> Bytes {
    // Drivers match the first words, and then try a lower version.
    let error = Error::protocol(format!(
        "Invalid or unsupported protocol version ({number}); supported versions are ({})",
        PROTOCOL_VERSIONS.join(", ")
    ));

    let version = number.min(ProtocolVersion::V5 as u8);
    let mut out = BytesMut::new();
    put_response(&mut out, version, 0, stream, ERROR, |out| put_error(out, &error, ProtocolVersion::V4));
    if version > 2 {
        return out.freeze();
    }
    // Versions 1 and 2 have a stream ID of one byte.
    [&[RESPONSE | version, 0, stream.to_be_bytes()[0]][..], &out[4..]].concat().into()
}
