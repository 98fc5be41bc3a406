//! Calls that show and change the traffic limits. Changes need the admin right, return once the live nodes have applied
//! them, and are never retried.

use trefoil_meta::metadata::{AdaptiveLimit, Quota, Subject, TrafficLimits};
use trefoil_proto::convert::limits as convert;
use trefoil_proto::v1::limits_client::LimitsClient;
use trefoil_proto::v1::{
    GetLimitsRequest, LimitsChanged, RemoveQuotaRequest, SetAdaptiveLimitRequest, SetQuotaRequest,
};

use crate::admin::general::{answer, request};
use crate::client::Client;
use crate::error::Result;

impl Client {
    /// The adaptive limit and all quotas.
    pub async fn traffic_limits(&self) -> Result<TrafficLimits> {
        let limits = LimitsClient::new(self.any_channel().await?).get_limits(request(GetLimitsRequest {})).await;
        Ok(convert::limits_to_model(answer(limits)?)?)
    }

    /// Creates or replaces a quota, which each node enforces on its own. Its role or table must exist.
    pub async fn set_quota(&self, subject: &Subject, quota: Quota) -> Result<LimitsChanged> {
        let message = SetQuotaRequest { quota: Some(convert::quota(subject, quota)) };
        answer(LimitsClient::new(self.any_channel().await?).set_quota(request(message)).await)
    }

    /// Removes a quota. It fails if there is none.
    pub async fn remove_quota(&self, subject: &Subject) -> Result<LimitsChanged> {
        let message = RemoveQuotaRequest { subject: Some(convert::subject(subject)) };
        answer(LimitsClient::new(self.any_channel().await?).remove_quota(request(message)).await)
    }

    /// Replaces the adaptive limit. With `None`, only the fixed setting `limits.requests_in_flight` applies.
    pub async fn set_adaptive_limit(&self, adaptive: Option<AdaptiveLimit>) -> Result<LimitsChanged> {
        let message = SetAdaptiveLimitRequest { adaptive: adaptive.map(convert::adaptive) };
        answer(LimitsClient::new(self.any_channel().await?).set_adaptive_limit(request(message)).await)
    }
}
