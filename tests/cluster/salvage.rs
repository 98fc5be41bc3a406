//! Losing less: a recent recovery point, restores that split no logged batch, and a salvage of the archive's last
//! writes.
//!
//! Closed timestamps lag by an hour here, so only the drained watermark makes a time after the backup restorable.
//! `--nocapture` prints the age of the recovery point.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use trefoil_backup::objects::LogChunk;
use trefoil_model::NodeId;
use trefoil_proto::v1::Consistency::{One, Quorum};
use trefoil_proto::v1::restore_request::{What, When};
use trefoil_proto::v1::{BatchRequest, RestoreRequest};
use uuid::Uuid;

use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::door::{answer, options, timed, write_request};
use crate::process::Settings;
use crate::restore::{Past, app_kv, empty, restore, text};
use crate::restore_refusals::{expect, trefoil};
use crate::wait::until;

/// The rows of `app.kv` in each batch. One more part, the first, is in another table.
const ROWS: i64 = 3;

/// For how long the recovery point is sampled, in microseconds: longer than from one log chunk to the next.
const SAMPLED_US: i64 = 6_000_000;

fn now_us() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_micros() as i64
}

/// Sends a logged batch through `node`, and returns the HLC timestamp of its last part.
async fn batch(past: &mut Past, node: u32, number: i64, first_table: &str) -> i64 {
    let keys = number * ROWS..(number + 1) * ROWS;
    let part = |key| write_request(key, number, Quorum).mutation.unwrap();
    let mut mutations: Vec<_> = [number].into_iter().chain(keys.clone()).map(part).collect();
    first_table.clone_into(&mut mutations[0].table.as_mut().unwrap().name);
    let (request, door) = (BatchRequest { options: options(Quorum), mutations }, past.cluster.door(node));
    let send = async || answer(door.data().logged_batch(timed(request.clone())).await).map_err(text);
    let written = until("the batch is acknowledged", send).await;
    past.model.extend(keys.map(|key| (key, number)));
    written.stamp
}

/// The log chunks in the bucket, with their files.
fn chunks(bucket: &Bucket) -> Vec<(PathBuf, LogChunk)> {
    let read = |path: PathBuf| {
        let name = path.to_str()?;
        let chunk = LogChunk::decode(&name[name.rfind("/log/")? + 1..], &std::fs::read(&path).ok()?.into()).ok()?;
        Some((path, chunk))
    };
    bucket.objects("/log/").into_iter().filter_map(read).collect()
}

