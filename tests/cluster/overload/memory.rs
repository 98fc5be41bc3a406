//! Large results, expansions and unread answers stay within the memory budget, and leave the node to other clients.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use trefoil_convert::peer::read_operation;
use trefoil_model::{Direction, ReadCommand, TokenRange};
use trefoil_proto::convert::schema::table_id_to_model;
use trefoil_proto::v1::pipe_operation::Op;
use trefoil_proto::v1::read_request::Target;
use trefoil_proto::v1::value::Kind;
use trefoil_proto::v1::{
    Consistency, ExecuteRequest, PeerMessage, PeerOperation, ReadRequest, SerialReadRequest, TokenScan, peer_operation,
};

use super::connection::{Answer, PROTOCOLS, Protocol, Request, Tenant};
use super::heavy::{Heavy, ONE, QUORUM};
use super::{LONG_TIMEOUT, Nodes};
use crate::door::{read_request, value};
use crate::peer_port::{Link, greeting};
use crate::soak;
use crate::wait::{PATIENCE, SOAK_PATIENCE, until};

const BUDGET_MIB: usize = 32;

/// The resident memory at which a test ends its nodes and fails. It includes the program, memtables and the cache.
const CAP_MIB: u64 = 400;

const MEMORY: &str = "trefoil_request_memory_bytes";
const IN_FLIGHT: &str = "trefoil_requests_in_flight";

const SELECT: &str = "SELECT * FROM app.wide WHERE k = 0";

/// Nodes in these zones, with one partition of 400 rows of 50 kB.
async fn start(zones: &[&str]) -> Nodes {
    let limits = format!("{LONG_TIMEOUT}request_mib_in_flight = {BUDGET_MIB}\n");
    // The allocator keeps freed memory for a while, up to a share of the process's budget. By default the peak would
    // thus depend on the speed and the size of the machine.
    let variables = [("MIMALLOC_PURGE_DELAY", "10"), ("TREFOIL_STORAGE_MEMORY_MIB", "512")];
    let nodes = Nodes::start_in(zones, &vec![0; zones.len()], &limits, &variables).await;
    nodes.cluster.door(1).apply("CREATE TABLE app.wide (k bigint, c int, v text, PRIMARY KEY (k, c))").await.unwrap();
    nodes.cluster.whole().await;
    for rows in [0..200, 200..400] {
        let write = Heavy::Cql(update(&format!("k = 0 AND c IN ({})", list(rows))), QUORUM, 0);
        assert_eq!(write.send(&nodes, 1, 1).await.await, [Answer::Served]);
    }
    nodes
}

fn list(numbers: std::ops::Range<u32>) -> String {
    numbers.map(|number| number.to_string()).collect::<Vec<_>>().join(",")
}

fn update(rows: &str) -> String {
    format!("UPDATE app.wide SET v = '{}' WHERE {rows}", "x".repeat(50_000))
}

fn paged(text: &str) -> Heavy {
    Heavy::Cql(text.to_owned(), ONE, 5_000)
}

fn read(level: Consistency) -> Box<ReadRequest> {
    let mut read = read_request(0, level);
    read.table.as_mut().unwrap().name = "wide".to_owned();
    Box::new(read)
}

fn serial_read() -> Op {
    Op::SerialRead(Box::new(SerialReadRequest { read: Some(*read(Consistency::Quorum)), serial_consistency: 0 }))
}

fn scan() -> Op {
    Op::Read(Box::new(ReadRequest { target: Some(Target::Scan(TokenScan::default())), ..*read(Consistency::One) }))
}

/// A statement with blobs of these sizes.
fn execute(text: &str, sizes: &[usize]) -> Op {
    let values = sizes.iter().map(|size| value(Kind::Raw(vec![b'x'; *size].into()))).collect();
    Op::Execute(Box::new(ExecuteRequest { text: text.to_owned(), values, ..ExecuteRequest::default() }))
}

