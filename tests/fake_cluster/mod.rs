//! An in-process fake cluster that serves real gRPC connections, for the tests of the client library
//! (`client/driver/tests`) and of the command line (`tests/cli`). A test's handler decides the reply to each operation.

#![allow(dead_code, reason = "each of the two test targets uses a part")]
#![allow(clippy::result_large_err, reason = "the services return the error types of the protocol")]

mod admin;
mod cql;
mod store;

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::Stream;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::transport::Server;
use tonic::{Request, Response, Status, Streaming};
use trefoil_proto::v1::pipe_answer::Result as Answer;
use trefoil_proto::v1::pipe_operation::Op;
use trefoil_proto::v1::{self, PipeAnswer, PipeRequest, PipeResponse, Topology};

use self::store::Store;

/// How a node replies to an operation.
pub enum Reply {
    /// Applies it to the store and returns the result.
    Apply,
    /// Applies it, then ends the stream without an answer.
    ApplyAndHangUp,
    /// Returns this answer without applying it.
    Answer(Answer),
    /// Ends the stream without applying it.
    HangUp,
    /// Never applies or answers it.
    Silence,
}

impl Reply {
    pub fn error(error: v1::Error) -> Reply {
        Reply::Answer(Answer::Error(Box::new(error)))
    }
}

/// Takes the node's id, the operation, and the number of earlier operations on all nodes.
type Handler = dyn Fn(u32, &Op, u64) -> Reply + Send + Sync;

/// The state that all nodes share.
pub struct Cluster {
    handler: Box<Handler>,
    seen: Mutex<Vec<(u32, Op)>>,
    pub store: Mutex<Store>,
    pub topology: watch::Sender<Topology>,
    /// Counts calls of `Describe`.
    pub describes: AtomicU64,
    /// So many further calls of `Describe` fail as on a closed connection.
    pub describes_lost: AtomicU64,
    /// Counts calls of `Pipe`.
    pub pipes: AtomicU64,
    /// The answers to the next calls of `ReadChanges`.
    pub feeds: Mutex<VecDeque<Answers<v1::ChangeBatch>>>,
    /// Every such call so far, with the id of its node.
    pub feed_requests: Mutex<Vec<(u32, v1::ChangesRequest)>>,
}

#[derive(Clone)]
struct Node {
    id: u32,
    cluster: Arc<Cluster>,
}

impl Cluster {
    /// Starts one node in each zone, numbered from 1. They serve until the runtime ends.
    pub async fn start(zones: &[&str], handler: impl Fn(u32, &Op, u64) -> Reply + Send + Sync + 'static) -> Arc<Self> {
        let cluster = Arc::new(Cluster {
            handler: Box::new(handler),
            seen: Mutex::default(),
            store: Mutex::default(),
            topology: watch::Sender::new(Topology {
                epoch: Some(v1::Epoch { generation: 0, index: 1 }),
                cluster_id: vec![1; 16].into(),
                vnode_bits: 2,
                answered_by: 1,
                ..Topology::default()
            }),
            describes: AtomicU64::new(0),
            describes_lost: AtomicU64::new(0),
            pipes: AtomicU64::new(0),
            feeds: Mutex::default(),
            feed_requests: Mutex::default(),
        });
        for (id, zone) in (1..).zip(zones) {
            Node { id, cluster: cluster.clone() }.start(zone).await;
        }
        cluster
    }

    /// The client address of node 1.
    pub fn address(&self) -> String {
        self.topology.borrow().nodes[0].client_address.clone()
    }

    /// Every operation so far, with the id of the node that received it.
    pub fn seen(&self) -> Vec<(u32, Op)> {
        self.seen.lock().clone()
    }

    /// Applies a schema change and publishes the keyspaces; `false` if it had no effect.
    pub fn apply(&self, ddl: v1::Ddl) -> Result<bool, v1::Error> {
        let mut store = self.store.lock();
        let applied = store.apply(ddl.op.unwrap())?;
        let keyspaces = store.keyspaces.iter().cloned();
        let keyspaces = keyspaces.map(|it| v1::KeyspaceReplication { name: it.name, replication: it.replication });
        self.topology.send_modify(|topology| topology.keyspaces = keyspaces.collect());
        Ok(applied)
    }
}

