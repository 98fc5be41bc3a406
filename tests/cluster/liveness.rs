//! Nodes that are stopped, cut off one way, or have wrong clocks: who is seen alive, and what goes on meanwhile.

use tonic::Code;
use trefoil_proto::v1::Consistency::{All, One, Quorum};
use trefoil_proto::v1::cluster_client::ClusterClient;
use trefoil_proto::v1::{NodeReport, Outcome, StatusRequest};

use crate::cluster::{Cluster, SCHEMA};
use crate::door::write_request;
use crate::process::{Settings, get};
use crate::proxy::Proxies;
use crate::wait::until;

/// What node `id` tells of itself.
async fn report(cluster: &Cluster, id: u32) -> Result<NodeReport, String> {
    let mut client = ClusterClient::new(cluster.door(id).channel());
    let status =
        client.status(StatusRequest::default()).await.map_err(|status| status.message().to_owned())?.into_inner();
    let own = status.nodes.into_iter().find(|node| node.node.as_ref().is_some_and(|node| node.id == id));
    own.and_then(|node| node.report).ok_or_else(|| "it does not tell".to_owned())
}

/// Waits until node `id` says of node `of` that it is so, for such a reason.
async fn sees(cluster: &Cluster, id: u32, of: u32, state: &str, reason: &str) {
    until(&format!("node {id} sees node {of} {state}"), async || {
        let report = report(cluster, id).await?;
        let view = report.peers.iter().find(|peer| peer.node == of).ok_or("it does not know it")?;
        let is_so = view.state == state && view.reason.contains(reason);
        if is_so { Ok(()) } else { Err(format!("{view:?}")) }
    })
    .await;
}

/// A stopped process keeps its connections and says nothing. It leaves the routing, requests at QUORUM go on, and what
/// waited for it is answered long before its deadline; it comes back by itself.
#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_node_leaves_the_routing_and_comes_back() {
    let cluster = Cluster::start(1).await;
    cluster.door(1).write(1, 1, All).await.unwrap();
    cluster.node(3).pause();
    for round in 0..20 {
        cluster.door(1).write(1, round, Quorum).await.unwrap();
        assert_eq!(cluster.door(2).read(1, Quorum).await.unwrap(), Some(round));
    }
    cluster.sees_alive(1, &[1, 2].into()).await;
    cluster.sees_alive(2, &[1, 2].into()).await;
    let refused = cluster.door(1).read(1, All).await.unwrap_err();
    assert_eq!(refused.status_code(), Code::Unavailable, "{refused:?}");
    sees(&cluster, 1, 3, "unlinked", "").await;
    let metrics = get(cluster.node(1).place.http, "/metrics").await.unwrap();
    assert!(metrics.contains("trefoil_peer_alive{node=\"3\"} 0"), "{metrics}");
    cluster.node(3).resume();
    cluster.settled().await;
    sees(&cluster, 1, 3, "alive", "").await;
    // Until its clock's ceiling on disk has caught up it refuses writes, and says when to come again.
    until("the node writes again", async || cluster.door(3).write(1, 77, All).await.map_err(|error| error.message))
        .await;
}

/// What node 1 says to node 3 is lost, what node 3 says to node 1 comes. Both must see it, or node 1 would go on sending
/// to a node that does not hear it. The other pairs are well all the time.
#[tokio::test(flavor = "multi_thread")]
async fn a_link_that_is_cut_one_way_is_seen_by_both_sides() {
    let mut cluster = Cluster::prepare(1, Settings::default());
    let proxies = Proxies::between(&cluster.places()).await;
    for id in cluster.ids() {
        let (name, routes) = proxies.routes(id);
        cluster.node_mut(id).set_variable(&name, &routes);
    }
    cluster.begin().await;
    assert_eq!(SCHEMA.len(), 2, "node 1 has applied both");
    cluster.door(1).write(1, 1, All).await.unwrap();
    proxies.cut(1, 3);
    cluster.sees_alive(1, &[1, 2].into()).await;
    cluster.sees_alive(3, &[2, 3].into()).await;
    cluster.sees_alive(2, &[1, 2, 3].into()).await;
    // Through each node, with what each of them sees.
    for id in cluster.ids() {
        cluster.door(id).write(i64::from(id), 2, Quorum).await.unwrap();
        assert_eq!(cluster.door(id).read(i64::from(id), Quorum).await.unwrap(), Some(2));
    }
    cluster.door(2).write(9, 9, All).await.unwrap();
    proxies.mend();
    cluster.settled().await;
    cluster.door(1).write(1, 3, All).await.unwrap();
    // A whole zone.
    proxies.cut_off(&[2]);
    cluster.sees_alive(1, &[1, 3].into()).await;
    cluster.sees_alive(2, &[2].into()).await;
    let refused = cluster.door(2).write(1, 4, Quorum).await.unwrap_err();
    assert_eq!((refused.status_code(), refused.outcome()), (Code::Unavailable, Outcome::NotApplied));
    cluster.door(3).write(1, 5, Quorum).await.unwrap();
    proxies.mend();
    cluster.settled().await;
    assert_eq!(cluster.door(2).read(1, Quorum).await.unwrap(), Some(5));
}

