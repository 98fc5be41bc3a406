//! Fetches the text of any node's `/metrics`, for a support bundle. One call has one node, which bounds its size.

use std::sync::OnceLock;
use std::time::Duration;

use tonic::Status;
use trefoil_proto::v1;

use crate::admin::names::known_node;
use crate::cluster::Cluster;
use crate::features::status::metrics;
use crate::replication::off_runtime;

/// The most text in an answer, which must fit into a message.
const TEXT_BYTES_MAX: usize = 16 << 20;

/// How long another node may take.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// The metrics of `node`; 0 stands for this one.
pub(crate) async fn of_node(cluster: &Cluster, node: u32) -> Result<v1::MetricsText, Status> {
    if node == 0 || node == cluster.node().0 {
        return own(cluster).await;
    }

    let id = known_node(&cluster.state(), node)?;
    let question = v1::NodeQuestion { metrics: true, ..v1::NodeQuestion::default() };
    let answer = cluster.ask::<v1::MetricsText>(id, &question, ANSWER_TIMEOUT).await;
    answer.map_err(|status| Status::new(status.code(), format!("node {node} did not answer: {}", status.message())))
}

/// The metrics of this node.
pub(crate) async fn own(cluster: &Cluster) -> Result<v1::MetricsText, Status> {
    let handle = metrics::INSTALLED.get().ok_or_else(|| Status::failed_precondition("this node records no metrics"))?;
    let node = OnceLock::from(cluster.shared.clone());
    let text = off_runtime(move || metrics::render(handle, &node)).await;
    let mut text = text.ok_or_else(|| Status::unavailable("the metrics could not be collected"))?;

    let truncated = text.len() > TEXT_BYTES_MAX;
    if truncated {
        let last_line_end = text.as_bytes()[..TEXT_BYTES_MAX].iter().rposition(|byte| *byte == b'\n');
        text.truncate(last_line_end.map_or(0, |at| at + 1));
    }
    Ok(v1::MetricsText { text, truncated })
}
