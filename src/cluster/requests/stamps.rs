//! HLC timestamps and mutation IDs for the mutations that a node coordinates.

use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use trefoil_model::{KeyspaceId, MutationId, Stamp, Vnode};
use trefoil_storage::received::id_allocator::{
    CLOCK_BOUND_STEP_US_MAX, ClockAhead, HybridClock, MutationIdAllocator, Tick,
};

use super::timestamp_cache::TimestampCache;

/// How long writes wait for the next clock bound to be persisted, in microseconds. After that the disk may be hung:
/// refuse them, so that clients try another node.
const BOUND_WAIT_US: i64 = 1_000_000;

/// The number of stripes into which the vnodes are divided. Plain writes to different stripes are encoded and queued
/// concurrently.
const STRIPES: usize = 64;

/// A node's clock and its source of mutation IDs.
///
/// Methods take the physical time as a closure and call it under the clock's lock: an earlier reading could be far
/// behind a timestamp that another thread has issued since. The locks are taken in the order of the fields.
pub struct Stamper {
    /// Held from the issue of a timestamp until its mutation is queued for the log. Plain writes share it; all other
    /// users hold it exclusively.
    queueing: RwLock<()>,
    /// A plain write holds its vnode's stripe besides its share of `queueing`, so that in each vnode timestamps rise
    /// with the sequence numbers.
    stripes: [Mutex<()>; STRIPES],
    /// Held only for a few instructions.
    state: Mutex<State>,
    /// The timestamps that plain writes must exceed on this replica.
    pub(super) cache: TimestampCache,
}

struct State {
    clock: HybridClock,
    id_allocator: MutationIdAllocator,
    /// Why the last attempt to persist the clock bound failed.
    obstacle: Option<String>,
}

/// Why no timestamp can be issued now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NoStamp {
    /// The wall clock is this many microseconds behind the timestamps that the node has issued or seen.
    Behind(i64),
    /// The persisted clock bound was just reached and is being raised.
    Soon,
    /// The persisted clock bound was reached, and raising it is taking long.
    ClockBound,
    /// The persisted clock bound was reached and cannot be raised, for this reason.
    Stuck(String),
}

/// A timestamp, and the lock that blocks later ones. Hold it until the mutation is queued for the log: a thread that
/// sees the clock past this timestamp may then rely on finding the mutation in the queue.
pub struct StampGuard<'a> {
    state: &'a Mutex<State>,
    _held: Held<'a>,
    /// The timestamp.
    pub stamp: Stamp,
}

enum Held<'a> {
    All { _queueing: RwLockWriteGuard<'a, ()> },
    Stripe { _stripe: MutexGuard<'a, ()>, _queueing: RwLockReadGuard<'a, ()> },
}

impl Stamper {
    /// Issues timestamps from `clock` and IDs from `namer`.
    pub fn new(clock: HybridClock, id_allocator: MutationIdAllocator) -> Stamper {
        let cache = TimestampCache::new(clock.last());
        let state = Mutex::new(State { clock, id_allocator, obstacle: None });
        Stamper { queueing: RwLock::new(()), stripes: std::array::from_fn(|_| Mutex::new(())), state, cache }
    }

