//! The migration of a cluster below the last release's level, after all its nodes have stopped.

use std::net::SocketAddr;

use prost::Message;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};
use trefoil_proto::v1::peer_client::PeerClient;
use trefoil_proto::v1::peer_server::{Peer, PeerServer};
use trefoil_proto::v1::{CallKind, CallRequest, CallResponse, NodeReport, PinLevelCall};

use super::{PORT, TABLES, end, expected, recorded, scan, trefoil, unpack};
use crate::bucket::Bucket;
use crate::cluster::{Cluster, ZONES};
use crate::dev::Dev;
use crate::loss::copy;
use crate::ports::lock_fixed;
use crate::process::{Place, Settings};
use crate::upgrade::{NEWEST, RELEASED, is_pinned, json_of, logs, refuses_a_running_cluster};
use crate::wait::until;

const WAITING: &str = "waiting for a quorum to migrate the cluster from level 1";

/// The places in which the fixtures' nodes have run.
fn recorded_places() -> Vec<Place> {
    let place = |(zone, port): (&&str, u16)| {
        let address = |offset| ([127, 0, 0, 1], port + offset).into();
        Place { region: None, zone: (*zone).to_owned(), client: address(0), peer: address(1), http: address(2) }
    };
    ZONES.iter().zip([PORT, PORT + 10, PORT + 20]).map(place).collect()
}

/// The stopped nodes of the first release's fixture. The caller holds the lock of [`PORT`].
fn prepare(fixture: &TempDir, bucket: &Bucket, places: Vec<Place>) -> Cluster {
    copy(&fixture.path().join("cluster/s3"), bucket.root());
    let settings = Settings { cluster_name: "dev".to_owned(), vnodes: 1_024, ..bucket.settings() };

    let cluster = Cluster::prepare_at(places, settings);
    for id in cluster.ids() {
        copy(&fixture.path().join(format!("cluster/node-{id}/data")), &cluster.node(id).data_directory());
    }
    cluster
}

async fn has_all_rows(cluster: &Cluster, fixture: &TempDir) {
    for id in cluster.ids() {
        let endpoint = cluster.node(id).place.client.to_string();
        for table in TABLES {
            assert_eq!(scan(&endpoint, &format!("app.{table}")).await, expected(fixture, "live", table), "node {id}");
        }
    }
}

/// A node of an older build, which answers only requests for its report.
struct OlderBuild {
    level_max: u32,
}

#[tonic::async_trait]
impl Peer for OlderBuild {
    async fn call(&self, request: Request<CallRequest>) -> Result<Response<CallResponse>, Status> {
        if request.get_ref().kind() != CallKind::Report {
            return Err(Status::unavailable("the mock only reports"));
        }

        let report = NodeReport { level_max: self.level_max, ..NodeReport::default() };
        Ok(Response::new(CallResponse { body: report.encode_to_vec().into(), node_id: 0 }))
    }
}

impl OlderBuild {
    async fn serve(self, address: SocketAddr) -> JoinHandle<()> {
        let incoming = TcpIncoming::from(TcpListener::bind(address).await.unwrap());
        let served = Server::builder().add_service(PeerServer::new(self)).serve_with_incoming(incoming);
        tokio::spawn(async move { served.await.unwrap() })
    }
}

