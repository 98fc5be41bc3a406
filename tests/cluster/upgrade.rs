//! A cluster of the first release stays at level 1 in this build until `trefoil upgrade finish`.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::{Value, json};
use tonic::Code;
use trefoil_client::Client;
use trefoil_meta::metadata::Level;

use crate::bucket::Bucket;
use crate::cluster::{Cluster, ZONES};
use crate::loss::copy;
use crate::ports::lock_fixed;
use crate::process::{Place, Settings};
use crate::releases::{PORT, unpack};
use crate::restore::text;
use crate::restore_refusals::{expect, newest_backup, trefoil};
use crate::wait::until;

/// The level of this build.
pub const NEWEST: u32 = Level::NEWEST.0;

/// The newest format of the cluster state that the first release reads.
const STATE_VERSION_MAX: u8 = 4;

/// The nodes of the first release's fixture, running this build.
async fn start_released(bucket: &Bucket) -> Cluster {
    let fixture = unpack("0ae2ea8");
    copy(&fixture.path().join("cluster/s3"), bucket.root());
    let place = |(zone, port): (&&str, u16)| {
        let address = |offset| ([127, 0, 0, 1], port + offset).into();
        Place { region: None, zone: (*zone).to_owned(), client: address(0), peer: address(1), http: address(2) }
    };
    let places = ZONES.iter().zip([PORT, PORT + 10, PORT + 20]).map(place).collect();
    let settings = Settings { cluster_name: "dev".to_owned(), vnodes: 1_024, ..bucket.settings() };
    let mut cluster = Cluster::prepare_at(places, settings);
    for id in cluster.ids() {
        copy(&fixture.path().join(format!("cluster/node-{id}/data")), &cluster.node(id).data_directory());
    }
    cluster.start_all().await;
    cluster
}

/// The format versions of all cluster states in the files below `path`.
fn state_versions(path: &Path, found: &mut BTreeSet<u8>) {
    if path.is_dir() {
        let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
        entries.filter(|entry| entry.file_name() != "store").for_each(|entry| state_versions(&entry.path(), found));
    } else {
        let bytes = std::fs::read(path).unwrap_or_default();
        found.extend(bytes.windows(9).filter(|window| window.starts_with(b"TRFLMET1")).map(|window| window[8]));
    }
}

/// Whether the first release could still open every node's directory and the bucket.
fn has_only_level_1_files(cluster: &Cluster, bucket: &Bucket) -> bool {
    let mut versions = BTreeSet::new();
    state_versions(bucket.root(), &mut versions);
    let is_level_1 = |id| {
        let data = cluster.node(id).data_directory();
        state_versions(&data, &mut versions);
        let is_unpinned = std::fs::read(data.join("metadata/state")).unwrap()[8] == 1;
        let mut sstables = std::fs::read_dir(data.join("store/data")).unwrap().flatten();
        let is_paged = sstables.any(|file| std::fs::read(file.path()).unwrap_or_default().get(8) > Some(&3));
        is_unpinned && !is_paged && !data.join("closed").exists() && !data.join("clock-catch-up").exists()
    };
    cluster.ids().all(is_level_1) && versions.last().unwrap() <= &STATE_VERSION_MAX
}

/// The output of `trefoil` with these words and `--json`.
pub async fn json_of(cluster: &Cluster, words: &str) -> Value {
    let (code, printed) = trefoil(cluster, &format!("{words} --json")).await;
    assert_eq!(code, 0, "{words}: {printed}");
    serde_json::from_str(&printed).unwrap()
}

/// Applies an idempotent statement through node `by`, once the metadata log has a leader.
pub async fn apply_when_possible(cluster: &Cluster, by: u32, statement: &str) {
    let door = cluster.door(by);
    until(statement, async || door.apply(statement).await.map_err(text)).await;
}

/// One statement for each kind of schema that needs level 2. All are idempotent.
const LEVEL_2_STATEMENTS: [&str; 3] = [
    "CREATE TABLE IF NOT EXISTS app.history (k int PRIMARY KEY, v int) WITH timestamps = 'any'",
    "CREATE TABLE IF NOT EXISTS app.tuned (k int PRIMARY KEY, v int) WITH bloom_filter_fp_chance = 0.1",
    "CREATE TABLE IF NOT EXISTS app.indexed (k int PRIMARY KEY, v int); CREATE INDEX IF NOT EXISTS ON app.indexed (v)",
];

/// Uses each feature of level 2, and returns the exit code and output of each command.
async fn use_level_2_features(cluster: &Cluster) -> Vec<(i32, String)> {
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut results = Vec::new();
    for statement in LEVEL_2_STATEMENTS {
        std::fs::write(&file, statement).unwrap();
        results.push(trefoil(cluster, &format!("schema apply {}", file.path().display())).await);
    }
    results.push(trefoil(cluster, "role create reader").await);
    results.push(trefoil(cluster, "token create").await);
    results.push(trefoil(cluster, "limits fixed").await);
    results.push(trefoil(cluster, "top --duration 100ms").await);
    results
}

