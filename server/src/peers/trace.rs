//! The steps of a trace in the peer protocol.

use trefoil_cluster::requests::trace::{Trace, TraceStep, TraceSteps};
use trefoil_model::NodeId;
use trefoil_proto::v1;

use crate::clock;

/// The steps that this node has taken for a peer's traced operation, to be sent with a reply.
#[cold]
pub(super) fn answered(trace: &Trace) -> Box<v1::PeerSteps> {
    let now = clock::now();
    trace.add(now, || format!("Answering after {} µs", trace.elapsed_us(now)));
    let TraceSteps { kept, omitted } = trace.take();
    Box::new(v1::PeerSteps { steps: kept.into_iter().map(step_to_proto).collect(), omitted })
}

/// Adds the steps of a peer's reply to the trace, which bounds them.
#[cold]
pub(crate) fn adopt(trace: &Trace, v1::PeerSteps { steps, omitted }: v1::PeerSteps) {
    let step = |v1::TraceStep { node, at_us, text }: v1::TraceStep| TraceStep { node: NodeId(node), at_us, text };
    trace.adopt(TraceSteps { kept: steps.into_iter().map(step).collect(), omitted });
}

pub(crate) fn step_to_proto(TraceStep { node, at_us, text }: TraceStep) -> v1::TraceStep {
    v1::TraceStep { node: node.0, at_us, text }
}
