//! TRUNCATE fails no concurrent request, although none is retried.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI64};

use futures_util::future::join_all;
use trefoil_proto::v1::Consistency::{All, Quorum};
use trefoil_proto::v1::{ExecuteRequest, SerialConsistency};

use crate::cluster::Cluster;
use crate::door::{Door, statement};
use crate::process::Settings;
use crate::wait::until;

const ROUNDS: usize = 8;

/// `#` stands for a key that no other request has.
const REQUESTS: [&str; 10] = [
    "write",
    "read",
    "serial read",
    "INSERT INTO app.kv (k, v) VALUES (#, 1)",
    "SELECT * FROM app.kv WHERE k IN (1, 2, #)",
    "SELECT count(*) FROM app.kv WHERE token(k) > 8000000000000000000",
    "INSERT INTO app.kv (k, v) VALUES (#, 1) IF NOT EXISTS",
    "BEGIN BATCH INSERT INTO app.kv (k, v) VALUES (#, 2) INSERT INTO app.kv (k, v) VALUES (-#, 2) APPLY BATCH",
    "UPDATE app.hits SET n = n + 1 WHERE k = #",
    "UPDATE app.hits SET n = n + 1 WHERE k = 0",
];

async fn send(door: &Door, request: &str, key: i64) {
    let result = match request {
        "write" => door.write(key, 1, All).await.map(drop),
        "read" => door.read(key, All).await.map(drop),
        "serial read" => {
            let read = statement(&format!("SELECT * FROM app.kv WHERE k = {key}"), Quorum);
            door.execute(ExecuteRequest { serial_read: SerialConsistency::Serial.into(), ..read }).await.map(drop)
        }
        text => door.execute(statement(&text.replace('#', &key.to_string()), Quorum)).await.map(drop),
    };
    result.unwrap_or_else(|error| panic!("{request}: {error:?}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn no_kind_of_request_fails_during_a_truncation() {
    // Nodes 1 and 4 forward half of their writes. Node 4 does not vote, so it learns of changes last.
    let mut cluster = Cluster::prepare_in(&["a", "b", "c", "a"], Settings::default());
    cluster.begin().await;
    cluster.door(1).apply("CREATE TABLE app.hits (k bigint PRIMARY KEY, n counter)").await.unwrap();
    cluster.whole().await;
    let (keys, has_ended) = (AtomicI64::new(1), AtomicBool::new(false));
    let load = async |door: Door, request: &str| {
        while !has_ended.load(SeqCst) {
            send(&door, request, keys.fetch_add(1, SeqCst)).await;
        }
    };
    let loads = [1, 4].map(|id| REQUESTS.map(|request| Box::pin(load(cluster.door(id), request))));
    let truncations = async {
        for _ in 0..ROUNDS {
            let goal = keys.load(SeqCst) + 40;
            until("the load advances", async || (keys.load(SeqCst) > goal).then_some(()).ok_or("not yet")).await;
            let marked = statement("UPDATE app.hits SET n = n + 1000000 WHERE k = 0", All);
            for id in cluster.ids() {
                cluster.door(id).execute(marked.clone()).await.unwrap();
            }
            for table in ["hits", "kv"] {
                cluster.door(2).apply(&format!("TRUNCATE app.{table}")).await.unwrap();
            }
            let rows = async |filter: &str| {
                let select = statement(&format!("SELECT k FROM app.hits WHERE {filter} ALLOW FILTERING"), All);
                cluster.door(2).execute(select).await.unwrap().rows
            };
            assert_eq!(rows("n >= 1000000").await, [], "a sum from before the truncation has returned");
            assert_eq!(rows("k > 0 AND n > 1").await, [], "an increment was applied twice");
        }
        has_ended.store(true, SeqCst);
    };
    tokio::join!(join_all(loads.into_iter().flatten()), truncations);
    let rows = cluster.door(2).scan(All).await.unwrap();
    let halves: Vec<_> = rows.iter().filter(|(key, value)| *value == 2 && !rows.contains(&(-key, 2))).collect();
    assert!(halves.is_empty(), "parts of logged batches are missing: {halves:?}");
}
