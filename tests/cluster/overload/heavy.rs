//! Clients that send one expensive request many times over one connection, and read the answers only when asked to.

use bytes::{BufMut, BytesMut};
use futures_util::future::{BoxFuture, join_all};
use futures_util::{FutureExt, StreamExt, stream};
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::client::Grpc;
use tonic::codec::CompressionEncoding;
use tonic::{Status, Streaming};
use trefoil_proto::v1::pipe_operation::Op;
use trefoil_proto::v1::{Error, PipeOperation, PipeRequest, pipe_answer};

use super::connection::Answer;
use super::{Nodes, native, pipe};
use crate::console;

/// Consistency levels of the native protocol.
pub(super) const ONE: u16 = 1;
pub(super) const QUORUM: u16 = 4;

const QUERY: u8 = 0x07;
const COMPRESSED: u8 = 0x01;
const WITH_PAGE_SIZE: u8 = 0x04;

/// A request, and its way to the node.
pub(super) enum Heavy {
    /// A statement with its level and page size; 0 turns paging off.
    Cql(String, u16, u32),
    /// A statement that LZ4 expands by this many bytes of padding.
    Lz4(usize),
    /// The first 15 MiB of a request of 16 MiB.
    Unfinished,
    Pipe(Op),
    Unary(Op),
    Gzip(Op),
    /// The first page of a `ReadStream`.
    Stream(Op),
    /// One connection for each request.
    Console(String),
}

/// Reads the answers when it is polled.
pub(super) type Unread = BoxFuture<'static, Vec<Answer>>;

impl Heavy {
    /// About the size of one request, before compression.
    pub(super) fn request_bytes(&self) -> usize {
        match self {
            Heavy::Cql(text, ..) | Heavy::Console(text) => text.len(),
            Heavy::Lz4(padding) => *padding,
            Heavy::Unfinished => 16 << 20,
            Heavy::Pipe(op) | Heavy::Unary(op) | Heavy::Gzip(op) | Heavy::Stream(op) => op.encoded_len(),
        }
    }

    /// Sends the request `count` times over a new connection.
    pub(super) async fn send(&self, nodes: &Nodes, id: u32, count: usize) -> Unread {
        match self {
            Heavy::Cql(text, level, page_size) => {
                send_frames(nodes, id, frame(&query(text, *level, *page_size)), count).await
            }
            Heavy::Lz4(padding) => send_frames(nodes, id, padded(*padding), count).await,
            Heavy::Unfinished => send_frames(nodes, id, frame(&vec![0; 16 << 20]).split_to(15 << 20), 1).await,
            Heavy::Pipe(op) => send_pipe(nodes, id, op, count).await,
            Heavy::Unary(op) | Heavy::Gzip(op) | Heavy::Stream(op) => {
                let mut client = Grpc::new(nodes.cluster.door(id).channel());
                if matches!(self, Heavy::Gzip(_)) {
                    client = client.send_compressed(CompressionEncoding::Gzip);
                }
                match op.clone() {
                    Op::Read(read) if matches!(self, Heavy::Stream(_)) => calls(client, "Data/ReadStream", read, count),
                    Op::Read(read) => calls(client, "Data/Read", read, count),
                    Op::SerialRead(read) => calls(client, "Data/SerialRead", read, count),
                    Op::Execute(statement) => calls(client, "Cql/Execute", statement, count),
                    other => panic!("no test sends {other:?}"),
                }
            }
            Heavy::Console(text) => {
                let unread = join_all((0..count).map(|_| send_console(nodes, id, text))).await;
                join_all(unread).boxed()
            }
        }
    }
}

fn query(text: &str, level: u16, page_size: u32) -> Vec<u8> {
    [&native::long_string(text)[..], &level.to_be_bytes(), &[WITH_PAGE_SIZE], &page_size.to_be_bytes()].concat()
}

fn frame(body: &[u8]) -> BytesMut {
    let mut frame = BytesMut::new();
    native::put_frame(&mut frame, 0, QUERY, body);
    frame
}

