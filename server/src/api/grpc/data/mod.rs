//! The service `Data`: every call becomes operations of the lane.
//!
//! `cql` and `statements` are the services for CQL text. All three run statements through `execute`, which converts
//! their `bound_values` and applies the method's `restriction`. `queries` is the service for CQL with JSON, and
//! `query_result` converts its rows. `headers` reads the options of a call.
//!
//! **Invariant:** a caller that disconnects only discards the destination of its answer. An operation that has started
//! belongs to the lane, which finishes it (B073).

mod bound_values;
pub(super) mod cql;
mod execute;
mod headers;
pub(super) mod pipe_route;
mod queries;
mod query_result;
mod restriction;
mod statements;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, stream};
use tokio::sync::oneshot;
use tonic::{Code, Request, Response, Status, Streaming};
use trefoil_meta::metadata::{Object, Right};
use trefoil_proto::convert::schema::table_id_to_model;
use trefoil_proto::v1;
use trefoil_proto::v1::data_server::Data;
use trefoil_proto::v1::pipe_answer::Result as Answer;
use trefoil_proto::v1::pipe_operation::Op as Operation;

use super::middleware::messages::Messages;
use super::service::{apply, service};
use crate::auth::{Call, Denial};
use crate::coordinate::{AnswerQueue, Answers, Incoming, Lane, Reply, options_of};
use crate::memory::{Account, Buffered};

use cql::CqlService;
use execute::Executor;
use headers::Headers;

/// The most operations of one message that start together. Their answers accumulate whether or not the client reads
/// them.
const GROUP_OPERATIONS_MAX: usize = 64;

type PageStream = Pin<Box<dyn Stream<Item = Result<v1::ReadPage, Status>> + Send>>;

/// The service, for the connections of one lane.
#[derive(Clone)]
pub(super) struct DataService(pub(super) CqlService);

impl DataService {
    /// Starts operations that arrived together.
    fn begin(&self, call: &Arc<Call>, operations: impl IntoIterator<Item = Incoming>) {
        let begin_trace = || Some(self.0.dispatcher(call.clone()).begin_trace("Data request over gRPC"));
        self.0.lane.begin_operations(&call.sender(), account(&self.0.lane, call), &begin_trace, operations);
    }

    /// Runs one operation and returns its answer. An error becomes the status of the call.
    async fn ask(&self, headers: &Headers, mut operation: Operation) -> Result<Answer, Status> {
        authorize(&headers.call, &operation)?;
        let bytes = operation.encoded_len();
        if let Some(options) = options_of(&mut operation) {
            headers.fill_traceparent(&mut options.get_or_insert_default().traceparent);
        }

        let (sender, receiver) = oneshot::channel();
        let reply = Reply::Unary(sender);
        self.begin(&headers.call, [Incoming { operation, bytes, timeout: headers.timeout(), reply }]);
        answer_of(receiver).await
    }

    async fn page(&self, headers: &Headers, request: v1::ReadRequest) -> Result<v1::ReadPage, Status> {
        match self.ask(headers, Operation::Read(Box::new(request))).await? {
            Answer::Page(page) => Ok(*page),
            _ => Err(wrong_answer_type()),
        }
    }
}

#[apply(service!)]
impl Data for DataService {
    type PipeStream = Answers;
    type ReadStreamStream = PageStream;

    async fn pipe(&self, _: Request<Streaming<v1::PipeRequest>>) -> Result<Response<Answers>, Status> {
        Err(Status::internal("internal error: the call has missed the route of Pipes"))
    }

    async fn read(&self, request: Request<v1::ReadRequest>) -> Result<Response<v1::ReadPage>, Status> {
        let (headers, request) = Headers::open(request)?;
        self.page(&headers, request).await.map(Response::new)
    }

    async fn read_stream(&self, request: Request<v1::ReadRequest>) -> Result<Response<PageStream>, Status> {
        let (headers, request) = Headers::open(request)?;
        let _held = self.0.hold(&headers.call, &request)?;
        let pages = Pages { service: self.clone(), headers, request: Some(request), _held };
        Ok(Response::new(Box::pin(stream::unfold(pages, Pages::next))))
    }

    async fn mutate(&self, request: Request<v1::MutateRequest>) -> Result<Response<v1::WriteResult>, Status> {
        let (headers, request) = Headers::open(request)?;
        match self.ask(&headers, Operation::Mutate(Box::new(request))).await? {
            Answer::Write(result) => Ok(Response::new(result)),
            _ => Err(wrong_answer_type()),
        }
    }

