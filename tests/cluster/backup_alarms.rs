//! Backups and restores that are stalled or unusable say so.

use trefoil_backup::objects::formats::maintenance::{seal, unseal};
use trefoil_backup::objects::layout::part;
use trefoil_client::SnapshotOf;
use trefoil_model::NodeId;
use trefoil_proto::v1::Consistency::Quorum;
use trefoil_s3::local::{HttpFault, Request};
use uuid::Uuid;

use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::restore::{Past, over, text};
use crate::restore_refusals::{expect, newest_backup, trefoil};
use crate::topology::{has_events, prints};
use crate::wait::until;

/// Waits until the health check of node 1 has all of `present` and none of `absent`.
pub(crate) async fn health_shows(cluster: &Cluster, present: &[&str], absent: &[&str]) {
    until(&format!("health has {present:?} and not {absent:?}"), async || {
        let page = cluster.node(1).get("/healthz").await.map_err(text)?;
        let is_so = present.iter().all(|it| page.contains(it)) && !absent.iter().any(|it| page.contains(it));
        if is_so { Ok(()) } else { Err(page) }
    })
    .await;
}

pub(crate) fn deny(request: &Request, method: &str, path: &str) -> Option<HttpFault> {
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
async fn a_backup_during_a_restore_has_the_table_by_its_origin_and_another_follows_despite_a_restart() {
    let mut past = with_unreadable_backup().await;
    expect(&past.cluster, "restore run --table app.kv --as again --yes --no-wait", 0, &[]).await;
    let during = past.back_up().await;
    let id = Uuid::from_slice(&during.backup).unwrap();
    expect(&past.cluster, &format!("backup verify {id} --quick"), 0, &["0 problems"]).await;
    assert_eq!(during.reason, "");
    expect(&past.cluster, &format!("backup show {id} --json"), 0, &[r#""tables_missing":[]"#]).await;
    health_shows(&past.cluster, &["restore_stalled", "AccessDenied", "restore cancel"], &[]).await;
    expect(&past.cluster, "status", 0, &["ALARM restore_stalled", "1 table closed until restored"]).await;

    // The first restart resumes the restore at once. The second comes before any backup can follow it.
    past.bucket.fail(|request| deny(request, "PUT", "/"));
    for _ in 0..2 {
        past.cluster.kill(1);
        past.cluster.start_one(1).await;
        over(&past.cluster.client().await, None).await;
    }
    health_shows(&past.cluster, &["archive_behind"], &["restore_stalled", "restore_unprotected"]).await;
    past.bucket.fail(|_| None);
    health_shows(&past.cluster, &[], &["archive_behind"]).await;
    expect(&past.cluster, &format!("backup export app.again --backup {id}"), 0, &["4711"]).await;
    let client = past.cluster.client().await;
    until("a backup follows the restore", async || {
        let complete = client.backups_complete().await.map_err(text)?;
        if complete.iter().any(|listed| listed.tag == "restored") { Ok(()) } else { Err(text(complete)) }
    })
    .await;

    // A backup that is requested right after a restore holds its table.
    expect(&past.cluster, "restore run --table app.again --as third --yes", 0, &[]).await;
    let id = Uuid::from_slice(&past.back_up().await.backup).unwrap();
    expect(&past.cluster, &format!("backup verify {id}"), 0, &["0 problems"]).await;
    expect(&past.cluster, &format!("backup export app.third --backup {id}"), 0, &["4711"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_complete_while_all_tables_are_being_restored() {
    let mut past = with_unreadable_backup().await;
    past.bucket.fail(|request| deny(request, "GET", "/obj/").or(deny(request, "GET", "/part/")));
    let client = past.cluster.client().await;
    let id = Uuid::from_slice(&client.create_backup("", "", SnapshotOf::All).await.unwrap().backup).unwrap();
    expect(&past.cluster, &format!("backup pause {id}"), 0, &[]).await;
    health_shows(&past.cluster, &["backup_stalled", "backup resume"], &[]).await;
    past.bucket.fail(move |request| deny(request, "GET", "/obj/").or(deny(request, "GET", &part(id, NodeId(1)))));
    past.cluster.door(1).apply("DROP TABLE app.kv").await.unwrap();
    let restore = format!("restore run --table app.kv --backup {} --yes --no-wait", newest_backup(&past.cluster).await);
    expect(&past.cluster, &restore, 0, &[]).await;
    past.bucket.fail(|request| deny(request, "GET", "/obj/"));
    expect(&past.cluster, &format!("backup resume {id}"), 0, &[]).await;
    health_shows(&past.cluster, &[], &["backup_stalled"]).await;
    assert_eq!(past.back_up().await.reason, "");

    // A new cluster starts a backup with its restore, and its scheduler does not add another.
    let source = format!("--cluster {} --backup {}", past.id, newest_backup(&past.cluster).await);
    past.cluster.kill(1);
    let mut settings = past.bucket.settings();
    settings.backup = settings.backup.replace("every_h = 0", "every_h = 24");
    let mut fresh = Cluster::prepare_in(&["a"], settings);
    fresh.start_all().await;
    past.bucket.fail(|request| deny(request, "GET", "/obj/").or(deny(request, "PUT", "/part/")));
    expect(&fresh, &format!("restore run --all {source} --yes --no-wait"), 0, &[]).await;
    let client = fresh.client().await;
    until("only that backup has begun", async || {
        let jobs = client.backup_status(None).await.map_err(text)?;
        if jobs.iter().map(|job| job.tag.as_str()).eq(["loading"]) { Ok(()) } else { Err(text(jobs)) }
    })
    .await;

    // Until some backup is complete, its table cannot be restored.
    past.bucket.fail(|request| deny(request, "PUT", "/part/"));
    health_shows(&fresh, &["restore_unprotected", "app.kv"], &[]).await;
    past.bucket.fail(|_| None);
    health_shows(&fresh, &[], &["restore_unprotected"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_emptied_bucket_raises_an_alarm_until_it_is_acknowledged() {
    let mut past = with_unreadable_backup().await;
    health_shows(&past.cluster, &[], &["backups_lost"]).await;

    past.bucket.fail(|request| deny(request, "PUT", "/part/"));
    empty_bucket(&past);
    health_shows(&past.cluster, &["backups_lost"], &[]).await;
    prints(&past.cluster, "doctor", &["the bucket has lost its backups"]).await;
    has_events(&past.cluster, &[["the bucket has lost its backups", "node 1"]]).await;

    until("the log continues", async || past.bucket.objects("/log/").pop().ok_or("it has no chunk")).await;
    past.cluster.kill(1);
    past.cluster.start_one(1).await;
    health_shows(&past.cluster, &["backups_lost"], &[]).await;

    past.bucket.fail(|_| None);
    prints(&past.cluster, "backup list", &["archive-gap"]).await;
    health_shows(&past.cluster, &[], &["archive_behind"]).await;
    expect(&past.cluster, "backup export app.kv --latest", 0, &["4711"]).await;

    // Neither the new backup nor a restart ends the alarm.
    past.cluster.kill(1);
    past.cluster.start_one(1).await;
    health_shows(&past.cluster, &["backups_lost", "`trefoil backup acknowledge-loss`"], &[]).await;

    expect(&past.cluster, "backup acknowledge-loss", 0, &["acknowledged 1 report"]).await;
    health_shows(&past.cluster, &[], &["backups_lost"]).await;
    has_events(&past.cluster, &[["the loss of backups", "was acknowledged"]]).await;
    past.cluster.kill(1);
    past.cluster.start_one(1).await;
    assert!(!past.cluster.node(1).get("/healthz").await.unwrap().contains("backups_lost"));
    expect(&past.cluster, "backup acknowledge-loss", 0, &["no node has reported a loss"]).await;

    // The acknowledgement does not cover the next loss.
    past.back_up().await;
    empty_bucket(&past);
    health_shows(&past.cluster, &["backups_lost", "`trefoil backup acknowledge-loss`"], &[]).await;
}

fn empty_bucket(past: &Past) {
    for object in past.bucket.objects(&past.id.to_string()) {
        // An upload may have renamed its temporary file meanwhile.
        let _ = std::fs::remove_file(object);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_mirror_of_a_cluster_that_has_stopped_archiving_fails() {
    let bucket = Bucket::serve().await;
    let mut cluster = Cluster::prepare_in(&["a"], bucket.settings());
    cluster.node_mut(1).set_variable("TREFOIL_CLOCK_OFFSET_MS", &(-150 * 60_000).to_string());
    cluster.begin().await;
    until("a chunk is archived", async || bucket.objects("/log/").pop().ok_or("there is none")).await;

    let endpoint = bucket.place().endpoint;
    let mirror = format!("backup mirror --to backups --to-prefix copy --to-endpoint {endpoint} --to-path-style");
    expect(&cluster, &mirror, 1, &["copied", "has archived nothing since", "new cluster's ID", "--max-age-h 0"]).await;
    expect(&cluster, &format!("{mirror} --max-age-h 0"), 0, &[]).await;

    let (code, printed) = trefoil(&cluster, &format!("{mirror} --max-age-h 3")).await;
    assert!(code == 0 && !printed.contains("archived nothing"), "{printed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_that_has_stopped_raises_an_alarm_until_it_is_retired() {
    let bucket = Bucket::serve().await;
    let mut cluster = Cluster::prepare_in(&["a"], bucket.settings());
    cluster.begin().await;
    let target = format!("--to backups --to-prefix copy --to-endpoint {} --to-path-style", bucket.place().endpoint);
    expect(&cluster, &format!("backup mirror {target}"), 0, &[]).await;

    // Dates the run back to 1970, and keeps the length of its record.
    let record = bucket.objects("/maintenance/run/mirror-").remove(0);
    let written = std::fs::read_to_string(&record).unwrap();
    let (time, rest) = unseal(written.as_bytes()).unwrap().split_once(' ').unwrap();
    std::fs::write(&record, seal(&format!("{} {rest}", "0".repeat(time.len())))).unwrap();

    let retire = format!("backup retire {}", record.file_name().unwrap().to_str().unwrap());
    health_shows(&cluster, &["mirror_overdue", "s3://backups/copy", &retire], &["prune_overdue"]).await;
    expect(&cluster, &retire, 0, &["raises no alarm"]).await;
    health_shows(&cluster, &[], &["mirror_overdue"]).await;
}
