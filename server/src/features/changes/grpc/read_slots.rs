//! Limits the reads of all consumers of a node, so that they cannot fill the read queue of a replica.
//!
//! Each consumer also has a few slots of its own per replica. So neither another consumer nor a hanging replica can
//! stop it.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use trefoil_model::NodeId;

/// The reads per replica that a consumer may always have in flight.
const OWN_READS_MAX: usize = 2;

/// The slots that one consumer may use.
pub(super) struct ReadSlots {
    shared: Arc<Semaphore>,
    own: Mutex<BTreeMap<NodeId, Arc<Semaphore>>>,
}

impl ReadSlots {
    pub(super) fn new(shared: Arc<Semaphore>) -> ReadSlots {
        ReadSlots { shared, own: Mutex::default() }
    }

    /// Takes `wanted` slots for reads that include `replica` if they are free, and otherwise waits for one.
    pub(super) async fn take(&self, replica: NodeId, wanted: usize) -> OwnedSemaphorePermit {
        if let Ok(slots) = Arc::clone(&self.shared).try_acquire_many_owned(wanted as u32) {
            return slots;
        }

        let own = self.own_of(replica);
        let slot = tokio::select! {
            biased;
            slot = own.acquire_owned() => slot,
            slot = Arc::clone(&self.shared).acquire_owned() => slot,
        };
        slot.expect("the semaphores are never closed")
    }

    fn own_of(&self, replica: NodeId) -> Arc<Semaphore> {
        self.own.lock().entry(replica).or_insert_with(|| Arc::new(Semaphore::new(OWN_READS_MAX))).clone()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn consumers_share_one_limit_and_none_is_shut_out() {
        let shared = Arc::new(Semaphore::new(8));
        let [first, second] = [(); 2].map(|()| ReadSlots::new(shared.clone()));
        let take_all = |slots: &ReadSlots, replica: NodeId| -> Vec<OwnedSemaphorePermit> {
            std::iter::from_fn(|| slots.take(replica, 4).now_or_never()).collect()
        };
        let count = |held: &[OwnedSemaphorePermit]| held.iter().map(OwnedSemaphorePermit::num_permits).sum::<usize>();

        let held = take_all(&first, NodeId(1));
        assert_eq!(count(&held), 8 + OWN_READS_MAX);
        assert_eq!(count(&take_all(&first, NodeId(2))), OWN_READS_MAX);
        assert_eq!(count(&take_all(&second, NodeId(1))), OWN_READS_MAX);

        drop(held);
        assert_eq!(count(&take_all(&second, NodeId(1))), 8 + OWN_READS_MAX);
    }
}
