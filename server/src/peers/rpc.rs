//! Unary calls to other nodes.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::Status;
use tonic::transport::Channel;
use trefoil_meta::metadata::Level;
use trefoil_model::NodeId;
use trefoil_proto::v1::peer_client::PeerClient as Stub;
use trefoil_proto::{MESSAGE_BYTES_MAX, v1};

use super::target::{check_answer, is_misdirected};
use super::{expulsion, transfer};
use crate::net::dial::{connector, endpoint};
use crate::net::transport::Transport;

#[cfg(test)]
mod tests;

/// How long a channel to whichever node is at an address is reused. A DNS name may lead to another node next time.
const UNTARGETED_LIFETIME: Duration = Duration::from_secs(3);

/// The node that a channel is meant for, its address, and whether the channel is the one for streaming. That has a
/// connection of its own, so that other calls never queue behind blocks.
type Destination = (Option<NodeId>, String, bool);

/// Makes unary calls to nodes by address, over one channel each.
#[derive(Default)]
pub struct PeerClient {
    transport: Transport,
    /// The open channels, each with the time at which it was opened.
    channels: Mutex<HashMap<Destination, (Channel, Instant)>>,
}

/// The identity of the calling node.
#[derive(Debug, Clone, Default)]
pub struct Caller {
    /// The caller's cluster ID of 16 bytes. It is empty before bootstrap.
    pub cluster: Bytes,
    /// The caller's node ID. It is 0 before bootstrap.
    pub node: u32,
}

/// The fields of a call besides its caller and body.
pub(crate) struct Envelope {
    /// The only node that may answer; `None` for whichever is at the address.
    pub(crate) target: Option<NodeId>,
    /// The cluster level. Above the first, an answer must name its sender.
    pub(crate) level: Level,
    /// The generation of the caller's metadata, once it has any.
    pub(crate) generation: Option<u32>,
    /// The caller's addresses.
    pub(crate) announcement: Option<v1::NodeAddress>,
}

impl PeerClient {
    pub(crate) fn new(transport: Transport) -> PeerClient {
        PeerClient { transport, ..PeerClient::default() }
    }

    /// Calls `address`, and waits up to `timeout` for the answer, or for each part of an answer that comes in parts.
    pub async fn call(
        &self,
        caller: &Caller,
        address: &str,
        kind: v1::CallKind,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, Status> {
        let envelope = Envelope { target: None, level: Level::ONE, generation: None, announcement: None };
        self.call_node(caller, envelope, address, kind, body, timeout).await
    }

    /// As [`PeerClient::call`], with an envelope.
    pub(crate) async fn call_node(
        &self,
        caller: &Caller,
        Envelope { target, level, generation, announcement }: Envelope,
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
            target_id: target.map_or(0, |node| node.0),
            address: announcement,
            generation,
        };

        let destination = (target, address.to_owned(), kind == v1::CallKind::Stream);
        let answer = send(self.channel(&destination)?, address, request, timeout).await.and_then(|response| {
            target.map_or(Ok(()), |node| check_answer(node, response.node_id, level))?;
            Ok(response.body)
        });

        if answer.as_ref().is_err_and(is_misdirected) {
            self.channels.lock().remove(&destination);
        }
        answer.inspect_err(expulsion::notice)
    }

    fn channel(&self, key: &Destination) -> Result<Channel, Status> {
        let target = key.0;
        let address = key.1.as_str();
        let now = Instant::now();
        let mut channels = self.channels.lock();
        channels.retain(|(node, at, _), (_, opened)| match node {
            Some(_) => *node != target || at == address,
            None => now.duration_since(*opened) < UNTARGETED_LIFETIME,
        });
        if let Some((channel, _)) = channels.get(key) {
            return Ok(channel.clone());
        }

        // Links have heartbeats of their own.
        let endpoint = endpoint(address)
            .map_err(Status::invalid_argument)?
            .http2_keep_alive_interval(Duration::from_secs(2))
            .keep_alive_timeout(Duration::from_secs(4))
            .keep_alive_while_idle(true);
        let channel = endpoint.connect_with_connector_lazy(connector(&self.transport, target));
        channels.insert(key.clone(), (channel.clone(), now));
        Ok(channel)
    }
}

async fn send(
    channel: Channel,
    address: &str,
    request: v1::CallRequest,
    timeout: Duration,
) -> Result<v1::CallResponse, Status> {
    if transfer::is_needed(&request) {
        return transfer::call(channel, address, &request, timeout).await;
    }

    let mut stub =
        Stub::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX).max_encoding_message_size(MESSAGE_BYTES_MAX);
    let mut request = tonic::Request::new(request);
    request.set_timeout(timeout);
    match tokio::time::timeout(timeout, stub.call(request)).await {
        Ok(response) => Ok(response?.into_inner()),
        Err(_) => Err(Status::deadline_exceeded(format!("{address} did not answer within {timeout:?}"))),
    }
}
