//! Many operations in flight on one stream.
//!
//! ```text
//! call ─► slot, queue ─► Outgoing (the request stream drains the queue each time it is polled) ─► node
//! call ◄─ slot ◄──────── answers(): finds the slot by id ◄────────────────────────────────────── node
//! ```
//!
//! An operation's ID consists of a slot and the generation of the slot's use. An answer that arrives after its caller
//! has left finds another generation, and is dropped. An operation needs no task and no map lookup, and its deadline is
//! one timer of the runtime.
//!
//! **Invariant:** an operation is either queued, in which case it cannot have had any effect, or sent, in which case
//! its outcome is unknown until the answer arrives. When a stream ends, every waiting caller learns which of the two
//! applies. No operation is sent after its deadline.
#![expect(clippy::result_large_err, reason = "an answer is as large as a failure")]

use std::cell::LazyCell;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_util::Stream;
use parking_lot::Mutex;
use slab::Slab;
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};
use tokio::time::{Instant, timeout_at};
use trefoil_proto::MESSAGE_BYTES_MAX;
use trefoil_proto::sequence::SequenceBuilder;
use trefoil_proto::v1::{self, InvalidDetail, PipeAnswer, PipeOperation, PipeRequest, pipe_answer, pipe_operation};

use crate::retry::Failure;

/// The maximum number of operations in one message.
const MESSAGE_OPERATIONS_MAX: usize = 128;

/// A message of this many bytes takes no further operation. A single operation may be larger.
const MESSAGE_BYTES_FULL: usize = 64 << 10;

/// The answer of one operation, or how it failed.
pub(crate) type Answer = Result<pipe_answer::Result, Failure>;

/// The time limits of one request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Deadlines {
    /// The deadline of the request, including all its attempts.
    pub(crate) request: Instant,
    /// The request waits for a free slot until this time at the latest.
    pub(crate) queue: Instant,
    /// The limit for one attempt, and separately for one wait in a node's queue.
    attempt: Duration,
}

impl Deadlines {
    /// The limits of a request whose `timeout` ends at `request`.
    ///
    /// Queueing stops early enough to leave a full attempt, or half of the timeout. Under sustained overload the head of
    /// a queue is always about to expire: without that reserve, every request sent would time out on the node.
    pub(crate) fn new(request: Instant, timeout: Duration, attempt: Duration) -> Deadlines {
        Deadlines { request, queue: request - attempt.min(timeout / 2), attempt }
    }
}

/// One stream's operations. Shared by callers, the request stream and the reader of answers.
#[derive(Debug)]
pub(crate) struct Pipe {
    state: Mutex<State>,
    permits: Semaphore,
}

#[derive(Debug, Default)]
struct State {
    slots: Slab<Slot>,
    /// The operations that have not been sent yet. Those whose caller has left are skipped.
    queue: VecDeque<PipeOperation>,
    /// The buffer in which queued operations are encoded.
    message: SequenceBuilder<PipeOperation>,
    /// Counts uses of slots.
    generation: u32,
    /// The waker of the request stream, if it is waiting for an operation to send.
    sender: Option<Waker>,
    closed: bool,
}

#[derive(Debug)]
struct Slot {
    generation: u32,
    progress: Progress,
    deadline: Instant,
    caller: oneshot::Sender<Answer>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    Queued,
    Sent,
}

impl Pipe {
    /// A pipe that holds at most `in_flight_max` operations; more callers wait their turn.
    pub(crate) fn new(in_flight_max: usize) -> Arc<Pipe> {
        Arc::new(Pipe { state: Mutex::default(), permits: Semaphore::new(in_flight_max) })
    }

    /// The stream of requests, to be passed to the gRPC call. There is one per pipe.
    pub(crate) fn outgoing(self: &Arc<Self>) -> Outgoing {
        Outgoing(self.clone())
    }

