//! A node starts from a snapshot of its disk while the only node that could notice is down (`hidden-rollback`).

use std::fs;

use tempfile::TempDir;
use trefoil_client::Outcome;
use trefoil_model::codec::frame::{Framed, put_frame, read_frame};
use trefoil_proto::v1::Consistency::{All, One, Quorum};

use crate::cluster::Cluster;
use crate::counters::{TABLE, increment, request};
use crate::door::statement;
use crate::loss::copy;
use crate::process::Settings;
use crate::restore_refusals::expect;
use crate::upgrade::RELEASED;
use crate::voters::{all_have, apply, create, raises};
use crate::wait::until;

/// By the identity of this file, a voter tells a copy of its directory from the original.
const ORIGIN: &str = "metadata/origin";

const STATE_SALT: u64 = u64::from_le_bytes(*b"metastat");
const VOTE_SALT: u64 = u64::from_le_bytes(*b"metavote");

/// A cluster at the level of the last release.
async fn start() -> Cluster {
    let mut cluster = Cluster::prepare(1, Settings::default());
    for id in cluster.ids() {
        cluster.node_mut(id).set_variable("TREFOIL_FOUNDING_LEVEL", &RELEASED.to_string());
    }
    cluster.begin().await;

    apply(&cluster, 1, "DROP TABLE IF EXISTS app.kv").await;
    cluster.door(1).apply(TABLE).await.unwrap();
    cluster
}

async fn stop(cluster: &mut Cluster, ids: &[u32]) {
    for &id in ids {
        assert!(cluster.terminate(id).await.success());
    }
}

/// Returns when they have elected a leader, and applied its first entry.
async fn start_both(cluster: &mut Cluster, ids: [u32; 2]) {
    let before = ids.map(|id| applied_term(cluster, id)).into_iter().max();
    ids.into_iter().for_each(|id| cluster.node_mut(id).start());
    for id in ids {
        cluster.node_mut(id).ready().await;
    }
    cluster.settled().await;

    until("they have a new leader", async || {
        let terms = ids.map(|id| applied_term(cluster, id));
        if terms.into_iter().min() > before { Ok(()) } else { Err(format!("{terms:?}")) }
    })
    .await;
}

/// The payload of a file in `metadata/`. In these tests, each varint at its start has one byte.
fn read_metadata(cluster: &Cluster, id: u32, name: &str, salt: u64) -> Vec<u8> {
    let file = fs::read(cluster.node(id).data_directory().join("metadata").join(name)).unwrap();
    let Framed::Whole(payload, _) = read_frame(&file.into(), salt) else { panic!("{name} is damaged") };
    payload.to_vec()
}

/// The term of the last entry that a node has applied. It follows a version, the node's ID and a flag.
fn applied_term(cluster: &Cluster, id: u32) -> u8 {
    read_metadata(cluster, id, "state", STATE_SALT)[3]
}

/// Does to a stopped voter what 40 failed elections would. The term follows a version.
fn raise_term(cluster: &Cluster, id: u32) {
    let mut vote = read_metadata(cluster, id, "vote", VOTE_SALT);
    vote[1] += 40;

    let mut file = Vec::new();
    put_frame(&mut file, VOTE_SALT, &vote);
    fs::write(cluster.node(id).data_directory().join("metadata/vote"), file).unwrap();
}

/// Stops nodes 2 and 1, takes a snapshot of node 1, and starts it again.
async fn restart_with_snapshot(cluster: &mut Cluster) -> TempDir {
    stop(cluster, &[2, 1]).await;

    let directory = cluster.node(1).data_directory();
    let snapshot = tempfile::tempdir_in(directory.parent().unwrap()).unwrap();
    copy(&directory, snapshot.path());
    // Unlike a copy, a snapshot of a disk keeps the identity of its files.
    fs::remove_file(snapshot.path().join(ORIGIN)).unwrap();
    fs::hard_link(directory.join(ORIGIN), snapshot.path().join(ORIGIN)).unwrap();

    cluster.start_one(1).await;
    cluster.whole().await;
    snapshot
}

/// Stops nodes 1 and 3, rolls node 1 back, and starts nodes 1 and 2.
async fn roll_back(cluster: &mut Cluster, snapshot: TempDir) {
    stop(cluster, &[1, 3]).await;

    let directory = cluster.node(1).data_directory();
    fs::remove_dir_all(&directory).unwrap();
    fs::rename(snapshot.keep(), &directory).unwrap();

    start_both(cluster, [1, 2]).await;
    cluster.whole().await;
    assert!(!cluster.node(1).log().contains("older copy"), "the rollback is not hidden");
}

