//! Continuous QUORUM load whose every result is known: writes, deletes, reads and increments through this build's client,
//! and writes and reads through the release's command line.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use tokio::task::JoinHandle;
use trefoil_client::{Client, Consistency, Repetition};
use trefoil_proto::v1::Outcome;

use super::run;
use crate::restore::Model;
use crate::soak;
use crate::wait::{SOAK_PATIENCE, until_within};

/// Tasks that write through the client library. The command line has the keys after theirs.
const WRITERS: i64 = 3;

/// The keys of each writer.
const KEYS: i64 = 500;

#[derive(Default)]
struct Progress {
    stop: AtomicBool,
    requests: AtomicU64,
    commands: AtomicU64,
}

/// The running load. A task ends at its first error.
pub struct Load {
    client: Client,
    progress: Arc<Progress>,
    writers: Vec<JoinHandle<Model>>,
    counter: JoinHandle<(i64, i64)>,
}

/// What the tables must hold after the load.
pub struct Expected {
    pub rows: Model,
    /// Increments with an unknown outcome are never retried, so the counter has a range.
    pub count: std::ops::RangeInclusive<i64>,
}

impl Load {
    pub async fn start(endpoints: Vec<String>, released_cli: PathBuf) -> Load {
        let client = Client::builder(endpoints.clone()).consistency(Consistency::Quorum).connect().await.unwrap();
        let progress = Arc::<Progress>::default();
        let spawn = |writer| tokio::spawn(write(client.clone(), writer * KEYS, progress.clone()));
        let mut writers: Vec<_> = (0..WRITERS).map(spawn).collect();
        writers.push(tokio::spawn(write_by_command(released_cli, endpoints, progress.clone())));
        Load { counter: tokio::spawn(count(client.clone(), progress.clone())), client, progress, writers }
    }

    /// Adds the requests that need cluster level 2.
    pub fn add_conditions_and_batches(&mut self) {
        self.writers.push(tokio::spawn(write_conditionally(self.client.clone(), self.progress.clone())));
    }

    /// Waits until so many more requests, and one more command, have succeeded.
    pub async fn advance(&self, requests: u64) {
        let done = || (self.progress.requests.load(Relaxed), self.progress.commands.load(Relaxed));
        let before = done();
        until_within(SOAK_PATIENCE, "the load advances", async || {
            let has_failed = self.writers.iter().any(JoinHandle::is_finished) || self.counter.is_finished();
            assert!(!has_failed, "a request failed after its retries; see above");
            if done().0 >= before.0 + requests && done().1 > before.1 { Ok(()) } else { Err(format!("{:?}", done())) }
        })
        .await;
    }

    pub async fn stop(self) -> Expected {
        self.progress.stop.store(true, Relaxed);
        let mut rows = Model::new();
        for writer in self.writers {
            rows.extend(writer.await.unwrap());
        }
        let (acknowledged, unknown) = self.counter.await.unwrap();
        println!(
            "{} requests ({} retried), {} commands of the release, {acknowledged} increments ({unknown} more unknown)",
            self.progress.requests.load(Relaxed),
            self.client.retried(),
            self.progress.commands.load(Relaxed),
        );
        Expected { rows, count: acknowledged..=acknowledged + unknown }
    }
}

/// Limits the load on a busy machine: waits for `factor` times the parameter `pause_ms`.
async fn pace(factor: u64) {
    if let Some(pause_ms) = soak::parameter::<u64>("pause_ms") {
        tokio::time::sleep(Duration::from_millis(factor * pause_ms)).await;
    }
}

/// Each step checks a key against its last acknowledged change, and changes it again.
async fn write(client: Client, first_key: i64, progress: Arc<Progress>) -> Model {
    let mut model = Model::new();
    for step in (0_i64..).take_while(|_| !progress.stop.load(Relaxed)) {
        let noise = (step.wrapping_mul(0x1e37_79b9_7f4a_7c15) >> 33).abs();
        let key = first_key + noise % KEYS;
        let row = client.select("app.kv").key("k", key).one().await.unwrap();
        assert_eq!(row.map(|row| row.get::<i64>("v").unwrap()), model.get(&key).copied(), "key {key}");
        if noise / KEYS % 4 == 0 {
            client.delete("app.kv").key("k", key).send().await.unwrap();
            model.remove(&key);
        } else {
            client.insert("app.kv").key("k", key).value("v", step).send().await.unwrap();
            model.insert(key, step);
        }
        progress.requests.fetch_add(2, Relaxed);
        pace(1).await;
    }
    model
}

/// Key -1 counts by conditional writes, and a logged batch copies it to the keys -2 and -3.
async fn write_conditionally(client: Client, progress: Arc<Progress>) -> Model {
    let mut value = 0_i64;
    client.query("INSERT INTO app.kv (k, v) VALUES (-1, 0) IF NOT EXISTS").send().await.unwrap();
    while !progress.stop.load(Relaxed) {
        let mut may_be_applied = false;
        let is_applied = loop {
            match client.update("app.kv").key("k", -1_i64).value("v", value + 1).if_equal("v", value).send().await {
                Ok(result) => break result.applied,
                Err(error) if error.outcome() == Outcome::Unknown => may_be_applied = true,
                Err(error) => panic!("a conditional write failed: {error}"),
            }
        };
        assert!(is_applied || may_be_applied, "the value is not {value}");
        value += 1;
        let batch = format!("BEGIN BATCH UPDATE app.kv SET v = {value} WHERE k IN (-2, -3) APPLY BATCH");
        client.query(batch.as_str()).repetition(Repetition::Safe).send().await.unwrap();
        pace(1).await;
    }
    (-3..0).map(|key| (key, value)).collect()
}

async fn write_by_command(program: PathBuf, endpoints: Vec<String>, progress: Arc<Progress>) -> Model {
    let mut model = Model::new();
    for key in (WRITERS * KEYS..).take_while(|_| !progress.stop.load(Relaxed)) {
        let row = format!("{{\"k\":{key},\"v\":{key}}}");
        run(&program, &endpoints, &format!("put app.kv {row} --consistency QUORUM")).await;
        let found = run(&program, &endpoints, &format!("get app.kv {{\"k\":{key}}} --consistency QUORUM")).await;
        assert_eq!(found.trim(), row);
        model.insert(key, key);
        progress.commands.fetch_add(2, Relaxed);
        pace(10).await;
    }
    model
}

/// Returns how many increments were acknowledged, and how many have an unknown outcome.
async fn count(client: Client, progress: Arc<Progress>) -> (i64, i64) {
    let (mut acknowledged, mut unknown) = (0, 0);
    while !progress.stop.load(Relaxed) {
        match client.increment("app.hits").key("k", 1_i64).add("n", 1).send().await {
            Ok(_) => acknowledged += 1,
            Err(error) if error.outcome() == Outcome::Unknown => {
                println!("an increment has an unknown outcome: {error}");
                unknown += 1;
            }
            Err(error) => panic!("an increment failed: {error}"),
        }
        pace(1).await;
    }
    (acknowledged, unknown)
}