    /// Sends an operation and waits for its answer. The attempt's time starts once it has a slot.
    pub(crate) async fn call(&self, op: pipe_operation::Op, now: Instant, deadlines: &Deadlines) -> Answer {
        // A permit is nearly always free, and then no timer is needed to wait for one.
        let (_permit, now) = match self.permits.try_acquire() {
            Ok(permit) => (permit, now),
            Err(_) => Box::pin(self.wait_for_permit(deadlines.queue.min(now + deadlines.attempt))).await?,
        };
        let deadline = deadlines.request.min(now + deadlines.attempt);

        let Some((mut ticket, mut answer)) = self.enqueue(op, deadline) else {
            return Err(Failure::NotSent("the connection is closed".to_owned()));
        };

        match timeout_at(deadline, &mut answer).await {
            Ok(Ok(answer)) => {
                ticket.done = true;
                answer
            }
            // The pipe was dropped with its slots: the connection is gone.
            Ok(Err(_)) => Err(Failure::Lost),
            Err(_) => match ticket.give_up() {
                Some(Progress::Queued) => {
                    Err(Failure::NotSent("the connection is stalled; the request was not sent".to_owned()))
                }
                _ => answer.try_recv().unwrap_or(Err(Failure::NoAnswer)),
            },
        }
    }

    /// A permit, and the time at which it was obtained.
    async fn wait_for_permit(&self, until: Instant) -> Result<(SemaphorePermit<'_>, Instant), Failure> {
        match (timeout_at(until, self.permits.acquire()).await, Instant::now()) {
            (Ok(Ok(permit)), now) if now < until => Ok((permit, now)),
            (Ok(Err(_)), _) => Err(Failure::NotSent("the connection is closed".to_owned())),
            _ => Err(Failure::QueueTimeout),
        }
    }

    fn enqueue(&self, op: pipe_operation::Op, deadline: Instant) -> Option<(Ticket<'_>, oneshot::Receiver<Answer>)> {
        let (caller, answer) = oneshot::channel();
        let mut state = self.state.lock();
        if state.closed {
            return None;
        }

        state.generation = state.generation.wrapping_add(1);
        let generation = state.generation;
        let slot = state.slots.insert(Slot { generation, progress: Progress::Queued, deadline, caller });
        let id = u64::from(generation) << 32 | slot as u64;
        state.queue.push_back(PipeOperation { id, timeout_ms: 0, op: Some(op) });
        state.trim_queue();

        let sender = state.sender.take();
        drop(state);
        if let Some(sender) = sender {
            sender.wake();
        }
        Some((Ticket { pipe: self, id, done: false }, answer))
    }

    /// Delivers answers to their callers.
    pub(crate) fn answer(&self, answers: Vec<PipeAnswer>) {
        for PipeAnswer { id, result } in answers {
            let Some(slot) = self.state.lock().take(id) else { continue };
            let answer = match result {
                Some(pipe_answer::Result::Error(error)) => Err(Failure::Refused(*error)),
                Some(result) => Ok(result),
                None => Err(Failure::NoAnswer),
            };
            // A caller that has just gone does not want its answer.
            let _ = slot.caller.send(answer);
        }
    }

    /// Closes the pipe after its stream has ended, and fails all waiting callers.
    pub(crate) fn close(&self, reason: &str) {
        let mut state = self.state.lock();
        state.closed = true;
        state.queue.clear();
        let slots = std::mem::take(&mut state.slots);
        let sender = state.sender.take();
        drop(state);

        self.permits.close();
        for (_, slot) in slots {
            let failure = match slot.progress {
                Progress::Queued => Failure::NotSent(reason.to_owned()),
                Progress::Sent => Failure::Lost,
            };
            let _ = slot.caller.send(Err(failure));
        }

        if let Some(sender) = sender {
            sender.wake();
        }
    }
}

impl State {
    /// Frees a slot and returns it, unless `id` is from an earlier use of the slot.
    fn take(&mut self, id: u64) -> Option<Slot> {
        slot_of(&self.slots, id).map(|at| self.slots.remove(at))
    }

