//! One replica holds another value than the others under the same timestamp, as after a memory fault.

use std::time::UNIX_EPOCH;

use trefoil_model::{CellKind, PartitionKey, Vnode, VnodeBits};
use trefoil_proto::v1::Consistency::{self, All, LocalOne, Quorum};
use uuid::Uuid;

use crate::cluster::Cluster;
use crate::damaged::file_of;
use crate::door::statement;
use crate::plant::{Planter, bigint};
use crate::process::Settings;
use crate::replication::{fast, metric};
use crate::restore::{Past, text};
use crate::restore_refusals::{expect, trefoil};
use crate::wait::until;

/// Gives node 2 the value 900 and the others 100, in a cell of this age.
pub async fn plant(cluster: &Cluster, key: i64, age_s: i64) {
    plant_values(cluster, key, age_s, [100, 900, 100]).await;
}

async fn plant_values(cluster: &Cluster, key: i64, age_s: i64, values: [i64; 3]) {
    let planter = Planter::new(cluster, "app.kv").await;
    let mut mutation = planter.cell(key, &[], "v", CellKind::Live(bigint(0)));
    mutation.rows[0].1.cells[0].1.timestamp.0 -= age_s * 1_000_000;
    for (node, value) in (1..).zip(values) {
        mutation.rows[0].1.cells[0].1.kind = CellKind::Live(bigint(value));
        planter.plant(node, std::slice::from_ref(&mutation)).await;
    }
}

async fn reads_return_the_majority_and_overwrite_nothing(cluster: &Cluster, key: i64) {
    for (node, level) in [Quorum, All].into_iter().flat_map(|level| (1..=3).map(move |node| (node, level))) {
        let read = until("the replicas answer", async || cluster.door(node).read(key, level).await.map_err(text)).await;
        assert_eq!(read, Some(100), "at {level:?} through node {node}");
    }

    assert_own_values(cluster, &[(1, 100), (2, 900), (3, 100)], key).await;
}

async fn is_refused(cluster: &Cluster, level: Consistency) {
    until("the read names the conflict", async || {
        let refusal = cluster.door(1).read(7, level).await.unwrap_err().message;
        if refusal.contains("hold different values") { Ok(()) } else { Err(refusal) }
    })
    .await;
}

async fn assert_own_values(cluster: &Cluster, values: &[(u32, i64)], key: i64) {
    for &(node, value) in values {
        until("the node shows its own value", async || match cluster.door(node).read(key, LocalOne).await {
            Ok(Some(found)) if found == value => Ok(()),
            other => Err(text(other)),
        })
        .await;
    }
}

