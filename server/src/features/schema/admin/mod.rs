//! Schema operations. A change is committed to the metadata log and acknowledged once the live nodes have applied it.
//!
//! `script` applies many statements. `creator` grants a role rights on what it creates, and `removals` checks
//! statements that remove data.

pub(crate) mod creator;
pub(crate) mod removals;
pub(crate) mod script;

use std::sync::Arc;
use std::time::Duration;

use tonic::Code;
use trefoil_meta::cql::Statement;
use trefoil_meta::metadata::{Applied, ClusterState, Entry, Reason, RecordedEntry, Refusal};
use trefoil_model::cold::{ColdSort, CollectMap};
use trefoil_model::inert::ASKED_REPLICATION;
use trefoil_model::{DdlStatement, Stamp, TableId};
use trefoil_proto::convert::options::inert;
use trefoil_proto::convert::schema as convert;
use trefoil_proto::convert::types::user_type;
use trefoil_proto::v1;
use uuid::Uuid;

use crate::admin::access;
use crate::admin::commit::applied_everywhere;
use crate::auth::Call;
use crate::clock;
use crate::cluster::Cluster;
use crate::features::ring::admin::RingAdmin;
use crate::metadata_log::ProposeError;
use crate::peers::epoch_to_proto;

use creator::with_creator;
use removals::Removals;

/// How often a waiting node checks whether it has applied an entry itself. It is notified of the progress of other
/// nodes.
pub(crate) const APPLY_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How long the metadata log may take to commit an entry.
pub(crate) const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the live nodes may take to apply the entry.
pub(crate) const APPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// Describes and changes the schema.
pub(crate) struct SchemaAdmin {
    cluster: Arc<Cluster>,
    ring: Arc<RingAdmin>,
}

impl SchemaAdmin {
    pub(crate) fn new(cluster: Arc<Cluster>, ring: Arc<RingAdmin>) -> SchemaAdmin {
        SchemaAdmin { cluster, ring }
    }

    /// Applies a schema change. `timeout` bounds the wait for the metadata log.
    pub(crate) async fn apply_schema(
        &self,
        call: &Call,
        statement: DdlStatement,
        timeout: Option<Duration>,
    ) -> Result<v1::ApplyResponse, v1::Error> {
        let timeout = timeout.unwrap_or(PROPOSE_TIMEOUT).min(PROPOSE_TIMEOUT);
        let names = names(&statement);
        let object = access::object(&names.0, &names.1);
        call.about(format_args!("{} {object}", action(&statement)));
        access::check_ddl(call, &statement, object)?;

        let allowed = self.cluster.shared.guardrails().check_schema(&statement, &self.cluster.state());
        allowed.map_err(v1::Error::invalid)?;
        let removals = Removals::checked(&self.cluster, &[&Statement::Plain(statement.clone())], timeout).await?;

        let change = with_creator(call.creator(), entry(statement));
        // A proposed entry may commit even if the caller disconnects. The proposal is awaited anyway.
        let proposed = self.cluster.log.propose(dated(change), timeout).await;
        let proposed = proposed.map_err(|error| failure(error, names, &self.cluster.log.state()))?;

        removals.confirm(proposed.epoch).await?;
        let behind = applied_everywhere(&self.cluster, proposed.epoch, APPLY_TIMEOUT).await;
        Ok(v1::ApplyResponse {
            applied: proposed.applied == Applied::Changed,
            epoch: Some(epoch_to_proto(proposed.epoch)),
            nodes_behind: behind.into_iter().map(|node| node.0).collect(),
        })
    }

    /// Describes the keyspaces, tables and types that the request names, or all that the caller may see.
    pub(crate) fn describe_schema(
        &self,
        call: &Call,
        request: &v1::DescribeRequest,
    ) -> Result<v1::DescribeResponse, v1::Error> {
        if !request.keyspace.is_empty() {
            call.require_sight(access::object(&request.keyspace, &request.table))?;
        }
        let state = self.cluster.state();
        let mut schema = describe(&state, request)?;
        access::hide_schema(call, &state, &mut schema);
        Ok(schema)
    }
}

/// Adds the current time to an entry that removes data or drops columns.
fn dated(entry: Entry) -> Entry {
    let now_us = clock::wall_us();
    RecordedEntry::of_statement(entry.with_drop_time(now_us), Stamp(now_us))
}

/// The metadata entry for a statement. The ID of a new or truncated table is generated here, once for all nodes.
pub(crate) fn entry(statement: DdlStatement) -> Entry {
    trefoil_cluster::ddl::entry(statement, TableId(Uuid::new_v4()))
}

/// The keyspace and the table, if there is one, that a statement is about.
fn names(statement: &DdlStatement) -> (String, String) {
    match statement {
        DdlStatement::CreateKeyspace(create) => (create.name.clone(), String::new()),
        DdlStatement::DropKeyspace(drop) => (drop.name.clone(), String::new()),
        DdlStatement::CreateTable(create) => (create.keyspace.clone(), create.name.clone()),
        DdlStatement::DropTable(drop) => (drop.keyspace.clone(), drop.name.clone()),
        DdlStatement::AlterTable(alter) => (alter.keyspace.clone(), alter.name.clone()),
        DdlStatement::TruncateTable(truncate) => (truncate.keyspace.clone(), truncate.name.clone()),
        DdlStatement::CreateType(create) => (create.definition.keyspace.clone(), String::new()),
        DdlStatement::AlterType(alter) => (alter.keyspace.clone(), String::new()),
        DdlStatement::DropType(drop) => (drop.keyspace.clone(), String::new()),
    }
}

