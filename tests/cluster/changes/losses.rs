//! A loss resets its vnodes even if no audit can prove their replicas equal.

use std::time::Duration;

use trefoil_client::changes::ResetReason;
use trefoil_model::{PartitionKey, VnodeBits};

use super::consumer::{Consumer, catch_up, copy, expect_copies, resets, stored};
use super::{CREATE_LEDGER, fill, start};
use crate::accidents::ledger::TABLE;
use crate::cluster::Cluster;
use crate::conflicts::{await_alarm, plant};
use crate::damaged::file_of;
use crate::plant::bigint;
use crate::process::{Settings, settings_text};
use crate::replication::fast;
use crate::voters::{apply, image, put_back};

#[tokio::test(flavor = "multi_thread")]
async fn a_conflict_in_another_table_does_not_hold_back_the_reset_after_a_loss() {
    let mut cluster = Cluster::start_with(1, Settings { vnodes: 8, ..fast() }).await;
    cluster.door(1).apply(&CREATE_LEDGER.replace("shop.", "app.")).await.unwrap();
    let client = cluster.client().await;
    let mut consumers = [Consumer::new(client.changes("app.ledger").retry_for(Duration::MAX))];
    catch_up(&mut consumers).await;
    consumers[0].cursor().await;

    plant(&cluster, 7, 0).await;
    cluster.door(3).flush(3).await;
    cluster.kill(3);
    std::fs::remove_file(file_of(&cluster, 3)).unwrap();
    cluster.start_one(3).await;
    await_alarm(&cluster, true).await;

    let vnode = VnodeBits::new(3).unwrap().vnode(PartitionKey::from_bytes(bigint(7)).token());
    let reset = (vnode.0, ResetReason::Gap);
    consumers[0].read_until("the vnode is reset", |batch| resets(&batch.events).contains(&reset)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_that_the_only_copy_loses_in_a_rollback_leave_the_consumer() {
    roll_back_last_node(3, async |cluster| cluster.start_one(3).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_without_a_metadata_quorum_resets_when_the_quorum_returns() {
    roll_back_last_node(4, async |cluster| {
        cluster.kill(1);
        cluster.kill(2);
        let mut settings = Settings { vnodes: 8, ..fast() };
        settings.replication.push_str("start_alone = true\n");
        cluster.node(4).configure(&settings_text(&cluster.node(4).place, &cluster.places(), &settings));
        cluster.start_one(4).await;
        assert!(cluster.node(4).log().contains("starting alone"), "node 4 has found a quorum");

        // The next start no longer sees a rollback.
        cluster.kill(4);
        for node in [1, 2, 4] {
            cluster.start_one(node).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_resets_its_stream_after_a_rollback_but_not_after_a_restart() {
    roll_back_all_nodes(&["a"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_reset_their_stream_after_a_rollback_of_all_but_not_after_a_restart() {
    roll_back_all_nodes(&["a", "b", "c"]).await;
}

/// Rolls back a cluster with one node in each of `zones`. No node notices that, but consumers must drop the lost rows.
async fn roll_back_all_nodes(zones: &[&str]) {
    let (mut cluster, client) = start(zones, &[CREATE_LEDGER]).await;
    let nodes = cluster.running();
    let mut consumers = Consumer::of_both_views(client.changes(TABLE).retry_for(Duration::MAX));
    fill(&client, 0..5).await;
    expect_copies(&client, &mut consumers, 5).await;
    for consumer in &mut consumers {
        consumer.cursor().await;
    }

    let mut older = Vec::new();
    for node in &nodes {
        cluster.kill(*node);
        older.push(image(&cluster, *node));
    }
    cluster.start_all().await;
    fill(&client, 5..20).await;
    // The cursors get later metadata than the copies have.
    for number in 0..12 {
        apply(&cluster, 1, &format!("CREATE KEYSPACE IF NOT EXISTS later{number}")).await;
    }
    expect_copies(&client, &mut consumers, 20).await;
    for consumer in &mut consumers {
        consumer.cursor().await;
        assert!(resets(&consumer.events).iter().all(|(_, reason)| *reason == ResetReason::Start));
    }

    for (node, older) in nodes.iter().zip(&older) {
        cluster.kill(*node);
        put_back(&cluster, *node, older);
    }
    cluster.start_all().await;

    // The watermark needs a quorum, and a reset the answers of all replicas.
    for consumer in &mut consumers {
        while copy(&consumer.events).values().any(|amount| *amount >= 5) {
            consumer.read_until("a vnode is reset", |batch| !resets(&batch.events).is_empty()).await;
        }
    }
    expect_copies(&client, &mut consumers, 5).await;

    fill(&client, 20..22).await;
    expect_copies(&client, &mut consumers, 7).await;
}

/// Rolls back the last node of a cluster with one copy, which `start` then starts. Consumers must drop the lost rows.
async fn roll_back_last_node(last: u32, start: impl AsyncFnOnce(&mut Cluster)) {
    let mut cluster = Cluster::prepare_in(&vec!["a"; last as usize], Settings { vnodes: 8, ..fast() });
    cluster.start_all().await;
    for statement in ["CREATE KEYSPACE shop WITH replication = {'local': 1}", CREATE_LEDGER] {
        cluster.door(1).apply(statement).await.unwrap();
    }
    cluster.kill(last);
    let empty = image(&cluster, last);
    cluster.start_one(last).await;

    let client = cluster.client().await;
    let mut consumers = Consumer::of_both_views(client.changes(TABLE).retry_for(Duration::MAX));
    fill(&client, 0..20).await;
    expect_copies(&client, &mut consumers, 20).await;
    for consumer in &mut consumers {
        consumer.cursor().await;
    }

    cluster.kill(last);
    put_back(&cluster, last, &empty);
    start(&mut cluster).await;
    assert!(cluster.node(last).log().contains("is an older copy"), "node {last} has not noticed the rollback");
    let left = stored(&client).await.len();
    assert!((1..20).contains(&left), "{left} rows are left");

    for consumer in &mut consumers {
        consumer.read_until("a vnode is reset", |batch| !resets(&batch.events).is_empty()).await;
    }
    expect_copies(&client, &mut consumers, left).await;
}
