//! Keeps a change stream going: calls a node, and after a failure another one with the last cursor.

use std::error::Error as _;
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tonic::{Code, Status, Streaming};
use trefoil_model::NodeId;
use trefoil_proto::v1::changes_client::ChangesClient;
use trefoil_proto::v1::{self, ChangesRequest, Outcome};

use super::batch::ChangeBatch;
use super::columns::ChangeSchema;
use super::stopwatch::Stopwatch;
use crate::client::Client;
use crate::cluster_check;
use crate::error::{Error, Result, causes};
use crate::retry::backoff;
use crate::transport::Channel;

/// A node that sends nothing for this long is abandoned.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// A node that only reports waiting for this long is abandoned too, because it may be cut off from the replicas.
const WAITING_MAX: Duration = Duration::from_secs(15);

/// The defaults of `retry_for`, before and after the first batch.
const RETRY_AT_START: Duration = Duration::from_secs(30);
const RETRY_LATER: Duration = Duration::from_secs(300);

/// This many internal errors end the stream, unless a healthy call comes between them.
const INTERNAL_ERRORS_MAX: u32 = 8;

/// A call counts as healthy after this many cursors. One is too few: a node may send it before an event that always
/// fails.
const HEALTHY_CURSORS: u32 = 3;

/// The flow-control window of a call. A new change may wait behind this many bytes of a snapshot.
const WINDOW_BYTES: u32 = 256 << 10;

/// The size limit of a batch. It is large because an event is never split, and a row can be larger than any write.
const BATCH_BYTES_MAX: usize = 256 << 20;

/// The state of a change stream between two batches.
pub(crate) struct Follower {
    client: Client,
    /// The request of the next call, with the last cursor.
    request: ChangesRequest,
    retry_for: Option<Duration>,
    /// The longest wait for a batch.
    pub(crate) silence_max: Duration,
    call: Option<Call>,
    schema: Option<Arc<ChangeSchema>>,
    /// The time spent waiting since a node last sent a batch.
    stopwatch: Stopwatch,
    /// The nodes that were called since the last healthy call, including that one; the latest is last.
    tried: Vec<NodeId>,
    /// The address of the node that was called last.
    address: String,
    /// Failures since the last healthy call.
    failures: u32,
    /// The number of internal errors among those failures.
    internal_errors: u32,
}

/// An open call of one node.
struct Call {
    batches: Streaming<v1::ChangeBatch>,
    _connection: Channel,
    /// The cursors that the node has sent while it was not waiting.
    cursors: u32,
    complete_through_us: Option<i64>,
    /// For how long the node has been waiting without any progress.
    waiting: Duration,
}

impl Follower {
    pub(crate) fn new(client: Client, request: ChangesRequest, retry_for: Option<Duration>) -> Follower {
        Follower {
            client,
            request,
            retry_for,
            silence_max: SILENCE_MAX,
            call: None,
            schema: None,
            stopwatch: Stopwatch::default(),
            tried: Vec::new(),
            address: String::new(),
            failures: 0,
            internal_errors: 0,
        }
    }

    /// The step of `try_unfold`, which keeps this future when the application cancels a wait.
    pub(crate) async fn next(mut self) -> Result<Option<(ChangeBatch, Follower)>> {
        loop {
            let error = match self.receive().await {
                Ok(batch) => return Ok(Some((batch, self))),
                Err(error) => error,
            };
            if !self.may_retry(&error) {
                return Err(error);
            }

            if let Some(schema) = self.schema.clone() {
                let waiting_for = Some(format!("reconnecting after an error: {error}"));
                let notice = ChangeBatch {
                    schema,
                    events: Vec::new(),
                    cursor: None,
                    complete_through_us: None,
                    started_at_us: None,
                    waiting_for,
                    followed_through_us: None,
                    completed_snapshots: Vec::new(),
                    gaps: Vec::new(),
                };
                return Ok(Some((notice, self)));
            }
        }
    }

    /// The next batch of the open call, or of a new one. A failure ends the call.
    async fn receive(&mut self) -> Result<ChangeBatch> {
        let mut call = match self.call.take() {
            Some(call) => call,
            None => self.open().await?,
        };
        let message = self.stopwatch.within(self.silence_max, call.batches.message()).await;
        let message = message.ok_or_else(|| self.silent())?.map_err(|status| self.failed(&status))?;
        let message = message.ok_or_else(|| self.lost("the node closed the stream"))?;

        let batch = ChangeBatch::from_wire(message, self.schema.as_ref())?;
        self.schema = Some(batch.schema.clone());
        if let Some(cursor) = &batch.cursor {
            self.request.cursors = vec![cursor.clone()];
        }

        call.note(&batch, take(&mut self.stopwatch.waited));
        if call.cursors >= HEALTHY_CURSORS {
            self.failures = 0;
            self.internal_errors = 0;
            self.tried = self.tried.pop().into_iter().collect();
        }
        if call.waiting < WAITING_MAX {
            self.call = Some(call);
        }
        Ok(batch)
    }

