//! A damaged object in the bucket is repaired or replaced, is named, and never costs a healthy table.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use serde_json::Value as Json;
use trefoil_backup::objects::{LogChunk, layout};
use trefoil_model::codec::sha256::Sha256;
use trefoil_model::{NodeId, Token};
use trefoil_proto::v1::Consistency::All;
use trefoil_proto::v1::RewindRequest;
use trefoil_s3::local::HttpFault;
use uuid::Uuid;

use crate::before_backup::truncate;
use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::door::statement;
use crate::restore::{Past, app_kv, rows, text};
use crate::restore_refusals::{expect, trefoil};
use crate::wait::until;

/// Rows that fill about ten blocks. [`Past::live`] leaves them alone.
const PADDED: std::ops::Range<i64> = 1_000..1_040;

const DENIED: HttpFault = HttpFault::Answers(403, "AccessDenied");

pub async fn quick_cluster() -> Past {
    let bucket = Bucket::serve().await;
    let mut settings = bucket.settings();
    settings.replication = "report_ms = 200\nclosed_behind_s = 2\n".to_owned();
    Past::of(bucket, Cluster::start_with(1, settings).await).await
}

pub async fn back_up(past: &Past) -> Uuid {
    Uuid::from_slice(&past.back_up().await.backup).unwrap()
}

/// A cluster, its backup, and the SSTables of that.
async fn backed_up() -> (Past, Uuid, Objects) {
    let mut past = quick_cluster().await;
    let door = past.cluster.door(1);
    door.apply("ALTER TABLE app.kv ADD pad blob").await.unwrap();
    for key in PADDED {
        let noise = (0..120).flat_map(|part| Sha256::of(format!("{key}.{part}")));
        let pad = noise.map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat();
        let insert = format!("INSERT INTO app.kv (k, v, pad) VALUES ({key}, 1, 0x{pad})");
        until("all replicas write", async || door.execute(statement(&insert, All)).await.map_err(text)).await;
        past.model.insert(key, 1);
    }
    let backup = back_up(&past).await;
    let files = past.bucket.objects("/obj/").into_iter().map(|path| (path.clone(), fs::read(path).unwrap()));
    let files = Objects(files.collect());
    (past, backup, files)
}

/// Objects with their intact bytes.
struct Objects(Vec<(PathBuf, Vec<u8>)>);

impl Objects {
    fn change(&self, change: impl Fn(&mut Vec<u8>)) {
        for (path, mut bytes) in self.0.iter().cloned() {
            change(&mut bytes);
            fs::write(path, bytes).unwrap();
        }
    }

    fn flip(&self) {
        self.change(|bytes| {
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
        });
    }

    /// Waits until one is intact again and no record is open. If several replicas have uploaded their files, only those
    /// that were read are known to be damaged, so the others are put back here.
    async fn repaired(&self, past: &Past) {
        until("a node repairs the object", async || {
            let is_intact = self.0.iter().any(|(path, bytes)| fs::read(path).is_ok_and(|found| found == *bytes));
            let mut open = past.bucket.objects("/damage/");
            open.retain(|record| fs::read(record).unwrap().len() > 1);
            if is_intact && open.is_empty() { Ok(()) } else { Err(text(open)) }
        })
        .await;
        for (path, bytes) in self.0.iter().filter(|(path, bytes)| fs::read(path).ok().as_ref() != Some(bytes)) {
            fs::write(path, bytes).unwrap();
        }
    }
}

/// Repeats a command while the archive lags, and returns its exit code and output.
async fn once_archived(past: &Past, words: &str) -> (i32, String) {
    until(words, async || {
        let (code, printed) = trefoil(&past.cluster, words).await;
        if code != 0 && printed.contains("the archive reaches only") { Err(printed) } else { Ok((code, printed)) }
    })
    .await
}

async fn json(past: &Past, words: &str) -> Json {
    let (code, printed) = once_archived(past, &format!("{words} --json")).await;
    assert_eq!(code, 0, "{words}: {printed}");
    serde_json::from_str(printed.lines().next().unwrap()).unwrap()
}

