//! One pair of streams through the loss of their node, of the quorum, and of all nodes.

use std::time::Duration;

use trefoil_client::Consistency;
use trefoil_client::changes::ChangeView;

use super::consumer::{Consumer, amounts, expect_copies, resets};
use super::{CREATE_LEDGER, VNODES, fill, start};
use crate::accidents::ledger::{TABLE, now_us};
use crate::cluster::ZONES;
use crate::door::statement;

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_outlives_its_nodes_and_delivers_what_only_a_returning_replica_has() {
    let (mut cluster, client) = start(&ZONES, &[CREATE_LEDGER]).await;
    let mut consumers = Consumer::of_both_views(client.changes(TABLE).retry_for(Duration::MAX));
    fill(&client, 0..20).await;
    expect_copies(&client, &mut consumers, 20).await;
    for consumer in &mut consumers {
        consumer.cursor().await;
    }

    // The client's zone has only node 1, which therefore serves both streams.
    fill(&client, 20..40).await;
    cluster.kill(1);
    fill(&client, 40..80).await;
    expect_copies(&client, &mut consumers, 60).await;
    let mut delivered = amounts(&consumers[1].events);
    delivered.dedup();
    assert_eq!(delivered, Vec::from_iter(0..80_i64));
    assert_eq!(resets(&consumers[1].events).len(), VNODES as usize, "a failover needs no snapshot");

    // Without a quorum, the view of rows cannot deliver this write. The other view would, so it is closed.
    let [mut rows, mut mutations] = consumers;
    let resumed = client.changes(TABLE).view(ChangeView::Mutations).cursor(mutations.cursor().await);
    let events = std::mem::take(&mut mutations.events);
    mutations = Consumer::new(resumed.retry_for(Duration::MAX));
    mutations.events = events;

    cluster.kill(2);
    let lost_at = Some(now_us());
    let lone = statement("INSERT INTO shop.ledger (account, entry, amount) VALUES (99, 0, 999)", Consistency::One);
    cluster.door(3).execute(lone).await.unwrap();
    rows.read_until("node 3 says that it waits", |batch| {
        assert!(batch.complete_through_us <= lost_at, "the watermark advances without a quorum");
        batch.waiting_for.as_ref().is_some_and(|reason| !reason.starts_with("reconnecting after an error"))
    })
    .await;

    cluster.kill(3);
    cluster.node_mut(1).start();
    cluster.start_one(2).await;
    let mut consumers = [rows, mutations];
    fill(&client, 80..100).await;
    expect_copies(&client, &mut consumers, 60).await;

    // The watermark has long passed the write.
    cluster.start_one(3).await;
    for consumer in &mut consumers {
        consumer.read_until("the write of node 3 arrives", |batch| amounts(&batch.events).contains(&999)).await;
    }
}
