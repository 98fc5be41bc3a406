//! The operations in flight on one request thread.

use slab::Slab;
use trefoil_model::{Instant, NodeId, Stamp};

use super::batch::Batch;
use super::handoff::Handoff;
use super::host::Callers;
use super::read::search::{Asked, Copysets, Fetch, Search, ViewRead};
use super::read::{LatencyTracker, ReadSession};
use super::replica::relay::Relay;
use super::replica::schema_wait::SchemaWait;
use super::replica::serve::Served;
use super::serial::Proposer;
use super::trace::Trace;
use super::write::Write;
use super::write::counters::CounterWrite;
use super::write::forward::Forward;
use super::write::hints::HintInFlight;
use super::write::waiting::Unstamped;

/// The due time of an operation without a deadline.
pub(super) const NEVER: Instant = Instant(u64::MAX);

/// The lasting state of one request thread.
pub struct InFlight<C: Callers> {
    pub(super) ops: Ops<C>,
    pub(super) schema_wait: SchemaWait<C>,
    pub(super) latency: LatencyTracker,
    pub(super) copysets: Copysets,
}

/// One operation.
pub(super) enum Op<C: Callers> {
    /// A write that this node coordinates.
    Write(Box<Write<C>>),
    /// A write or increment that waits for a timestamp.
    Unstamped(Box<Unstamped<C>>),
    /// A read that this node coordinates.
    Read(Box<ReadSession<C>>),
    /// A read with a filter that this node coordinates.
    Search(Box<Search<C>>),
    /// A read of a materialized view that this node coordinates.
    View(Box<ViewRead<C>>),
    /// A read of the candidates of a `Search` or a `View`.
    Fetch(Box<Fetch>),
    /// A request of a `Search`, a `View` or a `Fetch` to a replica.
    Asked(Asked),
    /// A write that another node coordinates for this one.
    Forward(Box<Forward<C>>),
    /// An increment that waits for the node's own replica.
    Counter(Box<CounterWrite<C>>),
    /// A conditional write or a serial read that this node leads.
    Serial(Box<Proposer<C>>),
    /// A logged batch that waits for its writes.
    Batch(Box<Batch<C>>),
    /// A conditional write, a serial read or an encoded mutation, such as a part of a batch, that another node runs for
    /// this one.
    Handoff(Box<Handoff<C>>),
    /// A peer's request that waits for the node's own replica.
    Served(Served<C>),
    /// A write from another region that this node relays.
    Relay(Box<Relay<C>>),
    /// A hint that was sent.
    Hint(Box<HintInFlight>),
    /// The id is reserved for an operation that is being worked on in the current call.
    Active,
}

impl<C: Callers> Op<C> {
    /// When the operation needs attention even without a reply.
    fn due(&self) -> Instant {
        match self {
            Op::Write(write) => write.due(),
            Op::Unstamped(unstamped) => unstamped.retry_at,
            Op::Read(read) => read.due(),
            Op::Search(search) => search.due(),
            Op::View(read) => read.due(),
            Op::Fetch(fetch) => fetch.due(),
            Op::Asked(asked) => asked.deadline,
            Op::Forward(forward) => forward.deadline(),
            Op::Counter(counter) => counter.due().unwrap_or(NEVER),
            Op::Relay(relay) => relay.due,
            Op::Hint(hint) => hint.deadline,
            Op::Serial(proposer) => proposer.due(),
            Op::Handoff(handoff) => handoff.deadline,
            // The node's own replica always replies, and writes end by their deadline.
            Op::Served(_) | Op::Batch(_) | Op::Active => NEVER,
        }
    }

    fn waits_for(&self, node: NodeId) -> bool {
        match self {
            Op::Write(write) => write.waits_for(node),
            Op::Read(read) => read.waits_for(node),
            Op::Asked(asked) => asked.node == node,
            Op::Forward(forward) => forward.node == node,
            Op::Relay(relay) => relay.waits_for(node),
            Op::Hint(hint) => hint.node == node,
            Op::Serial(proposer) => proposer.waits_for(node),
            Op::Handoff(handoff) => handoff.node == node,
            Op::Unstamped(_)
            | Op::Search(_)
            | Op::View(_)
            | Op::Fetch(_)
            | Op::Counter(_)
            | Op::Batch(_)
            | Op::Served(_)
            | Op::Active => false,
        }
    }
}

