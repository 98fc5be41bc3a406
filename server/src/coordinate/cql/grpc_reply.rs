//! The results and errors of statements as protobuf answers.

use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use prost::Message;
use tokio::sync::OwnedSemaphorePermit;
use tonic::Code;
use trefoil_cql::execution::{ColumnSpec, EncodedRows, Rows};
use trefoil_cql::system::{ChangeKind, SchemaChange, SchemaObject};
use trefoil_cql::{Error, ErrorKind, json};
use trefoil_model::value::normalised;
use trefoil_model::{Stamp, Timestamp};
use trefoil_proto::convert::types;
use trefoil_proto::convert::value::{self, Converter, TYPED_PARTS_MAX};
use trefoil_proto::v1::error_detail::Kind as Detail;
use trefoil_proto::v1::pipe_answer::Result as Answer;
use trefoil_proto::v1::{self, Outcome, RowForm, ValueForm, schema_change};

use super::errors::Fault;
use super::reply::StatementResult;
use crate::coordinate::grpc::{self, ANSWER_BYTES_MAX};
use crate::coordinate::traceparent::TraceParent;
use crate::coordinate::traces::Recording;
use crate::memory::Memory;

/// The longest error message. A status holds it three times, encoded, and stock clients accept 8 KiB of headers.
const ERROR_BYTES_MAX: usize = 1_000;

/// A handle that must answer one Execute request.
pub(crate) struct GrpcReply {
    reply: grpc::Reply,
    /// How long the client waits, if it has said so.
    pub(crate) timeout: Option<Duration>,
    pub(crate) form: RowForm,
    pub(crate) packs_rows: bool,
    /// Whether the client knows the columns of the result.
    pub(crate) omits_columns: bool,
    /// Held until the answer.
    pub(crate) permit: Option<OwnedSemaphorePermit>,
    /// The trace that the client has asked for.
    pub(crate) recording: Option<Arc<Recording>>,
    pub(crate) request_id: Bytes,
    pub(crate) traceparent: Option<TraceParent>,
    /// Where typed rows are counted.
    pub(super) memory: Option<Arc<Memory>>,
    /// The highest HLC timestamp and the highest write timestamp so far.
    stamp: i64,
    timestamp_us: Option<i64>,
}

impl GrpcReply {
    pub(crate) fn new(reply: grpc::Reply, timeout: Option<Duration>) -> GrpcReply {
        let form = RowForm::Typed;
        GrpcReply {
            reply,
            timeout,
            form,
            packs_rows: false,
            omits_columns: false,
            permit: None,
            recording: None,
            request_id: Bytes::new(),
            traceparent: None,
            memory: None,
            stamp: 0,
            timestamp_us: None,
        }
    }

    pub(super) fn observe(&mut self, stamp: Stamp, timestamp: Option<Timestamp>) {
        self.stamp = self.stamp.max(stamp.0);
        self.timestamp_us = self.timestamp_us.max(timestamp.map(|timestamp| timestamp.0));
    }

    pub(super) fn send(self, result: StatementResult, warnings: Vec<String>) {
        self.send_with(result, v1::ExecuteResponse { warnings, ..v1::ExecuteResponse::default() });
    }

    pub(super) fn send_encoded_rows(self, rows: EncodedRows, warnings: Vec<String>) {
        if !self.packs_rows {
            return self.send(StatementResult::Rows(rows.into_rows()), warnings);
        }
        let response = v1::ExecuteResponse { warnings, packed_rows: rows.values.into(), ..Default::default() };
        self.send_with(StatementResult::Rows(rows.head), response);
    }