async fn stop(mock: JoinHandle<()>) {
    mock.abort();
    assert!(mock.await.unwrap_err().is_cancelled());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_older_build_is_refused_and_nothing_changes() {
    let _ports = lock_fixed(PORT).await;
    let bucket = Bucket::serve().await;
    let fixture = unpack("0ae2ea8");

    // The first release names no level, and the last one may still run at a lower level than its own.
    for level_max in [0, RELEASED] {
        let mut cluster = prepare(&fixture, &bucket, recorded_places());
        let mock = OlderBuild { level_max }.serve(cluster.node(3).place.peer).await;
        refuses_a_running_cluster(&mut cluster, 1, 1).await;
        stop(mock).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_quorum_says_so_stops_cleanly_and_yields_to_an_older_build() {
    let _ports = lock_fixed(PORT).await;
    let bucket = Bucket::serve().await;
    let mut cluster = prepare(&unpack("0ae2ea8"), &bucket, recorded_places());

    for is_terminated in [true, false] {
        cluster.node_mut(1).start();
        until("the health check names the migration", async || {
            let answer = cluster.node(1).get("/healthz").await.map_err(|error| error.to_string())?;
            if answer.starts_with("HTTP/1.1 503") && answer.contains(WAITING) { Ok(()) } else { Err(answer) }
        })
        .await;
        logs(&cluster, 1, WAITING).await;

        if is_terminated {
            assert!(cluster.terminate(1).await.success());
        } else {
            let mock = OlderBuild { level_max: 0 }.serve(cluster.node(2).place.peer).await;
            assert!(!cluster.node_mut(1).ended().await.success());
            logs(&cluster, 1, "runs an older build at cluster level 1").await;
            stop(mock).await;
        }
        assert!(!is_pinned(&cluster, 1));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_missed_the_migration_and_the_upgrade_returns_with_its_hints() {
    let _ports = lock_fixed(PORT).await;
    let bucket = Bucket::serve().await;
    let fixture = unpack("0ae2ea8");
    let mut cluster = prepare(&fixture, &bucket, recorded_places());

    // Voters on copied directories would wait for the third.
    for id in [2, 3] {
        cluster.node_mut(id).set_variable("TREFOIL_REPLICATION_START_ALONE", "true");
        cluster.node_mut(id).start();
    }
    for id in [2, 3] {
        cluster.node_mut(id).ready().await;
    }
    let endpoint = cluster.node(2).place.client.to_string();
    until("the upgrade is finished", async || trefoil(&endpoint, &["upgrade", "finish", "--down", "1"]).await).await;

    cluster.start_one(1).await;
    logs(&cluster, 1, "migrated the metadata").await;
    until("the hints of node 1 are read and done with", async || {
        let metrics = cluster.node(1).get("/metrics").await.unwrap();
        let ended = metrics.lines().filter(|line| line.starts_with("trefoil_hints_ended_total{"));
        let ended: Vec<&str> = ended.filter(|line| !line.ends_with(" 0")).collect();
        assert!(!ended.concat().contains("unacceptable"), "{ended:?}");
        if !ended.is_empty() && metrics.contains("\ntrefoil_hint_bytes 0\n") { Ok(()) } else { Err(metrics) }
    })
    .await;

    has_all_rows(&cluster, &fixture).await;
    assert_eq!(json_of(&cluster, "upgrade status").await["nodes"][0]["level_pinned"], NEWEST);
}

#[tokio::test(flavor = "multi_thread")]
async fn kills_at_each_step_of_the_migration_lose_nothing() {
    let _ports = lock_fixed(PORT).await;
    let bucket = Bucket::serve().await;
    let fixture = unpack("0ae2ea8");
    let mut cluster = prepare(&fixture, &bucket, recorded_places());

    // While a node waits for a quorum.
    cluster.node_mut(2).start();
    logs(&cluster, 2, WAITING).await;
    cluster.kill(2);

    // When only one directory is pinned.
    cluster.node_mut(1).start();
    logs(&cluster, 1, WAITING).await;
    let mut peer = PeerClient::connect(format!("http://{}", cluster.node(1).place.peer)).await.unwrap();
    let kind = CallKind::PinLevel.into();
    let body = PinLevelCall { level: RELEASED }.encode_to_vec().into();
    peer.call(CallRequest { kind, body, node_id: 2, level_max: NEWEST, ..CallRequest::default() }).await.unwrap();
    cluster.kill(1);
    assert!(is_pinned(&cluster, 1));

    // While the leader pins and proposes, and then before the stores are open. The first kill may come so late that
    // the migration is complete.
    for step in ["raising the cluster level", "migrated the metadata"] {
        cluster.ids().for_each(|id| cluster.node_mut(id).start());
        until(step, async || {
            let is_reached = |log: String| log.contains(step) || log.contains(" serving ");
            if cluster.ids().any(|id| is_reached(cluster.node(id).log())) { Ok(()) } else { Err("not logged") }
        })
        .await;
        cluster.kill_all();
    }

    cluster.start_all().await;
    has_all_rows(&cluster, &fixture).await;
    assert_eq!(json_of(&cluster, "upgrade status").await["level"], RELEASED);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_migrates_at_new_addresses() {
    // The nodes also ask at their former addresses.
    let _ports = lock_fixed(PORT).await;
    let bucket = Bucket::serve().await;
    let fixture = unpack("0ae2ea8");
    let mut cluster = prepare(&fixture, &bucket, ZONES.iter().map(|zone| Place::new(*zone)).collect());

    cluster.start_all().await;
    for id in cluster.ids() {
        logs(&cluster, id, "recorded this node's new addresses").await;
    }
    has_all_rows(&cluster, &fixture).await;
}

/// Starts a fixture of `tests/releases/interrupted`. The caller holds the lock of [`PORT`].
async fn resume(fixture: &TempDir, spares: &str) -> Dev {
    std::fs::rename(fixture.path().join("cluster"), fixture.path().join("dev")).unwrap();
    let shape = ["--vnodes", "16", "--spares", spares];

    let dev = Dev::start_with(fixture.path(), PORT, &shape, &[("TREFOIL_REPLICATION_CLOSED_BEHIND_S", "5")]);
    dev.says("ready").await;
    dev
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unapplied_entry_a_lagging_node_and_a_running_restore_are_migrated() {
    let _ports = lock_fixed(PORT).await;
    let fixture = unpack("interrupted/restore");
    let dev = resume(&fixture, "0").await;
    let lagging = format!("127.0.0.1:{}", PORT + 20);

    for table in ["kv", "late", "restored"] {
        assert_eq!(scan(&lagging, &format!("app.{table}")).await, recorded(&fixture, &format!("{table}.jsonl")));
    }
    assert!(trefoil(&lagging, &["schema", "show"]).await.unwrap().contains("CREATE KEYSPACE unapplied"));
    end(dev).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_move_to_a_node_that_does_not_vote_finishes_after_the_migration() {
    let _ports = lock_fixed(PORT).await;
    let fixture = unpack("interrupted/move");
    let dev = resume(&fixture, "1").await;
    let endpoint = format!("127.0.0.1:{PORT}");

    until("the plan finishes", async || {
        let status = trefoil(&endpoint, &["ring", "status"]).await?;
        if status.contains("the last plan finished: add node 4") { Ok(()) } else { Err(status) }
    })
    .await;

    assert_eq!(scan(&endpoint, "app.kv").await, recorded(&fixture, "kv.jsonl"));
    end(dev).await;
}
