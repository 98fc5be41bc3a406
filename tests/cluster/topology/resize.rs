//! 3 → 6 → 3 nodes under load. The soak `resize` repeats it with more data.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use futures_util::{StreamExt, stream};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::process::Command;
use tokio::sync::watch;
use trefoil_client::{Client, Consistency};
use trefoil_proto::v1::Topology;

use super::{connect, no_alarms, operate, operate_json, refused, runbook, settings, states, traffic};
use crate::cluster::{Cluster, ZONES};
use crate::door::{replicas, statement};
use crate::index_builds::{built, check_lookups, create_index, reports};
use crate::load::Load;
use crate::process::Settings;
use crate::replication::metric;
use crate::restore::{Model, text};
use crate::soak;
use crate::upgrade::apply_when_possible;
use crate::wait::{PATIENCE, SOAK_PATIENCE, until, until_within};

/// The size of each incompressible value of `app.bulk`.
const VALUE_BYTES: usize = 4_096;

/// The counter of bytes that a node has received for its new vnodes.
const STREAMED: &str = "replication_stream_received_bytes_total";

const VIEW: &str = "CREATE MATERIALIZED VIEW IF NOT EXISTS app.by_n AS SELECT n, k FROM app.bulk \
    WHERE n IS NOT NULL AND k IS NOT NULL PRIMARY KEY (n, k)";

/// A cluster with bulk data and a load, whose client knows only the founders' addresses.
struct Resizing {
    cluster: Cluster,
    client: Client,
    load: Arc<Load>,
    rows: i64,
    /// The size of all data on all nodes before any move.
    disk_bytes: u64,
}

fn value(key: i64) -> Vec<u8> {
    let mut value = vec![0; VALUE_BYTES];
    StdRng::seed_from_u64(key as u64).fill(&mut value[..]);
    value
}

/// The sizes of the files below `directory` by inode, because snapshots share them.
fn add_files(directory: &Path, sizes: &mut BTreeMap<u64, u64>) {
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        match entry.metadata() {
            Ok(file) if file.is_file() => drop(sizes.insert(file.ino(), file.len())),
            _ => add_files(&entry.path(), sizes),
        }
    }
}

/// The size of the SSTables and snapshots of the running nodes.
fn disk_bytes(cluster: &Cluster) -> u64 {
    let mut sizes = BTreeMap::new();
    for store in cluster.running().iter().map(|id| cluster.node(*id).data_directory().join("store")) {
        ["data", "snapshots"].iter().for_each(|part| add_files(&store.join(part), &mut sizes));
    }
    sizes.values().sum()
}

impl Resizing {
    async fn start() -> Resizing {
        let vnodes = soak::count("vnodes", 16) as u32;
        let cluster = Cluster::start_with(1, Settings { vnodes, ..settings() }).await;
        apply_when_possible(
            &cluster,
            1,
            "CREATE TABLE IF NOT EXISTS app.bulk (k bigint PRIMARY KEY, n bigint, v blob)",
        )
        .await;
        until("the view is declared", async || {
            cluster.door(1).execute(statement(VIEW, Consistency::One)).await.map_err(text)
        })
        .await;
        create_index(&cluster, "app.kv", "v").await;
        let (client, rows) = (&connect(&cluster).await, (soak::count("mib", 4) << 20) as i64 / VALUE_BYTES as i64);
        let insert = async |key: i64| {
            let write = client.insert("app.bulk").key("k", key).value("n", key).value("v", &value(key)[..]);
            until("a row is written", async || write.clone().consistency(Consistency::All).send().await).await;
        };
        stream::iter(0..rows).for_each_concurrent(32, insert).await;
        until_within(SOAK_PATIENCE, "all nodes have flushed", async || match client.flush(None).await {
            Ok(flushed) if flushed.nodes.iter().all(|node| node.error.is_empty()) => Ok(()),
            other => Err(format!("{other:?}")),
        })
        .await;
        // Files that a compaction holds twice must not raise the limit.
        let disk_bytes = disk_bytes(&cluster).min(3 * rows as u64 * (VALUE_BYTES as u64 + 64));
        // No node fails in this test, so only a stall of the machine could use up a shorter timeout.
        let patient = Client::builder(cluster.endpoints()).timeout(PATIENCE).attempt_timeout(PATIENCE);
        let patient = patient.consistency(Consistency::Quorum).connect().await.unwrap();
        Resizing { load: traffic::start_with(&cluster, &patient).await, client: patient, cluster, rows, disk_bytes }
    }

