//! Conditional writes, serial reads and logged batches on real processes.

mod api;
mod batches;
mod history;
#[path = "../../linearizability/mod.rs"]
#[allow(dead_code, reason = "shared with the simulation")]
mod linearizability;
mod purging;
mod resets;
mod undone;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use trefoil_client::{Client, SerialConsistency};

use crate::cluster::Cluster;
use crate::soak;
use crate::wait::{PATIENCE, until};

/// A client whose requests outlast any stall of a busy machine.
async fn patient_client(cluster: &Cluster) -> Client {
    client_with_timeout(cluster, PATIENCE).await
}

async fn client_with_timeout(cluster: &Cluster, timeout: Duration) -> Client {
    until("a client connects", async || Client::builder(cluster.endpoints()).timeout(timeout).connect().await).await
}

/// The value of a key of `app.kv`, by a serial read.
async fn serial_value(client: &Client, key: i64) -> Option<i64> {
    let read = client.select("app.kv").key("k", key).serial(SerialConsistency::Serial);
    until("a serial read succeeds", async || read.clone().one().await).await.map(|row| row.get("v").unwrap())
}

/// Kills and restarts single nodes, and all at once. Between the steps `successes` must rise, also while one node is
/// down.
async fn kill_under_load(cluster: &mut Cluster, successes: &AtomicU64) {
    let makes_progress = async || {
        let goal = successes.load(Ordering::Relaxed) + 40;
        until("the load makes progress", async || match successes.load(Ordering::Relaxed) {
            count if count < goal => Err(format!("{count} of {goal}")),
            _ => Ok(()),
        })
        .await;
    };
    for victim in [Some(1), None, Some(2), Some(3)].into_iter().cycle().take(soak::count("faults", 2) as usize) {
        makes_progress().await;
        match victim {
            Some(id) => {
                cluster.kill(id);
                makes_progress().await;
            }
            None => cluster.kill_all(),
        }
        cluster.start_all().await;
    }
    makes_progress().await;
}
