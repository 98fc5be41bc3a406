//! The `Cluster` service of the fake cluster: the live topology, and canned replies to the operator's calls.

use futures_util::stream::{self, StreamExt};
use tokio_stream::wrappers::WatchStream;
use tonic::{Request, Response, Status};
use trefoil_proto::v1;
use trefoil_proto::v1::value::Kind;

use super::{Answers, Node};

#[tonic::async_trait]
impl v1::cluster_server::Cluster for Node {
    type WatchStream = Answers<v1::Topology>;
    type VerifyStream = Answers<v1::VerifyProgress>;

    async fn verify(&self, request: Request<v1::VerifyRequest>) -> Result<Response<Self::VerifyStream>, Status> {
        let table = request.into_inner().table.unwrap_or_default().name;
        let (first, done) = (
            v1::VerifyProgress { vnodes_done: 1, vnodes: 2, partitions: 3, ..Default::default() },
            v1::VerifyProgress { vnodes_done: 2, vnodes: 2, partitions: 7, ..Default::default() },
        );
        let last = match table.as_str() {
            "kv" => v1::VerifyProgress {
                differing_partitions: 2,
                differing: vec![v1::DifferingPartition {
                    key: vec![v1::Value { kind: Some(Kind::Integer(5)) }],
                    held: vec![
                        v1::PartitionHeld { node: 1, digest: vec![1; 16].into(), rows: 2 },
                        v1::PartitionHeld { node: 2, digest: vec![1; 16].into(), rows: 2 },
                        v1::PartitionHeld { node: 3, ..Default::default() },
                    ],
                }],
                ..done
            },
            "flights" => v1::VerifyProgress {
                vnodes_not_compared: 1,
                not_compared: vec![v1::NotCompared { node: 3, reason: "it is down or unreachable".to_owned() }],
                ..done
            },
            _ => done,
        };
        Ok(Response::new(Box::pin(stream::iter([Ok(first), Ok(last)]))))
    }

    async fn watch(&self, _: Request<v1::WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        Ok(Response::new(Box::pin(WatchStream::new(self.cluster.topology.subscribe()).map(Ok))))
    }

    async fn status(&self, _: Request<v1::StatusRequest>) -> Result<Response<v1::StatusResponse>, Status> {
        let node = self.cluster.topology.borrow().nodes[0].clone();
        let quarantined = v1::QuarantinedFile {
            path: "/data/x.sst".to_owned(),
            keyspace: "demo".to_owned(),
            table: "flights".to_owned(),
            vnodes: vec![v1::VnodeRun { first: 0, last: 1 }, v1::VnodeRun { first: 3, last: 3 }],
            reason: "it is missing".to_owned(),
        };
        let report = v1::NodeReport {
            version: "0.1.1".to_owned(),
            commit: "0123abcd".to_owned(),
            unoptimized: true,
            sstable_bytes: 2_048,
            quarantined: vec![quarantined],
            ..Default::default()
        };
        Ok(Response::new(v1::StatusResponse {
            cluster_id: vec![1; 16].into(),
            cluster_name: "memory".to_owned(),
            answered_by: 1,
            epoch: Some(v1::Epoch { generation: 0, index: 1 }),
            metadata_leader: 1,
            level: 7,
            voters: vec![1],
            region_lag: Vec::new(),
            verifications: Vec::new(),
            nodes: vec![
                v1::NodeStatus { node: Some(node.clone()), report: Some(report), vnodes: 4 },
                v1::NodeStatus { node: Some(v1::Node { id: 2, ..node }), report: None, vnodes: 0 },
            ],
            ..Default::default()
        }))
    }

    async fn ring(&self, _: Request<v1::RingRequest>) -> Result<Response<v1::Topology>, Status> {
        Ok(Response::new(self.cluster.topology.borrow().clone()))
    }

    async fn flush(&self, request: Request<v1::FlushRequest>) -> Result<Response<v1::FlushResponse>, Status> {
        let error = if request.get_ref().table.is_some() { "the disk is full" } else { "" };
        let nodes = vec![v1::NodeFlush { node: 1, error: error.to_owned() }];
        Ok(Response::new(v1::FlushResponse { nodes }))
    }

    async fn compaction(&self, _: Request<v1::CompactionRequest>) -> Result<Response<v1::CompactionResponse>, Status> {
        let name = || ("demo".to_owned(), "flights".to_owned());
        let (keyspace, table) = name();
        let running = vec![v1::RunningCompaction { keyspace, table, files: 4, bytes: 4_096, bytes_read: 1_024 }];
        let (keyspace, table) = name();
        let files = v1::TableFiles {
            keyspace,
            table,
            files: 9,
            bytes: 8_192,
            read_amplification: 3,
            write_amplification: 2.5,
            space_amplification: 1.25,
            ..Default::default()
        };
        let whole = v1::NodeCompaction {
            node: 1,
            running,
            tables: vec![files],
            backlog_bytes: 3_072,
            backlog_files: 4,
            ..Default::default()
        };
        let dead = v1::NodeCompaction { node: 2, error: "it is down or unreachable".to_owned(), ..Default::default() };
        Ok(Response::new(v1::CompactionResponse { nodes: vec![whole, dead] }))
    }