    /// Issues the next timestamp, later than `observed` if that is credible.
    pub fn next(&self, observed: Stamp, time_us: impl FnOnce() -> i64) -> Result<StampGuard<'_>, NoStamp> {
        self.issue(Held::All { _queueing: self.queueing.write() }, observed, time_us)
    }

    /// Like `next`, for a plain write to `vnode`. The guard does not block the plain writes to most other vnodes.
    pub(super) fn next_in(
        &self,
        vnode: Vnode,
        observed: Stamp,
        time_us: impl FnOnce() -> i64,
    ) -> Result<StampGuard<'_>, NoStamp> {
        let _queueing = self.queueing.read();
        let _stripe = self.stripes[vnode.0 as usize % STRIPES].lock();
        self.issue(Held::Stripe { _stripe, _queueing }, observed, time_us)
    }

    fn issue<'a>(
        &'a self,
        held: Held<'a>,
        observed: Stamp,
        time_us: impl FnOnce() -> i64,
    ) -> Result<StampGuard<'a>, NoStamp> {
        let mut state = self.state.lock();
        let time_us = time_us();
        // A client's timestamp that is too far ahead may come from a node with a wrong clock: ignore it.
        let _ = state.clock.observe(observed, time_us);
        match state.clock.next(time_us) {
            Tick::Stamp(stamp) => Ok(StampGuard { state: &self.state, _held: held, stamp }),
            Tick::Raise(_) => Err(match &state.obstacle {
                Some(reason) => NoStamp::Stuck(reason.clone()),
                None if time_us.saturating_sub(state.clock.clock_bound().0) < BOUND_WAIT_US => NoStamp::Soon,
                None => NoStamp::ClockBound,
            }),
            Tick::Ahead(behind_us) => Err(NoStamp::Behind(behind_us)),
        }
    }

    /// Advances the clock to another node's timestamp. Fails if that is new and too far ahead of the physical time.
    pub fn observe(&self, stamp: Stamp, time_us: impl FnOnce() -> i64) -> Result<(), ClockAhead> {
        let mut state = self.state.lock();
        if stamp <= state.clock.last() { Ok(()) } else { state.clock.observe(stamp, time_us()) }
    }

    /// Observes the timestamp of a mutation that another replica has stored. A node that is stalled by timestamps far in
    /// the future accepts it too, if it is at most twice as far ahead: it serves no reads while it lacks the mutation.
    pub(super) fn observe_stored(&self, stamp: Stamp, time_us: impl FnOnce() -> i64) {
        let mut state = self.state.lock();
        let last = state.clock.last();
        let stalled_us = last.0.saturating_sub(time_us());
        if stalled_us > CLOCK_BOUND_STEP_US_MAX {
            // The error is ignored, because the timestamp is refused again when the mutation is checked.
            let _ = state.clock.observe(stamp, last.0.saturating_add(stalled_us));
        }
    }

    /// The latest timestamp issued or seen. The node's own mutations up to it are queued for the log.
    pub fn seen(&self) -> Stamp {
        let _queueing = self.queueing.write();
        self.latest()
    }

    /// Like `seen`, but does not wait for mutations that are being queued.
    pub(super) fn latest(&self) -> Stamp {
        self.state.lock().clock.last()
    }

    /// The persisted clock bound.
    pub fn bound(&self) -> Stamp {
        self.state.lock().clock.clock_bound()
    }

    /// The closed timestamp that the node may publish now. Later mutations get later timestamps, and earlier ones are
    /// already queued for the log.
    pub fn closable(&self, time_us: impl FnOnce() -> i64) -> Stamp {
        let _queueing = self.queueing.write();
        self.state.lock().clock.closable(time_us())
    }

    /// The clock bound that should be persisted now, if any.
    pub fn wanted_bound(&self, time_us: impl FnOnce() -> i64) -> Option<Stamp> {
        self.state.lock().clock.wants_clock_bound(time_us())
    }

    /// Records that `bound` is on disk, and how long writing it took.
    pub fn bound_persisted(&self, bound: Stamp, took_us: u64) {
        let mut state = self.state.lock();
        state.clock.raised(bound);
        state.clock.clock_bound_took(took_us);
        state.obstacle = None;
    }

    /// Records why the bound could not be persisted.
    pub fn bound_not_persisted(&self, reason: String) {
        self.state.lock().obstacle = Some(reason);
    }

    /// Why the last attempt to persist the bound failed, if it did.
    pub fn obstacle(&self) -> Option<String> {
        self.state.lock().obstacle.clone()
    }
}

impl StampGuard<'_> {
    /// Assigns the mutation ID that belongs to this timestamp.
    pub fn name(&mut self, keyspace: KeyspaceId, vnode: Vnode) -> MutationId {
        self.state.lock().id_allocator.name(keyspace, vnode)
    }

    /// Ends the incarnation, as a restart would, if it has assigned IDs in a keyspace vnode that `has_left` this node.
    /// The new holders can then drop the incarnation from their received sets. Pass the result to
    /// [`trefoil_storage::received::exchange::Exchange::renew`].
    pub fn renew(self, has_left: impl Fn((KeyspaceId, Vnode)) -> bool) -> Option<u64> {
        self.state.lock().id_allocator.renew(self.stamp, has_left)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use trefoil_model::NodeId;

    use super::*;

    #[test]
    fn a_write_that_is_being_encoded_blocks_only_its_stripe_and_the_closing_of_timestamps() {
        let mut clock = HybridClock::new(Stamp(0), Stamp(0));
        clock.raised(Stamp(2_000_000));
        let stamper = Stamper::new(clock, MutationIdAllocator::new(NodeId(1), Stamp(1)).unwrap());
        let next_in = |vnode: u32| stamper.next_in(Vnode(vnode), Stamp(0), || 1_000_000).unwrap();

        let mut guards: Vec<StampGuard<'_>> = (0..STRIPES as u32).map(next_in).collect();
        assert!(guards.is_sorted_by(|one, next| one.stamp < next.stamp));
        assert_eq!(guards[7].name(KeyspaceId(1), Vnode(7)).sequence, 1);
        stamper.observe(Stamp(1_000_500), || 1_000_000).unwrap();
        assert_eq!(stamper.latest(), Stamp(1_000_500));

        guards.truncate(1);
        assert!(stamper.stripes[0].is_locked() && stamper.queueing.try_write().is_none());
        guards.clear();
        assert_eq!(stamper.seen(), Stamp(1_000_500));
    }
}
