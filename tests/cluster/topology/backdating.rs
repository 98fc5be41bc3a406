//! A load of backdated writes, which keeps a table's tombstone purging suspended. Moves must then merge its replicas.

use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::task::JoinHandle;
use trefoil_client::Client;

use crate::cluster::Cluster;
use crate::regions::backups::scan;
use crate::replication::metric;
use crate::restore::Model;
use crate::upgrade::apply_when_possible;
use crate::wait::{PATIENCE, until};

/// A day in 2015, in microseconds since 1970.
const OLD_US: i64 = 1_430_000_000_000_000;

const KEYS: i64 = 64;
const PAUSE: Duration = Duration::from_millis(200);

/// Backdated writes and deletions in `app.old`.
pub struct Backdating {
    stop: watch::Sender<bool>,
    task: JoinHandle<Model>,
}

impl Backdating {
    /// Returns once purging is suspended.
    pub async fn start(cluster: &Cluster) -> Backdating {
        let create = "CREATE TABLE IF NOT EXISTS app.old (k bigint PRIMARY KEY, v bigint) WITH timestamps = 'any'";
        apply_when_possible(cluster, 1, create).await;
        let (client, (stop, stopped)) = (super::connect(cluster).await, watch::channel(false));
        let task = tokio::spawn(write(client, stopped));
        is_suspended(cluster).await;
        Backdating { stop, task }
    }

    /// Checks that the suspension has lasted, and that the table equals the acknowledged writes.
    pub async fn check(self, cluster: &Cluster) {
        is_suspended(cluster).await;
        assert!(cluster.ids().all(|id| !cluster.node(id).log().contains("tombstone purging has resumed")));
        self.stop.send_replace(true);
        let rows = self.task.await.unwrap();
        assert_eq!(scan(cluster, "app.old --consistency ALL").await, rows);
    }
}

async fn write(client: Client, stopped: watch::Receiver<bool>) -> Model {
    let (mut rows, mut step) = (Model::new(), 0);
    while !*stopped.borrow() {
        step += 1;
        let (key, is_deletion, started) = (step % KEYS, step % 3 == 0, Instant::now());
        loop {
            let change = if is_deletion { client.delete("app.old") } else { client.insert("app.old").value("v", step) };
            let failure = change.key("k", key).timestamp_us(OLD_US + step).send().await.err().map(|it| it.to_string());
            tokio::time::sleep(PAUSE).await;
            let Some(error) = failure else { break };
            assert!(started.elapsed() < 2 * PATIENCE, "a backdated write keeps failing: {error}");
        }
        if is_deletion {
            rows.remove(&key);
        } else {
            rows.insert(key, step);
        }
    }
    rows
}

async fn is_suspended(cluster: &Cluster) {
    let node = *cluster.running().first().unwrap();
    until("purging is suspended", async || match metric(cluster, node, "replication_purge_suspended_tables").await {
        1.0 => Ok(()),
        tables => Err(format!("{tables} tables")),
    })
    .await;
}
