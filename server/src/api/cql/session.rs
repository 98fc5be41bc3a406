//! The requests of a connection that has started: resolves their statements, checks the rights, and hands them on.

use std::collections::HashMap;
use std::sync::Arc;

use tokio::task::{JoinSet, spawn_blocking, yield_now};
use trefoil::coordinator::Consistency;
use trefoil::metadata::ClusterState;
use trefoil_cql::execution::{BoundValue, Options};
use trefoil_cql::native::{Batch, BatchQuery, Envelope, EventKind, Parameters, Request, Response, consistency};
use trefoil_cql::statement::{self, Plan, Statement};
use trefoil_cql::{Error, Result};

use super::prepared::Prepared;
use super::{CqlService, rights};
use crate::admin::Admin;
use crate::admin::statements::{Executed, StatementResult};
use crate::auth::Call;
use crate::coordinate::cql::{Incoming, Outbox, Reply, Work};
use crate::coordinate::{Lane, Shared};

/// A longer text is parsed on another thread. The lane also gets a turn each time that shorter ones add up to this.
const PARSED_ON_LANE_BYTES: usize = 64 << 10;

/// The state of a connection.
pub(super) struct Session {
    service: Arc<CqlService>,
    lane: Arc<Lane>,
    call: Arc<Call>,
    outbox: Arc<Outbox>,
    /// Set by USE.
    keyspace: Option<Arc<str>>,
    /// Statements that wait for [`Session::start_group`].
    group: Vec<Incoming>,
    /// The text that has been parsed since the last yield, in bytes.
    parsed_bytes: usize,
    /// The events that the client has registered for, and the task that sends them.
    registered: (Vec<EventKind>, JoinSet<()>),
}

/// What a valid request leads to.
enum Resolved {
    Respond(Response<'static>),
    Prepared(Arc<Prepared>),
    Use(Arc<str>),
    /// A statement on stored tables, with the client's number for its consistency level.
    Data(Work, Options, u16),
    /// A statement for [`Admin`], with the keyspace in use.
    Admin(Arc<Statement>, Options, Option<String>),
}

impl Session {
    pub(super) fn new(service: Arc<CqlService>, lane: Arc<Lane>, call: Arc<Call>, outbox: Arc<Outbox>) -> Session {
        let registered = (Vec::new(), JoinSet::new());
        Session { service, lane, call, outbox, keyspace: None, group: Vec::new(), parsed_bytes: 0, registered }
    }

    /// Answers a request, starts a task that will, or adds it to the group. Waits only for the parsing of long texts.
    pub(super) async fn handle(&mut self, envelope: &Envelope) {
        let mut reply = self.outbox.open(envelope.stream);
        if envelope.is_traced() {
            reply.warnings.push("tracing is not supported, so the request ran without it".to_owned());
        }
        match self.resolve(envelope, &mut reply).await {
            Err(error) => reply.send(Response::Error(&error)),
            Ok(Resolved::Respond(response)) => reply.send(response),
            Ok(Resolved::Prepared(prepared)) => reply.send(prepared.response()),
            Ok(Resolved::Use(keyspace)) => reply.send(Response::SetKeyspace(self.keyspace.insert(keyspace))),
            Ok(Resolved::Data(work, options, consistency)) => {
                self.group.push(Incoming { work, options, consistency, bytes: envelope.body.len(), reply });
            }
            // The task outlives the connection, so that a change of the schema is never left half done.
            Ok(Resolved::Admin(statement, options, keyspace)) => {
                let (admin, call) = (self.service.admin.clone(), self.call.clone());
                tokio::spawn(async move {
                    answer(administer(&admin, &call, keyspace.as_deref(), &statement, &options).await, reply);
                });
            }
        }
    }

    /// Starts the statements that have gathered.
    pub(super) fn start_group(&mut self) {
        if !self.group.is_empty() {
            self.lane.begin_statements(self.group.drain(..));
        }
    }

    fn shared(&self) -> &Shared {
        self.lane.shared()
    }

    async fn resolve(&mut self, envelope: &Envelope, reply: &mut Reply) -> Result<Resolved> {
        let bytes = envelope.body.len();
        match Request::decode(envelope)? {
            Request::Execute { id, metadata_id, parameters } => {
                let prepared = self.find(id)?;
                reply.metadata = prepared.metadata(metadata_id, parameters.skips_metadata);
                let parameters = Parameters { keyspace: prepared.keyspace.as_deref(), ..parameters };
                self.bind(prepared.statement.clone(), parameters, bytes, reply)
            }
            Request::Query { text, parameters } => {
                let statement = self.parse(statement::prepare, parameters.keyspace, text).await?;
                self.bind(Arc::new(statement), parameters, bytes, reply)
            }
            Request::Prepare { text, keyspace } => {
                let prepared = self.parse(Prepared::new, keyspace, text).await?;
                rights::authorize_prepare(&self.call, &prepared.statement)?;
                Ok(Resolved::Prepared(self.service.prepared.insert(prepared)))
            }
            Request::Batch(batch) => {
                reply.warn(self.shared().check_cql_batch(batch.statements.len(), bytes)?);
                self.batch(batch).await
            }
            Request::Options => Ok(Resolved::Respond(Response::Supported)),
            Request::Register(kinds) => {
                self.register(kinds);
                Ok(Resolved::Respond(Response::Ready))
            }
            Request::Startup(_) | Request::AuthResponse(_) => {
                Err(Error::protocol("the connection has already started"))
            }
        }
    }