/// Starts node 3. With the longest log, it would win most elections, so the others first reach a higher term.
async fn return_as_follower(cluster: &mut Cluster) {
    stop(cluster, &[1, 2]).await;
    for id in [1, 2] {
        raise_term(cluster, id);
    }
    start_both(cluster, [1, 2]).await;
    cluster.start_one(3).await;
}

async fn add(cluster: &Cluster, amount: i64, times: usize) {
    for _ in 0..times {
        until("an increment is applied", async || {
            match increment(&cluster.door(1), request(1, amount, Quorum)).await {
                Err(error) if error.outcome() == Outcome::NotApplied => Err(error.message),
                result => Ok(result.unwrap()),
            }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn increments_before_and_after_a_hidden_rollback_all_count() {
    let mut cluster = start().await;
    increment(&cluster.door(1), request(1, 1, All)).await.unwrap();

    let snapshot = restart_with_snapshot(&mut cluster).await;
    add(&cluster, 1, 20).await;
    roll_back(&mut cluster, snapshot).await;
    add(&cluster, 1_000, 5).await;
    cluster.start_one(3).await;
    cluster.whole().await;

    // Reads at ONE repair nothing, so the replicas converge by themselves.
    for id in cluster.ids() {
        until(&format!("node {id} has every increment"), async || match cluster.door(id).read(1, One).await {
            Ok(Some(5_021)) => Ok(()),
            other => Err(format!("{other:?}")),
        })
        .await;
    }
    assert_eq!(cluster.door(2).read(1, All).await.unwrap(), Some(5_021));
    expect(&cluster, "repair start --wait", 0, &["proven"]).await;

    create(&cluster, 3, &["later"]).await;
    all_have(&cluster, &["app", "later"]).await;
}

/// Node 3 has applied the entries of several elections, whose positions in the log the other two use again.
#[tokio::test(flavor = "multi_thread")]
async fn restarts_that_a_hidden_rollback_forgets_do_not_split_the_metadata() {
    let mut cluster = start().await;
    let snapshot = restart_with_snapshot(&mut cluster).await;
    for _ in 0..4 {
        stop(&mut cluster, &[1, 3]).await;
        start_both(&mut cluster, [1, 3]).await;
    }
    roll_back(&mut cluster, snapshot).await;

    return_as_follower(&mut cluster).await;

    create(&cluster, 1, &["a", "b", "c", "d", "e"]).await;
    all_have(&cluster, &["app", "a", "b", "c", "d", "e"]).await;
    until("node 3 applies the entries of the new leader", async || {
        let terms = [1, 3].map(|id| applied_term(&cluster, id));
        if terms[0] == terms[1] { Ok(()) } else { Err(format!("{terms:?}")) }
    })
    .await;

    stop(&mut cluster, &[1, 2, 3]).await;
    cluster.start_all().await;
    create(&cluster, 3, &["f"]).await;
    all_have(&cluster, &["app", "a", "b", "c", "d", "e", "f"]).await;
}

/// Node 3 returns with a later epoch, but without the table that the other two have created meanwhile.
#[tokio::test(flavor = "multi_thread")]
async fn metadata_from_before_a_hidden_rollback_removes_no_table_and_raises_an_alarm() {
    let mut cluster = start().await;
    let snapshot = restart_with_snapshot(&mut cluster).await;
    create(&cluster, 1, &["a", "b", "c", "d", "e", "f"]).await;
    roll_back(&mut cluster, snapshot).await;

    apply(&cluster, 1, "CREATE TABLE IF NOT EXISTS app.later (k int PRIMARY KEY)").await;
    cluster.door(1).execute(statement("INSERT INTO app.later (k) VALUES (1)", Quorum)).await.unwrap();
    cluster.start_one(3).await;

    for id in [1, 2] {
        raises(&cluster, id, "metadata_mismatch", "its metadata differs").await;
        cluster.door(id).execute(statement("SELECT * FROM app.later", One)).await.unwrap();
    }
}

/// Node 3 returns with a later epoch and all tables, but without an option that the other two have set meanwhile.
#[tokio::test(flavor = "multi_thread")]
async fn metadata_from_before_a_hidden_rollback_resets_no_option_and_the_alarm_names_the_table() {
    let mut cluster = start().await;
    let snapshot = restart_with_snapshot(&mut cluster).await;
    create(&cluster, 1, &["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l", "m", "n", "o", "p"]).await;
    roll_back(&mut cluster, snapshot).await;

    apply(&cluster, 1, "ALTER TABLE app.kv WITH lateness = 7654321").await;
    return_as_follower(&mut cluster).await;

    for id in [1, 2] {
        raises(&cluster, id, "metadata_mismatch", "table app.kv").await;
        expect(&cluster, &format!("schema show --coordinator {id}"), 0, &["7654321"]).await;
    }
}
