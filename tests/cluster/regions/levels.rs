//! Consistency levels and replication lag while a region is cut off.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde_json::{Value as Json, json};
use tonic::Code;
use trefoil_client::Client;
use trefoil_proto::v1::{Consistency, Outcome};

use super::{EU, Regions, US};
use crate::cluster::{Cluster, ZONES};
use crate::own::OwnRows;
use crate::process::{Place, Settings};
use crate::restore_refusals::{expect, trefoil};
use crate::wait::until;

type Rows = BTreeMap<i64, i64>;

/// Each level, and whether docs/consistency.md says that it is served with one of two regions cut off.
fn documented_outcomes() -> Vec<(Consistency, bool)> {
    let (_, section) = include_str!("../../../docs/consistency.md").split_once("### A region is cut off").unwrap();
    let table = section.lines().skip_while(|line| !line.starts_with('|')).take_while(|line| line.starts_with('|'));
    let mut outcomes = Vec::new();
    for row in table.skip(2) {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let level = |name: &str| Consistency::from_str_name(&format!("CONSISTENCY_{name}")).unwrap();
        outcomes.extend(cells[1].split(", ").map(|name| (level(name), cells[2] == "served")));
    }
    assert_eq!(outcomes.len(), 8, "{outcomes:?}");
    outcomes
}

/// Writes and reads a new key at each level through `node`, and adds the acknowledged writes to `rows`.
async fn try_each_level(cluster: &Cluster, node: u32, rows: &mut Rows) {
    let door = cluster.door(node);
    for (key, (level, is_served)) in (i64::from(node) * 100..).zip(documented_outcomes()) {
        let (written, read) = (door.write(key, -key, level).await, door.read(key, level).await);
        let context = format!("{level:?} through node {node}: {written:?}, {read:?}");
        assert_eq!((written.is_ok(), read.is_ok()), (is_served, is_served), "{context}");
        if is_served {
            assert!(matches!(level, Consistency::One | Consistency::LocalOne) || read == Ok(Some(-key)), "{context}");
            rows.insert(key, -key);
        }
        for error in written.err().into_iter().chain(read.err()) {
            assert_eq!((error.status_code(), error.outcome()), (Code::Unavailable, Outcome::NotApplied), "{context}");
        }
    }
}

async fn status(cluster: &Cluster, region: &str) -> Json {
    let (code, printed) = trefoil(cluster, &format!("status --json --local-region {region}")).await;
    assert_eq!(code, 0, "{printed}");
    serde_json::from_str(&printed).unwrap()
}

async fn until_no_lag(cluster: &Cluster) {
    let none = json!([{ "from": "eu", "to": "us", "lag_ms": 0 }, { "from": "us", "to": "eu", "lag_ms": 0 }]);
    until("no region lags", async || {
        let lag = status(cluster, "us").await["region_lag"].clone();
        if lag == none { Ok(()) } else { Err(lag) }
    })
    .await;
}

/// The value of a metric with its labels, without the common prefix.
async fn metric(cluster: &Cluster, node: u32, name: &str) -> f64 {
    let (text, prefix) = (cluster.node(node).get("/metrics").await.unwrap(), format!("trefoil_{name} "));
    text.lines().find_map(|line| line.strip_prefix(&prefix)).map_or(0.0, |value| value.parse().unwrap())
}

