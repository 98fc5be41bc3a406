//! The call that finds the partitions, tables and tenants with the most requests.

use std::time::Duration;

use tonic::Request;
use trefoil_proto::MESSAGE_BYTES_MAX;
use trefoil_proto::v1::top_client::TopClient;
use trefoil_proto::v1::{TopRequest, TopResponse};

use crate::admin::general::{CALL_TIMEOUT, answer};
use crate::client::Client;
use crate::error::Result;

impl Client {
    /// Counts client requests for `duration_ms`, and returns the partitions, tables and tenants that had the most. It
    /// needs the admin right. A node that cannot be sampled is not an `Err`: check `nodes` in the response.
    pub async fn top(&self, sampling: TopRequest) -> Result<TopResponse> {
        let timeout = CALL_TIMEOUT + Duration::from_millis(sampling.duration_ms.into());
        let mut request = Request::new(sampling);
        request.set_timeout(timeout);
        let mut top = TopClient::new(self.any_channel().await?).max_decoding_message_size(MESSAGE_BYTES_MAX);
        answer(top.sample(request).await)
    }
}
