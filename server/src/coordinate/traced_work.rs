//! Runs traced requests on a lane, each in a call into the core of its own.

use trefoil_cluster::requests::Coordinator;
use trefoil_cluster::requests::trace::Trace;
use trefoil_model::{Instant, NodeId};
use trefoil_proto::v1;

use super::host::LaneHost;
use super::lane::Lane;
use super::peer_wire;
use crate::peers::ReplyQueue;

impl Lane {
    /// As [`Lane::coordinate`]. With a trace, `call` must work on that request only.
    pub(super) fn coordinate_traced<T>(
        &self,
        trace: Option<Trace>,
        call: impl FnOnce(&mut Coordinator<'_, LaneHost<'_>>) -> T,
    ) -> T {
        self.coordinate(|coordinator| coordinator.traced(trace, call))
    }

    /// Executes a peer's traced operation, which arrived at `now`. Its replies carry the steps.
    #[cold]
    pub(super) fn serve_traced(&self, peer: NodeId, operation: v1::PeerOperation, replies: &ReplyQueue, now: Instant) {
        let trace = Trace::new(self.shared.identity.node, now, operation.trace_us);
        trace.add(now, || format!("Received a request from node {}", peer.0));
        let request = peer_wire::decode_request(peer, operation, &replies.traced(trace.clone()), now);
        self.coordinate_traced(Some(trace), |coordinator| coordinator.serve(request));
    }
}
