//! A continuous QUORUM load whose every result is known: writes, deletes, reads and increments against a ledger.

use std::sync::Arc;
use std::time::{Duration, Instant};

use trefoil_client::{Client, Error};

use crate::cluster::Cluster;
use crate::load::{Fate, HITS, KV, Load, workers};
use crate::soak;
use crate::upgrade::apply_when_possible;
use crate::verify::become_equal;
use crate::wait::{SOAK_PATIENCE, until};

/// Tasks that write rows of `app.kv`, each with keys of its own.
const WRITERS: i64 = 2;

/// The keys of each writer, and the number of counters in `app.hits`.
const KEYS: i64 = 128;

/// The pause of each task between its steps, unless the soak key `pause_ms` is given.
const PAUSE_MS: u64 = 20;

const DELETES_ONE_IN: i64 = 3;

/// Creates `app.hits` and starts the load through the running nodes. `app.kv` must have no key from 0 to 255.
pub async fn start(cluster: &Cluster) -> Arc<Load> {
    start_with(cluster, &super::connect(cluster).await).await
}

/// The same through this client, which must use QUORUM.
pub async fn start_with(cluster: &Cluster, client: &Client) -> Arc<Load> {
    let node = *cluster.running().first().unwrap();
    apply_when_possible(cluster, node, "CREATE TABLE IF NOT EXISTS app.hits (k bigint PRIMARY KEY, n counter)").await;

    let load = Load::new(SOAK_PATIENCE);
    let pause = Duration::from_millis(soak::parameter("pause_ms").unwrap_or(PAUSE_MS));
    for first in (0..WRITERS).map(|writer| writer * KEYS) {
        load.spawn(|load| workers::overwrite(load, client.clone(), first..first + KEYS, DELETES_ONE_IN, pause));
    }
    load.spawn(|load| count(load, client.clone(), pause));
    load
}

/// Stops the load. Checks both tables against their ledgers, and that all replicas, which must be running, become equal.
pub async fn check(load: &Load, cluster: &Cluster) {
    load.stop().await;

    let client = super::connect(cluster).await;
    for (table, column) in [(KV, "v"), (HITS, "n")] {
        let rows = until("a scan succeeds", async || client.select(table).all().await).await;
        let rows = rows.iter().map(|row| (row.get("k").unwrap(), row.get(column).unwrap()));
        let rows = rows.filter(|(key, _)| (0..WRITERS * KEYS).contains(key));
        assert_eq!(load.ledger(table).compare(rows), Ok(()), "{table}");
    }

    let topology = until("the ring is known", async || client.ring().await).await;
    for table in ["kv", "hits"] {
        let table = crate::door::table().map(|kv| trefoil_proto::v1::TableRef { name: table.to_owned(), ..kv });
        become_equal(&cluster.door(topology.zones[0].owners[0]), table).await;
    }
}

/// Each step checks a counter, and increments it. A failed increment is never repeated.
async fn count(load: Arc<Load>, client: Client, pause: Duration) {
    let mut step = 0;
    while load.is_running_after(pause).await {
        step += 1;
        let key = workers::noise(step) % KEYS;
        let row = load.repeat(|| client.select(HITS).key("k", key).one()).await;
        load.ledger(HITS).observe_counter(key, row.map(|row| row.get("n").unwrap())).unwrap();

        let started = Instant::now();
        let result = client.increment(HITS).key("k", key).add("n", 1).send().await;
        load.ledger(HITS).increment(key, Fate::of(&result, Error::outcome));
        match result {
            Ok(_) => load.succeeded(started),
            Err(error) => load.failed(&error, started).await,
        }
    }
}
