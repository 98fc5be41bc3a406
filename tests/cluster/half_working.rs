//! Nodes that work in part: their duties move, and the health checks and `trefoil status` say why.
//!
//! The soak `half-working` has the faults that need privileges, and measures the time to recover.

use tonic_health::pb::health_check_response::ServingStatus::{NotServing, Serving};
use trefoil_proto::v1::Consistency::{All, Quorum};

use crate::availability::{answers, grpc_health_becomes};
use crate::cluster::Cluster;
use crate::door::statement;
use crate::process::Settings;
use crate::proxy::Proxies;
use crate::restore_refusals::{expect, trefoil};
use crate::slow_disk::SlowDisk;
use crate::topology::{has_events, prints};
use crate::voters::apply;
use crate::wait::until;

const QUORUM: &str = "/healthz?quorum";

fn prepare() -> Cluster {
    Cluster::prepare(1, Settings { vnodes: 8, ..Settings::default() })
}

/// The leader of the metadata log, which must not be `former`, and then the other two nodes.
async fn leader_first(cluster: &Cluster, former: u32) -> [u32; 3] {
    let client = cluster.client().await;
    until("a node leads the metadata log", async || match client.status_from_all("").await {
        Ok(status) if ![0, former].contains(&status.metadata_leader) => {
            Ok([2, 0, 1].map(|step| (status.metadata_leader + step) % 3 + 1))
        }
        other => Err(format!("{:?}", other.map(|status| status.metadata_leader))),
    })
    .await
}

/// Waits until the topology of `observer` keeps clients from a node that is on probation.
async fn steers_away(cluster: &Cluster, observer: u32, suspect: u32) {
    until("clients are steered away", async || {
        let nodes = cluster.door(observer).ring().await.map_err(|error| error.message)?.nodes;
        let is_avoided = nodes.iter().any(|node| node.id == suspect && node.on_probation && !node.alive);
        if is_avoided { Ok(()) } else { Err(format!("{nodes:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_freezes_again_fails_no_conditional_write() {
    let mut cluster = prepare();
    cluster.begin().await;
    cluster.node(3).pause();
    cluster.sees_alive(1, &[1, 2].into()).await;
    cluster.node(3).resume();
    steers_away(&cluster, 1, 3).await;

    cluster.node(3).pause();
    for key in 0..30 {
        let claim = format!("INSERT INTO app.kv (k, v) VALUES ({key}, 1) IF NOT EXISTS");
        cluster.door(1).execute(statement(&claim, Quorum)).await.unwrap();
    }
    cluster.sees_alive(1, &[1, 2].into()).await;
    cluster.sees_alive(2, &[1, 2].into()).await;
    cluster.node(3).resume();

    answers(&cluster, 3, QUORUM, 503, &["unavailable: this node is on probation: the links from nodes 1, 2"]).await;
    prints(&cluster, "status", &["node 1: node 3 is on probation: its link has stalled"]).await;
    prints(&cluster, "status --links", &["node 1 ", " ms, ", " reconnects"]).await;
    has_events(&cluster, &[["node 3 is on probation", "stalled"]]).await;
    until("it still counts", async || cluster.door(1).write(99, 1, All).await.map_err(|error| error.message)).await;

    cluster.kill(2);
    answers(&cluster, 3, QUORUM, 200, &[]).await;
    cluster.door(1).write(99, 2, Quorum).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cut_pair_serves_and_an_isolated_node_does_not_speak_for_the_cluster() {
    let mut cluster = prepare();
    let proxies = Proxies::between(&cluster.places()).await;
    for id in cluster.ids() {
        let (name, routes) = proxies.routes(id);
        cluster.node_mut(id).set_variable(&name, &routes);
    }
    cluster.begin().await;
    let [leader, cut, third] = leader_first(&cluster, 0).await;

    proxies.cut(leader, cut);
    proxies.cut(cut, leader);
    cluster.sees_alive(cut, &[cut, third].into()).await;
    apply(&cluster, cut, "CREATE KEYSPACE IF NOT EXISTS relayed").await;
    for id in cluster.ids() {
        answers(&cluster, id, QUORUM, 200, &[]).await;
        grpc_health_becomes(&cluster, id, "quorum", Serving).await;
    }

    proxies.cut_off(&[cut]);
    cluster.sees_alive(third, &[leader, third].into()).await;
    answers(&cluster, cut, QUORUM, 503, &["unavailable: this node cannot reach nodes"]).await;
    answers(&cluster, cut, "/healthz", 200, &[]).await;
    grpc_health_becomes(&cluster, cut, "quorum", NotServing).await;

    let through_it = format!("status --endpoint {}", cluster.node(cut).place.client);
    prints(&cluster, &through_it, &[" cut off "]).await;
    for _ in 0..5 {
        let (_, printed) = trefoil(&cluster, &through_it).await;
        assert_eq!(printed.lines().filter(|line| line.contains("  up  ")).count(), 2, "{printed}");
        assert!(!printed.contains("trefoild recover"), "{printed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
async fn a_leader_whose_disk_hangs_says_so_and_is_replaced() {
    let mut cluster = prepare();
    let directories = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let disks = directories.each_ref().map(|directory| SlowDisk::make(directory.path()));
    for (id, disk) in cluster.ids().zip(&disks) {
        disk.variables().iter().for_each(|(name, value)| cluster.node_mut(id).set_variable(name, value));
    }
    cluster.begin().await;
    let [hung, healthy, _] = leader_first(&cluster, 0).await;

    disks[hung as usize - 1].hang();
    let cause = "the disk has not finished a write in";
    answers(&cluster, hung, "/healthz", 503, &[cause]).await;
    steers_away(&cluster, healthy, hung).await;
    leader_first(&cluster, hung).await;
    apply(&cluster, healthy, "CREATE KEYSPACE IF NOT EXISTS later").await;
    expect(&cluster, "doctor --cluster-only", 1, &[cause]).await;
    until("a refusal names the disk", async || match cluster.door(hung).write(1, 1, Quorum).await {
        Err(error) if error.message.contains(cause) => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;

    disks[hung as usize - 1].takes(std::time::Duration::ZERO);
    answers(&cluster, hung, "/healthz", 200, &[]).await;
}