/// Writes a row, and returns its HLC timestamp and the files of the chunks in which nodes 1 and 2 archive it.
pub async fn write_archived(past: &mut Past, key: i64, value: i64) -> (i64, Vec<PathBuf>) {
    let door = past.cluster.door(1);
    let write = async || door.write(key, value, Quorum).await.map_err(text);
    let stamp = until("the write is acknowledged", write).await.stamp;
    past.model.insert(key, value);
    let files = until("both nodes archive it", async || {
        let mut all = chunks(&past.bucket);
        all.retain(|(_, chunk)| chunk.head.stamps.is_some_and(|(_, highest)| highest.0 >= stamp));
        let file = |node| all.iter().find(|(_, chunk)| chunk.head.node == NodeId(node)).map(|(file, _)| file.clone());
        [1, 2].into_iter().map(file).collect::<Option<Vec<PathBuf>>>().ok_or("one has not yet")
    })
    .await;
    (stamp, files)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_recovery_point_is_recent_no_batch_is_split_and_a_salvage_gets_the_rest() {
    let bucket = Bucket::serve().await;
    let replication = "closed_behind_s = 3600\npurge_after_s = 3600\n".to_owned();
    let mut cluster = Cluster::prepare(1, Settings { replication, ..bucket.settings() });
    cluster.node_mut(2).set_variable("TREFOIL_CLOCK_OFFSET_MS", "400");
    cluster.begin().await;
    cluster.door(1).apply("CREATE TABLE app.other (k bigint PRIMARY KEY, v bigint)").await.unwrap();
    let mut past = Past::of(bucket, cluster).await;
    let backup = Uuid::from_slice(&past.back_up().await.backup).unwrap();
    let stamps = [batch(&mut past, 1, 0, "other").await, batch(&mut past, 2, 1, "other").await];
    measure_recovery_point(&past, stamps[1]).await;
    restore_between_parts(&past, backup, stamps).await;

    // With a node down, the recovery point stops. A gap follows in both other logs, and then a new table.
    past.cluster.kill(3);
    // The row has this value already, so the gap loses nothing.
    let (after_kill_us, lost) = write_archived(&mut past, 0, 0).await;
    let (door, create) = (past.cluster.door(1), "CREATE TABLE IF NOT EXISTS app.late (k bigint PRIMARY KEY, v bigint)");
    until("the table is created", async || door.apply(create).await.map_err(text)).await;
    batch(&mut past, 1, 2, "late").await;
    write_archived(&mut past, 100, 100).await;
    // The command line would wait for the archive.
    let unreached = past.request(What::Table(app_kv()), When::AtUs(after_kill_us));
    let unreached = RestoreRequest { table_as: "never".into(), backup: backup.as_bytes().to_vec().into(), ..unreached };
    let refusal = past.cluster.client().await.plan_restore(unreached).await.unwrap_err();
    assert!(refusal.to_string().contains("the archive reaches"), "{refusal}");
    past.cluster.kill_all();
    lost.iter().for_each(|file| std::fs::remove_file(file).unwrap());
    salvage(&past, backup).await;
}

/// Prints the highest age of the latest restorable time, until that has passed `start_us` by [`SAMPLED_US`].
pub async fn measure_recovery_point(past: &Past, start_us: i64) {
    past.archived(start_us).await;
    let (client, mut oldest_us) = (past.cluster.client().await, 0);
    let latest = past.request(What::Table(app_kv()), When::Latest(true));
    let latest = RestoreRequest { table_as: "none".to_owned(), ..latest };
    until("the recovery point advances", async || {
        let asked_us = now_us();
        let at_us = client.plan_restore(latest.clone()).await.map_err(text)?.at_us;
        oldest_us = oldest_us.max(asked_us - at_us);
        if at_us >= start_us + SAMPLED_US { Ok(()) } else { Err(format!("it is at {at_us}")) }
    })
    .await;
    println!("with backup.log_every_s = 5, the recovery point was at most {} ms old", oldest_us / 1_000);
}

/// Exports the table as of every archived timestamp, and restores it to just before the last part of a batch.
async fn restore_between_parts(past: &Past, backup: Uuid, acknowledged: [i64; 2]) {
    let mut stamps = BTreeSet::new();
    for (_, chunk) in chunks(&past.bucket) {
        let read = chunk.for_each(|logged| {
            stamps.insert(logged.record.stamp().0);
            Ok(())
        });
        read.unwrap();
    }
    assert!(stamps.len() >= 12, "two entries, eight parts and two deletions: {stamps:?}");
    for at in stamps.into_iter().filter(|at| *at <= acknowledged[1]) {
        let (code, printed) = trefoil(&past.cluster, &format!("backup export app.kv --at {at}")).await;
        let rows = printed.lines().filter(|line| line.starts_with('{')).count() as i64;
        let least = ROWS * acknowledged.iter().filter(|stamp| **stamp <= at).count() as i64;
        assert!(code == 0 && rows % ROWS == 0 && rows >= least, "at {at}: {printed}");
    }
    let request = past.request(What::Table(app_kv()), When::AtUs(acknowledged[1] - 1));
    let backup = backup.as_bytes().to_vec().into();
    restore(&past.cluster, RestoreRequest { table_as: "between".to_owned(), backup, ..request }).await;
    let rows = past.cluster.client().await.select("app.between").all().await.unwrap();
    assert_eq!(rows.len() as i64, 2 * ROWS);
    past.cluster.door(1).apply("DROP TABLE app.between").await.unwrap();
}

/// Salvages into a new cluster, of which one node has to catch up.
async fn salvage(past: &Past, backup: Uuid) {
    let mut fresh = empty(past, &["a", "b", "c"], Settings::default()).await;
    let source = format!("--all --salvage --backup {backup} --cluster {}", past.id);
    let said =
        ["consistent only up to", "later writes", "created since: app.late", "past gaps in the archive of nodes"];
    expect(&fresh, &format!("restore plan {source}"), 0, &said).await;
    expect(&fresh, &format!("restore plan {source} --json"), 0, &["\"new_tables\":[\"app.late\"]"]).await;
    let client = fresh.client().await;
    let with_time = RestoreRequest { salvage: true, ..past.request(What::All(true), When::AtUs(1)) };
    assert!(client.plan_restore(with_time).await.unwrap_err().to_string().contains("takes no point in time"));

    fresh.kill(3);
    let door = fresh.door(1);
    // Any change of the metadata shows that its log has a leader again.
    let probe = ["CREATE KEYSPACE IF NOT EXISTS probe", "DROP KEYSPACE IF EXISTS probe"];
    for statement in probe {
        until("the metadata log accepts entries", async || door.apply(statement).await.map_err(text)).await;
    }
    expect(&fresh, &format!("restore run {source} --yes"), 0, &["is complete"]).await;
    fresh.start_one(3).await;
    let client = fresh.client().await;
    until("the third node has caught up", async || {
        let report = client.restore_report(None).await.map_err(text)?;
        if report.catching_up.is_empty() { Ok(()) } else { Err(text(report)) }
    })
    .await;
    let expected: Vec<(i64, i64)> = past.model.clone().into_iter().collect();
    for node in fresh.ids() {
        let door = fresh.door(node);
        assert_eq!(
            until("a scan succeeds", async || door.scan(One).await.map_err(text)).await,
            expected,
            "node {node}"
        );
    }
    assert_eq!(client.select("app.late").all().await.unwrap().len(), 1);
    assert_eq!(client.select("app.other").all().await.unwrap().len(), 2);
}
