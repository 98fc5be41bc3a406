//! Tables of `k` and `v` on a cluster with a bucket, for tests that only use statements and commands.

use std::ops::Range;

use serde_json::Value as Json;
use trefoil_proto::v1::Consistency;

use super::ledger::now_us;
use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::door::statement;
use crate::process::Settings;
use crate::restore::text;
use crate::restore_refusals::trefoil;
use crate::wait::until;

/// Few vnodes, and an archive that follows within seconds.
pub fn settings(bucket: &Bucket) -> Settings {
    let backup = bucket.settings().backup.replace("absent_after_s = 5", "absent_after_s = 45");
    let replication = "report_ms = 200\nclosed_behind_s = 2\n".to_owned();
    Settings { vnodes: 8, backup, replication, ..Settings::default() }
}

/// Repeats an idempotent statement through a node until it succeeds.
pub async fn execute(cluster: &Cluster, (node, level): (u32, Consistency), cql: &str) {
    until(cql, async || cluster.door(node).execute(statement(cql, level)).await.map_err(text)).await;
}

pub async fn create(cluster: &Cluster, table: &str, replication: &str) {
    let (keyspace, via) = (table.split_once('.').unwrap().0, (1, Consistency::One));
    execute(cluster, via, &format!("CREATE KEYSPACE IF NOT EXISTS {keyspace} WITH replication = {replication}")).await;
    execute(cluster, via, &format!("CREATE TABLE IF NOT EXISTS {table} (k bigint PRIMARY KEY, v bigint)")).await;
}

/// Returns a time after these writes, and before any later one.
pub async fn insert(cluster: &Cluster, via: (u32, Consistency), table: &str, keys: Range<i64>) -> i64 {
    for key in keys {
        execute(cluster, via, &format!("INSERT INTO {table} (k, v) VALUES ({key}, {key})")).await;
    }
    now_us()
}

/// Repeats a command until it succeeds, and returns all that it has printed.
pub async fn succeeds(cluster: &Cluster, words: &str) -> String {
    until(words, async || match trefoil(cluster, words).await {
        (0, printed) => Ok(printed),
        (_, printed) => Err(printed),
    })
    .await
}

/// The keys of a table, in ascending order. `table` may be followed by options.
pub async fn keys(cluster: &Cluster, table: &str) -> Vec<i64> {
    let printed = succeeds(cluster, &format!("scan {table}")).await;
    let rows = printed.lines().filter(|line| line.starts_with('{')).map(|line| line.parse::<Json>().unwrap());
    let mut keys: Vec<i64> = rows.map(|row| row["k"].as_i64().unwrap()).collect();
    keys.sort_unstable();
    keys
}

/// Runs a TRUNCATE or DROP, and returns the ID of its event.
pub async fn remove(cluster: &Cluster, cql: &str) -> String {
    let known = removals(cluster).await;
    cluster.door(1).execute(statement(cql, Consistency::One)).await.expect(cql);
    until("the removal is listed", async || removals(cluster).await.pop().filter(|id| !known.contains(id)).ok_or("no"))
        .await
}

/// The IDs of the events of all removals.
pub async fn removals(cluster: &Cluster) -> Vec<String> {
    let printed = succeeds(cluster, "events --topic command --limit 0").await;
    let lines = printed.lines().filter(|line| line.contains("its ID was"));
    lines.map(|line| line.split_whitespace().last().unwrap().to_owned()).collect()
}

/// The word after the first `--at` that a command has printed.
pub fn advised_time(printed: &str) -> &str {
    let (_, rest) = printed.split_once("--at ").unwrap_or_else(|| panic!("no time is named: {printed}"));
    rest.split(['`', ' ', '\n']).next().unwrap()
}
