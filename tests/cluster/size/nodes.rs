//! Real nodes with the files of [`dataset`], and what they take from the host.

use std::fmt::Display;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::MissedTickBehavior;
use trefoil_client::ApplySchemaRequest;
use trefoil_model::{Identity, NodeId, Table, VnodeBits};
use trefoil_storage::store::Store;
use trefoil_storage::vfs::cached::CachedVfs;
use trefoil_storage::vfs::disk::DiskVfs;
use uuid::Uuid;

use super::dataset::{self, Counts};
use super::meter::MeteredVfs;
use super::report::Growth::Unchecked;
use super::report::Readings;
use super::tables;
use crate::cluster::Cluster;
use crate::process::{Settings, settings_text};
use crate::replication::metric;
use crate::wait::{SOAK_PATIENCE, until_within};

/// The segment size of [`Settings::default`].
const SEGMENT_BYTES: u64 = 48 << 20;

const STATEMENTS_PER_SCRIPT: usize = 100;
const OPEN_FILES_MAX: usize = 64;

/// The unit of the times in `/proc/PID/stat`.
const TICK_US: u64 = 10_000;

/// Settings that allow many tables.
pub fn settings() -> Settings {
    let guardrails = "tables_max = 5000\ntables_per_keyspace_max = 5000\n".to_owned();
    Settings { vnodes: 16, guardrails, ..Settings::default() }
}

/// Starts stopped nodes with other settings, and waits until they serve.
pub async fn start_together(cluster: &mut Cluster, ids: &[u32], settings: &Settings) {
    for id in ids {
        let text = settings_text(&cluster.node(*id).place, &cluster.places(), settings);
        cluster.node(*id).configure(&text);
        cluster.node_mut(*id).start();
    }
    for id in ids {
        cluster.node_mut(*id).ready().await;
    }
}

/// Like [`until_within`], but slowly enough to take little time from the nodes.
pub async fn poll<T, E: Display>(patience: Duration, what: &str, mut attempt: impl AsyncFnMut() -> Result<T, E>) -> T {
    let mut ticks = tokio::time::interval(Duration::from_millis(250));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    until_within(patience, what, async || {
        ticks.tick().await;
        attempt().await
    })
    .await
}

pub async fn until_metric(cluster: &Cluster, id: u32, name: &str, is_so: impl Fn(f64) -> bool) {
    poll(SOAK_PATIENCE, name, async || {
        let value = metric(cluster, id, name).await;
        if is_so(value) { Ok(()) } else { Err(format!("it is {value} on node {id}")) }
    })
    .await;
}

/// Runs schema statements with the defaults of the CQL port.
pub async fn create(cluster: &Cluster, statements: &[String]) {
    let client = cluster.client().await;
    for some in statements.chunks(STATEMENTS_PER_SCRIPT) {
        let script = ApplySchemaRequest { text: some.concat(), any_timestamps: true, ..ApplySchemaRequest::default() };
        let response = client.apply_cql(script).await.unwrap();
        assert!(response.problems.is_empty() && response.failure.is_none(), "{response:?}");
    }
}

/// Stopped nodes, one in each of `zones`, with equal data.
pub async fn planted(zones: &[&str], counts: Counts) -> Cluster {
    let fill = |store: Store, tables: &[Table], now_us: i64| dataset::plant(store, tables, counts, now_us);
    planted_with(zones, &counts.schema(), fill).await
}

/// The same with other data. `fill` gets each node's store, the tables and the time, and must close the store.
pub async fn planted_with(zones: &[&str], schema: &[String], fill: impl Fn(Store, &[Table], i64) + Sync) -> Cluster {
    let mut cluster = Cluster::prepare_in(zones, settings());
    cluster.start_all().await;
    create(&cluster, schema).await;
    let topology = cluster.door(1).ring().await.unwrap();
    let schema = cluster.client().await.schema().await.unwrap();
    let all: Vec<Table> = schema.tables.into_iter().map(|(_, table)| table).collect();
    cluster.kill_all();

    let (all, fill, now_us) = (&all, &fill, crate::plant::now().timestamp.0);
    let cluster_id = Uuid::from_slice(&topology.cluster_id).unwrap();
    let vnode_bits = VnodeBits::new(topology.vnode_bits as u8).unwrap();
    std::thread::scope(|scope| {
        for id in cluster.ids() {
            let directory = cluster.node(id).data_directory().join("store");
            let identity = Identity { cluster: cluster_id, node: NodeId(id), vnode_bits };
            scope.spawn(move || {
                let vfs = Arc::new(CachedVfs::new(Arc::new(MeteredVfs(DiskVfs)), OPEN_FILES_MAX));
                fill(tables::open(vfs, directory, SEGMENT_BYTES, identity, all), all.as_slice(), now_us);
            });
        }
    });
    cluster
}

/// What some nodes have used up to a moment.
#[derive(Clone, Copy)]
pub struct Usage {
    at: Instant,
    cpu_us: u64,
    /// From files, whether or not the kernel had them cached.
    pub read_bytes: u64,
}

impl Usage {
    /// The usage of a node that is about to start.
    pub fn none() -> Usage {
        Usage { at: Instant::now(), cpu_us: 0, read_bytes: 0 }
    }

    pub fn of(cluster: &Cluster, ids: &[u32]) -> Usage {
        let number = |text: &str| text.trim().parse::<u64>().unwrap();
        let mut usage = Usage::none();
        for node in ids.iter().map(|id| cluster.node(*id)) {
            let (stat, io) = (node.proc_file("stat"), node.proc_file("io"));
            // User and system time are the 12th and 13th fields after the program's name.
            let ticks: u64 = stat.rsplit_once(')').unwrap().1.split_whitespace().skip(11).take(2).map(number).sum();
            usage.cpu_us += ticks * TICK_US;
            usage.read_bytes += number(io.lines().find_map(|line| line.strip_prefix("rchar:")).unwrap());
        }
        usage
    }

    /// Records the times of one of the `operations` since `before`.
    pub fn record_times(self, before: Usage, readings: &mut Readings, cost: &'static str, operations: usize) {
        readings.push(cost, "µs", Unchecked, (self.at - before.at).as_micros() as f64 / operations as f64);
        readings.push(cost, "µs of CPU", Unchecked, (self.cpu_us - before.cpu_us) as f64 / operations as f64);
    }
}