    /// The topology once every zone has so many owners with equal shares.
    async fn balanced(&self, nodes_per_zone: usize) -> Topology {
        until("the zones are divided equally", async || {
            let topology = self.client.ring().await.map_err(|error| error.to_string())?;
            let is_equal = |owners: &[u32]| {
                let share = |id: &u32| owners.iter().filter(|owner| *owner == id).count();
                BTreeSet::from_iter(owners).into_iter().all(|id| share(id) * nodes_per_zone == owners.len())
            };
            let is_done = topology.nodes.len() == 3 * nodes_per_zone;
            if is_done && topology.zones.iter().all(|zone| is_equal(&zone.owners)) {
                Ok(topology)
            } else {
                Err(format!("{topology:?}"))
            }
        })
        .await
    }

    /// Runs a change to `nodes_per_zone`, and checks the vnodes and bytes that it moves.
    async fn measure(&self, nodes_per_zone: usize, receivers: &[u32], change: impl Future<Output = String>) {
        let before = self.balanced(3 - nodes_per_zone).await;
        let received = async || {
            let counts = receivers.iter().map(|id| metric(&self.cluster, *id, STREAMED));
            futures_util::future::join_all(counts).await.into_iter().sum::<f64>()
        };
        self.load.take_p99();
        self.load.advance(soak::count("requests", 100)).await;
        let (usual, received_before, started) = (self.load.take_p99(), received().await, Instant::now());
        change.await;
        let (p99, elapsed) = (self.load.take_p99(), started.elapsed());
        let after = self.balanced(nodes_per_zone).await;
        for (old, new) in before.zones.iter().zip(&after.zones) {
            let moved = old.owners.iter().zip(&new.owners).filter(|(old, new)| old != new).count();
            assert_eq!(2 * moved, old.owners.len(), "half of the vnodes must move");
        }
        let copies = |key| replicas(&after, key).iter().filter(|id| !replicas(&before, key).contains(id)).count();
        let minimum = ((0..self.rows).map(copies).sum::<usize>() * VALUE_BYTES) as f64;
        let moved = received().await - received_before;
        println!(
            "to {} nodes in {elapsed:.1?}: moved {moved} bytes, {:.3} times the minimum; p99 {p99:.1?}, usually {usual:.1?}",
            3 * nodes_per_zone,
            moved / minimum,
        );
        assert!((0.99..=1.1).contains(&(moved / minimum)), "moved {moved} bytes instead of {minimum}");
    }

    /// Reads the view until the future is dropped. A replica would scan so little data instead of failing, so this also
    /// checks that none has to.
    async fn read_view(&self) {
        for key in (0..self.rows).cycle() {
            let rows = self.client.query(format!("SELECT k FROM app.by_n WHERE n = {key}")).all().await.unwrap();
            assert_eq!(Vec::from_iter(rows.iter().map(|row| row.get::<i64>("k").unwrap())), [key]);

            let all = until("the nodes report", async || reports(&self.cluster).await).await;
            assert!(all.iter().all(|index| index.name != "by_n" || index.unindexed_bytes == 0), "{all:?}");
            self.load.advance(10).await;
        }
    }

    async fn disk_is_freed(&self) {
        let ratio = until_within(SOAK_PATIENCE / 3, "the old owners have freed their space", async || {
            let ratio = disk_bytes(&self.cluster) as f64 / self.disk_bytes as f64;
            if ratio <= 1.2 { Ok(ratio) } else { Err(format!("{ratio:.2} times the size before")) }
        });
        println!("disk use is {:.3} times the size before", ratio.await);
    }
}

/// Every row of `app.bulk` is intact.
async fn check_bulk(client: &Client, rows: i64) {
    let check = async |key: i64| {
        let read = client.select("app.bulk").key("k", key).consistency(Consistency::All);
        let row = until("a row is read", async || read.clone().one().await).await;
        assert!(row.is_some_and(|row| row.get::<Vec<u8>>("v").unwrap() == value(key)), "row {key} of app.bulk");
    };
    stream::iter(0..rows).for_each_concurrent(32, check).await;
}