/// Checks what each side shows during a cut, when only `us` has been written to, from `written` on.
async fn check_lag_during_cut(cluster: &Cluster, written: Instant) {
    until("eu lags by three seconds", async || {
        let lag = status(cluster, "us").await["region_lag"].clone();
        let lag_ms = lag[1]["lag_ms"].as_u64().unwrap();
        assert!(lag[0]["lag_ms"].is_null() && Duration::from_millis(lag_ms) <= written.elapsed(), "{lag}");
        if lag_ms >= 3_000 { Ok(()) } else { Err(lag) }
    })
    .await;
    assert!(metric(cluster, US[0], "replication_region_lag_seconds{region=\"eu\"}").await > 0.0);
    let lines = [
        "metadata voters: 1 (us/a",
        "down), 4 (eu/a",
        "local region: eu\n",
        "replication lag from eu to us: 0.0 s\n",
        "replication lag from us to eu: unknown (no report from us)\n",
    ];
    expect(cluster, "status --local-region eu", 0, &lines).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cut_gives_the_documented_outcomes_shows_as_lag_and_leaves_both_sides_equal() {
    let mut regions = Regions::start(Regions::settings()).await;
    let (cluster, mut rows) = (&regions.cluster, Rows::new());
    let own_rows = OwnRows::of(cluster).await;
    for (key, (level, _)) in (0..).zip(documented_outcomes()) {
        cluster.door(EU[0]).write(key, key, level).await.unwrap();
        cluster.door(US[0]).read(key, level).await.unwrap();
        rows.insert(key, key);
    }
    let before = status(cluster, "us").await;
    assert_eq!(before["voters"], json!([1, 2, 3, 4, 5]));
    expect(cluster, "status", 0, &[", leader)", "local region: us\n"]).await;
    until_all_hold(cluster, &rows).await;
    until_no_lag(cluster).await;

    regions.cut_off("eu").await;
    let written = Instant::now();
    for node in US {
        try_each_level(cluster, node, &mut rows).await;
    }
    check_lag_during_cut(cluster, written).await;
    for node in EU {
        try_each_level(cluster, node, &mut rows).await;
    }
    // Both sides overwrite the same keys, and the later write wins.
    for (key, earlier, later) in [(0, US[1], EU[1]), (1, EU[2], US[2])] {
        cluster.door(earlier).write(key, 10, Consistency::LocalQuorum).await.unwrap();
        cluster.door(later).write(key, 20, Consistency::LocalQuorum).await.unwrap();
        assert_eq!(cluster.door(earlier).read(key, Consistency::LocalQuorum).await.unwrap(), Some(10));
        rows.insert(key, 20);
    }

    regions.mend().await;
    until_no_lag(cluster).await;
    until_all_hold(cluster, &rows).await;
    regions.cluster.kill_all();
    for node in regions.cluster.ids() {
        assert_eq!(own_rows.read(&regions.cluster, node), rows, "the files of node {node}");
    }
}

/// Waits until no node misses a mutation and each returns `rows`. Reads at LOCAL_ONE repair nothing.
async fn until_all_hold(cluster: &Cluster, rows: &Rows) {
    for node in cluster.ids() {
        until(&format!("node {node} has all rows"), async || {
            let found = cluster.door(node).scan(Consistency::LocalOne).await.map_err(|error| error.message)?;
            let is_complete = metric(cluster, node, "replication_holes").await == 0.0;
            if is_complete && Rows::from_iter(found.clone()) == *rows { Ok(()) } else { Err(format!("{found:?}")) }
        })
        .await;
    }
}

/// CASSANDRA-19120: read repair at LOCAL_QUORUM involved other regions, and so was slow or failed without them.
#[tokio::test(flavor = "multi_thread")]
async fn b109_read_repair_at_local_quorum_stays_in_its_region() {
    const VALUE_BYTES: usize = 64 << 10;
    let places = ZONES.map(|zone| Place::in_region("us", zone)).into_iter().chain([Place::in_region("eu", "a")]);
    // Without reports and hints, only reads repair.
    let settings = Settings { replication: "report_ms = 60000\n".to_owned(), ..Regions::settings() };
    let mut regions = Regions::prepare(places.collect(), Duration::ZERO, settings);
    regions.cluster.begin().await;
    let (cluster, wan) = (&regions.cluster, &regions.wan);
    cluster.door(1).apply("CREATE TABLE app.texts (k bigint PRIMARY KEY, v text)").await.unwrap();
    cluster.pause_hints().await;
    let connect = async |node: u32| Client::builder(cluster.endpoints()).coordinator(node).connect().await.unwrap();
    let writer = connect(1).await;

    cluster.node(3).pause();
    for node in [1, 2, 4] {
        cluster.sees_alive(node, &[1, 2, 4].into()).await;
    }
    for key in 0..20_i64 {
        let noise: String = (0..VALUE_BYTES / 16).map(|_| format!("{:016x}", rand::random::<u64>())).collect();
        let write = writer.insert("app.texts").key("k", key).value("v", noise);
        write.consistency(Consistency::EachQuorum).send().await.unwrap();
    }
    cluster.node(3).resume();
    cluster.settled().await;

    let reader = connect(3).await;
    let repair = async |keys: std::ops::Range<i64>| {
        let before = metric(cluster, 3, "read_repair_mutations_total").await;
        for key in keys {
            assert_eq!(reader.select("app.texts").key("k", key).all().await.unwrap().len(), 1);
        }
        assert!(metric(cluster, 3, "read_repair_mutations_total").await > before, "node 3 lacked no row");
    };
    let crossed = || wan.bytes("us", "eu") + wan.bytes("eu", "us");
    let before = crossed();
    repair(0..10).await;
    assert!(crossed() - before < VALUE_BYTES as u64, "{} bytes crossed the WAN", crossed() - before);
    wan.cut("eu");
    repair(10..20).await;
}
