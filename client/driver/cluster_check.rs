//! Makes sure that a connection leads to the client's cluster. Behind a tunnel or after a restore, a node of another
//! cluster may listen at an address that this one advertises.

use tokio::time::timeout;
use tonic::metadata::MetadataMap;
use trefoil_proto::v1::cluster_client::ClusterClient;
use trefoil_proto::v1::{RingRequest, Topology};
use trefoil_proto::{CLUSTER_HEADER, MESSAGE_BYTES_MAX};

use crate::transport::{Broken, CONNECT_TIMEOUT, Channel};

pub(crate) const OTHER_CLUSTER: &str = "this address belongs to another cluster; check the addresses that the nodes \
                                        advertise, or reconnect if the cluster was replaced";

/// Checks the node that has answered a call on `channel` with these headers, before anything else is sent or read.
pub(crate) async fn confirm(channel: &Channel, response: &MetadataMap, cluster: &[u8]) -> Result<(), Broken> {
    if response.contains_key(CLUSTER_HEADER) {
        return Ok(());
    }

    // A proxy may have dropped the header of the request, so that the node could not check it.
    let topology = identify(channel).await?;
    if topology.cluster_id == cluster { Ok(()) } else { Err(Broken::Transient(OTHER_CLUSTER.to_owned())) }
}

/// Asks for the topology, which names the node at the other end and its cluster.
pub(crate) async fn identify(channel: &Channel) -> Result<Topology, Broken> {
    let mut service = ClusterClient::new(channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let answer = timeout(CONNECT_TIMEOUT, service.ring(RingRequest {})).await;
    let answer = answer.map_err(|_| Broken::Transient("timed out requesting the cluster's ID".to_owned()))?;
    Ok(answer.map_err(Broken::of_status)?.into_inner())
}
