//! Sends one admin call to several nodes, including this one.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use prost::Message;
use tonic::Status;
use trefoil_model::NodeId;
use trefoil_proto::v1::CallKind;

use crate::cluster::Cluster;

/// How long another node may take to send its report.
pub(crate) const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long another node may take to flush its memtables.
pub(crate) const FLUSH_TIMEOUT: Duration = Duration::from_secs(120);

/// Sends `call` to each of `nodes` with the timeout `time`, and returns the answers in the same order. `own`
/// answers for this node. `of` builds the result for a node from its answer or its error. A node that is not
/// considered alive is not asked.
pub(crate) async fn ask_each<'a, A: Message + Default>(
    cluster: &'a Cluster,
    nodes: &[NodeId],
    (kind, call, time): (CallKind, &impl Message, Duration),
    own: impl Fn() -> BoxFuture<'a, Result<A, Status>>,
    of: impl Fn(NodeId, Result<A, String>) -> A,
) -> Vec<A> {
    let alive = cluster.shared.peers.alive();
    let body = Bytes::from(call.encode_to_vec());

    let ask = |node: NodeId| {
        let own = (node == cluster.shared.identity.node).then(&own);
        let body = body.clone();
        let is_alive = alive.contains(&node);
        async move {
            match own {
                Some(own) => own.await.map_err(|status| status.message().to_owned()),
                None if is_alive => ask_one(cluster, node, kind, body, time).await,
                None => Err("it is down or unreachable".to_owned()),
            }
        }
    };

    let answers = join_all(nodes.iter().map(|node| ask(*node))).await;
    nodes.iter().zip(answers).map(|(node, answer)| of(*node, answer)).collect()
}

async fn ask_one<A: Message + Default>(
    cluster: &Cluster,
    node: NodeId,
    kind: CallKind,
    body: Bytes,
    time: Duration,
) -> Result<A, String> {
    let answer = cluster.rpc.call(node, kind, body, time).await;
    let body = answer.map_err(|error| error.to_string())?;
    A::decode(body).map_err(|error| error.to_string())
}
