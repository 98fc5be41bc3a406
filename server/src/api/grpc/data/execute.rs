//! Execute and Prepare, for unary calls and for a Pipe.

use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Semaphore;
use trefoil_convert::level;
use trefoil_cql::native::{Parameters, consistency};
use trefoil_cql::syntax::BatchKind;
use trefoil_cql::{Error, ErrorKind, Result};
use trefoil_model::{Stamp, Timestamp};
use trefoil_proto::v1::statement_batch;
use trefoil_proto::{REQUEST_ID_BYTES_MAX, v1};

use super::bound_values;
use super::restriction::Accepts;
use crate::api::statements::{Bound, Dispatcher, Prepared, retyped, unprepared};
use crate::coordinate::Shared;
use crate::coordinate::cql::{GrpcReply, Reply, Work, encode_columns, encode_error};
use crate::coordinate::traceparent::TraceParent;
use crate::coordinate::workload::Shaped;
use crate::{clock, coordinate};

/// The most statements of one Pipe that run as tasks at a time: those on the schema, roles and system tables. The
/// node's admission does not count them, so the Pipe is not read while it has this many.
const TASKS_MAX: usize = 64;

/// The largest page size. The plans treat a larger one as "no paging".
const PAGE_ROWS_MAX: u32 = i32::MAX as u32 - 1;

/// Stock gRPC clients refuse a message of more than 4 MiB. The last row may double a page, and so may typed values.
const FULL_PAGE_BYTES_MAX: usize = 1 << 20;

/// The most bind markers of a batch. Named values leave markers unset at no cost to the size of the message.
const BATCH_MARKERS_MAX: usize = 1 << 20;

/// Runs the statements of one caller.
pub(in crate::api::grpc) struct Executor {
    dispatcher: Dispatcher,
    accepts: Accepts,
    tasks: Arc<Semaphore>,
}

impl Executor {
    pub(in crate::api::grpc) fn new(dispatcher: Dispatcher, accepts: Accepts) -> Executor {
        Executor { dispatcher, accepts, tasks: Arc::new(Semaphore::new(TASKS_MAX)) }
    }

    /// Prepares and describes a statement.
    pub(super) async fn prepare(&mut self, request: v1::PrepareRequest) -> Result<v1::PrepareResponse, v1::Error> {
        let prepared = self.dispatcher.prepare(named(&request.keyspace), &request.text).await.map_err(encode_error)?;
        let statement = &prepared.statement;
        let routing_variable = statement.partition_key_indexes.first().map(|at| &statement.variables[usize::from(*at)]);

        Ok(v1::PrepareResponse {
            id: Bytes::copy_from_slice(&prepared.id),
            variables: encode_columns(&statement.variables),
            columns: statement.columns().map(|columns| encode_columns(columns)).unwrap_or_default(),
            columns_id: Bytes::copy_from_slice(&prepared.metadata_id),
            partition_key_indexes: statement.partition_key_indexes.iter().map(|at| u32::from(*at)).collect(),
            keyspace: routing_variable.map(|variable| variable.keyspace.to_string()).unwrap_or_default(),
            idempotent: statement.is_idempotent,
            idempotent_with_request_id: statement.is_idempotent || statement.is_idempotent_with_id(),
            read_only: statement.is_read_only(),
        })
    }

    /// Answers a request of `bytes`, starts a task that will, or leaves it for [`Executor::start_group`].
    pub(in crate::api::grpc) async fn execute(
        &mut self,
        request: v1::ExecuteRequest,
        bytes: usize,
        timeout: Option<Duration>,
        reply: coordinate::Reply,
    ) {
        let timeout = timeout.map(|timeout| timeout.min(self.dispatcher.shared().limits.timeout_max));
        let mut reply = GrpcReply::new(reply, timeout);
        let mut warnings = Vec::new();
        reply.traceparent = TraceParent::parse(&request.traceparent);
        if request.trace {
            let recording = self.dispatcher.begin_trace("Execute CQL3 query over gRPC");
            reply.recording.insert(recording).set_parent(reply.traceparent);
        }

        let bound = match self.bind(request, bytes, &mut reply, &mut warnings).await {
            Ok(bound) => bound,
            Err(error) => return reply.fail(error.into()),
        };
        if matches!(bound, Bound::Admin(..)) {
            self.start_group().await;
            reply.permit = self.tasks.clone().acquire_owned().await.ok();
        }
        self.dispatcher.start(bound, bytes, Reply::grpc(reply, warnings));
    }

