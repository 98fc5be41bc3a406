//! Sends a [`NodeQuestion`] to many nodes, and answers it for this one.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use prost::Message;
use tonic::Status;
use trefoil_model::NodeId;
use trefoil_proto::v1::{NodeQuestion, SampledNode};

use super::tables::own_tables;
use super::top::answer_top;
use super::{metrics_text, workload};
use crate::admin::statements::view_builds;
use crate::clock;
use crate::cluster::Cluster;
use crate::coordinate::traces::TraceStore;
use crate::features::diagnosis::history::History;
use crate::features::restore::admin::undo::open_writes;
use crate::features::settings;
use crate::settings::Catalog;

/// Asks the nodes questions, and holds the sources of this node's answers.
pub(crate) struct Questions {
    pub(super) cluster: Arc<Cluster>,
    pub(super) traces: Arc<TraceStore>,
    history: Arc<History>,
    catalog: Arc<OnceLock<Catalog>>,
}

impl Questions {
    pub(crate) fn new(
        cluster: Arc<Cluster>,
        traces: Arc<TraceStore>,
        history: Arc<History>,
        catalog: Arc<OnceLock<Catalog>>,
    ) -> Questions {
        Questions { cluster, traces, history, catalog }
    }

    /// Asks all `nodes` concurrently, and passes each answer to `take` when it arrives. Returns the nodes in ascending
    /// order, each with the reason if it did not answer within `time`.
    pub(crate) async fn ask_all<A: Message + Default>(
        &self,
        nodes: Vec<NodeId>,
        question: &NodeQuestion,
        time: Duration,
        mut take: impl FnMut(NodeId, A) + Send,
    ) -> Vec<SampledNode> {
        let mut answers = FuturesUnordered::new();
        let mut asked = Vec::new();
        for node in BTreeSet::from_iter(nodes) {
            answers.push(async move { (node, self.ask::<A>(node, question, time).await) });
        }

        while let Some((node, answered)) = answers.next().await {
            let mut error = String::new();
            match answered {
                Ok(answered) => take(node, answered),
                Err(status) => error.push_str(status.message()),
            }
            asked.push(SampledNode { node: node.0, error });
            // This thread also serves requests.
            tokio::task::yield_now().await;
        }

        asked.sort_unstable_by_key(|asked| asked.node);
        asked
    }

    async fn ask<A: Message + Default>(
        &self,
        node: NodeId,
        question: &NodeQuestion,
        time: Duration,
    ) -> Result<A, Status> {
        if node != self.cluster.node() {
            return self.cluster.ask(node, question, time).await;
        }
        let body = self.answer(question.clone()).await?;
        A::decode(body).map_err(|error| Status::internal(error.to_string()))
    }

    /// Answers another node's `CALL_KIND_TOP`, whose body is a question or else asks for a sampling.
    pub(crate) async fn answer_call(&self, body: Bytes) -> Result<Bytes, Status> {
        let question =
            NodeQuestion::decode(body.clone()).map_err(|error| Status::invalid_argument(error.to_string()))?;
        if question == NodeQuestion::default() {
            return answer_top(&self.cluster, body).await;
        }
        self.answer(question).await
    }

    async fn answer(&self, question: NodeQuestion) -> Result<Bytes, Status> {
        let encoded = match question {
            NodeQuestion { statements: Some(asked), .. } => {
                workload::answer_statements(&self.cluster, asked).await?.encode_to_vec()
            }
            NodeQuestion { clients: Some(asked), .. } => workload::answer_clients(asked).await?.encode_to_vec(),
            NodeQuestion { traces: Some(asked), .. } => {
                let state = self.cluster.log.state();
                let role = asked.role.as_deref().and_then(|name| state.roles().get(name));
                self.traces.find(&asked, role, clock::now()).encode_to_vec()
            }
            NodeQuestion { tables: Some(asked), .. } => own_tables(&self.cluster, asked).await?.encode_to_vec(),
            NodeQuestion { history: Some(asked), .. } => self.history.held(&asked).encode_to_vec(),
            NodeQuestion { history_copy: Some(copy), .. } => self.history.keep_copy(copy).encode_to_vec(),
            NodeQuestion { settings: Some(asked), .. } => {
                settings::admin::own(&self.cluster, &self.catalog, asked.only_compared)?.encode_to_vec()
            }
            NodeQuestion { metrics: true, .. } => metrics_text::own(&self.cluster).await?.encode_to_vec(),
            NodeQuestion { open_writes: Some(asked), .. } => {
                open_writes::own(&self.cluster, asked).await?.encode_to_vec()
            }
            NodeQuestion { built_views: true, .. } => view_builds::own(&self.cluster).await?.encode_to_vec(),
            _ => return Err(Status::invalid_argument("the question is empty")),
        };
        Ok(encoded.into())
    }
}

#[cfg(test)]
mod tests {
    use trefoil_proto::v1;

    use super::*;

    /// A release reads any body as a `TopRequest`, and refuses one without a duration.
    #[test]
    fn a_question_and_a_sampling_are_never_taken_for_each_other() {
        let sampling = v1::TopRequest { duration_ms: 100, limit: 3, nodes: vec![1] }.encode_to_vec();
        assert_eq!(NodeQuestion::decode(&sampling[..]).ok(), Some(NodeQuestion::default()));
        let all = NodeQuestion {
            statements: Some(v1::RankStatementsRequest { since_s: 100, ..v1::RankStatementsRequest::default() }),
            clients: Some(v1::ListClientsRequest::default()),
            traces: Some(v1::TraceQuery::default()),
            tables: Some(v1::TableStatisticsRequest::default()),
            history: Some(v1::HistoryCall::default()),
            history_copy: Some(v1::HistoryCopy::default()),
            settings: Some(v1::SettingsCall::default()),
            metrics: true,
            open_writes: Some(v1::OpenWritesCall::default()),
            built_views: true,
        };
        assert_eq!(v1::TopRequest::decode(&all.encode_to_vec()[..]).ok(), Some(v1::TopRequest::default()));
    }
}
