//! Both ends of the call by which a gateway pulls changes from a replica.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use trefoil_cluster::feed::pull::{Pull, Pulled};
use trefoil_cluster::feed::source::Source;
use trefoil_model::{NodeId, Stamp};
use trefoil_proto::v1;

use crate::cluster::Cluster;
use crate::replication::{off_runtime, wait_for_epoch};

/// Pulls from `node`, which may be this one. The answer has the vnodes of the request, in their order.
pub(crate) async fn pull(
    cluster: &Arc<Cluster>,
    node: NodeId,
    pull: Pull,
    timeout: Duration,
) -> Result<Pulled, String> {
    if node == cluster.node() {
        let answered = tokio::time::timeout(timeout, answer(cluster, pull)).await;
        return answered.unwrap_or_else(|_| Err(format!("it did not answer within {timeout:?}")));
    }

    let is_alive = cluster.shared.peers.alive().contains(&node);
    if !is_alive {
        return Err("it is down or unreachable".to_owned());
    }

    let call = v1::ReplicationCall { change_pull: pull.encode(), ..v1::ReplicationCall::default() };
    let body = cluster.rpc.call(node, v1::CallKind::Replication, call.encode_to_vec().into(), timeout).await;
    let pulled = Pulled::decode(body.map_err(|error| error.to_string())?).map_err(|error| error.to_string())?;

    if pulled.vnodes.iter().map(|(vnode, _)| *vnode).ne(pull.vnodes.iter().map(|asked| asked.vnode)) {
        return Err("it answered for other vnodes than were requested".to_owned());
    }
    Ok(pulled)
}

/// Answers the pull of another node.
pub(crate) async fn serve(cluster: &Arc<Cluster>, body: Bytes) -> Result<Bytes, String> {
    let pull = Pull::decode(body).map_err(|error| error.to_string())?;
    Ok(answer(cluster, pull).await?.encode())
}

async fn answer(cluster: &Arc<Cluster>, pull: Pull) -> Result<Pulled, String> {
    wait_for_epoch(&cluster.shared.cluster, pull.epoch).await.map_err(|error| error.to_string())?;
    let turn = cluster.shared.replication.pulls.clone().acquire_owned().await.map_err(|error| error.to_string())?;

    let cluster = cluster.clone();
    let answered = off_runtime(move || {
        // Held by the thread, which continues even if the caller gives up.
        let _turn = turn;
        let replication = &cluster.shared.replication;
        let now = || (cluster.state().epoch(), Stamp(cluster.shared.peers.stamp_us()));
        let source = Source { store: &replication.store, exchange: &replication.exchange, now: &now };
        source.answer(&pull)
    });
    answered.await.unwrap_or_else(|| Err("the task was aborted".to_owned()))
}
