//! A cluster advertises an address at which another one listens, as it seems to a client behind a tunnel.

use std::path::Path;

use tokio::process::Command;
use tonic::{Code, Request};
use trefoil_proto::CLUSTER_HEADER;
use trefoil_proto::v1::cluster_client::ClusterClient;
use trefoil_proto::v1::{Error, Outcome, RingRequest};
use uuid::Uuid;

use crate::cluster::Cluster;
use crate::door::Door;
use crate::process::{Settings, settings_text};
use crate::wait::until;

async fn one_node() -> Cluster {
    let mut cluster = Cluster::prepare_in(&["a"], Settings::default());
    cluster.begin().await;
    cluster
}

async fn has_table(cluster: &Cluster) -> bool {
    cluster.door(1).describe().await.unwrap().tables.iter().any(|table| table.name == "kv")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_for_one_cluster_does_not_reach_the_other() {
    let (mut meant, other) = (one_node().await, one_node().await);
    let (tunnel, advertised) = (meant.node(1).place.client, other.node(1).place.client);

    meant.kill(1);
    let settings = settings_text(&meant.node(1).place, &meant.places(), meant.settings());
    let both = format!("client_address = \"{advertised}\"\nclient_listen = \"{tunnel}\"");
    meant.node(1).configure(&settings.replace(&format!("client_address = \"{tunnel}\""), &both));
    meant.node_mut(1).start();
    until("the other cluster's address is advertised", async || match meant.door(1).ring().await {
        Ok(ring) if ring.nodes[0].client_address == advertised.to_string() => Ok(()),
        found => Err(format!("{found:?}")),
    })
    .await;

    let program = Path::new(env!("CARGO_BIN_EXE_trefoild")).with_file_name("trefoil");
    let arguments = ["--endpoint", &tunnel.to_string(), "cql", "DROP TABLE app.kv"];
    let output = Command::new(program).args(arguments).kill_on_drop(true).output().await.unwrap();

    assert!(output.status.success() && has_table(&other).await && !has_table(&meant).await, "{output:?}");
}

/// Returns the header of the response.
async fn call_for(door: &Door, cluster: &str) -> Result<Option<String>, (Code, Outcome)> {
    let mut request = Request::new(RingRequest {});
    request.metadata_mut().insert(CLUSTER_HEADER, cluster.parse().unwrap());

    match ClusterClient::new(door.channel()).ring(request).await {
        Ok(response) => Ok(response.metadata().get(CLUSTER_HEADER).map(|value| value.to_str().unwrap().to_owned())),
        Err(status) => Err((status.code(), Error::from_status(&status).outcome())),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_checks_the_cluster_that_a_call_names() {
    let cluster = one_node().await;
    let door = cluster.door(1);
    let own = Uuid::from_slice(&door.ring().await.unwrap().cluster_id).unwrap();

    for spelling in [own.simple().to_string(), own.to_string()] {
        assert_eq!(call_for(&door, &spelling).await, Ok(Some(spelling)));
    }
    let other = Uuid::from_u128(!own.as_u128()).to_string();
    assert_eq!(call_for(&door, &other).await, Err((Code::Unavailable, Outcome::NotApplied)));
    assert_eq!(call_for(&door, "production").await, Err((Code::InvalidArgument, Outcome::NotApplied)));
}
