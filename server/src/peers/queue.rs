//! The send queues of streams between nodes. Whenever a stream can take more, the queued items go into one message.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::Notify;
use trefoil_cluster::overload::{Budget, Charge, SMALL_BYTES};
use trefoil_cluster::requests::trace::Trace;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::NodeId;
use trefoil_proto::MESSAGE_BYTES_MAX;
use trefoil_proto::convert::batch;
use trefoil_proto::v1::{PeerFailure, PeerFailureKind, PeerMessage, PeerOperation, PeerReply, Ping, peer_reply};

use super::compression::{Choice, LinkCompression, Method};
use super::lane_load;
use super::parts::{PAYLOAD_BYTES_MAX, Parts};
use super::trace::answered;
use super::wan::Meter;
use crate::memory::pressure;
use crate::metrics::zones::{Class, count_sent};

/// The maximum number of operations or replies in one message.
const BATCH_ITEMS: usize = 128;

/// A message takes no further item once it has this many bytes.
const BATCH_BYTES: usize = 64 << 10;

/// The maximum bytes of operations queued for one peer, beyond which more are refused. It is also the limit of queued
/// replies, beyond which no more of the peer's operations are accepted.
const QUEUE_BYTES_MAX: usize = 32 << 20;

/// The maximum size of an operation or reply, in bytes. Together with the rest of its message it must not exceed the
/// message size limit, because that would end the stream and everything in flight on it.
pub const ITEM_BYTES_MAX: usize = MESSAGE_BYTES_MAX - BATCH_BYTES - (1 << 10);

/// Bytes of replies in parts that may wait for one peer before more are refused. They do not count for
/// [`QUEUE_BYTES_MAX`], so that reads of a very large row do not stop the peer's other operations.
const LARGE_REPLIES_BYTES_MAX: usize = 128 << 20;

/// Bytes of replies that may wait for a peer even if the node is short of memory.
const ASSURED_BYTES: usize = 4 << 20;

/// The send queue of one stream. Both kinds of streams between nodes use it, and each fills only its own parts.
#[derive(Default)]
pub struct Outbox {
    state: Mutex<State>,
    drained: Notify,
}

#[derive(Default)]
struct State {
    operations: Queue<PeerOperation>,
    replies: Queue<PeerReply>,
    /// Replies that exceed one message. Their parts alternate with ordinary messages.
    large_replies: VecDeque<Parts>,
    /// The memory budget of the replies, and their charge against it.
    memory: Option<(Arc<Budget>, Charge)>,
    meter: Meter,
    compression: Choice,
    /// Whether the last message was a part.
    sent_part: bool,
    /// Whether the writer has found the queue empty since the last call of `stayed_busy`.
    was_idle: bool,
    ping: Option<Ping>,
    /// The latest replication report. It replaces an unsent one, because each report repeats what the peer has not yet
    /// received of earlier ones.
    report: Option<Bytes>,
    /// The number of operations that were accepted and have no reply yet.
    open: usize,
    waker: Option<Waker>,
    /// No more operations are accepted, and the stream ends with the last reply.
    ended: bool,
    closed: bool,
}

/// Queued items, each with its size in bytes, and their total size.
struct Queue<T> {
    items: VecDeque<(usize, T)>,
    bytes: usize,
}

/// Why an operation was not queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refused {
    /// Too many bytes are queued for this peer.
    Full,
    /// The operation does not fit in a message.
    TooLarge,
    /// The stream has ended.
    Closed,
}

impl Outbox {
    /// Queues an operation.
    pub fn operation(&self, operation: PeerOperation) -> Result<(), Refused> {
        let size = operation.encoded_len();
        let mut state = self.state.lock();
        if state.closed || state.ended {
            return Err(Refused::Closed);
        }
        if size > ITEM_BYTES_MAX {
            return Err(Refused::TooLarge);
        }
        if state.operations.bytes + size > QUEUE_BYTES_MAX || pressure::closes_queue(state.operations.bytes) {
            return Err(Refused::Full);
        }

        state.operations.push(size, operation);
        state.wake();
        Ok(())
    }

    /// Removes the operations that have not been sent.
    pub(super) fn take_unsent(&self) -> Vec<PeerOperation> {
        std::mem::take(&mut self.state.lock().operations).items.into_iter().map(|(_, operation)| operation).collect()
    }

    /// Records that `operations` more were accepted, each of which will get a reply.
    pub(super) fn opened(&self, operations: usize) {
        self.state.lock().open += operations;
    }

    /// Records that the peer reads packed frames.
    pub(super) fn allow_packed_frames(&self) {
        self.state.lock().compression.is_stream_accepted = true;
    }

    /// Sets how messages to `peer` are counted and compressed. The link's lane calls this with every heartbeat.
    pub(super) fn locate(&self, metadata: &ClusterState, own: NodeId, peer: NodeId, setting: LinkCompression) {
        let meter = Meter::between(metadata, own, peer);
        let is_busy = lane_load::is_busy();

        let mut state = self.state.lock();
        state.compression.review(setting, meter.destination, is_busy);
        state.meter = meter;
    }