    /// Removes abandoned operations once they are most of the queue, so that it stays bounded while the stream is
    /// stalled. The amortized cost per operation is constant.
    fn trim_queue(&mut self) {
        if self.queue.len() > 2 * self.slots.len() {
            self.queue.retain(|queued| slot_of(&self.slots, queued.id).is_some());
        }
    }

    fn refuse(&mut self, id: u64, error: v1::Error) {
        if let Some(slot) = self.take(id) {
            // A caller that has just gone does not want its answer.
            let _ = slot.caller.send(Err(Failure::Refused(error)));
        }
    }

    fn next_message(&mut self) -> Option<PipeRequest> {
        let now = LazyCell::new(Instant::now);
        while self.message.count() < MESSAGE_OPERATIONS_MAX
            && self.message.bytes() < MESSAGE_BYTES_FULL
            && let Some(mut next) = self.queue.pop_front()
        {
            // Its caller may have left, or may not have noticed yet that the deadline has passed.
            let slot = slot_of(&self.slots, next.id).map(|at| &mut self.slots[at]);
            let Some(slot) = slot.filter(|slot| *now < slot.deadline) else { continue };
            next.timeout_ms = server_timeout_ms(slot.deadline - *now);

            let is_first = self.message.count() == 0;
            let room = if is_first { MESSAGE_BYTES_MAX } else { MESSAGE_BYTES_FULL - self.message.bytes() };
            match self.message.push(&next, room) {
                Ok(_) => slot.progress = Progress::Sent,
                // The node would end the stream because of this operation, which would fail all others in flight.
                Err(bytes) if is_first => self.refuse(next.id, too_large(bytes)),
                Err(_) => {
                    self.queue.push_front(next);
                    break;
                }
            }
        }

        (self.message.count() > 0).then(|| self.message.take())
    }
}

/// The index of the slot that `id` names, unless the slot was freed or reused since.
fn slot_of(slots: &Slab<Slot>, id: u64) -> Option<usize> {
    let at = (id & u64::from(u32::MAX)) as usize;
    slots.get(at).is_some_and(|slot| u64::from(slot.generation) == id >> 32).then_some(at)
}

fn too_large(bytes: usize) -> v1::Error {
    let reason =
        format!("the request has {bytes} bytes, over the limit of {MESSAGE_BYTES_MAX}; split it into smaller ones");
    v1::Error::invalid(InvalidDetail::new(reason))
}

/// The timeout that is sent to the node. It is slightly shorter than the caller's wait, so that the node's own, more
/// informative error arrives first.
fn server_timeout_ms(wait: Duration) -> u32 {
    let wait_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
    (wait_ms - (wait_ms / 10).min(100)).max(1)
}

/// A caller's claim on a slot. Dropping it before the answer arrives frees the slot.
struct Ticket<'a> {
    pipe: &'a Pipe,
    id: u64,
    done: bool,
}

impl Ticket<'_> {
    /// Frees the slot. Returns how far the operation had come, or `None` if it was answered in the meantime.
    fn give_up(&mut self) -> Option<Progress> {
        self.done = true;
        self.pipe.state.lock().take(self.id).map(|slot| slot.progress)
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        if !self.done {
            self.give_up();
        }
    }
}

/// The stream of requests. Each poll makes a message of queued operations.
#[derive(Debug)]
pub(crate) struct Outgoing(Arc<Pipe>);

impl Stream for Outgoing {
    type Item = PipeRequest;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<PipeRequest>> {
        let mut state = self.0.state.lock();
        if let Some(message) = state.next_message() {
            return Poll::Ready(Some(message));
        }

        if state.closed {
            return Poll::Ready(None);
        }
        state.sender = Some(context.waker().clone());
        Poll::Pending
    }
}

#[cfg(test)]
mod tests;
