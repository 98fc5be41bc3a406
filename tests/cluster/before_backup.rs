//! Disasters that strike before a backup holds the data: in a new cluster, after a load, and after an archive gap.

use serde_json::Value as Json;
use trefoil_proto::v1::Consistency::Quorum;
use trefoil_s3::local::HttpFault;

use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::door::statement;
use crate::process::Settings;
use crate::restore::{Model, Past, delete, empty, rows, text};
use crate::restore_refusals::{expect, newest_backup, trefoil};
use crate::salvage::{measure_recovery_point, write_archived};
use crate::wait::until;

fn deny(bucket: &Bucket, method: &'static str, path: &'static str) {
    bucket.fail(move |request| {
        (request.method == method && request.path.contains(path)).then_some(HttpFault::Answers(403, "AccessDenied"))
    });
}

/// Repeats a command until it succeeds and prints `expected`. Returns its first line.
async fn eventually(cluster: &Cluster, words: &str, expected: &str) -> String {
    until(words, async || match trefoil(cluster, words).await {
        (0, printed) if printed.contains(expected) => Ok(printed.lines().next().unwrap_or_default().to_owned()),
        (_, printed) => Err(printed),
    })
    .await
}

/// Repeats a statement until the metadata log has a leader that accepts it.
async fn apply(cluster: &Cluster, statement: &str) {
    until(statement, async || cluster.door(1).apply(statement).await.map_err(text)).await;
}

async fn kill_node_3(cluster: &mut Cluster) {
    cluster.kill(3);
    apply(cluster, "CREATE KEYSPACE IF NOT EXISTS probe").await;
    apply(cluster, "DROP KEYSPACE IF EXISTS probe").await;
}

async fn write(past: &mut Past, key: i64) {
    let door = past.cluster.door(1);
    until("the write is acknowledged", async || door.write(key, key, Quorum).await.map_err(text)).await;
    past.model.insert(key, key);
}

async fn count(cluster: &Cluster, table: &str) -> usize {
    cluster.client().await.select(table).all().await.unwrap().len()
}

/// Truncates `app.kv`, and returns the event's ID once it can be undone.
pub async fn truncate(cluster: &Cluster) -> String {
    apply(cluster, "TRUNCATE app.kv").await;
    let listed = eventually(cluster, "events --topic command --json", "was truncated").await;
    let listed: Json = serde_json::from_str(&listed).unwrap();
    let event = listed["events"].as_array().unwrap().iter().find(|it| it["text"].to_string().contains("was truncated"));
    let event = event.unwrap()["id"].as_str().unwrap().to_owned();
    eventually(cluster, &format!("undo {event} --plan"), "app.kv").await;
    event
}

