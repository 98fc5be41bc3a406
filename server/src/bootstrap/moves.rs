//! Decides whether a node may start at other addresses than the recorded ones.

use bytes::Bytes;
use prost::Message;
use trefoil_meta::metadata::{ClusterState, NodeAddresses};
use trefoil_model::{Error, NodeId, Result};
use trefoil_proto::v1;

use super::{ANSWER_TIMEOUT, BootstrapHandler};
use crate::net::rpc::PeerRpc;

impl BootstrapHandler {
    /// The configured addresses, as those of `node`.
    pub(crate) fn configured_addresses(&self, node: NodeId, version: u64) -> NodeAddresses {
        let peer_address = self.config.peer_address.clone();
        let client_address = self.config.client_address.clone();
        NodeAddresses { node, version, peer_address, client_address }
    }

    /// Whether another process answers as `node` at `address`.
    pub(crate) async fn has_twin(&self, rpc: &dyn PeerRpc, node: NodeId, address: &str) -> bool {
        let answer = rpc.call_address(address, v1::CallKind::Addresses, Bytes::new(), ANSWER_TIMEOUT).await;
        let sender = answer.ok().and_then(|answer| v1::AddressList::decode(answer).ok()?.sender);
        // The address may lead back to this process.
        sender.is_some_and(|sender| sender.node_id == node.0 && Some(sender) != self.addresses.own_message())
    }

    /// Refuses a copy of the directory of a node that is still running.
    pub(super) async fn check_move(&self, rpc: &dyn PeerRpc, node: NodeId, state: &ClusterState) -> Result<()> {
        let configured = self.configured_addresses(node, 0);
        let Some(recorded) = state.addresses(node).filter(|recorded| recorded.differs_from(&configured)) else {
            return Ok(());
        };

        if self.has_twin(rpc, node, &recorded.peer_address).await {
            let reason = format!(
                "it is already running at {}, so this data directory is a copy; stop that process or check data_dir",
                recorded.peer_address
            );
            return Err(Error::invalid(format!("node {node} of cluster {}", state.name()), reason));
        }

        tracing::info!(from = recorded.peer_address, to = configured.peer_address, "starting with new addresses");
        Ok(())
    }
}