    /// Queues a reply. Replies are never refused, because their operations were already accepted.
    fn reply(&self, reply: PeerReply) {
        let mut state = self.state.lock();
        state.open = state.open.saturating_sub(usize::from(is_last(&reply)));
        if !state.closed {
            state.push_reply(reply);
            state.count_replies();
            state.wake();
        }
    }

    /// Whether the writer has been busy without a pause since the last call.
    pub(super) fn stayed_busy(&self) -> bool {
        let mut state = self.state.lock();
        !std::mem::take(&mut state.was_idle) && state.waker.is_none()
    }

    /// Whether so many replies are queued that no more operations are accepted.
    pub(super) fn is_full(&self) -> bool {
        self.state.lock().replies.bytes >= QUEUE_BYTES_MAX
    }

    /// Waits until the peer has read enough of its replies, or has disconnected.
    pub(super) async fn room(&self) {
        while self.is_full() {
            // If a message was taken since the check, it has left a permit, so no wakeup is lost.
            self.drained.notified().await;
        }
    }

    /// Sends a report with the next message. Returns false if the stream is closed, or if the report fits in no
    /// message.
    pub fn report(&self, report: Bytes) -> bool {
        let mut state = self.state.lock();
        if state.closed || report.len() > ITEM_BYTES_MAX {
            return false;
        }
        state.report = Some(report);
        state.wake();
        true
    }

    /// Sends a ping with the next message.
    pub fn ping(&self, ping: Ping) {
        let mut state = self.state.lock();
        if !state.closed {
            state.ping = Some(ping);
            state.wake();
        }
    }

    /// Accepts no more operations. The stream ends after those that are queued, or after the reply to the last one.
    pub(super) fn end(&self) {
        let mut state = self.state.lock();
        state.ended = true;
        state.wake();
    }

    /// Ends the stream; what is queued is dropped.
    pub fn close(&self) {
        let mut state = self.state.lock();
        state.wake();
        *state = State { closed: true, ..State::default() };
        drop(state);
        self.drained.notify_one();
    }
}

/// Whether a reply ends its operation. Only a relayed write has several.
pub(super) fn is_last(reply: &PeerReply) -> bool {
    !matches!(&reply.result, Some(peer_reply::Result::Relayed(answers)) if answers.more)
}

impl State {
    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    fn count_replies(&mut self) {
        if let Some((_, charge)) = &mut self.memory {
            let bytes = self.replies.bytes + self.large_replies.iter().map(Parts::bytes_left).sum::<usize>();
            charge.resize(bytes - bytes % SMALL_BYTES);
        }
    }

    /// Queues a reply whole or in parts, or else the failure that says why it cannot be sent.
    fn push_reply(&mut self, reply: PeerReply) {
        let size = reply.encoded_len();
        if size <= ITEM_BYTES_MAX {
            return self.replies.push(size, reply);
        }

        let waiting: usize = self.large_replies.iter().map(Parts::bytes_left).sum();
        let (kind, message) = if size > PAYLOAD_BYTES_MAX {
            (PeerFailureKind::TooLarge, format!("the reply is {size} bytes; the limit is {PAYLOAD_BYTES_MAX}"))
        } else if waiting >= LARGE_REPLIES_BYTES_MAX {
            (PeerFailureKind::Overloaded, format!("{waiting} bytes of large replies are waiting to be sent"))
        } else {
            return self.large_replies.push_back(Parts::of(reply.encode_to_vec().into()));
        };

        let failure = PeerFailure { kind: kind.into(), message };
        let reply = PeerReply { id: reply.id, result: Some(peer_reply::Result::Failure(failure)), trace: reply.trace };
        self.replies.push(reply.encoded_len(), reply);
    }

    fn next_message(&mut self) -> Option<PeerMessage> {
        let queued_bytes = self.operations.bytes + self.replies.bytes;
        let message = match self.sent_part {
            true => self.next_batch().or_else(|| self.next_part()),
            false => self.next_part().or_else(|| self.next_batch()),
        }?;

        self.count_replies();
        self.sent_part = message.reply_part.is_some();
        if let Some(to) = self.meter.destination {
            let part_bytes = message.reply_part.as_ref().map_or(0, |part| part.data.len());
            count_sent(to, Class::Request, queued_bytes - self.operations.bytes - self.replies.bytes + part_bytes);
            count_sent(to, Class::Heartbeat, message.ping.as_ref().map_or(0, Ping::encoded_len) + message.report.len());
        }
        Some(message)
    }

    fn next_part(&mut self) -> Option<PeerMessage> {
        let part = self.large_replies.front_mut()?.next()?;
        if part.last {
            self.large_replies.pop_front();
        }
        Some(PeerMessage { reply_part: Some(part), ..PeerMessage::default() })
    }

