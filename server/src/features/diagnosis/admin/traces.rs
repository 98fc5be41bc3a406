//! Finds traces on the nodes that keep them, for a caller that may see them.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use tonic::Status;
use trefoil_meta::metadata::{Object, Right};
use trefoil_model::NodeId;
use trefoil_model::cold::ColdSort;
use trefoil_proto::v1;
use uuid::Uuid;

use super::questions::Questions;
use crate::admin::names::{data_members, members};
use crate::auth::Call;
use crate::coordinate::traces::{FOUND_MAX, coordinator_of};

/// How long a node may take to return its traces.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// The cluster's traces as one caller sees them.
pub(crate) struct Traces<'a> {
    questions: &'a Questions,
    /// The only role whose traces the caller sees; `None` for an administrator.
    role: Option<String>,
    /// The W3C trace ID that the traces must belong to; empty for any.
    parent_trace_id: String,
}

impl<'a> Traces<'a> {
    pub(crate) fn new(questions: &'a Questions, call: &Call) -> Traces<'a> {
        let own = call.role().map(|role| role.to_string()).unwrap_or_default();
        let role = (!call.may(Right::Admin, Object::Cluster)).then_some(own);
        Traces { questions, role, parent_trace_id: String::new() }
    }

    /// Keeps only the traces whose `traceparent` has this trace ID, unless it is 0.
    pub(crate) fn within(self, trace_id: u128) -> Traces<'a> {
        if trace_id == 0 { self } else { Traces { parent_trace_id: format!("{trace_id:032x}"), ..self } }
    }

    /// The newest traces, without their steps. A limit of 0 means the maximum.
    pub(crate) async fn list(&self, limit: u32) -> Result<v1::TraceList, Status> {
        if limit as usize > FOUND_MAX {
            return Err(Status::invalid_argument(format!("the limit must be at most {FOUND_MAX}, not {limit}")));
        }
        let _turn = self.questions.traces.reads.acquire().await;
        Ok(self.newest(if limit == 0 { FOUND_MAX } else { limit as usize }).await)
    }

    /// One trace with its steps. Another role's trace is reported like one that does not exist.
    pub(crate) async fn get(&self, id: &str) -> Result<v1::Trace, Status> {
        let invalid = |_| Status::invalid_argument("the ID of a trace is a UUID; `trefoil traces` lists them");
        let id = Uuid::parse_str(id).map_err(invalid)?;
        let _turn = self.questions.traces.reads.acquire().await;
        let mut found = self.with_ids(&[id]).await;
        found.traces.pop().ok_or_else(|| match found.unreachable.first() {
            Some(node) => Status::unavailable(format!("node {node}, which keeps trace {id}, does not answer")),
            None => {
                Status::not_found(format!("there is no trace {id}; it may have expired, or its node has restarted"))
            }
        })
    }

    pub(crate) async fn newest(&self, limit: usize) -> v1::TraceList {
        let nodes: Vec<NodeId> = data_members(&self.questions.cluster.state()).map(|node| node.id).collect();
        self.gather(nodes, Vec::new(), limit).await
    }

    /// At most [`FOUND_MAX`] traces with their steps. Only their coordinators are asked.
    pub(crate) async fn with_ids(&self, ids: &[Uuid]) -> v1::TraceList {
        let keepers: BTreeSet<NodeId> = ids.iter().copied().map(coordinator_of).collect();
        let nodes: Vec<NodeId> = members(&self.questions.cluster.state())
            .map(|node| node.id)
            .filter(|node| keepers.contains(node))
            .collect();
        self.gather(nodes, ids.iter().map(Uuid::to_string).collect(), FOUND_MAX).await
    }

    async fn gather(&self, nodes: Vec<NodeId>, ids: Vec<String>, limit: usize) -> v1::TraceList {
        let parent_trace_id = self.parent_trace_id.clone();
        let query = v1::TraceQuery { ids, limit: limit as u32, role: self.role.clone(), parent_trace_id };
        let question = v1::NodeQuestion { traces: Some(query), ..v1::NodeQuestion::default() };

        let mut traces: Vec<v1::Trace> = Vec::new();
        let take = |_: NodeId, answer: v1::TraceList| {
            traces.extend(answer.traces);
            traces.cold_sort_by_key(|trace| Reverse(trace.started_us));
            traces.truncate(limit);
        };

        let asked = self.questions.ask_all(nodes, &question, ANSWER_TIMEOUT, take).await;
        let unreachable = asked.iter().filter(|node| !node.error.is_empty()).map(|node| node.node).collect();
        v1::TraceList { traces, unreachable }
    }
}
