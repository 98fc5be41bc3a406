//! The status of a cluster whose nodes may not all hear each other.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;
use trefoil_model::NodeId;
use trefoil_proto::MESSAGE_BYTES_MAX;
use trefoil_proto::v1::cluster_client::ClusterClient;
use trefoil_proto::v1::{NodeReport, StatusRequest, StatusResponse};

use crate::admin::general::request;
use crate::client::Client;
use crate::error::Result;

/// How long a node has to accept a connection.
const SURVEY_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a node has to send its own report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// How long the first node has to send the reports of all nodes. It waits two seconds for each of two steps.
const GATHER_TIMEOUT: Duration = Duration::from_secs(6);

/// The number of nodes that are asked concurrently.
const ASKED_AT_ONCE: usize = 32;

/// The nodes' reports by node ID.
type Reports = BTreeMap<u32, NodeReport>;

impl Client {
    /// Like [`Client::status_with_vnodes`], but asks every node, and returns the view of the one with the most working
    /// links. A node that this view lacks but that answers the client has a report, although it is not `alive`.
    ///
    /// With [`ClientBuilder::coordinator`](crate::ClientBuilder::coordinator), only that node is asked.
    pub async fn status_from_all(&self, keyspace: &str) -> Result<StatusResponse> {
        let mut unheard = self.nodes_to_survey();
        if unheard.is_empty() {
            return self.status_with_vnodes(keyspace).await;
        }

        // The first node gathers the reports of the nodes that it can reach. The client asks the rest.
        let first = timeout(GATHER_TIMEOUT, self.status_with_vnodes(keyspace)).await.ok().transpose()?;
        let gathered = first.iter().flat_map(|status| &status.nodes);
        let mut reports: Reports = gathered.filter_map(|it| Some((it.node.as_ref()?.id, it.report.clone()?))).collect();
        unheard.retain(|node| !reports.contains_key(&node.0));
        for nodes in unheard.chunks(ASKED_AT_ONCE) {
            let answers = join_all(nodes.iter().map(|node| own_report(self, *node, keyspace))).await;
            reports.extend(answers.into_iter().flatten());
        }

        let asked = first.as_ref().map(|status| status.answered_by);
        let better = match best_connected(&reports, asked).filter(|node| Some(*node) != asked) {
            Some(node) => ask(self, NodeId(node), keyspace, false).await,
            None => None,
        };
        let mut status = match better.or(first) {
            Some(status) => status,
            None => self.status_with_vnodes(keyspace).await?,
        };

        for (id, report) in reports {
            if let Some(member) = status.nodes.iter_mut().find(|it| it.node.as_ref().is_some_and(|it| it.id == id)) {
                member.report.get_or_insert(report);
            }
        }
        Ok(status)
    }
}

async fn ask(client: &Client, node: NodeId, keyspace: &str, only_own_report: bool) -> Option<StatusResponse> {
    let channel = client.channel_unless_failed(node, SURVEY_CONNECT_TIMEOUT).await?;
    let mut cluster = ClusterClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let asked = StatusRequest { vnodes_of: keyspace.to_owned(), only_own_report };
    Some(cluster.status(request(asked)).await.ok()?.into_inner())
}

async fn own_report(client: &Client, node: NodeId, keyspace: &str) -> Option<(u32, NodeReport)> {
    let status = timeout(REPORT_TIMEOUT, ask(client, node, keyspace, true)).await.ok()??;
    let own = status.nodes.into_iter().find(|it| it.node.as_ref().is_some_and(|it| it.id == node.0))?;
    Some((node.0, own.report?))
}

/// The node with the most working links in either direction. Ties go to the node with fewer probations, and then to
/// `preferred`.
fn best_connected(reports: &Reports, preferred: Option<u32>) -> Option<u32> {
    let mut scores = BTreeMap::<u32, (i64, i64)>::new();
    for (id, report) in reports {
        for peer in report.peers.iter().filter(|peer| peer.state == "alive") {
            // A probation may be the fault of either end.
            for end in [*id, peer.node] {
                let (links, trust) = scores.entry(end).or_default();
                *links += 1;
                *trust -= i64::from(!peer.probation.is_empty());
            }
        }
    }

    reports.keys().rev().copied().max_by_key(|id| (scores.get(id), Some(*id) == preferred))
}

#[cfg(test)]
mod tests {
    use trefoil_proto::v1::PeerView;

    use super::*;

    #[test]
    fn the_view_comes_from_a_node_that_is_in_the_fewest_bad_pairs() {
        let best = |unheard: &[(u32, u32)], suspected: &[(u32, u32)]| {
            let view = |id, node| PeerView {
                node,
                state: if unheard.contains(&(id, node)) { "unlinked" } else { "alive" }.to_owned(),
                probation: if suspected.contains(&(id, node)) { "stalled" } else { "" }.to_owned(),
                ..PeerView::default()
            };
            let peers = |id| (1..=3).filter(|node| *node != id).map(|node| view(id, node)).collect();
            let reports = (1..=3).map(|id| (id, NodeReport { peers: peers(id), ..NodeReport::default() })).collect();
            best_connected(&reports, Some(3))
        };

        assert_eq!(best(&[], &[]), Some(3));
        assert_eq!(best(&[(1, 3), (2, 3)], &[]), Some(1));
        assert_eq!(best(&[], &[(3, 1)]), Some(2));
    }
}
