//! TLS on the three ports: who is let in, who is refused and why, and handshakes that never finish.

use std::fs;
use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::Status;
use tonic::transport::Channel;
use trefoil_client::certs::{Authority, Directory, Issued, Validity, now_s};
use trefoil_meta::metadata::Level;
use trefoil_proto::v1::Consistency::All;
use trefoil_proto::v1::peer_client::PeerClient;
use trefoil_proto::v1::peer_transfer_client::PeerTransferClient;
use trefoil_proto::v1::{CallKind, CallRequest, Hello, MessagePart, PeerMessage};

use crate::bad_starts::refused;
use crate::cluster::Cluster;
use crate::door::Door;
use crate::process::{Process, Settings, get};
use crate::wait::{PATIENCE, until};

/// Waits for a line of the node's log that contains all of `parts`.
pub async fn logs(node: &Process, parts: &[&str]) {
    until(&format!("the log has a line with {parts:?}"), async || {
        node.log().lines().any(|line| parts.iter().all(|part| line.contains(part))).then_some(()).ok_or("it has none")
    })
    .await;
}

/// Waits until the node's metrics have a line that starts with `start`.
pub async fn shows_metric(node: &Process, start: &str) {
    until(&format!("the metrics show {start}"), async || {
        let text = node.get("/metrics").await.map_err(|error| error.to_string())?;
        let of_tls: Vec<&str> = text.lines().filter(|line| line.starts_with("trefoil_tls")).collect();
        of_tls.iter().any(|line| line.starts_with(start)).then_some(()).ok_or(format!("{of_tls:?}"))
    })
    .await;
}

fn report_request(node_id: u32) -> CallRequest {
    CallRequest { kind: CallKind::Report.into(), node_id, level_max: Level::NEWEST.0, ..CallRequest::default() }
}

/// Asks a peer port for its report, claiming to be `node_id`.
pub async fn call(channel: Channel, node_id: u32) -> Result<(), Status> {
    let mut stub = PeerClient::new(channel);
    tokio::time::timeout(PATIENCE, stub.call(report_request(node_id))).await.unwrap().map(drop)
}

