//! A delegate, the replica that relays writes within its region, hangs or is killed under load.

use futures_util::future::join_all;
use trefoil_proto::v1::Consistency::{EachQuorum, LocalOne, LocalQuorum, Quorum};

use super::traffic::sum;
use super::{EU, Regions, US};
use crate::cluster::Cluster;
use crate::door::Door;
use crate::load::{Fate, KV, Load};
use crate::wait::{PATIENCE, until};

/// Writers per node of `us`. Every node of `eu` is the preferred delegate of one of these.
const WRITERS_PER_NODE: usize = 4;

/// Writes without retries; every write must succeed.
async fn write(load: &Load, door: Door) {
    while load.is_running() {
        let key = load.next_number();
        let level = [EachQuorum, Quorum, LocalQuorum][key as usize % 3];
        door.write(key, key, level).await.unwrap_or_else(|error| panic!("write {key} at {level:?}: {error:?}"));
        load.ledger(KV).record(key, Some(key), Fate::Acknowledged);
        load.count();
    }
}

async fn takeovers(cluster: &Cluster, reason: &str) -> f64 {
    sum(cluster, US, &format!("wan_takeovers_total{{reason=\"{reason}\"}}")).await
}

async fn is_taken_over(cluster: &Cluster, reason: &str, before: f64) {
    until(&format!("a {reason} delegate is replaced"), async || {
        (takeovers(cluster, reason).await > before).then_some(()).ok_or("none is")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_write_fails_or_is_lost_when_a_delegate_hangs_or_is_killed() {
    let Regions { mut cluster, wan: _wan } = Regions::start(Regions::settings()).await;
    cluster.whole().await;
    let load = Load::new(PATIENCE);
    let doors: Vec<Door> = US.repeat(WRITERS_PER_NODE).into_iter().map(|node| cluster.door(node)).collect();
    let faults = async {
        load.advance(100).await;
        let before = takeovers(&cluster, "slow").await;
        cluster.node(5).pause();
        is_taken_over(&cluster, "slow", before).await;
        load.advance(100).await;
        cluster.node(5).resume();
        cluster.settled().await;

        load.advance(100).await;
        let before = takeovers(&cluster, "failed").await;
        cluster.kill(4);
        is_taken_over(&cluster, "failed", before).await;
        load.advance(100).await;
        load.stop().await;
    };
    tokio::join!(faults, join_all(doors.into_iter().map(|door| write(&load, door))));

    cluster.start_one(4).await;
    for node in EU {
        until(&format!("node {node} has all {} writes", load.progress()), async || {
            let rows = cluster.door(node).scan(LocalOne).await.map_err(|error| error.message)?;
            load.ledger(KV).compare(rows)
        })
        .await;
    }
}
