//! Runs a [`Fill`], the repair of a vnode whose missing mutations are in no commit log.
//!
//! Only messages are charged against a throughput limit. It is the limit of rebuilds, which would move more.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use trefoil_cluster::repair::record_batches;
use trefoil_cluster::repair::stream::{Fill, FillAction};
use trefoil_model::NodeId;
use trefoil_proto::v1;
use trefoil_storage::received::Slice;

use super::compare::Pin;
use super::copy::{count_import, log_all};
use super::error::CopyError;
use super::stream::with_local;
use crate::cluster::Cluster;
use crate::replication::wait_for_epoch;

/// How long the source may take to answer.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Copies the data of a vnode that only `source` has, and adopts its mutation IDs.
pub(super) async fn fill_differences(
    cluster: &Arc<Cluster>,
    slice: Slice,
    source: NodeId,
    accepts_ties: bool,
) -> Result<(), CopyError> {
    let replication = &cluster.shared.replication;
    let _pin = Pin::new(replication, slice);
    let mut fill = Fill::new(slice, source, Fill::CHUNK_BYTES).accepting_ties(accepts_ties);
    let mut answer = Bytes::new();
    let mut room = None;
    let throttle_of = |fill: &Fill| replication.throttle_of(&cluster.state(), fill.table());

    loop {
        let node = cluster.clone();
        let input = std::mem::take(&mut answer);
        let throttle = throttle_of(&fill);
        let stepped = throttle.read(move || {
            let action = node.foreground.step(|| with_local(&node, |local| fill.advance(local, input)));
            (fill, action)
        });
        let action;
        (fill, action) = stepped.await.ok_or(CopyError::Aborted)?;

        let throttle = throttle_of(&fill);
        match action? {
            FillAction::Call(request) => {
                // Room for an answer is kept until its rows are logged.
                drop(room.take());
                room = throttle.reserve().await;
                answer = call(cluster, source, request).await?;
                throttle.observe(answer.len() as u64);
            }
            FillAction::AwaitMetadata(epoch) => {
                cluster.log.heard(source, epoch);
                wait_for_epoch(&cluster.shared.cluster, epoch).await?;
            }
            FillAction::Log(records) if records.is_empty() => {}
            FillAction::Log(records) => {
                throttle.observe(records.iter().map(|record| record.bytes().len() as u64).sum());
                for batch in record_batches(records.into_iter()) {
                    log_all(cluster, batch).await.map_err(CopyError::WriteFilled)?;
                }
            }
            FillAction::Done => return Ok(()),
        }
    }
}

async fn call(cluster: &Cluster, source: NodeId, request: Bytes) -> Result<Bytes, CopyError> {
    let replication = &cluster.shared.replication;
    let sent_bytes = request.len() as u64;
    let answer = cluster.rpc.call(source, v1::CallKind::Stream, request, CALL_TIMEOUT).await?;
    count_import(cluster, source);

    let bytes = sent_bytes + answer.len() as u64;
    replication.counts.compared_bytes.fetch_add(bytes, Ordering::Relaxed);
    replication.streaming().receiving.pass(bytes).await;
    Ok(answer)
}