    /// The prepared statement with this ID, resolved against the present schema.
    fn find(&self, id: &[u8]) -> Result<Arc<Prepared>> {
        let (prepared, state) = (self.service.prepared.get(id)?, self.shared().cluster.load());
        if prepared.statement.is_current(&state) {
            Ok(prepared)
        } else {
            self.service.prepared.refresh(&prepared, &state)
        }
    }

    /// Applies `prepare` to a text. `keyspace` replaces the one in use.
    async fn parse<T: Send + 'static>(
        &mut self,
        prepare: fn(&ClusterState, Option<&str>, &str) -> Result<T>,
        keyspace: Option<&str>,
        text: &str,
    ) -> Result<T> {
        self.parsed_bytes += text.len();
        if self.parsed_bytes > PARSED_ON_LANE_BYTES {
            self.parsed_bytes = 0;
            self.start_group();
            yield_now().await;
        }
        let (state, keyspace) = (self.shared().cluster.load_full(), keyspace.or(self.keyspace.as_deref()));
        if text.len() <= PARSED_ON_LANE_BYTES {
            return prepare(&state, keyspace, text);
        }
        let (keyspace, text) = (keyspace.map(str::to_owned), text.to_owned());
        let parsed = spawn_blocking(move || prepare(&state, keyspace.as_deref(), &text)).await;
        parsed.map_err(|error| Error::server(error.to_string()))?
    }

    /// Checks one execution of a statement.
    fn bind(
        &self,
        statement: Arc<Statement>,
        mut parameters: Parameters<'_>,
        bytes: usize,
        reply: &mut Reply,
    ) -> Result<Resolved> {
        rights::authorize(&self.call, &statement)?;
        if !parameters.names.is_empty() {
            parameters.values = by_position(&statement, &parameters)?;
        }
        statement.check_value_count(parameters.values.len())?;
        let (shared, number) = (self.shared(), parameters.consistency);
        let level = match &statement.plan {
            Plan::Select(select) if select.system_table().is_none() => consistency::of_read(number)?,
            Plan::Modify(_) => consistency::of_write(number)?,
            Plan::Batch(batch) => {
                reply.warn(shared.check_cql_batch(batch.statements().len(), bytes)?);
                consistency::of_write(number)?
            }
            Plan::Use(keyspace) => return Ok(Resolved::Use(keyspace.as_str().into())),
            Plan::Select(_) | Plan::Admin(_) => {
                let keyspace = parameters.keyspace.or(self.keyspace.as_deref()).map(str::to_owned);
                let options = shared.cql_options(parameters, Consistency::One);
                return Ok(Resolved::Admin(statement.clone(), options, keyspace));
            }
        };
        Ok(Resolved::Data(Work::Statement(statement), shared.cql_options(parameters, level), number))
    }

    async fn batch(&mut self, Batch { kind, statements, parameters }: Batch<'_>) -> Result<Resolved> {
        let mut resolved = Vec::with_capacity(statements.len());
        for (query, values) in statements {
            let statement = match query {
                BatchQuery::Text(text) => Arc::new(self.parse(statement::prepare, parameters.keyspace, text).await?),
                BatchQuery::Prepared(id) => self.find(id)?.statement.clone(),
            };
            rights::authorize(&self.call, &statement)?;
            statement.check_value_count(values.len())?;
            resolved.push((statement, values));
        }
        let number = parameters.consistency;
        let options = self.shared().cql_options(parameters, consistency::of_write(number)?);
        Ok(Resolved::Data(Work::Batch(kind, resolved), options, number))
    }

    fn register(&mut self, wanted: Vec<EventKind>) {
        let (kinds, task) = &mut self.registered;
        for kind in wanted {
            if !kinds.contains(&kind) {
                kinds.push(kind);
            }
        }
        // Dropping the set ends the previous task.
        *task = JoinSet::new();
        task.spawn(self.service.events.forward(kinds.clone(), self.call.clone(), self.outbox.clone()));
    }
}

/// Named values in the order of a statement's variables.
fn by_position(statement: &Statement, parameters: &Parameters<'_>) -> Result<Vec<BoundValue>> {
    let named: HashMap<&str, &BoundValue> = parameters.names.iter().copied().zip(&parameters.values).collect();
    let values = statement.variables.iter().map(|variable| match named.get(variable.name.as_str()) {
        Some(value) => Ok((*value).clone()),
        None => Err(Error::invalid(format!("the request has no value for the bind variable {}", variable.name))),
    });
    values.collect()
}

/// Runs a statement about the schema or roles, or reads a system table.
async fn administer(
    admin: &Arc<Admin>,
    call: &Arc<Call>,
    keyspace: Option<&str>,
    statement: &Statement,
    options: &Options,
) -> Result<Executed> {
    match &statement.plan {
        Plan::Admin(statement) => admin.execute_statement(call, keyspace, statement).await,
        Plan::Select(select) => {
            let table = select.system_table().ok_or_else(|| Error::server("the table is not a system table"))?;
            let rows = select.run_in_memory(admin.system_rows(call, table).await?, options)?;
            Ok(StatementResult::Rows(rows).into())
        }
        Plan::Modify(_) | Plan::Batch(_) | Plan::Use(_) => Err(Error::server("the statement is not administrative")),
    }
}

fn answer(executed: Result<Executed>, mut reply: Reply) {
    let result = executed.map(|Executed { result, mut warnings }| {
        reply.warnings.append(&mut warnings);
        result
    });
    match result {
        Ok(StatementResult::Void) => reply.send(Response::Void),
        Ok(StatementResult::Rows(rows)) => reply.send_rows(rows),
        Ok(StatementResult::SchemaChange(change)) => reply.send(Response::SchemaChange(&change)),
        Err(error) => reply.send(Response::Error(&error)),
    }
}
