//! Backups while the ring changes: a restore to any time within or after a change equals the writes up to that time.

mod shared_files;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tokio::process::Child;
use trefoil_client::Client;
use trefoil_proto::v1::RingStatus;
use trefoil_s3::local::HttpFault;

use super::{PLAN_PATIENCE, command, connect, has_events, operate, prints, refused, states};
use crate::bucket::Bucket;
use crate::cluster::{Cluster, ZONES};
use crate::process::Settings;
use crate::regions::backups::{Archive, scan};
use crate::restore::Model;
use crate::restore_refusals::{expect, newest_backup};
use crate::wait::{until, until_within};

/// Paces the writes during a change of the ring.
const STEP_PAUSE: Duration = Duration::from_millis(20);

/// The settings of [`super::settings`], with a bucket. With a short `absent_after_s`, the nodes of a busy machine would
/// keep taking a backup over from each other.
pub fn settings(bucket: &Bucket) -> Settings {
    let backup = bucket.settings().backup.replace("absent_after_s = 5", "absent_after_s = 45");
    Settings { backup, ..super::settings() }
}

/// The writes of one client, and points in time between them.
pub struct History {
    client: Client,
    pub rows: Model,
    steps: i64,
    /// By time: what the ring was doing, and the rows.
    points: BTreeMap<i64, (String, Model)>,
}

impl History {
    pub async fn new(cluster: &Cluster) -> History {
        History { client: connect(cluster).await, rows: Model::new(), steps: 0, points: BTreeMap::new() }
    }

    /// One write or deletion.
    async fn step(&mut self) {
        self.steps += 1;
        let (client, value, key) = (&self.client, self.steps, self.steps * 37 % 101);
        if value % 3 == 0 {
            until("a deletion succeeds", async || client.delete("app.kv").key("k", key).send().await).await;
            self.rows.remove(&key);
        } else {
            until("a write succeeds", async || client.insert("app.kv").key("k", key).value("v", value).send().await)
                .await;
            self.rows.insert(key, value);
        }
    }

    fn point(&self, label: &str) -> (i64, (String, Model)) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_micros() as i64;
        (now, (label.to_owned(), self.rows.clone()))
    }

    /// Some writes, then a point in time.
    pub async fn live(&mut self, label: &str) -> i64 {
        for _ in 0..60 {
            self.step().await;
        }
        let (at, point) = self.point(label);
        self.points.insert(at, point);
        at
    }

    /// Writes until the ring's status meets a condition. Keeps the last point in time of every stage of a plan.
    async fn live_until(&mut self, what: &str, mut holds: impl FnMut(&RingStatus) -> bool) {
        let mut last: Option<(i64, (String, Model))> = None;
        let deadline = Instant::now() + PLAN_PATIENCE;
        loop {
            self.step().await;
            let status = until("a node reports the status", async || self.client.ring_status().await).await;
            let stage = status.running.as_ref().map(|it| (&it.purpose, it.vnodes_copying, it.vnodes_switching));
            let next = self.point(&format!("{stage:?}, lost {:?}", status.lost));
            if last.as_ref().is_some_and(|(_, (stage, _))| *stage != next.1.0) {
                self.points.extend(last.take());
            }
            last = Some(next);
            if holds(&status) {
                break;
            }
            assert!(Instant::now() < deadline, "waited in vain until {what}: {status:?}");
            tokio::time::sleep(STEP_PAUSE).await;
        }
        self.points.extend(last);
    }

    async fn live_through(&mut self, mut command: Child) {
        self.live_until("the command ends", |_| command.try_wait().unwrap().is_some()).await;
        assert!(command.wait().await.unwrap().success());
    }
}

