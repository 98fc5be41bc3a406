//! A missing or damaged index hides no backup.

use std::fs;
use std::path::PathBuf;

use trefoil_backup::objects::{Index, layout};
use trefoil_proto::v1::Consistency::Quorum;
use uuid::Uuid;

use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::process::Settings;
use crate::restore::{Model, Past, empty, rows, text};
use crate::restore_refusals::expect;
use crate::topology::has_events;
use crate::wait::until;

/// One node with a row, and the ID of its backup.
async fn backed_up() -> (Past, Uuid) {
    let bucket = Bucket::serve().await;
    let mut cluster = Cluster::prepare_in(&["a"], bucket.settings());
    cluster.begin().await;
    cluster.door(1).write(1, 4711, Quorum).await.unwrap();

    let past = Past::of(bucket, cluster).await;
    let backup = Uuid::from_slice(&past.back_up().await.backup).unwrap();
    (past, backup)
}

fn index_file(past: &Past) -> PathBuf {
    past.bucket.root().join(past.bucket.place().bucket).join(past.id.to_string()).join(layout::INDEX)
}

/// Makes an intact index `missing` or `damaged`.
fn spoil(past: &Past, fault: &str) {
    let path = index_file(past);
    if fault == "missing" {
        return fs::remove_file(path).unwrap();
    }
    let mut bytes = fs::read(&path).unwrap();
    bytes[40] ^= 1;
    fs::write(path, bytes).unwrap();
}

/// The backups in the object itself.
fn stored(past: &Past) -> Result<Vec<Uuid>, String> {
    let index = Index::decode(&fs::read(index_file(past)).map_err(text)?.into()).map_err(text)?;
    Ok(index.entries.iter().map(|entry| entry.backup).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_list_the_manifests_and_warn_and_a_prune_repairs_the_index() {
    let (mut past, backup) = backed_up().await;
    past.cluster.kill_all();
    let fresh = empty(&past, &["a"], Settings::default()).await;
    let endpoint = past.bucket.place().endpoint;
    let bucket = format!("--bucket backups --s3-endpoint {endpoint} --path-style");
    let source = format!("{bucket} --cluster {}", past.id);

    for fault in ["missing", "damaged"] {
        spoil(&past, fault);
        let warning = format!("the backup index was {fault}");
        let run = async |words: String, text: &str| expect(&fresh, &words, 0, &[&warning, text]).await;

        run(format!("backup list {source}"), &backup.to_string()).await;
        run(format!("backup list {bucket}"), &past.id.to_string()).await;
        run(format!("backup export app.kv --latest {source}"), "4711").await;

        let target = format!("--to backups --to-prefix {fault} --to-endpoint {endpoint} --to-path-style");
        run(format!("backup mirror {source} {target}"), "copied").await;
        expect(&fresh, &format!("backup export app.kv --latest {source} --prefix {fault}"), 0, &["4711"]).await;

        for when in ["--latest", "--salvage"] {
            run(format!("restore run --all --yes {source} {when}"), "complete").await;
            assert_eq!(rows(&fresh).await, Model::from([(1, 4711)]));
            fresh.door(1).apply("DROP KEYSPACE app").await.unwrap();
        }

        assert!(stored(&past).is_err(), "a reader has written the index");
        run(format!("backup prune --run --keep-days 0 --keep-count 1 --accept-shorter-retention {source}"), "").await;
        assert_eq!(stored(&past), Ok(vec![backup]));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_cluster_repairs_the_index_and_its_backups_complete() {
    let (past, first) = backed_up().await;
    let mut backups = vec![first];

    for fault in ["damaged", "missing"] {
        spoil(&past, fault);
        backups.push(Uuid::from_slice(&past.back_up().await.backup).unwrap());
        assert_eq!(stored(&past).unwrap(), backups);
        has_events(&past.cluster, &[["the backup index was repaired", fault]]).await;

        spoil(&past, fault);
        assert_eq!(until("the index is repaired without a backup", async || stored(&past)).await, backups);
    }
    assert!(!past.cluster.node(1).get("/healthz").await.unwrap().contains("backups_lost"));
}
