//! A cluster stays at the level of the last release until `trefoil upgrade finish`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use trefoil_meta::metadata::Level;

use crate::cluster::Cluster;
use crate::process::Settings;
use crate::releases::entries;
use crate::restore::text;
use crate::restore_refusals::{expect, trefoil};
use crate::wait::until;

/// The level of this build.
pub const NEWEST: u32 = Level::NEWEST.0;

/// The level of the last release.
pub const RELEASED: u32 = Level::RELEASED.0;

/// Everything below `directory`, with the contents of the files.
fn contents(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for path in entries(directory) {
        if path.is_dir() {
            found.extend(contents(&path));
            found.insert(path, Vec::new());
        } else {
            found.insert(path.clone(), std::fs::read(&path).unwrap());
        }
    }
    found
}

/// Starts a stopped node with this build, which must exit because of an older one, and leave its directory as it was.
pub async fn refuses_a_running_cluster(cluster: &mut Cluster, id: u32, level: u32) {
    let node = cluster.node_mut(id);
    let before = contents(&node.data_directory());

    node.set_program(env!("CARGO_BIN_EXE_trefoild").into());
    node.start();
    assert!(!node.ended().await.success());

    let log = node.log();
    assert!(log.contains(&format!("runs an older build at cluster level {level},")), "{log}");
    assert!(log.contains("finish the upgrade with release 0.1.3, or stop all nodes first"), "{log}");
    assert!(contents(&node.data_directory()) == before, "the directory has changed");
}

/// Waits until a node has logged `line`, in any of its runs.
pub async fn logs(cluster: &Cluster, id: u32, line: &str) {
    until(line, async || if cluster.node(id).log().contains(line) { Ok(()) } else { Err("not logged") }).await;
}

/// Whether the directory refuses builds that support the level of its state.
pub fn is_pinned(cluster: &Cluster, id: u32) -> bool {
    // The format version follows the header of the frame.
    std::fs::read(cluster.node(id).data_directory().join("metadata/state")).unwrap()[8] == 2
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

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_stays_at_the_released_level_until_the_upgrade_is_finished() {
    let mut cluster = Cluster::prepare(1, Settings::default());
    cluster.node_mut(1).set_variable("TREFOIL_FOUNDING_LEVEL", &RELEASED.to_string());
    cluster.start_all().await;
    expect(&cluster, "status", 0, &[&format!("an upgrade from cluster level {RELEASED} is unfinished")]).await;
    expect(&cluster, "upgrade status", 0, &[&format!("cluster level {RELEASED}"), "run `trefoil upgrade finish`"])
        .await;

    cluster.kill(3);
    cluster.settled().await;
    apply_when_possible(&cluster, 1, "CREATE KEYSPACE IF NOT EXISTS upgraded").await;
    expect(&cluster, "upgrade finish", 1, &["nothing was changed", "node 3 does not answer", "--down 3"]).await;
    expect(&cluster, "upgrade finish --down 3,4", 1, &["there is no node 4"]).await;

    let status = json_of(&cluster, "upgrade status").await;
    let levels = |node: &Value| json!([node["level_max"], node["level_pinned"]]);
    let nodes: Vec<Value> = status["nodes"].as_array().unwrap().iter().map(levels).collect();
    assert_eq!(status["level"], RELEASED);
    assert_eq!(json!(nodes), json!([[NEWEST, RELEASED], [NEWEST, RELEASED], [null, null]]));
    assert!(!cluster.ids().any(|id| is_pinned(&cluster, id)));

    let finished = json_of(&cluster, "upgrade finish --down 3").await;
    assert_eq!(finished, json!({ "level": NEWEST, "raised": true, "left_out": [3] }));
    expect(&cluster, "upgrade finish", 0, &[&format!("already at level {NEWEST}")]).await;

    cluster.kill_all();
    cluster.start_all().await;
    let client = cluster.client().await;
    until("node 3 has the level", async || {
        let status = client.upgrade_status().await.map_err(text)?;
        let builds = status.nodes.iter().filter_map(|node| node.build.as_ref());
        if builds.filter(|build| build.level_pinned == NEWEST).count() == 3 { Ok(()) } else { Err(text(status)) }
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
