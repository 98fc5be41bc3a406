//! The core's [`Stamper`] on this node's clock.

use trefoil_cluster::requests::{NoStamp, StampGuard, Stamper};
use trefoil_model::Stamp;
use trefoil_storage::received::id_allocator::{ClockAhead, HybridClock, MutationIdAllocator};

use crate::clock;

/// The node's source of HLC timestamps and mutation IDs.
pub struct Naming(pub(super) Stamper);

impl Naming {
    /// Issues timestamps from `clock` and IDs from `namer`.
    pub fn new(clock: HybridClock, id_allocator: MutationIdAllocator) -> Naming {
        Naming(Stamper::new(clock, id_allocator))
    }

    /// See [`Stamper::next`].
    pub fn turn(&self, observed: Stamp) -> Result<StampGuard<'_>, NoStamp> {
        self.0.next(observed, clock::stamp_us)
    }

    /// See [`Stamper::observe`].
    pub fn observe(&self, stamp: Stamp) -> Result<(), ClockAhead> {
        self.0.observe(stamp, clock::stamp_us)
    }

    /// The latest timestamp issued or seen.
    pub fn seen(&self) -> Stamp {
        self.0.seen()
    }

    /// The persisted clock bound.
    pub(crate) fn clock_bound(&self) -> Stamp {
        self.0.bound()
    }

    /// See [`Stamper::closable`].
    pub fn closable(&self) -> Stamp {
        self.0.closable(clock::stamp_us)
    }

    /// The clock bound that should be persisted now, if any.
    pub fn clock_bound_wanted(&self) -> Option<Stamp> {
        self.0.wanted_bound(clock::stamp_us)
    }

    /// Records that the clock bound is on disk, and how long writing it took.
    pub fn clock_bound_raised(&self, clock_bound: Stamp, took_us: u64) {
        self.0.bound_persisted(clock_bound, took_us);
    }

    /// Records why the clock bound could not be persisted.
    pub fn clock_bound_not_raised(&self, reason: String) {
        self.0.bound_not_persisted(reason);
    }

    /// Why the last attempt to persist the clock bound failed, if it did.
    pub fn obstacle(&self) -> Option<String> {
        self.0.obstacle()
    }
}
