//! Repair jobs in two regions: their WAN traffic, their healing, and their behaviour under failures.
//!
//! `.ci/run soak repair` runs the first test with a million rows, and prints its figures.

use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::Value as Json;
use tokio::process::Command;
use tokio::time::timeout;
use trefoil_client::Client;
use trefoil_model::{Bound, CellKind, Mutation, RangeDeletion, Row};
use trefoil_proto::v1::Consistency::{All, One};
use trefoil_proto::v1::change::Op;
use trefoil_proto::v1::read_request::Target;
use trefoil_proto::v1::repair_client::RepairClient;
use trefoil_proto::v1::value::Kind;
use trefoil_proto::v1::{self, RepairJob, RepairMode, RepairRef, RepairState, StartRepairRequest};

use super::{EU, ROUND_TRIP, Regions, US};
use crate::cluster::Cluster;
use crate::door::{options, timed, value};
use crate::plant::{Planter, bigint, now};
use crate::process::Settings;
use crate::soak;
use crate::wait::{PATIENCE, SOAK_PATIENCE, until, until_within};

const TABLE: &str =
    "CREATE TABLE app.rows (p bigint, c bigint, v blob, PRIMARY KEY (p, c)) WITH durability = 'periodic'";

/// The rows of a partition, which are loaded as one mutation.
const PARTITION_ROWS: i64 = 100;

/// How long the traffic of an idle cluster is measured.
const IDLE_WINDOW: Duration = Duration::from_secs(4);

/// The WAN bytes that a job may need on equal data, whatever its size.
const FIXED_BYTES_MAX: f64 = 12_000.0;

fn table() -> Option<v1::TableRef> {
    Some(v1::TableRef { keyspace: "app".to_owned(), name: "rows".to_owned(), ..v1::TableRef::default() })
}

/// Bytes that do not compress.
fn noise(seed: i64, length: usize) -> Vec<u8> {
    let mut state = seed as u64;
    let mut next = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 56) as u8
    };
    (0..length).map(|_| next()).collect()
}

/// Starts the cluster with these lines in `[repair]`, and writes the partitions at consistency ALL.
async fn loaded(repair: &str, partitions: i64, value_bytes: usize) -> Regions {
    let mut regions = Regions::prepare(Regions::places(), ROUND_TRIP, Settings::default());
    regions.cluster.ids().for_each(|id| regions.cluster.node(id).add_settings(&format!("[repair]\n{repair}")));
    regions.cluster.begin().await;
    regions.cluster.door(1).apply(TABLE).await.unwrap();
    let doors = US.map(|id| regions.cluster.door(id));
    let write = async |key: i64| {
        let change = |row: i64| {
            let cells = vec![v1::CellWrite::set("v", value(Kind::Blob(noise(key * 1_000 + row, value_bytes).into())))];
            let op = Op::Insert(v1::RowWrite { clustering: vec![value(Kind::Integer(row))], cells });
            v1::Change { op: Some(op), ..v1::Change::default() }
        };
        until_within(SOAK_PATIENCE, "a partition is written", async || {
            let (partition, changes) = (vec![value(Kind::Integer(key))], (0..PARTITION_ROWS).map(change).collect());
            let mutation = Some(v1::Mutation { table: table(), partition, changes });
            let written = doors[key as usize % 3].mutate(v1::MutateRequest { options: options(All), mutation }).await;
            written.map(drop).map_err(|error| error.message)
        })
        .await
    };
    stream::iter(0..partitions).for_each_concurrent(if cfg!(debug_assertions) { 32 } else { 256 }, write).await;
    regions
}

/// Runs `trefoil` against one node: its exit code, stdout and stderr. Repeats it if a metadata election interferes.
async fn trefoil(cluster: &Cluster, node: u32, words: &str) -> (i32, String, String) {
    let began = Instant::now();
    loop {
        let output = run_at(cluster.node(node).place.client.to_string(), words.to_owned()).await;
        let is_election = ["has no quorum", "did not confirm it"].iter().any(|text| output.2.contains(text));
        if !is_election || began.elapsed() > PATIENCE {
            return output;
        }
    }
}

