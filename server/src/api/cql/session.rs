//! The requests of a connection that has started: decodes them, and passes their statements to the dispatcher.

use std::collections::HashMap;
use std::sync::Arc;

use tokio::task::JoinSet;
use trefoil_cql::execution::BoundValue;
use trefoil_cql::native::{
    Batch, BatchQuery, Envelope, EventKind, Metadata, Parameters, Request, Response, consistency,
};
use trefoil_cql::statement::Statement;
use trefoil_cql::{Error, ErrorKind, Result};

use super::described::{Described, Missed};
use super::{CqlService, trace};
use crate::api::statements::{Bound, Dispatcher, Placeholder, Prepared};
use crate::auth::Call;
use crate::coordinate::Lane;
use crate::coordinate::cql::{Outbox, Reply, Work};
use crate::coordinate::workload::Shaped;

/// The state of a connection.
pub(super) struct Session {
    service: Arc<CqlService>,
    dispatcher: Dispatcher,
    call: Arc<Call>,
    outbox: Arc<Outbox>,
    described: Described,
    missed: Missed,
    /// Set by USE.
    keyspace: Option<String>,
    /// The events that the client has registered for, and the task that sends them.
    registered: (Vec<EventKind>, JoinSet<()>),
}

/// The outcome of resolving a valid request.
enum Resolved {
    Respond(Response<'static>),
    Prepared(Arc<Prepared>),
    Placeholder(Placeholder),
    /// A statement to start, and how to describe its rows.
    Run(Bound, Metadata),
}

impl Session {
    pub(super) fn new(service: Arc<CqlService>, lane: Arc<Lane>, call: Arc<Call>, outbox: Arc<Outbox>) -> Session {
        let dispatcher = Dispatcher::new(lane, service.admin.clone(), service.prepared.clone(), call.clone());
        let (described, missed, registered) = Default::default();
        Session { service, dispatcher, call, outbox, described, missed, keyspace: None, registered }
    }

    /// Answers a request, starts a task that will answer it, or adds it to the group. It waits only to parse a long
    /// text.
    pub(super) async fn handle(&mut self, envelope: &Envelope) {
        self.call.meter.client.count_requests(1);
        let mut reply = self.outbox.open(envelope.stream);
        let mut warnings = Vec::new();
        if envelope.is_traced() {
            reply.recording = trace::begin(&self.dispatcher, envelope, &mut warnings);
        }

        let resolved = self.resolve(envelope, &mut warnings).await;
        if let (Some(recording), Ok(_)) = (&reply.recording, &resolved) {
            trace::describe(&self.dispatcher, envelope, recording);
        }

        match resolved {
            Err(error) => reply.send(Response::Error(&error), &warnings),
            Ok(Resolved::Respond(response)) => reply.send(response, &warnings),
            Ok(Resolved::Prepared(prepared)) => reply.send(prepared.response(), &warnings),
            Ok(Resolved::Placeholder(placeholder)) => {
                reply.send(placeholder.response(self.outbox.version()), &warnings)
            }
            Ok(Resolved::Run(bound, metadata)) => {
                if let Bound::Use(keyspace) = &bound {
                    self.keyspace = Some(keyspace.clone());
                }
                reply.metadata = metadata;
                self.dispatcher.start(bound, envelope.body.len(), Reply::native(reply, warnings));
            }
        }
    }

    /// Starts the statements of the current group.
    pub(super) async fn start_group(&mut self) {
        self.dispatcher.start_group().await;
    }

    async fn resolve(&mut self, envelope: &Envelope, warnings: &mut Vec<String>) -> Result<Resolved> {
        let bytes = envelope.body.len();
        let in_use = self.keyspace.as_deref();
        match Request::decode(envelope)? {
            Request::Execute { id, metadata_id, parameters } => {
                let mut miss = |_: &Error| self.missed.record(id, parameters.skips_metadata);
                let prepared = self.described.find(&self.dispatcher, id).inspect_err(&mut miss)?;
                if metadata_id.is_none() && parameters.skips_metadata {
                    self.described.check_columns(id, &prepared).inspect_err(miss)?;
                }

                let metadata = prepared.metadata(metadata_id, parameters.skips_metadata);
                let parameters = Parameters { keyspace: prepared.keyspace.as_deref().or(in_use), ..parameters };
                Ok(Resolved::Run(self.bind(prepared.statement.clone(), parameters, bytes, warnings)?, metadata))
            }
            Request::Query { text, parameters } => {
                let parameters = Parameters { keyspace: parameters.keyspace.or(in_use), ..parameters };
                let statement = self.dispatcher.parse(parameters.keyspace, text).await?;
                Ok(Resolved::Run(self.bind(statement, parameters, bytes, warnings)?, Metadata::Full))
            }
            Request::Prepare { text, keyspace } => {
                let keyspace = keyspace.or(in_use).map(str::to_owned);
                self.prepare(keyspace.as_deref(), text, warnings).await
            }
            Request::Batch(batch) => {
                warnings.extend(self.dispatcher.shared().check_cql_batch(batch.statements.len(), bytes)?);
                Ok(Resolved::Run(self.batch(batch).await?, Metadata::Full))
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

    async fn prepare(&mut self, keyspace: Option<&str>, text: &str, warnings: &mut Vec<String>) -> Result<Resolved> {
        match self.dispatcher.prepare(keyspace, text).await {
            Ok(prepared) if self.missed.has_alias_of(&prepared) => {
                Ok(Resolved::Placeholder(Placeholder { prepared, withholds_columns: true }))
            }
            Ok(prepared) => {
                self.described.record(&prepared);
                Ok(Resolved::Prepared(prepared))
            }
            Err(denial) if matches!(denial.kind, ErrorKind::Unauthorized) => {
                let Some(placeholder) = self.dispatcher.placeholder(keyspace, text) else { return Err(denial) };
                self.described.record_placeholder(&placeholder);
                warnings.push(format!("the statement is prepared, but cannot run: {}", denial.message));
                Ok(Resolved::Placeholder(placeholder))
            }
            Err(error) => Err(error),
        }
    }

    fn bind(
        &self,
        statement: Arc<Shaped>,
        mut parameters: Parameters<'_>,
        bytes: usize,
        warnings: &mut Vec<String>,
    ) -> Result<Bound> {
        if !parameters.names.is_empty() {
            parameters.values = by_position(&statement, &parameters)?;
        }
        self.dispatcher.bind(statement, parameters, bytes, warnings)
    }

    async fn batch(&mut self, Batch { kind, statements, parameters }: Batch<'_>) -> Result<Bound> {
        let mut resolved = Vec::with_capacity(statements.len());
        let keyspace = parameters.keyspace.or(self.keyspace.as_deref());
        for (query, values) in statements {
            let statement = match query {
                BatchQuery::Text(text) => self.dispatcher.parse(keyspace, text).await?,
                BatchQuery::Prepared(id) => self.described.find(&self.dispatcher, id)?.statement.clone(),
            };
            statement.check_value_count(values.len())?;
            resolved.push((statement, values));
        }

        let number = parameters.consistency;
        let options = self.dispatcher.shared().cql_options(parameters, consistency::of_write(number)?);
        Ok(Bound::Data(Work::Batch(kind, resolved), options, number))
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
