//! Backups and restores that are stalled or unusable say so.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use trefoil::backup::layout::part;
use trefoil::model::NodeId;
use trefoil_client::SnapshotOf;
use trefoil_proto::v1::Consistency::Quorum;
use trefoil_s3::local::{HttpFault, Request};
use uuid::Uuid;

use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::restore::{Past, over, text};
use crate::restore_refusals::expect;
use crate::wait::until;

/// Waits until the health check of node 1 has all of `present` and none of `absent`.
async fn health_shows(cluster: &Cluster, present: &[&str], absent: &[&str]) {
    until(&format!("health has {present:?} and not {absent:?}"), async || {
        let page = cluster.node(1).get("/healthz").await.map_err(text)?;
        let is_so = present.iter().all(|it| page.contains(it)) && !absent.iter().any(|it| page.contains(it));
        if is_so { Ok(()) } else { Err(page) }
    })
    .await;
}

fn deny(request: &Request, method: &str, path: &str) -> Option<HttpFault> {
    (request.method == method && request.path.contains(path)).then_some(HttpFault::Answers(403, "AccessDenied"))
}

/// One node with a row in a backup, whose SSTables cannot be downloaded.
async fn with_unreadable_backup() -> Past {
    let bucket = Bucket::serve().await;
    let mut cluster = Cluster::prepare_in(&["a"], bucket.settings());
    cluster.begin().await;
    cluster.door(1).write(1, 4711, Quorum).await.unwrap();
    let past = Past::of(bucket, cluster).await;
    past.back_up().await;
    past.bucket.fail(|request| deny(request, "GET", "/obj/"));
    past
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_during_a_restore_names_what_it_lacks_and_another_follows_despite_a_restart() {
    let mut past = with_unreadable_backup().await;
    expect(&past.cluster, "restore run --table app.kv --as again --yes --no-wait", 0, &[]).await;
    let during = past.back_up().await;
    let id = Uuid::from_slice(&during.backup).unwrap();
    expect(&past.cluster, &format!("backup verify {id} --quick"), 1, &["app.again was being restored"]).await;
    assert!(during.reason.ends_with("being restored: app.again"), "{during:?}");
    expect(&past.cluster, &format!("backup show {id} --json"), 0, &[r#""tables_missing":["app.again"]"#]).await;
    health_shows(&past.cluster, &["restore_stalled", "AccessDenied", "restore cancel"], &[]).await;
    expect(&past.cluster, "status", 0, &["ALARM restore_stalled", "1 table closed until restored"]).await;

    // The first restart resumes the restore at once. The second comes before any backup can follow it.
    past.bucket.fail(|request| deny(request, "PUT", "/"));
    for _ in 0..2 {
        past.cluster.kill(1);
        past.cluster.start_one(1).await;
        over(&past.cluster.client().await, None).await;
    }
    let alarms = ["restore_unprotected", "app.again", "archive_behind"];
    health_shows(&past.cluster, &alarms, &["restore_stalled"]).await;
    past.bucket.fail(|_| None);
    health_shows(&past.cluster, &[], &["archive_behind"]).await;
    health_shows(&past.cluster, &[], &alarms).await;

    // A backup that is requested right after a restore holds its table.
    expect(&past.cluster, "restore run --table app.again --as third --yes", 0, &[]).await;
    let id = Uuid::from_slice(&past.back_up().await.backup).unwrap();
    expect(&past.cluster, &format!("backup verify {id}"), 0, &["0 problems"]).await;
    expect(&past.cluster, &format!("backup export app.third --backup {id}"), 0, &["4711"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_backup_completes_while_all_tables_are_being_restored() {
    let mut past = with_unreadable_backup().await;
    past.bucket.fail(|request| deny(request, "GET", "/obj/").or(deny(request, "GET", "/part/")));
    let client = past.cluster.client().await;
    let id = Uuid::from_slice(&client.create_backup("", "", SnapshotOf::All).await.unwrap().backup).unwrap();
    expect(&past.cluster, &format!("backup pause {id}"), 0, &[]).await;
    health_shows(&past.cluster, &["backup_stalled", "backup resume"], &[]).await;
    past.bucket.fail(move |request| deny(request, "GET", "/obj/").or(deny(request, "GET", &part(id, NodeId(1)))));
    past.cluster.door(1).apply("DROP TABLE app.kv").await.unwrap();
    expect(&past.cluster, "restore run --table app.kv --yes --no-wait", 0, &[]).await;
    past.bucket.fail(|request| deny(request, "GET", "/obj/"));
    expect(&past.cluster, &format!("backup resume {id}"), 0, &[]).await;
    health_shows(&past.cluster, &["backup_stalled", "being restored: app.kv"], &[]).await;
    let refused = client.create_backup("", "", SnapshotOf::All).await.unwrap_err();
    assert!(refused.to_string().contains("is being restored"), "{refused}");

    // A new cluster has no backup, so its scheduler would start one at once.
    past.cluster.kill(1);
    let mut settings = past.bucket.settings();
    settings.backup = settings.backup.replace("every_h = 0", "every_h = 24");
    let mut fresh = Cluster::prepare_in(&["a"], settings);
    fresh.start_all().await;
    expect(&fresh, &format!("restore run --all --cluster {} --yes --no-wait", past.id), 0, &[]).await;
    let checks = Arc::new(AtomicU32::new(0));
    let counted = checks.clone();
    past.bucket.fail(move |request| {
        counted.fetch_add(u32::from(request.query.contains("intent")), Relaxed);
        deny(request, "GET", "/obj/")
    });
    until("the scheduler has checked twice", async || (checks.load(Relaxed) >= 2).then_some(()).ok_or("not yet")).await;
    assert_eq!(fresh.client().await.backup_status(None).await.unwrap(), []);
}