/// The trusted CA under another cluster's name, as when an organisation has one CA for all its clusters.
fn same_ca_for(cluster: &Cluster, name: &str) -> Issued {
    let copy = tempfile::tempdir().unwrap();
    fs::create_dir(copy.path().join("ca")).unwrap();
    for file in ["ca/ca.crt", "ca/ca.key"] {
        fs::copy(cluster.certs().join(file), copy.path().join(file)).unwrap();
    }
    fs::write(copy.path().join("ca/cluster"), name).unwrap();
    Directory::open(copy.path()).unwrap().authority().node(2, &[], Validity::days(1)).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_peer_port_admits_only_nodes_of_the_cluster_and_logs_why() {
    let mut cluster = Cluster::prepare(1, Settings { cluster_name: "Prod_EU.west".to_owned(), ..Settings::default() });
    let certs = cluster.use_tls();
    cluster.begin().await;
    let (node, admin, ca, day) = (cluster.node(1), cluster.admin(), certs.authority(), Validity::days(1));
    let as_node_2 = admin.presenting(Some(ca.node(2, &[], day).unwrap()));
    call(as_node_2.channel(node.place.peer), 2).await.unwrap();

    let foreign = Authority::generate(ca.cluster(), day).unwrap().node(2, &[], day).unwrap();
    let expired = ca.node(2, &[], Validity { from_s: now_s() - 600, until_s: now_s() - 60 }).unwrap();
    let with = |own| admin.presenting(own).channel(node.place.peer);
    for (channel, reason, detail) in [
        (Door::new(node.place.peer).channel(), "plaintext", "requires TLS"),
        (with(None), "no_certificate", "presented no certificate"),
        (with(Some(foreign.clone())), "unknown_ca", "not signed by a CA in tls.ca_file"),
        (with(Some(expired)), "expired", "expired at 20"),
        (with(Some(same_ca_for(&cluster, "staging"))), "other_cluster", "another cluster, \"staging\""),
        (with(admin.own.clone()), "not_a_node", "the client \"admin\""),
    ] {
        call(channel, 2).await.expect_err(reason);
        logs(node, &["port=\"peer\"", "remote=127.0.0.1:", reason, detail]).await;
        shows_metric(node, &format!("trefoil_tls_refusals_total{{port=\"peer\",reason=\"{reason}\"}} ")).await;
    }

    // The other ports need no certificate, but verify one that is presented.
    let door = |own| Door::over(admin.presenting(own).channel(node.place.client));
    door(None).ring().await.unwrap();
    door(Some(foreign.clone())).ring().await.unwrap_err();
    door(Some(same_ca_for(&cluster, "staging"))).ring().await.unwrap_err();
    Door::new(node.place.client).ring().await.unwrap_err();
    for reason in ["unknown_ca", "other_cluster", "plaintext"] {
        logs(node, &["port=\"client\"", reason]).await;
    }
    assert!(admin.presenting(None).get(node.place.http, "/healthz").await.unwrap().starts_with("HTTP/1.1 200"));
    admin.presenting(Some(foreign)).get(node.place.http, "/healthz").await.unwrap_err();
    let plain = get(node.place.http, "/metrics").await.unwrap();
    assert!(plain.starts_with("HTTP/1.1 400") && plain.contains("requires TLS"), "{plain}");

    cannot_claim_another_id(as_node_2.channel(node.place.peer)).await;
    let hello = PeerMessage { hello: Some(Hello { node_id: 3, ..Hello::default() }), ..PeerMessage::default() };
    let answers = crate::peer_port::framed(as_node_2.connect(node.place.peer).await.unwrap(), &[hello]).await;
    assert!(answers[0].refusal.contains("its certificate is that of node 2"), "{answers:?}");
    cluster.door(2).write(1, 1, All).await.unwrap();
}

/// `channel` has the certificate of node 2.
async fn cannot_claim_another_id(channel: Channel) {
    let data = prost::Message::encode_to_vec(&report_request(3)).into();
    let whole = MessagePart { data, last: true, node_id: 0 };
    for status in [
        call(channel.clone(), 3).await.unwrap_err(),
        call(channel.clone(), 0).await.unwrap_err(),
        PeerTransferClient::new(channel).call(tokio_stream::iter([whole])).await.unwrap_err(),
    ] {
        assert!(status.message().contains("its certificate is that of node 2"), "{status:?}");
    }
}

/// Connections that send nothing, and connections that stall after the first bytes of a handshake.
async fn stall(address: SocketAddr, count: usize) -> Vec<TcpStream> {
    let mut sockets = Vec::new();
    for at in 0..count {
        let mut socket = TcpStream::connect(address).await.unwrap();
        socket.write_all(&[22, 3, 1, 2, 0, 1][..at % 2 * 6]).await.unwrap();
        sockets.push(socket);
    }
    sockets
}

#[tokio::test(flavor = "multi_thread")]
async fn unfinished_handshakes_starve_nobody() {
    let mut cluster = Cluster::prepare_in(&["a"], Settings::default());
    let certs = cluster.use_tls();
    // The ports then admit 16 to 25 connections each.
    cluster.node_mut(1).set_ulimit("-n 256");
    cluster.begin().await;
    let node = cluster.node(1);
    let mut stalled = Vec::new();
    for address in [node.place.client, node.place.peer, node.place.http] {
        stalled.extend(stall(address, 64).await);
    }
    cluster.door(1).write(1, 1, All).await.unwrap();
    let peer = cluster.admin().presenting(Some(certs.authority().node(2, &[], Validity::days(1)).unwrap()));
    call(peer.channel(node.place.peer), 2).await.unwrap();
    assert!(node.get("/healthz").await.unwrap().starts_with("HTTP/1.1 200"));
    for port in ["client", "peer", "http"] {
        logs(node, &[&format!("port=\"{port}\""), "evicted"]).await;
    }

    // The rest time out, as does a connection that sends nothing after its handshake.
    let mut silent = cluster.admin().connect(node.place.client).await.unwrap();
    let closed = async {
        for socket in &mut stalled {
            socket.read_to_end(&mut Vec::new()).await.ok();
        }
        silent.read_to_end(&mut Vec::new()).await.ok();
    };
    tokio::time::timeout(PATIENCE, closed).await.expect("the node closes them");
    logs(node, &["reason=\"timeout\""]).await;
    assert!(node.log().matches("refused a connection").count() < 20, "the log is rate limited");
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_anonymous_connections_starve_nobody() {
    let mut cluster = Cluster::prepare_in(&["a"], Settings::default());
    cluster.use_tls();
    cluster.node_mut(1).set_ulimit("-n 256");
    cluster.begin().await;
    let (node, anonymous) = (cluster.node(1), cluster.admin().presenting(None));
    for address in [node.place.client, node.place.http] {
        let mut idle = Vec::new();
        for _ in 0..64 {
            let mut stream = anonymous.connect(address).await.expect("a full port makes room");
            // The first letter of the HTTP/2 preface, and of an HTTP/1 method.
            stream.write_all(b"P").await.unwrap();
            stream.flush().await.unwrap();
            idle.push(stream);
        }
        cluster.door(1).write(1, 1, All).await.unwrap();
        assert!(node.get("/healthz").await.unwrap().starts_with("HTTP/1.1 200"));
        let closed = tokio::time::timeout(PATIENCE, idle[0].read_to_end(&mut Vec::new())).await.is_ok();
        assert!(closed, "the oldest connection stays open");
    }
    logs(node, &["it had not authenticated"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_cluster_is_switched_to_tls_node_by_node() {
    let mut cluster = Cluster::start(1).await;
    cluster.use_tls();
    let strict: Vec<String> =
        cluster.ids().map(|id| fs::read_to_string(cluster.node(id).settings_file()).unwrap()).collect();
    cluster.ids().for_each(|id| cluster.node_mut(id).tls_client = None);
    for (extra, alarm) in [("allow_plaintext = true\n", true), ("", false)] {
        for id in cluster.ids() {
            assert!(cluster.terminate(id).await.success());
            cluster.node(id).configure(&format!("{}{extra}", strict[id as usize - 1]));
            cluster.node_mut(id).tls_client = Some(cluster.certs().join("admin"));
            cluster.start_one(id).await;
            for through in cluster.ids() {
                until("all three replicas take a write", async || {
                    cluster.door(through).write(id.into(), 1, All).await.map_err(|error| error.message)
                })
                .await;
            }
            assert_eq!(cluster.node(id).get("/healthz").await.unwrap().contains("alarm insecure"), alarm);
            assert_eq!(Door::new(cluster.node(id).place.client).ring().await.is_ok(), alarm);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn beyond_loopback_a_node_needs_tls_or_the_opt_out() {
    let mut cluster = Cluster::prepare_in(&["a"], Settings::default());
    let node = cluster.node_mut(1);
    // It only advertises the address, which nobody dials.
    node.set_variable("TREFOIL_NODE_CLIENT_ADDRESS", "db.invalid:9440");
    node.set_variable("TREFOIL_NODE_CLIENT_LISTEN", &node.place.client.to_string());
    let said = refused(node).await;
    assert!(said.contains("beyond loopback but no [tls]") && said.contains("node.allow_insecure"), "{said}");
    assert!(!node.data_directory().exists());

    node.set_variable("TREFOIL_NODE_ALLOW_INSECURE", "true");
    cluster.begin().await;
    logs(cluster.node(1), &["WARN", "node.allow_insecure is set and TLS is off"]).await;
    assert!(cluster.node(1).get("/healthz").await.unwrap().contains("alarm insecure"));
}
