//! The CQL statements that are not about rows, and the system tables, for every front end that speaks CQL.
//!
//! Each statement is a call of its own: its rights are checked, and it is audited, like the gRPC call that does the
//! same.
//!
//! `schema` and `roles` run statements. `system` answers queries, with `trace_tables` and `view_builds`.

mod roles;
mod schema;
mod system;
mod trace_tables;
pub(crate) mod view_builds;

use std::sync::Arc;

use tonic::Code;
use trefoil_cql::{Error, ErrorKind, Replies, Result, WriteType, statement};
use trefoil_proto::v1;

use crate::auth::{Call, Denial};
use crate::cluster::Cluster;
use crate::coordinate::cql::StatementResult;
use crate::features::schema::admin::SchemaAdmin;
use crate::features::security::admin::roles::RoleAdmin;
use crate::metrics::outcome_name;
use crate::runtime::erased::spawn_blocking;

pub(crate) use system::SystemTables;

/// The CQL protocol's code for QUORUM, the consistency level at which the metadata log commits.
const QUORUM: u16 = 4;

/// The answer to a statement.
#[derive(Debug)]
pub(crate) struct Executed {
    pub(crate) result: StatementResult,
    pub(crate) warnings: Vec<String>,
}

impl From<StatementResult> for Executed {
    fn from(result: StatementResult) -> Executed {
        Executed { result, warnings: Vec::new() }
    }
}

/// Runs the CQL statements about the schema and roles.
pub(crate) struct StatementAdmin {
    cluster: Arc<Cluster>,
    schema: Arc<SchemaAdmin>,
    roles: Arc<RoleAdmin>,
    system_tables: Arc<SystemTables>,
}

impl StatementAdmin {
    pub(super) fn new(
        cluster: Arc<Cluster>,
        schema: Arc<SchemaAdmin>,
        roles: Arc<RoleAdmin>,
        system_tables: Arc<SystemTables>,
    ) -> StatementAdmin {
        StatementAdmin { cluster, schema, roles, system_tables }
    }

    /// Runs DDL, TRUNCATE, DESCRIBE or a statement about roles for the caller of `session`, with `keyspace` in use.
    /// A change is acknowledged once the live nodes have applied it.
    pub(crate) async fn execute_statement(
        &self,
        session: &Call,
        keyspace: Option<&str>,
        statement: &statement::Admin,
    ) -> Result<Executed> {
        match statement {
            statement::Admin::Schema(text) => {
                let call = session.begin("Cql/Schema");
                audited(&call, self.change_schema(&call, keyspace, text)).await
            }
            statement::Admin::Role(statement) => {
                let call = session.begin(roles::operation(statement));
                audited(&call, self.run_role_statement(&call, keyspace, statement)).await
            }
            statement::Admin::Describe(statement) => {
                let rows =
                    self.system_tables.describe_statement(session.begin("Cql/Describe"), keyspace, statement).await?;
                Ok(StatementResult::Rows(rows).into())
            }
        }
    }
}

/// Cassandra's error for a failed administrative call.
fn cql_error(cluster: &Cluster, error: v1::Error) -> Error {
    let state = cluster.log.state();
    let alive = cluster.shared.peers.alive();
    let voters = state.voters();
    let required = voters.len() as u32 / 2 + 1;

    let kind = match error.status_code() {
        Code::InvalidArgument | Code::NotFound | Code::AlreadyExists | Code::FailedPrecondition => ErrorKind::Invalid,
        Code::PermissionDenied | Code::Unauthenticated => ErrorKind::Unauthorized,
        Code::ResourceExhausted => ErrorKind::Overloaded,
        Code::Unavailable => {
            let alive = voters.iter().filter(|voter| alive.contains(voter)).count() as u32;
            ErrorKind::Unavailable { consistency: QUORUM, required, alive: alive.min(required - 1) }
        }
        Code::DeadlineExceeded => {
            let replies = Replies { consistency: QUORUM, received: 0, required };
            ErrorKind::WriteTimeout { replies, write_type: WriteType::Simple }
        }
        _ => ErrorKind::Server,
    };
    Error::new(kind, error.message)
}

fn denied(cluster: &Cluster, denial: Denial) -> Error {
    cql_error(cluster, denial.into())
}

/// Runs a statement and records its outcome in the audit log, under the names of gRPC's codes.
async fn audited(call: &Call, statement: impl Future<Output = Result<Executed>>) -> Result<Executed> {
    let record = call.record(None);
    let result = statement.await;
    record.finish(outcome_name(match result.as_ref().map_err(|error| &error.kind) {
        Ok(_) => Code::Ok,
        Err(ErrorKind::Syntax | ErrorKind::Invalid | ErrorKind::Config) => Code::InvalidArgument,
        Err(ErrorKind::AlreadyExists { .. }) => Code::AlreadyExists,
        Err(ErrorKind::Unauthorized) => Code::PermissionDenied,
        Err(ErrorKind::Overloaded) => Code::ResourceExhausted,
        Err(ErrorKind::Unavailable { .. }) => Code::Unavailable,
        Err(ErrorKind::WriteTimeout { .. }) => Code::DeadlineExceeded,
        Err(_) => Code::Internal,
    }));
    result
}

/// Runs work that grows with the schema or the ring, which must not hold up a request thread.
async fn off_lane<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    spawn_blocking(work).await.map_err(|error| Error::server(error.to_string()))?
}
