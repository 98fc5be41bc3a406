//! Calls that show the cluster's clock and resume writes after a clock excursion.

use trefoil_proto::v1::clock_client::ClockClient;
use trefoil_proto::v1::{ClockStatus, ResumeWritesRequest, ShowClockRequest};

use crate::admin::general::request;
use crate::client::Client;
use crate::error::{Error, Result};

impl Client {
    /// Reports the cluster's time and timestamps, and the nodes whose clock is behind timestamps that they have issued.
    pub async fn clock(&self) -> Result<ClockStatus> {
        let response = ClockClient::new(self.any_channel().await?).show(request(ShowClockRequest {})).await;
        response.map(tonic::Response::into_inner).map_err(|status| Error::from_status(&status))
    }

    /// Resumes writes after clocks that were far ahead have been corrected: timestamps continue ahead of the clock, at
    /// half speed, until it has caught up. This cannot be undone. It does nothing unless a node is stalled.
    pub async fn resume_writes(&self) -> Result<ClockStatus> {
        let response = ClockClient::new(self.any_channel().await?).resume_writes(request(ResumeWritesRequest {})).await;
        response.map(tonic::Response::into_inner).map_err(|status| Error::from_status(&status))
    }
}
