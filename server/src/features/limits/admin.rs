//! Traffic limits. A change is committed to the metadata log and acknowledged once the live nodes have applied it.

use std::sync::Arc;

use trefoil_meta::metadata::{Entry, LimitChange};
use trefoil_proto::convert::limits as convert;
use trefoil_proto::v1;

use crate::admin::commit::commit_everywhere;
use crate::auth::Call;
use crate::cluster::Cluster;
use crate::features::schema;

/// Shows and changes the traffic limits.
pub(crate) struct LimitsAdmin {
    cluster: Arc<Cluster>,
}

impl LimitsAdmin {
    pub(crate) fn new(cluster: Arc<Cluster>) -> LimitsAdmin {
        LimitsAdmin { cluster }
    }

    pub(crate) fn traffic_limits(&self) -> v1::TrafficLimits {
        convert::limits(self.cluster.log.state().traffic_limits())
    }

    pub(crate) async fn change_limits(&self, call: &Call, change: LimitChange) -> Result<v1::LimitsChanged, v1::Error> {
        change.check().map_err(|refusal| schema::admin::refused(refusal.into(), &self.cluster.log.state()))?;
        // After the check, which bounds the length of names.
        call.about(&change);
        let (applied, nodes_behind) = commit_everywhere(&self.cluster, Entry::Limits(change)).await?;
        Ok(v1::LimitsChanged { applied, limits: Some(self.traffic_limits()), nodes_behind })
    }
}