async fn run_at(endpoint: String, words: String) -> (i32, String, String) {
    let mut command = Command::new(Path::new(env!("CARGO_BIN_EXE_trefoild")).with_file_name("trefoil"));
    command.args(words.split(' ')).env("TREFOIL_ENDPOINT", endpoint).kill_on_drop(true);
    let output = timeout(SOAK_PATIENCE, command.output()).await.unwrap().unwrap();
    let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    (output.status.code().unwrap(), stdout, stderr)
}

/// The JSON output of a command that must exit with `code`.
async fn json(cluster: &Cluster, node: u32, words: &str, code: i32) -> Json {
    let (found, stdout, stderr) = trefoil(cluster, node, &format!("{words} --json")).await;
    assert_eq!(found, code, "{words}: {stdout}{stderr}");
    serde_json::from_str(&stdout).unwrap()
}

async fn expect(cluster: &Cluster, node: u32, words: &str, code: i32, text: &str) {
    let (found, stdout, stderr) = trefoil(cluster, node, words).await;
    assert!(found == code && format!("{stdout}{stderr}").contains(text), "{words}: exit {found}: {stdout}{stderr}");
}

/// `verified_at_us` of `app.rows`.
async fn verified_at(cluster: &Cluster, node: u32) -> Json {
    let status = json(cluster, node, "status", 0).await;
    status["tables"].as_array().unwrap().iter().find(|table| table["table"] == "rows").unwrap()["verified_at_us"]
        .clone()
}

fn wan_bytes(regions: &Regions) -> f64 {
    (regions.wan.bytes("us", "eu") + regions.wan.bytes("eu", "us")) as f64
}

/// Runs a job through the client library.
async fn run_job(client: &Client, mode: RepairMode) -> RepairJob {
    let started = client.start_repair(StartRepairRequest { mode: mode.into(), ..Default::default() }).await.unwrap();
    let updates = client.watch_repair(started.job.unwrap().id).await.unwrap().try_collect::<Vec<_>>();
    let job = timeout(SOAK_PATIENCE, updates).await.unwrap().unwrap().pop().unwrap();
    assert_eq!(job.state(), RepairState::Proven, "{job:?}");
    job
}

/// Runs a job on equal data, and checks its traffic by the links' own counters, less the idle traffic.
async fn measure(regions: &Regions, client: &Client, mode: RepairMode, bytes_max: f64) -> RepairJob {
    let (before, began) = (wan_bytes(regions), Instant::now());
    // A measurement, not a wait for a condition.
    tokio::time::sleep(IDLE_WINDOW).await;
    let idle_per_s = (wan_bytes(regions) - before) / began.elapsed().as_secs_f64();
    let (before, began) = (wan_bytes(regions), Instant::now());
    let job = run_job(client, mode).await;
    let (total, seconds) = (wan_bytes(regions) - before, began.elapsed().as_secs_f64());
    let reported: u64 = job.links.iter().filter(|link| link.from != link.to).map(|link| link.bytes).sum();
    let net = total - idle_per_s * seconds;
    println!(
        "{mode:?} of equal data: {seconds:.1} s; WAN bytes: {reported} reported, {total} on the links, {net:.0} net of \
         {idle_per_s:.0} idle bytes a second; limit {bytes_max:.0}"
    );
    // Heartbeats come in bursts, and their rate varies with the machine's load.
    let noise = idle_per_s * (1.0 + seconds / 4.0);
    assert!(reported > 0 && reported as f64 <= total.min(bytes_max) && net <= bytes_max + noise);
    job
}

/// The difference with this number. Its kinds take turns: a value, a row deletion, a range deletion, an expired cell, a
/// partition deletion, and a partition of ten rows that the other replicas lack.
fn difference(planter: &Planter, number: i64, value_bytes: usize) -> Mutation {
    let live = |row: i64| planter.cell(number, &[row], "v", CellKind::Live(noise(-number - row, value_bytes).into()));
    let empty = planter.partition(number);
    match number % 6 {
        0 => live(7),
        1 => Mutation {
            rows: vec![(planter.clustering(&[7]), Row { deletion: Some(now()), ..Row::default() })],
            ..empty
        },
        2 => {
            let [start, end] =
                [10, 30].map(|row| Bound::before(&[bigint(row)], &planter.table.clustering_types()).unwrap());
            Mutation { ranges: vec![RangeDeletion { start, end, deletion: now() }], ..empty }
        }
        3 => {
            let (value, expiry_s) = (noise(number, value_bytes).into(), now().ldt_s - 1);
            planter.cell(number, &[7], "v", CellKind::Expiring { value, ttl_s: 1, expiry_s })
        }
        4 => Mutation { deletion: Some(now()), ..empty },
        _ => Mutation { rows: (0..10).flat_map(|row| live(row).rows).collect(), ..planter.partition(-number) },
    }
}