/// The action of a statement on the object that [`names`] returns, for the audit log.
fn action(statement: &DdlStatement) -> &'static str {
    match statement {
        DdlStatement::CreateKeyspace(_) | DdlStatement::CreateTable(_) => "create",
        DdlStatement::DropKeyspace(_) | DdlStatement::DropTable(_) => "drop",
        DdlStatement::AlterTable(_) => "alter",
        DdlStatement::TruncateTable(_) => "truncate",
        DdlStatement::CreateType(_) => "create a type in",
        DdlStatement::AlterType(_) => "alter a type in",
        DdlStatement::DropType(_) => "drop a type in",
    }
}

/// The error for a failed proposal that does not concern a single table.
pub(crate) fn refused(error: ProposeError, state: &ClusterState) -> v1::Error {
    failure(error, (String::new(), String::new()), state)
}

pub(crate) fn failure(error: ProposeError, (keyspace, table): (String, String), state: &ClusterState) -> v1::Error {
    let text = error.to_string();
    match error {
        ProposeError::Refused(Refusal { reason: Reason::OtherVersion, .. }) => {
            let known = state.schema().table_named(&keyspace, &table);
            let detail = v1::SchemaMismatchDetail {
                table_id: known.map(|table| convert::table_id(table.id)).unwrap_or_default(),
                version: known.map_or(0, |table| table.version),
                epoch: Some(epoch_to_proto(state.epoch())),
            };
            v1::Error { message: text, ..v1::Error::schema_mismatch(detail) }
        }
        ProposeError::Refused(Refusal { reason, .. }) => {
            let invalid = v1::InvalidDetail { reason: text.clone(), keyspace, table, ..v1::InvalidDetail::default() };
            let kind = v1::error_detail::Kind::Invalid(invalid);
            v1::Error::with(refusal_code(reason), text, v1::Outcome::NotApplied, kind)
        }
        ProposeError::TooLarge { .. } => v1::Error::invalid(v1::InvalidDetail::new(text)),
        ProposeError::Unavailable { .. } => v1::Error::new(Code::Unavailable, text, v1::Outcome::NotApplied),
        ProposeError::Unknown { .. } => v1::Error::new(Code::DeadlineExceeded, text, v1::Outcome::Unknown),
    }
}

fn refusal_code(reason: Reason) -> Code {
    match reason {
        Reason::Exists => Code::AlreadyExists,
        Reason::UnknownKeyspace
        | Reason::UnknownTable
        | Reason::UnknownColumn
        | Reason::UnknownType
        | Reason::UnknownRole
        | Reason::UnknownIndex
        | Reason::UnknownNode => Code::NotFound,
        Reason::UnknownRegion
        | Reason::BadCopies
        | Reason::BadName
        | Reason::BadKey
        | Reason::KeyType
        | Reason::DuplicateColumn
        | Reason::BadOption
        | Reason::BadType
        | Reason::BadMembers => Code::InvalidArgument,
        Reason::TooMany | Reason::OtherVersion | Reason::InUse | Reason::Level => Code::FailedPrecondition,
    }
}

/// The part of the schema that was asked for.
pub(crate) fn describe(state: &ClusterState, request: &v1::DescribeRequest) -> Result<v1::DescribeResponse, v1::Error> {
    let v1::DescribeRequest { keyspace: only, table: only_table } = request;
    if only.is_empty() && !only_table.is_empty() {
        return Err(v1::Error::invalid(v1::InvalidDetail::new("a table name needs a keyspace")));
    }
    let not_found = |what: &str| v1::Error::not_found(v1::InvalidDetail::new(what).table(only, only_table));
    if !only.is_empty() && state.schema().keyspace_named(only).is_none() {
        return Err(not_found("there is no such keyspace"));
    }
    if !only_table.is_empty() && state.schema().table_named(only, only_table).is_none() {
        return Err(not_found("there is no such table"));
    }

    let mut keyspaces: Vec<_> =
        state.schema().keyspaces().filter(|keyspace| only.is_empty() || keyspace.name == *only).collect();
    keyspaces.cold_sort_by(|one, other| one.name.cmp(&other.name));
    let tables = keyspaces.iter().flat_map(|keyspace| {
        let tables =
            state.schema().tables_in(keyspace).filter(|table| only_table.is_empty() || table.name == *only_table);
        tables.map(|table| convert::table(&keyspace.name, table))
    });
    let is_asked_for = |keyspace: &str| keyspaces.iter().any(|asked| asked.name == keyspace);
    let types = state.schema().types().filter(|definition| is_asked_for(&definition.keyspace));
    let types = types.map(|definition| user_type(definition));
    let options = keyspaces.iter().filter_map(|keyspace| {
        let mut options = inert(state.schema().keyspace_options(keyspace.id)?);
        if state.unmet_factors(keyspace).is_empty() {
            options.remove(ASKED_REPLICATION);
        }
        Some((keyspace.name.clone(), v1::KeyspaceOptions { inert: options }))
    });

    Ok(v1::DescribeResponse {
        keyspace_options: options.collect_map(),
        tables: tables.collect(),
        keyspaces: keyspaces.iter().map(|keyspace| convert::keyspace(keyspace)).collect(),
        epoch: Some(epoch_to_proto(state.epoch())),
        types: types.collect(),
    })
}