impl Node {
    async fn start(self, zone: &str) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        self.cluster.topology.send_modify(|topology| {
            let (region, zone) = ("local".to_owned(), zone.to_owned());
            let owners = vec![self.id; 4];
            topology.zones.push(v1::ZoneOwners { region: region.clone(), zone: zone.clone(), owners });
            topology.nodes.push(v1::Node {
                id: self.id,
                region,
                zone,
                client_address: listener.local_addr().unwrap().to_string(),
                peer_address: "127.0.0.1:1".to_owned(),
                state: v1::NodeState::Serving.into(),
                alive: true,
                on_probation: false,
            });
        });
        let server = Server::builder()
            .initial_stream_window_size(4 << 20)
            .initial_connection_window_size(16 << 20)
            .add_service(v1::data_server::DataServer::new(self.clone()))
            .add_service(v1::changes_server::ChangesServer::new(self.clone()))
            .add_service(v1::cluster_server::ClusterServer::new(self.clone()))
            .add_service(v1::cql_server::CqlServer::new(self.clone()))
            .add_service(v1::schema_server::SchemaServer::new(self));
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    }

    /// Serves one pipe until the client closes it or the handler hangs up.
    async fn serve(self, mut requests: Streaming<PipeRequest>, answers: mpsc::Sender<Result<PipeResponse, Status>>) {
        while let Ok(Some(request)) = requests.message().await {
            let mut response = Vec::new();
            for operation in request.decode().unwrap() {
                let op = operation.op.unwrap();
                let nth = {
                    let mut seen = self.cluster.seen.lock();
                    seen.push((self.id, op.clone()));
                    seen.len() as u64 - 1
                };
                let result = match (self.cluster.handler)(self.id, &op, nth) {
                    Reply::Apply => self.cluster.store.lock().operate(op),
                    Reply::ApplyAndHangUp => return drop(self.cluster.store.lock().operate(op)),
                    Reply::Answer(result) => result,
                    Reply::HangUp => return,
                    Reply::Silence => continue,
                };
                response.push(PipeAnswer { id: operation.id, result: Some(result) });
            }
            if answers.send(Ok(response.into_iter().collect())).await.is_err() {
                return;
            }
        }
    }
}

type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl v1::changes_server::Changes for Node {
    type ReadChangesStream = Answers<v1::ChangeBatch>;

    async fn read_changes(
        &self,
        request: Request<v1::ChangesRequest>,
    ) -> Result<Response<Self::ReadChangesStream>, Status> {
        self.cluster.feed_requests.lock().push((self.id, request.into_inner()));
        let feed = self.cluster.feeds.lock().pop_front();
        feed.map(Response::new).ok_or_else(|| Status::failed_precondition("the table has no change stream"))
    }
}

#[tonic::async_trait]
impl v1::data_server::Data for Node {
    type PipeStream = Answers<PipeResponse>;
    type ReadStreamStream = Answers<v1::ReadPage>;

    async fn pipe(&self, request: Request<Streaming<PipeRequest>>) -> Result<Response<Self::PipeStream>, Status> {
        self.cluster.pipes.fetch_add(1, Ordering::Relaxed);
        let (sender, receiver) = mpsc::channel(16);
        tokio::spawn(self.clone().serve(request.into_inner(), sender));
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn read(&self, _: Request<v1::ReadRequest>) -> Result<Response<v1::ReadPage>, Status> {
        Err(Status::unimplemented("the client uses the pipe"))
    }

    async fn read_stream(&self, _: Request<v1::ReadRequest>) -> Result<Response<Self::ReadStreamStream>, Status> {
        Err(Status::unimplemented("the client uses the pipe"))
    }

    async fn mutate(&self, _: Request<v1::MutateRequest>) -> Result<Response<v1::WriteResult>, Status> {
        Err(Status::unimplemented("the client uses the pipe"))
    }

    async fn increment_counters(&self, _: Request<v1::IncrementRequest>) -> Result<Response<v1::WriteResult>, Status> {
        Err(Status::unimplemented("the client uses the pipe"))
    }

    async fn conditional_write(
        &self,
        _: Request<v1::ConditionalWriteRequest>,
    ) -> Result<Response<v1::ConditionalWriteResult>, Status> {
        Err(Status::unimplemented("the client uses the pipe"))
    }

    async fn serial_read(&self, _: Request<v1::SerialReadRequest>) -> Result<Response<v1::ReadPage>, Status> {
        Err(Status::unimplemented("the client uses the pipe"))
    }

    async fn logged_batch(&self, _: Request<v1::BatchRequest>) -> Result<Response<v1::WriteResult>, Status> {
        Err(Status::unimplemented("the client uses the pipe"))
    }

    async fn batch(&self, _: Request<v1::BatchRequest>) -> Result<Response<v1::BatchResult>, Status> {
        Err(Status::unimplemented("the client uses the pipe"))
    }
}

#[tonic::async_trait]
impl v1::schema_server::Schema for Node {
    async fn apply(&self, request: Request<v1::ApplyRequest>) -> Result<Response<v1::ApplyResponse>, Status> {
        let applied = self.cluster.apply(request.into_inner().ddl.unwrap()).map_err(v1::Error::into_status)?;
        Ok(Response::new(v1::ApplyResponse { applied, ..Default::default() }))
    }

    /// Never returns for a table named `hung`.
    async fn describe(&self, request: Request<v1::DescribeRequest>) -> Result<Response<v1::DescribeResponse>, Status> {
        self.cluster.describes.fetch_add(1, Ordering::Relaxed);
        let lost = &self.cluster.describes_lost;
        if lost.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok() {
            return Err(Status::cancelled("operation was canceled"));
        }
        let wanted = request.into_inner();
        if wanted.table == "hung" {
            std::future::pending::<()>().await;
        }
        let store = self.cluster.store.lock();
        let tables = store.tables.iter().filter(|table| {
            (wanted.keyspace.is_empty() || table.keyspace == wanted.keyspace)
                && (wanted.table.is_empty() || table.name == wanted.table)
        });
        let (tables, keyspaces, types) = (tables.cloned().collect(), store.keyspaces.clone(), store.types.clone());
        Ok(Response::new(v1::DescribeResponse { keyspaces, tables, types, ..Default::default() }))
    }
}
