//! The life of a stream from ALTER to DROP, in a cluster with TLS, roles, CQL and backups.

use std::ops::Range;

use serde_json::json;
use tonic::Code;
use trefoil_client::changes::ResetReason;
use trefoil_client::{Client, Tls};

use super::consumer::{Consumer, amounts, expect_copies, refusal, resets};
use super::{INSERT, VNODES, fill, run};
use crate::accidents::ledger::{Site, TABLE, now_us};
use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::topology::{operate, operate_json};
use crate::wait::until;

const PASSWORD: &str = "the password of the search index";

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_follows_a_secured_table_from_alter_to_drop() {
    let bucket = Bucket::serve().await;
    let site = Site::start(&bucket).await;
    let cluster = &site.cluster;
    let admin = cluster.client().await;
    fill(&admin, 0..60).await;
    run(&admin, "DELETE FROM shop.ledger WHERE account = 0").await;

    let message = refusal(admin.changes(TABLE), Code::FailedPrecondition).await;
    assert!(message.contains("changes_kept_s"), "{message}");
    run(&admin, "ALTER TABLE shop.ledger WITH changes_kept_s = 3600").await;

    admin.create_role("search", Some(PASSWORD), false).await.unwrap();
    let tls = Tls::from_pem(std::fs::read(cluster.certs().join("admin/ca.crt")).unwrap()).server_name("nodes.test");
    let builder = Client::builder(cluster.endpoints()).tls(tls).password("search", PASSWORD).coordinator(2);
    let search = until("the role connects", async || builder.clone().connect().await).await;
    let message = refusal(search.changes(TABLE), Code::PermissionDenied).await;
    assert!(message.contains("lacks the read right"), "{message}");
    operate(cluster, "role grant search read --on shop.ledger").await;

    let mut consumers = Consumer::of_both_views(search.changes(TABLE));
    expect_copies(&admin, &mut consumers, 57).await;
    for consumer in &consumers {
        assert_eq!(resets(&consumer.events), all_vnodes(ResetReason::Start));
        assert!(consumer.events.iter().all(|event| event.snapshot || event.change.row().is_none()));
    }

    let earlier_us = now_us();
    let before = consumers[1].events.len();
    tokio::join!(write_over_cql(&site, 100..160), operate(cluster, "flush"));
    for rows in ["account = 1", "account = 2 AND entry = 1", "account = 3 AND entry > 0"] {
        run(&admin, &format!("DELETE FROM shop.ledger WHERE {rows}")).await;
    }
    // The rows are newer than this deletion.
    run(&admin, &format!("DELETE FROM shop.ledger USING TIMESTAMP {earlier_us} WHERE account = 4")).await;
    tokio::join!(expect_copies(&admin, &mut consumers, 54), operate(cluster, "backup create --wait"));
    check_monitoring(cluster).await;

    run(&admin, "TRUNCATE shop.ledger").await;
    fill(&admin, 200..205).await;
    expect_copies(&admin, &mut consumers, 5).await;
    let followed = &consumers[1].events[before..];
    assert_eq!(resets(followed), all_vnodes(ResetReason::Replaced));
    let mut written = amounts(followed);
    written.retain(|amount| *amount < 200);
    assert_eq!(written, Vec::from_iter(100..160_i64), "each mutation arrives once");

    let mut last = Consumer::new(admin.changes(TABLE).cursor(consumers[0].cursor().await));
    operate(cluster, "role revoke search read --on shop.ledger").await;
    fill(&admin, 300..301).await;
    for consumer in &mut consumers {
        consumer.ends_with(Code::PermissionDenied).await;
        assert!(!amounts(&consumer.events).contains(&300), "a write after the revocation was delivered");
    }

    last.read_until("the last write arrives", |batch| amounts(&batch.events).contains(&300)).await;
    run(&admin, "DROP TABLE shop.ledger").await;
    last.ends_with(Code::NotFound).await;
}

fn all_vnodes(reason: ResetReason) -> Vec<(u32, ResetReason)> {
    (0..VNODES).map(|vnode| (vnode, reason)).collect()
}

/// Like `fill`, through each node in turn and without retries.
async fn write_over_cql(site: &Site, amounts: Range<i64>) {
    for node in site.cluster.ids() {
        let mut connection = site.log_in(node).await.unwrap();
        let insert = connection.prepare(INSERT).await.unwrap();
        for amount in amounts.clone().filter(|amount| amount % 3 + 1 == i64::from(node)) {
            connection.execute(&insert, &[amount % 20, amount % 3, amount], now_us()).await.unwrap();
        }
    }
}

/// Both consumers are at node 2.
async fn check_monitoring(cluster: &Cluster) {
    operate(cluster, "flush").await;
    let stream = until("the status has the disk use and both consumers", async || {
        let stream = operate_json(cluster, "status").await[0]["change_streams"][0].clone();
        let is_whole =
            stream["disk_bytes"].as_u64() > Some(0) && stream["consumers"].as_array().map(Vec::len) == Some(2);
        if is_whole { Ok(stream) } else { Err(stream) }
    })
    .await;
    assert_eq!(json!([stream["table"], stream["kept_s"], stream["pending"]]), json!([TABLE, 3600, false]));
    for name in ["rows", "mutations"] {
        let consumer = stream["consumers"].as_array().unwrap().iter().find(|it| it["name"] == name).unwrap();
        assert_eq!(json!([consumer["node"], consumer["snapshots_left"]]), json!([2, 0]));
        assert!((0.0..60.0).contains(&consumer["lag_s"].as_f64().unwrap()), "{consumer}");
    }

    let metrics = cluster.node(2).get("/metrics").await.unwrap();
    let gauge = |name: &str, label: &str| -> f64 {
        let start = format!("trefoil_changes_{name}{{");
        let line = metrics.lines().find(|line| line.starts_with(&start) && line.contains(label));
        line.unwrap_or_else(|| panic!("no {name} in {metrics}")).rsplit_once(' ').unwrap().1.parse().unwrap()
    };
    assert_eq!(["kept_seconds", "pending", "consumers"].map(|name| gauge(name, "ledger")), [3600.0, 0.0, 2.0]);
    assert!(gauge("disk_bytes", "ledger") > 0.0);
    assert!((0.0..60.0).contains(&gauge("lag_seconds", "consumer=\"rows\"")));
}
