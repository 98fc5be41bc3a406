//! Continuous QUORUM load whose every result is known: writes, deletes, reads and increments through this build's client,
//! and writes and reads through the release's command line.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use trefoil_client::{Client, Error, Repetition};
use trefoil_proto::v1::Outcome;

use super::run;
use crate::load::{Fate, HITS, KV, Load, workers};
use crate::soak;
use crate::wait::SOAK_PATIENCE;

/// Tasks that write through the client library. The command line has the keys after theirs.
const WRITERS: i64 = 3;

/// The keys of each writer.
const KEYS: i64 = 500;

const DELETES_ONE_IN: i64 = 4;

/// Starts the requests that every cluster level supports. The client must use QUORUM.
pub fn start(client: &Client) -> Arc<Load> {
    let load = Load::new(SOAK_PATIENCE);
    for first in (0..WRITERS).map(|writer| writer * KEYS) {
        load.spawn(|load| workers::overwrite(load, client.clone(), first..first + KEYS, DELETES_ONE_IN, pause()));
    }
    load.spawn(|load| count(load, client.clone()));
    load
}

/// Limits the load on a busy machine.
fn pause() -> Duration {
    Duration::from_millis(soak::parameter("pause_ms").unwrap_or(0))
}

/// Key -1 counts by conditional writes, and a logged batch copies it to the keys -2 and -3. Needs cluster level 2.
pub async fn write_conditionally(load: Arc<Load>, client: Client) {
    let mut value = 0_i64;
    client.query("INSERT INTO app.kv (k, v) VALUES (-1, 0) IF NOT EXISTS").send().await.unwrap();
    while load.is_running_after(pause()).await {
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
    }
    (-3..0).for_each(|key| load.ledger(KV).record(key, Some(value), Fate::Acknowledged));
}

/// A worker of `commands`, which counts its progress. Its rows belong in the ledger of `load`.
pub async fn write_by_command(commands: Arc<Load>, load: Arc<Load>, program: PathBuf, endpoints: Vec<String>) {
    while commands.is_running_after(10 * pause()).await {
        let key = WRITERS * KEYS + commands.next_number();
        let row = format!("{{\"k\":{key},\"v\":{key}}}");
        run(&program, &endpoints, &format!("put app.kv {row} --consistency QUORUM")).await;
        let found = run(&program, &endpoints, &format!("get app.kv {{\"k\":{key}}} --consistency QUORUM")).await;
        assert_eq!(found.trim(), row);
        load.ledger(KV).record(key, Some(key), Fate::Acknowledged);
        commands.count();
    }
}

/// An increment may fail only with an unknown outcome.
async fn count(load: Arc<Load>, client: Client) {
    while load.is_running_after(pause()).await {
        let result = client.increment(HITS).key("k", 1_i64).add("n", 1).send().await;
        load.ledger(HITS).increment(1, Fate::of(&result, Error::outcome));

        if let Err(error) = result {
            println!("an increment failed: {error}");
            assert_eq!(error.outcome(), Outcome::Unknown);
        }
    }
}