/// A compressed read that compares a column with `padding` zeros: literals, one long match, and literals.
fn padded(padding: usize) -> BytesMut {
    let text = native::long_string("SELECT c FROM app.wide WHERE k = -1 AND v = ? ALLOW FILTERING");
    let head = [&text[..], &[0, 1, 1, 0, 1], &(padding as u32).to_be_bytes(), &[0]].concat();
    let (mut body, extra) = (Vec::new(), padding - 1 - 12 - 19);
    body.put_u32((head.len() - 1 + padding) as u32);
    body.put_slice(&[0xff, head.len() as u8 - 15]);
    body.put_slice(&head);
    body.put_u16_le(1);
    body.put_bytes(0xff, extra / 255);
    body.put_slice(&[(extra % 255) as u8, 12 << 4]);
    body.put_bytes(0, 12);
    let mut frame = frame(&body);
    frame[1] = COMPRESSED;
    frame
}

async fn send_frames(nodes: &Nodes, id: u32, mut frame: BytesMut, count: usize) -> Unread {
    let mut socket = TcpStream::connect(nodes.cql_addresses[id as usize - 1]).await.unwrap();
    let options: &[u8] = match frame[1] {
        COMPRESSED => b"\0\x02\0\x0bCQL_VERSION\0\x053.0.0\0\x0bCOMPRESSION\0\x03lz4",
        _ => b"\0\x01\0\x0bCQL_VERSION\0\x053.0.0",
    };
    native::call(&mut socket, native::STARTUP, options).await;
    let mut output = Vec::new();
    for stream in 0..count as u16 {
        frame[2..4].copy_from_slice(&stream.to_be_bytes());
        output.extend_from_slice(&frame);
    }
    socket.write_all(&output).await.unwrap();
    Box::pin(async move {
        let (mut input, mut answers) = (BytesMut::new(), Vec::new());
        while answers.len() < count {
            input.reserve(256 << 10);
            assert!(socket.read_buf(&mut input).await.unwrap() > 0, "the node closed the connection");
            answers.extend(std::iter::from_fn(|| native::take_frame(&mut input)).map(native::classify));
        }
        answers
    })
}

async fn send_pipe(nodes: &Nodes, id: u32, op: &Op, count: usize) -> Unread {
    let operations: Vec<_> =
        (0..count as u64).map(|id| PipeOperation { id, timeout_ms: 0, op: Some(op.clone()) }).collect();
    let together = ((1 << 20) / op.encoded_len()).max(1);
    let messages = stream::iter(operations).chunks(together).map(PipeRequest::from_iter);
    let responses = nodes.cluster.door(id).data().pipe(messages).await.unwrap().into_inner();
    let answers = responses.flat_map(|message| stream::iter(message.unwrap().decode().unwrap()));
    let answers = answers.map(|answer| match answer.result.unwrap() {
        pipe_answer::Result::Error(error) => pipe::classify(&error),
        _ => Answer::Served,
    });
    answers.collect().boxed()
}

/// Treats each response as a stream, so that it stays unread.
fn calls<T: Message + Clone + 'static>(
    client: Grpc<tonic::transport::Channel>,
    method: &'static str,
    message: T,
    count: usize,
) -> Unread {
    let start = |_| {
        let (mut client, request) = (client.clone(), tonic::Request::new(message.clone()));
        let started = tokio::spawn(async move {
            client.ready().await.unwrap();
            let path = format!("/trefoil.v1.{method}").parse().unwrap();
            client.server_streaming(request, path, tonic_prost::ProstCodec::<T, ()>::default()).await
        });
        let read = async move {
            let mut response: Streaming<()> = started.await.unwrap()?.into_inner();
            Ok::<_, Status>(response.message().await?.map(|()| Answer::Served).unwrap())
        };
        read.map(|read| read.unwrap_or_else(|status| pipe::classify(&Error::from_status(&status))))
    };
    join_all((0..count).map(start)).boxed()
}

async fn send_console(nodes: &Nodes, id: u32, text: &str) -> BoxFuture<'static, Answer> {
    let body = serde_json::json!({ "text": text, "consistency": "ONE", "page_rows": 1_000 }).to_string();
    let head = format!("{} HTTP/1.1\r\n{}Content-Length: {}\r\n", console::CQL, console::OWN, body.len());
    let mut socket = TcpStream::connect(nodes.cluster.node(id).place.http).await.unwrap();
    socket.write_all(format!("{head}Connection: close\r\n\r\n{body}").as_bytes()).await.unwrap();
    Box::pin(async move {
        let mut response = String::new();
        socket.read_to_string(&mut response).await.unwrap();
        match response.split(' ').nth(1) {
            Some("200") => Answer::Served,
            Some("429") => Answer::refused("bytes"),
            _ => Answer::Failed(response),
        }
    })
}