    fn next_batch(&mut self) -> Option<PeerMessage> {
        let is_empty = self.operations.items.is_empty() && self.replies.items.is_empty();
        if is_empty && self.ping.is_none() && self.report.is_none() {
            return None;
        }

        // A large report is sent in a message of its own.
        if self.report.as_ref().is_some_and(|report| report.len() > BATCH_BYTES) {
            let report = self.report.take().unwrap_or_default();
            return Some(PeerMessage { report, ..PeerMessage::default() });
        }

        Some(PeerMessage {
            operations: self.operations.take_batch(),
            replies: self.replies.take_batch(),
            ping: self.ping.take(),
            report: self.report.take().unwrap_or_default(),
            ..PeerMessage::default()
        })
    }
}

impl<T> Default for Queue<T> {
    fn default() -> Queue<T> {
        Queue { items: VecDeque::new(), bytes: 0 }
    }
}

impl<T> Queue<T> {
    fn push(&mut self, size: usize, item: T) {
        self.bytes += size;
        self.items.push_back((size, item));
    }

    fn take_batch(&mut self) -> Vec<T> {
        let mut batch = Vec::with_capacity(self.items.len().min(BATCH_ITEMS));
        let mut bytes = 0;
        while batch.len() < BATCH_ITEMS
            && bytes < BATCH_BYTES
            && let Some((size, item)) = self.items.pop_front()
        {
            bytes += size;
            batch.push(item);
        }
        self.bytes -= bytes;
        batch
    }
}

/// An [`Outbox`] as the stream that drains it, beginning with a hello.
pub struct Outgoing {
    first: Option<PeerMessage>,
    outbox: Arc<Outbox>,
    /// The meter and the compression method of the latest message.
    pub(super) meter: Meter,
    pub(super) method: Method,
}

impl Outgoing {
    /// A stream whose first message is `first`.
    pub fn new(first: PeerMessage, outbox: Arc<Outbox>) -> Outgoing {
        Outgoing { first: Some(first), outbox, meter: Meter::default(), method: Method::Plain }
    }

    pub(super) fn poll_message(&mut self, context: &Context<'_>) -> Poll<Option<PeerMessage>> {
        if let Some(first) = self.first.take() {
            return Poll::Ready(Some(first));
        }

        let mut state = self.outbox.state.lock();
        if let Some(message) = state.next_message() {
            self.outbox.drained.notify_one();
            let has_requests = !message.operations.is_empty() || !message.replies.is_empty() || state.sent_part;
            self.method = state.compression.method(has_requests);
            self.meter = state.meter.clone();
            drop(state);
            return Poll::Ready(Some(if self.method == Method::Block { batch::compress(message) } else { message }));
        }

        if state.closed || (state.ended && state.open == 0) {
            return Poll::Ready(None);
        }
        state.was_idle = true;
        state.waker = Some(context.waker().clone());
        Poll::Pending
    }
}

/// The reply stream of the answering side, which closes its outbox when it is dropped.
pub struct OutgoingReplies(Outgoing);

impl OutgoingReplies {
    pub(crate) fn messages(&mut self) -> &mut Outgoing {
        &mut self.0
    }
}

impl Drop for OutgoingReplies {
    fn drop(&mut self) {
        self.0.outbox.close();
    }
}

/// The queue for the replies to one peer's operations.
#[derive(Clone)]
pub struct ReplyQueue(pub(super) Arc<Outbox>, Option<Trace>);

impl ReplyQueue {
    /// A queue and the stream that drains it, beginning with `first`.
    pub fn open(first: PeerMessage) -> (ReplyQueue, OutgoingReplies) {
        let outbox = Arc::new(Outbox::default());
        (ReplyQueue(outbox.clone(), None), OutgoingReplies(Outgoing::new(first, outbox)))
    }

    /// The same queue for one operation, whose replies carry the steps of `trace`.
    pub(crate) fn traced(&self, trace: Trace) -> ReplyQueue {
        ReplyQueue(self.0.clone(), Some(trace))
    }

    /// Counts the waiting replies against `budget` from now on.
    pub(crate) fn count_against(&self, budget: &Arc<Budget>) {
        self.0.state.lock().memory.get_or_insert_with(|| (budget.clone(), budget.charge(0)));
    }

    /// Whether another large page may be queued.
    pub(crate) fn has_room(&self) -> bool {
        let state = self.0.state.lock();
        state.memory.as_ref().is_none_or(|(budget, charge)| charge.bytes() < ASSURED_BYTES || budget.has_room(0))
    }

    /// Sends a reply together with whatever else is ready. The reply is dropped if the stream has ended.
    pub fn send(&self, mut reply: PeerReply) {
        if let Some(trace) = &self.1 {
            reply.trace = Some(answered(trace));
        }
        self.0.reply(reply);
    }
}

#[cfg(test)]
mod tests;
