//! A voter of the metadata log whose data directory is replaced by an older copy loses no schema change.

use std::collections::BTreeSet;

use bytes::Bytes;
use tempfile::TempDir;
use trefoil_client::Client;
use trefoil_model::codec::frame::{Framed, put_frame, read_frame};
use trefoil_proto::v1::StatusResponse;

use crate::cluster::Cluster;
use crate::loss::copy;
use crate::process::{Settings, get, settings_text};
use crate::replication::metric;
use crate::types::run_trefoil;
use crate::wait::until;

async fn status(cluster: &Cluster, node: u32) -> StatusResponse {
    Client::connect(cluster.node(node).place.client.to_string()).await.unwrap().status().await.unwrap()
}

pub fn image(cluster: &Cluster, node: u32) -> TempDir {
    let image = tempfile::tempdir().unwrap();
    copy(&cluster.node(node).data_directory(), image.path());
    image
}

pub fn put_back(cluster: &Cluster, node: u32, image: &TempDir) {
    std::fs::remove_dir_all(cluster.node(node).data_directory()).unwrap();
    copy(image.path(), &cluster.node(node).data_directory());
}

/// Applies a statement that may be repeated, since an election may be under way.
pub async fn apply(cluster: &Cluster, node: u32, statement: &str) {
    // Not under `until`, which gives up on an attempt sooner than an election may take.
    for _ in 0..5 {
        match cluster.door(node).apply(statement).await {
            Ok(_) => return,
            Err(error) => println!("{statement}: {}", error.message),
        }
    }
    panic!("{statement} was not applied");
}

pub async fn create(cluster: &Cluster, node: u32, keyspaces: &[&str]) {
    for name in keyspaces {
        apply(cluster, node, &format!("CREATE KEYSPACE IF NOT EXISTS {name}")).await;
    }
}

pub async fn all_have(cluster: &Cluster, expected: &[&str]) {
    let expected: BTreeSet<String> = expected.iter().map(|name| (*name).to_owned()).collect();
    for node in cluster.running() {
        until(&format!("node {node} has {expected:?} and no alarm"), async || {
            let schema = cluster.door(node).describe().await.map_err(|error| error.message)?;
            let found: BTreeSet<String> = schema.keyspaces.into_iter().map(|keyspace| keyspace.name).collect();
            let alarms = metric(cluster, node, "alarms").await;
            if found == expected && alarms == 0.0 { Ok(()) } else { Err(format!("{found:?}, {alarms} alarms")) }
        })
        .await;
    }
}

pub async fn raises(cluster: &Cluster, node: u32, alarm: &str, cause: &str) {
    until(&format!("node {node} raises {alarm}"), async || {
        let health = get(cluster.node(node).place.http, "/healthz").await.map_err(|error| error.to_string())?;
        if health.contains(&format!("alarm {alarm}: ")) && health.contains(cause) { Ok(()) } else { Err(health) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_copy_of_the_leader_loses_no_schema_change() {
    let mut cluster = Cluster::start(1).await;
    let leader = status(&cluster, 1).await.metadata_leader;
    cluster.kill_all();
    let image = image(&cluster, leader);
    cluster.start_all().await;
    create(&cluster, leader, &["a", "b"]).await;
    apply(&cluster, leader, "DROP KEYSPACE IF EXISTS app").await;
    cluster.kill_all();
    put_back(&cluster, leader, &image);
    cluster.start_all().await;
    create(&cluster, leader, &["c", "d", "e", "f", "g"]).await;
    all_have(&cluster, &["a", "b", "c", "d", "e", "f", "g"]).await;
}

/// Nodes 2 and 3 are a quorum, and neither has the changes that nodes 1 and 2 acknowledged.
#[tokio::test(flavor = "multi_thread")]
async fn an_older_copy_of_a_follower_does_not_form_a_quorum_with_a_stale_voter() {
    let mut cluster = Cluster::start(1).await;
    cluster.kill_all();
    let image = image(&cluster, 2);
    cluster.node_mut(1).start();
    cluster.node_mut(2).start();
    cluster.node_mut(1).ready().await;
    cluster.node_mut(2).ready().await;
    create(&cluster, 1, &["a", "b"]).await;
    cluster.kill_all();
    // Written over the present files, as `cp -r` does.
    copy(&image.path().join("metadata"), &cluster.node(2).data_directory().join("metadata"));
    cluster.node_mut(2).start();
    cluster.node_mut(3).start();
    cluster.node_mut(3).ready().await;
    raises(&cluster, 2, "metadata_recovery", "heard from node 1").await;
    let refused = cluster.door(3).apply("CREATE KEYSPACE lost").await.unwrap_err();
    assert!(refused.message.contains("may be an older copy"), "{}", refused.message);
    assert!(refused.message.contains("docs/recovery.md covers voters"), "{}", refused.message);
    cluster.start_all().await;
    create(&cluster, 3, &["c"]).await;
    all_have(&cluster, &["app", "a", "b", "c"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn start_alone_lets_a_copied_voter_do_without_one_that_is_gone() {
    let mut cluster = Cluster::start(1).await;
    cluster.kill(3);
    cluster.kill(2);
    put_back(&cluster, 2, &image(&cluster, 2));
    cluster.start_one(2).await;
    raises(&cluster, 2, "metadata_recovery", "heard from node 3").await;
    crate::availability::answers(&cluster, 2, "/healthz?caught-up", 503, &["waiting: this node's data directory"])
        .await;
    cluster.kill(2);
    let settings = Settings { replication: "start_alone = true\n".to_owned(), ..Settings::default() };
    cluster.node(2).configure(&settings_text(&cluster.node(2).place, &cluster.places(), &settings));
    cluster.start_one(2).await;
    create(&cluster, 2, &["a"]).await;
    all_have(&cluster, &["app", "a"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn different_states_at_one_epoch_raise_an_alarm() {
    let mut cluster = Cluster::start(1).await;
    create(&cluster, 1, &["original"]).await;
    cluster.kill(3);
    let (path, salt) = (cluster.node(3).data_directory().join("metadata/state"), u64::from_le_bytes(*b"metastat"));
    let Framed::Whole(payload, _) = read_frame(&Bytes::from(std::fs::read(&path).unwrap()), salt) else { panic!() };
    let mut payload = payload.to_vec();
    let at = payload.windows(8).position(|name| name == b"original").unwrap();
    payload[at..at + 8].copy_from_slice(b"diverged");
    let mut bytes = Vec::new();
    put_frame(&mut bytes, salt, &payload);
    std::fs::write(&path, bytes).unwrap();
    cluster.start_one(3).await;
    raises(&cluster, 1, "metadata_mismatch", "that of node 3 at epoch").await;
    raises(&cluster, 3, "metadata_mismatch", "and of node 2 at epoch").await;
    assert!(run_trefoil(&cluster, &["status"]).await.contains("node 1: ALARM metadata_mismatch: "));
    assert!(run_trefoil(&cluster, &["status", "--json"]).await.contains(r#""name":"metadata_mismatch""#));
    assert_eq!(metric(&cluster, 3, "alarms").await, 1.0);
}
