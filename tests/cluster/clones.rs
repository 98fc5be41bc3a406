//! Copies of a cluster's disks run where they reach its bucket, but not its nodes.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use trefoil_proto::v1::Consistency::{One, Quorum};

use crate::backup_alarms::health_shows;
use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::loss::copy;
use crate::process::{Place, Settings, settings_text};
use crate::restore::{Model, Past, empty, rows, text};
use crate::restore_refusals::{expect, trefoil};
use crate::topology::{has_events, prints};
use crate::wait::{PATIENCE, until, until_within};

const TAKE_OVER: &str = "backup create --take-over --wait";

/// The peer addresses that a clone advertises.
#[derive(Clone, Copy, PartialEq)]
enum Addresses {
    /// As in an isolated network.
    Same,
    Other,
}

/// A cluster with ten rows in a backup.
async fn production(zones: &[&str]) -> Past {
    let bucket = Bucket::serve().await;
    let mut cluster = Cluster::prepare_in(zones, bucket.settings());
    cluster.begin().await;

    let mut past = Past::of(bucket, cluster).await;
    add_rows(&mut past).await;
    past.back_up().await;
    past
}

async fn write(cluster: &Cluster, key: i64, value: i64) {
    let door = cluster.door(*cluster.running().first().unwrap());
    until("the write is acknowledged", async || door.write(key, value, Quorum).await.map_err(text)).await;
}

async fn add_rows(past: &mut Past) {
    let first = past.model.len() as i64;
    for key in first..first + 10 {
        write(&past.cluster, key, key).await;
        past.model.insert(key, key);
    }
}

/// Nodes that are not started yet, with images of the disks of `original`. What they send to its nodes reaches theirs.
fn clone_of(original: &Cluster, addresses: Addresses, settings: Settings) -> Cluster {
    let originals = original.places();
    let mut clone = Cluster::prepare_at(originals.iter().map(|it| Place::new(&it.zone)).collect(), settings);
    let places = clone.places();
    let routes = Vec::from_iter(originals.iter().zip(&places).map(|(from, to)| format!("{}={}", from.peer, to.peer)));

    original.running().into_iter().for_each(|id| original.node(id).pause());
    for (id, (place, old)) in (1..).zip(places.iter().zip(&originals)) {
        copy(&original.node(id).data_directory(), &clone.node(id).data_directory());
        clone.node_mut(id).set_variable("TREFOIL_PEER_ROUTES", &routes.join(","));

        let mut text = settings_text(place, &originals, clone.settings());
        if addresses == Addresses::Same {
            let ports = format!("peer_address = \"{}\"\npeer_listen = \"{}\"", old.peer, place.peer);
            text = text.replace(&format!("peer_address = \"{}\"", place.peer), &ports);
        }
        clone.node(id).configure(&text);
    }
    original.running().into_iter().for_each(|id| original.node(id).resume());
    clone
}

/// Starts all nodes, overwrites a row of the original, and adds one.
async fn start_and_write(clone: &mut Cluster) {
    clone.start_all().await;
    for key in [0, 1_000] {
        write(clone, key, -1).await;
    }

    // Until then, a command would learn the original's addresses from the clone.
    for id in clone.ids() {
        until("the clone knows its client addresses", async || {
            let nodes = clone.door(id).ring().await.map_err(text)?.nodes;
            let known = Vec::from_iter(nodes.into_iter().map(|node| node.client_address));
            if known == clone.endpoints() { Ok(()) } else { Err(text(known)) }
        })
        .await;
    }
}

async fn is_refused(cluster: &Cluster, id: u32, parts: &[&str]) {
    until_within(PATIENCE * 2, &format!("node {id} is refused with {parts:?}"), async || {
        let page = cluster.node(id).get("/healthz").await.map_err(text)?;
        let is_so = page.contains("archive_refused") && parts.iter().all(|part| page.contains(part));
        if is_so { Ok(()) } else { Err(page) }
    })
    .await;
}

/// Restores and salvages of the archive have exactly the rows of the model. It stops the cluster.
async fn restores_the_model(past: &mut Past) {
    past.archived(past.moment().0).await;
    past.cluster.kill_all();

    let fresh = empty(past, &["a"], Settings::default()).await;
    let endpoint = past.bucket.place().endpoint;
    let source = format!("--bucket backups --s3-endpoint {endpoint} --path-style --cluster {}", past.id);
    for when in ["--latest", "--salvage"] {
        expect(&fresh, &format!("restore run --all --yes {source} {when}"), 0, &["complete"]).await;
        assert_eq!(rows(&fresh).await, past.model, "{when}");
        fresh.door(1).apply("DROP KEYSPACE app").await.unwrap();
    }
}

