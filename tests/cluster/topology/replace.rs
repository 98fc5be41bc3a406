//! The runbooks that replace a live node, replace a dead one and remove a dead one.

use super::{backdating, has_events, no_alarms, operate, refused, runbook, settings, states, traffic};
use crate::cluster::Cluster;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs as a soak: .ci/run soak runbooks"]
async fn soak_only_the_runbooks_replace_and_remove_nodes_under_load() {
    // Node 4 shares zone c with node 3.
    let mut cluster = Cluster::prepare_in(&["a", "b", "c", "c"], settings());
    cluster.begin().await;
    let load = traffic::start(&cluster).await;
    let backdated = backdating::start(&cluster).await;
    load.advance(200).await;
    refused(&cluster, "node replace 1 --dry-run", "has no live spare").await;

    cluster.join("a").await;
    let printed = runbook(&cluster, "Replace a live node", 0).await;
    assert!(!printed.contains("declared lost"), "{printed}");
    cluster.kill(1);

    cluster.join("b").await;
    cluster.kill(2);
    // The event needs three seconds of silence, and a replacement can be faster than that.
    has_events(&cluster, &[["node 2 is down", "does not hear it"]]).await;
    cluster.settled().await;
    refused(&cluster, "node decommission 2 --dry-run", "trefoil node replace 2").await;
    refused(&cluster, "node remove 2 --dry-run", "no other node would hold the data").await;
    assert!(runbook(&cluster, "Replace a dead node", 0).await.contains("declared lost"));

    cluster.kill(3);
    cluster.settled().await;
    runbook(&cluster, "Replace a dead node", 1).await;

    states(&cluster, "4 serving, 5 serving, 6 serving").await;
    refused(&cluster, "node remove 3 --dry-run", "node 3 has retired").await;
    backdating::check(&backdated, &cluster).await;
    let events = [
        ["node 5 joined in zone local/a", "a join token"],
        ["node 1 hands over its vnodes", "plan "],
        ["node 1 retired", "plan "],
        ["node 2 was declared lost", "replaced by node 6"],
        ["node 6 takes over vnodes", "it replaces node 2"],
        ["replace dead node 2 with node 6", "a client at 127.0.0.1"],
        ["node 3 was declared lost", "replaced by node 4"],
        ["node 3 retired", "nothing depends on it"],
    ];
    has_events(&cluster, &events).await;
    operate(&cluster, "events").await;
    no_alarms(&cluster).await;
    assert!(operate(&cluster, "ring status --wait").await.contains("no change is in progress"));
    load.advance(100).await;
    traffic::check(&load, &cluster).await;
}