    async fn increment_counters(
        &self,
        request: Request<v1::IncrementRequest>,
    ) -> Result<Response<v1::WriteResult>, Status> {
        let (headers, request) = Headers::open(request)?;
        match self.ask(&headers, Operation::Increment(Box::new(request))).await? {
            Answer::Write(result) => Ok(Response::new(result)),
            _ => Err(wrong_answer_type()),
        }
    }

    async fn batch(&self, request: Request<v1::BatchRequest>) -> Result<Response<v1::BatchResult>, Status> {
        let (headers, request) = Headers::open(request)?;
        match self.ask(&headers, Operation::Batch(Box::new(request))).await? {
            Answer::Batch(result) => Ok(Response::new(result)),
            _ => Err(wrong_answer_type()),
        }
    }

    async fn conditional_write(
        &self,
        request: Request<v1::ConditionalWriteRequest>,
    ) -> Result<Response<v1::ConditionalWriteResult>, Status> {
        let (headers, request) = Headers::open(request)?;
        match self.ask(&headers, Operation::ConditionalWrite(Box::new(request))).await? {
            Answer::Conditional(result) => Ok(Response::new(*result)),
            _ => Err(wrong_answer_type()),
        }
    }

    async fn serial_read(&self, request: Request<v1::SerialReadRequest>) -> Result<Response<v1::ReadPage>, Status> {
        let (headers, request) = Headers::open(request)?;
        match self.ask(&headers, Operation::SerialRead(Box::new(request))).await? {
            Answer::Page(result) => Ok(Response::new(*result)),
            _ => Err(wrong_answer_type()),
        }
    }

    async fn logged_batch(&self, request: Request<v1::BatchRequest>) -> Result<Response<v1::WriteResult>, Status> {
        let (headers, request) = Headers::open(request)?;
        match self.ask(&headers, Operation::LoggedBatch(Box::new(request))).await? {
            Answer::Write(result) => Ok(Response::new(result)),
            _ => Err(wrong_answer_type()),
        }
    }
}

/// Starts the operations that arrive over a Pipe, until the client ends the stream or disconnects.
async fn serve_pipe(
    service: DataService,
    call: Arc<Call>,
    mut executor: Executor,
    mut requests: Messages,
    answers: Arc<AnswerQueue>,
) {
    let fault = loop {
        match requests.next().await.map(|message| message.map(v1::PipeRequest::from_encoded)) {
            Ok(Some(request)) => match begin_all(&service, &call, &mut executor, request, &answers).await {
                Ok(()) => {}
                Err(error) => break Some(Status::new(Code::Internal, error.to_string())),
            },
            Ok(None) => break None,
            Err(status) => break Some(status),
        }
    };
    answers.end(fault);
}

/// Starts the operations of a message, up to the first that cannot be decoded. If a client does not read its answers,
/// no more of its requests are read either.
async fn begin_all(
    service: &DataService,
    call: &Arc<Call>,
    executor: &mut Executor,
    request: v1::PipeRequest,
    answers: &Arc<AnswerQueue>,
) -> Result<(), prost::DecodeError> {
    let mut waiting = account(&service.0.lane, call).input();
    let bytes = request.encoded().len();
    let mut operations = request.into_iter();
    loop {
        let mut together = Vec::with_capacity(GROUP_OPERATIONS_MAX);
        together.extend(operations.by_ref().take(GROUP_OPERATIONS_MAX));
        if together.is_empty() {
            return Ok(());
        }

        // An error can only be the last item.
        let fault = together.pop_if(|last| last.is_err());
        call.meter.client.count_requests(together.len());
        waiting.resize(bytes);
        answers.open(together.len()).await;

        let count = together.len();
        let group_bytes = together.iter().flatten().map(|(bytes, _)| bytes).sum();
        let mut statements = Vec::new();
        let operations = together.into_iter().filter_map(|operation| {
            let incoming = to_incoming(call, operation.ok()?, answers)?;
            if matches!(incoming.operation, Operation::Execute(_) | Operation::Prepare(_)) {
                statements.push(incoming);
                return None;
            }
            Some(incoming)
        });

        let begin = || {
            waiting.resize(0);
            service.begin(call, operations);
        };
        service.0.lane.group_turns.run(count, group_bytes, begin).await;
        begin_statements(executor, statements).await;

        if let Some(Err(error)) = fault {
            return Err(error);
        }
    }
}

fn account<'a>(lane: &Lane, call: &'a Call) -> &'a Arc<Account> {
    call.meter.account(lane.shared().admission.memory())
}

