//! The gRPC service `Cluster`.

use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use tonic::{Request, Response, Status};
use trefoil_meta::metadata::{Object, Right};
use trefoil_proto::v1;
use trefoil_proto::v1::cluster_server::Cluster;

use crate::admin::{Admin, access};
use crate::api::grpc::middleware::guard;
use crate::api::grpc::service::{apply, service};
use crate::clock;

type Updates<T> = BoxStream<'static, Result<T, Status>>;

pub(crate) struct ClusterService(pub(crate) Arc<Admin>);

#[apply(service!)]
impl Cluster for ClusterService {
    type WatchStream = Updates<v1::Topology>;
    type VerifyStream = Updates<v1::VerifyProgress>;

    async fn status(&self, request: Request<v1::StatusRequest>) -> Result<Response<v1::StatusResponse>, Status> {
        self.0.status.status(request.into_inner()).await.map(Response::new)
    }

    async fn ring(&self, request: Request<v1::RingRequest>) -> Result<Response<v1::Topology>, Status> {
        let (call, _) = guard::open(request)?;
        Ok(Response::new(access::hide_keyspaces(&call, self.0.topology.topology())))
    }

    async fn flush(&self, request: Request<v1::FlushRequest>) -> Result<Response<v1::FlushResponse>, Status> {
        let (call, request) = guard::open(request)?;
        call.about(access::table_or_keyspace(request.table.as_ref(), ""));
        self.0.storage.flush(request).await.map(Response::new)
    }

    async fn compaction(
        &self,
        request: Request<v1::CompactionRequest>,
    ) -> Result<Response<v1::CompactionResponse>, Status> {
        self.0.storage.compaction(request.into_inner()).await.map(Response::new)
    }

    async fn compact(&self, request: Request<v1::CompactRequest>) -> Result<Response<v1::CompactionResponse>, Status> {
        let (call, request) = guard::open(request)?;
        call.about(access::table_or_keyspace(request.table.as_ref(), ""));
        self.0.storage.compact(request).await.map(Response::new)
    }

    async fn hints(&self, request: Request<v1::HintsRequest>) -> Result<Response<v1::HintsResponse>, Status> {
        let (call, request) = guard::open(request)?;
        call.about(format_args!(
            "{} on nodes {:?} for node {}",
            request.action().as_str_name(),
            request.nodes,
            request.target
        ));
        if request.action != i32::from(v1::HintsAction::Unspecified) {
            call.require(Right::Repair, Object::Cluster)?;
        }
        self.0.storage.hints(request).await.map(Response::new)
    }

    async fn rebuild(&self, request: Request<v1::RebuildRequest>) -> Result<Response<v1::RebuildResponse>, Status> {
        let (call, request) = guard::open(request)?;
        call.about(format_args!(
            "{} in {}",
            request.action().as_str_name(),
            access::table_or_keyspace(None, &request.keyspace)
        ));
        if request.action != i32::from(v1::RebuildAction::Unspecified) {
            call.require(Right::Admin, Object::Cluster)?;
        }
        self.0.rebuilds.rebuild(request).await.map(Response::new)
    }

    async fn create_snapshot(
        &self,
        request: Request<v1::CreateSnapshotRequest>,
    ) -> Result<Response<v1::SnapshotsResponse>, Status> {
        let (call, request) = guard::open(request)?;
        call.about(format_args!(
            "snapshot {} of {}",
            request.name,
            access::table_or_keyspace(request.table.as_ref(), &request.keyspace)
        ));
        self.0.storage.create_snapshot(request).await.map(Response::new)
    }

    async fn list_snapshots(
        &self,
        request: Request<v1::ListSnapshotsRequest>,
    ) -> Result<Response<v1::SnapshotsResponse>, Status> {
        self.0.storage.list_snapshots(request.into_inner()).await.map(Response::new)
    }

    async fn remove_snapshot(
        &self,
        request: Request<v1::RemoveSnapshotRequest>,
    ) -> Result<Response<v1::SnapshotsResponse>, Status> {
        let (call, request) = guard::open(request)?;
        call.about(format_args!("snapshot {}", request.name));
        self.0.storage.remove_snapshot(request).await.map(Response::new)
    }

    async fn watch(&self, request: Request<v1::WatchRequest>) -> Result<Response<Updates<v1::Topology>>, Status> {
        let (call, _) = guard::open(request)?;
        let catch_up_end_us = clock::catch_up().end_us;
        let visible = move |topology| Ok(access::hide_keyspaces(&call, topology));
        let mut response = Response::new(self.0.topology.watch_topology(catch_up_end_us).map(visible).boxed());
        response.metadata_mut().insert(trefoil_proto::CATCH_UP_HEADER, catch_up_end_us.into());
        Ok(response)
    }

    async fn verify(
        &self,
        request: Request<v1::VerifyRequest>,
    ) -> Result<Response<Updates<v1::VerifyProgress>>, Status> {
        let (call, request) = guard::open(request)?;
        call.about(access::table_or_keyspace(request.table.as_ref(), ""));
        self.0.repairs.verify(request).map(Response::new)
    }
}