    /// Starts the statements of the current group.
    pub(super) async fn start_group(&mut self) {
        self.dispatcher.start_group().await;
    }

    async fn bind(
        &mut self,
        mut request: v1::ExecuteRequest,
        bytes: usize,
        reply: &mut GrpcReply,
        warnings: &mut Vec<String>,
    ) -> Result<Bound> {
        let unknown_form = |_| Error::invalid(format!("row_form {} is not a form of rows", request.row_form));
        reply.form = v1::RowForm::try_from(request.row_form).map_err(unknown_form)?;
        reply.packs_rows = request.packs_rows && reply.form == v1::RowForm::Raw;

        check_request_id(&request.request_id)?;
        reply.request_id = request.request_id.clone();

        let single = v1::BatchedStatement {
            text: take(&mut request.text),
            prepared_id: take(&mut request.prepared_id),
            values: take(&mut request.values),
            named_values: take(&mut request.named_values),
            unset: take(&mut request.unset),
        };
        let mut bound = match request.batch.take() {
            None => self.bind_single(single, &request, bytes, reply, warnings).await?,
            Some(batch) if single == v1::BatchedStatement::default() => {
                warnings.extend(self.dispatcher.shared().check_cql_batch(batch.statements.len(), bytes)?);
                self.bind_batch(batch, &request, reply).await?
            }
            Some(_) => {
                return Err(Error::invalid("a request with a batch takes no text, prepared_id or values of its own"));
            }
        };

        adjust(&mut bound, Stamp(request.observed_stamp), reply.timeout);
        Ok(bound)
    }

    async fn bind_single(
        &mut self,
        given: v1::BatchedStatement,
        request: &v1::ExecuteRequest,
        bytes: usize,
        reply: &mut GrpcReply,
        warnings: &mut Vec<String>,
    ) -> Result<Bound> {
        let mut parameters = self.parameters(request)?;
        let (statement, prepared) = self.resolve(&given, request).await?;
        if let Some(prepared) = &prepared {
            reply.omits_columns = statement.columns().is_some() && request.columns_id[..] == prepared.metadata_id;
            parameters.keyspace = prepared.keyspace.as_deref().or(parameters.keyspace);
        }

        self.describe_trace(reply, std::slice::from_ref(&given), parameters.consistency);
        parameters.values = bound_values::convert(&statement, given, &bound_values::Parsed::default())?;
        self.dispatcher.bind(statement, parameters, bytes, warnings)
    }

    async fn bind_batch(
        &mut self,
        batch: v1::StatementBatch,
        request: &v1::ExecuteRequest,
        reply: &mut GrpcReply,
    ) -> Result<Bound> {
        let parameters = self.parameters(request)?;
        let kind = match statement_batch::Kind::try_from(batch.kind) {
            Ok(statement_batch::Kind::Logged) => BatchKind::Logged,
            Ok(statement_batch::Kind::Unlogged) => BatchKind::Unlogged,
            Ok(statement_batch::Kind::Counter) => BatchKind::Counter,
            Err(_) => return Err(Error::invalid(format!("kind {} is not a kind of batch", batch.kind))),
        };

        let mut statements = Vec::with_capacity(batch.statements.len());
        for (index, given) in batch.statements.iter().enumerate() {
            statements.push(self.resolve(given, request).await.map_err(|error| in_batch(error, index))?.0);
        }
        if statements.iter().map(|statement| statement.variables.len()).sum::<usize>() > BATCH_MARKERS_MAX {
            return Err(Error::invalid(format!("the batch has more than {BATCH_MARKERS_MAX} bind markers; split it")));
        }
        let number = parameters.consistency;
        self.describe_trace(reply, &batch.statements, number);

        let parsed = bound_values::Parsed::default();
        let mut parts = Vec::with_capacity(statements.len());
        for (statement, given) in statements.into_iter().zip(batch.statements) {
            let values =
                bound_values::convert(&statement, given, &parsed).map_err(|error| in_batch(error, parts.len()))?;
            parts.push((statement, values));
        }
        let options = self.dispatcher.shared().cql_options(parameters, consistency::of_write(number)?);
        Ok(Bound::Data(Work::Batch(kind, parts), options, number))
    }

