//! The hybrid logical clock (HLC), and the allocator of mutation IDs for one incarnation of an origin.
//!
//! ```text
//!   wall ──►  next(wall) = max(wall, last + 1)  ──►  Stamp       if it is below the persisted clock bound ("ceiling")
//!   peers ─►  observe(stamp)                         Raise(to)   otherwise: persist `to`, call raised(to), and retry
//!                                                    Ahead       the local wall clock is too far behind: reply CLOCK
//! ```
//!
//! **Invariant:** HLC timestamps strictly increase, even across restarts. Every timestamp is below a persisted clock
//! bound, and a new incarnation starts above the bound that it finds. Both state machines are pure: the caller passes
//! in the time and writes to the disk.

use std::collections::HashMap;

use trefoil_model::catch_up::AHEAD_MAX_US;
use trefoil_model::{Error, KeyspaceId, MutationId, NodeId, Result, Stamp, Vnode};

/// How far ahead of the clock a new persisted clock bound is set, in microseconds. A larger step means fewer disk
/// writes. A smaller one shortens the wait of a node that restarts right after a crash, until its wall clock reaches
/// the old bound.
pub const CLOCK_BOUND_STEP_US: i64 = 2_000_000;

/// The largest step of the clock bound, in microseconds. The step grows toward it on a slow disk.
pub const CLOCK_BOUND_STEP_US_MAX: i64 = 10_000_000;

/// A new clock bound is ahead of the clock by at least this multiple of the time that persisting one takes. Half of the
/// step is left when the next write begins, and one sync may take several times as long as another.
const CLOCK_BOUND_WRITES_AHEAD: i64 = 8;

/// How far a node's closed timestamp trails its clock, in microseconds. This is longer than a mutation stays in flight.
pub const CLOSED_BEHIND_US: i64 = 60_000_000;

/// An origin's hybrid logical clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HybridClock {
    /// The highest timestamp issued or observed.
    last: Stamp,
    /// The persisted clock bound. Timestamps up to this one may be issued.
    clock_bound: Stamp,
    /// How far ahead of the clock the next bound is set, in microseconds.
    step_us: i64,
    /// See [`CLOSED_BEHIND_US`].
    closed_behind_us: i64,
}

/// The result of asking the clock for a timestamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tick {
    /// The next HLC timestamp.
    Stamp(Stamp),
    /// No timestamp can be issued until this clock bound is durable. Persist it, call [`HybridClock::raised`], and
    /// retry.
    Raise(Stamp),
    /// The next timestamp would be this many microseconds ahead of the wall clock. That exceeds [`AHEAD_MAX_US`], so
    /// every peer would reject it. The clock was set back, or the node has just restarted after a crash.
    Ahead(i64),
}

/// A timestamp was rejected because it is this many microseconds ahead of the wall clock, which exceeds
/// [`AHEAD_MAX_US`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockAhead(pub i64);

impl HybridClock {
    /// Creates the clock of a new incarnation. It starts above both `clock_bound`, as found on disk
    /// (`Stamp(0)` if none was ever written), and `seen`, the highest timestamp in the node's data.
    pub fn new(clock_bound: Stamp, seen: Stamp) -> HybridClock {
        let last = clock_bound.max(seen);
        HybridClock { last, clock_bound, step_us: CLOCK_BOUND_STEP_US, closed_behind_us: CLOSED_BEHIND_US }
    }

    /// Sets how far the closed timestamp trails the clock, in microseconds.
    pub fn closing_behind(self, closed_behind_us: i64) -> HybridClock {
        HybridClock { closed_behind_us, ..self }
    }

    /// Issues the next timestamp, if possible.
    pub fn next(&mut self, wall_us: i64) -> Tick {
        let stamp = Stamp(wall_us.max(self.last.0.saturating_add(1)));
        let ahead = stamp.0.saturating_sub(wall_us);
        if ahead > AHEAD_MAX_US || stamp <= self.last {
            return Tick::Ahead(ahead);
        }
        if stamp > self.clock_bound {
            return Tick::Raise(Stamp(stamp.0.saturating_add(self.step_us)));
        }

        self.last = stamp;
        Tick::Stamp(stamp)
    }

    /// Advances the clock to a timestamp from another node, so that the next one issued is later. Rejects a timestamp
    /// that is too far ahead.
    pub fn observe(&mut self, stamp: Stamp, wall_us: i64) -> Result<(), ClockAhead> {
        let ahead = stamp.0.saturating_sub(wall_us);
        if ahead > AHEAD_MAX_US {
            return Err(ClockAhead(ahead));
        }
        self.last = self.last.max(stamp);
        Ok(())
    }

