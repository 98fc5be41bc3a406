//! One node loads, compacts, restarts and reads far more data than its memory budget, and stays within that budget.
//!
//! The ordinary suite loads 20,000 rows. `.ci/run soak real-size profile=release` loads 200 million, which needs about
//! 60 GB in the temporary directory.

use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::dataset::{KV, VALUE_BYTES};
use super::nodes::{create, poll};
use super::requests::{check_row, write};
use super::tables::{KEYSPACE, create_keyspace, create_table};
use crate::cluster::Cluster;
use crate::process::Settings;
use crate::replication::metric;
use crate::soak;

/// Each partition is written by one mutation.
const PARTITION_ROWS: i64 = 250;

const WRITES_IN_FLIGHT: usize = 16;
const READS_IN_FLIGHT: usize = 32;

/// One row in a hundred is read, up to this many. Their blocks fill the cache many times over.
const READS_MAX: i64 = 200_000;

const COMPACTION_PATIENCE: Duration = Duration::from_secs(4 * 3_600);

/// The node's memory budget, from which its other sizes follow.
fn settings(memory_mib: u64) -> Settings {
    Settings { vnodes: 1_024, storage: format!("memory_mib = {memory_mib}\n"), ..Settings::default() }
}

/// Prints a line for each phase.
struct Phases {
    began: Instant,
    peaks_mib: Vec<(&'static str, u64)>,
}

impl Phases {
    async fn end(&mut self, cluster: &Cluster, phase: &'static str) {
        let (seconds, peak_mib) =
            (self.began.elapsed().as_secs_f64(), cluster.node(1).memory_peak_kib().div_ceil(1024));
        let (files, bytes) = (metric(cluster, 1, "sstables").await, metric(cluster, 1, "sstable_bytes").await);
        println!("{phase:<16} {seconds:>9.1} {peak_mib:>17} {files:>9} {:>9.0}", bytes / 1e6);
        self.peaks_mib.push((phase, peak_mib));
        self.began = Instant::now();
    }
}

/// Lets the node work off its backlog, then has it merge until no two files overlap.
async fn compact(cluster: &Cluster) {
    let client = cluster.client().await;
    poll(COMPACTION_PATIENCE, "no two SSTables overlap", async || {
        let node = client.compaction().await.map_err(|error| error.to_string())?.remove(0);
        if node.error.is_empty() && node.running.is_empty() && node.backlog_files == 0 {
            if node.tables.iter().all(|table| table.read_amplification == 1) {
                return Ok(());
            }
            client.compact(&format!("{KEYSPACE}.{KV}")).await.map_err(|error| error.to_string())?;
        }
        Err(format!("{node:?}"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
async fn a_node_stays_within_its_memory_budget() {
    let partitions = soak::count("rows", 20_000).div_ceil(PARTITION_ROWS as u64) as i64;
    let (rows, memory_mib) = (partitions * PARTITION_ROWS, soak::count("memory_mib", 512));
    let mut cluster = Cluster::prepare_in(&["a"], settings(memory_mib));
    cluster.node(1).add_settings("[compaction]\nmib_per_s = 1048576\n");
    cluster.start_all().await;
    create(&cluster, &[create_keyspace(), create_table(KV, "WITH durability = 'periodic'")]).await;
    let reads = (rows / 100).min(READS_MAX);
    println!("\n{rows} rows of {VALUE_BYTES} bytes, {reads} reads, a budget of {memory_mib} MiB");
    println!("phase              seconds peak resident MiB  SSTables        MB");
    let mut phases = Phases { began: Instant::now(), peaks_mib: Vec::new() };

    let door = cluster.door(1);
    // Two rounds, so that even a small run has files to merge.
    for half in [0..partitions / 2, partitions / 2..partitions] {
        stream::iter(half).for_each_concurrent(WRITES_IN_FLIGHT, |p| write(&door, KV, p, 0..PARTITION_ROWS)).await;
        door.flush(1).await;
    }
    phases.end(&cluster, "load").await;
    compact(&cluster).await;
    phases.end(&cluster, "compaction").await;

    assert!(cluster.terminate(1).await.success());
    phases.began = Instant::now();
    cluster.start_one(1).await;
    let door = cluster.door(1);
    check_row(&door, KV, 0, 0).await;
    phases.end(&cluster, "start to serving").await;

    let mut random = StdRng::seed_from_u64(1);
    let sampled: Vec<i64> = (0..reads).map(|_| random.random_range(0..rows)).collect();
    let read = async |row: i64| {
        check_row(&door, KV, row / PARTITION_ROWS, row % PARTITION_ROWS).await;
    };
    stream::iter(sampled).for_each_concurrent(READS_IN_FLIGHT, read).await;
    phases.end(&cluster, "random reads").await;

    let exceeded: Vec<_> = phases.peaks_mib.iter().filter(|(_, peak_mib)| *peak_mib > memory_mib).collect();
    assert!(exceeded.is_empty(), "peak MiB above the budget of {memory_mib}: {exceeded:?}");
}
