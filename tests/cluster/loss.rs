//! A node that has less than it told: its data directory was set back. It notices, and is rebuilt from the others.

use std::path::Path;

use trefoil_proto::v1::Consistency::{All, One, Quorum};

use crate::cluster::{Cluster, SCHEMA};
use crate::nightly_audit;
use crate::process::Settings;
use crate::replication::{all_gone, delete_request, fast, metric, start, until_gone};
use crate::restore_refusals::trefoil;
use crate::verify::verify;
use crate::wait::until;

pub fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        match entry.file_type().unwrap().is_dir() {
            true => copy(&entry.path(), &to.join(entry.file_name())),
            false => drop(std::fs::copy(entry.path(), to.join(entry.file_name())).unwrap()),
        }
    }
}

/// An older image of a data directory is put back: rows whose deletion the others have purged by now are in it, and nobody
/// tells of them any more. Without the greeting they would be answered, and spread.
#[tokio::test(flavor = "multi_thread")]
async fn a_directory_that_was_set_back_brings_nothing_deleted_back() {
    let mut cluster = start().await;
    let door = cluster.door(1);
    for key in 0..20 {
        door.write(key, key, All).await.unwrap();
    }
    cluster.door(2).flush(2).await;
    cluster.kill(2);
    let directory = cluster.node(2).data_directory();
    let image = tempfile::tempdir().unwrap();
    copy(&directory, image.path());
    cluster.start_one(2).await;
    for key in 0..20 {
        door.mutate(delete_request(key)).await.unwrap();
    }
    all_gone(&door).await;
    for key in 20..30 {
        door.write(key, key, All).await.unwrap();
    }
    let left: Vec<(i64, i64)> = (20..30).map(|key| (key, key)).collect();
    cluster.kill(2);
    std::fs::remove_dir_all(&directory).unwrap();
    copy(image.path(), &directory);
    cluster.start_one(2).await;
    until("node 2 answers what the others do", async || match cluster.door(2).scan(All).await {
        Ok(rows) => {
            assert_eq!(rows, left, "a deleted row is back, or one is lost");
            Ok(())
        }
        Err(error) => Err(error.message),
    })
    .await;
    for node in cluster.ids() {
        for level in [One, Quorum] {
            assert_eq!(cluster.door(node).scan(level).await.unwrap(), left, "node {node} at {level:?}");
        }
    }
    assert!(metric(&cluster, 2, "replication_vnodes_rebuilt_total").await > 0.0);
    assert!(cluster.node(2).log().contains("lacks writes that this node reported earlier"));
    let (last, differing, _) = verify(&cluster, 1).await;
    assert_eq!((last.partitions, last.differing_partitions, differing.len()), (10, 0, 0));
    // It goes on from there: what all have is known again, and purged.
    cluster.door(2).mutate(delete_request(20)).await.unwrap();
    until_gone(&cluster, 9).await;
}

/// The metadata in an image do not know what was made after it was taken. Nothing of that was withdrawn, and reads
/// counted a replica that had nothing.
#[tokio::test(flavor = "multi_thread")]
async fn a_directory_from_before_a_keyspace_was_made_answers_nothing_of_it() {
    let mut cluster = Cluster::prepare(1, fast());
    cluster.start_all().await;
    cluster.kill(2);
    let directory = cluster.node(2).data_directory();
    let image = tempfile::tempdir().unwrap();
    copy(&directory, image.path());
    cluster.start_one(2).await;
    let door = cluster.door(1);
    for statement in SCHEMA {
        door.apply(statement).await.unwrap();
    }
    let rows: Vec<(i64, i64)> = (0..20).map(|key| (key, key)).collect();
    for (key, value) in &rows {
        door.write(*key, *value, All).await.unwrap();
    }
    cluster.kill(2);
    std::fs::remove_dir_all(&directory).unwrap();
    copy(image.path(), &directory);
    cluster.start_one(2).await;
    until("node 2 answers", async || match cluster.door(2).scan(One).await {
        Ok(found) => {
            assert_eq!(found, rows, "it answered from its own data");
            Ok(())
        }
        Err(error) => Err(error.message),
    })
    .await;
    until("node 2 is rebuilt", async || match metric(&cluster, 2, "replication_vnodes_rebuilt_total").await {
        rebuilt if rebuilt > 0.0 => Ok(()),
        rebuilt => Err(format!("{rebuilt} vnodes are")),
    })
    .await;
}

/// The number of vnodes in each record of a comparison after a loss, from the log of one node.
fn recorded_by(cluster: &Cluster, node: u32) -> Vec<u32> {
    let log = cluster.node(node).log();
    let records = log.lines().filter(|line| line.contains("are identical again"));
    records.map(|line| line.rsplit_once("vnodes=").unwrap().1.trim().parse().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_audit_after_a_loss_keeps_its_progress_through_a_restart() {
    let settings =
        Settings { replication: "report_ms = 100\nclosed_behind_s = 15\n".to_owned(), ..Settings::default() };
    let mut cluster = nightly_audit::loaded(settings, 24).await;
    let spare = cluster.join("c").await;
    cluster.kill(3);
    let replace = format!("node replace 3 --with {spare} --yes");
    until(&replace, async || match trefoil(&cluster, &replace).await {
        (0, _) => Ok(()),
        (_, printed) => Err(printed),
    })
    .await;

    let first = until("node 1 has recorded progress", async || recorded_by(&cluster, 1).pop().ok_or("nothing")).await;
    assert!(first < 64, "all vnodes were one batch");
    cluster.kill(1);
    cluster.start_one(1).await;

    // Node 1 must pause after its start, so node 2 takes over.
    until("every vnode is proven", async || {
        let proven: u32 = [1, 2].into_iter().flat_map(|node| recorded_by(&cluster, node)).sum();
        if proven >= 64 { Ok(()) } else { Err(proven) }
    })
    .await;
    assert!(!recorded_by(&cluster, 2).is_empty());
}
