//! Rows that a repair heals reach a consumer through a reset.

use std::time::Duration;

use trefoil::model::CellKind;
use trefoil_client::changes::ResetReason;

use super::consumer::{Consumer, amounts, expect_copies, resets};
use super::{CREATE_LEDGER, fill, start};
use crate::accidents::ledger::TABLE;
use crate::audit::heal;
use crate::cluster::ZONES;
use crate::plant::{Planter, bigint};

#[tokio::test(flavor = "multi_thread")]
async fn only_the_healed_vnode_is_reset_although_its_replicas_are_killed() {
    let (mut cluster, client) = start(&ZONES, &[CREATE_LEDGER]).await;
    let mut consumers = [Consumer::new(client.changes(TABLE).retry_for(Duration::MAX))];
    fill(&client, 0..20).await;
    expect_copies(&client, &mut consumers, 20).await;
    consumers[0].cursor().await;
    let seen = consumers[0].events.len();

    let planter = Planter::new(&cluster, TABLE).await;
    planter.plant(1, &[planter.cell(99, &[0], "amount", CellKind::Live(bigint(999)))]).await;
    assert_eq!(heal(&cluster).await.rows.unwrap().healed, 1);

    // Both are still waiting for further rows, so only their marks in the metadata can cause the reset.
    cluster.kill(2);
    cluster.kill(3);
    cluster.node_mut(2).start();
    cluster.start_one(3).await;

    consumers[0].read_until("the healed row arrives", |batch| amounts(&batch.events).contains(&999)).await;
    expect_copies(&client, &mut consumers, 21).await;

    let mut found = resets(&consumers[0].events[seen..]);
    found.dedup();
    assert!(matches!(found[..], [(_, ResetReason::Gap)]), "{found:?}");
}