pub async fn level_2_features_are_refused(cluster: &Cluster) {
    let refused = cluster.door(1).apply(LEVEL_2_STATEMENTS[0]).await.unwrap_err();
    assert_eq!(refused.status_code(), Code::FailedPrecondition, "{refused:?}");
    assert!(refused.message.contains("`trefoil upgrade finish`"), "{refused:?}");
    let is_mixed = json_of(cluster, "upgrade status").await["nodes"].to_string().contains("\"level_max\":1");
    for (code, printed) in use_level_2_features(cluster).await {
        // The command may have reached a node of the release, which knows nothing of levels.
        assert!(code != 0 && (is_mixed || printed.contains("`trefoil upgrade finish`")), "exit {code}: {printed}");
    }
}

pub async fn level_2_features_work(cluster: &Cluster) {
    for (code, printed) in use_level_2_features(cluster).await {
        assert_eq!(code, 0, "{printed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_released_cluster_stays_at_level_1_until_the_upgrade_is_finished() {
    let (_ports, bucket) = (lock_fixed(PORT).await, Bucket::serve().await);
    let mut cluster = start_released(&bucket).await;
    apply_when_possible(&cluster, 1, "CREATE KEYSPACE IF NOT EXISTS upgraded").await;
    expect(&cluster, "status", 0, &["an upgrade from cluster level 1 is unfinished"]).await;
    expect(&cluster, "upgrade status", 0, &["cluster level 1", "run `trefoil upgrade finish`"]).await;
    level_2_features_are_refused(&cluster).await;
    expect(&cluster, "backup create --wait", 0, &[]).await;
    let backup = newest_backup(&cluster).await;

    cluster.kill(3);
    cluster.settled().await;
    apply_when_possible(&cluster, 1, "DROP KEYSPACE IF EXISTS upgraded").await;
    let restore = format!("restore run --table app.hits --as restored --backup {backup} --yes --no-wait");
    expect(&cluster, &restore, 0, &["node 3 is down: at cluster level 1, the restore waits"]).await;
    let client = Client::connect(cluster.endpoints().remove(0)).await.unwrap();
    until("nodes 1 and 2 have loaded the table, and wait for node 3", async || {
        let restore = client.restore_report(None).await.unwrap().restores.remove(0);
        let shares = restore.nodes.iter().filter_map(|node| node.share.as_ref());
        let done = shares.filter(|share| share.state() == trefoil_proto::v1::RestoreShareState::Done).count();
        if done == 2 && restore.waits_for == [3] { Ok(()) } else { Err(text(restore)) }
    })
    .await;
    expect(&cluster, "upgrade finish", 1, &["nothing was changed", "node 3 does not answer", "--down 3"]).await;
    expect(&cluster, "upgrade finish --down 3,4", 1, &["there is no node 4"]).await;
    let status = json_of(&cluster, "upgrade status").await;
    let levels = |node: &Value| json!([node["level_max"], node["level_pinned"]]);
    let nodes: Vec<Value> = status["nodes"].as_array().unwrap().iter().map(levels).collect();
    assert_eq!(json!([status["level"], nodes]), json!([1, [[NEWEST, 1], [NEWEST, 1], [null, null]]]));
    assert!(has_only_level_1_files(&cluster, &bucket));

    let finished = json_of(&cluster, "upgrade finish --down 3").await;
    assert_eq!(finished, json!({ "level": NEWEST, "raised": true, "left_out": [3] }));
    assert!(!has_only_level_1_files(&cluster, &bucket));
    expect(&cluster, "upgrade finish", 0, &[&format!("already at level {NEWEST}")]).await;
    level_2_features_work(&cluster).await;
    until("the restore finishes on a quorum", async || {
        let report = client.restore_report(None).await.map_err(text)?;
        if report.restores.is_empty() && report.catching_up.len() == 1 { Ok(()) } else { Err(text(report)) }
    })
    .await;

    cluster.kill_all();
    cluster.start_all().await;
    until("node 3 has the level and the restored table", async || {
        let status = client.upgrade_status().await.map_err(text)?;
        let builds = status.nodes.iter().filter_map(|node| node.build.as_ref());
        let pinned = builds.filter(|build| build.level_pinned == NEWEST);
        let (_, rows) = trefoil(&cluster, "scan app.restored --consistency ALL").await;
        if pinned.count() == 3 && rows == "{\"page\":\"home\",\"count\":10}\n" { Ok(()) } else { Err(rows) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_has_nothing_to_finish() {
    let mut cluster = Cluster::prepare_in(&["a"], Settings::default());
    cluster.start_all().await;
    expect(&cluster, "upgrade status", 0, &[&format!("cluster level {NEWEST}"), "no upgrade is in progress"]).await;
    assert_eq!(json_of(&cluster, "upgrade finish").await, json!({ "level": NEWEST, "raised": false, "left_out": [] }));
    assert_eq!(json_of(&cluster, "status").await["level"], NEWEST);
}