/// Runs `work`, and panics as soon as a node exceeds the cap. Afterwards node 1 must give back all that it has counted.
async fn capped(nodes: &Nodes, name: &str, work: impl Future<Output = ()>) {
    let (began, mut work, mut peak_mib, mut is_done) = (Instant::now(), std::pin::pin!(work), 0, false);
    let patience = if soak::parameter::<usize>("requests").is_some() { SOAK_PATIENCE } else { 3 * PATIENCE };
    while !is_done {
        is_done = tokio::select! {
            () = &mut work => true,
            () = sleep(Duration::from_millis(20)) => false,
        };
        peak_mib =
            nodes.cluster.ids().map(|id| nodes.cluster.node(id).memory_peak_kib() >> 10).fold(peak_mib, u64::max);
        assert!(peak_mib <= CAP_MIB, "{name}: a node took {peak_mib} MiB");
        assert!(began.elapsed() < patience, "{name}: requests are not answered");
    }
    nodes.until_metric(IN_FLIGHT, |requests| requests == 0).await;
    nodes.until_metric(MEMORY, |bytes| bytes == 0).await;
    println!("{name}: {peak_mib} MiB, {:?}", began.elapsed());
}

async fn small_requests_are_served(nodes: &Nodes, name: &str) {
    for protocol in PROTOCOLS {
        let connection = nodes.connect(1, protocol, Tenant::Host(1)).await;
        let answers = connection.burst((0..64).flat_map(|key| [Request::write(key), Request::read(key)])).await;
        assert!(answers.iter().all(|answer| *answer == Answer::Served), "{name}: {answers:?}");
    }
}

