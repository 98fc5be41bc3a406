//! A table with many SSTables stops no other table.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use trefoil_proto::v1::Consistency::{All, Quorum};
use trefoil_proto::v1::change::Op;
use trefoil_proto::v1::value::Kind;
use trefoil_proto::v1::{CellWrite, Change, Consistency, Error, MutateRequest, Mutation, RowWrite, TableRef};

use crate::cluster::Cluster;
use crate::compaction::{BIG, write_big};
use crate::door::{Door, options, value};
use crate::process::Settings;
use crate::wait::until;

const SERIES: &str = "CREATE TABLE app.series (p int, c int, b blob, PRIMARY KEY (p, c)) \
    WITH compaction = {'window_s': 3600} AND timestamps = 'any' AND purge_by = 'deletion_time'";

const WINDOWS: i64 = 205;

/// Writes rows of 8 KiB that do not compress into an hourly window of the year 2100.
async fn write_window(door: &Door, window: i64, rows: i64, level: Consistency) -> Result<(), Error> {
    let mut random = StdRng::seed_from_u64(window as u64);
    let timestamp_us = Some((4_102_444_800 + window * 3_600) * 1_000_000);
    let changes = (0..rows).map(|row| {
        let bytes: Vec<u8> = (0..1_024).flat_map(|_| random.random::<u64>().to_le_bytes()).collect();
        let cells = vec![CellWrite::set("b", value(Kind::Blob(bytes.into())))];
        let insert = RowWrite { clustering: vec![value(Kind::Integer(window * 100 + row))], cells };
        Change { op: Some(Op::Insert(insert)), timestamp_us, ..Change::default() }
    });
    let table = Some(TableRef { keyspace: "app".to_owned(), name: "series".to_owned(), ..TableRef::default() });
    let mutation = Mutation { table, partition: vec![value(Kind::Integer(1))], changes: changes.collect() };
    door.mutate(MutateRequest { options: options(level), mutation: Some(mutation) }).await.map(drop)
}

/// The message of a node's alarm, if both `status` and `/healthz` show it.
pub async fn alarm(cluster: &Cluster, id: u32, name: &str) -> Result<String, String> {
    let nodes = cluster.client().await.status().await.map_err(|error| error.to_string())?.nodes;
    let reports = nodes.into_iter().filter(|node| node.node.as_ref().unwrap().id == id).filter_map(|node| node.report);
    let alarm = reports.flat_map(|report| report.alarms).find(|alarm| alarm.name == name).ok_or("it is not raised")?;
    let health = cluster.node(id).get("/healthz").await.unwrap();
    if health.contains(&alarm.message) { Ok(alarm.message) } else { Err(health) }
}

fn small_memtables() -> Settings {
    Settings { storage: "segment_mib = 48\nmemtable_mib = 8\ncache_mib = 8\n".to_owned(), ..Settings::default() }
}

/// Gives node 1 an SSTable in each window, and a slow compaction.
async fn with_windows(zones: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepare_in(zones, small_memtables());
    cluster.node(1).add_settings("[compaction]\nthreads = 1\nmib_per_s = 1\n");
    cluster.begin().await;
    let door = cluster.door(1);
    door.apply(SERIES).await.unwrap();
    for window in 0..WINDOWS {
        // So large that the first merges will take a quarter of a minute.
        write_window(&door, window, 32, All).await.unwrap();
        door.flush(1).await;
    }
    cluster
}

/// Makes all files due, and adds more until a write is refused.
async fn outrun_compaction(door: &Door) -> Error {
    door.apply("ALTER TABLE app.series WITH compaction = {'scaling': 'T4'}").await.unwrap();
    until("a write is refused", async || {
        door.flush(1).await;
        write_window(door, WINDOWS, 32, All).await.err().ok_or("it was accepted")
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn many_windows_stop_nothing_and_a_real_backlog_stops_only_its_table() {
    let cluster = with_windows(&["z1"]).await;
    let door = cluster.door(1);
    door.apply(BIG).await.unwrap();
    // More than the memtables hold.
    for partition in 0..20 {
        write_big(&door, partition, None).await;
    }
    write_window(&door, WINDOWS, 1, All).await.unwrap();
    assert!(alarm(&cluster, 1, "compaction_behind").await.is_err());

    let refused = outrun_compaction(&door).await;
    assert!(refused.message.contains("writes to table app.series outrun its compaction on n1"), "{refused:?}");
    let message = until("the alarm is raised", async || alarm(&cluster, 1, "compaction_behind").await).await;
    assert!(message.contains("app.series") && message.contains("compaction.mib_per_s"), "{message}");
    for partition in 20..40 {
        write_big(&door, partition, None).await;
    }
    door.apply("ALTER TABLE app.series WITH compaction = {'window_s': 3600}").await.unwrap();
    until("writes resume", async || write_window(&door, 0, 1, All).await.map_err(|error| error.message)).await;
    assert!(alarm(&cluster, 1, "compaction_behind").await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn one_replica_with_a_backlog_fails_no_quorum_and_no_other_table() {
    let cluster = with_windows(&["z1", "z2", "z3"]).await;
    let refused = outrun_compaction(&cluster.door(2)).await;
    assert!(refused.message.contains("n1: overloaded"), "{refused:?}");
    for id in cluster.ids() {
        write_window(&cluster.door(id), WINDOWS, 1, Quorum).await.unwrap();
        cluster.door(id).write(1, 1, All).await.unwrap();
    }
}
