//! An admitted request: where its answer is sent, the permit that it holds, and its metrics and slow log.

use std::cell::Cell;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use tokio::sync::oneshot;
use trefoil_cluster::overload::SMALL_BYTES;
use trefoil_cluster::requests::{Failure, TableView, WriteResult};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{Instant, ReadCost};
use trefoil_proto::v1::conditional_write_result::Result as Decision;
use trefoil_proto::v1::pipe_answer::Result as Answer;
use trefoil_proto::{REQUEST_ID_BYTES_MAX, v1};

use super::batch::Batch;
use super::outcome::encode_write;
use super::pipe::AnswerQueue;
use super::traced::Traced;
use crate::coordinate::admission::Permit;
use crate::coordinate::shared::Shared;
use crate::coordinate::slow_log;
use crate::coordinate::workload::{Attribution, Rpc, Subject, Totals};
use crate::memory::{self, Account, Memory};
use crate::metrics::labels::Kind;
use crate::peers::ReplyQueue;
use crate::runtime::erased::spawn;
use crate::{clock, metrics};

/// Typed values that take less memory are not counted.
const TYPED_COUNTED_BYTES_MIN: usize = 1 << 20;

/// Where an answer is sent.
pub enum Reply {
    /// To a unary call.
    Unary(oneshot::Sender<Answer>),
    /// To a Pipe, under the id that its client chose.
    Pipe(Arc<AnswerQueue>, u64),
    /// To the node that forwarded the request.
    Peer(ReplyQueue, u64),
    /// To its position in a batch.
    Part(Arc<Batch>, usize),
}

/// A request in flight.
pub struct Request {
    reply: Reply,
    kind: Kind,
    pub(super) subject: Subject,
    started: Instant,
    request_id: Bytes,
    /// Held until the answer. The parts of a batch share the batch's permit.
    permit: Option<Permit>,
    pub(super) traced: Option<Box<Traced>>,
    /// The memory of the typed values in the answer.
    pub(super) typed_bytes: usize,
}

/// The context in which an admitted request is resolved.
pub(super) struct Arrival<'a> {
    pub(super) shared: &'a Shared,
    pub(super) state: &'a Arc<ClusterState>,
    /// Passes to the [`Request`].
    pub(super) permit: Cell<Option<Permit>>,
    /// Also passes to the [`Request`].
    pub(super) traced: Cell<Option<Box<Traced>>>,
    pub(super) arrived: Instant,
    pub(super) deadline: Instant,
    /// How often the request has been forwarded.
    pub(super) hops: u32,
}

impl Arrival<'_> {
    /// Opens the request. Answers one with invalid options and returns `None`.
    pub(super) fn open(&self, kind: Kind, options: &v1::Options, reply: Reply) -> Option<Request> {
        let length = options.request_id.len();
        if length > REQUEST_ID_BYTES_MAX {
            let reason = format!("request_id has {length} bytes; the limit is {REQUEST_ID_BYTES_MAX}");
            let request = Request::new(kind, reply, Bytes::new(), None).traced(self.traced.take());
            request.fail(v1::Error::invalid(v1::InvalidDetail::new(reason)));
            return None;
        }

        let request = Request::new(kind, reply, options.request_id.clone(), self.permit.take());
        Some(request.since(self.arrived).traced(self.traced.take()))
    }
}

impl Request {
    /// A request that starts now.
    pub fn new(kind: Kind, reply: Reply, request_id: Bytes, permit: Option<Permit>) -> Request {
        Request {
            reply,
            kind,
            subject: Subject::Unknown,
            started: clock::lately(),
            request_id,
            permit,
            traced: None,
            typed_bytes: 0,
        }
    }

    /// Counts the request's latency from `arrived`.
    pub(super) fn since(self, arrived: Instant) -> Request {
        Request { started: arrived, ..self }
    }

    pub(super) fn traced(self, traced: Option<Box<Traced>>) -> Request {
        Request { traced, ..self }
    }

    /// Names the call and its table, for the ranking of statements, the statistics of tables and the slow log.
    pub(super) fn describe(&mut self, rpc: Rpc, table: &TableView) {
        self.subject = Subject::Rpc(rpc, table.keyspace.clone(), table.table.clone());
    }