/// Restores `app.kv` beside itself, once the archive reaches the time, and returns its rows.
pub async fn restored(cluster: &Cluster, name: &str, when: &str) -> Model {
    let options = format!("--table app.kv --as {name} {when}");
    let deadline = Instant::now() + PLAN_PATIENCE;
    while let (1.., printed) = crate::restore_refusals::trefoil(cluster, &format!("restore plan {options}")).await {
        assert!(Instant::now() < deadline, "the restore is not possible: {printed}");
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    operate(cluster, &format!("restore run {options} --yes")).await;
    scan(cluster, &format!("app.{name} --consistency QUORUM")).await
}

pub fn refuse_manifests(bucket: &Bucket) {
    bucket.fail(|request| {
        (request.method == "PUT" && request.path.contains("/backup/"))
            .then_some(HttpFault::Answers(403, "AccessDenied"))
    });
}

fn awaits_backup(status: &RingStatus) -> bool {
    status.waiting.as_ref().is_some_and(|it| it.reason.contains("backup"))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs as a soak: .ci/run soak ring-backups"]
async fn soak_only_every_time_within_a_doubling_a_shrink_and_a_replacement_is_restored() {
    let bucket = Bucket::serve().await;
    let mut cluster = Cluster::start_with(1, settings(&bucket)).await;
    let archive = Archive::of(bucket, &cluster).await;
    let mut history = History::new(&cluster).await;
    for zone in ZONES {
        cluster.join(zone).await;
    }
    history.live("before the backup").await;
    history.points.clear();
    operate(&cluster, "backup create --wait").await;
    let first = history.live("with spares").await;
    assert_eq!(restored(&cluster, "with_spares", &format!("--at {first}")).await, history.rows);

    // No backup can complete, so no move may end.
    refuse_manifests(&archive.bucket);
    let doubling = command(&cluster, "ring apply --wait --yes").spawn().unwrap();
    history.live_until("the plan waits for a backup", awaits_backup).await;
    assert_eq!(until("a status", async || history.client.ring_status().await).await.running.unwrap().vnodes_done, 0);
    archive.bucket.fail(|_| None);
    history.live_through(doubling).await;
    // The founders now have leftovers in their logs, and the next parts may have them in files.
    let doubled = history.live("doubled").await;

    // The leaving nodes stop before their logs are archived to the end of the move.
    history.live_through(command(&cluster, "ring apply --remove 4,5,6 --wait --yes").spawn().unwrap()).await;
    history.live("shrunk").await;
    (4..=6).for_each(|id| cluster.kill(id));
    let spare = cluster.join("c").await;
    cluster.kill(3);
    cluster.settled().await;
    history.live_through(command(&cluster, "node replace 3 --wait --yes").spawn().unwrap()).await;
    states(&cluster, &format!("1 serving, 2 serving, {spare} serving")).await;
    let last = history.live("replaced").await;

    assert_eq!(restored(&cluster, "last", &format!("--at {last}")).await, history.rows);
    assert!(history.points.len() >= 8, "{:?}", history.points.values().map(|(stage, _)| stage).collect::<Vec<_>>());
    for (at, (stage, rows)) in &history.points {
        println!("restoring to {at}: {stage}");
        assert_eq!(archive.export(&format!("app.kv --at {at}")).await.0, *rows, "{stage}");
    }
    // The cluster loads the same times as the export: here the last of each phase, in both directions.
    let within_moves = history.points.iter().filter(|(_, (stage, _))| stage.contains(" 8"));
    let within_moves: BTreeMap<_, _> = within_moves.map(|(at, (stage, rows))| (stage, (at, rows))).collect();
    assert!(within_moves.len() >= 2, "{:?}", within_moves.keys());
    for (stage, (at, rows)) in within_moves {
        assert_eq!(restored(&cluster, &format!("at_{at}"), &format!("--at {at}")).await, *rows, "{stage}");
    }
    assert_eq!(restored(&cluster, "doubled", &format!("--at {doubled}")).await, history.points[&doubled].1);
    assert_eq!(archive.export("app.kv --latest").await.0, history.rows);

    // The first backup has no copy on the replicas of that time. It is refused, although their nodes have parts in it.
    let listed = archive.run("list --json").await.1;
    let backups: Vec<serde_json::Value> = listed.lines().map(|line| line.parse().unwrap()).collect();
    let (code, _, notes) =
        archive.run(&format!("export app.kv --at {last} --backup {}", backups[0]["id"].as_str().unwrap())).await;
    assert!(code != 0 && notes.contains("received a vnode after the backup"), "{code}: {notes}");
    for backup in &backups {
        let (code, _, notes) = archive.run(&format!("verify {}", backup["id"].as_str().unwrap())).await;
        assert_eq!(code, 0, "{backup}: {notes}");
    }
    recovery_point_advances(&cluster, spare).await;
}

/// A backup of two nodes fails at once if its SSTables vanish from the bucket. If it waited, it would hold up plans.
async fn backup_fails_when_its_objects_are_lost(cluster: &Cluster, bucket: &Bucket) {
    let parts = AtomicUsize::new(0);
    bucket.fail(move |request| {
        let is_part = request.method == "PUT" && request.path.contains("/part/");
        let are_all_uploaded = parts.fetch_add(is_part.into(), Ordering::Relaxed) >= 2;
        (are_all_uploaded && request.method == "HEAD" && request.path.contains("/obj/"))
            .then_some(HttpFault::Answers(404, "NoSuchKey"))
    });
    expect(cluster, "backup create --wait", 1, &["is missing from the bucket"]).await;
    bucket.fail(|_| None);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs as a soak: .ci/run soak ring-backups"]
async fn soak_only_a_move_without_a_backup_stops_the_recovery_point_until_the_next_one() {
    let bucket = Bucket::serve().await;
    let mut cluster = Cluster::prepare_in(&["a", "a"], settings(&bucket));
    cluster.begin().await;
    let mut history = History::new(&cluster).await;
    history.live("before the backup").await;
    backup_fails_when_its_objects_are_lost(&cluster, &bucket).await;
    operate(&cluster, "backup create --wait").await;
    let before = history.live("before the move").await;
    recovery_point_advances(&cluster, 1).await;

    refuse_manifests(&bucket);
    operate(&cluster, "ring apply --remove 2 --keep-as-spares --yes").await;
    history.live_until("the plan waits for a backup", awaits_backup).await;
    history.live_through(command(&cluster, "ring apply --no-backup --wait").spawn().unwrap()).await;
    states(&cluster, "1 serving, 2 spare").await;
    let after = history.live("after the move").await;
    // Node 1 has a part in the backup and keeps archiving, but the vnodes that it received are in neither.
    prints(&cluster, "status", &["keyspace app: the latest restorable time is"]).await;
    refused(&cluster, &format!("restore plan --table app.kv --as after --at {after}"), "received a vnode after").await;

    bucket.fail(|_| None);
    recovery_point_advances(&cluster, 1).await;
    let later = history.live("after the next backup").await;
    for (name, at) in [("before", before), ("later", later)] {
        assert_eq!(restored(&cluster, name, &format!("--at {at}")).await, history.points[&at].1, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_pauses_a_plan_that_waits_for_its_backup_and_the_plan_then_moves_the_restored_rows() {
    let bucket = Bucket::serve().await;
    let mut cluster = Cluster::start_with(1, settings(&bucket)).await;
    let mut history = History::new(&cluster).await;
    let spare = cluster.join("a").await;
    history.live("before the backup").await;
    let expected = history.rows.clone();
    operate(&cluster, "backup create --wait").await;

    // No move can end, and at first no restore.
    bucket.fail(|request| {
        let is_manifest = request.method == "PUT" && request.path.contains("/backup/");
        let is_download = request.method == "GET" && request.path.contains("/obj/");
        (is_manifest || is_download).then_some(HttpFault::Answers(403, "AccessDenied"))
    });
    operate(&cluster, &format!("ring apply --add {spare} --yes")).await;
    history.live_until("the plan waits for a backup", awaits_backup).await;
    let backup = newest_backup(&cluster).await;
    let words = format!("restore run --table app.kv --as before --backup {backup} --yes --no-wait");
    expect(&cluster, &words, 0, &["the running plan of the ring pauses"]).await;
    let is_paused = |status: &RingStatus| {
        status.running.as_ref().is_some_and(|plan| plan.vnodes_pending == 8)
            && status.waiting.as_ref().is_some_and(|it| it.reason.contains("paused"))
    };
    history.live_until("the plan is paused", is_paused).await;

    refuse_manifests(&bucket);
    prints(&cluster, "restore status", &["no restore is in progress"]).await;
    assert_eq!(scan(&cluster, "app.before --consistency QUORUM").await, expected);
    assert_eq!(history.client.ring_status().await.unwrap().running.unwrap().vnodes_done, 0);

    bucket.fail(|_| None);
    history.live_until("the plan ends", |status| status.ended.as_ref().is_some_and(|it| !it.aborted)).await;
    has_events(&cluster, &[["paused", "a restore"], ["resumed", "no restore is running"]]).await;
    assert_eq!(scan(&cluster, "app.kv --consistency QUORUM").await, history.rows);
    // Zone a alone has all restored rows, half of them on the new node.
    (2..=3).for_each(|id| cluster.kill(id));
    until("zone a answers", async || {
        match crate::restore_refusals::trefoil(&cluster, "scan app.before --consistency ONE").await {
            (0, printed) => Ok(printed),
            (_, printed) => Err(printed),
        }
    })
    .await;
    assert_eq!(scan(&cluster, "app.before --consistency ONE").await, expected);
}

/// Neither retired nodes nor a dead one hold the recovery point back, and a backup lacks none of them.
pub async fn recovery_point_advances(cluster: &Cluster, node: u32) {
    until_within(PLAN_PATIENCE, "the recovery point is recent", async || {
        let metrics = cluster.node(node).get("/metrics").await.map_err(|error| error.to_string())?;
        let gauge = |name: &str| -> Option<f64> {
            metrics.lines().find_map(|line| line.strip_prefix(&format!("trefoil_backup_{name} ")))?.parse().ok()
        };
        let (age, most) = (gauge("rpo_seconds"), gauge("rpo_max_seconds"));
        if age.is_some() && age <= most { Ok(()) } else { Err(format!("{age:?} s")) }
    })
    .await;
}
