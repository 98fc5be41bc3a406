//! Conditional writes, serial reads and logged batches on real processes.

mod api;
mod client_clocks;
mod history;
#[path = "../../linearizability/mod.rs"]
#[allow(dead_code, reason = "shared with the simulation")]
mod linearizability;
mod purging;
mod resets;

use std::time::Duration;

use trefoil_client::{Client, SerialConsistency};

use crate::cluster::Cluster;
use crate::load::Load;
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

/// Kills and restarts single nodes, and all at once. Between the steps the load must advance, also while one node is
/// down.
async fn kill_under_load(cluster: &mut Cluster, load: &Load) {
    for victim in [Some(1), None, Some(2), Some(3)].into_iter().cycle().take(soak::count("faults", 2) as usize) {
        load.advance(40).await;
        match victim {
            Some(id) => {
                cluster.kill(id);
                load.advance(40).await;
            }
            None => cluster.kill_all(),
        }
        cluster.start_all().await;
    }
    load.advance(40).await;
}
