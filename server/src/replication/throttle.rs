//! The limits that all concurrent fetches, fills and rebuilds of a node share: throughput, memory and disk reads.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use tokio::sync::{Semaphore, SemaphorePermit};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::TableId;
use trefoil_s3::ByteRate;

use super::{Replication, off_runtime};

/// Pages are requested while their expected sizes add up to at most this many bytes.
const WINDOW_BYTES: u32 = 16 << 20;

/// The minimum size that a request is expected to return, in bytes: one full page.
const EXPECTED_BYTES_MIN: u32 = 256 << 10;

/// The maximum number of concurrent page reads for copies, this node's and its peers' together.
const READS_MAX: usize = 2;

pub(crate) struct Throttle {
    rate: ByteRate,
    window: Semaphore,
    line: tokio::sync::Mutex<()>,
    /// The expected size of the next page, which is at least that of its largest row. The estimate rises to a large
    /// page at once, and halves with each small one.
    expected_bytes: AtomicU32,
    reads: Arc<Semaphore>,
}

impl Replication {
    /// The limits on memory and reads for copies of `table`. A hung bucket must not tie up those of other tables.
    pub(crate) fn throttle_of(&self, state: &ClusterState, table: Option<TableId>) -> &Throttle {
        if table.is_some_and(|table| state.loads().is_hydrating(table)) {
            &self.bucket_throttle
        } else {
            &self.throttle
        }
    }

    /// The throughput limit of fetches.
    pub(crate) fn fetch_rate(&self) -> u64 {
        self.throttle.rate.get()
    }

    pub(crate) fn limit_fetching(&self, bytes_per_s: u64) {
        self.throttle.rate.set(bytes_per_s);
        self.bucket_throttle.rate.set(bytes_per_s);
    }
}

impl Throttle {
    pub(super) fn new(bytes_per_s: u64) -> Throttle {
        Throttle {
            rate: ByteRate::new(bytes_per_s),
            window: Semaphore::new(WINDOW_BYTES as usize),
            line: tokio::sync::Mutex::default(),
            expected_bytes: AtomicU32::new(WINDOW_BYTES),
            reads: Arc::new(Semaphore::new(READS_MAX)),
        }
    }

    /// Waits until `bytes`, after all bytes received before them, are within the throughput limit.
    pub(crate) async fn pay(&self, bytes: u64) {
        self.rate.pass(bytes).await;
    }

    /// Waits for room for one more page from each source of a copy. The caller keeps it until their rows are written.
    pub(crate) async fn reserve(&self) -> Option<SemaphorePermit<'_>> {
        // Only the first in line reads the estimate, because it may fall during the wait.
        let _first = self.line.lock().await;
        self.window.acquire_many(self.expected_bytes.load(Ordering::Relaxed)).await.ok()
    }

    /// Records the size of the pages for which room was reserved.
    pub(crate) fn observe(&self, bytes: u64) {
        let halved = self.expected_bytes.load(Ordering::Relaxed) / 2;
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        self.expected_bytes.store(bytes.max(halved).clamp(EXPECTED_BYTES_MIN, WINDOW_BYTES), Ordering::Relaxed);
    }

    /// Runs a blocking page read when its turn has come. `None` if it panicked.
    pub(crate) async fn read<T: Send + 'static>(&self, read: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let turn = self.reads.clone().acquire_owned().await.ok()?;
        off_runtime(move || {
            let _turn = turn;
            read()
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn large_pages_are_requested_one_at_a_time() {
        let throttle = Throttle::new(1);
        let at_once = || std::iter::from_fn(|| throttle.reserve().now_or_never()).collect::<Vec<_>>().len();
        assert_eq!(at_once(), 1);
        (0..6).for_each(|_| throttle.observe(100));
        assert_eq!(at_once(), 64);
        throttle.observe(20 << 20);
        assert_eq!(at_once(), 1);
    }
}
