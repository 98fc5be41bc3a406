//! The identity of a statement: its table, and its text without values.

use std::ops::Deref;
use std::sync::Arc;

use trefoil_cql::statement::{self, Plan, Statement};
use trefoil_cql::syntax::{BatchKind, NORMALIZED_BYTES_MAX};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{Keyspace, Table, TableId, fingerprint};
use trefoil_proto::v1::pipe_operation::Op as Operation;
use trefoil_proto::v1::read_request::Target;

/// The properties that all executions of a statement have in common.
#[derive(Debug)]
pub(crate) struct Shape {
    /// A hash of the table and the text.
    pub(crate) id: u128,
    /// `keyspace.table`; for a batch, the table of its first statement.
    pub(crate) table: String,
    pub(crate) text: String,
    /// The table that has its rows. Only the shape of a prepared plan has one.
    stored_in: Option<TableId>,
}

/// A CQL statement with its shape. The shape is empty for statements on the schema and roles, which may hold passwords.
pub(crate) struct Shaped {
    statement: Statement,
    pub(crate) shape: Arc<Shape>,
}

/// The calls of the service `Data`. A `Scan` is a Read of token ranges.
#[derive(Debug, Clone, Copy)]
pub(in crate::coordinate) enum Rpc {
    Read,
    Scan,
    Mutate,
    IncrementCounters,
    Batch,
    LoggedBatch,
    ConditionalWrite,
    SerialRead,
}

/// The statement or call that a request in flight executes.
pub(in crate::coordinate) enum Subject {
    /// The request is not resolved, or names no table that exists.
    Unknown,
    Statement(Arc<Shape>),
    /// A BATCH message, with its first statement.
    Batch(BatchKind, Arc<Shape>),
    Rpc(Rpc, Arc<Keyspace>, Arc<Table>),
}

impl Shape {
    /// Creates a shape, truncating both texts to [`NORMALIZED_BYTES_MAX`].
    pub(crate) fn new(table: String, text: String) -> Arc<Shape> {
        Shape::with_table(None, table, text)
    }

    fn with_table(stored_in: Option<TableId>, mut table: String, mut text: String) -> Arc<Shape> {
        for part in [&mut table, &mut text] {
            part.truncate(part.floor_char_boundary(NORMALIZED_BYTES_MAX));
            part.shrink_to(NORMALIZED_BYTES_MAX);
        }
        let id = fingerprint(text.as_bytes()) ^ fingerprint(table.as_bytes()).rotate_left(1);
        Arc::new(Shape { id, table, text, stored_in })
    }
}

impl Shaped {
    /// See [`statement::prepare`].
    pub(crate) fn prepare(state: &ClusterState, keyspace: Option<&str>, text: &str) -> trefoil_cql::Result<Shaped> {
        let mut statement = statement::prepare(state, keyspace, text)?;
        let text = std::mem::take(&mut statement.normalized);
        let target = match &statement.plan {
            Plan::Select(select) => Some((select.stored_table().id, qualified(select.keyspace(), select.table()))),
            plan => plan.modifications().first().map(|it| (it.table().id, qualified(it.keyspace(), it.table()))),
        };
        let (stored_in, table) = target.unzip();
        Ok(Shaped { statement, shape: Shape::with_table(stored_in, table.unwrap_or_default(), text) })
    }
}

impl Deref for Shaped {
    type Target = Statement;

    fn deref(&self) -> &Statement {
        &self.statement
    }
}

impl Rpc {
    /// The call of an operation; `None` for CQL.
    pub(in crate::coordinate) fn of(operation: &Operation) -> Option<Rpc> {
        Some(match operation {
            Operation::Read(read) if matches!(read.target, Some(Target::Scan(_))) => Rpc::Scan,
            Operation::Read(_) => Rpc::Read,
            Operation::Mutate(_) => Rpc::Mutate,
            Operation::Increment(_) => Rpc::IncrementCounters,
            Operation::Batch(_) => Rpc::Batch,
            Operation::LoggedBatch(_) => Rpc::LoggedBatch,
            Operation::ConditionalWrite(_) => Rpc::ConditionalWrite,
            Operation::SerialRead(_) => Rpc::SerialRead,
            Operation::Execute(_) | Operation::Prepare(_) => return None,
        })
    }
}

impl Subject {
    /// A number that identifies the subject's shape, without building the shape.
    pub(super) fn key(&self) -> Option<u128> {
        match self {
            Subject::Unknown => None,
            Subject::Statement(shape) => Some(shape.id),
            Subject::Batch(kind, first) => Some(first.id.wrapping_add(1 + *kind as u128)),
            Subject::Rpc(rpc, _, table) => Some(table.id.0.as_u128() ^ ((*rpc as u128) << 120)),
        }
    }

    /// The table in whose statistics it counts. A `Batch` call has none, because each of its parts counts.
    pub(in crate::coordinate) fn table(&self) -> Option<TableId> {
        match self {
            Subject::Unknown | Subject::Rpc(Rpc::Batch, ..) => None,
            Subject::Statement(shape) | Subject::Batch(_, shape) => shape.stored_in,
            Subject::Rpc(_, _, table) => Some(table.id),
        }
    }

    /// Its shape, which is empty if it is unknown.
    pub(in crate::coordinate) fn shape(&self) -> Arc<Shape> {
        match self {
            Subject::Unknown => Shape::new(String::new(), String::new()),
            Subject::Statement(shape) => shape.clone(),
            Subject::Batch(kind, first) => {
                let kind = match kind {
                    BatchKind::Logged => "",
                    BatchKind::Unlogged => "UNLOGGED ",
                    BatchKind::Counter => "COUNTER ",
                };
                Shape::new(first.table.clone(), format!("BEGIN {kind}BATCH {} ...", first.text))
            }
            Subject::Rpc(rpc, keyspace, table) => {
                let table = qualified(&keyspace.name, table);
                let text = format!("{rpc:?} {table}");
                Shape::new(table, text)
            }
        }
    }
}

fn qualified(keyspace: &str, table: &Table) -> String {
    [keyspace, ".", table.name.as_str()].concat()
}
