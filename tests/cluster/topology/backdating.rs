//! A load of backdated writes, which keeps a table's tombstone purging suspended. Moves must then merge its replicas.

use std::sync::Arc;
use std::time::Duration;

use trefoil_client::Client;

use crate::cluster::Cluster;
use crate::load::{Fate, Load};
use crate::regions::backups::scan;
use crate::replication::metric;
use crate::upgrade::apply_when_possible;
use crate::wait::{PATIENCE, until};

/// A day in 2015, in microseconds since 1970.
const OLD_US: i64 = 1_430_000_000_000_000;

const TABLE: &str = "app.old";
const KEYS: i64 = 64;
const PAUSE: Duration = Duration::from_millis(200);

/// Starts backdated writes and deletions in `app.old`. Returns once purging is suspended.
pub async fn start(cluster: &Cluster) -> Arc<Load> {
    let create = "CREATE TABLE IF NOT EXISTS app.old (k bigint PRIMARY KEY, v bigint) WITH timestamps = 'any'";
    apply_when_possible(cluster, 1, create).await;

    let client = super::connect(cluster).await;
    let load = Load::new(PATIENCE);
    load.spawn(|load| write(load, client));
    is_suspended(cluster).await;
    load
}

/// Checks that the suspension has lasted, and that the table equals the acknowledged writes.
pub async fn check(load: &Load, cluster: &Cluster) {
    is_suspended(cluster).await;
    assert!(cluster.ids().all(|id| !cluster.node(id).log().contains("tombstone purging has resumed")));

    load.stop().await;
    let rows = scan(cluster, "app.old --consistency ALL").await;
    load.ledger(TABLE).compare(rows).unwrap();
}

async fn write(load: Arc<Load>, client: Client) {
    for step in (1..).take_while(|_| load.is_running()) {
        let key = step % KEYS;
        let value = (step % 3 != 0).then_some(step);
        let change = || value.map_or_else(|| client.delete(TABLE), |value| client.insert(TABLE).value("v", value));
        load.repeat(|| change().key("k", key).timestamp_us(OLD_US + step).send()).await;
        load.ledger(TABLE).record(key, value, Fate::Acknowledged);

        tokio::time::sleep(PAUSE).await;
    }
}

async fn is_suspended(cluster: &Cluster) {
    let node = *cluster.running().first().unwrap();
    until("purging is suspended", async || match metric(cluster, node, "replication_purge_suspended_tables").await {
        1.0 => Ok(()),
        tables => Err(format!("{tables} tables")),
    })
    .await;
}