    async fn hints(&self, request: Request<v1::HintsRequest>) -> Result<Response<v1::HintsResponse>, Status> {
        let asked = request.into_inner();
        let (pending_bytes, dropped_bytes) = match asked.action() {
            v1::HintsAction::Drop => (0, 4_096),
            _ => (4_096, 0),
        };
        let hints = v1::TargetHints {
            target: 3,
            pending_bytes,
            dropped_bytes,
            oldest_s: 70,
            paused: asked.action() == v1::HintsAction::Pause,
            written: 12,
            delivered: 5,
            refused_age: 2,
            refused_bytes: 1,
            ..Default::default()
        };
        let keeps = v1::NodeHints { node: 1, targets: vec![hints], ..Default::default() };
        let silent = v1::NodeHints { node: 2, error: "it is down or unreachable".to_owned(), ..Default::default() };
        let nodes =
            [keeps, silent].into_iter().filter(|node| asked.nodes.is_empty() || asked.nodes.contains(&node.node));
        Ok(Response::new(v1::HintsResponse { nodes: nodes.collect() }))
    }

    async fn rebuild(&self, request: Request<v1::RebuildRequest>) -> Result<Response<v1::RebuildResponse>, Status> {
        let asked = request.into_inner();
        let waiting = v1::WaitingVnodes {
            keyspace: "demo".to_owned(),
            vnodes: vec![v1::VnodeRun { first: 3, last: 3 }, v1::VnodeRun { first: 7, last: 9 }],
            needed: 2,
            found: 1,
            why_not: "n3: it is down or unreachable".to_owned(),
            accepted: asked.action() == v1::RebuildAction::AcceptLoss,
        };
        let nobodys = v1::WaitingVnodes { keyspace: "other".to_owned(), found: 0, accepted: false, ..waiting.clone() };
        let waiting =
            [waiting, nobodys].into_iter().filter(|one| asked.keyspace.is_empty() || asked.keyspace == one.keyspace);
        let mut node = v1::NodeRebuild { node: 1, waiting: waiting.collect(), withdrawn: 3, ..Default::default() };
        if asked.keyspace == "stuck" {
            let (vnodes, reason) = (vec![v1::VnodeRun { first: 7, last: 9 }], "the disk is full".to_owned());
            node.failing.push(v1::FailingVnodes { keyspace: asked.keyspace, vnodes, reason, attempts: 4 });
        }
        Ok(Response::new(v1::RebuildResponse { nodes: vec![node] }))
    }

    async fn compact(&self, request: Request<v1::CompactRequest>) -> Result<Response<v1::CompactionResponse>, Status> {
        assert_eq!(request.into_inner().table.unwrap().name, "flights");
        let node = v1::NodeCompaction { node: 1, ..Default::default() };
        Ok(Response::new(v1::CompactionResponse { nodes: vec![node] }))
    }

    async fn create_snapshot(
        &self,
        request: Request<v1::CreateSnapshotRequest>,
    ) -> Result<Response<v1::SnapshotsResponse>, Status> {
        let v1::CreateSnapshotRequest { name, table, keyspace, .. } = request.into_inner();
        let table = table.unwrap_or_default();
        let table = v1::SnapshotTable { keyspace: table.keyspace + &keyspace, name: table.name, ..Default::default() };
        let cause = v1::SnapshotCause::Operator.into();
        let snapshot = v1::Snapshot {
            id: vec![7; 16].into(),
            name: name.clone(),
            made_at_us: 1_767_225_600_000_000,
            cause,
            tables: vec![table],
            files: 3,
            bytes: 2_048,
            damage: String::new(),
        };
        let one = v1::NodeSnapshots { node: 1, snapshots: vec![snapshot.clone()], ..Default::default() };
        let error = if name == "half" { "it is down or unreachable".to_owned() } else { String::new() };
        let snapshots = if error.is_empty() { vec![snapshot] } else { Vec::new() };
        let nodes = vec![one, v1::NodeSnapshots { node: 2, error, snapshots, only_bytes: 0 }];
        self.cluster.store.lock().snapshots = nodes.clone();
        Ok(Response::new(v1::SnapshotsResponse { nodes }))
    }

    async fn list_snapshots(
        &self,
        _: Request<v1::ListSnapshotsRequest>,
    ) -> Result<Response<v1::SnapshotsResponse>, Status> {
        Ok(Response::new(v1::SnapshotsResponse { nodes: self.cluster.store.lock().snapshots.clone() }))
    }

    async fn remove_snapshot(
        &self,
        request: Request<v1::RemoveSnapshotRequest>,
    ) -> Result<Response<v1::SnapshotsResponse>, Status> {
        let name = request.into_inner().name;
        let mut store = self.cluster.store.lock();
        let nodes = store.snapshots.iter_mut().map(|node| v1::NodeSnapshots {
            node: node.node,
            snapshots: node.snapshots.extract_if(.., |snapshot| snapshot.name == name).collect(),
            ..Default::default()
        });
        Ok(Response::new(v1::SnapshotsResponse { nodes: nodes.collect() }))
    }
}
