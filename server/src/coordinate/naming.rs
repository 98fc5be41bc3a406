//! Names and stamps for the mutations that this node coordinates.

use parking_lot::{Mutex, MutexGuard};
use trefoil::model::{KeyspaceId, MutationName, Stamp, Vnode};
use trefoil::received::namer::{CEILING_STEP_US_MAX, ClockAhead, HybridClock, Namer, Tick};

use crate::clock;

/// So long past its ceiling a clock gets the next one soon, in microseconds. A disk that takes longer may hang: others are to coordinate then.
const SOON_US: i64 = 1_000_000;

/// The node's clock and namer. One lock: stamps must rise with the sequence.
pub struct Naming {
    state: Mutex<State>,
}

struct State {
    clock: HybridClock,
    namer: Namer,
    /// Why the ceiling could not be raised when it was tried last.
    obstacle: Option<String>,
}

/// Why no stamp can be given now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NoStamp {
    /// The wall clock is behind what the node has seen or promised, by this many microseconds.
    Behind(i64),
    /// The ceiling on disk has just been reached and is being raised: one can be given soon.
    Soon,
    /// The same, and raising it takes long.
    Ceiling,
    /// The ceiling on disk has been reached and cannot be raised, for this reason.
    Stuck(String),
}

/// The right to name: hold it from the stamp to the moment the mutation is queued.
pub struct Turn<'a> {
    state: MutexGuard<'a, State>,
    /// The stamp of this turn.
    pub stamp: Stamp,
}

impl Naming {
    /// Names by `namer`, stamped by `clock`.
    pub fn new(clock: HybridClock, namer: Namer) -> Naming {
        Naming { state: Mutex::new(State { clock, namer, obstacle: None }) }
    }

    /// Takes the next stamp, later than `observed` if that is credible.
    pub fn turn(&self, observed: Stamp) -> Result<Turn<'_>, NoStamp> {
        let mut state = self.state.lock();
        let wall_us = clock::stamp_us();
        // A client's word that is too far ahead is not taken into the clock: it may come from a node that is wrong.
        let _ = state.clock.observe(observed, wall_us);
        match state.clock.next(wall_us) {
            Tick::Stamp(stamp) => Ok(Turn { state, stamp }),
            Tick::Raise(_) => Err(match &state.obstacle {
                Some(reason) => NoStamp::Stuck(reason.clone()),
                None if wall_us.saturating_sub(state.clock.ceiling().0) < SOON_US => NoStamp::Soon,
                None => NoStamp::Ceiling,
            }),
            Tick::Ahead(behind_us) => Err(NoStamp::Behind(behind_us)),
        }
    }

    /// Takes note of a stamp from elsewhere; an error if it is too far ahead of this node's clock and of every stamp
    /// that the node already knows.
    pub fn observe(&self, stamp: Stamp) -> Result<(), ClockAhead> {
        let mut state = self.state.lock();
        if stamp <= state.clock.last() { Ok(()) } else { state.clock.observe(stamp, clock::stamp_us()) }
    }

    /// Takes note of the stamp of a mutation that another replica has stored. A node that is stalled by timestamps far
    /// in the future accepts it too, if it is at most twice as far ahead: it serves no reads while it lacks the mutation.
    pub(crate) fn observe_stored(&self, stamp: Stamp) {
        let mut state = self.state.lock();
        let last = state.clock.last();
        let stalled_us = last.0.saturating_sub(clock::stamp_us());
        if stalled_us > CEILING_STEP_US_MAX {
            // A refusal shows again when the mutation is checked.
            let _ = state.clock.observe(stamp, last.0.saturating_add(stalled_us));
        }
    }

    /// The latest stamp that was given here or seen.
    pub fn seen(&self) -> Stamp {
        self.state.lock().clock.last()
    }

    /// The persisted clock bound.
    pub(crate) fn ceiling(&self) -> Stamp {
        self.state.lock().clock.ceiling()
    }

    /// Up to which stamp it can be promised now to take nothing new. Whatever is named from now on
    /// is stamped later, and what was named before is in the queue of the log.
    pub fn closable(&self) -> Stamp {
        self.state.lock().clock.closable(clock::stamp_us())
    }

    /// The ceiling that should be made durable now, if any.
    pub fn ceiling_wanted(&self) -> Option<Stamp> {
        self.state.lock().clock.wants_ceiling(clock::stamp_us())
    }

    /// The ceiling is on disk; it took so many microseconds.
    pub fn ceiling_raised(&self, ceiling: Stamp, took_us: u64) {
        let mut state = self.state.lock();
        state.clock.raised(ceiling);
        state.clock.ceiling_took(took_us);
        state.obstacle = None;
    }

    /// The ceiling could not be made durable; it will be tried again.
    pub fn ceiling_not_raised(&self, reason: String) {
        self.state.lock().obstacle = Some(reason);
    }

    /// Why no more mutations can be named soon, or now, if that is so.
    pub fn obstacle(&self) -> Option<String> {
        self.state.lock().obstacle.clone()
    }
}

impl Turn<'_> {
    /// The name of this turn's mutation.
    pub fn name(&mut self, keyspace: KeyspaceId, vnode: Vnode) -> MutationName {
        self.state.namer.name(keyspace, vnode)
    }
}
