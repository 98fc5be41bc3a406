//! Where the result of a statement goes: to a connection of the native port, or to a gRPC client.

use std::sync::Arc;
use std::time::Duration;

use trefoil_cluster::requests::trace::{Trace, steps};
use trefoil_cql::execution::{EncodedRows, Rows};
use trefoil_cql::native::Response;
use trefoil_cql::system::SchemaChange;
use trefoil_model::{Stamp, Timestamp};
use trefoil_proto::v1::RowForm;

use super::errors::Fault;
use super::grpc_reply::GrpcReply;
use super::outbox::NativeReply;
use crate::coordinate::slow_log::Identity;
use crate::coordinate::traces::Recording;
use crate::memory::Memory;

/// The reads and writes of one statement add at most this many warnings.
const WARNINGS_MAX: usize = 16;

/// The result of a statement that has succeeded.
#[derive(Debug)]
pub(crate) enum StatementResult {
    Void,
    Rows(Rows),
    /// The keyspace of a USE.
    Keyspace(String),
    SchemaChange(SchemaChange),
}

/// A handle that must answer one statement.
pub(crate) struct Reply {
    destination: Destination,
    /// The warnings to send with the result.
    pub(crate) warnings: Vec<String>,
}

enum Destination {
    Native(NativeReply),
    /// Boxed, so that the handle of a write stays small.
    Grpc(Box<GrpcReply>),
}

impl Reply {
    pub(crate) fn native(reply: NativeReply, warnings: Vec<String>) -> Reply {
        Reply { destination: Destination::Native(reply), warnings }
    }

    pub(crate) fn grpc(reply: GrpcReply, warnings: Vec<String>) -> Reply {
        Reply { destination: Destination::Grpc(Box::new(reply)), warnings }
    }

    /// The statement's trace, if the client has asked for one.
    pub(super) fn recording(&self) -> Option<&Recording> {
        match &self.destination {
            Destination::Native(reply) => reply.recording.as_deref(),
            Destination::Grpc(reply) => reply.recording.as_deref(),
        }
    }

    /// The statement's trace, in the form that the core needs.
    pub(super) fn trace(&self) -> Option<Trace> {
        self.recording().map(|recording| recording.trace.clone())
    }

    /// The client's identifiers of the statement. The native protocol has none.
    pub(super) fn identity(&self) -> Identity<'_> {
        match &self.destination {
            Destination::Native(_) => Identity::default(),
            Destination::Grpc(reply) => Identity { request_id: &reply.request_id, traceparent: reply.traceparent },
        }
    }

    /// Whether rows are sent as JSON objects.
    pub(super) fn is_json(&self) -> bool {
        matches!(&self.destination, Destination::Grpc(reply) if reply.form == RowForm::Json)
    }

    /// Names the budget in which typed rows are counted.
    pub(super) fn count_typed_in(&mut self, memory: &Arc<Memory>) {
        if let Destination::Grpc(reply) = &mut self.destination
            && reply.form == RowForm::Typed
            && !reply.packs_rows
        {
            reply.memory = Some(memory.clone());
        }
    }

    /// Answers with a result and the warnings.
    pub(crate) fn send(self, mut result: StatementResult) {
        if let (Some(recording), StatementResult::Rows(rows)) = (self.recording(), &result) {
            recording.add(|| format!("Returning {}", steps::count(rows.len() as u64, "row")));
        }

        let Reply { destination, mut warnings } = self;
        if let StatementResult::Rows(rows) = &mut result {
            warnings.append(&mut rows.warnings);
        }

        match destination {
            Destination::Grpc(reply) => reply.send(result, warnings),
            Destination::Native(reply) => {
                let response = match &result {
                    StatementResult::Void => Response::Void,
                    StatementResult::Rows(rows) => Response::Rows(rows, reply.metadata),
                    StatementResult::Keyspace(keyspace) => Response::SetKeyspace(keyspace),
                    StatementResult::SchemaChange(change) => Response::SchemaChange(change),
                };
                reply.send(response, &warnings);
            }
        }
    }

    /// Whether [`Reply::send_encoded_rows`] may be called, which requires that the statement is not traced.
    pub(super) fn takes_encoded_rows(&self) -> bool {
        self.recording().is_none()
    }

    /// Answers with rows and the warnings.
    pub(super) fn send_encoded_rows(self, mut rows: EncodedRows) {
        let Reply { destination, mut warnings } = self;
        warnings.append(&mut rows.head.warnings);
        match destination {
            Destination::Native(reply) => reply.send_encoded_rows(&rows, &warnings),
            Destination::Grpc(reply) => reply.send_encoded_rows(rows, warnings),
        }
    }

    /// Answers with an error.
    pub(crate) fn fail(self, fault: Fault) {
        match self.destination {
            Destination::Native(reply) => reply.send(Response::Error(&fault.error), &self.warnings),
            Destination::Grpc(reply) => reply.fail(fault),
        }
    }

    /// Adds warnings, unless it has them already.
    pub(super) fn warn(&mut self, warnings: Vec<String>) {
        for warning in warnings {
            if self.warnings.len() < WARNINGS_MAX && !self.warnings.contains(&warning) {
                self.warnings.push(warning);
            }
        }
    }

    /// Notes the HLC timestamp of a read or a write, and the default timestamp of a write. Only gRPC reports them.
    pub(super) fn observe(&mut self, stamp: Stamp, timestamp: Option<Timestamp>) {
        if let Destination::Grpc(reply) = &mut self.destination {
            reply.observe(stamp, timestamp);
        }
    }

    /// How long the client waits for the answer, if it has said so.
    pub(super) fn timeout(&self) -> Option<Duration> {
        match &self.destination {
            Destination::Native(_) => None,
            Destination::Grpc(reply) => reply.timeout,
        }
    }
}