    async fn open(&mut self) -> Result<Call> {
        if self.failures > 0 {
            let pause = backoff(self.failures, rand::random_range(0.5..=1.0));
            sleep(pause).await;
            self.stopwatch.waited += pause;
        }

        let shared = self.client.shared.clone();
        let chosen = self.stopwatch.within(SILENCE_MAX, shared.choose_gateway(&self.request, &self.tried)).await;
        let gateway = chosen.ok_or_else(|| self.silent())??;
        self.tried.retain(|tried| *tried != gateway.node);
        self.tried.push(gateway.node);
        self.address = gateway.address;

        // On a shared connection, a few unread streams would use up the flow-control window of all requests.
        let connecting = shared.transport().connect_with_window(&self.address, Some(&gateway.cluster), WINDOW_BYTES);
        let connected = self.stopwatch.within(SILENCE_MAX, connecting).await;
        let channel = connected.ok_or_else(|| self.silent())?.map_err(|broken| self.lost(broken.reason()))?;

        let mut service = ChangesClient::new(channel.clone()).max_decoding_message_size(BATCH_BYTES_MAX);
        let response = self.stopwatch.within(SILENCE_MAX, service.read_changes(self.request.clone())).await;
        let response = response.ok_or_else(|| self.silent())?.map_err(|status| self.failed(&status))?;
        let confirmed = cluster_check::confirm(&channel, response.metadata(), &gateway.cluster).await;
        confirmed.map_err(|broken| self.lost(broken.reason()))?;

        let batches = response.into_inner();
        Ok(Call { batches, _connection: channel, cursors: 0, complete_through_us: None, waiting: Duration::ZERO })
    }

    /// Counts and logs a failure, and decides whether another call follows.
    fn may_retry(&mut self, error: &Error) -> bool {
        match error.code() {
            Code::InvalidArgument
            | Code::NotFound
            | Code::FailedPrecondition
            | Code::OutOfRange
            | Code::Unauthenticated
            | Code::PermissionDenied
            | Code::Unimplemented => return false,
            Code::Unavailable | Code::DeadlineExceeded | Code::Aborted | Code::ResourceExhausted | Code::Cancelled => {}
            _ => self.internal_errors += 1,
        }

        self.failures = self.failures.saturating_add(1);
        if self.failures.is_power_of_two() {
            let ChangesRequest { keyspace, table, .. } = &self.request;
            let failures = self.failures;
            tracing::warn!(target: crate::LOG_TARGET, %keyspace, %table, %error, failures, "change stream interrupted");
        }

        let default = if self.schema.is_some() { RETRY_LATER } else { RETRY_AT_START };
        self.internal_errors < INTERNAL_ERRORS_MAX && self.stopwatch.waited < self.retry_for.unwrap_or(default)
    }

    fn failed(&self, status: &Status) -> Error {
        // Only a failure of the transport has a source.
        if let Some(source) = status.source() {
            return self.lost(&causes(source));
        }

        Error::Refused {
            error: Box::new(v1::Error::from_status(status)),
            outcome: Outcome::NotApplied,
            attempts: self.failures.saturating_add(1),
        }
    }

    fn silent(&self) -> Error {
        self.lost("the node is silent")
    }

    fn lost(&self, reason: &str) -> Error {
        Error::NoAnswer {
            outcome: Outcome::NotApplied,
            waited: self.stopwatch.waited,
            attempts: self.failures.saturating_add(1),
            reason: format!("{}: {reason}", self.address),
        }
    }
}

impl Call {
    /// Records a batch that arrived after a wait of this length.
    fn note(&mut self, batch: &ChangeBatch, waited: Duration) {
        let is_waiting = batch.waiting_for.is_some();
        let has_advanced = !batch.events.is_empty() || batch.complete_through_us > self.complete_through_us;

        self.waiting = if is_waiting && !has_advanced { self.waiting + waited } else { Duration::ZERO };
        self.complete_through_us = batch.complete_through_us;
        self.cursors = self.cursors.saturating_add(u32::from(batch.cursor.is_some() && !is_waiting));
    }
}
