//! Undos that depend on what has happened since their event.

use trefoil_proto::v1::Consistency::{All, Quorum};

use super::rows::{create, execute, insert, keys, removals, remove, settings, succeeds};
use crate::bucket::Bucket;
use crate::cluster::{Cluster, ZONES};
use crate::restore_refusals::expect;
use crate::topology::{operate, operate_json, prints, refused};

/// Three nodes, and a backup of five rows of `shop.t`.
async fn backed_up(bucket: &Bucket) -> Cluster {
    let cluster = Cluster::start_with(1, settings(bucket)).await;
    create(&cluster, "shop.t", "{'local': 3}").await;
    insert(&cluster, (1, All), "shop.t", 0..5).await;
    operate(&cluster, "backup create --wait").await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_undo_does_not_let_deleted_rows_return() {
    let bucket = Bucket::serve().await;
    let mut cluster = backed_up(&bucket).await;
    let first = remove(&cluster, "TRUNCATE shop.t").await;
    execute(&cluster, (1, All), "DELETE FROM shop.t WHERE k = 1").await;
    let second = remove(&cluster, "TRUNCATE shop.t").await;

    // The dead node keeps the undo running.
    succeeds(&cluster, &format!("undo {second} --plan")).await;
    cluster.kill(3);
    cluster.settled().await;
    let began = operate_json(&cluster, &format!("undo {second} --yes --no-wait")).await.remove(0);
    operate(&cluster, &format!("restore cancel {}", began["restore"].as_str().unwrap())).await;
    cluster.start_one(3).await;
    prints(&cluster, "restore status", &["no restore"]).await;

    expect(&cluster, &format!("undo {first} --yes"), 1, &[&format!("run `trefoil undo {second}` first")]).await;
    operate(&cluster, &format!("undo {second} --yes")).await;
    prints(&cluster, "restore status", &["no restore"]).await;
    operate(&cluster, &format!("undo {first} --yes")).await;
    assert_eq!(keys(&cluster, "shop.t --consistency all").await, [0, 2, 3, 4]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_undo_and_its_guards_need_no_event_log() {
    let bucket = Bucket::serve().await;
    let mut cluster = backed_up(&bucket).await;
    let event = remove(&cluster, "TRUNCATE shop.t").await;
    let empty_at = insert(&cluster, (1, All), "shop.t", 9..10).await;
    insert(&cluster, (1, All), "shop.t", 0..1).await;
    succeeds(&cluster, &format!(r#"rewind partitions shop.t {{"k":0}} --at {empty_at} --yes"#)).await;

    for id in cluster.ids() {
        cluster.terminate(id).await;
        std::fs::remove_file(cluster.node(id).data_directory().join("events")).unwrap();
    }
    cluster.start_all().await;

    assert_eq!(removals(&cluster).await, std::slice::from_ref(&event));
    // The archive may not have reached the TRUNCATE before the nodes stopped.
    let old_row = succeeds(&cluster, &format!(r#"backup get shop.t {{"k":0}} --before-event {event}"#)).await;
    assert!(old_row.contains(r#""v":0"#), "{old_row}");
    refused(&cluster, &format!("undo {event} --yes"), "--skip-rewound").await;
    operate(&cluster, &format!("undo {event} --yes --skip-rewound")).await;
    assert_eq!(keys(&cluster, "shop.t --consistency all").await, [1, 2, 3, 4, 9]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_undo_finds_the_claims_from_before_and_after_the_ring_has_grown() {
    let bucket = Bucket::serve().await;
    let mut cluster = backed_up(&bucket).await;
    let event = remove(&cluster, "TRUNCATE shop.t").await;
    let claim = |key: i64| format!("INSERT INTO shop.t (k) VALUES ({key}) IF NOT EXISTS");
    execute(&cluster, (1, Quorum), &claim(0)).await;

    for zone in ZONES {
        cluster.join(zone).await;
    }
    operate(&cluster, "ring apply --yes --wait").await;
    for key in 1..4 {
        execute(&cluster, (4, Quorum), &claim(key)).await;
    }
    execute(&cluster, (4, Quorum), "INSERT INTO shop.t (k) VALUES (4)").await;

    // Only the row without a condition gets its old value.
    operate(&cluster, &format!("undo {event} --yes")).await;
    let rows = operate_json(&cluster, "scan shop.t --consistency all").await;
    let merged: Vec<i64> = rows.iter().filter_map(|row| row["v"].as_i64()).collect();
    assert_eq!((rows.len(), merged), (5, vec![4]));
}