/// Three nodes with rows in a backup. Their consistent time stops for an hour when one is down.
async fn backed_up_cluster() -> Past {
    let bucket = Bucket::serve().await;
    let replication = "closed_behind_s = 3600\npurge_after_s = 3600\n".to_owned();
    let cluster = Cluster::start_with(1, Settings { replication, ..bucket.settings() }).await;
    let mut past = Past::of(bucket, cluster).await;
    past.live(40).await;
    apply(&past.cluster, "CREATE TABLE IF NOT EXISTS app.other (k bigint PRIMARY KEY)").await;
    eventually(&past.cluster, r#"put app.other {"k":1}"#, "").await;
    past.back_up().await;
    past
}

/// One node with a row in a backup, and these further settings of its storage.
async fn backed_up_node(storage: &str) -> Past {
    let bucket = Bucket::serve().await;
    let mut settings = bucket.settings();
    settings.storage.push_str(storage);
    let mut cluster = Cluster::prepare_in(&["a"], settings);
    cluster.begin().await;
    let mut past = Past::of(bucket, cluster).await;
    write(&mut past, 0).await;
    past.back_up().await;
    past
}

#[tokio::test(flavor = "multi_thread")]
async fn a_salvage_finds_a_restore_that_a_gap_hides_and_asks_if_its_origin_is_lost() {
    let mut past = backed_up_node("").await;
    deny(&past.bucket, "PUT", "/part/");
    let kept = past.bucket.objects("/log/").len();
    let (at, _) = past.moment();
    let backup = newest_backup(&past.cluster).await;
    expect(&past.cluster, &format!("restore run --table app.kv --as hidden --backup {backup} --yes"), 0, &[]).await;
    past.archived(at).await;
    expect(&past.cluster, &format!("restore run --table app.kv --as lost --at {at} --yes"), 0, &[]).await;
    past.archived(past.moment().0).await;

    // The gap has all records of both restores, and chunks that the second has read.
    let gap = past.bucket.objects("/log/").split_off(kept);
    apply(&past.cluster, "CREATE TABLE IF NOT EXISTS app.late (k bigint PRIMARY KEY)").await;
    eventually(&past.cluster, "restore plan --table app.late --as x --salvage", "").await;
    past.cluster.kill_all();
    gap.iter().for_each(|file| std::fs::remove_file(file).unwrap());

    let fresh = empty(&past, &["a"], Settings::default()).await;
    let run = format!("restore run --all --salvage --yes --cluster {}", past.id);
    expect(&fresh, &run, 1, &["app.lost lacks the rows", "--accept-incomplete"]).await;
    let result = [&format!("has opened 4 tables from cluster {}", past.id), "; data is missing for 1 table"];
    expect(&fresh, &format!("{run} --accept-incomplete"), 0, &result).await;
    assert_eq!((count(&fresh, "app.hidden").await, count(&fresh, "app.lost").await), (1, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_salvage_follows_the_undo_rewind_and_restore_that_ran_with_a_node_down() {
    let mut past = backed_up_cluster().await;
    let (at, before) = past.moment();
    eventually(&past.cluster, r#"put app.other {"k":2}"#, "").await;
    let event = truncate(&past.cluster).await;
    write(&mut past, 1_000).await;

    kill_node_3(&mut past.cluster).await;
    expect(&past.cluster, &format!("undo {event} --yes"), 0, &[]).await;
    expect(&past.cluster, &format!("rewind table app.other --at {at} --yes"), 0, &[]).await;
    expect(&past.cluster, &format!("restore run --table app.kv --as copy --at {at} --yes"), 0, &[]).await;
    let (_, status) = trefoil(&past.cluster, "restore status").await;
    assert!(status.contains("catching up") && !status.contains("no restore"), "{status}");
    eventually(&past.cluster, r#"put app.other {"k":3}"#, "").await;
    delete(&past.cluster.door(1), past.model.pop_first().unwrap().0).await;
    write_archived(&mut past, 1_001, 1).await;

    // The second salvage has no backup, and the first as its origin.
    deny(&past.bucket, "PUT", "/part/");
    let model = past.model.clone();
    for option in ["", " --instant"] {
        past.cluster.kill_all();
        let fresh = empty(&past, &["a"], Settings::default()).await;
        expect(&fresh, &format!("restore run --all --salvage --yes --cluster {}{option}", past.id), 0, &["3 tables"])
            .await;
        assert_eq!(rows(&fresh).await, model);
        assert_eq!((count(&fresh, "app.other").await, count(&fresh, "app.copy").await), (2, before.len()));
        past = Past::of(past.bucket, fresh).await;
        eventually(&past.cluster, "restore plan --table app.kv --as x --salvage", "the origin of app.kv").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_salvage_that_has_less_than_the_latest_time_is_not_called_complete() {
    let mut past = backed_up_cluster().await;
    apply(&past.cluster, "CREATE TABLE IF NOT EXISTS app.narrowed (k bigint PRIMARY KEY, v bigint)").await;
    past.back_up().await;
    kill_node_3(&mut past.cluster).await;
    apply(&past.cluster, "TRUNCATE app.other").await;
    let (door, alter) = (past.cluster.door(1), statement("ALTER TABLE app.narrowed DROP IF EXISTS v", Quorum));
    until("the column is dropped", async || door.execute(alter.clone()).await.map_err(text)).await;
    write_archived(&mut past, 1_001, 1).await;
    past.cluster.kill_all();

    let fresh = empty(&past, &["a"], Settings::default()).await;
    let (code, printed) = trefoil(&fresh, &format!("restore run --all --salvage --yes --cluster {}", past.id)).await;
    assert!(code == 0 && !printed.contains("is complete"), "{printed}");
    let result = printed.lines().find(|line| line.contains("that --latest would restore")).unwrap();
    assert_eq!(["app.other", "app.narrowed", "app.kv"].map(|it| result.contains(it)), [true, true, false], "{result}");

    apply(&fresh, "DROP KEYSPACE IF EXISTS app").await;
    let run = format!("restore run --all --salvage --yes --json --cluster {}", past.id);
    let result: Json = serde_json::from_str(&eventually(&fresh, &run, "done").await).unwrap();
    assert_eq!(result["salvage"]["reduced_tables"].as_array().unwrap().len(), 2, "{result}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_is_left_out_only_with_consent_and_a_salvage_has_it_despite_a_cancelled_undo() {
    let mut past = backed_up_cluster().await;
    let event = truncate(&past.cluster).await;
    past.model.clear();

    // The undo cannot read the files that it has planned with, and no backup follows it.
    past.bucket.fail(|request| {
        let is = |method: &str, path: &str| request.method == method && request.path.contains(path);
        (is("GET", "/obj/") || is("PUT", "/part/")).then_some(HttpFault::Answers(403, "AccessDenied"))
    });
    let began = eventually(&past.cluster, &format!("undo {event} --merge all --yes --no-wait --json"), "running").await;
    let began: Json = serde_json::from_str(&began).unwrap();
    expect(&past.cluster, &format!("restore cancel {}", began["restore"].as_str().unwrap()), 0, &["later writes"])
        .await;
    write(&mut past, 1_000).await;
    eventually(&past.cluster, &format!("restore plan --table app.other --as x --at {}", past.moment().0), "").await;
    past.cluster.kill_all();

    past.bucket.fail(|_| None);
    let fresh = empty(&past, &["a"], Settings::default()).await;
    let run = format!("restore run --all --yes --cluster {}", past.id);
    expect(&fresh, &format!("{run} --latest"), 1, &["app.kv is left out", "--accept-incomplete", "--salvage"]).await;
    expect(&fresh, &format!("{run} --latest --accept-incomplete"), 0, &["data is missing for 1 table"]).await;
    apply(&fresh, "DROP KEYSPACE app").await;
    expect(&fresh, &format!("{run} --salvage"), 0, &["2 tables restored", "cancelled undo"]).await;
    assert_eq!(rows(&fresh).await, past.model);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_and_then_its_replacement_come_back_without_any_backup_and_with_a_node_down() {
    let mut past = Past::begin().await;
    deny(&past.bucket, "PUT", "/part/");
    past.live(40).await;
    past.cluster.kill(3);
    write(&mut past, 1_000).await;
    past.archived(past.moment().0).await;
    past.cluster.kill_all();

    let mut second = empty(&past, &["a", "b", "c"], past.bucket.settings()).await;
    kill_node_3(&mut second).await;
    let run = format!("restore run --all --yes --cluster {}", past.id);
    expect(&second, &run, 0, &["1 table restored"]).await;
    let model: Model = past.model;
    let mut past = Past::of(past.bucket, second).await;
    past.model = model;
    delete(&past.cluster.door(1), past.model.pop_first().unwrap().0).await;
    write(&mut past, 1_001).await;
    past.archived(past.moment().0).await;

    expect(&past.cluster, "backup list", 0, &["no complete backup", "keyspace app: latest restorable time: 2"]).await;
    expect(&past.cluster, "backup export app.kv --latest", 0, &[&format!("{} rows as of", past.model.len())]).await;
    expect(&past.cluster, "backup prune --run", 0, &[]).await;
    let endpoint = past.bucket.place().endpoint;
    let to = format!("--to backups --to-prefix copy --to-region us-east-1 --to-endpoint {endpoint} --to-path-style");
    expect(&past.cluster, &format!("backup mirror {to}"), 0, &[]).await;
    past.cluster.kill_all();

    // The mirror has the logs of both clusters.
    past.bucket.fail(|request| {
        (request.path.contains("/log/") && !request.path.contains("/copy/"))
            .then_some(HttpFault::Answers(403, "AccessDenied"))
    });
    let third = empty(&past, &["a"], Settings::default()).await;
    let place = format!("--bucket backups --prefix copy --s3-endpoint {endpoint} --path-style --cluster {}", past.id);
    expect(&third, &format!("restore run --all --latest --yes {place}"), 0, &["1 table restored"]).await;
    assert_eq!(rows(&third).await, past.model);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_backup_follows_a_gap_despite_a_restart() {
    let mut past = backed_up_node("log_kept_mib = 0\n").await;

    // A restart seals the segment, and a flush then removes it.
    deny(&past.bucket, "PUT", "/");
    write(&mut past, 1).await;
    past.cluster.kill(1);
    past.cluster.start_one(1).await;
    write(&mut past, 2).await;
    past.cluster.door(1).flush(1).await;
    eventually(&past.cluster, "status", "1 new gap").await;

    // Once the chunk after the gap is uploaded, the log no longer shows a restarted node the gap.
    let chunks = || past.bucket.objects("/log/").len();
    let before = chunks();
    deny(&past.bucket, "PUT", "/intent/");
    until("archiving resumes", async || if chunks() > before { Ok(()) } else { Err("no new chunk") }).await;
    past.cluster.kill(1);
    past.bucket.fail(|_| None);
    past.cluster.start_one(1).await;

    eventually(&past.cluster, "backup list", "archive-gap").await;
    expect(&past.cluster, "backup export app.kv --latest", 0, &["3 rows as of"]).await;
    until("the alarm ends", async || match past.cluster.node(1).get("/healthz").await.map_err(text)? {
        page if page.contains("archive_behind") => Err(page),
        _ => Ok(()),
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rewind_does_not_switch_after_a_gap_that_its_plan_could_not_see() {
    let mut past = backed_up_node("log_kept_mib = 0\n").await;
    let (at, _) = past.moment();
    past.archived(at).await;

    // The task waits for its SSTable, while the node loses a segment that is not archived.
    deny(&past.bucket, "GET", "/obj/");
    eventually(&past.cluster, &format!("rewind table app.kv --at {at} --no-check --no-wait --yes"), "").await;
    past.bucket.fail(|request| {
        (request.method == "PUT" || request.path.contains("/obj/")).then_some(HttpFault::Answers(403, "AccessDenied"))
    });
    write(&mut past, 1).await;
    past.cluster.kill(1);
    past.cluster.start_one(1).await;
    write(&mut past, 2).await;
    past.cluster.door(1).flush(1).await;
    eventually(&past.cluster, "status", "1 new gap").await;

    // It is held back while the gap is not in the bucket, and after a later backup has covered it.
    deny(&past.bucket, "PUT", "/");
    eventually(&past.cluster, "restore status", "could not help to undo this rewind").await;
    past.bucket.fail(|_| None);
    eventually(&past.cluster, "backup list", "archive-gap").await;
    past.cluster.kill(1);
    past.cluster.start_one(1).await;
    eventually(&past.cluster, "restore status", "could not help to undo this rewind").await;
    assert_eq!(rows(&past.cluster).await, past.model);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_command_says_that_a_time_is_in_the_future() {
    let past = backed_up_node("").await;
    let at = past.moment().0 + 2 * 3_600_000_000;
    for command in [
        "restore plan --table app.kv --as x",
        "restore run --with-settings --yes",
        "rewind table app.kv --yes",
        r#"rewind partitions app.kv {"k":1} --yes"#,
        "backup export app.kv",
        r#"backup get app.kv {"k":1}"#,
    ] {
        let (code, printed) = trefoil(&past.cluster, &format!("{command} --at {at}")).await;
        assert!(
            code == 1 && printed.contains("is in the future") && !printed.contains("again"),
            "{command}: {printed}"
        );
    }
}

/// `--nocapture` prints the age of the recovery point.
#[tokio::test(flavor = "multi_thread")]
async fn by_default_a_new_cluster_and_a_node_that_joins_it_archive_every_five_seconds() {
    let bucket = Bucket::serve().await;
    let backup = bucket.settings().backup.split("log_every_s").next().unwrap().to_owned();
    let mut cluster = Cluster::start_with(1, Settings { backup, ..Settings::default() }).await;
    cluster.join("a").await;
    let shown = eventually(&cluster, "settings backup.log_every_s --json", "[1,2,3,4]").await;
    assert!(shown.contains(r#""value":"5""#), "{shown}");

    let past = Past::of(bucket, cluster).await;
    measure_recovery_point(&past, past.moment().0).await;
}
