//! What does not come from a node of the cluster, or not from one that is well, on the port for nodes.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::Code;
use tonic::transport::{Channel, Endpoint};
use trefoil_convert::link_frames::{END, Frame, PREAMBLE, put_frame, take_frame};
use trefoil_meta::metadata::Level;
use trefoil_proto::v1::Consistency::All;
use trefoil_proto::v1::peer_client::PeerClient;
use trefoil_proto::v1::{
    CallKind, CallRequest, Hello, PeerFailureKind, PeerMessage, PeerOperation, ReadOperation, peer_operation,
    peer_reply,
};

use crate::cluster::Cluster;
use crate::tls::logs;
use crate::wait::PATIENCE;

/// An open link to node 1.
pub struct Link {
    socket: TcpStream,
    buffer: BytesMut,
}

impl Link {
    /// Connects, and completes the handshake.
    pub async fn open(cluster: &Cluster, hello: Hello) -> Link {
        let mut socket = TcpStream::connect(cluster.node(1).place.peer).await.unwrap();
        socket.write_all(PREAMBLE).await.unwrap();
        let mut link = Link { socket, buffer: BytesMut::new() };
        link.send(&PeerMessage { hello: Some(hello), ..PeerMessage::default() }).await;

        read_preamble(&mut link.socket).await;
        let first = link.receive().await;
        assert!(first.hello.is_some(), "{first:?}");
        link
    }

    pub async fn send(&mut self, message: &PeerMessage) {
        let mut bytes = Vec::new();
        put_frame(&mut bytes, message);
        self.socket.write_all(&bytes).await.unwrap();
    }

    async fn receive(&mut self) -> PeerMessage {
        read_message(&mut self.socket, &mut self.buffer).await.expect("the link stays open")
    }
}

async fn read_preamble(socket: &mut (impl AsyncRead + Unpin)) {
    let mut preamble = [0_u8; 8];
    socket.read_exact(&mut preamble).await.unwrap();
    assert_eq!(&preamble[..], PREAMBLE);
}

/// The node's next message; `None` at the end of the link.
async fn read_message(socket: &mut (impl AsyncRead + Unpin), buffer: &mut BytesMut) -> Option<PeerMessage> {
    loop {
        match take_frame(buffer, 1 << 20).unwrap() {
            Frame::Message(bytes) => return Some(PeerMessage::decode(bytes).unwrap()),
            Frame::Incomplete(_) => assert!(socket.read_buf(buffer).await.unwrap() > 0, "closed without an end"),
            Frame::End => return None,
        }
    }
}

/// Sends a whole framed link, and returns the node's messages up to its end.
pub async fn framed(mut socket: impl AsyncRead + AsyncWrite + Unpin, messages: &[PeerMessage]) -> Vec<PeerMessage> {
    let mut bytes = PREAMBLE.to_vec();
    messages.iter().for_each(|message| put_frame(&mut bytes, message));
    bytes.extend(END);
    socket.write_all(&bytes).await.unwrap();
    socket.flush().await.unwrap();

    read_preamble(&mut socket).await;
    let mut buffer = BytesMut::new();
    let mut answers = Vec::new();
    while let Some(answer) = read_message(&mut socket, &mut buffer).await {
        answers.push(answer);
    }
    answers
}

async fn stub(cluster: &Cluster) -> PeerClient<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{}", cluster.node(1).place.peer)).unwrap();
    PeerClient::new(endpoint.connect().await.unwrap())
}

