//! Rebuilds copy SSTable blocks: one copy of the data, within the throttle, and from another source if one dies.
//!
//! `.ci/run soak streaming` compares the speed without a throttle to that of a bulk gRPC echo.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Endpoint, Server};
use tonic::{Request, Response, Status, Streaming};
use trefoil_client::Client;
use trefoil_proto::v1::Consistency::All;
use trefoil_proto::v1::peer_transfer_client::PeerTransferClient;
use trefoil_proto::v1::peer_transfer_server::{PeerTransfer, PeerTransferServer};
use trefoil_proto::v1::{MessagePart, TableRef};

use crate::cluster::{Cluster, ZONES};
use crate::index_builds::{built, check_lookups, create_index};
use crate::process::Settings;
use crate::replication::metric;
use crate::soak;
use crate::verify::become_equal;
use crate::wait::{SOAK_PATIENCE, until, until_within};

const MIB: f64 = (1 << 20) as f64;

/// The node that loses its files.
const LOST: u32 = 2;

/// Writes in flight while the table is loaded.
const WRITERS: usize = 64;

const RECEIVED: &str = "replication_stream_received_bytes_total";

/// Writes and flushes `mib` of values that do not compress, and returns the size of one node's SSTables.
pub async fn load(cluster: &Cluster, mib: u64, value_bytes: u64) -> f64 {
    cluster.door(1).apply("CREATE TABLE app.blobs (k bigint PRIMARY KEY, v blob, n bigint)").await.unwrap();
    let client = Client::builder(cluster.endpoints()).consistency(All).connect().await.unwrap();
    let write = async |key: i64| {
        let mut value = vec![0_u8; value_bytes as usize];
        StdRng::seed_from_u64(key as u64).fill(&mut value[..]);
        let insert = || client.insert("app.blobs").value("k", key).value("v", value.clone()).value("n", key).send();
        until("a row is written", async || insert().await).await;
    };
    stream::iter(0..((mib << 20) / value_bytes) as i64).for_each_concurrent(WRITERS, write).await;
    for id in cluster.ids() {
        cluster.door(id).flush(id).await;
    }
    sstables(cluster).filter_map(|file| file.metadata().ok()).map(|file| file.len() as f64).sum()
}

fn sstables(cluster: &Cluster) -> impl Iterator<Item = std::fs::DirEntry> + use<> {
    std::fs::read_dir(cluster.node(LOST).data_directory().join("store/data")).unwrap().map(Result::unwrap)
}

/// Kills the node, removes its SSTables and starts it again.
pub async fn lose_files(cluster: &mut Cluster) {
    cluster.kill(LOST);
    sstables(cluster).for_each(|file| std::fs::remove_file(file.path()).unwrap());
    cluster.node_mut(LOST).start();
    cluster.node_mut(LOST).ready().await;
}

async fn is_rebuilt(cluster: &Cluster) -> bool {
    metric(cluster, LOST, "replication_vnodes_rebuilt_total").await >= f64::from(cluster.settings().vnodes)
}

pub async fn until_rebuilt(cluster: &Cluster) {
    let mut ticks = tokio::time::interval(Duration::from_millis(200));
    until_within(SOAK_PATIENCE, "the node is rebuilt", async || {
        // Rendering the metrics of many vnodes takes time from the node.
        ticks.tick().await;
        is_rebuilt(cluster).await.then_some(()).ok_or("it is not")
    })
    .await;
}