/// The rows of a partition as one node reads them at consistency ONE.
async fn rows_at(cluster: &Cluster, node: u32, key: i64) -> usize {
    let target = Some(Target::Slice(v1::Slice { partition: vec![value(Kind::Integer(key))], ranges: Vec::new() }));
    let request = v1::ReadRequest { options: options(One), table: table(), target, ..v1::ReadRequest::default() };
    cluster.door(node).read_page(request).await.unwrap().rows.len()
}

#[tokio::test(flavor = "multi_thread")]
async fn equal_data_costs_few_wan_bytes_and_planted_differences_are_healed() {
    let partitions = soak::count("rows", 10_000).div_ceil(PARTITION_ROWS as u64) as i64;
    let (differences, value_bytes) = (soak::count("differences", 72) as i64, soak::count("value_bytes", 100) as usize);
    assert!((6..=partitions).contains(&differences), "each difference needs a partition of {PARTITION_ROWS} rows");
    let began = Instant::now();
    let regions = loaded("", partitions, value_bytes).await;
    let (cluster, rows) = (&regions.cluster, (partitions * PARTITION_ROWS) as u64);
    let data_bytes = rows as f64 * (value_bytes + 8) as f64;
    println!("loaded {rows} rows, {data_bytes} bytes a copy, in {:.1?}", began.elapsed());
    let client = Client::builder([cluster.node(1).place.client.to_string()]).connect().await.unwrap();

    // The first job also waits for the reports of the load.
    run_job(&client, RepairMode::Reconcile).await;
    measure(&regions, &client, RepairMode::Reconcile, FIXED_BYTES_MAX / 2.0).await;
    assert_eq!(verified_at(cluster, 4).await, Json::Null, "mutation IDs do not verify data");
    let limit = if rows < 1_000_000 { FIXED_BYTES_MAX } else { data_bytes / 10_000.0 };
    let equal = measure(&regions, &client, RepairMode::Audit, limit).await;
    assert_eq!(
        (equal.rows, equal.streamed_bytes),
        (Some(v1::RepairRows { compared: rows, differing: 0, healed: 0 }), 0)
    );

    // Each node gets differences of each kind.
    let (planter, mut planted_bytes) = (Planter::new(cluster, "app.rows").await, 0);
    for node in cluster.ids() {
        let own = (0..differences).filter(|number| number / 6 % 6 + 1 == i64::from(node));
        let mutations: Vec<Mutation> = own.map(|number| difference(&planter, number, value_bytes)).collect();
        planted_bytes += planter.plant(node, &mutations).await;
    }
    let dry_run = json(cluster, 1, "repair start --table app.rows --dry-run --wait", 1).await;
    assert!(dry_run["state"] == "differing" && dry_run["healed"] == 0, "{dry_run}");
    assert_eq!(verified_at(cluster, 1).await, equal.started_at_us);
    let healing = json(cluster, 4, "repair start --keyspace app --wait", 0).await;
    println!("{differences} differences of {planted_bytes} bytes: {healing}");
    assert!(healing["differing"].as_i64() >= Some(differences) && healing["healed"] == healing["differing"]);
    assert!((1..=2 * planted_bytes).contains(&healing["streamed_bytes"].as_u64().unwrap()));
    assert_eq!(verified_at(cluster, 4).await, healing["started_at_us"]);
    for node in cluster.ids() {
        for (key, rows) in [(1, 99), (2, 80), (4, 0), (-5, 10)] {
            assert_eq!(rows_at(cluster, node, key).await, rows, "partition {key} on node {node}");
        }
    }
    let second = run_job(&client, RepairMode::Audit).await;
    assert_eq!((second.rows.unwrap().differing, second.streamed_bytes), (0, 0));

    let door = cluster.door(1);
    stream::iter(0..100).for_each_concurrent(20, async |key| drop(door.write(key, key, All).await.unwrap())).await;
    let began = Instant::now();
    expect(cluster, 1, "verify app.kv", 0, "100 partitions compared, all replicas match").await;
    println!("verify of 100 partitions across the WAN: {:.2?}", began.elapsed());
}

