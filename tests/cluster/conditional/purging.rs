//! Conditional deletions that are interrupted, and completed after their table's lateness while a replica is down.

use std::cell::Cell;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use trefoil_proto::v1::Consistency::{All, One, Quorum};
use trefoil_proto::v1::cluster_client::ClusterClient;
use trefoil_proto::v1::{CompactRequest, CompactionRequest, TableRef};
use trefoil_server::dev::Wan;

use super::{patient_client, serial_value};
use crate::cluster::Cluster;
use crate::door::{Door, answer, statement, timed};
use crate::process::Settings;
use crate::replication::{fast, flush_and_compact, metric};
use crate::restore::text;
use crate::voters::apply;
use crate::wait::until;

const KEYS: i64 = 48;

/// A busy machine may miss the ten seconds in which a proposal is below the watermark and not yet settled.
const ATTEMPTS_MAX: usize = 4;

/// Starts deletions at intervals, and kills all nodes once one has ended. The others are then in every phase.
async fn interrupt_deletions(cluster: &mut Cluster) {
    let (door, has_ended) = (cluster.door(1), Cell::new(false));
    let delete = async |key: i64| {
        tokio::time::sleep(Duration::from_millis(15 * key as u64)).await;
        let _ = door.execute(statement(&format!("DELETE FROM app.kv WHERE k = {key} IF EXISTS"), Quorum)).await;
        has_ended.set(true);
    };
    let kill = async {
        until("a deletion ends", async || has_ended.get().then_some(()).ok_or("not yet")).await;
        // This tombstone shows when the others are old enough to be purged.
        let control = statement("DELETE FROM plain.control WHERE k = 0", One);
        until("the control is deleted", async || door.execute(control.clone()).await.map_err(text)).await;
        cluster.kill_all();
    };
    tokio::join!(kill, join_all((0..KEYS).map(|key| Box::pin(delete(key)))));
}

/// Compacts `app.kv` once the keyspace without proposals has purged its tombstone.
async fn compact_after_control(door: &Door) {
    let table = Some(TableRef { keyspace: "plain".to_owned(), name: "control".to_owned(), ..TableRef::default() });
    flush_and_compact(door).await;
    until("the control is purged", async || {
        let mut client = ClusterClient::new(door.channel());
        let _ = client.compact(timed(CompactRequest { table: table.clone(), nodes: vec![1, 2] })).await;
        let nodes = answer(client.compaction(timed(CompactionRequest::default())).await).map_err(text)?.nodes;
        let is_left = nodes.iter().flat_map(|node| &node.tables).any(|of| of.table == "control" && of.bytes > 0);
        if is_left { Err("not yet".to_owned()) } else { Ok(()) }
    })
    .await;
    flush_and_compact(door).await;
}

/// Waits until the reconciled watermark of nodes 1 and 2 is `margin_s` past `time`.
async fn watermark_passes(cluster: &Cluster, time: Instant, margin_s: f64) {
    for node in [1, 2] {
        until("the watermark advances", async || {
            let passed_s = time.elapsed().as_secs_f64() - margin_s;
            let lag_s = metric(cluster, node, "replication_lag_seconds").await;
            // It is zero while there is no watermark.
            if lag_s > 0.0 && lag_s < passed_s { Ok(()) } else { Err(lag_s) }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_deletions_do_not_come_back() {
    let replication = "report_ms = 100\nclosed_behind_s = 6\npurge_after_s = 1\n".to_owned();
    let storage = fast().storage + "log_kept_mib = 0\n";
    let mut cluster = Cluster::prepare(1, Settings { vnodes: 8, replication, storage, ..fast() });
    let nodes: Vec<_> = cluster.places().iter().map(|place| (place.peer.to_string(), place.peer)).collect();
    let wan = Wan::start(&nodes, Duration::from_millis(100), false).unwrap();
    for id in cluster.ids() {
        let (name, routes) = wan.routes(id);
        cluster.node_mut(id).set_variable(&name, &routes);
    }
    cluster.start_all().await;
    for (keyspace, name) in [("app", "kv"), ("plain", "control")] {
        apply(&cluster, 1, &format!("CREATE KEYSPACE IF NOT EXISTS {keyspace}")).await;
        let table = format!("CREATE TABLE IF NOT EXISTS {keyspace}.{name} (k bigint PRIMARY KEY, v bigint)");
        apply(&cluster, 1, &format!("{table} WITH lateness = 1")).await;
    }

    for _ in 0..ATTEMPTS_MAX {
        let door = cluster.door(1);
        let write = async |key| until("a row is written", async || door.write(key, key, All).await.map_err(text)).await;
        join_all((0..KEYS).map(|key| Box::pin(write(key)))).await;
        interrupt_deletions(&mut cluster).await;
        let interrupted = Instant::now();
        cluster.start_all().await;
        watermark_passes(&cluster, interrupted, 3.0).await;
        cluster.kill(3);

        // Serial reads complete the deletions on two replicas.
        let client = patient_client(&cluster).await;
        let values = join_all((0..KEYS).map(|key| serial_value(&client, key))).await;
        let adopted = join_all([1, 2].map(|node| metric(&cluster, node, "paxos_adopted_total"))).await;
        compact_after_control(&door).await;

        // As after a long outage, neither the commit log nor hints can deliver the deletions.
        for id in [1, 2] {
            cluster.terminate(id).await;
            let hints = cluster.node(id).data_directory().join("hints");
            if hints.exists() {
                std::fs::remove_dir_all(hints).unwrap();
            }
        }
        cluster.start_all().await;
        let mut rows = until("all replicas answer", async || door.scan(All).await.map_err(text)).await;
        rows.retain(|(key, _)| values[*key as usize].is_none());
        assert!(rows.is_empty(), "deleted rows are back: {rows:?}");
        if adopted.iter().any(|count| *count > 0.0) {
            return;
        }
    }
    panic!("no interrupted deletion was completed");
}