/// Sends `count` requests over each of 16 connections to the first two nodes. Each is served or cleanly refused.
async fn flood(nodes: &Nodes, name: &str, heavy: Heavy, count: usize) {
    // The console takes one connection per request, and the test itself would hold every large request.
    let is_small = !matches!(heavy, Heavy::Console(_)) && heavy.request_bytes() < 1 << 20;
    let count = soak::parameter("requests").filter(|_| is_small).unwrap_or(count);
    capped(nodes, name, async {
        let (ids, heavy) = (nodes.cluster.ids().take(2).collect::<Vec<_>>(), &heavy);
        let clients = ids
            .iter()
            .cycle()
            .take(16)
            .map(|id| async move { tokio::spawn(heavy.send(nodes, *id, count).await).await.unwrap() });
        let answers = tokio::join!(join_all(clients), small_requests_are_served(nodes, name)).0.concat();
        let allowed = [Answer::Served, Answer::refused("bytes"), Answer::refused("replicas")];
        assert_eq!(
            (answers.iter().find(|answer| !allowed.contains(answer)), answers.len()),
            (None, 16 * count),
            "{name}"
        );
        let served = answers.iter().filter(|answer| **answer == Answer::Served).count();
        println!("{name}: {served} of {} served", answers.len());
        assert!(served > 0, "{name}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_cql_results() {
    let nodes = &start(&["a"]).await;
    flood(nodes, "paged", paged(SELECT), 128).await;
    flood(nodes, "unpaged", Heavy::Cql(format!("{SELECT} LIMIT 100"), ONE, 0), 8).await;
    flood(nodes, "aggregate", paged("SELECT count(*) FROM app.wide WHERE k = 0 AND c < 30"), 32).await;
    flood(nodes, "conditional", paged("UPDATE app.wide SET v = '' WHERE k = 0 AND c = 0 IF v = ''"), 8).await;
    flood(nodes, "console", Heavy::Console(SELECT.to_owned()), 2).await;
    // From here on, reader threads fetch the rows.
    nodes.cluster.door(1).flush(1).await;
    flood(nodes, "scan", paged("SELECT * FROM app.wide"), 32).await;
    // Reads reserve nothing for rows that they might find.
    let small = nodes.connect(1, Protocol::Cql, Tenant::Host(1)).await.burst((0..2_048).map(Request::read)).await;
    assert_eq!(small, vec![Answer::Served; 2_048]);
    // Alone, a result may exceed the budget.
    let whole = Heavy::Cql("SELECT v, v FROM app.wide WHERE k = 0".to_owned(), ONE, 0);
    assert_eq!(whole.send(nodes, 1, 1).await.await, [Answer::Served]);
}

#[tokio::test(flavor = "multi_thread")]
async fn large_grpc_results() {
    let nodes = &start(&["a"]).await;
    flood(nodes, "unary", Heavy::Unary(Op::Read(read(Consistency::One))), 32).await;
    flood(nodes, "scans in a Pipe", Heavy::Pipe(scan()), 32).await;
    flood(nodes, "statements", Heavy::Unary(execute(SELECT, &[])), 32).await;
    flood(nodes, "serial", Heavy::Unary(serial_read()), 8).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_and_compressed_requests() {
    let nodes = &start(&["a"]).await;
    let filter = |size| execute("SELECT c FROM app.wide WHERE k = -1 AND v = ? ALLOW FILTERING", &[size]);
    flood(nodes, "unary", Heavy::Unary(filter(4 << 20)), 8).await;
    flood(nodes, "Pipe", Heavy::Pipe(filter(8 << 20)), 2).await;
    flood(nodes, "gzip", Heavy::Gzip(filter(1 << 20)), 4).await;
    flood(nodes, "LZ4", Heavy::Lz4(1 << 20), 4).await;
}

/// Of the first two nodes only one is a replica, so the other gets its pages from peers.
#[tokio::test(flavor = "multi_thread")]
async fn expanded_writes_and_pages_from_peers() {
    let nodes = &start(&["a", "a", "b"]).await;
    let expanded = |partitions| update(&format!("c = 0 AND k IN ({})", list(partitions)));
    flood(nodes, "IN", Heavy::Cql(expanded(1..1_001), QUORUM, 0), 8).await;
    flood(nodes, "pages from peers", Heavy::Pipe(Op::Read(read(Consistency::Quorum))), 8).await;
    flood(nodes, "logged batch", Heavy::Cql(format!("BEGIN BATCH {} APPLY BATCH", expanded(1..101)), QUORUM, 0), 8)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_peer_leaves_the_node_to_others() {
    let nodes = &start(&["a", "b"]).await;
    let door = nodes.cluster.door(1);
    door.flush(1).await;
    let table = door.describe().await.unwrap().tables.into_iter().find(|table| table.name == "wide").unwrap();
    let op = Some(peer_operation::Op::Read(Box::new(read_operation(&ReadCommand {
        table: table_id_to_model(&table.id).unwrap(),
        target: trefoil_model::Target::Scan(TokenRange::ALL),
        slices: Vec::new(),
        direction: Direction::Forward,
        after: None,
        now_s: 0,
        limit_rows: 5_000,
        limit_bytes: 1 << 20,
    }))));
    // The sum of the versions of all vnodes.
    let placement = nodes.cluster.settings().vnodes.into();
    capped(nodes, "peer", async {
        let mut unread = Link::open(&nodes.cluster, greeting(&nodes.cluster).await).await;
        let operations =
            (0..512).map(|id| PeerOperation { id, timeout_ms: 60_000, placement, op: op.clone(), trace_us: 0 });
        unread.send(&PeerMessage { operations: operations.collect(), ..PeerMessage::default() }).await;
        nodes.until_metric(MEMORY, |bytes| bytes >= (BUDGET_MIB << 20) / 4).await;
        small_requests_are_served(nodes, "peer").await;
        assert_eq!(Heavy::Unary(scan()).send(nodes, 1, 1).await.await, [Answer::Served]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_clients_leave_the_node_to_others() {
    let nodes = &start(&["a"]).await;
    let repeated = format!("SELECT {} FROM app.wide LIMIT 1", ["v"; 160].join(","));
    let closed = || nodes.cluster.node(1).log().matches("has stopped reading or sending").count();
    for (name, heavy, count) in [
        ("CQL", paged(SELECT), 128),
        ("unpaged", Heavy::Cql(format!("{SELECT} LIMIT 100"), ONE, 0), 128),
        ("a repeated column", paged(&repeated), 64),
        ("a system table", paged(&format!("SELECT (text)'{}' FROM system_schema.columns", "x".repeat(8_000))), 32),
        ("unfinished requests", Heavy::Unfinished, 1),
        ("Pipe", Heavy::Pipe(Op::Read(read(Consistency::One))), 128),
        ("unary", Heavy::Unary(execute(SELECT, &[])), 128),
        ("serial", Heavy::Pipe(serial_read()), 128),
        ("ReadStream", Heavy::Stream(scan()), 128),
        ("console", Heavy::Console(repeated.clone()), 1),
    ] {
        capped(nodes, name, async {
            let closed_before = closed();
            let _unread = join_all((0..4).map(|_| heavy.send(nodes, 1, count))).await;
            until("the node closes a stalled connection", async || {
                small_requests_are_served(nodes, name).await;
                if closed() > closed_before { Ok(()) } else { Err(name) }
            })
            .await;
            let large = Heavy::Unary(Op::Read(read(Consistency::One)));
            until("a large read is served", async || match &large.send(nodes, 1, 1).await.await[..] {
                [Answer::Served] => Ok(()),
                other => Err(format!("{name}: {other:?}")),
            })
            .await;
        })
        .await;
    }
}
