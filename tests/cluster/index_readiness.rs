//! Indexes and views are ready when a rebuild or a rewind ends, and are served from the bucket in an instant restore.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_backup::objects::{Part, layout};
use trefoil_model::NodeId;
use trefoil_proto::v1::Consistency::All;
use trefoil_proto::v1::IndexReport;
use trefoil_proto::v1::value::Kind;
use uuid::Uuid;

use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::door::statement;
use crate::index_builds::{create_index, keys, reports};
use crate::process::Settings;
use crate::restore::{Past, text};
use crate::restore_refusals::{expect, trefoil};
use crate::streaming::{load, lose_files, until_rebuilt};
use crate::wait::until;

/// The size of the table.
const MIB: u64 = 4;

async fn run(cluster: &Cluster, cql: &str) {
    until(cql, async || cluster.door(1).execute(statement(cql, All)).await.map_err(text)).await;
}

async fn create_view(cluster: &Cluster, name: &str, key: &str) {
    let select = "SELECT * FROM app.blobs WHERE n IS NOT NULL AND k IS NOT NULL";
    run(cluster, &format!("CREATE MATERIALIZED VIEW IF NOT EXISTS app.{name} AS {select} PRIMARY KEY ({key})")).await;
}

/// The table `app.blobs` with the index `by_v` and the view `by_n`, both built, and its backup.
async fn backed_up() -> (Past, Uuid) {
    let bucket = Bucket::serve().await;
    let replication = "report_ms = 200\nclosed_behind_s = 2\n".to_owned();
    let mut settings = Settings { replication, storage: String::new(), ..bucket.settings() };
    // The nodes would repair a damaged backup from the snapshot of a dropped table.
    settings.backup.push_str("[snapshots]\nbefore_drop = false\n");
    let cluster = Cluster::start_with(1, settings).await;
    load(&cluster, MIB, 16 << 10).await;
    create_index(&cluster, "app.blobs", "n").await;
    create_view(&cluster, "by_n", "n, k").await;
    until("both are built", async || {
        let all = with_data(&cluster, 2).await;
        if all.iter().all(|index| index.unindexed_bytes == 0) { Ok(()) } else { Err(text(all)) }
    })
    .await;

    let past = Past::of(bucket, cluster).await;
    let backup = Uuid::from_slice(&past.back_up().await.backup).unwrap();
    (past, backup)
}

/// The first reports in which each node has so many indexes and views, all with data.
async fn with_data(cluster: &Cluster, count: usize) -> Vec<IndexReport> {
    until("all nodes report their indexes", async || {
        let all = reports(cluster).await?;
        let has_data = all.iter().all(|index| index.indexed_bytes + index.unindexed_bytes > 0);
        if has_data && all.len() == 3 * count { Ok(all) } else { Err(text(all)) }
    })
    .await
}

async fn assert_finds(cluster: &Cluster, node: u32, key: i64) {
    for table in ["blobs", "by_n"] {
        let query = format!("SELECT k FROM app.{table} WHERE n = {key}");
        assert_eq!(until(&query, async || keys(cluster, node, &query).await).await, [key], "{query}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rebuild_and_a_rewind_end_with_their_index_files() {
    let (mut past, backup) = backed_up().await;
    let assert_ready = async |cluster: &Cluster| {
        let all = with_data(cluster, 2).await;
        assert!(all.iter().all(|index| index.unindexed_bytes == 0), "{all:?}");
        assert_finds(cluster, 2, 7).await;
    };

    // The background job of this node would take seconds.
    past.cluster.node(2).add_settings("[compaction]\nmib_per_s = 1\n");
    lose_files(&mut past.cluster).await;
    until_rebuilt(&past.cluster).await;
    assert_ready(&past.cluster).await;

    expect(&past.cluster, &format!("rewind table app.blobs --backup {backup} --no-undo --yes"), 0, &[]).await;
    assert_ready(&past.cluster).await;
}

/// The objects of a backup's SSTables, and those of its index files.
fn objects(past: &Past, backup: Uuid) -> [BTreeSet<PathBuf>; 2] {
    let mut objects = [BTreeSet::new(), BTreeSet::new()];
    for node in past.cluster.ids() {
        let key = layout::part(backup, NodeId(node));
        let Some(object) = past.bucket.object(&format!("{}/{key}", past.id)) else { continue };
        let part = Part::decode(&key, &object).unwrap();
        for file in &part.files {
            let is_index = part.sections.index_files.contains_key(&file.meta.id);
            objects[usize::from(is_index)].extend(past.bucket.objects(&file.key()));
        }
        assert_eq!(3 * part.sections.index_files.len(), 2 * part.files.len(), "borrowed SSTables have index files too");
    }
    objects
}

#[tokio::test(flavor = "multi_thread")]
async fn an_instant_restore_serves_indexes_and_views_from_the_backup() {
    let (past, backup) = backed_up().await;
    let (cluster, [sstables, index_files]) = (&past.cluster, objects(&past, backup));
    let scan = async || cluster.door(1).execute(statement("SELECT k FROM app.blobs", All)).await.map_err(text);
    let last = until("the keys are read", scan).await.rows.pop().unwrap().values.remove(0).kind;
    let Some(Kind::Integer(last)) = last else { panic!("{last:?} is no key") };
    create_view(cluster, "late", "k, n").await;
    with_data(cluster, 3).await;
    let (at, _) = past.moment();
    past.archived(at).await;

    let endpoint = past.bucket.place().endpoint;
    let mirror = format!("backup mirror --to backups --to-prefix copy --to-endpoint {endpoint} --to-path-style");
    expect(cluster, &mirror, 0, &[]).await;
    assert_eq!(objects(&past, backup)[1].len(), 2 * index_files.len(), "the mirror has the index files");

    let lost = index_files.first().unwrap();
    std::fs::remove_file(lost).unwrap();
    let verify = format!("backup verify {backup}");
    let (code, printed) = trefoil(cluster, &verify).await;
    assert!(code != 0 && printed.contains(lost.file_name().unwrap().to_str().unwrap()), "{printed}");
    until("the index file is uploaded again", async || lost.exists().then_some(()).ok_or("it is missing")).await;
    expect(cluster, &verify, 0, &[]).await;

    // With its first block damaged, no SSTable can be loaded or scanned.
    for path in &sstables {
        let mut bytes = std::fs::read(path).unwrap();
        bytes[40] ^= 1;
        std::fs::write(path, bytes).unwrap();
    }
    run(cluster, "DROP KEYSPACE IF EXISTS app").await;
    let (code, printed) = trefoil(cluster, &format!("restore run --keyspace app --at {at} --instant --yes")).await;
    assert!(code == 0 && printed.contains("view app.late: the backup lacks"), "{printed}");
    assert!(!printed.contains("app.by_"), "{printed}");
    for index in with_data(cluster, 3).await {
        assert_eq!(index.unindexed_bytes > 0, index.name == "late", "{index:?}");
    }

    let gets = Arc::new(AtomicU64::new(0));
    let counted = gets.clone();
    past.bucket.fail(move |request| {
        counted.fetch_add(u64::from(request.method == "GET" && request.path.contains("/obj/")), Relaxed);
        None
    });
    assert_finds(cluster, 1, last).await;
    assert!(gets.load(Relaxed) > 0, "the rows are local");
}
