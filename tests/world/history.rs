//! One history. It runs in a `LocalSet`, so tasks need not be `Send`.

use std::time::Duration;

use crate::cluster::{Cluster, Setup};
use crate::faults::Faults;

pub async fn run(setup: Setup) {
    let cluster = Cluster::start(setup).await;
    let schema = "CREATE KEYSPACE app; CREATE TABLE app.t (k int PRIMARY KEY); INSERT INTO app.t (k) VALUES (1)";
    cluster.trefoil(&["cql", schema]).await;
    let faults = Faults::start(&cluster);
    cluster.join("us", "a").await;
    tokio::time::sleep(Duration::from_secs(120)).await;

    let _calm = faults.calm().await;
    crate::wait::until("all nodes have caught up", async || cluster.check_caught_up().await).await;
    cluster.client("us").connect().await.unwrap();
    cluster.session("us").build().await.unwrap();
    cluster.trefoil(&["status"]).await;
    cluster.lose();
}
