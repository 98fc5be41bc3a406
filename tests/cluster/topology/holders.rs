//! What moves do to each node: they survive kills in every phase, free the disk, and bring no deleted row back.

use std::collections::BTreeSet;
use std::error::Error;
use std::fs;
use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use futures_util::TryStreamExt;
use tempfile::TempDir;
use trefoil_client::{Client, Consistency, Page};
use trefoil_proto::v1::ring_goal::Change;
use trefoil_proto::v1::{RemoveNode, ReplaceNode, ResizeRing, RingGoal, RingStatus};

use super::{PLAN_PATIENCE, connect, no_alarms, settings, status_where, traffic};
use crate::cluster::{Cluster, ZONES};
use crate::load::HITS;
use crate::soak;
use crate::upgrade::apply_when_possible;
use crate::wait::{until, until_within};

/// The rows of `app.large`, which outweigh all other data.
const ROWS: i64 = 128;
const VALUE_BYTES: usize = 16 << 10;
const LATENESS_S: u64 = 2;

/// Log messages about lost data, which a move must not cause.
const LOSS: [&str; 3] = ["older copy", "rebuilt from", "quarantined"];

/// A value that compresses badly.
fn value(key: i64) -> String {
    let mut state = key as u64;
    let letter = |_| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        char::from(b'0' + (state >> 58) as u8)
    };
    (0..VALUE_BYTES).map(letter).collect()
}

