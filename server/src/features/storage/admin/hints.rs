//! Hint operations (show, pause, resume, drop), fanned out to the nodes concerned.

use bytes::Bytes;
use futures_util::FutureExt;
use prost::Message;
use tonic::Status;
use trefoil_model::NodeId;
use trefoil_proto::v1;

use super::StorageAdmin;
use crate::admin::fan_out::{REPORT_TIMEOUT, ask_each};
use crate::admin::names::named_nodes;
use crate::hints::{Action, TargetStatus};

impl StorageAdmin {
    /// Shows, pauses, resumes or drops hints on the named nodes, or on all.
    pub(crate) async fn hints(&self, request: v1::HintsRequest) -> Result<v1::HintsResponse, Status> {
        let v1::HintsRequest { action, nodes, target } = request;
        if v1::HintsAction::try_from(action).is_err() {
            let detail = v1::InvalidDetail::new(format!("unknown hints action {action}"));
            return Err(v1::Error::invalid(detail).into_status());
        }

        let nodes = named_nodes(&self.cluster, nodes)?;
        let call = v1::HintsCall { action, target };
        Ok(v1::HintsResponse { nodes: self.hints_of(&nodes, call).await })
    }

    /// Applies the action of `call` to the hints of each of these nodes, and returns their status in order. A node that
    /// is not considered alive is not asked.
    async fn hints_of(&self, nodes: &[NodeId], call: v1::HintsCall) -> Vec<v1::NodeHints> {
        let own = || self.own_hints(call).boxed();
        let failed = |error| v1::NodeHints { error, ..v1::NodeHints::default() };
        let of = |node: NodeId, answer: Result<_, _>| v1::NodeHints { node: node.0, ..answer.unwrap_or_else(failed) };
        ask_each(&self.cluster, nodes, (v1::CallKind::Hints, &call, REPORT_TIMEOUT), own, of).await
    }

    /// Answers another node, which has sent a [`v1::HintsCall`].
    pub(crate) async fn answer_hints(&self, body: Bytes) -> Result<Bytes, Status> {
        let call = v1::HintsCall::decode(body).map_err(|error| Status::invalid_argument(error.to_string()))?;
        Ok(self.own_hints(call).await?.encode_to_vec().into())
    }

    async fn own_hints(&self, call: v1::HintsCall) -> Result<v1::NodeHints, Status> {
        let action = match v1::HintsAction::try_from(call.action) {
            Ok(v1::HintsAction::Unspecified) => Action::Tell,
            Ok(v1::HintsAction::Pause) => Action::Pause,
            Ok(v1::HintsAction::Resume) => Action::Resume,
            Ok(v1::HintsAction::Drop) => Action::Drop,
            // An unknown action must not be mistaken for a status request.
            Err(_) => return Err(Status::invalid_argument("unknown hints action; the node may run an older release")),
        };

        let hints = &self.cluster.shared.hints;
        let target = (call.target != 0).then_some(NodeId(call.target));
        let reported = hints.ask(action, target).await;
        let reported = reported.ok_or_else(|| Status::unavailable("the node is stopping"))?;

        let targets = reported.iter().map(|(node, status)| target_hints(*node, status)).collect();
        Ok(v1::NodeHints { targets, refused_queue: hints.refused_queue(), ..v1::NodeHints::default() })
    }
}

fn target_hints(node: NodeId, status: &TargetStatus) -> v1::TargetHints {
    v1::TargetHints {
        target: node.0,
        pending_bytes: status.pending_bytes,
        oldest_s: status.oldest_s(),
        paused: status.is_paused,
        reachable: status.is_reachable,
        written: status.written,
        delivered: status.delivered,
        expired: status.expired,
        too_late: status.too_late,
        unacceptable: status.unacceptable,
        refused_bytes: status.refused_bytes,
        refused_age: status.refused_age,
        refused_disk: status.refused_disk,
        damaged_files: status.damaged_files,
        dropped_bytes: status.dropped_bytes,
    }
}
