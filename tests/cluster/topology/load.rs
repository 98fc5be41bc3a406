//! A continuous QUORUM load whose every result is known: writes, deletes, reads and increments against a model.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::task::JoinHandle;
use trefoil_client::{Client, Outcome};

use crate::cluster::Cluster;
use crate::restore::Model;
use crate::soak;
use crate::upgrade::apply_when_possible;
use crate::verify::become_equal;
use crate::wait::{PATIENCE, SOAK_PATIENCE, until, until_within};

/// Tasks that write rows of `app.kv`, each with keys of its own.
const WRITERS: i64 = 2;

/// The keys of each writer, and the number of counters in `app.hits`.
const KEYS: i64 = 128;

/// The pause of each task between its steps, unless the soak key `pause_ms` is given.
const PAUSE_MS: u64 = 20;

/// The possible values of each counter. An increment with an unknown outcome is never retried.
type Counters = BTreeMap<i64, RangeInclusive<i64>>;

#[derive(Default)]
struct Progress {
    stop: AtomicBool,
    requests: AtomicU64,
    /// Requests that failed after the client's own retries, and were repeated.
    errors: Mutex<Vec<String>>,
    unknown_increments: AtomicU64,
    latencies: Mutex<Vec<Duration>>,
}

/// The running load on `app.kv` (keys 0 to 255) and `app.hits`. A read that contradicts the model ends its task.
pub struct Load {
    /// Its client, at QUORUM.
    pub client: Client,
    progress: Arc<Progress>,
    writers: Vec<JoinHandle<Model>>,
    counter: JoinHandle<Counters>,
}

/// The result of a load.
pub struct Expected {
    /// The rows of `app.kv`.
    pub rows: Model,
    counters: Counters,
    /// Requests that failed even after the client's retries. The load repeated them, or widened a counter's range.
    pub errors: Vec<String>,
    /// How many of `errors` were increments with an unknown outcome, which no client may retry.
    pub unknown_increments: u64,
}

impl Load {
    /// Creates `app.hits` and starts the load through the running nodes. `app.kv` must be empty.
    pub async fn start(cluster: &Cluster) -> Load {
        Load::start_with(cluster, super::connect(cluster).await).await
    }

    /// The same through this client, which must use QUORUM.
    pub async fn start_with(cluster: &Cluster, client: Client) -> Load {
        let node = *cluster.running().first().unwrap();
        apply_when_possible(cluster, node, "CREATE TABLE IF NOT EXISTS app.hits (k bigint PRIMARY KEY, n counter)")
            .await;
        let progress = Arc::<Progress>::default();
        let spawn = |writer| tokio::spawn(write(client.clone(), writer * KEYS, progress.clone()));
        let writers = (0..WRITERS).map(spawn).collect();
        Load { counter: tokio::spawn(count(client.clone(), progress.clone())), client, progress, writers }
    }

    /// Waits until so many more requests have succeeded.
    pub async fn advance(&self, requests: u64) {
        let goal = self.progress.requests.load(Relaxed) + requests;
        until_within(SOAK_PATIENCE, "the load advances", async || {
            let has_failed = self.writers.iter().any(JoinHandle::is_finished) || self.counter.is_finished();
            assert!(!has_failed, "the load has failed; see above");
            let done = self.progress.requests.load(Relaxed);
            if done >= goal { Ok(()) } else { Err(format!("{done} of {goal} requests")) }
        })
        .await;
    }

    /// The 99th percentile of the latencies since the last call.
    pub fn take_p99(&self) -> Duration {
        let mut latencies = std::mem::take(&mut *self.progress.latencies.lock().unwrap());
        latencies.sort_unstable();
        latencies.get(latencies.len() * 99 / 100).copied().unwrap_or_default()
    }

    pub async fn stop(self) -> Expected {
        self.progress.stop.store(true, Relaxed);
        let mut rows = Model::new();
        for writer in self.writers {
            rows.extend(writer.await.unwrap());
        }
        let counters = self.counter.await.unwrap();
        let errors = self.progress.errors.lock().unwrap().clone();
        let (requests, retried) = (self.progress.requests.load(Relaxed), self.client.retried());
        let (failed, unknown_increments) = (errors.len(), self.progress.unknown_increments.load(Relaxed));
        println!(
            "load: {requests} requests, {retried} retried, {failed} errors ({unknown_increments} unknown increments)"
        );
        Expected { rows, counters, errors, unknown_increments }
    }
}

