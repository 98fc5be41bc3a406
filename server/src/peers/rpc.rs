//! Unary calls to other nodes.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tonic::transport::Channel;
use tonic::{Code, Status};
use trefoil::metadata::Level;
use trefoil::model::NodeId;
use trefoil_proto::v1::peer_client::PeerClient as Stub;
use trefoil_proto::{MESSAGE_BYTES_MAX, v1};

use super::transfer;
use crate::net::dial::{connector, endpoint};
use crate::net::transport::Transport;

pub(super) fn stub(stub: Stub<Channel>) -> Stub<Channel> {
    stub.max_decoding_message_size(MESSAGE_BYTES_MAX).max_encoding_message_size(MESSAGE_BYTES_MAX)
}

/// Asks single questions of nodes by address, over one channel each.
#[derive(Default)]
pub struct PeerClient {
    transport: Transport,
    channels: Mutex<HashMap<(Option<NodeId>, String), Channel>>,
}

/// Who asks.
#[derive(Debug, Clone, Default)]
pub struct Caller {
    /// Its cluster, 16 bytes; empty before birth.
    pub cluster: Bytes,
    /// Its number; 0 before birth.
    pub node: u32,
}

impl PeerClient {
    pub(crate) fn new(transport: Transport) -> PeerClient {
        PeerClient { transport, ..PeerClient::default() }
    }

    /// Asks `address` and waits at most `timeout`: for the answer, or for each part of one that comes in parts.
    pub async fn call(
        &self,
        caller: &Caller,
        address: &str,
        kind: v1::CallKind,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, Status> {
        self.call_node(caller, None, address, kind, body, timeout).await
    }

    /// As [`PeerClient::call`]. With TLS, only `target` can answer, if it is given.
    pub(crate) async fn call_node(
        &self,
        caller: &Caller,
        target: Option<NodeId>,
        address: &str,
        kind: v1::CallKind,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, Status> {
        let request = v1::CallRequest {
            kind: kind.into(),
            body,
            cluster_id: caller.cluster.clone(),
            node_id: caller.node,
            level_max: Level::NEWEST.0,
        };
        if transfer::is_needed(&request) {
            match transfer::call(self.channel(target, address)?, address, &request, timeout).await {
                // A node of an earlier release; nothing was done.
                Err(status) if status.code() == Code::Unimplemented => {}
                answer => return answer,
            }
        }
        let mut request = tonic::Request::new(request);
        request.set_timeout(timeout);
        let mut stub = stub(Stub::new(self.channel(target, address)?));
        let answer = tokio::time::timeout(timeout, stub.call(request)).await;
        match answer {
            Ok(response) => Ok(response?.into_inner().body),
            Err(_) => Err(Status::deadline_exceeded(format!("{address} did not answer within {timeout:?}"))),
        }
    }

    fn channel(&self, target: Option<NodeId>, address: &str) -> Result<Channel, Status> {
        let key = (target, address.to_owned());
        let mut channels = self.channels.lock();
        if let Some(channel) = channels.get(&key) {
            return Ok(channel.clone());
        }
        // Links have heartbeats of their own.
        let endpoint = endpoint(address)
            .map_err(Status::invalid_argument)?
            .http2_keep_alive_interval(Duration::from_secs(2))
            .keep_alive_timeout(Duration::from_secs(4))
            .keep_alive_while_idle(true);
        let channel = endpoint.connect_with_connector_lazy(connector(&self.transport, target));
        channels.insert(key, channel.clone());
        Ok(channel)
    }
}
