//! Calls that show and finish a rolling upgrade.

use std::time::Duration;

use tonic::{Code, Request, Response, Status};
use trefoil_model::NodeId;
use trefoil_proto::v1::upgrade_client::UpgradeClient;
use trefoil_proto::v1::{FinishUpgradeRequest, FinishUpgradeResponse, UpgradeStatus, UpgradeStatusRequest};

use crate::admin::general::request;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::transport::Channel;

/// The timeout of finishing, which has four steps of up to ten seconds.
const FINISH_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the search for an upgraded node waits for the connection to each live node.
const CONNECT_WAIT: Duration = Duration::from_secs(3);

impl Client {
    /// Reports the cluster level, and the levels that each node supports.
    pub async fn upgrade_status(&self) -> Result<UpgradeStatus> {
        let call = |channel| async move { UpgradeClient::new(channel).status(request(UpgradeStatusRequest {})).await };
        self.on_upgraded_node(call).await
    }

    /// Raises the cluster level once all nodes are upgraded, after which none can be rolled back. The nodes in `down`
    /// are left out if they are dead. It is safe to repeat after any error.
    pub async fn finish_upgrade(&self, down: &[u32]) -> Result<FinishUpgradeResponse> {
        let call = |channel| {
            let mut request = Request::new(FinishUpgradeRequest { down: down.to_vec() });
            request.set_timeout(FINISH_TIMEOUT);
            async move { UpgradeClient::new(channel).finish(request).await }
        };
        self.on_upgraded_node(call).await
    }

    /// Makes the call on a node that has its service. Nodes of the first release lack the newer services.
    pub(crate) async fn on_upgraded_node<T, F>(&self, call: impl Fn(Channel) -> F) -> Result<T>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let is_old = |answer: &Result<_, Status>| answer.as_ref().is_err_and(|it| it.code() == Code::Unimplemented);
        let mut answer = call(self.any_channel().await?).await;

        let nodes = if is_old(&answer) { self.ring().await?.nodes } else { Vec::new() };
        for node in nodes.iter().filter(|node| node.alive || node.on_probation) {
            if is_old(&answer)
                && let Some(channel) = self.channel_to(NodeId(node.id), CONNECT_WAIT).await
            {
                answer = call(channel).await;
            }
        }

        if is_old(&answer) {
            let text = "the cluster is at level 1, and all reachable nodes run the first release; upgrade them first";
            answer = Err(Status::failed_precondition(text));
        }
        answer.map(Response::into_inner).map_err(|status| Error::from_status(&status))
    }
}