impl Expected {
    /// Checks that both tables equal the model, and that all replicas become equal. All replicas must be running.
    pub async fn check(&self, cluster: &Cluster) {
        let client = super::connect(cluster).await;
        let scan = async |table: &str, column: &str| -> Model {
            let rows = until("a scan succeeds", async || client.select(table).all().await).await;
            let rows = rows.iter().map(|row| (row.get("k").unwrap(), row.get(column).unwrap()));
            rows.filter(|(key, _)| (0..WRITERS * KEYS).contains(key)).collect()
        };
        assert_eq!(scan("app.kv", "v").await, self.rows, "app.kv differs from the acknowledged writes");
        let counts = scan("app.hits", "n").await;
        for key in 0..KEYS {
            check_counter(&self.counters, key, counts.get(&key).copied());
        }
        let topology = until("the ring is known", async || client.ring().await).await;
        for table in ["kv", "hits"] {
            let table = crate::door::table().map(|kv| trefoil_proto::v1::TableRef { name: table.to_owned(), ..kv });
            become_equal(&cluster.door(topology.zones[0].owners[0]), table).await;
        }
    }
}

impl Progress {
    /// Repeats an idempotent request until it succeeds.
    async fn send<T, F: Future<Output = trefoil_client::Result<T>>>(&self, request: impl Fn() -> F) -> T {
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

    fn succeeded(&self, started: Instant) {
        self.requests.fetch_add(1, Relaxed);
        self.latencies.lock().unwrap().push(started.elapsed());
    }

    async fn failed(&self, error: &trefoil_client::Error, started: Instant) {
        assert!(started.elapsed() < 2 * PATIENCE, "a request keeps failing: {error}");
        println!("load: {error}");
        self.errors.lock().unwrap().push(error.to_string());
        tokio::time::sleep(Duration::from_millis(10 * PAUSE_MS)).await;
    }

    /// Paces the load; returns whether it continues.
    async fn next_step(&self) -> bool {
        tokio::time::sleep(Duration::from_millis(soak::parameter("pause_ms").unwrap_or(PAUSE_MS))).await;
        !self.stop.load(Relaxed)
    }
}

fn noise(step: i64) -> i64 {
    (step.wrapping_mul(0x1e37_79b9_7f4a_7c15) >> 33).abs()
}

/// Each step checks a key against its last acknowledged change, and changes it again.
async fn write(client: Client, first_key: i64, progress: Arc<Progress>) -> Model {
    let (mut model, mut step) = (Model::new(), 0);
    while progress.next_step().await {
        step += 1;
        let key = first_key + noise(step) % KEYS;
        let row = progress.send(|| client.select("app.kv").key("k", key).one()).await;
        assert_eq!(row.map(|row| row.get::<i64>("v").unwrap()), model.get(&key).copied(), "app.kv, key {key}");
        if noise(step) / KEYS % 3 == 0 {
            progress.send(|| client.delete("app.kv").key("k", key).send()).await;
            model.remove(&key);
        } else {
            progress.send(|| client.insert("app.kv").key("k", key).value("v", step).send()).await;
            model.insert(key, step);
        }
    }
    model
}

/// Each step checks a counter, and increments it.
async fn count(client: Client, progress: Arc<Progress>) -> Counters {
    let (mut counters, mut step) = (Counters::new(), 0);
    while progress.next_step().await {
        step += 1;
        let key = noise(step) % KEYS;
        let row = progress.send(|| client.select("app.hits").key("k", key).one()).await;
        let found = row.map(|row| row.get("n").unwrap());
        check_counter(&counters, key, found);
        // Once an increment with an unknown outcome has been read, it must never disappear.
        let (least, most) = (found.unwrap_or(0), counters.get(&key).map_or(0, |range| *range.end()));
        let started = Instant::now();
        match client.increment("app.hits").key("k", key).add("n", 1).send().await {
            Ok(_) => {
                counters.insert(key, least + 1..=most + 1);
                progress.succeeded(started);
            }
            Err(error) => {
                let is_unknown = error.outcome() != Outcome::NotApplied;
                counters.insert(key, least..=most + i64::from(is_unknown));
                progress.unknown_increments.fetch_add(is_unknown.into(), Relaxed);
                progress.failed(&error, started).await;
            }
        }
    }
    counters
}

fn check_counter(counters: &Counters, key: i64, found: Option<i64>) {
    let expected = counters.get(&key).cloned().unwrap_or(0..=0);
    assert!(expected.contains(&found.unwrap_or(0)), "app.hits, key {key}: {found:?} is not in {expected:?}");
}
