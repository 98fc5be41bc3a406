//! Twelve nodes keep links only to their partners and their region, yet see and reach all others.

use trefoil_proto::v1::Consistency::All;

use super::Regions;
use crate::cluster::Cluster;
use crate::replication::metric;
use crate::voters::apply;
use crate::wait::until;

const LANES: usize = 4;

#[tokio::test(flavor = "multi_thread")]
async fn links_follow_shared_data_and_other_nodes_are_known_by_report() {
    // Nodes 1 to 6 are partners, and so are 7 to 12.
    let places = [Regions::places(), Regions::places()].concat();
    // Without simulated links: on a busy machine, their one thread cannot carry the heartbeats of so many.
    let cluster = &mut Cluster::prepare_at(places, Regions::settings());
    cluster.ids().for_each(|id| cluster.node_mut(id).set_variable("TREFOILD_NODE_RUNTIMES", &LANES.to_string()));
    cluster.start_all().await;
    for id in cluster.ids() {
        until(&format!("node {id} has its links"), async || {
            let links = metric(cluster, id, "peer_links").await as usize;
            if links == 5 * LANES + 3 { Ok(()) } else { Err(links) }
        })
        .await;
    }

    apply(cluster, 1, "CREATE KEYSPACE IF NOT EXISTS app").await;
    apply(cluster, 1, "CREATE TABLE IF NOT EXISTS app.kv (k bigint PRIMARY KEY, v bigint)").await;
    let door = cluster.door(1);
    for key in 0..10 {
        until("all replicas write", async || door.write(key, key, All).await.map_err(|error| error.message)).await;
    }
    // Node 1 has no standing link to nodes 10 to 12, which hold half of the rows.
    let rows = until("all replicas are read", async || door.scan(All).await.map_err(|error| error.message)).await;
    assert_eq!(rows.len(), 10);

    cluster.kill(11);
    cluster.settled().await;
    cluster.start_one(11).await;
}
