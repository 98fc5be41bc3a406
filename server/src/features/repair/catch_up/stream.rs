//! Runs both sides of streaming. The protocol is [`trefoil_cluster::repair::stream`]; this module gives it peer calls, threads,
//! the commit log and the throttles.
//!
//! Every step runs on a blocking thread, and pauses while requests are delayed.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use trefoil_cluster::repair::Demand;
use trefoil_cluster::repair::stream::{self, Action, Call, Copied, Local, Receiver, Request, Standing, Task};
use trefoil_model::{Instant, KeyspaceId, Stamp};
use trefoil_proto::v1;

use super::error::{CopyError, RebuildError, ServeError};
use crate::clock;
use crate::cluster::Cluster;
use crate::disk_space::DiskSpace;
use crate::net::rpc::CallError;
use crate::replication::{off_runtime, wait_for_epoch};
use crate::runtime::erased::spawn;

/// How long a source may take to answer. This covers a flush, and a wait for its throttle at the lowest setting.
const CALL_TIMEOUT: Duration = Duration::from_secs(180);

/// How often a request for SSTable blocks is retried after a connection has failed, and after what pause.
const PIECE_RETRIES: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Runs one attempt at the vnodes of `task`. The error is the reason why the last vnode failed.
pub(super) async fn receive(cluster: &Arc<Cluster>, task: Task) -> Result<(), RebuildError> {
    let keyspace = task.keyspace;
    let replication = &cluster.shared.replication;
    let vnodes: Vec<_> = task.vnodes.keys().copied().collect();
    let mut receiver = Receiver::new(cluster.node(), task);
    let (sender, mut replies) = mpsc::unbounded_channel();
    let mut result = Ok(());
    let started = clock::now();

    loop {
        while let Ok((id, reply)) = replies.try_recv() {
            receiver.reply(id, reply);
        }

        let node = cluster.clone();
        let stepped = off_runtime(move || {
            let action = node.foreground.step(|| with_local(&node, |local| receiver.step(local)));
            (receiver, action)
        });
        let action;
        (receiver, action) = stepped.await.ok_or(RebuildError::Aborted)?;

        match action {
            Action::Call(calls) => {
                for call in calls {
                    let cluster = cluster.clone();
                    let sender = sender.clone();
                    spawn(async move {
                        let id = call.id;
                        let reply = send(&cluster, call).await.map_err(|error| error.to_string());
                        // The reply is dropped if the attempt has ended.
                        let _ = sender.send((id, reply));
                    });
                }
            }
            Action::Await => {
                let (id, reply) = replies.recv().await.ok_or(RebuildError::Aborted)?;
                receiver.reply(id, reply);
            }
            Action::Sleep(micros) => tokio::time::sleep(Duration::from_micros(micros)).await,
            Action::Commit(copied) => {
                if let Err(error) = commit(cluster, keyspace, *copied, started).await {
                    let withdrawn = replication.store.withdrawn();
                    let left =
                        vnodes.iter().map(|vnode| (keyspace, *vnode)).filter(|slice| withdrawn.contains_key(slice));
                    replication.rebuild_failed(left, &error);
                    return Err(error);
                }
            }
            Action::Failed(setbacks) => {
                let mut losses = replication.losses.lock();
                for (slice, setback) in setbacks.iter() {
                    losses.set_back(*slice, setback);
                }
                result = setbacks.last().map_or(result, |(_, setback)| Err(setback.clone().into()));
            }
            Action::Done => return result,
        }
    }
}