async fn keys_of(past: &Past, table: &str) -> BTreeSet<i64> {
    let client = past.cluster.client().await;
    let rows = until("the table is read", async || client.select(table).all().await).await;
    rows.iter().map(|row| row.get("k").unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_that_a_drill_a_verify_or_a_restore_finds_is_uploaded_again_or_not_reused() {
    let (past, backup, files) = backed_up().await;
    let (cluster, verify) = (&past.cluster, format!("backup verify {backup}"));
    files.flip();
    expect(cluster, "backup drill", 1, &["obj/"]).await;
    files.repaired(&past).await;

    // With read-only credentials, the command has a node write the record.
    files.0.iter().for_each(|(path, _)| fs::remove_file(path).unwrap());
    let is_first = AtomicBool::new(true);
    past.bucket.fail(move |request| {
        (request.method == "PUT" && request.path.contains("/damage/") && is_first.swap(false, Relaxed))
            .then_some(DENIED)
    });
    expect(cluster, &verify, 1, &["is missing", "the damage is recorded"]).await;
    files.repaired(&past).await;
    assert!(cluster.client().await.report_backup_damage(vec!["../index".to_owned()]).await.is_err());

    files.flip();
    let restore = json(&past, &format!("restore run --table app.kv --as copy --backup {backup} --yes --no-wait")).await;
    files.repaired(&past).await;
    // It may have finished already.
    trefoil(cluster, &format!("restore cancel {}", restore["restore"].as_str().unwrap())).await;
    expect(cluster, &verify, 0, &["0 problems"]).await;

    // A bucket that forbids overwriting gets the file under another key.
    let paths: Vec<PathBuf> = files.0.iter().map(|(path, _)| path.clone()).collect();
    past.bucket.fail(move |request| {
        (request.method == "PUT" && paths.iter().any(|path| path.ends_with(&request.path[1..]))).then_some(DENIED)
    });
    files.flip();
    expect(cluster, &verify, 1, &["SHA-256 mismatch"]).await;
    expect(cluster, &format!("backup verify {}", back_up(&past).await), 0, &["0 problems"]).await;
    assert_eq!(json(&past, "backup prune --run").await["strangers"], Json::Array(Vec::new()));
    expect(cluster, "backup list", 0, &[&format!("backup {backup} is damaged")]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_instant_rewind_and_its_undo_repair_the_objects_that_they_need() {
    let (mut past, backup, files) = backed_up().await;
    let earlier = past.model.clone();
    past.live(20).await;

    files.flip();
    let rewind = json(&past, &format!("rewind table app.kv --backup {backup} --instant --yes")).await;
    assert!(files.0.iter().all(|(path, bytes)| fs::read(path).unwrap() == *bytes), "it switched to damaged objects");
    assert!(rows(&past.cluster).await == earlier);
    let client = past.cluster.client().await;
    until("every node has loaded the table", async || {
        let report = client.restore_report(None).await.map_err(text)?;
        if report.catching_up.is_empty() { Ok(()) } else { Err(text(report)) }
    })
    .await;

    // Now only the snapshots of the replaced table have the originals.
    files.flip();
    json(&past, &format!("rewind undo {} --yes", rewind["rewind"].as_str().unwrap())).await;
    assert!(rows(&past.cluster).await == past.model);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rewind_pins_the_sstables_that_it_has_no_time_to_read() {
    let (past, id, _) = backed_up().await;
    let client = past.cluster.client().await;
    past.bucket.fail(|request| (request.method == "GET" && request.path.contains("/obj/")).then_some(DENIED));
    let (tables, backup) = (vec![app_kv()], id.as_bytes().to_vec().into());
    let request = RewindRequest { tables, backup, bytes_per_s: 40_000, ..RewindRequest::default() };
    let timeless = RewindRequest { tables: request.tables.clone(), ..RewindRequest::default() };
    let refusal = client.run_rewind(timeless).await.unwrap_err().to_string();
    assert!(refusal.contains("and a time, an event or a backup"), "{refusal}");

    let began = until("the rewind begins", async || client.run_rewind(request.clone()).await).await;
    let rewind = Uuid::from_slice(&began.rewind).unwrap();
    expect(&past.cluster, "snapshot list", 0, &[&format!("rewind-{rewind}")]).await;

    client.cancel_restore(rewind).await.unwrap();
    until("the pins are removed", async || {
        let (code, printed) = trefoil(&past.cluster, "snapshot list").await;
        if code != 0 || printed.contains(&format!("rewind-{rewind}")) { Err(printed) } else { Ok(()) }
    })
    .await;

    // Without the rate limit the SSTables would be read.
    let rewind = format!("rewind table app.kv --backup {id} --no-undo --yes --no-wait");
    expect(&past.cluster, &rewind, 1, &["AccessDenied"]).await;
    expect(&past.cluster, &format!("{rewind} --no-check"), 0, &["were not checked"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rewind_checks_the_origin_that_its_undo_would_read() {
    let (past, backup, files) = backed_up().await;
    // No backup follows the restore.
    past.bucket.fail(|request| (request.method == "PUT" && request.path.contains("/intent/")).then_some(DENIED));
    json(&past, &format!("restore run --table app.kv --as copy --backup {backup} --yes")).await;
    let (at, _) = past.moment();
    past.archived(at).await;

    // Without records, the load cannot have the objects repaired.
    past.bucket.fail(|request| {
        let is_denied = request.path.contains("/intent/") || request.path.contains("/damage/");
        (request.method == "PUT" && is_denied).then_some(DENIED)
    });
    files.flip();
    json(&past, &format!("rewind table app.copy --at {at} --yes --no-wait")).await;
    assert!(files.0.iter().all(|(path, bytes)| fs::read(path).unwrap() == *bytes), "the origin was not repaired");
}

/// Waits until no node has the SSTables of the backup, so that none can repair them.
async fn compact(past: &mut Past) {
    let door = past.cluster.door(1);
    until("all replicas write", async || door.write(1, 1, All).await.map_err(text)).await;
    past.model.insert(1, 1);
    for node in 1..=3 {
        door.flush(node).await;
    }
    expect(&past.cluster, "compaction run app.kv", 0, &[]).await;
    until("every node has one SSTable and no snapshot", async || {
        let count =
            |node, directory| fs::read_dir(past.cluster.node(node).data_directory().join(directory)).unwrap().count();
        let counts = [1, 2, 3].map(|node| (count(node, "store/data"), count(node, "store/snapshots")));
        if counts == [(1, 0); 3] { Ok(()) } else { Err(text(counts)) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_beyond_repair_is_named_refused_replaced_and_skipped_on_request() {
    let (mut past, backup, files) = backed_up().await;
    compact(&mut past).await;
    files.flip();
    let (cluster, named) = (&past.cluster, format!("backup {backup}"));
    let restore = format!("--table app.kv --as copy --backup {backup}");
    let plan = json(&past, &format!("restore plan {restore} --skip-damaged")).await;
    assert_eq!(plan["lost_ranges"][0]["table"], "app.kv", "damage without a record: {plan}");

    // No backup can replace it yet.
    past.bucket.fail(|request| (request.method == "PUT" && request.path.contains("/intent/")).then_some(DENIED));
    let rewind = format!("rewind table app.kv --backup {backup} --yes");
    let (code, printed) = once_archived(&past, &format!("{rewind} --instant")).await;
    assert!(code != 0 && printed.contains(&named) && printed.contains("--skip-damaged"), "{printed}");
    expect(cluster, &format!("{rewind} --skip-damaged"), 1, &["could not be undone", "is damaged", "--no-undo"]).await;
    let partition = format!("rewind partitions app.kv {{\"k\":1}} --at {} --yes", plan["at_us"]);
    expect(cluster, &partition, 1, &["could not be undone", "is damaged"]).await;
    assert!(rows(cluster).await == past.model);
    expect(cluster, &format!("restore plan {restore}"), 1, &[&named, "obj/"]).await;
    assert!(json(&past, "backup list").await["damaged_objects"][0].is_string());
    until("the alarm is raised", async || {
        let (_, printed) = trefoil(cluster, "status").await;
        if printed.contains("backup_damaged") { Ok(()) } else { Err(printed) }
    })
    .await;

    past.bucket.fail(|_| None);
    let client = cluster.client().await;
    let replacement = until("another backup is taken", async || {
        let backups = client.backups_complete().await.map_err(text)?;
        backups.into_iter().find(|it| it.tag == "damage").ok_or_else(|| "there is none".to_owned())
    })
    .await;
    let (replacement, endpoint) = (Uuid::from_slice(&replacement.backup).unwrap(), past.bucket.place().endpoint);
    let mirror = format!("backup mirror --to backups --to-prefix copy --to-endpoint {endpoint} --to-path-style");
    expect(cluster, &mirror, 1, &["everything was copied except"]).await;
    let copy = format!("--bucket backups --prefix copy --s3-endpoint {endpoint} --path-style --cluster {}", past.id);
    expect(cluster, &format!("backup verify {replacement} {copy}"), 0, &["0 problems"]).await;

    let result = json(&past, &format!("restore run {restore} --skip-damaged --yes")).await;
    let (found, lost) = (keys_of(&past, "app.copy").await, &result["lost_ranges"][0]);
    let lost = lost["first_token"].as_i64().unwrap()..=lost["last_token"].as_i64().unwrap();
    let reported: Vec<i64> = PADDED.filter(|key| lost.contains(&Token::of(&key.to_be_bytes()).0)).collect();
    assert!((1..=6).contains(&reported.len()), "one block has {reported:?}");
    assert!(PADDED.into_iter().all(|key| found.contains(&key) || reported.contains(&key)), "{found:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rewind_is_undone_without_loss_after_damage_beyond_repair() {
    let (mut past, backup, files) = backed_up().await;
    compact(&mut past).await;
    let rewind = json(&past, &format!("rewind table app.kv --backup {backup} --yes")).await;
    let client = past.cluster.client().await;
    until("every node has loaded the table", async || {
        let report = client.restore_report(None).await.map_err(text)?;
        if report.catching_up.is_empty() { Ok(()) } else { Err(text(report)) }
    })
    .await;

    files.flip();
    json(&past, &format!("rewind undo {} --no-undo --yes", rewind["rewind"].as_str().unwrap())).await;
    assert!(rows(&past.cluster).await == past.model);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_undo_skips_damage_beyond_repair_on_request() {
    let (mut past, _, files) = backed_up().await;
    compact(&mut past).await;
    let event = truncate(&past.cluster).await;
    // The comparison reads the old rows of these keys, and so the damaged block.
    let door = past.cluster.door(1);
    for key in PADDED {
        until("all replicas write", async || door.write(key, 2, All).await.map_err(text)).await;
        past.model.insert(key, 2);
    }

    files.flip();
    let undo = format!("undo {event} --accept-purged-deletes --yes");
    expect(&past.cluster, &undo, 1, &["obj/"]).await;
    let result = json(&past, &format!("{undo} --skip-damaged")).await;
    assert_eq!(result["lost_ranges"][0]["table"], "app.kv", "{result}");
    assert!(result["overlaps"][0]["rows"].as_u64().unwrap() >= 34, "intact blocks were not compared: {result}");
    assert!(rows(&past.cluster).await == past.model);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_log_chunk_stops_neither_restores_nor_archiving() {
    let mut past = quick_cluster().await;
    let backup = back_up(&past).await;
    past.live(30).await;
    let (at, model) = past.moment();
    let log = format!("/{}", layout::log_of(NodeId(1)));
    let read = |path: PathBuf| (path.clone(), fs::read(path).unwrap());
    until("every log reaches the writes", async || {
        let reaches = |node| {
            let (path, bytes) = read(past.bucket.objects(&layout::log_of(NodeId(node))).pop().unwrap());
            let key = layout::log_of(NodeId(node)) + path.file_name().unwrap().to_str().unwrap();
            LogChunk::decode(&key, &bytes.into()).is_ok_and(|chunk| chunk.head.reported.0 >= at)
        };
        (1..=3).all(reaches).then_some(()).ok_or("one does not")
    })
    .await;
    past.cluster.kill(1);
    let chunks = Objects(past.bucket.objects(&log).into_iter().map(read).collect());

    // The other replicas have the records.
    chunks.change(|bytes| *bytes.last_mut().unwrap() ^= 1);
    let restore = format!("restore run --table app.kv --at {at} --backup {backup} --yes --as");
    expect(&past.cluster, &format!("{restore} skipped --skip-damaged"), 0, &["log chunk log/00000001/"]).await;
    assert!(keys_of(&past, "app.skipped").await.iter().eq(model.keys()));

    // A plan that meets a damaged header avoids it at once.
    chunks.change(|bytes| bytes[40] ^= 1);
    expect(&past.cluster, &format!("{restore} avoided"), 0, &["the log of node 1 is not read"]).await;
    assert!(keys_of(&past, "app.avoided").await.iter().eq(model.keys()));

    past.cluster.start_one(1).await;
    until("node 1 archives again", async || {
        (past.bucket.objects(&format!("{}{log}", past.id)).len() > chunks.0.len() + 1)
            .then_some(())
            .ok_or("it does not")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_restore_avoids_a_damaged_log_chunk_that_cannot_be_recorded() {
    let mut past = quick_cluster().await;
    let backup = back_up(&past).await;
    let log = format!("/{}", layout::log_of(NodeId(1)));
    let earlier = past.bucket.objects(&log);
    past.live(100).await;
    past.archived(past.moment().0).await;
    let mut chunks = past.bucket.objects(&log);
    chunks.retain(|path| !earlier.contains(path));
    let largest = chunks.into_iter().max_by_key(|path| fs::metadata(path).map_or(0, |it| it.len())).unwrap();

    // A plan reads the last chunks in full, but only a load reads the earlier ones.
    past.live(10).await;
    past.archived(past.moment().0).await;
    let (at, model) = past.moment();
    past.archived(at).await;

    past.bucket.fail(|request| (request.method == "PUT" && request.path.contains("/damage/")).then_some(DENIED));
    let mut bytes = fs::read(&largest).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&largest, bytes).unwrap();

    let restore = format!("restore run --table app.kv --as copy --at {at} --backup {backup} --yes");
    let stalled = json(&past, &format!("{restore} --no-wait")).await;
    until("the load stops at the chunk", async || {
        let (_, printed) = trefoil(&past.cluster, "restore status").await;
        if printed.contains("log/00000001/") { Ok(()) } else { Err(printed) }
    })
    .await;
    expect(&past.cluster, &format!("restore cancel {}", stalled["restore"].as_str().unwrap()), 0, &[]).await;

    expect(&past.cluster, &restore, 0, &["the log of node 1 is not read"]).await;
    assert!(keys_of(&past, "app.copy").await.iter().eq(model.keys()));
    assert_eq!(past.bucket.objects("/damage/"), Vec::<PathBuf>::new());
}