    fn send_with(self, result: StatementResult, mut response: v1::ExecuteResponse) {
        (response.stamp, response.timestamp_us) = (self.stamp, self.timestamp_us.unwrap_or(0));
        match result {
            StatementResult::Void => {}
            StatementResult::Keyspace(keyspace) => response.keyspace = keyspace,
            StatementResult::SchemaChange(change) => response.schema_change = Some(encode_change(change)),
            StatementResult::Rows(rows) => {
                if let Err(error) = self.add_rows(rows, &mut response) {
                    if let Some(recording) = &self.recording {
                        recording.finish(Some(&Error::server(error.message.as_str())));
                    }
                    return self.send_error(error);
                }
            }
        }

        if let Some(recording) = &self.recording {
            recording.finish(None);
            response.trace_id = recording.id.to_string();
        }
        self.reply.send(Answer::Executed(Box::new(response)));
    }

    pub(crate) fn fail(self, fault: Fault) {
        if let Some(recording) = &self.recording {
            recording.finish(Some(&fault.error));
        }

        let error = match fault.reported {
            None => encode_error(fault.error),
            // The table was truncated while a write was forwarded. A retry gets a new plan; the client has no schema.
            Some(error) if matches!(error.kind(), Some(Detail::SchemaMismatch(_))) => v1::Error::new(
                Code::Unavailable,
                "the table changed while the statement ran; retry it",
                error.outcome(),
            ),
            // NOT_FOUND is reserved for prepared IDs.
            Some(error) if error.status_code() == Code::NotFound => {
                v1::Error { code: Code::InvalidArgument as u32, ..*error }
            }
            Some(error) => *error,
        };
        self.send_error(error);
    }

    fn send_error(self, mut error: v1::Error) {
        if let Some(recording) = &self.recording {
            error.message += &format!("; see `trefoil traces {}`", recording.id);
        }
        self.reply.send(Answer::Error(Box::new(error)));
    }

    fn add_rows(&self, rows: Rows, response: &mut v1::ExecuteResponse) -> Result<(), v1::Error> {
        // The size is checked before the conversion too, because typed values take much more memory than raw ones.
        check_size(rows.values.iter().flatten().map(Bytes::len).sum())?;

        if !self.omits_columns {
            response.columns = encode_columns(&rows.columns);
        }
        if !self.packs_rows {
            let converter = Converter::new(ValueForm::Typed);
            let mut bytes = 0;
            for values in rows.iter() {
                let row = encode_row(&rows.columns, values, self.form, &converter).map_err(encode_error)?;
                if converter.is_exceeded() {
                    let text = format!(
                        "the result has more than {TYPED_PARTS_MAX} typed elements and fields; ask for ROW_FORM_RAW, \
                         use shorter pages, or select fewer columns"
                    );
                    return Err(v1::Error::new(Code::OutOfRange, text, Outcome::NotApplied));
                }

                // As JSON, a row can be far larger than its raw values.
                bytes += row.json.len();
                check_size(bytes)?;
                response.rows.push(row);
            }

            if let Some(memory) = &self.memory {
                self.reply.count_typed(memory, converter.typed_bytes());
            }
        } else if !rows.is_empty() {
            response.packed_rows = pack(&rows.values);
        }

        response.paging_state = rows.paging_state.unwrap_or_default();
        check_size(response.encoded_len())
    }
}

fn check_size(bytes: usize) -> Result<(), v1::Error> {
    // A Pipe adds an ID and two lengths.
    let limit = ANSWER_BYTES_MAX - 32;
    if bytes <= limit {
        return Ok(());
    }
    let text =
        format!("the result takes {bytes} bytes, but a message holds {limit}; use paging, or select fewer columns");
    Err(v1::Error::new(Code::OutOfRange, text, Outcome::NotApplied))
}

fn pack(values: &[Option<Bytes>]) -> Bytes {
    let mut out = Vec::with_capacity(values.iter().map(|value| 4 + value.as_ref().map_or(0, Bytes::len)).sum());
    for value in values {
        out.put_i32(value.as_ref().map_or(-1, |bytes| bytes.len() as i32));
        out.put_slice(value.as_deref().unwrap_or_default());
    }
    out.into()
}

