//! The replacement of a dead node costs consumers neither their history nor a snapshot of rows.

use std::collections::BTreeSet;
use std::time::Duration;

use trefoil_client::changes::{ChangeEvent, ChangeView};
use trefoil_model::CellKind;

use super::consumer::{Consumer, amounts, catch_up, expect_copies, resets};
use super::{CREATE_LEDGER, VNODES, fill};
use crate::accidents::ledger::TABLE;
use crate::cluster::{Cluster, ZONES};
use crate::plant::{Planter, bigint};
use crate::topology::{connect, operate, settings};

/// The amounts that have come as changes, and not from a snapshot.
fn history(events: &[ChangeEvent]) -> BTreeSet<i64> {
    let changes: Vec<ChangeEvent> = events.iter().filter(|event| !event.snapshot).cloned().collect();
    amounts(&changes).into_iter().collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replacement_under_load_keeps_the_history_and_resets_no_copy_of_rows() {
    let mut cluster = Cluster::prepare_in(&ZONES, settings());
    cluster.start_all().await;
    for statement in ["CREATE KEYSPACE shop", CREATE_LEDGER] {
        cluster.door(1).apply(statement).await.unwrap();
    }
    let client = connect(&cluster).await;
    let changes = client.changes(TABLE).retry_for(Duration::MAX);
    let mut consumers = Consumer::of_both_views(changes.clone());
    catch_up(&mut consumers).await;
    let (seen, first_cursor) = (consumers[0].pause().await, consumers[1].cursor().await);

    // Each row is overwritten, so a snapshot lacks most of these writes.
    fill(&client, 0..150).await;

    // A write that only node 2 had, after a read has repaired the others. They agree, and have no change for it.
    let planter = Planter::new(&cluster, TABLE).await;
    let unknown = [planter.cell(99, &[0], "amount", CellKind::Live(bigint(999)))];
    for node in [1, 3] {
        planter.plant(node, &unknown).await;
    }

    cluster.join("b").await;
    cluster.kill(2);
    cluster.settled().await;
    tokio::join!(operate(&cluster, "node replace 2 --yes --wait"), fill(&client, 150..300));

    consumers[0].read_until("the repaired row arrives", |batch| amounts(&batch.events).contains(&999)).await;
    let vnodes_reset = |consumer: &Consumer| BTreeSet::from_iter(resets(&consumer.events[seen..])).len();
    while vnodes_reset(&consumers[1]) < VNODES as usize {
        consumers[1].read_until("every vnode is audited", |batch| !resets(&batch.events).is_empty()).await;
    }
    expect_copies(&client, &mut consumers, 61).await;
    assert_eq!(resets(&consumers[0].events[seen..]), []);

    let again = changes.view(ChangeView::Mutations).cursor(first_cursor);
    let mut later = [again.clone(), again.history_only()].map(Consumer::new);
    catch_up(&mut later).await;
    for consumer in [&consumers[1], &later[0], &later[1]] {
        assert_eq!(history(&consumer.events), (0..300).collect());
    }
    assert_eq!((resets(&later[1].events), later[1].gaps.len()), (Vec::new(), VNODES as usize));
}
