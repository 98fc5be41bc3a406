//! An instant restore serves rows that are not local, through a hung bucket, a damaged object and a kill, until a
//! mirror takes over.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_proto::v1::Consistency::{All, One};
use trefoil_proto::v1::value::Kind;
use trefoil_s3::local::HttpFault;
use uuid::Uuid;

use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::door::{Door, statement};
use crate::restore::{Past, rows, text};
use crate::restore_refusals::{expect, trefoil};
use crate::wait::until;

/// With their padding, these rows fill several blocks.
const KEYS: i64 = 24;

const DOCS: &str = "SELECT v FROM app.docs";
const HITS: &str = "SELECT n FROM app.hits";

fn pad(key: i64) -> String {
    format!("{key:02}").repeat(1_500)
}

/// Runs a statement at ALL, and returns the first value of its first row.
async fn cql(door: &Door, query: &str) -> Result<Option<Kind>, String> {
    let response = door.execute(statement(query, All)).await.map_err(text)?;
    Ok(response.rows.into_iter().next().and_then(|row| row.values.into_iter().next()?.kind))
}

async fn read(door: &Door, select: &str, key: i64) -> Result<Option<Kind>, String> {
    cql(door, &format!("{select} WHERE k = {key}")).await
}

async fn increment(door: &Door, key: i64, by: i64) {
    cql(door, &format!("UPDATE app.hits SET n = n + {by} WHERE k = {key} AND pad = '{}'", pad(key))).await.unwrap();
}

/// Each model has the value of every key, or `None`.
async fn check(door: &Door, models: [(&str, &BTreeMap<i64, Option<i64>>); 2]) {
    for (select, model) in models {
        for (key, value) in model {
            let found = until("all replicas answer", async || read(door, select, *key).await).await;
            assert_eq!(found, value.map(Kind::Integer), "{select}, key {key}");
        }
    }
}

/// The keys outside the damaged block.
async fn readable(door: &Door, select: &str) -> Vec<i64> {
    until("some rows can be read, and some cannot", async || {
        let mut keys = Vec::new();
        for key in 0..KEYS {
            keys.extend(read(door, select, key).await.is_ok().then_some(key));
        }
        if (3..KEYS as usize).contains(&keys.len()) { Ok(keys) } else { Err(text(keys)) }
    })
    .await
}

/// Damages the first block of each file, or repairs it.
fn flip(files: &[PathBuf]) {
    for file in files {
        let mut bytes = std::fs::read(file).unwrap();
        bytes[40] ^= 1;
        std::fs::write(file, bytes).unwrap();
    }
}

async fn succeeds(cluster: &Cluster, words: &str) {
    until(words, async || match trefoil(cluster, words).await {
        (0, _) => Ok(()),
        (_, printed) => Err(printed),
    })
    .await;
}

async fn loaded(cluster: &Cluster) {
    let client = cluster.client().await;
    until("every node has loaded the tables", async || {
        let report = client.restore_report(None).await.map_err(text)?;
        if report.catching_up.is_empty() { Ok(()) } else { Err(text(report)) }
    })
    .await;
}

/// Three tables with data in a backup and in the logs after it, and the time at which they had it.
async fn backed_up() -> (Past, i64) {
    let bucket = Bucket::serve().await;
    let mut settings = bucket.settings();
    settings.replication = "report_ms = 200\nclosed_behind_s = 2\n".to_owned();
    // The nodes would repair the backup from the snapshots of the dropped tables.
    settings.backup.push_str("[snapshots]\nbefore_drop = false\n");
    let mut past = Past::of(bucket, Cluster::start_with(1, settings).await).await;
    let door = past.cluster.door(1);
    door.apply("CREATE TABLE app.docs (k bigint PRIMARY KEY, v bigint, pad text)").await.unwrap();
    door.apply("CREATE TABLE app.hits (k bigint, pad text, n counter, PRIMARY KEY (k, pad))").await.unwrap();
    for key in 0..KEYS {
        cql(&door, &format!("INSERT INTO app.docs (k, v, pad) VALUES ({key}, {key}, '{}')", pad(key))).await.unwrap();
        increment(&door, key, 1).await;
    }
    past.live(30).await;
    past.back_up().await;
    past.live(10).await;
    for key in 0..KEYS {
        // Another shard, so that the sum needs both the files and the logs.
        increment(&past.cluster.door(2), key, 10).await;
    }
    let (at, _) = past.moment();
    past.archived(at).await;
    (past, at)
}

/// While reads of `app.kv` hang in the bucket, it takes writes, and another table is read from the disk.
async fn hang_the_bucket(past: &mut Past) {
    let (door, has_hung) = (past.cluster.door(1), Arc::new(AtomicBool::new(false)));
    door.apply("CREATE TABLE app.other (k bigint PRIMARY KEY, v bigint)").await.unwrap();
    cql(&door, "INSERT INTO app.other (k, v) VALUES (1, 2)").await.unwrap();
    door.flush(1).await;
    let hung = has_hung.clone();
    past.bucket.fail(move |request| {
        let hangs = request.method == "GET" && request.path.contains("/obj/");
        hung.fetch_or(hangs, Relaxed);
        hangs.then_some(HttpFault::Stalls)
    });
    let cold = |key: i64| {
        let door = past.cluster.door(1);
        tokio::spawn(async move { door.read(key, One).await.is_ok() })
    };
    let reads: Vec<_> = (0..80).map(cold).collect();
    until("a read hangs", async || has_hung.load(Relaxed).then_some(()).ok_or("none does")).await;
    let other = until("local data is read", async || read(&door, "SELECT v FROM app.other", 1).await).await;
    assert_eq!(other, Some(Kind::Integer(2)));
    until("a write is acknowledged", async || door.write(1_000, 1, All).await.map_err(text)).await;
    past.model.insert(1_000, 1);
    past.bucket.fail(|_| None);
    reads.iter().for_each(|read| read.abort());
}