async fn insert(client: &Client, keys: Range<i64>) {
    for key in keys {
        let insert = || client.insert("app.large").key("k", key).value("v", value(key).as_str());
        until("a row is on all replicas", async || insert().consistency(Consistency::All).send().await).await;
    }
    until_within(PLAN_PATIENCE, "all nodes flush", async || match client.flush(Some("app.large")).await {
        Ok(flushed) if flushed.nodes.iter().all(|node| node.error.is_empty()) => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
}

/// Creates and fills `app.large`. Returns the bytes that its three copies take.
async fn fill(cluster: &Cluster) -> u64 {
    let create =
        format!("CREATE TABLE IF NOT EXISTS app.large (k bigint PRIMARY KEY, v text) WITH lateness = {LATENESS_S}");
    apply_when_possible(cluster, 1, &create).await;
    insert(&connect(cluster).await, 0..ROWS).await;
    bytes(cluster, cluster.running())
}

/// Deletes rows, and compacts until their tombstones are gone too.
async fn purge(cluster: &Cluster, keys: Range<i64>) {
    let client = connect(cluster).await;
    for key in keys {
        until("a row is deleted", async || client.delete("app.large").key("k", key).send().await).await;
    }
    let deleted = Instant::now();
    until_within(PLAN_PATIENCE, "the tombstones may be purged", async || {
        let lag_most_ms = (deleted.elapsed().as_millis() as u64).saturating_sub(LATENESS_S * 1_000);
        let nodes = client.status().await.map_err(|error| error.to_string())?.nodes;
        let keyspaces = nodes.iter().flat_map(|node| &node.report).flat_map(|report| &report.replication);
        let lags: Vec<Option<u64>> = keyspaces.map(|keyspace| keyspace.purge_lag_ms).collect();
        let is_due = lags.iter().all(|lag| lag.is_some_and(|lag| lag < lag_most_ms));
        if is_due { Ok(()) } else { Err(format!("the purge watermarks lag by {lags:?} ms")) }
    })
    .await;
    until_within(PLAN_PATIENCE, "the tombstones are purged", async || -> Result<(), Box<dyn Error>> {
        client.flush(Some("app.large")).await?;
        client.compact("app.large").await?;
        let scan = client.select("app.large").consistency(Consistency::All).trace();
        let pages: Vec<Page> = scan.pages().try_collect().await?;
        match pages.iter().flat_map(|page| page.cost).map(|cost| cost.tombstones).sum::<u64>() {
            0 => Ok(()),
            left => Err(format!("{left} are left").into()),
        }
    })
    .await;
}

/// At ALL, so that a row that came back on one replica shows.
async fn check_keys(cluster: &Cluster, keys: Range<i64>) {
    let client = connect(cluster).await;
    let rows = until_within(PLAN_PATIENCE, "a scan succeeds", async || {
        client.select("app.large").consistency(Consistency::All).all().await
    });
    let mut found = BTreeSet::new();
    for row in rows.await {
        let key: i64 = row.get("k").unwrap();
        assert!(row.get::<String>("v").unwrap() == value(key), "row {key} has another value");
        found.insert(key);
    }
    assert_eq!(found, keys.collect());
}

/// The size of these nodes' SSTables and snapshots on disk.
fn bytes(cluster: &Cluster, nodes: impl IntoIterator<Item = u32>) -> u64 {
    fn size(path: &Path) -> u64 {
        match fs::read_dir(path) {
            Ok(entries) => entries.flatten().map(|entry| size(&entry.path())).sum(),
            Err(_) => fs::metadata(path).map_or(0, |file| file.len()),
        }
    }
    let stores = nodes.into_iter().map(|id| cluster.node(id).data_directory().join("store"));
    stores.map(|store| size(&store.join("data")) + size(&store.join("snapshots"))).sum()
}

async fn shrinks_to(cluster: &Cluster, nodes: Range<u32>, most: u64) {
    let found = until_within(PLAN_PATIENCE, "foreign data is dropped", async || match bytes(cluster, nodes.clone()) {
        found if found <= most => Ok(found),
        found => Err(format!("nodes {nodes:?} have {found} bytes, more than {most}")),
    });
    println!("nodes {nodes:?}: {} bytes, at most {most} allowed", found.await);
}

async fn start(client: &Client, change: Change) -> String {
    let goal = RingGoal { change: Some(change), ..RingGoal::default() };
    let id =
        until_within(PLAN_PATIENCE, "the change is planned", async || client.plan_ring(goal.clone()).await).await.id;
    until_within(PLAN_PATIENCE, "the change starts", async || client.apply_ring(goal.clone(), &id).await).await;
    id
}

/// Runs a plan that moves vnodes from `sources` to `learners`. In each of the first `phases` of Learn, Joint and the
/// cleanup, it kills a learner, a source or the leader, by turns.
async fn move_with_kills(cluster: &mut Cluster, plan: ResizeRing, [learner, source]: [u32; 2], turn: u64, phases: u64) {
    let client = connect(cluster).await;
    let id = start(&client, Change::Resize(plan)).await;
    let has_ended = |status: &RingStatus| status.ended.as_ref().is_some_and(|ended| ended.id == id);
    for (phase, name) in (0..phases).zip(["learn", "joint", "cleanup"]) {
        let leader = until("there is a leader", async || match client.status().await {
            Ok(status) if status.metadata_leader > 0 => Ok(status.metadata_leader),
            other => Err(format!("{other:?}")),
        });
        let victims = [("learner", learner), ("source", source), ("leader", leader.await)];
        let (role, victim) = victims[(turn + phase) as usize % 3];
        // On a busy machine the phase may pass unseen.
        let seen = status_where(&client, name, |status| {
            let counts = status.running.as_ref().map(|plan| [plan.vnodes_copying, plan.vnodes_switching, 0]);
            has_ended(status) || counts.is_some_and(|counts| counts[phase as usize] > 0)
        });
        println!("{name}: killing the {role}, node {victim}, at {:?}", seen.await.running);
        cluster.kill(victim);
        cluster.start_one(victim).await;
    }
    assert!(!status_where(&client, "the plan ends", has_ended).await.ended.unwrap().aborted);
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-rT").arg(from).arg(to).status().unwrap().success());
}

async fn image(cluster: &mut Cluster, id: u32) -> (u32, TempDir) {
    let image = tempfile::tempdir().unwrap();
    cluster.kill(id);
    copy(&cluster.node(id).data_directory(), image.path());
    cluster.start_one(id).await;
    (id, image)
}

async fn roll_back(cluster: &mut Cluster, (id, image): (u32, TempDir)) {
    cluster.kill(id);
    fs::remove_dir_all(cluster.node(id).data_directory()).unwrap();
    copy(image.path(), &cluster.node(id).data_directory());
    cluster.start_one(id).await;
    cluster.whole().await;
    assert!(cluster.node(id).log().contains("older copy"), "node {id} has not noticed the rollback");
}

/// With the soak key `rollback`, a new and a former holder also get their disks from before the growth back.
#[tokio::test(flavor = "multi_thread")]
async fn vnodes_leave_and_return_while_nodes_are_killed() {
    let mut cluster = Cluster::start_with(1, settings()).await;
    for zone in ZONES {
        cluster.join(zone).await;
    }
    let (limit, load) = (fill(&cluster).await * 6 / 5, traffic::start(&cluster).await);
    let (phases, mut keys) = (soak::parameter("phases").unwrap_or(2), 0..ROWS);
    for round in 0..soak::count("rounds", 1) {
        let mut images = Vec::new();
        if soak::is_set("rollback") {
            images = vec![image(&mut cluster, 1).await, image(&mut cluster, 5).await];
        }
        let grow = ResizeRing { add: vec![4, 5, 6], ..ResizeRing::default() };
        move_with_kills(&mut cluster, grow, [4, 1], 2 * round, phases).await;
        // A rebuild keeps a snapshot.
        if images.is_empty() {
            shrinks_to(&cluster, 1..7, limit).await;
        }

        // The commit logs of the former holders still have these rows.
        let next = keys.start + ROWS / 4..keys.end + ROWS / 4;
        insert(&connect(&cluster).await, keys.end..next.end).await;
        purge(&cluster, keys.start..next.start).await;
        keys = next;
        for image in images {
            roll_back(&mut cluster, image).await;
        }

        let shrink = ResizeRing { remove: vec![4, 5, 6], keep_as_spares: true, ..ResizeRing::default() };
        move_with_kills(&mut cluster, shrink, [2, 5], 2 * round + 1, phases).await;
        check_keys(&cluster, keys.clone()).await;
        if !soak::is_set("rollback") {
            shrinks_to(&cluster, 1..4, limit).await;
            shrinks_to(&cluster, 4..7, 0).await;
        }
    }
    traffic::check(&load, &cluster).await;
    // A kill may take the answer to the one increment that is in flight. Everything else is retried.
    if soak::is_set("strict") {
        let (errors, kills) = (load.errors.lock(), 2 * phases * soak::count("rounds", 1));
        let unknown_increments = load.ledger(HITS).unknown_writes;
        assert!(errors.len() as u64 == unknown_increments && errors.len() as u64 <= kills, "{errors:?}");
    }
    no_alarms(&cluster).await;
    for id in cluster.ids().filter(|_| !soak::is_set("rollback")) {
        let log = cluster.node(id).log();
        assert_eq!(log.lines().find(|line| LOSS.iter().any(|words| line.contains(words))), None, "node {id}");
    }
}

/// A dead node stops all purging in its vnodes for as long as it is a replica.
#[tokio::test(flavor = "multi_thread")]
async fn tombstones_are_purged_again_after_dead_nodes_are_replaced_and_removed() {
    let mut cluster = Cluster::prepare_in(&["a", "b", "c", "a"], settings());
    cluster.begin().await;
    let spare = cluster.join("b").await;
    fill(&cluster).await;
    let load = traffic::start(&cluster).await;
    for (node, change) in
        [(2, Change::Replace(ReplaceNode { node: 2, spare })), (4, Change::Remove(RemoveNode { node: 4 }))]
    {
        load.advance(20).await;
        cluster.kill(node);
        cluster.settled().await;
        let client = connect(&cluster).await;
        start(&client, change).await;
        until_within(PLAN_PATIENCE, "the dead node retires", async || match client.nodes().await {
            Ok(nodes) if nodes.iter().all(|member| member.id != node) => Ok(()),
            _ => Err(format!("{:?}", client.ring_status().await)),
        })
        .await;
    }
    purge(&cluster, 0..ROWS / 4).await;
    check_keys(&cluster, ROWS / 4..ROWS).await;
    traffic::check(&load, &cluster).await;
    no_alarms(&cluster).await;
}
