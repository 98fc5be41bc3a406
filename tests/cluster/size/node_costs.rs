//! The costs of three real nodes, at a tenth of the counts and at the full counts.
//! All but catch-up are measured on node 1.

use std::time::Duration;

use super::catch_up;
use super::dataset::{Counts, KV, SENSORS, SERIES, SMALL};
use super::nodes::{Usage, planted, settings, start_together, until_metric};
use super::report::Growth::{Flat, Linear};
use super::report::{Readings, Report};
use super::requests::{check_first_rows, check_row, write};
use crate::cluster::{Cluster, ZONES};
use crate::replication::metric;

/// The reads or writes that are measured together. The kernel counts CPU time in steps of 10 ms.
const REQUESTS: usize = 256;

/// The same for status requests and scrapes.
const LOOKS: usize = 4;

/// How long an idle node is watched.
const IDLE_S: usize = 5;

/// Runs `job`, which consists of `operations` alike, and records the times of one on node 1.
async fn time<T>(
    readings: &mut Readings,
    cluster: &Cluster,
    cost: &'static str,
    operations: usize,
    job: impl Future<Output = T>,
) -> T {
    let before = Usage::of(cluster, &[1]);
    let result = job.await;
    Usage::of(cluster, &[1]).record_times(before, readings, cost, operations);
    result
}

async fn measure(counts: Counts) -> Readings {
    let mut cluster = planted(&ZONES, counts).await;
    let mut readings = Readings::default();
    start_up(&mut readings, &mut cluster).await;
    for id in cluster.ids() {
        // After a start, the scrub makes up for the previous day. A few files may be due at any time.
        until_metric(&cluster, id, "scrub_waiting_files", |files| files < 10.0).await;
    }
    time(&mut readings, &cluster, "an idle second", IDLE_S, tokio::time::sleep(Duration::from_secs(IDLE_S as u64)))
        .await;
    requests(&mut readings, &cluster, counts).await;
    monitoring(&mut readings, &cluster).await;
    readings.push("memory", "peak resident KiB", Linear, cluster.node(1).memory_peak_kib() as f64);
    let files = metric(&cluster, 1, "sstables").await;
    assert!(files >= counts.files as f64, "compaction must leave the planted files alone; {files} are left");
    catch_up::measure(&mut readings, &mut cluster).await;
    readings
}

/// Starts all nodes, node 1 last.
async fn start_up(readings: &mut Readings, cluster: &mut Cluster) {
    start_together(cluster, &[2, 3], &settings()).await;
    let before = Usage::none();
    start_together(cluster, &[1], &settings()).await;
    let after = Usage::of(cluster, &[1]);
    after.record_times(before, readings, "start-up", 1);
    readings.push("start-up", "bytes read", Linear, after.read_bytes as f64);
    cluster.settled().await;
    cluster.whole().await;
}

async fn requests(readings: &mut Readings, cluster: &Cluster, counts: Counts) {
    let (door, keys) = (cluster.door(1), counts.sampled_keys());
    let mut sstables = 0;
    time(readings, cluster, "point read", REQUESTS, async {
        for p in keys.iter().cycle().take(REQUESTS) {
            sstables += check_row(&door, KV, *p, 0).await;
        }
    })
    .await;
    readings.push("point read", "SSTables read", Flat, sstables as f64 / REQUESTS as f64);
    let mut sstables = 0;
    time(readings, cluster, "newest rows", REQUESTS, async {
        for sensor in SENSORS.cycle().take(REQUESTS) {
            sstables += check_first_rows(&door, SERIES, sensor, &counts.newest_rows(sensor)).await;
        }
    })
    .await;
    readings.push("newest rows", "SSTables read", Flat, sstables as f64 / REQUESTS as f64);
    time(readings, cluster, "write", REQUESTS, async {
        for p in 0..REQUESTS as i64 {
            write(&door, SMALL, p, 1..2).await;
        }
    })
    .await;
    time(readings, cluster, "flush of all tables", 1, door.flush(1)).await;
}

async fn monitoring(readings: &mut Readings, cluster: &Cluster) {
    let door = cluster.door(1);
    time(readings, cluster, "status", LOOKS, async {
        for _ in 0..LOOKS {
            assert_eq!(door.members().await.unwrap().len(), ZONES.len());
        }
    })
    .await;
    let mut bytes = 0;
    time(readings, cluster, "metrics", LOOKS, async {
        for _ in 0..LOOKS {
            bytes = cluster.node(1).get("/metrics").await.unwrap().len();
        }
    })
    .await;
    readings.push("metrics", "bytes", Linear, bytes as f64);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs as a soak: .ci/run soak size"]
async fn soak_only_no_cost_of_a_node_grows_faster_than_its_job() {
    let counts = Counts::full();
    let (tenth, full) = (measure(counts.tenth()).await, measure(counts).await);
    Report::print(&format!("three nodes, each with {counts}"), tenth, full).assert_within_limits("");
}
