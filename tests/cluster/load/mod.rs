//! Requests that run in the background while a test injects faults, and the record of their results.
//!
//! A test spawns its own workers, or those of [`workers`], on a [`Load`]. They count their requests there and record
//! their writes in its [`Ledger`]s.

mod ledger;
pub mod workers;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};
use std::time::{Duration, Instant};

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::wait::{PATIENCE, until_within};
pub use ledger::{Fate, Ledger};

/// The table of most loads, and the usual table of counters.
pub const KV: &str = "app.kv";
pub const HITS: &str = "app.hits";

const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(200);

#[derive(Default)]
pub struct Load {
    patience: Duration,
    workers: Mutex<JoinSet<()>>,
    is_stopped: AtomicBool,
    numbers: AtomicI64,
    progress: AtomicU64,
    ledgers: Mutex<BTreeMap<&'static str, Ledger>>,
    latencies: Mutex<Vec<Duration>>,
    /// Those passed to [`Load::failed`].
    pub errors: Mutex<Vec<String>>,
}

impl Load {
    /// `patience` limits each wait for progress.
    pub fn new(patience: Duration) -> Arc<Load> {
        Arc::new(Load { patience, ..Load::default() })
    }

    /// A worker's panic fails the test at its next wait for the load.
    pub fn spawn<F: Future<Output = ()> + Send + 'static>(self: &Arc<Self>, worker: impl FnOnce(Arc<Load>) -> F) {
        self.workers.lock().spawn(worker(self.clone()));
    }

    pub fn is_running(&self) -> bool {
        !self.is_stopped.load(Relaxed)
    }

    pub async fn is_running_after(&self, pause: Duration) -> bool {
        if !pause.is_zero() {
            sleep(pause).await;
        }
        self.is_running()
    }

    /// Counts from 0, across all workers.
    pub fn next_number(&self) -> i64 {
        self.numbers.fetch_add(1, Relaxed)
    }

    pub fn ledger(&self, name: &'static str) -> MappedMutexGuard<'_, Ledger> {
        MutexGuard::map(self.ledgers.lock(), |ledgers| ledgers.entry(name).or_default())
    }

    /// Counts one request as progress.
    pub fn count(&self) {
        self.progress.fetch_add(1, Relaxed);
    }

    pub fn progress(&self) -> u64 {
        self.progress.load(Relaxed)
    }

    /// Counts a request and records its latency.
    pub fn succeeded(&self, started: Instant) {
        self.count();
        self.latencies.lock().push(started.elapsed());
    }

    /// Records an error that outlasted the client's retries, and pauses the worker.
    pub async fn failed(&self, error: &trefoil_client::Error, started: Instant) {
        assert!(started.elapsed() < 2 * PATIENCE, "a request keeps failing: {error}");
        println!("load: {error}");
        self.errors.lock().push(error.to_string());
        sleep(PAUSE_AFTER_ERROR).await;
    }

    /// Repeats an idempotent request until it succeeds.
    pub async fn repeat<T, F: Future<Output = trefoil_client::Result<T>>>(&self, request: impl Fn() -> F) -> T {
        let started = Instant::now();
        loop {
            match request().await {
                Ok(answer) => {
                    self.succeeded(started);
                    return answer;
                }
                Err(error) => self.failed(&error, started).await,
            }
        }
    }

    /// The 99th percentile of the latencies since the last call.
    pub fn take_p99(&self) -> Duration {
        let mut latencies = std::mem::take(&mut *self.latencies.lock());
        latencies.sort_unstable();
        latencies.get(latencies.len() * 99 / 100).copied().unwrap_or_default()
    }

    /// Waits until this many more requests are counted.
    pub async fn advance(&self, requests: u64) {
        self.reach(self.progress() + requests).await;
    }

    /// Waits until `goal` requests are counted in total.
    pub async fn reach(&self, goal: u64) {
        until_within(self.patience, "the load advances", async || {
            while let Some(result) = self.workers.lock().try_join_next() {
                result.unwrap();
            }

            let done = self.progress();
            if done >= goal { Ok(()) } else { Err(format!("{done} of {goal} requests")) }
        })
        .await;
    }

    /// Waits for workers that end by themselves.
    pub async fn join(&self) {
        let workers = std::mem::take(&mut *self.workers.lock());
        workers.join_all().await;
    }

    /// Lets each worker finish its step, so that the ledgers are complete.
    pub async fn stop(&self) {
        self.is_stopped.store(true, Relaxed);
        self.join().await;
        println!("load: {} requests", self.progress());
    }
}

#[tokio::test]
#[should_panic(expected = "a wrong read")]
async fn a_panic_of_a_worker_ends_the_wait_for_progress() {
    let load = Load::new(PATIENCE);
    load.spawn(|_| async { panic!("a wrong read") });
    load.advance(1).await;
}