pub async fn await_alarm(cluster: &Cluster, is_raised: bool) {
    let client = cluster.client().await;
    until("all nodes agree on the alarm", async || {
        let status = client.status().await.map_err(|error| error.to_string())?;
        let reports = status.nodes.iter().filter_map(|node| node.report.as_ref());
        let agreeing = reports.filter(|it| it.alarms.iter().any(|alarm| alarm.name == "replica_conflict") == is_raised);
        if agreeing.count() == 3 { Ok(()) } else { Err(trefoil(cluster, "status").await.1) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_audit_names_a_conflict_and_both_values_stay_until_the_cell_is_written_again() {
    let mut cluster = Cluster::start(1).await;
    plant(&cluster, 7, 0).await;

    let writes = async {
        let door = cluster.door(3);
        for value in 0..i64::MAX {
            drop(door.write(100 + value % 64, value, Quorum).await);
        }
    };
    let named = [r#"app.kv {"k": 7}, column v: the odd value is on node 2"#];
    tokio::select! {
        () = writes => {}
        () = expect(&cluster, "repair start --wait", 1, &named) => {}
    }
    expect(&cluster, "repair status --json", 0, &[r#""odd_nodes":[2]"#, r#""key":{"k":7}"#]).await;

    await_alarm(&cluster, true).await;
    cluster.kill_all();
    cluster.start_all().await;
    cluster.whole().await;
    await_alarm(&cluster, true).await;
    reads_return_the_majority_and_overwrite_nothing(&cluster, 7).await;

    cluster.door(1).write(7, 100, All).await.unwrap();
    assert_eq!(cluster.door(2).read(7, All).await.unwrap(), Some(100));
    expect(&cluster, "repair start --wait", 0, &[]).await;
    await_alarm(&cluster, false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_avoids_the_odd_replica_or_names_the_cell() {
    let past = Past::begin().await;
    let cluster = &past.cluster;
    // Node 1 is in the zone whose files a backup has.
    plant_values(cluster, 7, 0, [900, 100, 100]).await;
    let early = Uuid::from_slice(&past.back_up().await.backup).unwrap();
    expect(cluster, "repair start --wait", 1, &["the odd value is on node 1"]).await;
    await_alarm(cluster, true).await;
    past.back_up().await;

    let at = UNIX_EPOCH.elapsed().unwrap().as_micros() as i64;
    past.archived(at).await;
    expect(cluster, &format!("restore run --table app.kv --as healthy --at {at} --yes"), 0, &[]).await;
    expect(cluster, "scan app.healthy --consistency all --json", 0, &[r#""v":100"#]).await;

    let token = PartitionKey::from_bytes(bigint(7)).token().0;
    let cell = format!("column v of app.kv may get a corrupted value in the partition with token {token}");
    let restore = format!("restore run --table app.kv --as early --backup {early} --at {at} --yes");
    expect(cluster, &restore, 1, &[&cell, "--skip-damaged"]).await;
    expect(cluster, &format!("{restore} --json"), 1, &[r#""hazard":"CONFLICT""#]).await;
    expect(cluster, &format!("{restore} --skip-damaged"), 0, &[&cell]).await;
}

/// Row 7 has an odd value on node 1, and row 8 is healthy. Both are deleted after the returned time.
async fn delete_a_row_in_conflict(is_audited_first: bool) -> (Past, i64) {
    let past = Past::begin().await;
    let cluster = &past.cluster;
    let audit = async || {
        expect(cluster, "repair start --wait", 1, &["the odd value is on node 1"]).await;
        await_alarm(cluster, true).await;
    };
    let door = cluster.door(1);
    door.apply("CREATE TABLE app.other (k bigint PRIMARY KEY, v bigint) WITH timestamps = 'any'").await.unwrap();
    plant_values(cluster, 7, 0, [900, 100, 100]).await;
    door.write(8, 200, All).await.unwrap();

    if is_audited_first {
        audit().await;
    }
    // After a backdated write, readers of a backup merge all copies of the keyspace.
    door.execute(statement("INSERT INTO app.other (k, v) VALUES (1, 1) USING TIMESTAMP 1000", All)).await.unwrap();
    past.back_up().await;
    let at = past.moment().0;
    if !is_audited_first {
        audit().await;
    }

    for key in [7, 8] {
        door.execute(statement(&format!("DELETE FROM app.kv WHERE k = {key}"), All)).await.unwrap();
    }
    (past, at)
}

async fn only_the_healthy_row_is_back(cluster: &Cluster) {
    assert_eq!(cluster.door(1).read(7, All).await.unwrap(), None);
    assert_eq!(cluster.door(1).read(8, All).await.unwrap(), Some(200));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revert_skips_a_row_whose_old_value_may_be_corrupted() {
    for is_audited_first in [true, false] {
        let (past, at) = delete_a_row_in_conflict(is_audited_first).await;
        let revert = format!("revert app.kv --since {at} --until {} --yes", past.moment().0);
        expect(&past.cluster, &revert, 1, &[r#"skipped row {"k":7}: the replicas were in conflict"#]).await;
        only_the_healthy_row_is_back(&past.cluster).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rewind_refuses_a_partition_whose_old_value_may_be_corrupted() {
    for is_audited_first in [true, false] {
        let (past, at) = delete_a_row_in_conflict(is_audited_first).await;
        let rewind = format!(r#"rewind partitions app.kv {{"k":7}} {{"k":8}} --at {at} --yes"#);
        let refused = r#"refused {"k":7}: the replicas were in conflict over a value of column v"#;
        expect(&past.cluster, &rewind, 1, &[refused]).await;
        only_the_healthy_row_is_back(&past.cluster).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn export_and_get_refuse_the_value_that_loads_refuse() {
    let (past, at) = delete_a_row_in_conflict(true).await;
    let cell = "column v of app.kv may get a corrupted value";

    for load in ["restore run --table app.kv --as copy", "rewind table app.kv"] {
        expect(&past.cluster, &format!("{load} --at {at} --yes"), 1, &[cell, "--skip-damaged"]).await;
    }
    for read in ["backup export app.kv", r#"backup get app.kv {"k":7}"#] {
        expect(&past.cluster, &format!("{read} --at {at}"), 1, &[cell, "--skip-damaged"]).await;
        let accepted = format!("{read} --at {at} --skip-damaged");
        expect(&past.cluster, &accepted, 0, &[r#""v":900"#, &format!("warning: {cell}")]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_does_not_spread_an_old_conflict_that_no_audit_has_found() {
    let replication = "report_ms = 200\nclosed_behind_s = 2\npurge_after_s = 6\n".to_owned();
    let mut cluster = Cluster::start_with(1, Settings { replication, ..Settings::default() }).await;
    plant(&cluster, 7, 30 * 86_400).await;
    // Reads at ALL fail until a reconciled watermark shows that no write of that age is missing.
    reads_return_the_majority_and_overwrite_nothing(&cluster, 7).await;

    cluster.kill(3);
    is_refused(&cluster, Quorum).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_does_not_spread_a_recent_conflict() {
    let mut cluster = Cluster::start(1).await;
    plant(&cluster, 7, 0).await;
    let read = until("the replicas answer", async || cluster.door(2).read(7, Quorum).await.map_err(text)).await;
    assert_eq!(read, Some(100));
    is_refused(&cluster, All).await;

    cluster.kill(3);
    is_refused(&cluster, Quorum).await;
    assert_own_values(&cluster, &[(1, 100), (2, 900)], 7).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_writes_with_one_timestamp_the_greater_wins_even_if_most_replicas_missed_it() {
    let mut cluster = Cluster::start(1).await;
    let timestamp = UNIX_EPOCH.elapsed().unwrap().as_micros();
    let insert = |value| format!("INSERT INTO app.kv (k, v) VALUES (7, {value}) USING TIMESTAMP {timestamp}");
    cluster.door(1).execute(statement(&insert(100), All)).await.unwrap();

    cluster.kill(2);
    cluster.kill(3);
    cluster.door(1).execute(statement(&insert(900), LocalOne)).await.unwrap();
    cluster.kill(1);
    cluster.start_all().await;

    let read = until("the replicas answer", async || cluster.door(2).read(7, All).await.map_err(text)).await;
    assert_eq!(read, Some(900));
    assert_own_values(&cluster, &[(1, 900), (2, 900), (3, 900)], 7).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rebuild_keeps_both_values_of_a_conflict_and_raises_the_alarm() {
    let mut cluster = Cluster::start_with(1, Settings { vnodes: 8, ..fast() }).await;
    plant(&cluster, 7, 0).await;
    cluster.door(3).flush(3).await;

    cluster.kill(3);
    std::fs::remove_file(file_of(&cluster, 3)).unwrap();
    cluster.start_one(3).await;

    await_alarm(&cluster, true).await;
    assert_own_values(&cluster, &[(1, 100), (2, 900)], 7).await;
    expect(&cluster, "repair start --wait", 1, &[]).await;
    expect(&cluster, "repair status --json", 0, &[r#""odd_nodes":[1,2,3]"#]).await;

    cluster.door(1).write(7, 100, All).await.unwrap();
    expect(&cluster, "repair start --wait", 0, &[]).await;
    await_alarm(&cluster, false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fill_brings_the_winner_of_a_real_tie_but_no_corrupted_value() {
    let settings = fast();
    let storage = settings.storage.clone() + "log_kept_mib = 0\n";
    let mut cluster = Cluster::start_with(1, Settings { storage, ..settings }).await;
    cluster.pause_hints().await;
    cluster.door(1).apply("ALTER TABLE app.kv ADD w bigint").await.unwrap();

    // Each key is in another vnode, and each source is the odd one for one of them.
    let quarter = |key: &i64| VnodeBits::new(2).unwrap().vnode(PartitionKey::from_bytes(bigint(*key)).token());
    let [first, second, real] = [0, 1, 2].map(|at| (0..100).find(|key| quarter(key) == Vnode(at)).unwrap());
    let timestamp = UNIX_EPOCH.elapsed().unwrap().as_micros();
    let update = |change: &str, key: i64, level: Consistency| {
        statement(&format!("UPDATE app.kv USING TIMESTAMP {timestamp} SET {change} WHERE k = {key}"), level)
    };
    plant_values(&cluster, first, 0, [900, 100, 100]).await;
    plant_values(&cluster, second, 0, [100, 900, 100]).await;
    cluster.door(1).execute(update("v = 100", real, All)).await.unwrap();

    cluster.terminate(3).await;
    for (change, key) in [("w = 1", first), ("w = 1", second), ("v = 900", real)] {
        cluster.door(1).execute(update(change, key, Quorum)).await.unwrap();
    }
    for id in [1, 2] {
        cluster.terminate(id).await;
        let hints = cluster.node(id).data_directory().join("hints");
        if hints.exists() {
            std::fs::remove_dir_all(hints).unwrap();
        }
        cluster.start_one(id).await;
    }

    cluster.start_one(3).await;
    until("node 3 has filled the vnodes", async || {
        match metric(&cluster, 3, "replication_vnodes_compared_total").await {
            filled if filled >= 3.0 => Ok(()),
            filled => Err(format!("{filled} are filled")),
        }
    })
    .await;
    for (key, value) in [(first, 100), (second, 100), (real, 900)] {
        assert_own_values(&cluster, &[(3, value)], key).await;
    }
}
