//! Measures how node 3 catches up on writes to the largest table, when no hint and no commit log has them.

use std::time::Instant;

use trefoil_model::VnodeBits;
use trefoil_proto::v1::HintsAction;

use super::dataset::{KV, VALUE_BYTES};
use super::nodes::{Usage, create, poll, settings, start_together, until_metric};
use super::report::Growth::Flat;
use super::report::Readings;
use super::requests::write;
use super::tables::partition_key;
use crate::cluster::Cluster;
use crate::process::Settings;
use crate::replication::metric;
use crate::wait::{SOAK_PATIENCE, until};

const SOURCES: [u32; 2] = [1, 2];

/// What node 3 misses: 2 MB of values.
const MISSED_PARTITIONS: i64 = 200;
const MISSED_PARTITION_ROWS: i64 = 100;

const FILLER_SCHEMA: [&str; 2] = [
    "CREATE KEYSPACE filler WITH replication = {'local': 2};",
    "CREATE TABLE filler.zeros (k bigint PRIMARY KEY, v blob);",
];

/// Together more than the longest log segment.
const FILLER_WRITES: usize = 128;
const FILLER_VALUE_BYTES: usize = 512 << 10;

/// Nodes that keep no log and no hints for others, and save their watermarks every second. Without the scrub, all that
/// they read is for the catch-up.
fn forgetful() -> Settings {
    Settings {
        storage: settings().storage + "log_kept_mib = 0\n",
        hints: "kept_s = 1\n".to_owned(),
        scrub: "every_days = 0\n".to_owned(),
        replication: "closed_behind_s = 3\npurge_after_s = 1\n".to_owned(),
        ..settings()
    }
}

pub async fn measure(readings: &mut Readings, cluster: &mut Cluster) {
    cluster.kill_all();
    start_together(cluster, &[1, 2, 3], &forgetful()).await;
    let started = Instant::now();
    cluster.settled().await;
    create(cluster, &FILLER_SCHEMA.map(str::to_owned)).await;
    // A source skips old files only for a replica whose saved watermark is later than the source's start. The purge
    // watermark follows the saved one, and its lag is 0 until it exists.
    let is_later = |lag_s: f64| lag_s > 0.0 && lag_s + 2.0 < started.elapsed().as_secs_f64();
    until_metric(cluster, 3, "replication_purge_lag_seconds", is_later).await;
    cluster.kill(3);
    cluster.settled().await;
    write_and_forget(cluster).await;

    let sent_before = call_bytes(cluster).await;
    let before = Usage::of(cluster, &SOURCES);
    start_together(cluster, &[3], &forgetful()).await;
    poll(SOAK_PATIENCE, "node 3 has caught up", async || match cluster.node(3).get("/healthz?caught-up").await {
        Ok(answer) if answer.starts_with("HTTP/1.1 200") => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    until_metric(cluster, 3, "replication_holes", |missing| missing == 0.0).await;
    let after = Usage::of(cluster, &SOURCES);
    let sent = call_bytes(cluster).await - sent_before;

    let missed = (MISSED_PARTITIONS * MISSED_PARTITION_ROWS) as f64 * VALUE_BYTES as f64;
    let fetched = metric(cluster, 3, "replication_records_fetched_total").await;
    assert!(sent >= missed && fetched == 0.0, "hints or logs had the writes: {sent} bytes sent, {fetched} fetched");
    after.record_times(before, readings, "catch-up, on both sources", 1);
    let read = (after.read_bytes - before.read_bytes) as f64;
    readings.push("catch-up, on both sources", "bytes read per byte missed", Flat, read / missed);
    readings.push("catch-up", "bytes sent per byte missed", Flat, sent / missed);
}

/// Writes what node 3 misses. Then writes to a partition that it does not replicate push that out of the logs.
async fn write_and_forget(cluster: &Cluster) {
    let (door, client) = (cluster.door(1), cluster.client().await);
    for p in 1..=MISSED_PARTITIONS {
        write(&door, KV, -p, 0..MISSED_PARTITION_ROWS).await;
    }
    // Two replicas of the first vnode are in the first two zones.
    let bits = VnodeBits::new(cluster.settings().vnodes.ilog2() as u8).unwrap();
    let key = (0..i64::MAX).find(|key| bits.vnode(partition_key(*key).token()).0 == 0).unwrap();
    let insert = || client.insert("filler.zeros").value("k", key).value("v", vec![0_u8; FILLER_VALUE_BYTES]).send();
    for _ in 0..FILLER_WRITES {
        until("a row is written", async || insert().await).await;
    }
    for id in SOURCES {
        cluster.door(id).flush(id).await;
    }
    client.hints(HintsAction::Drop, &SOURCES, 0).await.unwrap();
}

/// What the running nodes have sent to each other, without requests and heartbeats.
async fn call_bytes(cluster: &Cluster) -> f64 {
    let mut bytes = 0.0;
    for id in cluster.running() {
        let text = cluster.node(id).get("/metrics").await.unwrap();
        for line in text.lines() {
            if line.starts_with("trefoil_peer_sent_bytes_total{") && line.contains("class=\"call\"") {
                bytes += line.rsplit(' ').next().unwrap().parse::<f64>().unwrap();
            }
        }
    }
    bytes
}
