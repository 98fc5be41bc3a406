//! A delegate, the replica that relays writes within its region, hangs or is killed under load.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use futures_util::future::join_all;
use trefoil_proto::v1::Consistency::{EachQuorum, LocalOne, LocalQuorum, Quorum};

use super::traffic::sum;
use super::{EU, Regions, US};
use crate::cluster::Cluster;
use crate::door::Door;
use crate::wait::until;

/// Writers per node of `us`. Every node of `eu` is the preferred delegate of one of these.
const WRITERS_PER_NODE: usize = 4;

#[derive(Default)]
struct Load {
    next_key: AtomicI64,
    acknowledged: Mutex<Vec<i64>>,
    is_over: AtomicBool,
}

impl Load {
    /// Writes without retries; every write must succeed.
    async fn write(&self, door: Door) {
        while !self.is_over.load(Ordering::Relaxed) {
            let key = self.next_key.fetch_add(1, Ordering::Relaxed);
            let level = [EachQuorum, Quorum, LocalQuorum][key as usize % 3];
            door.write(key, key, level).await.unwrap_or_else(|error| panic!("write {key} at {level:?}: {error:?}"));
            self.acknowledged.lock().unwrap().push(key);
        }
    }

    async fn goes_on(&self) {
        let count = || self.acknowledged.lock().unwrap().len();
        let wanted = count() + 100;
        until("writes succeed", async || (count() >= wanted).then_some(()).ok_or("too few")).await;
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
    let load = Load::default();
    let doors: Vec<Door> = US.repeat(WRITERS_PER_NODE).into_iter().map(|node| cluster.door(node)).collect();
    let faults = async {
        load.goes_on().await;
        let before = takeovers(&cluster, "slow").await;
        cluster.node(5).pause();
        is_taken_over(&cluster, "slow", before).await;
        load.goes_on().await;
        cluster.node(5).resume();
        cluster.settled().await;

        load.goes_on().await;
        let before = takeovers(&cluster, "failed").await;
        cluster.kill(4);
        is_taken_over(&cluster, "failed", before).await;
        load.goes_on().await;
        load.is_over.store(true, Ordering::Relaxed);
    };
    tokio::join!(faults, join_all(doors.into_iter().map(|door| load.write(door))));

    cluster.start_one(4).await;
    let mut expected: Vec<_> = load.acknowledged.into_inner().unwrap().into_iter().map(|key| (key, key)).collect();
    expected.sort_unstable();
    for node in EU {
        until(&format!("node {node} has all {} writes", expected.len()), async || {
            let rows = cluster.door(node).scan(LocalOne).await.map_err(|error| error.message)?;
            if rows == expected { Ok(()) } else { Err(format!("it has {}", rows.len())) }
        })
        .await;
    }
}