/// B053: after a year the run of a restarted peer was compared with what was remembered of the one before, and not taken
/// for a new one. Here all clocks are set on by 400 days between two runs; then one node starts again. One whose clock is
/// ten years ahead does not start, and says why; one that is 20 s ahead is heard, names nothing itself, and says so.
#[tokio::test(flavor = "multi_thread")]
async fn b053_a_restarted_peer_is_heard_whatever_its_clock_says() {
    const DAY_MS: i64 = 86_400_000;
    let mut cluster = Cluster::start(1).await;
    cluster.door(1).write(1, 1, All).await.unwrap();
    cluster.kill_all();
    for id in cluster.ids() {
        cluster.node_mut(id).set_variable("TREFOIL_CLOCK_OFFSET_MS", &(400 * DAY_MS).to_string());
    }
    cluster.start_all().await;
    assert_eq!(cluster.door(2).read(1, All).await.unwrap(), Some(1));
    cluster.kill(3);
    cluster.settled().await;
    cluster.start_one(3).await;
    cluster.door(3).write(1, 2, All).await.unwrap();
    cluster.kill(3);
    cluster.settled().await;
    // Ten years more: it says so and does not begin, or what it promises would bind it for ten years.
    cluster.node_mut(3).set_variable("TREFOIL_CLOCK_OFFSET_MS", &(4_050 * DAY_MS).to_string());
    cluster.node_mut(3).start();
    until("node 3 says that its clock is ahead", async || {
        let log = cluster.node(3).log();
        let line = log.lines().find(|line| line.contains("this node's clock is ahead of the others'"));
        line.map(drop).ok_or("it does not")
    })
    .await;
    cluster.kill(3);
    cluster.settled().await;
    let before = cluster.door(1).write(1, 3, Quorum).await.unwrap();
    // 20 s are no reason not to start; but it names nothing. Another node does, at the time that the others have.
    cluster.node_mut(3).set_variable("TREFOIL_CLOCK_OFFSET_MS", &(400 * DAY_MS + 20_000).to_string());
    cluster.start_one(3).await;
    until("node 3 finds that its clock is off", async || {
        let off_us = report(&cluster, 3).await?.clock_off_us.unwrap_or(0);
        if (19_000_000..21_000_000).contains(&off_us) { Ok(()) } else { Err(format!("{off_us} µs")) }
    })
    .await;
    assert_eq!(report(&cluster, 1).await.unwrap().clock_off_us, None);
    crate::availability::answers(&cluster, 3, "/healthz", 200, &["warning: the clock differs from the other"]).await;
    let mut request = write_request(1, 4, All);
    request.options.as_mut().unwrap().observed_stamp = before.stamp;
    let written = cluster.door(3).mutate(request).await.unwrap();
    let other = cluster.door(1).write(2, 4, All).await.unwrap();
    // It is later than what its caller had seen, and about as late as what another node says: the way there is not known exactly.
    let times = [&before, &written, &other].map(|result| result.timestamp_us);
    assert!(times[0] < times[1] && times[1].abs_diff(times[2]) < 10_000_000, "{times:?}");
    assert_eq!(cluster.door(3).read(1, All).await.unwrap(), Some(4));
    cluster.kill(1);
    cluster.kill(2);
    cluster.sees_alive(3, &[3].into()).await;
    // What a majority has found stands, though nobody is left to say it.
    let alone = cluster.door(3).write(1, 5, One).await.unwrap_err();
    assert_eq!((alone.status_code(), alone.outcome()), (Code::Unavailable, Outcome::NotApplied));
    assert!(alone.message.contains("clock"), "{alone:?}");
}
