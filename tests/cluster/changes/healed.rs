//! Rows that replicas get without a mutation ID are read again. Only the view of mutations needs a reset.

use std::time::Duration;

use trefoil_client::changes::ResetReason;
use trefoil_model::CellKind;

use super::consumer::{Consumer, amounts, catch_up, expect_copies, resets};
use super::{CREATE_LEDGER, fill, run, start};
use crate::accidents::ledger::TABLE;
use crate::audit::heal;
use crate::cluster::{Cluster, ZONES};
use crate::plant::{Planter, bigint};
use crate::process::Settings;
use crate::replication::fast;

#[tokio::test(flavor = "multi_thread")]
async fn a_healed_row_arrives_although_its_replicas_are_killed() {
    let (mut cluster, client) = start(&ZONES, &[CREATE_LEDGER]).await;
    let mut consumers = Consumer::of_both_views(client.changes(TABLE).retry_for(Duration::MAX));
    fill(&client, 0..20).await;
    expect_copies(&client, &mut consumers, 20).await;
    let seen = [consumers[0].pause().await, consumers[1].pause().await];

    let planter = Planter::new(&cluster, TABLE).await;
    planter.plant(1, &[planter.cell(99, &[0], "amount", CellKind::Live(bigint(999)))]).await;
    assert_eq!(heal(&cluster).await.rows.unwrap().healed, 1);

    // Both are still waiting for further rows, so only their marks in the metadata can tell the consumers.
    cluster.kill(2);
    cluster.kill(3);
    cluster.node_mut(2).start();
    cluster.start_one(3).await;

    for consumer in &mut consumers {
        consumer.read_until("the healed row arrives", |batch| amounts(&batch.events).contains(&999)).await;
    }
    expect_copies(&client, &mut consumers, 21).await;

    assert_eq!(resets(&consumers[0].events[seen[0]..]), []);
    let mut found = resets(&consumers[1].events[seen[1]..]);
    found.dedup();
    assert!(matches!(found[..], [(_, ResetReason::Gap)]), "{found:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backdated_insert_does_not_resend_the_table() {
    let cluster = Cluster::start_with(1, Settings { vnodes: 8, ..fast() }).await;
    let create = CREATE_LEDGER.replace("shop.", "app.") + " AND lateness = 1 AND timestamps = 'any'";
    cluster.door(1).apply(&create).await.unwrap();
    let client = cluster.client().await;
    let insert =
        |account: u32| format!("INSERT INTO app.ledger (account, entry, amount) VALUES ({account}, 0, {account})");
    for account in 0..20 {
        run(&client, &insert(account)).await;
    }

    let mut consumers = Consumer::of_both_views(client.changes("app.ledger"));
    catch_up(&mut consumers).await;
    let seen = consumers[0].pause().await;

    run(&client, &(insert(99) + " USING TIMESTAMP 1430000000000000")).await;
    consumers[1].read_until("the merge has ended", |batch| !resets(&batch.events).is_empty()).await;
    catch_up(&mut consumers).await;

    let events = &consumers[0].events[seen..];
    assert_eq!(resets(events), []);
    assert!(amounts(events).contains(&99) && events.len() < 10, "{events:?}");
}
