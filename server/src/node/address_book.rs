//! Makes unary calls to other nodes, at their current addresses.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use trefoil_meta::metadata::Level;
use trefoil_model::NodeId;
use trefoil_proto::v1;

use crate::bootstrap::BootstrapHandler;
use crate::metadata_log::MetadataLog;
use crate::net::rpc::{CallError, PeerRpc};
use crate::net::transport::Transport;
use crate::peers::{Caller, Envelope, PeerClient};

/// Calls other nodes by node ID, at the newest known address of each member.
pub struct AddressBook {
    client: PeerClient,
    handler: Arc<BootstrapHandler>,
    unanswered: Mutex<BTreeSet<NodeId>>,
}

impl AddressBook {
    pub(super) fn new(handler: Arc<BootstrapHandler>, transport: Transport) -> AddressBook {
        AddressBook { client: PeerClient::new(transport), handler, unanswered: Mutex::default() }
    }

    /// Returns the nodes that have left a call unanswered since the previous call of this function.
    pub(super) fn take_unanswered(&self) -> BTreeSet<NodeId> {
        std::mem::take(&mut self.unanswered.lock())
    }

    fn caller(&self) -> Caller {
        let Some((cluster, node)) = self.handler.identity() else {
            return Caller { node: self.handler.certified().map_or(0, |node| node.0), ..Caller::default() };
        };
        Caller { cluster: Bytes::copy_from_slice(cluster.as_bytes()), node: node.0 }
    }

    fn envelope(&self, target: Option<NodeId>) -> Envelope {
        let level = self.handler.log().map_or(Level::ONE, |log| log.state().level());
        let generation = self.handler.log().map(|log| log.state().epoch().generation);
        Envelope { target, level, generation, announcement: self.handler.addresses().own_message() }
    }

    fn address(&self, node: NodeId) -> Option<String> {
        let state = self.handler.log()?.state();
        Some(self.handler.addresses().current(&state, state.ring().node(node)?).peer_address)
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
            if let Some(log) = self.handler.log() {
                crate::peers::count_call(&log.state(), log.me(), target, &body);
            }

            let envelope = self.envelope(Some(target));
            let answer = self.client.call_node(&self.caller(), envelope, &address, kind, body, timeout).await;
            answer.map_err(CallError::from).inspect_err(|error| {
                if matches!(error, CallError::Lost(_)) {
                    self.unanswered.lock().insert(target);
                }
            })
        })
    }

    fn call_address<'a>(
        &'a self,
        address: &'a str,
        kind: v1::CallKind,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Bytes, CallError>> {
        Box::pin(async move {
            Ok(self.client.call_node(&self.caller(), self.envelope(None), address, kind, body, timeout).await?)
        })
    }
}
