//! Calls that start, observe and control repair jobs.

use futures_util::{Stream, TryStreamExt};
use tonic::Request;
use trefoil_proto::v1::repair_client::RepairClient;
use trefoil_proto::v1::{
    GetRepairScheduleRequest, ListRepairsRequest, RepairJob, RepairRef, RepairSchedule, SetRepairScheduleRequest,
    StartRepairRequest, StartRepairResponse,
};

use crate::admin::general::{answer, request};
use crate::client::Client;
use crate::error::{Error, Result};
use crate::transport::Channel;

impl Client {
    /// Starts a repair job and returns at once; the default request audits all tables. With a `key`, the call is safe
    /// to repeat after any error.
    pub async fn start_repair(&self, parameters: StartRepairRequest) -> Result<StartRepairResponse> {
        answer(self.repairs().await?.start(request(parameters)).await)
    }

    /// Lists the open repair jobs and the recent ones, oldest first.
    pub async fn list_repairs(&self) -> Result<Vec<RepairJob>> {
        answer(self.repairs().await?.list(request(ListRepairsRequest {})).await).map(|response| response.jobs)
    }

    /// Reports one repair job, or the newest if `id` is 0.
    pub async fn repair_status(&self, id: u64) -> Result<RepairJob> {
        answer(self.repairs().await?.status(request(RepairRef { id })).await)
    }

    /// Streams the progress of a repair job, or of the newest if `id` is 0, up to its final report. The stream fails if
    /// its node does; the job continues, and can be watched again.
    pub async fn watch_repair(&self, id: u64) -> Result<impl Stream<Item = Result<RepairJob>> + Unpin + use<>> {
        // No timeout: a job may take hours.
        let updates = answer(self.repairs().await?.watch(Request::new(RepairRef { id })).await)?;
        Ok(updates.map_err(|status| Error::from_status(&status)))
    }

    /// Pauses a repair job, which keeps its progress.
    pub async fn pause_repair(&self, id: u64) -> Result<RepairJob> {
        answer(self.repairs().await?.pause(request(RepairRef { id })).await)
    }

    /// Resumes a paused repair job.
    pub async fn resume_repair(&self, id: u64) -> Result<RepairJob> {
        answer(self.repairs().await?.resume(request(RepairRef { id })).await)
    }

    /// Ends a repair job early.
    pub async fn cancel_repair(&self, id: u64) -> Result<RepairJob> {
        answer(self.repairs().await?.cancel(request(RepairRef { id })).await)
    }

    /// Reports the schedule of the nightly repair job.
    pub async fn repair_schedule(&self) -> Result<RepairSchedule> {
        answer(self.repairs().await?.get_schedule(request(GetRepairScheduleRequest {})).await)
    }

    /// Changes the schedule of the nightly repair job, and returns the result.
    pub async fn set_repair_schedule(&self, changes: SetRepairScheduleRequest) -> Result<RepairSchedule> {
        answer(self.repairs().await?.set_schedule(request(changes)).await)
    }

    async fn repairs(&self) -> Result<RepairClient<Channel>> {
        Ok(RepairClient::new(self.any_channel().await?))
    }
}
