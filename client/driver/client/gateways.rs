//! Chooses the node that serves a change stream.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use tokio::time::Instant;
use trefoil_model::NodeId;
use trefoil_proto::v1::ChangesRequest;

use super::Shared;
use crate::error::Result;
use crate::routing::{Home, Reach};
use crate::transport::{CONNECT_TIMEOUT, Transport};

/// The node to ask.
pub(crate) struct Gateway {
    pub(crate) node: NodeId,
    pub(crate) address: String,
    /// The ID of its cluster.
    pub(crate) cluster: Bytes,
}

impl Shared {
    /// Chooses a node of the local region. A node in `tried` is chosen only if no other is left, and then the one tried
    /// first.
    pub(crate) async fn choose_gateway(&self, request: &ChangesRequest, tried: &[NodeId]) -> Result<Gateway> {
        let plan = self.plan(None, Reach::Region, Instant::now() + CONNECT_TIMEOUT).await?;
        let order = match self.home.get().filter(|_| self.settings.coordinator.is_none()) {
            Some(home) if request.parts > 1 => {
                // Consumers in different processes and zones must count from the same node.
                let first: u64 = request.table.bytes().map(u64::from).sum();
                let region = Home { region: home.region.clone(), zone: None };
                plan.view.topology.gateways(&region, first + u64::from(request.part))
            }
            Some(home) => plan.view.topology.gateways(home, self.turn.load(Ordering::Relaxed)),
            None => plan.order.to_vec(),
        };

        // A new client is still connecting to most nodes, so only a failure rules one out.
        let nodes = order.iter().filter_map(|id| plan.view.nodes.get_key_value(id));
        let has_only_detours = self.has_only_detours();
        let usable = nodes.filter(|(_, node)| if has_only_detours { node.is_up() } else { node.failure().is_none() });
        let chosen = usable.min_by_key(|(id, _)| tried.iter().position(|tried| tried == *id));
        let (id, node) = chosen.ok_or_else(|| self.unreachable())?;
        Ok(Gateway { node: *id, address: node.working_address(), cluster: plan.view.topology.cluster.clone() })
    }

    pub(crate) fn transport(&self) -> &Transport {
        &self.settings.transport
    }
}