/// A prune that names the archive at the top of the bucket is refused, unless it ignores clones. A mirror goes on.
async fn named_jobs_are_refused(past: &Past, clone: &str) {
    let endpoint = past.bucket.place().endpoint;
    let source = format!("--bucket backups --s3-endpoint {endpoint} --path-style --cluster {}", past.id);
    let prune = format!("backup prune --run --keep-days 0 --keep-count 1 --accept-shorter-retention {source}");
    let mirror =
        format!("backup mirror --to backups --to-prefix copy --to-endpoint {endpoint} --to-path-style {source}");

    until("the bucket shows the clone", async || match trefoil(&past.cluster, &prune).await {
        (2, _) => Ok(()),
        (_, printed) => Err(printed),
    })
    .await;
    let owner = past.cluster.node(1).place.peer.to_string();
    expect(&past.cluster, &prune, 2, &[&owner, clone, "--ignore-clones"]).await;
    expect(&past.cluster, &mirror, 0, &["copied"]).await;
    assert!(!past.bucket.objects("copy/").is_empty());

    for words in [format!("{prune} --ignore-clones"), "backup prune".to_owned()] {
        expect(&past.cluster, &words, 0, &[]).await;
    }
    // No node writes to a mirror.
    expect(&past.cluster, &format!("{prune} --prefix copy"), 0, &[]).await;
}

