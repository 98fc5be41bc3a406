//! Restores, undos and rewinds while a region, or one of two replicas, is down.

use std::time::Duration;

use trefoil_proto::v1::Consistency::{All, LocalQuorum, One, Quorum};

use super::rows::{create, execute, insert, keys, remove, settings, succeeds};
use crate::bucket::Bucket;
use crate::cluster::{Cluster, ZONES};
use crate::door::statement;
use crate::process::Place;
use crate::regions::Regions;
use crate::restore_refusals::expect;
use crate::topology::{operate, operate_json, prints, refused};

/// Waits until all nodes have loaded everything, and compares each table's keys on all replicas.
async fn all_replicas_have(cluster: &Cluster, tables: &[(&str, Vec<i64>)]) {
    prints(cluster, "restore status", &["no restore"]).await;
    for (table, expected) in tables {
        assert_eq!(keys(cluster, &format!("{table} --consistency all")).await, *expected, "{table}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restores_undos_and_rewinds_finish_while_one_of_three_regions_is_down() {
    const AP: [u32; 3] = [7, 8, 9];
    let bucket = Bucket::serve().await;
    let places = ["us", "eu", "ap"].iter().flat_map(|region| ZONES.map(|zone| Place::in_region(region, zone)));
    let mut regions = Regions::prepare(places.collect(), Duration::ZERO, settings(&bucket));
    let cluster = &mut regions.cluster;
    cluster.start_all().await;
    for table in ["shop.t", "shop.emptied"] {
        create(cluster, table, "{'us': 3, 'eu': 3, 'ap': 3}").await;
        insert(cluster, (1, All), table, 0..5).await;
    }
    operate(cluster, "backup create --wait").await;
    let early = insert(cluster, (1, All), "shop.t", 5..10).await;
    let event = remove(cluster, "TRUNCATE shop.emptied").await;
    succeeds(cluster, &format!("undo {event} --plan")).await;

    AP.into_iter().for_each(|id| cluster.kill(id));
    cluster.settled().await;
    let via = (1, LocalQuorum);
    insert(cluster, via, "shop.emptied", 4..6).await;
    let late = insert(cluster, via, "shop.t", 10..15).await;
    insert(cluster, via, "shop.t", 15..20).await;
    let live = |table: &str| format!("{table} --local-region us");

    // New tables need no consent, unless their time is one that the dead region has not archived.
    operate(cluster, &format!("restore run --table shop.t --as early --at {early} --yes")).await;
    assert_eq!(keys(cluster, &live("shop.early")).await, Vec::from_iter(0..10));
    let restore = format!("restore run --table shop.t --as late --at {late} --yes");
    refused(cluster, &restore, "pass --from-regions eu,us").await;
    operate(cluster, &format!("{restore} --from-regions eu,us")).await;

    operate(cluster, &format!("undo {event} --yes --from-regions eu,us")).await;
    assert_eq!(keys(cluster, &live("shop.emptied")).await, Vec::from_iter(0..6));

    execute(cluster, via, "DELETE FROM shop.t WHERE k = 3").await;
    let revert = format!("revert shop.t --since {late} --until now --only deletions --yes");
    refused(cluster, &revert, "--from-regions eu,us").await;
    expect(cluster, &format!("{revert} --from-regions eu,us"), 0, &["1 row added"]).await;

    let partition = format!(r#"rewind partitions shop.t {{"k":19}} --at {late} --quorum --from-regions eu,us --yes"#);
    succeeds(cluster, &partition).await;
    assert_eq!(keys(cluster, &live("shop.t")).await, Vec::from_iter(0..19));

    let rewind = format!("rewind table shop.t --at {early}");
    expect(cluster, &format!("{rewind} --no-undo --plan"), 0, &["only cut off", "pass --from-regions eu,us"]).await;
    let done = operate_json(cluster, &format!("{rewind} --from-regions eu,us --yes")).await.remove(0);
    assert_eq!(keys(cluster, &live("shop.t")).await, Vec::from_iter(0..10));
    operate(cluster, &format!("rewind undo {} --from-regions eu,us --yes", done["rewind"].as_str().unwrap())).await;
    execute(cluster, via, "DELETE FROM shop.t WHERE k = 0").await;

    AP.into_iter().for_each(|id| cluster.node_mut(id).start());
    cluster.settled().await;
    let tables = [("shop.t", 1..19), ("shop.early", 0..10), ("shop.late", 0..15), ("shop.emptied", 0..6)];
    all_replicas_have(cluster, &tables.map(|(table, keys)| (table, keys.collect()))).await;
}

async fn key_without_quorum(cluster: &Cluster) -> i64 {
    for key in 100..200 {
        let read = statement(&format!("SELECT * FROM shop.t WHERE k = {key}"), Quorum);
        if cluster.door(1).execute(read).await.is_err() {
            return key;
        }
    }
    panic!("the dead node is no replica");
}

#[tokio::test(flavor = "multi_thread")]
async fn with_one_of_two_replicas_dead_removals_are_undone_and_tables_rewound() {
    let bucket = Bucket::serve().await;
    let mut cluster = Cluster::prepare(1, settings(&bucket));
    cluster.start_all().await;
    for table in ["shop.t", "shop.dropped"] {
        create(&cluster, table, "{'local': 2}").await;
        insert(&cluster, (1, Quorum), table, 0..5).await;
    }
    operate(&cluster, "backup create --wait").await;
    insert(&cluster, (1, Quorum), "shop.t", 5..10).await;

    cluster.kill(3);
    cluster.settled().await;
    let lone = key_without_quorum(&cluster).await;
    let truncated = remove(&cluster, "TRUNCATE shop.t").await;
    let dropped = remove(&cluster, "DROP TABLE shop.dropped").await;
    execute(&cluster, (1, One), "INSERT INTO shop.t (k) VALUES (1)").await;
    execute(&cluster, (1, One), "DELETE FROM shop.t WHERE k = 0").await;

    operate(&cluster, &format!("undo {truncated} --yes")).await;
    assert_eq!(keys(&cluster, "shop.t --consistency one").await, Vec::from_iter(1..10));
    operate(&cluster, &format!("undo {dropped} --yes")).await;

    let at = insert(&cluster, (1, One), "shop.dropped", 5..6).await;
    insert(&cluster, (1, One), "shop.dropped", 6..7).await;
    insert(&cluster, (1, One), "shop.dropped", lone..lone + 1).await;
    succeeds(&cluster, &format!(r#"rewind partitions shop.dropped {{"k":{lone}}} --at {at} --quorum --no-undo --yes"#))
        .await;
    assert_eq!(keys(&cluster, "shop.dropped --consistency one").await, Vec::from_iter(0..7));
    operate(&cluster, &format!("rewind table shop.dropped --at {at} --yes")).await;

    cluster.start_one(3).await;
    all_replicas_have(&cluster, &[("shop.t", (1..10).collect()), ("shop.dropped", (0..6).collect())]).await;
}
