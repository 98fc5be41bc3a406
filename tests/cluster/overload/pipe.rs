//! A [`Connection`] over the gRPC stream `Data.Pipe`.

use std::collections::HashMap;
use std::net::SocketAddr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper_util::rt::TokioIo;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::Endpoint;
use tonic::{Code, Streaming};
use trefoil_proto::v1::data_client::DataClient;
use trefoil_proto::v1::error_detail::Kind as Detail;
use trefoil_proto::v1::pipe_operation::Op;
use trefoil_proto::v1::read_request::Target;
use trefoil_proto::v1::{Error, Outcome, PipeOperation, PipeRequest, PipeResponse, TokenScan, pipe_answer};

use super::connection::{Answer, Connection, Kind, Outgoing, PASSWORD, Reply, Request, Tenant};
use crate::door::{read_request, write_request};

/// Most operations in one message.
const MESSAGE_OPERATIONS_MAX: usize = 128;

pub(super) async fn connect(node: SocketAddr, tenant: Tenant) -> Connection {
    let dial = tower::service_fn(move |_| async move { tenant.dial(node).await.map(TokioIo::new) });
    let channel = Endpoint::from_shared(format!("http://{node}")).unwrap().connect_with_connector_lazy(dial);
    let (messages, stream) = mpsc::unbounded_channel();
    let mut call = tonic::Request::new(UnboundedReceiverStream::new(stream));
    if let Tenant::Role(role) = tenant {
        let credentials = format!("Basic {}", STANDARD.encode(format!("{role}:{PASSWORD}")));
        call.metadata_mut().insert("authorization", credentials.parse().unwrap());
    }
    let responses = DataClient::new(channel).pipe(call).await.unwrap().into_inner();
    let (connection, outgoing) = Connection::new();
    tokio::spawn(exchange(outgoing, messages, responses));
    connection
}

/// Runs until the connection is dropped or the stream ends.
async fn exchange(
    mut outgoing: Outgoing,
    messages: mpsc::UnboundedSender<PipeRequest>,
    mut responses: Streaming<PipeResponse>,
) -> Option<()> {
    let (mut in_flight, mut batch, mut id) = (HashMap::<u64, Reply>::new(), Vec::new(), 0);
    loop {
        tokio::select! {
            count = outgoing.recv_many(&mut batch, MESSAGE_OPERATIONS_MAX) => {
                (count > 0).then_some(())?;
                let operations = batch.drain(..).map(|(request, reply)| {
                    id += 1;
                    in_flight.insert(id, reply);
                    PipeOperation { id, timeout_ms: 0, op: Some(operation(request)) }
                });
                messages.send(operations.collect()).ok()?;
            }
            response = responses.message() => {
                for answer in response.ok()??.decode().unwrap() {
                    let reply = in_flight.remove(&answer.id).expect("one answer per request");
                    let answer = match answer.result.unwrap() {
                        pipe_answer::Result::Error(error) => classify(&error),
                        _ => Answer::Served,
                    };
                    drop(reply.send(answer));
                }
            }
        }
    }
}

fn operation(Request { kind, table, key, level }: Request) -> Op {
    if kind == Kind::Write {
        let mut write = write_request(key, key, level);
        write.mutation.as_mut().unwrap().table.as_mut().unwrap().name = table.to_owned();
        return Op::Mutate(Box::new(write));
    }
    let mut read = read_request(key, level);
    read.table.as_mut().unwrap().name = table.to_owned();
    if kind == Kind::Scan {
        read.target = Some(Target::Scan(TokenScan::default()));
    }
    Op::Read(Box::new(read))
}

pub(super) fn classify(error: &Error) -> Answer {
    match (error.status_code(), error.outcome(), error.kind()) {
        (Code::ResourceExhausted, Outcome::NotApplied, Some(Detail::Overloaded(detail)))
            if detail.retry_after_ms > 0 && error.message.contains(&detail.stage) =>
        {
            Answer::refused(&detail.stage)
        }
        (Code::DeadlineExceeded, Outcome::NotApplied, None) => Answer::Expired,
        (Code::DeadlineExceeded, ..) => Answer::TimedOut,
        _ => Answer::Failed(format!("{error:?}")),
    }
}