/// A greeting that node 1 takes: as node 2 would send it.
pub async fn greeting(cluster: &Cluster) -> Hello {
    let topology = cluster.door(1).ring().await.unwrap();
    Hello {
        protocol_min: 1,
        protocol_max: 1,
        cluster_id: topology.cluster_id,
        node_id: 2,
        incarnation: 1,
        epoch: topology.epoch,
        clock_us: 0,
        target_id: 1,
        address: None,
        level_max: Level::NEWEST.0,
        level: Level::NEWEST.0,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_of_a_stranger_is_refused() {
    let cluster = Cluster::start(1).await;
    let good = greeting(&cluster).await;
    logs(cluster.node(1), &["peer connection established"]).await;
    let connect = async || TcpStream::connect(cluster.node(1).place.peer).await.unwrap();
    let first = |hello| PeerMessage { hello, ..PeerMessage::default() };
    // An operation that arrives with the handshake is answered, although the link has ended by then.
    let operations = vec![PeerOperation { id: 7, ..PeerOperation::default() }];
    let asked = [first(Some(good.clone())), PeerMessage { operations, ..PeerMessage::default() }];
    let answers = framed(connect().await, &asked).await;
    assert_eq!(answers[0].hello.as_ref().map(|hello| hello.node_id), Some(1));
    assert!(answers.iter().flat_map(|message| &message.replies).map(|reply| reply.id).eq([7_u64]), "{answers:?}");
    let cases = [
        (None, "handshake"),
        (Some(Hello { cluster_id: Bytes::from_static(&[9; 16]), ..good.clone() }), "cluster"),
        (Some(Hello { cluster_id: Bytes::new(), ..good.clone() }), "cluster"),
        (Some(Hello { protocol_min: 7, protocol_max: 9, ..good.clone() }), "versions 7 to 9"),
        (Some(Hello { node_id: 1, ..good.clone() }), "node 1"),
        (Some(Hello { target_id: 3, ..good.clone() }), "meant for node 3"),
        (Some(Hello { node_id: 77, ..good.clone() }), "node 77"),
        (Some(Hello { level_max: 0, level: 0, ..good.clone() }), "level 1 at most"),
        (Some(Hello { level_max: 9, level: 9, ..good.clone() }), "is at level 9"),
    ];
    for (hello, names) in cases {
        let answers = framed(connect().await, &[first(hello)]).await;
        assert!(answers.len() == 1 && answers[0].refusal.contains(names), "{names}: {answers:?}");
    }
    lives_on(&cluster).await;
}

/// Operations that cannot be read are answered as such; none of them reaches the log or the store.
#[tokio::test(flavor = "multi_thread")]
async fn garbage_in_a_link_is_answered_and_kept_out() {
    let mut cluster = Cluster::start(1).await;
    cluster.door(1).write(1, 1, All).await.unwrap();
    let garbage: Vec<Bytes> = [&b""[..], b"x", &[0xff; 64], &[0; 64], &[1; 5_000]].map(Bytes::copy_from_slice).to_vec();
    let read = ReadOperation { table: Bytes::from_static(b"short"), ..ReadOperation::default() };
    let mut ops: Vec<_> = garbage.into_iter().map(peer_operation::Op::Write).map(Some).collect();
    ops.extend([
        Some(peer_operation::Op::Read(Box::new(read))),
        Some(peer_operation::Op::Forward(Default::default())),
        None,
    ]);
    let hello = greeting(&cluster).await;
    let mut link = Link::open(&cluster, hello).await;
    for (id, op) in (0..).zip(ops) {
        let operations = vec![PeerOperation { id, timeout_ms: 5_000, placement: 0, op: op.clone(), trace_us: 0 }];
        link.send(&PeerMessage { operations, ..PeerMessage::default() }).await;
        let reply = loop {
            let message = tokio::time::timeout(PATIENCE, link.receive()).await.expect("an answer");
            if let Some(reply) = message.replies.into_iter().next() {
                break reply;
            }
        };
        assert_eq!(reply.id, id);
        let Some(peer_reply::Result::Failure(failure)) = reply.result else { panic!("{op:?}: {reply:?}") };
        assert_eq!(failure.kind(), PeerFailureKind::Invalid, "{op:?}: {failure:?}");
        assert!(!failure.message.is_empty());
    }
    lives_on(&cluster).await;
    cluster.kill_all();
    cluster.start_all().await;
    assert_eq!(cluster.door(1).read(1, All).await.unwrap(), Some(1), "and the log is read back");
}

#[tokio::test(flavor = "multi_thread")]
async fn garbage_in_single_questions_is_refused() {
    let cluster = Cluster::start(1).await;
    let cluster_id = cluster.door(1).ring().await.unwrap().cluster_id;
    let kinds = [
        CallKind::RaftAppend,
        CallKind::RaftVote,
        CallKind::RaftSnapshot,
        CallKind::Birth,
        CallKind::Metadata,
        CallKind::Propose,
        CallKind::Flush,
        CallKind::PinLevel,
        CallKind::Top,
    ];
    let mut stub = stub(&cluster).await;
    for kind in kinds.map(i32::from).into_iter().chain([0, 99]) {
        for body in [&b"\xff"[..], &[0xff; 300], &[7; 40]] {
            let (body, cluster_id) = (Bytes::copy_from_slice(body), cluster_id.clone());
            let level_max = Level::NEWEST.0;
            let mut request = tonic::Request::new(CallRequest {
                kind,
                body,
                cluster_id,
                node_id: 2,
                level_max,
                ..Default::default()
            });
            request.set_timeout(Duration::from_secs(10));
            let refused = stub.call(request).await.expect_err("garbage");
            assert_ne!(refused.code(), Code::DeadlineExceeded, "kind {kind}: {refused:?}");
            assert!(!refused.message().is_empty(), "kind {kind}: {refused:?}");
        }
    }
    refuses_calls_for_others_and_addresses_from_strangers(&cluster, cluster_id.clone()).await;
    let foreign =
        CallRequest { kind: CallKind::Metadata.into(), cluster_id: Bytes::from_static(&[9; 16]), ..Default::default() };
    let refused = stub.call(foreign).await.unwrap_err();
    assert!(refused.message().contains("another cluster"), "{refused:?}");
    let old = CallRequest { kind: CallKind::Report.into(), cluster_id, node_id: 2, ..Default::default() };
    let refused = stub.call(old).await.unwrap_err();
    assert!(refused.message().contains("level 1 at most"), "{refused:?}");
    assert!(cluster.node(1).log().contains("refusing a peer: node 2 runs a build that supports cluster level 1"));
    lives_on(&cluster).await;
    cluster.door(2).apply("CREATE TABLE app.after (k int PRIMARY KEY)").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn garbage_on_the_peer_port_hurts_nobody_else() {
    let cluster = Cluster::start(1).await;
    let garbage: Vec<u8> = (0..4_096_u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    for id in cluster.ids() {
        let mut stream = TcpStream::connect(cluster.node(id).place.peer).await.unwrap();
        // The node may hang up before it has read all.
        let _ = stream.write_all(&garbage).await;
        let mut rest = Vec::new();
        tokio::time::timeout(PATIENCE, stream.read_to_end(&mut rest)).await.expect("the node hangs up").ok();
    }
    lives_on(&cluster).await;
}

async fn refuses_calls_for_others_and_addresses_from_strangers(cluster: &Cluster, cluster_id: Bytes) {
    let level_max = Level::NEWEST.0;
    let good = CallRequest {
        kind: CallKind::Addresses.into(),
        cluster_id,
        node_id: 2,
        level_max,
        target_id: 1,
        ..Default::default()
    };
    let mut stub = stub(cluster).await;
    assert_eq!(stub.call(good.clone()).await.unwrap().into_inner().node_id, 1);
    let (peer_address, client_address) = ("127.0.0.1:1".to_owned(), "127.0.0.1:2".to_owned());
    let (version, cql_address) = (u64::MAX, None);
    let address =
        Some(trefoil_proto::v1::NodeAddress { node_id: 2, version, peer_address, client_address, cql_address });
    let good = CallRequest { address, ..good };
    for (request, expected) in [
        (CallRequest { kind: CallKind::RaftVote.into(), target_id: 3, ..good.clone() }, "meant for node 3"),
        (CallRequest { cluster_id: Bytes::new(), ..good.clone() }, "only members"),
        (CallRequest { node_id: 77, ..good }, "only members"),
    ] {
        let refused = stub.call(request).await.unwrap_err();
        assert!(refused.message().contains(expected), "{refused:?}");
    }
    let shown = cluster.door(1).ring().await.unwrap().nodes.remove(1).peer_address;
    assert_eq!(shown, cluster.node(2).place.peer.to_string());
}

async fn lives_on(cluster: &Cluster) {
    for id in cluster.ids() {
        assert!(cluster.node(id).is_running());
        cluster.door(id).write(100 + i64::from(id), 1, All).await.unwrap();
    }
    cluster.settled().await;
}
