//! Calls that show and change the nodes' settings, and the call that a support bundle gets metrics from.

use std::time::Duration;

use trefoil_model::NodeId;
use trefoil_proto::MESSAGE_BYTES_MAX;
use trefoil_proto::v1::bundle_client::BundleClient;
use trefoil_proto::v1::settings_client::SettingsClient;
use trefoil_proto::v1::{
    ChangeSettingsRequest, GetSettingsRequest, MetricsText, MetricsTextRequest, SettingsChanged, SettingsReport,
};

use crate::admin::general::{answer, request};
use crate::client::Client;
use crate::error::Result;

impl Client {
    /// The effective settings of these nodes, or of all if none is named. A node that does not answer is not an `Err`:
    /// check `missing` in the report.
    pub async fn node_settings(&self, nodes: &[u32]) -> Result<SettingsReport> {
        let mut settings = SettingsClient::new(self.any_channel().await?).max_decoding_message_size(MESSAGE_BYTES_MAX);
        answer(settings.get_settings(request(GetSettingsRequest { nodes: nodes.to_vec() })).await)
    }

    /// Sets and resets live settings for the whole cluster, all or none. It needs the admin right, returns once the
    /// live nodes have applied the change, and is never retried.
    pub async fn change_settings(&self, change: ChangeSettingsRequest) -> Result<SettingsChanged> {
        answer(SettingsClient::new(self.any_channel().await?).change_settings(request(change)).await)
    }

    /// One node's metrics in the text format of Prometheus.
    pub async fn metrics_text(&self, node: u32) -> Result<MetricsText> {
        // The node itself answers even if its peers cannot reach it.
        let channel = match self.channel_to(NodeId(node), Duration::ZERO).await {
            Some(channel) => channel,
            None => self.any_channel().await?,
        };
        let mut bundle = BundleClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        answer(bundle.get_metrics_text(request(MetricsTextRequest { node })).await)
    }
}