/// Waits until a node reports the job in a state that meets the condition.
async fn job_when(cluster: &Cluster, node: u32, id: u64, condition: impl Fn(&RepairJob) -> bool) -> RepairJob {
    until_within(3 * PATIENCE, &format!("job {id} has progressed"), async || {
        let job = RepairClient::new(cluster.door(node).channel()).status(timed(RepairRef { id })).await;
        let job = job.map_err(|status| status.to_string())?.into_inner();
        assert!(condition(&job) || job.ended_at_us.is_none(), "it has ended too early: {job:?}");
        if condition(&job) { Ok(job) } else { Err(format!("{job:?}")) }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn jobs_survive_pauses_kills_and_a_region_that_is_cut_off() {
    // The limit makes an audit last for some seconds.
    let mut regions = loaded("disk_mib_per_s = 1\n", 60, 1_000).await;
    pause_and_kill(&mut regions.cluster).await;
    reject_bad_requests(&regions.cluster).await;
    cut_off_a_region(&regions).await;
    schedule_and_alarm(&regions.cluster).await;
}

async fn pause_and_kill(cluster: &mut Cluster) {
    const START: &str = "repair start --table app.rows --give-up-after 10m --job-key";
    assert_eq!(json(cluster, 2, &format!("{START} first"), 0).await["id"], 1);
    job_when(cluster, 2, 1, |job| job.vnodes_checked > 0).await;
    assert_eq!(json(cluster, 2, "repair pause 1", 0).await["state"], "paused");
    assert_eq!(json(cluster, 5, &format!("{START} first"), 0).await["id"], 1, "the same key gives the same job");
    let paused = job_when(cluster, 2, 1, |job| job.workers.is_empty() && job.vnodes > 0).await;
    assert!(paused.vnodes_checked < paused.vnodes);

    // The watcher is connected to the driver, and must find another node.
    let watcher = tokio::spawn(run_at(cluster.node(1).place.client.to_string(), "repair watch 1".to_owned()));
    assert_eq!(json(cluster, 2, "repair resume 1", 0).await["state"], "running");
    let running = job_when(cluster, 2, 1, |job| !job.workers.is_empty()).await;
    assert_eq!(running.driver, 1);
    cluster.kill(1);
    let waiting = job_when(cluster, 2, 1, |job| job.driver == 2 && !job.not_proven.is_empty()).await;
    assert_eq!(waiting.not_proven[0].reason, "node 1 is down or unreachable");
    cluster.start_one(1).await;

    // Node 1 ran the first batch, so this progress comes from its file.
    let is_resumed = |job: &RepairJob| job.driver == 1 && job.workers.iter().any(|worker| *worker != 1);
    let resumed = job_when(cluster, 1, 1, |job| job.driver == 1 && !job.workers.is_empty()).await;
    assert!(resumed.vnodes_checked >= running.vnodes_checked, "{resumed:?} after {running:?}");
    let worker = job_when(cluster, 1, 1, is_resumed).await.workers[0];
    cluster.kill(worker);
    assert_eq!(json(cluster, 1, &format!("{START} second"), 0).await["state"], "queued");
    expect(cluster, 1, "repair cancel 2", 0, "cancelled").await;
    expect(cluster, 1, "repair watch 2", 1, "repair job 2: cancelled").await;
    cluster.start_one(worker).await;
    let (code, stdout, stderr) = watcher.await.unwrap();
    assert!(code == 0 && stdout.contains("proven: all replicas are equal"), "{stdout}{stderr}");
    let ended = job_when(cluster, 1, 1, |job| job.ended_at_us.is_some()).await;
    assert!(ended.vnodes_checked == 64 && ended.rows.unwrap().compared >= 6_000, "{ended:?}");

    json(cluster, 1, &format!("{START} third"), 0).await;
    job_when(cluster, 1, 3, |job| job.vnodes_checked > 0).await;
    let cancelled = json(cluster, 1, "repair cancel 3", 0).await;
    assert!(cancelled["state"] == "cancelled" && cancelled["vnodes_checked"].as_u64() > Some(0), "{cancelled}");
    assert_eq!(verified_at(cluster, 1).await, ended.started_at_us);
}

async fn reject_bad_requests(cluster: &Cluster) {
    for (words, code, text) in [
        ("repair start --regions moon", 1, "no such region; the cluster has eu, us"),
        ("repair start --table app.none", 1, "no such table"),
        ("repair start --job-key first", 1, "other parameters"),
        ("repair start --give-up-after soon", 2, "expected a duration"),
        ("repair status 99", 1, "there is no repair job 99"),
        ("repair resume 1", 1, "has already ended"),
        ("repair cancel 1", 1, "has already ended"),
        ("repair schedule --at 25:00", 2, "expected a time of day"),
        ("repair list", 0, "cancelled"),
    ] {
        expect(cluster, 1, words, code, text).await;
    }
}

async fn cut_off_a_region(regions: &Regions) {
    let cluster = &regions.cluster;
    let before = verified_at(cluster, 1).await;
    let voters = json(cluster, 1, "status", 0).await["voters"].as_array().unwrap().clone();
    let us_has_quorum = 2 * voters.iter().filter(|voter| voter.as_u64() <= Some(3)).count() > voters.len();
    let (region, node, lost) = if us_has_quorum { ("us", US[0], EU[0]) } else { ("eu", EU[0], US[0]) };
    regions.cut_off("eu").await;
    for mode in ["audit", "reconcile"] {
        let words = format!("repair start --mode {mode} --give-up-after 2s --job-key cut-{mode} --wait");
        let job = json(cluster, node, &words, 1).await;
        assert!(job["state"] == "not_proven" && job["vnodes_checked"] == 0, "{job}");
        assert_eq!(job["not_proven"][0]["reason"], format!("node {lost} is down or unreachable"));
    }
    let local = json(cluster, node, &format!("repair start --regions {region} --job-key local --wait"), 0).await;
    assert_eq!((&local["compared"], verified_at(cluster, node).await), (&Json::from(6_000), before));
    regions.mend().await;
}

async fn schedule_and_alarm(cluster: &Cluster) {
    let door = cluster.door(1);
    until("the metadata log is available", async || {
        door.apply("CREATE KEYSPACE IF NOT EXISTS app").await.map_err(|error| error.message)
    })
    .await;
    let schedule = json(cluster, 1, "repair schedule", 0).await;
    assert!(schedule["enabled"] == true && schedule["next_at_us"].is_null(), "{schedule}");
    let metric = async |name: &str| {
        let metrics = cluster.node(1).get("/metrics").await.unwrap();
        metrics.lines().find_map(|line| line.strip_prefix(name)).unwrap().trim().parse::<i64>().unwrap()
    };
    let seconds = verified_at(cluster, 1).await.as_i64().unwrap() / 1_000_000;
    assert_eq!(metric("trefoil_repair_verified_at_seconds{table=\"app.rows\"}").await, seconds);
    assert_eq!(metric("trefoil_repair_tables_overdue ").await, 0);

    let due = (now().ldt_s + 8) % 86_400;
    let at = format!("{:02}:{:02}:{:02}", due / 3_600, due / 60 % 60, due % 60);
    json(cluster, 1, &format!("repair schedule --at {at} --mode reconcile --alarm-after 1s"), 0).await;
    expect(cluster, 1, "status", 0, "ALARM repair_overdue").await;
    assert_eq!(metric("trefoil_repair_tables_overdue ").await, 2);
    let nightly = job_when(cluster, 1, 7, |job| job.ended_at_us.is_some()).await;
    assert!(nightly.scheduled && nightly.state() == RepairState::Proven, "{nightly:?}");
    assert_eq!(json(cluster, 1, "repair list", 0).await["jobs"].as_array().unwrap().len(), 7);
    assert_eq!(json(cluster, 1, "repair schedule --off --alarm-after never", 0).await["next_at_us"], Json::Null);
    assert_eq!(metric("trefoil_repair_tables_overdue ").await, 0);
}