    fn attribution(&self) -> Attribution<'_> {
        Attribution { subject: &self.subject, permit: self.permit.as_ref() }
    }

    pub(super) fn account(&self) -> Option<&Account> {
        self.permit.as_ref()?.account.as_deref()
    }

    /// Pairs a resolved operation with this request, or answers with the error.
    pub(super) fn with<T>(self, resolved: Result<T, v1::Error>) -> Option<(T, Request)> {
        match resolved {
            Ok(operation) => Some((operation, self)),
            Err(error) => {
                self.fail(error);
                None
            }
        }
    }

    /// Answers with the result of a write.
    pub fn finish_write(self, result: Result<WriteResult, Failure>) {
        self.finish(encode_write(result));
    }

    /// Answers with an error.
    pub fn fail(self, error: v1::Error) {
        self.finish(Answer::Error(Box::new(error)));
    }

    /// Answers a request that has read nothing.
    pub fn finish(self, answer: Answer) {
        self.finish_with_cost(answer, &ReadCost::default());
    }

    pub(super) fn finish_with_cost(self, mut answer: Answer, cost: &ReadCost) {
        if let Some(page) = page_of(&answer)
            && self.account().is_some_and(|account| account.memory.is_exhausted())
            && page.encoded_len() >= SMALL_BYTES
        {
            answer = Answer::Error(Box::new(memory::refusal()));
        }

        let elapsed_us = clock::lately().since_us(self.started);
        let code = match &answer {
            Answer::Error(error) => error.status_code(),
            _ => tonic::Code::Ok,
        };
        let rows = page_of(&answer).map_or(0, |page| page.rows.len());
        self.attribution().count(Totals::of_call(code, elapsed_us, rows, cost));

        // Batch parts and forwarded writes are counted where the client's request arrived.
        if !matches!(self.reply, Reply::Part(..) | Reply::Peer(..)) {
            metrics::request(self.kind, code, elapsed_us);
        }
        if let Some(table) = self.subject.table().filter(|_| !matches!(self.reply, Reply::Peer(..))) {
            metrics::tables::TABLES.record(table, self.kind, code, elapsed_us, cost);
        }
        if self.kind == Kind::Read {
            metrics::read_cost(cost);
        }
        if elapsed_us > crate::settings::slow_us() {
            self.log_slow(elapsed_us, code, &answer, cost);
        }

        if let Some(traced) = &self.traced {
            traced.finish(&self.subject, &answer);
        }
        if let Some(account) = self.account().filter(|_| page_of(&answer).is_some()) {
            self.reply.count_typed(&account.memory, self.typed_bytes);
        }
        self.reply.send(answer);
    }

    fn log_slow(&self, elapsed_us: u64, code: tonic::Code, answer: &Answer, cost: &ReadCost) {
        let warnings: &[String] = match answer {
            Answer::Write(write) => &write.warnings,
            Answer::Batch(batch) => &batch.warnings,
            Answer::Page(page) => &page.warnings,
            Answer::Executed(_) | Answer::Prepared(_) | Answer::Conditional(_) => &[],
            Answer::Error(error) => std::slice::from_ref(&error.message),
        };
        let traceparent = self.traced.as_ref().and_then(|traced| traced.parent);
        let identity = slow_log::Identity { request_id: &self.request_id, traceparent };
        slow_log::log(self.kind, identity, elapsed_us, code, warnings, cost, &self.attribution());
    }
}

/// The rows in the answer to a request that has changed nothing.
fn page_of(answer: &Answer) -> Option<&v1::ReadPage> {
    match answer {
        Answer::Page(page) => Some(page),
        Answer::Conditional(write) => match &write.result {
            Some(Decision::Current(page)) => Some(page),
            _ => None,
        },
        _ => None,
    }
}

impl Reply {
    /// Counts the typed values of the answer that is about to be sent. A Pipe encodes them at once, but a call only
    /// when the lane next runs its task. Until then, other reads must not pile up more of them.
    pub(in crate::coordinate) fn count_typed(&self, memory: &Memory, bytes: usize) {
        if bytes < TYPED_COUNTED_BYTES_MIN || !matches!(self, Reply::Unary(_)) {
            return;
        }

        let charge = memory.total.charge(bytes);
        spawn(async move {
            tokio::task::yield_now().await;
            drop(charge);
        });
    }

    /// Sends the answer. The caller may have left.
    pub fn send(self, answer: Answer) {
        match self {
            Reply::Unary(sender) => drop(sender.send(answer)),
            Reply::Pipe(queue, id) => queue.push(v1::PipeAnswer { id, result: Some(answer) }),
            Reply::Peer(queue, id) => queue.send(v1::PeerReply { id, result: Some(peer_answer(answer)), trace: None }),
            Reply::Part(batch, part) => batch.finish_part(part, answer),
        }
    }
}

/// The answer to a forwarded write in the peer protocol.
pub(in crate::coordinate) fn peer_answer(answer: Answer) -> v1::peer_reply::Result {
    v1::peer_reply::Result::Answer(Box::new(v1::PipeAnswer { id: 0, result: Some(answer) }))
}
