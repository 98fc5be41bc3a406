//! The long operations of a large cluster, on few real nodes.

use rand::Rng;
use serde_json::Value as Json;
use trefoil_client::{Client, SnapshotOf};
use trefoil_proto::v1::Consistency::{All, Quorum};
use trefoil_s3::local::HttpFault;
use uuid::Uuid;

use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::process::Settings;
use crate::replication::metric;
use crate::restore::{Past, text};
use crate::restore_refusals::{expect, trefoil};
use crate::topology::{self, operate_json};
use crate::wait::until;

/// Writes so many MiB that do not compress.
async fn write_blobs(client: &Client, mib: i64) {
    for key in 0..4 * mib {
        let mut blob = vec![0_u8; 256 << 10];
        rand::rng().fill_bytes(&mut blob);
        client.insert("app.blobs").key("k", key).value("v", blob).consistency(All).send().await.unwrap();
    }
}

async fn downloaded_bytes(cluster: &Cluster) -> f64 {
    let mut sum = 0.0;
    for id in cluster.ids() {
        sum += metric(cluster, id, r#"backup_request_bytes_total{call="GET"}"#).await;
    }
    sum
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_does_not_download_what_the_nodes_log_meanwhile() {
    let mut past = Past::begin().await;
    past.cluster.door(1).apply("CREATE TABLE app.blobs (k bigint PRIMARY KEY, v blob)").await.unwrap();
    for mib in [2, 20] {
        let (client, before) = (past.cluster.client().await, downloaded_bytes(&past.cluster).await);
        let parts = past.bucket.objects("/part/").len();
        past.bucket.fail(|request| {
            let is_third = request.path.contains("/part/") && request.path.ends_with("00000003");
            is_third.then_some(HttpFault::Answers(503, "ServiceUnavailable"))
        });
        let id = Uuid::from_slice(&client.create_backup("", "", SnapshotOf::All).await.unwrap().backup).unwrap();
        until("two parts are stored", async || {
            let stored = past.bucket.objects("/part/").len() - parts;
            if stored >= 2 { Ok(()) } else { Err(stored) }
        })
        .await;

        write_blobs(&client, mib).await;
        past.bucket.fail(|_| None);
        until("the backup is complete", async || {
            let (_, status) = trefoil(&past.cluster, &format!("backup status {id}")).await;
            if status.contains(" complete ") { Ok(()) } else { Err(status) }
        })
        .await;

        let downloaded = downloaded_bytes(&past.cluster).await - before;
        assert!(downloaded < f64::from(2 << 20), "{downloaded} bytes for 3 times {mib} MiB of log");
        expect(&past.cluster, &format!("backup verify {id}"), 0, &["0 problems"]).await;
    }

    assert!(past.cluster.terminate(2).await.success());
    assert_eq!(past.bucket.objects("/summary/00000002/").len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn checkpoints_continue_while_a_node_is_down() {
    let bucket = Bucket::serve().await;
    let backup = bucket.settings().backup.replace("every_h = 0", "every_h = 24");
    let mut cluster = Cluster::prepare(1, Settings { backup, ..bucket.settings() });
    cluster.ids().for_each(|id| cluster.node_mut(id).set_variable("TREFOIL_CHECKPOINT_EVERY_S", "3"));
    cluster.begin().await;
    let mut past = Past::of(bucket, cluster).await;
    past.live(20).await;
    past.back_up().await;

    past.cluster.kill(3);
    let door = past.cluster.door(1);
    let checkpoint = until("a checkpoint lacks the node", async || {
        door.write(1_000, 1, Quorum).await.map_err(text)?;
        let (_, listed) = trefoil(&past.cluster, "backup list --checkpoints --json").await;
        let mut lines = listed.lines().filter_map(|line| serde_json::from_str::<Json>(line).ok());
        lines.find(|line| line["tag"] == "checkpoint" && line["absent"] == 1).ok_or_else(|| listed.clone())
    })
    .await;

    let id = checkpoint["id"].as_str().unwrap();
    expect(&past.cluster, &format!("backup verify {id}"), 0, &["0 problems"]).await;
    past.cluster.start_one(3).await;
    past.cluster.whole().await;
    expect(&past.cluster, "restore run --table app.kv --as again --latest --yes", 0, &[]).await;
    let rows = past.cluster.client().await.select("app.again").all().await.unwrap();
    assert_eq!(rows.len(), past.model.len() + 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_incremental_audit_says_what_it_proves_and_a_shrink_chooses_partners() {
    let cluster = &Cluster::start_with(2, topology::settings()).await;
    cluster.door(1).write(1, 1, All).await.unwrap();
    expect(cluster, "repair start --wait", 0, &["all replicas are equal"]).await;
    expect(cluster, "repair start --incremental --wait", 0, &["in the rows written since the last proof"]).await;
    expect(cluster, "repair start --incremental --mode reconcile", 1, &["only an audit can be incremental"]).await;
    expect(cluster, "repair list", 0, &["incremental audit"]).await;
    until("the status has both proofs", async || {
        let table = operate_json(cluster, "status").await[0]["tables"][0].clone();
        let [full, changes] = ["verified_at_us", "changes_verified_at_us"].map(|key| table[key].as_i64());
        if full.is_some() && full < changes { Ok(()) } else { Err(table) }
    })
    .await;

    expect(cluster, "node decommission --count 2 --yes", 1, &["it would have no node left"]).await;
    expect(cluster, "node decommission --count 1 --yes --wait", 0, &[]).await;
    let ring = cluster.door(1).ring().await.unwrap();
    assert!(ring.zones.iter().all(|zone| zone.owners.iter().all(|owner| *owner == zone.owners[0])), "{ring:?}");
}
