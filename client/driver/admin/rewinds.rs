//! Calls that rewind live tables to a point in time.

use std::time::Duration;

use tonic::Request;
use trefoil_proto::MESSAGE_BYTES_MAX;
use trefoil_proto::v1::rewind_client::RewindClient;
use trefoil_proto::v1::{ListRewindsRequest, RewindBegan, RewindInfo, RewindPlan, RewindRequest};

use crate::client::Client;
use crate::error::{Error, Result};
use crate::transport::Channel;

/// The timeout for listing rewinds. The other calls make a plan, and have no deadline.
const LIST_TIMEOUT: Duration = Duration::from_secs(30);

impl Client {
    /// Plans a rewind without changing anything (a dry run). It has no deadline; drop the future to end it.
    pub async fn plan_rewind(&self, asked: RewindRequest) -> Result<RewindPlan> {
        let response = self.rewinder().await?.plan_rewind(Request::new(asked)).await;
        response.map(tonic::Response::into_inner).map_err(|status| Error::from_status(&status))
    }

    /// Starts a rewind, which continues in the background as a restore with the same ID. The call is never retried:
    /// after an unknown outcome, check [`Client::rewinds`].
    pub async fn run_rewind(&self, asked: RewindRequest) -> Result<RewindBegan> {
        let response = self.rewinder().await?.run_rewind(Request::new(asked)).await;
        response.map(tonic::Response::into_inner).map_err(|status| Error::from_status(&status))
    }

    /// Lists the running and the recent rewinds, oldest first.
    pub async fn rewinds(&self) -> Result<Vec<RewindInfo>> {
        let mut request = Request::new(ListRewindsRequest {});
        request.set_timeout(LIST_TIMEOUT);
        let response = self.rewinder().await?.list_rewinds(request).await;
        response.map(|response| response.into_inner().rewinds).map_err(|status| Error::from_status(&status))
    }

    async fn rewinder(&self) -> Result<RewindClient<Channel>> {
        Ok(RewindClient::new(self.any_channel().await?).max_decoding_message_size(MESSAGE_BYTES_MAX))
    }
}
