//! Many operations in flight on one stream.
//!
//! ```text
//! call ─► slot, queue ─► Outgoing (the request stream drains the queue each time it is polled) ─► node
//! call ◄─ slot ◄──────── answers(): finds the slot by id ◄────────────────────────────────────── node
//! ```
//!
//! An id is a slot and the generation of its use: an answer that comes after its caller has gone meets another generation
//! and is dropped. No task and no map lookup per operation; its deadline is one timer of the runtime.
//!
//! **Invariant:** an operation is either in the queue (not sent, nothing can have happened), or sent (the outcome is
//! unknown until the answer). When a stream ends, every waiting caller is told which. No operation is sent after its
//! deadline.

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

/// Operations in one message, at most.
const MESSAGE_OPERATIONS_MAX: usize = 128;

/// Once a message holds so many bytes no further operation is added. One operation may be larger.
const MESSAGE_BYTES_FULL: usize = 64 << 10;

/// The answer of one operation, or how it failed.
pub(crate) type Answer = Result<pipe_answer::Result, Failure>;

/// The time limits of one request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Deadlines {
    /// The request has ended by this time, with all its attempts.
    pub(crate) request: Instant,
    /// It waits for a free slot no longer than this.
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
    /// Ids of operations with themselves, not sent yet. Those whose caller has gone are skipped.
    queue: VecDeque<PipeOperation>,
    /// Encodes them.
    message: SequenceBuilder<PipeOperation>,
    /// Counts uses of slots.
    generation: u32,
    /// The request stream, if it waits for something to send.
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

    /// The stream of requests, to be given to the call. There is one per pipe.
    pub(crate) fn outgoing(self: &Arc<Self>) -> Outgoing {
        Outgoing(self.clone())
    }

    /// Sends an operation and waits for its answer. The attempt's time starts once it has a slot.
    pub(crate) async fn call(&self, op: pipe_operation::Op, now: Instant, deadlines: &Deadlines) -> Answer {
        // Nearly always there is one, and then no timer is needed for it.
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

    /// Gives answers to their callers.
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

    /// The stream has ended: nothing more can be sent, and nothing more will be answered.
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
    /// Ends the use of a slot, if the id is that of its present use.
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
                // The node would end the stream over it, with all that is under way.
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

/// What the node is told: a little less than the caller waits, so that the node's own answer, which knows more, comes first.
fn server_timeout_ms(wait: Duration) -> u32 {
    let wait_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
    (wait_ms - (wait_ms / 10).min(100)).max(1)
}

/// A caller's place; dropping it before the answer frees the slot.
struct Ticket<'a> {
    pipe: &'a Pipe,
    id: u64,
    done: bool,
}

impl Ticket<'_> {
    /// Frees the slot; how far the operation had come, unless it was answered in the meantime.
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

/// The stream of requests: whatever is queued when it is polled.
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