async fn run_released(program: &Path, endpoints: &str, words: String) -> String {
    let mut command = Command::new(program);
    command.args(words.split(' ')).args(["--consistency", "QUORUM", "--endpoint", endpoints]).kill_on_drop(true);
    let output = command.output().await.unwrap();
    assert!(output.status.success(), "{words}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Runs the command line of a release until `stop`: short commands, which meet every state of the ring, and a benchmark,
/// whose one client lives through several.
async fn released_client(program: PathBuf, endpoints: String, stop: watch::Receiver<bool>) {
    let run = |words: &str| run_released(&program, &endpoints, words.to_owned());
    let commands = async {
        let mut key = 1_000;
        while !*stop.borrow() {
            key += 1;
            let row = format!("{{\"k\":{key},\"v\":{key}}}");
            run(&format!("put app.kv {row}")).await;
            assert_eq!(run(&format!("get app.kv {{\"k\":{key}}}")).await.trim(), row);
            run("ring").await;
        }
    };
    let benchmarks = async {
        while !*stop.borrow() {
            let result = run("bench mixed --rate 20 --keys 100 --duration 20s --json").await;
            println!("the release's benchmark: {}", result.trim());
            assert_eq!(serde_json::from_str::<serde_json::Value>(&result).unwrap()["errors"], 0);
        }
    };
    tokio::join!(commands, benchmarks);
}

async fn unsafe_changes_are_refused(cluster: &Cluster) {
    for (words, expected) in [
        ("ring plan --remove 1", "zone"),
        ("ring plan --add 1", "not a spare"),
        ("ring plan --add 9", "there is no node 9"),
        ("node remove 1 --dry-run", "trefoil node decommission 1"),
        ("node replace 1 --with 5 --dry-run", "zone"),
        ("ring apply", "then pass --yes"),
        ("ring apply --yes --plan 00000000-0000-0000-0000-000000000000", "nothing was started"),
    ] {
        refused(cluster, words, expected).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_ring_doubles_and_halves_under_load() {
    let mut test = Resizing::start().await;
    refused(&test.cluster, "ring plan", "there is no live spare").await;
    let (stop, stopped) = watch::channel(false);
    let released = soak::parameter::<PathBuf>("binaries").map(|binaries| {
        tokio::spawn(released_client(binaries.join("trefoil"), test.cluster.endpoints().join(","), stopped))
    });
    for zone in ZONES {
        test.cluster.join(zone).await;
    }
    unsafe_changes_are_refused(&test.cluster).await;
    let cycles = soak::count("cycles", 1);
    for cycle in 1..=cycles {
        states(&test.cluster, "1 serving, 2 serving, 3 serving, 4 spare, 5 spare, 6 spare").await;
        test.cluster.settled().await;
        let estimate = operate_json(&test.cluster, "ring plan").await[0]["bytes"].as_f64().unwrap();
        assert!((0.3..0.8).contains(&(estimate / test.disk_bytes as f64)), "the plan estimates {estimate} bytes");
        let growth = async {
            test.measure(2, &[4, 5, 6], runbook(&test.cluster, "Grow", 0)).await;
            test.disk_is_freed().await;
        };
        tokio::select! {
            () = growth => {}
            () = test.read_view() => panic!("the view has no rows"),
        }
        if cycle < cycles {
            let park = operate(&test.cluster, "node decommission 4 5 6 --keep-as-spares --yes --wait");
            test.measure(1, &[1, 2, 3], park).await;
            test.disk_is_freed().await;
        }
    }
    stop.send_replace(true);
    if let Some(released) = released {
        released.await.unwrap();
    }

    test.measure(1, &[4, 5, 6], runbook(&test.cluster, "Shrink", 0)).await;
    (1..=3).for_each(|founder| test.cluster.kill(founder));
    test.load.advance(100).await;
    test.disk_is_freed().await;
    states(&test.cluster, "4 serving, 5 serving, 6 serving").await;
    no_alarms(&test.cluster).await;
    check_bulk(&test.client, test.rows).await;
    traffic::check(&test.load, &test.cluster).await;
    built(&test.cluster).await;
    // The command line of a release writes keys that the model lacks.
    let rows = until("a scan succeeds", async || test.cluster.door(4).scan(Consistency::All).await.map_err(text)).await;
    check_lookups(&test.cluster, "app.kv", "v", &Model::from_iter(rows)).await;
    println!("{} requests were retried", test.client.retried());
    let errors = test.load.errors.lock();
    assert!(errors.is_empty(), "requests failed after their retries: {errors:?}");
}
