//! Calls that grow and shrink a cluster, and replace its nodes.

use trefoil_proto::v1::ring_client::RingClient;
use trefoil_proto::v1::ring_size_client::RingSizeClient;
use trefoil_proto::v1::{
    AbortRingRequest, ApplyRingRequest, ListNodesRequest, ParkRequest, RingGoal, RingMember, RingPlan, RingStatus,
    RingStatusRequest, SetRingTargetRequest,
};

use crate::admin::general::{answer, request};
use crate::client::Client;
use crate::error::Result;
use crate::transport::Channel;

impl Client {
    /// Lists the members of the cluster, including spares.
    pub async fn nodes(&self) -> Result<Vec<RingMember>> {
        answer(self.ring_service().await?.list_nodes(request(ListNodesRequest {})).await).map(|list| list.nodes)
    }

    /// Returns the plan that reaches `goal`, and changes nothing. The default goal gives vnodes to all live spares.
    pub async fn plan_ring(&self, goal: RingGoal) -> Result<RingPlan> {
        answer(self.ring_service().await?.plan(request(goal)).await)
    }

    /// Starts the plan that [`Client::plan_ring`] returned for `goal`, and returns at once. Fails if the goal now needs
    /// another plan. It is safe to repeat after any error.
    pub async fn apply_ring(&self, goal: RingGoal, plan_id: &str) -> Result<RingStatus> {
        let asked = ApplyRingRequest { goal: Some(goal), plan_id: plan_id.to_owned() };
        answer(self.ring_service().await?.apply(request(asked)).await)
    }

    /// Reports the progress of the running plan and of replacements.
    pub async fn ring_status(&self) -> Result<RingStatus> {
        answer(self.ring_service().await?.status(request(RingStatusRequest {})).await)
    }

    /// Aborts a running plan, and returns without waiting for it to end.
    pub async fn abort_ring(&self, plan_id: &str) -> Result<RingStatus> {
        answer(self.ring_service().await?.abort(request(AbortRingRequest { plan_id: plan_id.to_owned() })).await)
    }

    /// Declares the size that the ring keeps by itself, or withdraws it. It returns at once, and is safe to repeat.
    pub async fn set_ring_target(&self, target: SetRingTargetRequest) -> Result<RingStatus> {
        answer(RingSizeClient::new(self.any_channel().await?).set_target(request(target)).await)
    }

    /// Parks spares, so that they may be switched off, or unparks them. It is safe to repeat.
    pub async fn park(&self, spares: ParkRequest) -> Result<RingStatus> {
        answer(RingSizeClient::new(self.any_channel().await?).park(request(spares)).await)
    }

    async fn ring_service(&self) -> Result<RingClient<Channel>> {
        Ok(RingClient::new(self.any_channel().await?))
    }
}
