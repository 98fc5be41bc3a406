//! Calls that show and finish a rolling upgrade.

use std::time::Duration;

use tonic::Request;
use trefoil_proto::v1::upgrade_client::UpgradeClient;
use trefoil_proto::v1::{FinishUpgradeRequest, FinishUpgradeResponse, UpgradeStatus, UpgradeStatusRequest};

use crate::admin::general::{answer, request};
use crate::client::Client;
use crate::error::Result;

/// The timeout of finishing, which has four steps of up to ten seconds.
const FINISH_TIMEOUT: Duration = Duration::from_secs(60);

impl Client {
    /// Reports the cluster level, and the levels that each node supports.
    pub async fn upgrade_status(&self) -> Result<UpgradeStatus> {
        answer(UpgradeClient::new(self.any_channel().await?).status(request(UpgradeStatusRequest {})).await)
    }

    /// Raises the cluster level once all nodes are upgraded, after which none can be rolled back. The nodes in `down`
    /// are left out if they are dead. It is safe to repeat after any error.
    pub async fn finish_upgrade(&self, down: &[u32]) -> Result<FinishUpgradeResponse> {
        let mut request = Request::new(FinishUpgradeRequest { down: down.to_vec() });
        request.set_timeout(FINISH_TIMEOUT);
        answer(UpgradeClient::new(self.any_channel().await?).finish(request).await)
    }
}