impl<C: Callers> Default for InFlight<C> {
    fn default() -> InFlight<C> {
        let ops = Ops { slots: Slab::new(), generation: 0, trace: None };
        InFlight {
            ops,
            schema_wait: SchemaWait::default(),
            latency: LatencyTracker::default(),
            copysets: Copysets::default(),
        }
    }
}

impl<C: Callers> InFlight<C> {
    /// Whether nothing is in flight, so that no sweep is needed.
    pub fn is_idle(&self) -> bool {
        self.ops.slots.is_empty() && self.schema_wait.is_empty()
    }

    /// The trace of the operation with this id, if it has one and has not ended.
    pub fn trace_of(&self, id: u64) -> Option<&Trace> {
        let slot = self.ops.slots.get(slot_of(id))?;
        slot.trace.as_ref().filter(|_| u64::from(slot.generation) == id >> 32)
    }

    /// Whether a peer waits for the node's own replica or for relayed answers.
    pub fn is_serving_peers(&self) -> bool {
        self.ops.slots.iter().any(|(_, slot)| matches!(slot.op, Op::Served(_) | Op::Relay(_)))
    }

    /// Whether this thread coordinates a write with a timestamp at or before `through`.
    pub fn has_write_through(&self, through: Stamp) -> bool {
        self.ops.slots.iter().any(|(_, slot)| match &slot.op {
            Op::Write(write) => write.stamp() <= through,
            Op::Counter(counter) => counter.stamp().is_some_and(|stamp| stamp <= through),
            _ => false,
        })
    }
}

/// The slab of operations. An id is a generation in the upper half and a slot in the lower half.
pub(super) struct Ops<C: Callers> {
    slots: Slab<Slot<C>>,
    generation: u32,
    /// The current trace, which new operations get.
    pub(super) trace: Option<Trace>,
}

struct Slot<C: Callers> {
    generation: u32,
    /// The operation's due time. It is kept outside the operation, so that a sweep over thousands of them dereferences
    /// none.
    due: Instant,
    op: Op<C>,
    trace: Option<Trace>,
}

impl<C: Callers> Ops<C> {
    /// Adds an operation and returns its id.
    pub(super) fn insert(&mut self, op: Op<C>) -> u64 {
        self.generation = self.generation.wrapping_add(1);
        let slot =
            self.slots.insert(Slot { generation: self.generation, due: op.due(), op, trace: self.trace.clone() });
        id_of(self.generation, slot)
    }

    /// Reserves an id. [`Ops::settle`] must follow.
    pub(super) fn reserve(&mut self) -> u64 {
        self.insert(Op::Active)
    }

    /// Takes an operation out and keeps its id reserved; `None` if it has ended. [`Ops::settle`] must follow.
    pub(super) fn take(&mut self, id: u64) -> Option<Op<C>> {
        let slot = self.slots.get_mut(slot_of(id)).filter(|slot| u64::from(slot.generation) == id >> 32)?;
        Some(std::mem::replace(&mut slot.op, Op::Active))
    }

    /// The operation with this id, unless it has ended.
    pub(super) fn get(&self, id: u64) -> Option<&Op<C>> {
        self.slots.get(slot_of(id)).filter(|slot| u64::from(slot.generation) == id >> 32).map(|slot| &slot.op)
    }

    /// Stores an operation under its reserved id, or frees the id.
    pub(super) fn settle(&mut self, id: u64, op: Option<Op<C>>) {
        match op {
            Some(op) => {
                let slot = &mut self.slots[slot_of(id)];
                (slot.due, slot.op) = (op.due(), op);
            }
            None => {
                self.slots.remove(slot_of(id));
            }
        }
    }

    /// The operations that are due.
    pub(super) fn due(&self, now: Instant) -> Vec<u64> {
        self.ids(|slot| slot.due <= now)
    }

    /// The operations that wait for a node.
    pub(super) fn waiting_for(&self, node: NodeId) -> Vec<u64> {
        self.ids(|slot| slot.op.waits_for(node))
    }

    /// The writes that this node coordinates.
    pub(super) fn writes(&self) -> Vec<u64> {
        self.ids(|slot| matches!(slot.op, Op::Write(_)))
    }

    fn ids(&self, matches: impl Fn(&Slot<C>) -> bool) -> Vec<u64> {
        self.slots.iter().filter(|(_, slot)| matches(slot)).map(|(at, slot)| id_of(slot.generation, at)).collect()
    }
}

fn id_of(generation: u32, slot: usize) -> u64 {
    u64::from(generation) << 32 | slot as u64
}

fn slot_of(id: u64) -> usize {
    (id & 0xffff_ffff) as usize
}
