//! The only old replica fails while its vnodes are switching. A bucket that takes no manifests keeps them there.

use trefoil_proto::v1::Consistency::{All, One};

use super::backups::{refuse_manifests, settings};
use super::replication::alter;
use super::{connect, operate, prints, refused, status_where};
use crate::bucket::Bucket;
use crate::cluster::{Cluster, SCHEMA};
use crate::upgrade::apply_when_possible;
use crate::voters::{image, put_back};
use crate::wait::until;

const ROWS: i64 = 100;

/// Three nodes, and a backup of `app.kv`, which has one replica.
async fn with_one_replica(bucket: &Bucket) -> Cluster {
    let mut cluster = Cluster::prepare(1, settings(bucket));
    cluster.start_all().await;
    apply_when_possible(&cluster, 1, "CREATE KEYSPACE IF NOT EXISTS app WITH replication = {'local': 1}").await;
    cluster.door(1).apply(SCHEMA[1]).await.unwrap();

    for key in 0..ROWS {
        until("a write", async || cluster.door(1).write(key, key, One).await.map_err(|error| error.message)).await;
    }
    operate(&cluster, "backup create --wait").await;
    refuse_manifests(bucket);
    cluster
}

async fn kill_while_switching(cluster: &mut Cluster, node: u32) {
    status_where(&connect(cluster).await, "all vnodes are switching", |status| {
        status.running.as_ref().is_some_and(|plan| plan.vnodes_switching == 16)
    })
    .await;
    cluster.kill(node);
    cluster.settled().await;
}

async fn has_all_rows(cluster: &Cluster, via: u32) {
    let mut rows = until("a scan", async || cluster.door(via).scan(All).await.map_err(|error| error.message)).await;
    rows.sort_unstable();
    assert_eq!(rows, Vec::from_iter((0..ROWS).map(|key| (key, key))));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_keyspace_that_gains_replicas_survives_the_death_of_its_only_old_one() {
    let bucket = Bucket::serve().await;
    let mut cluster = with_one_replica(&bucket).await;
    cluster.join("c").await;
    alter(&cluster, "app", 3).await;
    kill_while_switching(&mut cluster, 3).await;

    let danger = "have the last copies of keyspace app, which this would discard";
    refused(&cluster, "ring abort --yes", danger).await;
    refused(&cluster, "restore plan --table app.kv --as copy --latest", danger).await;

    let printed = operate(&cluster, "node replace 3 --yes").await;
    assert!(printed.contains("writes that reached only node 3 are lost"), "{printed}");
    assert!(!printed.contains("no live replica"), "{printed}");

    bucket.fail(|_| None);
    operate(&cluster, "ring apply --no-backup --yes --wait").await;
    has_all_rows(&cluster, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_dies_while_it_hands_over_is_removed_with_consent() {
    let bucket = Bucket::serve().await;
    let mut cluster = with_one_replica(&bucket).await;
    apply_when_possible(&cluster, 1, "CREATE KEYSPACE IF NOT EXISTS everywhere").await;
    cluster.join("c").await;
    operate(&cluster, "node replace 3 --yes").await;
    kill_while_switching(&mut cluster, 3).await;

    refused(&cluster, "node remove 3 --dry-run", "--accept-loss").await;
    let printed = operate(&cluster, "node remove 3 --accept-loss --yes").await;
    assert!(printed.contains("in any keyspace") && !printed.contains("discarded"), "{printed}");
    has_all_rows(&cluster, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_keyspace_that_gains_replicas_survives_an_old_directory_on_its_only_old_one() {
    let bucket = Bucket::serve().await;
    let mut cluster = with_one_replica(&bucket).await;
    cluster.kill(3);
    let old = image(&cluster, 3);
    cluster.start_one(3).await;
    alter(&cluster, "app", 3).await;
    kill_while_switching(&mut cluster, 3).await;

    put_back(&cluster, 3, &old);
    cluster.start_one(3).await;
    assert!(cluster.node(3).log().contains("is an older copy"), "node 3 has not noticed the rollback");
    prints(&cluster, "rebuild", &["node 3: no vnodes await a rebuild"]).await;
    has_all_rows(&cluster, 1).await;
}