async fn assert_equal(cluster: &Cluster) {
    let table = TableRef { keyspace: "app".to_owned(), name: "blobs".to_owned(), ..TableRef::default() };
    become_equal(&cluster.door(1), Some(table)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rebuild_copies_blocks_within_the_throttle_and_survives_its_source() {
    let mut cluster = Cluster::start(1).await;
    let stored = load(&cluster, 4, 4 << 10).await;
    create_index(&cluster, "app.blobs", "n").await;
    built(&cluster).await;
    lose_files(&mut cluster).await;
    until_rebuilt(&cluster).await;
    let received = metric(&cluster, LOST, RECEIVED).await;
    // On a machine that stalls, a batch may have to be repeated.
    let most = if cluster.node(LOST).log().contains("the batch starts over") { f64::MAX } else { 1.1 * stored };
    assert!((0.9 * stored..most).contains(&received), "{received} bytes were received for {stored}");
    assert_eq!(metric(&cluster, LOST, "replication_compared_bytes_total").await, 0.0, "rows were copied");
    assert_equal(&cluster).await;
    built(&cluster).await;
    check_lookups(&cluster, "app.blobs", "n", &(0..1_024).map(|key| (key, key)).collect()).await;

    cluster.node(LOST).add_settings("[streaming]\nmib_per_s = 1\n");
    let started = Instant::now();
    lose_files(&mut cluster).await;
    // A test that stalls for seconds misses the copy, and kills a node that is no longer needed.
    let source = until("a part has arrived", async || {
        let has_begun = metric(&cluster, LOST, RECEIVED).await > MIB;
        for id in [1, 3] {
            if (has_begun && metric(&cluster, id, "replication_stream_sessions").await > 0.0)
                || is_rebuilt(&cluster).await
            {
                return Ok(id);
            }
        }
        Err("no session is open")
    })
    .await;
    cluster.kill(source);
    cluster.start_one(source).await;
    until_rebuilt(&cluster).await;
    let (received, seconds) = (metric(&cluster, LOST, RECEIVED).await, started.elapsed().as_secs_f64());
    assert!(received > 0.9 * stored && received / MIB <= seconds, "{received} bytes in {seconds} s");
    assert_equal(&cluster).await;
    until("no file is pinned", async || match metric(&cluster, 4 - source, "replication_stream_sessions").await {
        0.0 => Ok(()),
        sessions => Err(sessions),
    })
    .await;
}

struct Echo;

#[tonic::async_trait]
impl PeerTransfer for Echo {
    type CallStream = Streaming<MessagePart>;

    async fn call(&self, request: Request<Streaming<MessagePart>>) -> Result<Response<Self::CallStream>, Status> {
        Ok(Response::new(request.into_inner()))
    }
}

/// MiB per second that come back from a gRPC server which returns what it gets, with the parts and windows of nodes.
async fn echo_mib_per_s(mib: u64) -> f64 {
    let (stream_window, connection_window) = (4 << 20, 16 << 20);
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = Endpoint::from_shared(format!("http://{}", listener.local_addr().unwrap())).unwrap();
    let mut server =
        Server::builder().initial_stream_window_size(stream_window).initial_connection_window_size(connection_window);
    let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
    let server = tokio::spawn(server.add_service(PeerTransferServer::new(Echo)).serve_with_incoming(incoming));
    let endpoint = endpoint.initial_stream_window_size(stream_window).initial_connection_window_size(connection_window);
    let mut client = PeerTransferClient::new(endpoint.connect().await.unwrap());
    let part = MessagePart { data: Bytes::from(vec![7; 256 << 10]), ..MessagePart::default() };
    let started = Instant::now();
    let parts = client.call(stream::iter(std::iter::repeat_n(part, 4 * mib as usize))).await.unwrap().into_inner();
    let bytes = parts.fold(0, async |bytes, part| bytes + part.unwrap().data.len() as u64).await;
    server.abort();
    assert_eq!(bytes, mib << 20);
    mib as f64 / started.elapsed().as_secs_f64()
}

/// With two replicas a rebuild only copies blocks, as a move does. With three it first compares its two sources.
#[tokio::test(flavor = "multi_thread")]
async fn speed_without_a_throttle_against_a_bulk_echo() {
    let (mib, value_bytes) = (soak::count("mib", 2), soak::count("value_bytes", 4 << 10));
    for zones in [&ZONES[..2], &ZONES[..]].into_iter().take(if mib > 2 { 2 } else { 1 }) {
        let settings =
            Settings { vnodes: soak::count("vnodes", 16) as u32, storage: String::new(), ..Settings::default() };
        let mut cluster = Cluster::prepare_in(zones, settings);
        cluster.ids().for_each(|id| cluster.node(id).add_settings("[streaming]\nmib_per_s = 1048576\n"));
        cluster.begin().await;
        load(&cluster, mib, value_bytes).await;
        lose_files(&mut cluster).await;
        until_rebuilt(&cluster).await;
        let milliseconds: f64 = until("the rebuild is logged", async || {
            let log = cluster.node(LOST).log();
            let digits = log.rsplit_once("elapsed_ms=").and_then(|(_, rest)| rest.split_whitespace().next());
            digits.and_then(|digits| digits.parse().ok()).ok_or("it is not")
        })
        .await;
        let streamed = metric(&cluster, LOST, RECEIVED).await / MIB;
        let (speed, echo) = (streamed * 1e3 / milliseconds.max(1.0), echo_mib_per_s(mib).await);
        println!(
            "{} replicas: {streamed:.0} MiB at {speed:.0} MiB/s, {:.0} % of an echo's {echo:.0} MiB/s; {} MiB RSS",
            zones.len(),
            100.0 * speed / echo,
            cluster.node(LOST).memory_peak_kib() >> 10,
        );
        assert!(streamed >= 0.9 * mib as f64, "{streamed} MiB");
    }
}
