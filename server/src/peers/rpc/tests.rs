//! Calls to a mock peer that ignores their target, as builds of level 1 do.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status, Streaming};
use trefoil_meta::metadata::Level;
use trefoil_model::NodeId;
use trefoil_proto::v1;
use trefoil_proto::v1::peer_server::{Peer, PeerServer};
use trefoil_proto::v1::peer_transfer_server::{PeerTransfer, PeerTransferServer};

use super::{Caller, Envelope, PeerClient};

struct Mock {
    node_id: u32,
    connections: Mutex<BTreeSet<Option<SocketAddr>>>,
}

#[tonic::async_trait]
impl Peer for Mock {
    async fn call(&self, request: Request<v1::CallRequest>) -> Result<Response<v1::CallResponse>, Status> {
        self.connections.lock().insert(request.remote_addr());
        Ok(Response::new(v1::CallResponse { body: Bytes::new(), node_id: self.node_id }))
    }
}

#[tonic::async_trait]
impl PeerTransfer for Mock {
    type CallStream = BoxStream<'static, Result<v1::MessagePart, Status>>;

    async fn call(&self, request: Request<Streaming<v1::MessagePart>>) -> Result<Response<Self::CallStream>, Status> {
        self.connections.lock().insert(request.remote_addr());
        request.into_inner().count().await;
        let part = v1::MessagePart { data: Bytes::new(), last: true, node_id: self.node_id };
        Ok(Response::new(stream::iter([Ok(part)]).boxed()))
    }
}

#[tokio::test]
async fn an_answer_of_another_node_is_rejected_and_its_connection_given_up() {
    for (node_id, level, is_accepted) in
        [(2, Level::TWO, true), (0, Level::ONE, true), (0, Level::TWO, false), (3, Level::ONE, false)]
    {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let mock = Arc::new(Mock { node_id, connections: Mutex::default() });
        let services = Server::builder()
            .add_service(PeerServer::from_arc(mock.clone()))
            .add_service(PeerTransferServer::from_arc(mock.clone()));
        let server = tokio::spawn(services.serve_with_incoming(TcpIncoming::from(listener)));
        let (client, caller, patience) = (PeerClient::default(), Caller::default(), Duration::from_secs(30));
        for kind in [v1::CallKind::RaftVote, v1::CallKind::Metadata] {
            let envelope = Envelope { target: Some(NodeId(2)), level, generation: None, announcement: None };
            let answer = client.call_node(&caller, envelope, &address, kind, Bytes::new(), patience).await;
            assert_eq!(answer.is_ok(), is_accepted, "node {node_id} at level {level}: {answer:?}");
        }
        assert_eq!(mock.connections.lock().len(), if is_accepted { 1 } else { 2 });
        server.abort();
    }
}