#[tokio::test(flavor = "multi_thread")]
async fn cold_rows_are_served_until_a_mirror_replaces_a_damaged_backup() {
    let (mut past, at) = backed_up().await;
    let (door, files, endpoint) = (past.cluster.door(1), past.bucket.objects("/obj/"), past.bucket.place().endpoint);
    let mirror = format!("backup mirror --to backups --to-prefix copy --to-endpoint {endpoint} --to-path-style");
    succeeds(&past.cluster, &mirror).await;
    // No file can be loaded, so all that follows happens on rows that are not local.
    flip(&files);
    for table in ["kv", "docs", "hits"] {
        door.apply(&format!("DROP TABLE app.{table}")).await.unwrap();
    }
    let run = format!("restore run --keyspace app --at {at} --instant --yes");
    past.bucket.fail(|request| request.path.contains("/hold/").then_some(HttpFault::Answers(403, "AccessDenied")));
    let (code, printed) = trefoil(&past.cluster, &run).await;
    assert!(code != 0 && printed.contains("--no-hold"), "{printed}");
    past.bucket.fail(|_| None);
    expect(&past.cluster, &run, 0, &["has opened 3 tables"]).await;
    until("the alarm names the damaged object", async || {
        let (_, printed) = trefoil(&past.cluster, "status").await;
        if printed.contains("restore_load_stalled") && printed.contains("obj/") { Ok(()) } else { Err(printed) }
    })
    .await;
    expect(&past.cluster, "restore status", 0, &["hydrating", "app.docs"]).await;
    assert!(!trefoil(&past.cluster, "restore status").await.1.contains("no restore"));
    assert!(trefoil(&past.cluster, "snapshot create partial").await.1.contains("has not loaded restored table"));
    hang_the_bucket(&mut past).await;

    let (cold, counters) = (readable(&door, DOCS).await, readable(&door, HITS).await);
    let mut docs: BTreeMap<_, _> = cold.iter().map(|key| (*key, Some(*key))).collect();
    let mut hits: BTreeMap<_, _> = counters.iter().map(|key| (*key, Some(11))).collect();
    check(&door, [(DOCS, &docs), (HITS, &hits)]).await;
    until("a scan names the damaged object", async || {
        let error = cql(&door, DOCS).await.expect_err("a scan must not leave out the damaged block");
        if error.contains("corrupt") && error.contains("obj/") { Ok(()) } else { Err(error) }
    })
    .await;
    cql(&door, &format!("DELETE FROM app.docs WHERE k = {}", cold[0])).await.unwrap();
    let insert = format!("INSERT INTO app.docs (k, v) VALUES ({}, -1) IF NOT EXISTS", cold[1]);
    assert_eq!(cql(&door, &insert).await, Ok(Some(Kind::Boolean(false))));
    let update = format!("UPDATE app.docs SET v = -2 WHERE k = {0} IF v = {0}", cold[2]);
    assert_eq!(cql(&door, &update).await, Ok(Some(Kind::Boolean(true))));
    increment(&door, counters[0], 100).await;
    docs.extend([(cold[0], None), (cold[2], Some(-2))]);
    hits.insert(counters[0], Some(111));
    door.flush(2).await;
    past.cluster.kill(2);
    past.cluster.start_one(2).await;
    check(&door, [(DOCS, &docs), (HITS, &hits)]).await;

    let open = past.cluster.client().await.restore_report(None).await.unwrap().catching_up.remove(0);
    let id = Uuid::from_slice(&open.restore).unwrap();
    let switch = format!("restore switch {id} --bucket backups --s3-endpoint {endpoint} --path-style --prefix");
    let (code, printed) = trefoil(&past.cluster, &format!("{switch} empty")).await;
    assert!(code != 0 && printed.contains("cannot take over"), "{printed}");
    // The mirror must not repair its source.
    let damaged = files.clone();
    past.bucket.fail(move |request| {
        let is_repair = request.method == "PUT" && damaged.iter().any(|file| file.ends_with(&request.path[1..]));
        is_repair.then_some(HttpFault::Answers(403, "AccessDenied"))
    });
    // The plan may read log chunks that were uploaded after the first run.
    succeeds(&past.cluster, &mirror).await;
    expect(&past.cluster, &format!("{switch} copy"), 0, &[]).await;
    loaded(&past.cluster).await;
    let before: BTreeMap<_, _> = (0..KEYS).map(|key| (key, Some(key))).collect();
    let docs: BTreeMap<_, _> = before.clone().into_iter().chain(docs).collect();
    let hits: BTreeMap<_, _> = (0..KEYS).map(|key| (key, Some(11))).chain(hits).collect();
    check(&door, [(DOCS, &docs), (HITS, &hits)]).await;
    assert!(rows(&past.cluster).await == past.model);

    flip(&files);
    let rewind = format!("rewind table app.docs --at {at} --instant --no-undo --yes --json");
    expect(&past.cluster, &rewind, 0, &["\"instant\":true"]).await;
    check(&door, [(DOCS, &before), (HITS, &hits)]).await;
    loaded(&past.cluster).await;
}
