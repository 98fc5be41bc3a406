//! Traces: the steps of one request on all nodes that work on it.
//!
//! A trace is not passed from function to function. It is *current* during a call of [`Coordinator::traced`]: every
//! operation that starts meanwhile keeps it in its slot, and has it again when a reply or a deadline arrives. The host
//! passes it on to deferred work and to peers, which return their steps with their replies.
//!
//! **Invariants:**
//!
//! - While a trace is current, only its own request is worked on.
//! - A step names no key and no value.

pub mod steps;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use trefoil_model::{Instant, NodeId};

use super::host::Host;
use super::in_flight::Ops;
use super::read::Step;
use super::{Context, Coordinator};

/// The memory limit for one trace's steps, in bytes. Later steps are only counted.
const STEPS_BYTES_MAX: usize = 32 << 10;

/// The longest text of a step, in bytes.
const TEXT_BYTES_MAX: usize = 300;

/// A handle on the steps of one request.
#[derive(Debug, Clone)]
pub struct Trace(Arc<Recorder>);

#[derive(Debug)]
struct Recorder {
    node: NodeId,
    began: Instant,
    /// The time of the trace at `began`.
    offset_us: u32,
    /// The steps, and the bytes of memory that they take.
    steps: Mutex<(TraceSteps, usize)>,
}

/// One thing that a node did.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TraceStep {
    /// The node.
    pub node: NodeId,
    /// Microseconds since the request reached its coordinator.
    pub at_us: u32,
    /// A description of the step.
    pub text: String,
}

/// The content of a trace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TraceSteps {
    /// The steps, in the order in which they became known.
    pub kept: Vec<TraceStep>,
    /// The number of steps that did not fit.
    pub omitted: u32,
}

impl Trace {
    /// A trace on `node`. A peer continues from the time at which it was sent the request; no clocks are compared.
    pub fn new(node: NodeId, began: Instant, offset_us: u32) -> Trace {
        Trace(Arc::new(Recorder { node, began, offset_us, steps: Mutex::default() }))
    }

    /// How long this node has had the request, in microseconds.
    pub fn elapsed_us(&self, now: Instant) -> u32 {
        u32::try_from(now.since_us(self.0.began)).unwrap_or(u32::MAX)
    }

    /// The time of a step that happens `now`.
    pub fn at_us(&self, now: Instant) -> u32 {
        self.0.offset_us.saturating_add(self.elapsed_us(now))
    }

    /// Adds a step of this node.
    #[cold]
    #[inline(never)]
    pub fn add(&self, now: Instant, text: impl FnOnce() -> String) {
        self.push(TraceStep { node: self.0.node, at_us: self.at_us(now), text: text() });
    }

    /// Adds the steps that a peer has returned.
    pub fn adopt(&self, TraceSteps { kept, omitted }: TraceSteps) {
        for step in kept {
            self.push(step);
        }
        let mut steps = self.lock();
        steps.0.omitted = steps.0.omitted.saturating_add(omitted);
    }

    /// The steps so far.
    pub fn steps(&self) -> TraceSteps {
        self.lock().0.clone()
    }

    /// Removes the steps so far, to send them to a peer.
    pub fn take(&self) -> TraceSteps {
        std::mem::take(&mut *self.lock()).0
    }

    fn push(&self, mut step: TraceStep) {
        step.text.truncate(step.text.floor_char_boundary(TEXT_BYTES_MAX));
        step.text.shrink_to_fit();

        let mut guard = self.lock();
        let (steps, bytes) = &mut *guard;
        *bytes = bytes.saturating_add(size_of::<TraceStep>() + step.text.len());
        if *bytes <= STEPS_BYTES_MAX {
            steps.kept.push(step);
        } else {
            steps.omitted = steps.omitted.saturating_add(1);
        }
    }

    fn lock(&self) -> MutexGuard<'_, (TraceSteps, usize)> {
        self.0.steps.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<H: Host> Context<'_, H> {
    /// Makes `trace` current, and returns the one that was.
    pub(super) fn replace_trace(&mut self, ops: &mut Ops<H::Callers>, trace: Option<Trace>) -> Option<Trace> {
        self.host.set_trace(trace.clone());
        std::mem::replace(&mut ops.trace, trace)
    }
}

impl<H: Host> Coordinator<'_, H> {
    /// Makes `trace` current during `call`, which must work on one request only unless `trace` is `None`.
    pub fn traced<T>(&mut self, trace: Option<Trace>, call: impl FnOnce(&mut Self) -> T) -> T {
        let outer = self.node.replace_trace(&mut self.in_flight.ops, trace);
        let result = call(self);
        self.node.replace_trace(&mut self.in_flight.ops, outer);
        result
    }

    /// Handles an event of a traced operation. Its reads continue at once, apart from those of other requests.
    #[cold]
    pub(super) fn handle_traced(&mut self, trace: Trace, handle: impl FnOnce(&mut Self, &mut Vec<Step<H::Callers>>)) {
        self.traced(Some(trace), |this| {
            let mut steps = Vec::new();
            handle(this, &mut steps);
            this.reads().continue_reads(steps);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_continues_from_the_time_of_sending_whatever_its_clock_shows() {
        let own = Trace::new(NodeId(1), Instant(1_000), 0);
        let peer = Trace::new(NodeId(2), Instant(7), own.at_us(Instant(1_040)));
        peer.add(Instant(12), || "read".to_owned());
        own.adopt(peer.take());
        assert_eq!(own.steps().kept, [TraceStep { node: NodeId(2), at_us: 45, text: "read".to_owned() }]);
        assert_eq!(peer.take(), TraceSteps::default(), "a second reply repeats no step");
    }

    #[test]
    fn ten_times_the_steps_take_no_more_memory_and_are_all_counted() {
        let kept = [1_000, 10_000].map(|count| {
            let (own, peer) = (Trace::new(NodeId(1), Instant(0), 0), Trace::new(NodeId(2), Instant(0), 0));
            for trace in [&own, &peer] {
                (0..count).for_each(|at| trace.add(Instant(at), || format!("x{}", "é".repeat(TEXT_BYTES_MAX))));
            }
            own.adopt(peer.take());
            let TraceSteps { kept, omitted } = own.steps();
            assert_eq!(kept.len() as u64 + u64::from(omitted), 2 * count);
            kept.iter().map(|step| step.text.len()).sum::<usize>()
        });
        assert!(kept[0] == kept[1] && (1..=STEPS_BYTES_MAX).contains(&kept[0]), "{kept:?}");
    }
}
