//! A slowed node that gets more requests than it can serve: the adaptive limit, reserved room, scans and deadlines.

use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use trefoil_meta::metadata::AdaptiveLimit;
use trefoil_proto::v1::limits_client::LimitsClient;
use trefoil_proto::v1::{Consistency, GetLimitsRequest};

use super::connection::{Answer, Connection, PROTOCOLS, Protocol, Request, Tenant};
use super::open_loop::offer;
use super::{LONG_TIMEOUT, Nodes, refusals};
use crate::door::timed;
use crate::wait::until;

/// A slowed node serves at most 100 requests per second, on any machine.
const SLOW_US: u64 = 10_000;

/// Requests per second in a flood.
const FLOOD_RATE: f64 = 400.0;

/// Reads that are sent one at a time are all served.
async fn point_reads_succeed(connection: &Connection) {
    for key in 0..20 {
        assert_eq!(connection.send(Request::read(key)).answer().await, Answer::Served, "read {key}");
    }
}

/// Node 1 answers health checks and an operator, and takes the writes that node 2 coordinates.
async fn reserved_traffic_passes(nodes: &Nodes) {
    let door = nodes.cluster.door(1);
    assert!(nodes.cluster.node(1).get("/healthz").await.unwrap().starts_with("HTTP/1.1 200"));
    let health = HealthClient::new(door.channel()).check(timed(HealthCheckRequest::default())).await.unwrap();
    assert_eq!(health.into_inner().status(), ServingStatus::Serving);
    assert_eq!(door.members().await.unwrap().len(), 3);
    let limits = LimitsClient::new(door.channel()).get_limits(timed(GetLimitsRequest {})).await.unwrap();
    assert!(limits.into_inner().adaptive.is_some());

    let coordinator = nodes.connect(2, Protocol::Grpc, Tenant::Host(2)).await;
    for key in 0..10 {
        let write = Request { table: "other", level: Consistency::All, ..Request::write(key) };
        // On a busy machine any node may seem down for a moment.
        until("a write reaches all replicas", async || match coordinator.send(write).answer().await {
            Answer::Served => Ok(()),
            Answer::Refused(limit) => panic!("a replica's write was refused by the limit {limit}"),
            other => Err(format!("{other:?}")),
        })
        .await;
    }
}

async fn flood_of_writes(protocol: Protocol) {
    let nodes = Nodes::start(&[SLOW_US, 0, 0], LONG_TIMEOUT).await;
    nodes.set_adaptive_limit(Some(AdaptiveLimit::default())).await;
    let noisy = nodes.connect(1, protocol, Tenant::Host(2)).await;
    let quiet = nodes.connect(1, protocol, Tenant::Host(3)).await;
    let flood = offer(&noisy, FLOOD_RATE, Request::write, async {
        nodes.until_metric(&refusals("queue"), |count| count > 0).await;
        nodes.until_metric("trefoil_requests_queued", |count| count > 0).await;
        reserved_traffic_passes(&nodes).await;
        point_reads_succeed(&quiet).await;
    });
    let (answers, mut rows) = (flood.await, Vec::new());
    for (key, answer) in (0..).zip(&answers) {
        match answer {
            Answer::Served => rows.push((key, key)),
            other => assert_eq!(*other, Answer::refused("queue")),
        }
    }
    assert!(!rows.is_empty(), "the flooding tenant was not served at all");
    nodes.until_metric(&refusals("queue"), |count| count == answers.len() - rows.len()).await;
    nodes.until_metric("trefoil_requests_queued", |count| count == 0).await;
    nodes.until_metric("trefoil_requests_in_flight", |count| count == 0).await;
    point_reads_succeed(&noisy).await;
    let stored = until("all nodes answer a scan", async || {
        nodes.cluster.door(2).scan(Consistency::All).await.map_err(|error| error.message)
    });
    assert_eq!(stored.await, rows, "no refused write is applied");
}

#[tokio::test(flavor = "multi_thread")]
async fn b052_a_flood_over_grpc_is_shed_while_other_traffic_passes() {
    flood_of_writes(Protocol::Grpc).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn b052_a_flood_over_cql_is_shed_while_other_traffic_passes() {
    flood_of_writes(Protocol::Cql).await;
}

/// The scans and the point reads share a connection, so fairness between tenants cannot help.
async fn flood_of_scans(nodes: &Nodes, limit: &str) {
    let mut refused = 0;
    for protocol in PROTOCOLS {
        let connection = nodes.connect(1, protocol, Tenant::Host(2)).await;
        let flood = offer(&connection, FLOOD_RATE, Request::scan, async {
            nodes.until_metric(&refusals(limit), |count| count > refused).await;
            point_reads_succeed(&connection).await;
        });
        let (answers, mut served) = (flood.await, 0);
        for answer in &answers {
            match answer {
                Answer::Served => served += 1,
                other => assert_eq!(*other, Answer::refused(limit), "{protocol:?}"),
            }
        }
        assert!(0 < served && served < answers.len(), "{protocol:?}: {served} of {} scans served", answers.len());
        refused += answers.len() - served;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn scans_leave_room_for_point_reads_under_the_fixed_limit() {
    let nodes = Nodes::start(&[SLOW_US], &format!("{LONG_TIMEOUT}requests_in_flight = 16\n")).await;
    flood_of_scans(&nodes, "scans").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scans_leave_room_for_point_reads_under_the_adaptive_limit() {
    let nodes = Nodes::start(&[SLOW_US], LONG_TIMEOUT).await;
    nodes.set_adaptive_limit(Some(AdaptiveLimit::default())).await;
    flood_of_scans(&nodes, "queue").await;
}

/// The node sleeps for 50 ms per request, so at most 11 of a burst can start within their timeout of 500 ms.
#[tokio::test(flavor = "multi_thread")]
async fn b052_a_write_whose_deadline_passes_in_the_queue_is_not_executed() {
    const BURST: i64 = 60;
    let nodes = Nodes::start(&[50_000], "timeout_default_ms = 500\n").await;
    nodes.set_adaptive_limit(Some(AdaptiveLimit { target_us: 1_000_000, ..AdaptiveLimit::default() })).await;
    for (first, protocol) in [0, BURST].into_iter().zip(PROTOCOLS) {
        let connection = nodes.connect(1, protocol, Tenant::Host(2)).await;
        let answers = connection.burst((first..first + BURST).map(Request::write)).await;
        assert!(answers.contains(&Answer::Expired), "{protocol:?}: {answers:?}");
        let rows = nodes.cluster.door(1).scan(Consistency::One).await.unwrap();
        for (key, answer) in (first..).zip(answers) {
            match answer {
                Answer::Served => assert!(rows.contains(&(key, key)), "{protocol:?}: write {key} is lost"),
                Answer::Expired => assert!(!rows.contains(&(key, key)), "{protocol:?}: expired write {key} is stored"),
                other => assert_eq!(other, Answer::TimedOut, "{protocol:?}"),
            }
        }
    }
    nodes.until_metric("trefoil_requests_queued", |count| count == 0).await;
    nodes.until_metric("trefoil_requests_in_flight", |count| count == 0).await;
}
