//! The change streams that this node serves: their limit, and how far each has come.

use std::sync::atomic::{AtomicI64, AtomicU32, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use trefoil_proto::v1;

/// The most open change streams of a node.
pub(crate) const CONSUMERS_MAX: usize = 64;

/// The consumers of a node.
#[derive(Default)]
pub(crate) struct Consumers(Mutex<Vec<Weak<Consumer>>>);

/// One open call. It is listed until it is dropped.
pub(crate) struct Consumer {
    /// `keyspace.table`, which outlasts a TRUNCATE.
    pub(crate) table: String,
    name: String,
    part: u32,
    parts: u32,
    /// The last watermark that was sent, or else the start of the call, in microseconds since 1970.
    reached_us: AtomicI64,
    snapshots_left: AtomicU32,
}

impl Consumers {
    /// Lists a consumer, unless the node has its maximum.
    pub(crate) fn add(&self, request: &v1::ChangesRequest, now_us: i64) -> Option<Arc<Consumer>> {
        let mut open = self.0.lock();
        open.retain(|consumer| consumer.strong_count() > 0);
        if open.len() >= CONSUMERS_MAX {
            return None;
        }

        let consumer = Arc::new(Consumer {
            table: format!("{}.{}", request.keyspace, request.table),
            name: request.consumer.clone(),
            part: request.part,
            parts: request.parts.max(1),
            reached_us: AtomicI64::new(now_us),
            snapshots_left: AtomicU32::new(0),
        });
        open.push(Arc::downgrade(&consumer));
        Some(consumer)
    }

    /// The open ones, oldest first.
    pub(crate) fn list(&self) -> Vec<Arc<Consumer>> {
        self.0.lock().iter().filter_map(Weak::upgrade).collect()
    }
}

impl Consumer {
    /// Notes a batch that is being sent. Its watermark is 0 during a snapshot.
    pub(crate) fn advance(&self, complete_through_us: i64, snapshots_left: usize) {
        if complete_through_us > 0 {
            self.reached_us.store(complete_through_us, Ordering::Relaxed);
        }
        self.snapshots_left.store(snapshots_left as u32, Ordering::Relaxed);
    }

    pub(crate) fn report(&self, now_us: i64) -> v1::ChangeConsumerReport {
        let lag_us = now_us.saturating_sub(self.reached_us.load(Ordering::Relaxed));
        v1::ChangeConsumerReport {
            name: self.name.clone(),
            part: self.part,
            parts: self.parts,
            lag_ms: u64::try_from(lag_us / 1_000).unwrap_or(0),
            snapshots_left: self.snapshots_left.load(Ordering::Relaxed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consumers_are_limited_and_lag_until_they_end() {
        let consumers = Consumers::default();
        let add = || consumers.add(&v1::ChangesRequest::default(), 1_000);
        let mut open: Vec<_> = (0..=CONSUMERS_MAX).filter_map(|_| add()).collect();
        assert_eq!(open.len(), CONSUMERS_MAX);

        assert_eq!(open[0].report(3_000).lag_ms, 2);
        open[0].advance(5_000, 0);
        open[0].advance(0, 3);
        assert_eq!([4_000, 6_000, 9_000].map(|now_us| open[0].report(now_us).lag_ms), [0, 1, 4]);

        open.truncate(1);
        assert_eq!(consumers.list().len(), 1);
        assert!(add().is_some());
    }
}