fn encode_row(
    columns: &[ColumnSpec],
    values: &[Option<Bytes>],
    form: RowForm,
    typed: &Converter,
) -> Result<v1::ResultRow, Error> {
    let cells = columns.iter().zip(values);
    if form == RowForm::Json {
        let document = json::row(cells.map(|(column, bytes)| (column.name.as_str(), &column.ty, bytes.as_ref())))?;
        return Ok(v1::ResultRow { values: Vec::new(), json: String::from_utf8_lossy(&document).into_owned() });
    }

    let encode = |(column, bytes): (&ColumnSpec, &Option<Bytes>)| {
        let Some(mut bytes) = bytes.clone() else { return value::null() };
        if form == RowForm::Raw {
            return value::raw(bytes);
        }

        // A result writes out the trailing null fields of user-defined values, but only the stored form is decoded.
        if !column.ty.is_scalar() {
            bytes = normalised(&column.ty, bytes.clone()).unwrap_or(bytes);
        }
        typed.value(bytes, &column.ty)
    };
    Ok(v1::ResultRow { values: cells.map(encode).collect(), json: String::new() })
}

/// The description of result columns or bind variables.
pub(crate) fn encode_columns(columns: &[ColumnSpec]) -> Vec<v1::ResultColumn> {
    columns.iter().map(|column| types::result_column(&column.name, &column.ty)).collect()
}

fn encode_change(SchemaChange { kind, keyspace, object }: SchemaChange) -> v1::SchemaChange {
    let kind = match kind {
        ChangeKind::Created => schema_change::Kind::Created,
        ChangeKind::Updated => schema_change::Kind::Updated,
        ChangeKind::Dropped => schema_change::Kind::Dropped,
    };
    let (table, user_type) = match object {
        SchemaObject::Keyspace => (String::new(), String::new()),
        SchemaObject::Table(name) => (name, String::new()),
        SchemaObject::Type(name) => (String::new(), name),
    };
    v1::SchemaChange { kind: kind.into(), keyspace, table, user_type }
}

/// An error of the language or of an administrative statement. The core's errors have a protobuf form of their own.
pub(crate) fn encode_error(Error { kind, mut message }: Error) -> v1::Error {
    if message.len() > ERROR_BYTES_MAX {
        message.replace_range(message.floor_char_boundary(ERROR_BYTES_MAX).., "...");
    }

    let (code, outcome) = match kind {
        ErrorKind::Syntax
        | ErrorKind::Invalid
        | ErrorKind::Config
        | ErrorKind::FunctionFailure { .. }
        | ErrorKind::Protocol => {
            return v1::Error::invalid(v1::InvalidDetail::new(message));
        }
        ErrorKind::AlreadyExists { keyspace, table } => {
            let detail = Detail::Invalid(v1::InvalidDetail::new(&message).table(&keyspace, &table));
            return v1::Error::with(Code::AlreadyExists, message, Outcome::NotApplied, detail);
        }
        ErrorKind::Unprepared { .. } => (Code::NotFound, Outcome::NotApplied),
        ErrorKind::Unauthorized => (Code::PermissionDenied, Outcome::NotApplied),
        ErrorKind::BadCredentials => (Code::Unauthenticated, Outcome::NotApplied),
        ErrorKind::Overloaded => (Code::ResourceExhausted, Outcome::NotApplied),
        ErrorKind::Bootstrapping => (Code::Unavailable, Outcome::NotApplied),
        // The metadata log has no quorum. A statement about a role may have made the first of two changes.
        ErrorKind::Unavailable { .. } => (Code::Unavailable, Outcome::Unknown),
        ErrorKind::ReadTimeout { .. } => (Code::DeadlineExceeded, Outcome::NotApplied),
        ErrorKind::WriteTimeout { .. } | ErrorKind::CasWriteUnknown { .. } => {
            (Code::DeadlineExceeded, Outcome::Unknown)
        }
        ErrorKind::ReadFailure { .. } => (Code::Aborted, Outcome::NotApplied),
        ErrorKind::WriteFailure { .. } | ErrorKind::Truncate => (Code::Aborted, Outcome::Unknown),
        ErrorKind::Server => (Code::Internal, Outcome::Unknown),
    };
    v1::Error::new(code, message, outcome)
}