    /// The options of a request as the native protocol has them, without values.
    fn parameters<'a>(&self, request: &'a v1::ExecuteRequest) -> Result<Parameters<'a>> {
        let level = level::to_model(request.consistency).map_err(|invalid| Error::invalid(invalid.reason))?;
        let serial = |field| match level::serial_to_model(field) {
            Ok(level) => Ok(level.map(consistency::serial_number)),
            Err(invalid) => Err(Error::invalid(invalid.reason)),
        };
        if request.default_timestamp_us == Some(i64::MIN) {
            return Err(Error::invalid(format!("default_timestamp_us must be above {}", i64::MIN)));
        }

        Ok(Parameters {
            consistency: serial(request.serial_read)?.unwrap_or(consistency::number(level)),
            serial_consistency: serial(request.serial_consistency)?,
            page_size: (!request.unpaged).then(|| page_size(self.dispatcher.shared(), request.page_rows)),
            paging_state: Some(request.paging_state.clone()).filter(|state| !state.is_empty()),
            timestamp: request.default_timestamp_us.map(Timestamp),
            keyspace: named(&request.keyspace),
            ..Parameters::default()
        })
    }

    /// Parses or finds one statement of a request, and checks that the method runs it.
    async fn resolve(
        &mut self,
        given: &v1::BatchedStatement,
        request: &v1::ExecuteRequest,
    ) -> Result<(Arc<Shaped>, Option<Arc<Prepared>>)> {
        let keyspace = named(&request.keyspace);
        let text = given.text.as_str();
        if given.prepared_id.is_empty() {
            let statement = self.dispatcher.parse(keyspace, text).await?;
            return self.accepts.check(&statement, request).map(|()| (statement, None));
        }

        let prepared = match self.dispatcher.find(&given.prepared_id) {
            Err(Error { kind: ErrorKind::Unprepared { .. }, .. }) if !text.is_empty() => {
                self.dispatcher.prepare_to_run(keyspace, text).await?
            }
            found => found?,
        };
        if prepared.is_retyped
            && given.prepared_id[..] != prepared.id
            && !bound_values::are_self_describing(&prepared.statement, given)
        {
            return Err(retyped());
        }

        if request.expects_idempotent && Accepts::Idempotent.check(&prepared.statement, request).is_err() {
            return Err(unprepared(&given.prepared_id));
        }
        self.accepts.check(&prepared.statement, request)?;
        Ok((prepared.statement.clone(), Some(prepared)))
    }

    fn describe_trace(&self, reply: &GrpcReply, statements: &[v1::BatchedStatement], level: u16) {
        if let Some(recording) = &reply.recording {
            let statements: Vec<_> = statements.iter().map(|it| (&it.prepared_id[..], it.text.as_str())).collect();
            self.dispatcher.describe_trace(recording, &statements, Some(level));
        }
    }
}

pub(super) fn check_request_id(id: &[u8]) -> Result<()> {
    let length = id.len();
    if length > REQUEST_ID_BYTES_MAX {
        return Err(Error::invalid(format!("request_id has {length} bytes; the limit is {REQUEST_ID_BYTES_MAX}")));
    }
    Ok(())
}

/// The page size for a request's `page_rows`.
pub(super) fn page_size(shared: &Shared, page_rows: u32) -> u32 {
    if page_rows == 0 { shared.limits.page_rows_default } else { page_rows }.min(PAGE_ROWS_MAX)
}

fn in_batch(error: Error, index: usize) -> Error {
    Error::new(error.kind, format!("statement {} of the batch: {}", index + 1, error.message))
}

/// Sets the options that the native protocol lacks.
pub(super) fn adjust(bound: &mut Bound, observed: Stamp, timeout: Option<Duration>) {
    let (Bound::Data(_, options, _) | Bound::Admin(_, options, _)) = bound else { return };
    options.observed = options.observed.max(observed);
    options.full_page_bytes = options.full_page_bytes.min(options.page_bytes as usize).min(FULL_PAGE_BYTES_MAX);
    if let Some(timeout) = timeout {
        options.deadline = clock::after(timeout);
    }
}

pub(super) fn named(keyspace: &str) -> Option<&str> {
    Some(keyspace).filter(|name| !name.is_empty())
}
