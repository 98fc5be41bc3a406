//! Restore drills on real processes: equal under load, and different once a record is missing under valid checksums.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value;
use trefoil_backup::objects::LogChunk;
use trefoil_model::{Token, VnodeBits};
use trefoil_proto::v1::Consistency::{All, Quorum};
use trefoil_storage::commitlog::Logged;

use crate::cluster::Cluster;
use crate::restore::{Past, delete, text};
use crate::restore_refusals::{expect, trefoil};
use crate::wait::until;

/// A row that is written once, after the backup.
const CANARY: i64 = 1_000_000;

/// Overwrites, deletes and adds expiring rows, until it is dropped.
async fn keep_writing(cluster: &Cluster) {
    let client = cluster.client().await;
    for step in 0..i64::MAX {
        let door = cluster.door(1 + (step % 3) as u32);
        // A write with an unknown outcome must raise no alarm either.
        drop(door.write(step * 7 % 200, step, Quorum).await);
        delete(&door, step * 11 % 200).await;
        let expiring = format!("INSERT INTO app.kv (k, v) VALUES ({}, 1) USING TTL 2", 200 + step % 50);
        drop(client.query(&expiring).send().await);
        // Only limits the load.
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// The archived log chunks that have the canary, each with its bytes without it.
fn chunks_without_canary(past: &Past) -> Vec<(PathBuf, Vec<u8>)> {
    let bits = VnodeBits::new(past.cluster.settings().vnodes.ilog2() as u8).unwrap();
    let rewrite = |path: PathBuf| {
        let key = format!("log/{}", path.to_str()?.rsplit_once("/log/")?.1);
        let chunk = LogChunk::decode(&key, &fs::read(&path).ok()?.into()).ok()?;
        let mut kept: Vec<Logged> = Vec::new();
        let keep = |logged: Logged| {
            kept.extend(Some(logged).filter(|logged| logged.record.token() != Token::of(&CANARY.to_be_bytes())));
            Ok(())
        };
        chunk.for_each(keep).unwrap();
        (chunk.head.records > kept.len() as u64)
            .then(|| (path, LogChunk::new(chunk.head, &kept, bits).encode().to_vec()))
    };
    past.bucket.objects("/log/").into_iter().filter_map(rewrite).collect()
}

async fn json(cluster: &Cluster, words: &str) -> (i32, Value) {
    let (code, printed) = trefoil(cluster, words).await;
    (code, serde_json::from_str(printed.lines().next().unwrap_or_default()).unwrap_or_else(|_| panic!("{printed}")))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drill_is_equal_under_load_and_finds_one_lost_record() {
    let mut past = Past::begin().await;
    expect(&past.cluster, "backup drill", 1, &["there is no full backup"]).await;
    past.live(100).await;
    past.back_up().await;
    let cluster = &past.cluster;
    let door = cluster.door(1);
    until("all replicas write", async || door.write(CANARY, 1, All).await.map_err(text)).await;
    door.apply("CREATE TABLE app.later (k int PRIMARY KEY)").await.unwrap();
    expect(cluster, "backup drill --table app.none", 1, &["no such table"]).await;
    expect(cluster, "backup drill --plan", 0, &["app.kv", "scratch space"]).await;

    let (code, report) = tokio::select! {
        result = json(cluster, "backup drill --json") => result,
        () = keep_writing(cluster) => unreachable!(),
    };
    let kv = &report["tables"][0];
    assert!(code == 0 && kv["table"] == "kv" && kv["verdict"] == "equal", "{report}");
    assert!(kv["rows"].as_u64() > Some(3) && report["estimated_restore_s"].is_u64(), "{report}");
    assert_eq!(report["tables"][1]["verdict"], "equal", "a table that only the logs know");

    let chunks = until("every replica has archived the canary", async || {
        let chunks = chunks_without_canary(&past);
        let logs: BTreeSet<_> = chunks.iter().map(|(path, _)| path.parent()).collect();
        if logs.len() == 3 { Ok(chunks.clone()) } else { Err(format!("{} have", logs.len())) }
    })
    .await;
    chunks.iter().for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
    expect(cluster, "backup drill --table app.kv", 1, &["different", "1 missing, 0 extra, 0 changed"]).await;

    let scratch = cluster.node(3).data_directory().join("drill-scratch");
    assert!(!scratch.exists());
    past.cluster.kill(3);
    fs::create_dir_all(scratch.join("restored/data")).unwrap();
    fs::write(scratch.join("restored/data/left.sst"), "by a crash").unwrap();
    past.cluster.start_one(3).await;
    until("the restarted node shows its results", async || {
        let page = past.cluster.node(3).get("/metrics").await.map_err(text)?;
        let has = |start: &str| page.lines().any(|line| line.starts_with(start));
        let proven = "trefoil_backup_drill_proven_at_seconds{table=\"app.kv\"}";
        let is_shown = has("trefoil_backup_drill_tables_different 1") && has(proven) && !has(&format!("{proven} 0"));
        let status = trefoil(&past.cluster, "status").await.1;
        let is_listed = status.contains("node 3: ALARM drill_different") && status.contains("proven restorable at");
        if is_shown && is_listed { Ok(()) } else { Err(status + &page) }
    })
    .await;
    assert!(!scratch.exists());
}
