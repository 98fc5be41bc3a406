//! Backup jobs as an operator follows them: how long they take, and how they end when the bucket misbehaves.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use trefoil_backup::objects::{Intent, Phase, layout};
use trefoil_client::{Client, SnapshotOf};
use trefoil_proto::v1::BackupPhase;
use trefoil_proto::v1::Consistency::Quorum;
use trefoil_s3::local::HttpFault;
use uuid::Uuid;

use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::process::Settings;
use crate::restore::{Past, text};
use crate::restore_refusals::{expect, trefoil};
use crate::wait::until;

async fn client(cluster: &Cluster, id: u32) -> Client {
    Client::connect(cluster.node(id).place.client.to_string()).await.unwrap()
}

/// Closed timestamps lag by five minutes here, far longer than the command is waited for.
#[tokio::test(flavor = "multi_thread")]
async fn a_healthy_cluster_closes_the_cut_at_once_and_with_a_node_down_the_time_left_is_shown() {
    let bucket = Bucket::serve().await;
    // With a shorter interval, the drained watermark would complete the backup even if its cut were not closed.
    let backup = bucket.settings().backup.replace("log_every_s = 5", "log_every_s = 300");
    let settings = Settings { backup, replication: "closed_behind_s = 300\n".to_owned(), ..bucket.settings() };
    let mut cluster = Cluster::start_with(1, settings).await;
    cluster.door(1).write(0, 0, Quorum).await.unwrap();
    let is_complete = AtomicBool::new(false);
    // No write is refused meanwhile.
    let write = async |node: u32| {
        let (door, mut stamps) = (cluster.door(node), Vec::new());
        while !is_complete.load(Relaxed) {
            let key = 3 * stamps.len() as i64 + i64::from(node);
            stamps.push((key, door.write(key, key, Quorum).await.unwrap().stamp));
        }
        stamps
    };
    let back_up = async {
        expect(&cluster, "backup create --wait", 0, &["complete"]).await;
        is_complete.store(true, Relaxed);
    };
    let (first, second, third, ()) = tokio::join!(write(1), write(2), write(3), back_up);
    let client = client(&cluster, 1).await;
    let backup = client.backups_complete().await.unwrap().remove(0);
    let before_cut = [first, second, third].into_iter().flatten().filter(|(_, stamp)| *stamp <= backup.cut_us);
    let expected: BTreeSet<i64> = before_cut.map(|(key, _)| key).chain([0]).collect();
    let id = Uuid::from_slice(&backup.backup).unwrap();
    expect(&cluster, &format!("restore run --table app.kv --as again --backup {id} --yes"), 0, &[]).await;
    let rows = client.select("app.again").all().await.unwrap();
    assert_eq!(rows.iter().map(|row| row.get("k").unwrap()).collect::<BTreeSet<i64>>(), expected);

    cluster.kill(3);
    // The first client may not have noticed yet, and does not retry a call whose outcome is unknown.
    let client = self::client(&cluster, 1).await;
    let begun = client.create_backup("", "", SnapshotOf::All).await.unwrap();
    let id = Uuid::from_slice(&begun.backup).unwrap();
    until("the time left is known", async || {
        let job = client.backup_status(Some(id)).await.map_err(text)?.remove(0);
        if (240_000..=300_000).contains(&job.wait_left_ms) { Ok(()) } else { Err(text(job)) }
    })
    .await;
    expect(&cluster, &format!("backup status {id}"), 0, &["running", " s left)"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_is_shown_and_cancelled_while_the_bucket_is_down() {
    let past = Past::begin().await;
    past.bucket.fail(|request| request.path.contains("/part/").then_some(HttpFault::Closes));
    let begun = client(&past.cluster, 2).await.create_backup("", "", SnapshotOf::All).await.unwrap();
    let id = Uuid::from_slice(&begun.backup).unwrap();
    past.bucket.fail(|_| Some(HttpFault::Answers(503, "ServiceUnavailable")));
    let shown = [&id.to_string(), "running", "cannot read the bucket", "503", "node 3: commit log archived up to"];
    expect(&past.cluster, "backup status", 0, &shown).await;
    let cancelled = client(&past.cluster, 1).await.cancel_backup(id).await.unwrap();
    assert_eq!(cancelled.phase(), BackupPhase::Cancelled);
    expect(&past.cluster, &format!("backup status {id}"), 0, &["cancelled"]).await;

    past.bucket.fail(|_| None);
    let key = layout::intent(id);
    until("the bucket records the cancellation", async || {
        let stored = past.bucket.object(&format!("{}/{key}", past.id)).ok_or("it is being replaced")?;
        let intent = Intent::decode(&key, &stored).map_err(text)?;
        if intent.phase == Phase::Cancelled { Ok(()) } else { Err(text(intent)) }
    })
    .await;
    assert!(past.bucket.objects("/backup/").is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_fails_when_the_bucket_refuses_its_conditional_writes() {
    let past = Past::begin().await;
    // The intent can be created and never replaced; then the same for the index.
    for refused in ["/intent/", "/index"] {
        let created = Mutex::new(BTreeSet::new());
        past.bucket.fail(move |request| {
            let is_write = request.method == "PUT" && request.path.contains(refused);
            let is_replacement = is_write && !created.lock().unwrap().insert(request.path.clone());
            is_replacement.then_some(HttpFault::Answers(412, "PreconditionFailed"))
        });
        if refused == "/index" {
            past.back_up().await;
        }
        expect(&past.cluster, "backup create --wait", 1, &[": failed: ", "conditional writes"]).await;
        until("no node has it running or keeps its snapshot", async || {
            for node in past.cluster.ids() {
                let jobs = client(&past.cluster, node).await.backup_status(None).await.map_err(text)?;
                if jobs.iter().any(|job| job.phase() == BackupPhase::Running) {
                    return Err(text(jobs));
                }
            }
            let (code, snapshots) = trefoil(&past.cluster, "snapshot list").await;
            if code != 0 || snapshots.contains("backup-") { Err(snapshots) } else { Ok(()) }
        })
        .await;
    }
}
