//! Counts the changes that the node has pulled or decoded for its consumers.
//!
//! **Invariant:** they take no more than their share from the node's budget, even while they exceed it. Otherwise one
//! large mutation could leave no room for writes, or for the reads that deliver it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use trefoil_cluster::overload::{Budget, Charge};

/// The share of the node's budget. The largest write fits in the rest of the smallest budget.
const SHARE_DIVISOR: usize = 6;

/// A stalled consumer may keep this fraction of the share, so that all consumers together keep at most half.
const KEPT_DIVISOR: usize = 128;

/// How long a consumer may stall before it must release its memory.
const STALL_PATIENCE: Duration = Duration::from_secs(5);
const STALL_POLL: Duration = Duration::from_secs(1);

/// The changes of all consumers.
pub(crate) struct ChangePool {
    share: Arc<Budget>,
    /// The charge of these changes against the node's budget.
    taken: Mutex<Charge>,
    refusals: AtomicU64,
}

/// The changes of one consumer.
#[derive(Clone)]
pub(crate) struct ChangeMemory {
    pool: Arc<ChangePool>,
    own: Arc<Budget>,
}

/// Bytes that count until this is dropped.
pub(crate) struct ChangeCharge {
    pool: Arc<ChangePool>,
    charge: Charge,
}

impl ChangePool {
    pub(super) fn new(total: &Arc<Budget>) -> Arc<ChangePool> {
        let share = Budget::new(total.max() / SHARE_DIVISOR);
        Arc::new(ChangePool { share, taken: Mutex::new(total.charge(0)), refusals: AtomicU64::new(0) })
    }

    /// Starts to count for a new consumer.
    pub(crate) fn open(self: &Arc<Self>) -> ChangeMemory {
        ChangeMemory { pool: Arc::clone(self), own: self.share.part(1) }
    }
}

impl ChangeMemory {
    /// Whether the consumers of the node have used up their share.
    pub(crate) fn is_full(&self) -> bool {
        !self.pool.share.has_room(0)
    }

    /// Counts `bytes`, with or without room.
    pub(crate) fn charge(&self, bytes: usize) -> ChangeCharge {
        let mut charge = ChangeCharge { pool: Arc::clone(&self.pool), charge: self.own.charge(0) };
        charge.resize(bytes);
        charge
    }

    /// Notes that a change was discarded for lack of room.
    pub(crate) fn note_refusal(&self) {
        self.pool.refusals.fetch_add(1, Ordering::Relaxed);
    }

    /// Runs while the consumer takes no batch. Returns when others need its memory.
    pub(crate) async fn until_needed(&self) {
        tokio::time::sleep(STALL_PATIENCE).await;

        // Its own pulls have ended by now, so further refusals are those of others.
        let refusals = || self.pool.refusals.load(Ordering::Relaxed);
        let before = refusals();
        while refusals() == before || self.own.used() <= self.own.max() / KEPT_DIVISOR {
            tokio::time::sleep(STALL_POLL).await;
        }
    }
}

impl ChangeCharge {
    /// Counts `bytes` from now on, with or without room.
    pub(crate) fn resize(&mut self, bytes: usize) {
        let mut taken = self.pool.taken.lock();
        self.charge.resize(bytes);
        taken.resize(self.pool.share.used().min(self.pool.share.max()));
    }
}

impl Drop for ChangeCharge {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_take_at_most_their_share_from_the_budget() {
        let total = Budget::new(6 << 20);
        let memory = ChangePool::new(&total).open();
        let small = memory.charge(100);
        assert_eq!((total.used(), memory.is_full()), (100, false));

        let large = memory.charge(16 << 20);
        assert_eq!((total.used(), memory.is_full()), (1 << 20, true));

        drop((small, large));
        assert_eq!((total.used(), memory.is_full()), (0, false));
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_consumer_gives_way_only_if_it_holds_much_and_another_is_refused() {
        for (bytes, is_refused, gives_way) in [(2 << 20, true, true), (2 << 20, false, false), (100, true, false)] {
            let pool = ChangePool::new(&Budget::new(6 << 20));
            let stalled = pool.open();
            let _charge = stalled.charge(bytes);
            let mut needed = std::pin::pin!(stalled.until_needed());
            assert!(tokio::time::timeout(2 * STALL_PATIENCE, &mut needed).await.is_err());

            if is_refused {
                pool.open().note_refusal();
            }
            assert_eq!(tokio::time::timeout(2 * STALL_POLL, needed).await.is_ok(), gives_way);
        }
    }
}