async fn send(cluster: &Cluster, Call { to, body, .. }: Call) -> Result<Bytes, CopyError> {
    // A failed request for blocks wastes its whole batch, so neither a suspected peer nor one broken connection makes
    // it fail.
    let is_piece = Request::decode(body.clone()).is_ok_and(|request| request.is_piece());
    if !is_piece && !cluster.shared.peers.alive().contains(&to) {
        return Err(CopyError::PeerDown);
    }

    let mut retries = if is_piece { PIECE_RETRIES } else { 0 };
    let answer = loop {
        match cluster.rpc.call(to, v1::CallKind::Stream, body.clone(), CALL_TIMEOUT).await {
            Ok(answer) => break answer,
            Err(CallError::NotSent(_) | CallError::Lost(_)) if retries > 0 => retries -= 1,
            Err(error) if is_piece => {
                tracing::info!(peer = to.0, %error, "cannot pull SSTable blocks; the batch starts over");
                return Err(error.into());
            }
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    };

    let streaming = cluster.shared.replication.streaming();
    streaming.receiving.pass(answer.len() as u64).await;
    streaming.count(answer.len(), body.len());
    Ok(answer)
}

async fn commit(cluster: &Cluster, keyspace: KeyspaceId, copied: Copied, started: Instant) -> Result<(), RebuildError> {
    let replication = &cluster.shared.replication;
    let name = cluster.keyspace_name(keyspace);
    let source = copied.source.map(|node| node.0);
    let bytes = copied.bytes;
    let is_learner = copied.is_learner;

    let shared = replication.clone();
    let foreground = cluster.foreground.clone();
    let adopted = off_runtime(move || {
        copied.build_indexes(&shared.store, &foreground.throttle())?;
        shared.refilled(|store| copied.commit(store))
    });
    let adopted = adopted.await.ok_or(RebuildError::Aborted)?;
    let slices = adopted.map_err(RebuildError::Commit)?;

    let vnodes = slices.len();
    let mut losses = replication.losses.lock();
    let from_less = slices.iter().filter(|slice| losses.rebuilt(**slice) == Demand::WhatIsLeft).count();
    drop(losses);

    let elapsed_ms = clock::now().since_us(started) / 1_000;
    if is_learner {
        tracing::info!(
            keyspace = name,
            vnodes,
            source,
            bytes,
            elapsed_ms,
            "copied vnodes that are moving to this node"
        );
        return Ok(());
    }

    replication.counts.rebuilt.fetch_add(vnodes as u64, Ordering::Relaxed);
    tracing::info!(keyspace = name, vnodes, source, bytes, elapsed_ms, "vnodes were rebuilt from the other replicas");
    if from_less > 0 {
        tracing::warn!(
            keyspace = name,
            vnodes = from_less,
            "vnodes were rebuilt from the remaining replicas after their loss was accepted; writes that only the lost \
             replicas had are gone"
        );
    }
    Ok(())
}

/// Answers a call of a node that streams from this one.
pub(crate) async fn serve_stream(cluster: &Arc<Cluster>, body: Bytes) -> Result<Bytes, ServeError> {
    let replication = &cluster.shared.replication;
    let received_bytes = body.len();
    let request = Request::decode(body)?;
    wait_for_epoch(&cluster.shared.cluster, request.epoch()).await?;

    let node = cluster.clone();
    let is_read = request.is_read();
    let is_fill = request.is_fill();
    let throttle = replication.throttle_of(&cluster.state(), request.table());
    let answer = move || {
        let sessions = &node.shared.replication.streaming().sessions;
        node.foreground.step(|| with_local(&node, |local| stream::answer(local, sessions, request)))
    };
    let reply = if is_read { throttle.read(answer).await } else { off_runtime(answer).await };
    let reply = reply.ok_or(ServeError::Aborted)?.map_err(ServeError::Stream)?;

    if !reply.records.is_empty() {
        cluster.intake.log_all(reply.records, |job| cluster.shared.replica.submit(job)).await?;
    }

    // A fill is throttled and counted by its receiver.
    if !is_fill {
        replication.streaming().reading.pass(reply.read_bytes).await;
        replication.streaming().count(received_bytes, reply.body.len());
    }
    Ok(reply.body)
}

pub(super) fn with_local<T>(cluster: &Cluster, work: impl FnOnce(&Local<'_>) -> T) -> T {
    let replication = &cluster.shared.replication;
    let free_bytes = || DiskSpace::of(replication.store.directory()).map_or(u64::MAX, |space| space.free_bytes);
    work(&Local {
        node: cluster.node(),
        state: &|| cluster.state(),
        store: &replication.store,
        standing: &|slice| Standing::of(&replication.exchange.lock(), slice),
        free_bytes: &free_bytes,
        now: clock::now(),
        wall: Stamp(cluster.shared.peers.stamp_us()),
    })
}
