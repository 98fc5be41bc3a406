//! Calls that restore tables from backups.

use std::time::Duration;

use tonic::Request;
use trefoil_proto::MESSAGE_BYTES_MAX;
use trefoil_proto::v1::instant_restore_client::InstantRestoreClient;
use trefoil_proto::v1::restore_client::RestoreClient;
use trefoil_proto::v1::{
    CancelRestoreRequest, RestoreBegan, RestorePlan, RestoreProgress, RestoreRequest, RestoreStatusRequest,
    RestoreStatusResponse, SwitchRestoreRequest,
};
use uuid::Uuid;

use crate::client::Client;
use crate::error::{Error, Result};
use crate::transport::Channel;

/// The timeout of calls that wait only for a reply from each node. The duration of a plan depends on the size of its
/// backup, so a plan has no deadline: the node fails it when a request to the bucket runs out of attempts, and pings
/// detect a dead node.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

impl Client {
    /// Plans a restore without changing anything (a dry run). It has no deadline; drop the future to end it.
    pub async fn plan_restore(&self, asked: RestoreRequest) -> Result<RestorePlan> {
        let response = self.restorer().await?.plan_restore(Request::new(asked)).await;
        response.map(tonic::Response::into_inner).map_err(|status| Error::from_status(&status))
    }

    /// Starts a restore, which continues in the background. The call is never retried: after an unknown outcome, check
    /// [`Client::restores`].
    pub async fn run_restore(&self, asked: RestoreRequest) -> Result<RestoreBegan> {
        let response = self.restorer().await?.run_restore(Request::new(asked)).await;
        response.map(tonic::Response::into_inner).map_err(|status| Error::from_status(&status))
    }

    /// Reports the running restores, or only the given one if it is running.
    pub async fn restores(&self, restore: Option<Uuid>) -> Result<Vec<RestoreProgress>> {
        self.restore_report(restore).await.map(|report| report.restores)
    }

    /// Like [`Client::restores`], but also reports restores whose tables are already open while some nodes catch up.
    pub async fn restore_report(&self, restore: Option<Uuid>) -> Result<RestoreStatusResponse> {
        let restore = restore.map(|restore| restore.as_bytes().to_vec().into()).unwrap_or_default();
        let asked = RestoreStatusRequest { restore };
        let response = self.restorer().await?.restore_status(request(asked, CALL_TIMEOUT)).await;
        response.map(tonic::Response::into_inner).map_err(|status| Error::from_status(&status))
    }

    /// Cancels a restore and removes everything it has created.
    pub async fn cancel_restore(&self, restore: Uuid) -> Result<()> {
        let restore = restore.as_bytes().to_vec().into();
        self.cancel_restore_with(CancelRestoreRequest { restore, accept_lost_writes: false }).await
    }

    /// Like [`Client::cancel_restore`], with options.
    pub async fn cancel_restore_with(&self, asked: CancelRestoreRequest) -> Result<()> {
        let response = self.restorer().await?.cancel_restore(request(asked, CALL_TIMEOUT)).await;
        response.map(drop).map_err(|status| Error::from_status(&status))
    }

    /// Makes an instant restore read the rest of its backup from a mirror. Like a plan, it has no deadline.
    pub async fn switch_restore(&self, asked: SwitchRestoreRequest) -> Result<()> {
        let response = InstantRestoreClient::new(self.any_channel().await?).switch_restore(Request::new(asked)).await;
        response.map(drop).map_err(|status| Error::from_status(&status))
    }

    async fn restorer(&self) -> Result<RestoreClient<Channel>> {
        Ok(RestoreClient::new(self.any_channel().await?).max_decoding_message_size(MESSAGE_BYTES_MAX))
    }
}

fn request<T>(message: T, timeout: Duration) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(timeout);
    request
}
