//! The gRPC service `Repair`.

use std::sync::Arc;

use futures_util::stream::BoxStream;
use tonic::{Request, Response, Status};
use trefoil_proto::v1;
use trefoil_proto::v1::repair_server::Repair;

use super::guard;
use super::service::{apply, service};
use crate::admin::{Admin, access};

pub(super) struct RepairService(pub(super) Arc<Admin>);

type Updates = BoxStream<'static, Result<v1::RepairJob, Status>>;
type Answer<T> = Result<Response<T>, Status>;

/// The job that a request names, which is also noted for the audit log.
fn job(request: Request<v1::RepairRef>) -> Result<u64, Status> {
    let (call, v1::RepairRef { id }) = guard::open(request)?;
    call.about(format_args!("repair job {id}"));
    Ok(id)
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
        self.0.repair_status(job(request)?).await.map(Response::new)
    }

    async fn watch(&self, request: Request<v1::RepairRef>) -> Answer<Updates> {
        self.0.clone().watch_repair(job(request)?).await.map(Response::new)
    }

    async fn pause(&self, request: Request<v1::RepairRef>) -> Answer<v1::RepairJob> {
        self.0.pause_repair(job(request)?, true).await.map(Response::new)
    }

    async fn resume(&self, request: Request<v1::RepairRef>) -> Answer<v1::RepairJob> {
        self.0.pause_repair(job(request)?, false).await.map(Response::new)
    }

    async fn cancel(&self, request: Request<v1::RepairRef>) -> Answer<v1::RepairJob> {
        self.0.cancel_repair(job(request)?).await.map(Response::new)
    }

    async fn get_schedule(&self, _: Request<v1::GetRepairScheduleRequest>) -> Answer<v1::RepairSchedule> {
        Ok(Response::new(self.0.repair_schedule()))
    }

    async fn set_schedule(&self, request: Request<v1::SetRepairScheduleRequest>) -> Answer<v1::RepairSchedule> {
        self.0.set_repair_schedule(request.into_inner()).await.map(Response::new)
    }
}