    /// Returns a new clock bound to persist if the current one is less than half a step away. Persisting it early means
    /// that [`HybridClock::next`] need not ask for it.
    pub fn wants_clock_bound(&self, wall_us: i64) -> Option<Stamp> {
        let now = wall_us.max(self.last.0);
        (self.clock_bound.0.saturating_sub(now) < self.step_us / 2).then(|| Stamp(now.saturating_add(self.step_us)))
    }

    /// Records that this clock bound is durable. A bound below the current one is ignored.
    pub fn raised(&mut self, clock_bound: Stamp) {
        self.clock_bound = self.clock_bound.max(clock_bound);
    }

    /// Records how long persisting a clock bound took, in microseconds. A slow write increases the step, which
    /// afterwards shrinks gradually.
    pub fn clock_bound_took(&mut self, took_us: u64) {
        let ahead = i64::try_from(took_us).unwrap_or(i64::MAX).saturating_mul(CLOCK_BOUND_WRITES_AHEAD);
        self.step_us = ahead.max(self.step_us / 8 * 7).clamp(CLOCK_BOUND_STEP_US, CLOCK_BOUND_STEP_US_MAX);
    }

    /// The highest closed timestamp that the node may publish, [`CLOSED_BEHIND_US`] behind the clock. It never exceeds
    /// what [`HybridClock::closed_at_start`] returns after a crash.
    ///
    /// The closed timestamp also binds the node's own mutation IDs, so all timestamps issued from here on are above it.
    pub fn closable(&mut self, wall_us: i64) -> Stamp {
        let now = wall_us.max(self.last.0).min(self.clock_bound.0);
        let closable = Stamp(now.saturating_sub(self.closed_behind_us));
        self.last = self.last.max(closable);
        closable
    }

    /// An upper bound on the closed timestamps of earlier incarnations, derived from the clock bound found on disk. A
    /// new incarnation honors it from the start.
    pub fn closed_at_start(&self) -> Stamp {
        Stamp(self.clock_bound.0.saturating_sub(self.closed_behind_us))
    }

    /// The highest timestamp issued or observed.
    pub fn last(&self) -> Stamp {
        self.last
    }

    /// The highest persisted clock bound.
    pub fn clock_bound(&self) -> Stamp {
        self.clock_bound
    }
}

/// Assigns the mutation IDs of one incarnation.
#[derive(Debug, Clone)]
pub struct MutationIdAllocator {
    origin: NodeId,
    incarnation: u64,
    /// The last sequence number assigned in each keyspace vnode.
    last: HashMap<(KeyspaceId, Vnode), u64>,
}

impl MutationIdAllocator {
    /// Creates the allocator for the incarnation of `origin` whose first timestamp was `start`. That timestamp must be
    /// durable before the first ID is assigned. Fails if it is before 1970, because incarnations are unsigned.
    pub fn new(origin: NodeId, start: Stamp) -> Result<MutationIdAllocator> {
        let incarnation = u64::try_from(start.0)
            .map_err(|_| Error::invalid("clock", format!("{} µs is before 1970; set the system clock", start.0)))?;
        Ok(MutationIdAllocator { origin, incarnation, last: HashMap::new() })
    }

    /// Assigns the next mutation ID in this keyspace vnode. The caller must take it together with its HLC timestamp, so
    /// that both increase in the same order.
    pub fn name(&mut self, keyspace: KeyspaceId, vnode: Vnode) -> MutationId {
        let last = self.last.entry((keyspace, vnode)).or_insert(0);
        *last += 1;
        MutationId { origin: self.origin, incarnation: self.incarnation, sequence: *last }
    }

    /// The last sequence number assigned in this keyspace vnode, or 0 if there is none.
    pub fn last(&self, keyspace: KeyspaceId, vnode: Vnode) -> u64 {
        self.last.get(&(keyspace, vnode)).copied().unwrap_or(0)
    }

    /// Starts a new incarnation at `now` if this one has assigned IDs in a keyspace vnode that `has_left`. `now` must be
    /// a newly issued timestamp. Returns the new incarnation.
    pub fn renew(&mut self, now: Stamp, has_left: impl Fn((KeyspaceId, Vnode)) -> bool) -> Option<u64> {
        if !self.last.keys().any(|slice| has_left(*slice)) {
            return None;
        }
        *self = MutationIdAllocator::new(self.origin, now).ok()?;
        Some(self.incarnation)
    }

    /// The incarnation, which is the HLC timestamp at which it started.
    pub fn incarnation(&self) -> u64 {
        self.incarnation
    }
}