/// The archive has its one backup, and no gap.
fn is_whole(past: &Past) {
    assert_eq!(past.bucket.objects(&format!("{}/intent/", past.id)).len(), 1);
    for id in past.cluster.ids() {
        assert!(!past.cluster.node(id).log().contains("has a gap"), "node {id}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clone_of_a_running_cluster_is_refused_and_named_on_both_sides() {
    let mut past = production(&["a", "b", "c"]).await;
    let mut clone = clone_of(&past.cluster, Addresses::Same, past.bucket.settings());

    // Production is idle, and no clone of node 3 sees its own log grow.
    past.cluster.kill(3);
    start_and_write(&mut clone).await;
    for id in clone.ids() {
        let owner = past.cluster.node(id).place.peer.to_string();
        is_refused(&clone, id, &[&owner, "backup.prefix", "`trefoil backup create --take-over`"]).await;
    }
    for words in ["backup create", TAKE_OVER, "backup prune --run --keep-count 1", "backup mirror --to other"] {
        expect(&clone, words, 1, &["this node makes no backups"]).await;
    }
    let at = past.moment().0;
    for words in [
        "restore plan --table app.kv --as copy --latest".to_owned(),
        format!("rewind table app.kv --at {at} --plan"),
        format!(r#"rewind partitions app.kv {{"k":0}} --at {at} --plan"#),
        format!("revert app.kv --since {} --until {at} --plan", at - 1_000_000),
    ] {
        expect(&clone, &words, 1, &["does not have this cluster's history"]).await;
    }
    expect(&clone, &format!("restore plan --table app.kv --as copy --cluster {}", past.id), 0, &[]).await;
    prints(&clone, "doctor", &["this node makes no backups"]).await;
    has_events(&clone, &[["may not write its backup archive", "the archive belongs to"]]).await;

    prints(&past.cluster, "status", &["archive_contested", "a copy of node"]).await;
    prints(&past.cluster, "doctor", &["a copy of node", "backup.prefix"]).await;
    assert!(past.cluster.node(1).log().contains("tries to write this cluster's backups"));
    let metrics = past.cluster.node(1).get("/metrics").await.unwrap();
    assert!(metrics.lines().any(|line| line.starts_with("trefoil_alarms") && !line.ends_with(" 0")));

    // The clone remembers, although it now starts while production is down.
    past.cluster.kill_all();
    clone.kill_all();
    clone.start_all().await;
    is_refused(&clone, 1, &["which is silent now"]).await;

    past.cluster.start_all().await;
    add_rows(&mut past).await;
    write(&clone, 1, -1).await;
    past.archived(past.moment().0).await;
    is_whole(&past);

    clone.kill_all();
    health_shows(&past.cluster, &[], &["archive_contested", "archive_refused"]).await;
    restores_the_model(&mut past).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clone_of_one_node_is_refused() {
    let mut past = production(&["a", "b", "c"]).await;
    let mut settings = past.bucket.settings();
    settings.replication += "start_alone = true\n";
    let mut clone = clone_of(&past.cluster, Addresses::Other, settings);

    add_rows(&mut past).await;
    clone.start_one(2).await;
    until("the clone takes a write", async || clone.door(2).write(0, -1, One).await.map_err(text)).await;
    is_refused(&clone, 2, &[]).await;
    health_shows(&past.cluster, &["archive_contested", &clone.node(2).place.peer.to_string()], &[]).await;

    is_whole(&past);
    restores_the_model(&mut past).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn jobs_that_name_the_bucket_are_refused_while_a_refused_clone_runs() {
    let past = production(&["a"]).await;
    let mut clone = clone_of(&past.cluster, Addresses::Other, past.bucket.settings());

    clone.start_all().await;
    named_jobs_are_refused(&past, &clone.node(1).place.peer.to_string()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn jobs_that_name_the_bucket_are_refused_beside_the_archive_of_a_clone_but_not_after_a_move() {
    let mut past = production(&["a"]).await;
    let mut clone = clone_of(&past.cluster, Addresses::Other, past.bucket.settings());
    clone.node_mut(1).set_variable("TREFOILD_BACKUP_PREFIX", "staging");

    // While the original is down, this is a cluster that has changed its prefix.
    past.cluster.kill_all();
    clone.start_all().await;
    expect(&clone, "backup create --wait", 0, &["complete"]).await;
    let endpoint = past.bucket.place().endpoint;
    let prune = format!("backup prune --bucket backups --s3-endpoint {endpoint} --path-style --cluster {}", past.id);
    for words in [format!("{prune} --prefix staging"), prune] {
        expect(&clone, &words, 0, &["dry run"]).await;
    }

    past.cluster.start_all().await;
    named_jobs_are_refused(&past, "--prefix staging").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clone_of_a_stopped_cluster_is_refused_until_it_has_its_own_prefix() {
    let mut past = production(&["a"]).await;
    assert!(past.cluster.terminate(1).await.success());
    let mut clone = clone_of(&past.cluster, Addresses::Other, past.bucket.settings());

    start_and_write(&mut clone).await;
    is_refused(&clone, 1, &["which is silent now"]).await;

    past.cluster.start_all().await;
    add_rows(&mut past).await;
    clone.kill_all();
    clone.node_mut(1).set_variable("TREFOILD_BACKUP_PREFIX", "staging");
    clone.start_all().await;
    expect(&clone, "backup create --wait", 0, &["complete"]).await;
    expect(&clone, "backup export app.kv --latest", 0, &["1000"]).await;

    assert_eq!(past.bucket.objects("/intent/").len(), 2);
    assert!(!past.cluster.node(1).log().contains("has a gap"));
    restores_the_model(&mut past).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn old_disks_at_other_addresses_take_the_archive_over_with_one_command() {
    let mut past = production(&["a", "b", "c"]).await;
    let (mut successor, model) =
        (clone_of(&past.cluster, Addresses::Other, past.bucket.settings()), past.model.clone());
    add_rows(&mut past).await;
    past.archived(past.moment().0).await;
    past.cluster.kill_all();

    start_and_write(&mut successor).await;
    for id in successor.ids() {
        is_refused(&successor, id, &["which is silent now"]).await;
    }
    expect(&successor, TAKE_OVER, 0, &["complete"]).await;
    expect(&successor, "backup list", 0, &["take-over"]).await;
    has_events(&successor, &[["has taken over its backup archive", "a command"]]).await;

    // The original was not gone after all.
    past.cluster.start_all().await;
    for id in past.cluster.ids() {
        is_refused(&past.cluster, id, &[&successor.node(id).place.peer.to_string()]).await;
    }
    write(&past.cluster, 2_000, 1).await;

    let _original = std::mem::replace(&mut past.cluster, successor);
    past.model = Model::from_iter(model.into_iter().chain([(0, -1), (1_000, -1)]));
    restores_the_model(&mut past).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_of_all_disks_needs_no_command_however_far_the_log_grows_meanwhile() {
    let mut past = production(&["a", "b", "c"]).await;
    let (images, model) = (clone_of(&past.cluster, Addresses::Same, past.bucket.settings()), past.model.clone());
    add_rows(&mut past).await;
    past.archived(past.moment().0).await;

    for id in past.cluster.ids() {
        past.cluster.wipe(id);
        fs::rename(images.node(id).data_directory(), past.cluster.node(id).data_directory()).unwrap();
    }
    past.model = model;
    past.cluster.start_all().await;
    for key in 100..200 {
        write(&past.cluster, key, -key).await;
        past.model.insert(key, -key);
    }

    until_within(PATIENCE * 2, "a backup covers the gap", async || match trefoil(&past.cluster, "backup list").await {
        (0, printed) if printed.contains("archive-gap") => Ok(()),
        (_, printed) => Err(printed),
    })
    .await;
    assert!(past.cluster.ids().all(|id| !past.cluster.node(id).log().contains("makes no backups")));
    restores_the_model(&mut past).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restarts_and_kills_neither_wait_nor_write_a_claim() {
    let mut past = production(&["a", "b", "c"]).await;
    let writes = Arc::<AtomicU64>::default();
    let counted = writes.clone();
    past.bucket.fail(move |request| {
        let is_claim = request.method == "PUT" && request.path.contains("/maintenance/writer/");
        counted.fetch_add(is_claim.into(), Ordering::Relaxed);
        None
    });

    past.cluster.kill_all();
    past.cluster.start_all().await;
    add_rows(&mut past).await;
    for id in past.cluster.ids() {
        assert!(past.cluster.terminate(id).await.success());
    }
    past.cluster.start_all().await;
    past.archived(past.moment().0).await;

    assert_eq!(writes.load(Ordering::Relaxed), 0);
    assert!(past.cluster.ids().all(|id| !past.cluster.node(id).log().contains("may be a copy")));
    is_whole(&past);
}