/// Begins the CQL operations of a Pipe.
async fn begin_statements(executor: &mut Executor, statements: Vec<Incoming>) {
    for Incoming { operation, bytes, timeout, reply } in statements {
        match operation {
            Operation::Execute(request) => executor.execute(*request, bytes, timeout, reply).await,
            Operation::Prepare(request) => reply.send(match executor.prepare(*request).await {
                Ok(prepared) => Answer::Prepared(Box::new(prepared)),
                Err(error) => Answer::Error(Box::new(error)),
            }),
            _ => unreachable!("other operations have gone to the lane"),
        }
    }
    executor.start_group().await;
}

/// Converts an operation of a Pipe to the form that a lane takes. Returns `None` if it was refused and answered.
fn to_incoming(
    call: &Call,
    (bytes, v1::PipeOperation { id, timeout_ms, op }): (usize, v1::PipeOperation),
    answers: &Arc<AnswerQueue>,
) -> Option<Incoming> {
    let reply = Reply::Pipe(answers.clone(), id);
    let timeout = (timeout_ms > 0).then(|| Duration::from_millis(u64::from(timeout_ms)));

    let Some(operation) = op else {
        let invalid = v1::InvalidDetail::new("the operation is empty or needs a newer server release");
        reply.send(Answer::Error(Box::new(v1::Error::invalid(invalid))));
        return None;
    };
    if let Err(denial) = authorize(call, &operation) {
        reply.send(Answer::Error(Box::new(denial.into())));
        return None;
    }

    Some(Incoming { operation, bytes, timeout, reply })
}

/// Requires the right on every table of an operation. A batch is denied as a whole.
fn authorize(call: &Call, operation: &Operation) -> Result<(), Denial> {
    if call.is_unrestricted() {
        return Ok(());
    }

    let write = |mutation: &v1::Mutation| require(call, Right::Write, mutation.table.as_ref());
    match operation {
        Operation::Read(request) => require(call, Right::Read, request.table.as_ref()),
        Operation::Increment(request) => require(call, Right::Write, request.table.as_ref()),
        Operation::Mutate(request) => request.mutation.iter().try_for_each(write),
        Operation::Batch(request) | Operation::LoggedBatch(request) => request.mutations.iter().try_for_each(write),
        Operation::SerialRead(request) => {
            request.read.iter().try_for_each(|read| require(call, Right::Read, read.table.as_ref()))
        }
        // Its result reveals the current rows.
        Operation::ConditionalWrite(request) => request.mutation.iter().try_for_each(|mutation| {
            write(mutation)?;
            require(call, Right::Read, mutation.table.as_ref())
        }),
        // Their tables are known once they are parsed.
        Operation::Execute(_) | Operation::Prepare(_) => Ok(()),
    }
}

/// Requires a right on a table, which it finds as the lane does: by its names, or by its ID if it has none. The lane
/// refuses a missing reference, and a paging state of another table.
fn require(call: &Call, right: Right, table: Option<&v1::TableRef>) -> Result<(), Denial> {
    let Some(v1::TableRef { keyspace, name, id, .. }) = table else { return Ok(()) };
    if keyspace.is_empty()
        && name.is_empty()
        && let Ok(id) = table_id_to_model(id)
    {
        return call.require_by_id(right, id);
    }
    call.require(right, Object::Table(keyspace, name))
}

/// The answer to a unary call; an error as its status.
pub(super) async fn answer_of(receiver: oneshot::Receiver<Answer>) -> Result<Answer, Status> {
    match receiver.await {
        Ok(Answer::Error(error)) => Err(error.into_status()),
        Ok(answer) => Ok(answer),
        // Every operation is answered, unless the node stops.
        Err(_) => Err(v1::Error::new(Code::Unavailable, "the node is stopping", v1::Outcome::Unknown).into_status()),
    }
}

pub(super) fn wrong_answer_type() -> Status {
    let text = "internal error: the response type does not match the request";
    v1::Error::new(Code::Internal, text, v1::Outcome::Unknown).into_status()
}

/// A read as a stream: the next page is read when the client has taken the previous one.
struct Pages {
    service: DataService,
    headers: Headers,
    /// The request for the next page; `None` after the last.
    request: Option<v1::ReadRequest>,
    _held: Buffered,
}

impl Pages {
    async fn next(mut self) -> Option<(Result<v1::ReadPage, Status>, Pages)> {
        let request = self.request.take()?;
        let page = self.service.page(&self.headers, request.clone()).await;
        if let Ok(page) = &page
            && !page.paging_state.is_empty()
        {
            self.request = Some(v1::ReadRequest { paging_state: page.paging_state.clone(), ..request });
        }
        Some((page, self))
    }
}
