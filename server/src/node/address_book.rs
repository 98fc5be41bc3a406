//! Where the other nodes are.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use trefoil::model::NodeId;
use trefoil_proto::v1;

use crate::bootstrap::BootstrapHandler;
use crate::metadata_log::MetadataLog;
use crate::net::rpc::{CallError, PeerRpc};
use crate::net::transport::Transport;
use crate::peers::{Caller, PeerClient};

/// Single questions by node number, with the addresses of the present members.
pub struct AddressBook {
    client: PeerClient,
    handler: Arc<BootstrapHandler>,
}

impl AddressBook {
    pub(super) fn new(handler: Arc<BootstrapHandler>, transport: Transport) -> AddressBook {
        AddressBook { client: PeerClient::new(transport), handler }
    }

    fn caller(&self) -> Caller {
        let Some(log) = self.handler.log() else {
            return Caller { node: self.handler.certified().map_or(0, |node| node.0), ..Caller::default() };
        };
        Caller { cluster: Bytes::copy_from_slice(log.state().cluster().as_bytes()), node: log.me().0 }
    }

    fn address(&self, node: NodeId) -> Option<String> {
        self.handler.log()?.state().ring().node(node).map(|node| node.peer_address.clone())
    }
}

impl PeerRpc for AddressBook {
    fn call(
        &self,
        target: NodeId,
        kind: v1::CallKind,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Bytes, CallError>> {
        Box::pin(async move {
            let Some(address) = self.address(target) else {
                return Err(CallError::NotSent(format!("{target} has no address")));
            };
            Ok(self.client.call_node(&self.caller(), Some(target), &address, kind, body, timeout).await?)
        })
    }

    fn call_address<'a>(
        &'a self,
        address: &'a str,
        kind: v1::CallKind,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Bytes, CallError>> {
        Box::pin(async move { Ok(self.client.call(&self.caller(), address, kind, body, timeout).await?) })
    }
}
