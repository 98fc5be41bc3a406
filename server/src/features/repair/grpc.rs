//! The gRPC service `Repair`.

use std::sync::Arc;

use futures_util::stream::{BoxStream, StreamExt, TryStreamExt};
use tonic::{Request, Response, Status};
use trefoil_proto::v1;
use trefoil_proto::v1::repair_server::Repair;

use crate::admin::{RepairAdmin, access};
use crate::api::grpc::middleware::guard;
use crate::api::grpc::service::{apply, service};
use crate::auth::Call;
use crate::features::repair::admin::conflicts::with_conflicts;

pub(crate) struct RepairService(pub(crate) Arc<RepairAdmin>);

type Updates = BoxStream<'static, Result<v1::RepairJob, Status>>;
type Answer<T> = Result<Response<T>, Status>;

/// The caller and the job that a request names, which is also noted for the audit log.
fn job(request: Request<v1::RepairRef>) -> Result<(Arc<Call>, u64), Status> {
    let (call, v1::RepairRef { id }) = guard::open(request)?;
    call.about(format_args!("repair job {id}"));
    Ok((call, id))
}

#[apply(service!)]
impl Repair for RepairService {
    type WatchStream = Updates;

    async fn start(&self, request: Request<v1::StartRepairRequest>) -> Answer<v1::StartRepairResponse> {
        let (call, request) = guard::open(request)?;
        call.about(access::object(&request.keyspace, &request.table));
        self.0.start_repair(request).await.map(Response::new)
    }

    async fn list(&self, _: Request<v1::ListRepairsRequest>) -> Answer<v1::ListRepairsResponse> {
        Ok(Response::new(self.0.list_repairs().await))
    }

    async fn status(&self, request: Request<v1::RepairRef>) -> Answer<v1::RepairJob> {
        let (call, id) = job(request)?;
        let job = self.0.repair_status(id).await?;
        Ok(Response::new(with_conflicts(&self.0, &call, job)))
    }

    async fn watch(&self, request: Request<v1::RepairRef>) -> Answer<Updates> {
        let (call, id) = job(request)?;
        let admin = self.0.clone();
        let updates = self.0.clone().watch_repair(id).await?;
        Ok(Response::new(updates.map_ok(move |job| with_conflicts(&admin, &call, job)).boxed()))
    }

    async fn pause(&self, request: Request<v1::RepairRef>) -> Answer<v1::RepairJob> {
        self.0.pause_repair(job(request)?.1, true).await.map(Response::new)
    }

    async fn resume(&self, request: Request<v1::RepairRef>) -> Answer<v1::RepairJob> {
        self.0.pause_repair(job(request)?.1, false).await.map(Response::new)
    }

    async fn cancel(&self, request: Request<v1::RepairRef>) -> Answer<v1::RepairJob> {
        self.0.cancel_repair(job(request)?.1).await.map(Response::new)
    }

    async fn get_schedule(&self, _: Request<v1::GetRepairScheduleRequest>) -> Answer<v1::RepairSchedule> {
        Ok(Response::new(self.0.repair_schedule()))
    }

    async fn set_schedule(&self, request: Request<v1::SetRepairScheduleRequest>) -> Answer<v1::RepairSchedule> {
        self.0.set_repair_schedule(request.into_inner()).await.map(Response::new)
    }
}
