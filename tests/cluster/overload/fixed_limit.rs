//! The fixed limits on the number and the bytes of requests in flight.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::task::JoinSet;
use tonic::Code;
use trefoil_proto::v1::change::Op;
use trefoil_proto::v1::error_detail::Kind as Detail;
use trefoil_proto::v1::value::Kind;
use trefoil_proto::v1::{CellWrite, Consistency, Outcome, RowWrite};

use crate::cluster::Cluster;
use crate::door::{value, write_request};
use crate::process::{Settings, get};
use crate::wait::until;

/// Requests under way on a node, as its metrics tell.
async fn in_flight(cluster: &Cluster, node: u32) -> u64 {
    let metrics = get(cluster.node(node).place.http, "/metrics").await.unwrap();
    let line = metrics.lines().find_map(|line| line.strip_prefix("trefoil_requests_in_flight "));
    line.unwrap().trim().parse().unwrap()
}

/// Waits until so many are.
pub(super) async fn until_in_flight(cluster: &Cluster, node: u32, count: u64) {
    until(&format!("{count} requests are under way"), async || match in_flight(cluster, node).await {
        found if found == count => Ok(()),
        found => Err(found),
    })
    .await;
}

/// A cluster in which writes at ALL stay in flight while the disk of node 3 hangs. Pausing a node would hold them for
/// only two seconds, until it is taken for dead.
async fn start(limits: &str) -> Cluster {
    let mut cluster = Cluster::prepare(1, Settings { limits: limits.to_owned(), ..Settings::default() });
    cluster.node_mut(3).use_slow_disk();
    cluster.begin().await;
    cluster
}

/// B052: when full, the server stopped reading its socket; clients saw silence, took the node for dead and went elsewhere
/// with the same load. Here whatever is beyond the limit is answered at once, with a delay, and health is still told.
#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
async fn b052_what_is_too_much_is_refused_at_once() {
    let cluster = start("requests_in_flight = 16\n").await;
    let door = cluster.door(1);
    cluster.node(3).slow_disk().hang();
    let mut waiting = JoinSet::new();
    for key in 0..16 {
        let door = door.clone();
        waiting.spawn(async move { door.write(key, key, Consistency::All).await });
    }
    until_in_flight(&cluster, 1, 16).await;
    // A request that waited for room instead would be admitted later, and end in another way.
    let refusals = join_all((100..400).map(|key| {
        let door = door.clone();
        async move { door.write(key, key, Consistency::All).await }
    }));
    for refused in refusals.await {
        let refused = refused.unwrap_err();
        assert_eq!((refused.status_code(), refused.outcome()), (Code::ResourceExhausted, Outcome::NotApplied));
        let Some(Detail::Overloaded(detail)) = refused.kind() else { panic!("{refused:?}") };
        assert!(detail.stage == "requests" && detail.retry_after_ms > 0, "{detail:?}");
    }
    assert!(get(cluster.node(1).place.http, "/healthz").await.unwrap().starts_with("HTTP/1.1 200"));

    cluster.node(3).slow_disk().takes(Duration::ZERO);
    for written in waiting.join_all().await {
        // The disk may have resumed after the deadline.
        assert!(written.map_or_else(|error| error.outcome() == Outcome::Unknown, |_| true));
    }
    cluster.settled().await;
    until_in_flight(&cluster, 1, 0).await;
    for key in 100..400 {
        assert_eq!(door.read(key, Consistency::All).await.unwrap(), None, "key {key} was refused");
    }
    door.write(1, 2, Consistency::All).await.unwrap();
}

/// The bytes of requests in flight have a limit of their own.
#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
async fn large_requests_are_limited_by_their_bytes() {
    let cluster = start("request_mib_in_flight = 20\n").await;
    let door = cluster.door(1);
    door.apply("CREATE TABLE app.blobs (k bigint PRIMARY KEY, b blob)").await.unwrap();
    let large = |key: i64| {
        let mut request = write_request(key, 0, Consistency::All);
        let mutation = request.mutation.as_mut().unwrap();
        mutation.table.as_mut().unwrap().name = "blobs".to_owned();
        let cells = vec![CellWrite::set("b", value(Kind::Blob(vec![1; 7 << 20].into())))];
        mutation.changes[0].op = Some(Op::Insert(RowWrite { clustering: Vec::new(), cells }));
        request
    };
    cluster.node(3).slow_disk().hang();
    let mut waiting = JoinSet::new();
    for key in 0..2 {
        let (door, request) = (door.clone(), large(key));
        waiting.spawn(async move { door.mutate(request).await });
    }
    until_in_flight(&cluster, 1, 2).await;
    let refused = door.mutate(large(2)).await.unwrap_err();
    let Some(Detail::Overloaded(detail)) = refused.kind() else { panic!("{refused:?}") };
    assert_eq!((detail.stage.as_str(), refused.outcome()), ("bytes", Outcome::NotApplied));
    door.write(1, 1, Consistency::One).await.unwrap();
    cluster.node(3).slow_disk().takes(Duration::ZERO);
    waiting.join_all().await;
    cluster.settled().await;
    door.mutate(large(3)).await.unwrap();
}
