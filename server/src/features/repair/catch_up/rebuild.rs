//! Takes vnodes that this replica has lost out of service, and fills every vnode that awaits a rebuild: lost ones, and
//! those that a plan or a dead node has given to this one.
//!
//! ```text
//!   a file is quarantined, or the handshake shows a loss
//!     ─► the vnodes are no longer read, reported or written here                          Store::withdraw
//!     ─► the metadata log raises their placement version                                  Entry::Withdrawn
//!     ─► blocks are copied from one source, in batches                                    stream.rs
//! ```
//!
//! [`trefoil_cluster::repair`] decides which sources suffice, and what is read and written in which order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt, StreamExt, stream};
use tokio::task::JoinHandle;
use trefoil_cluster::repair::stream::{Limits, Task};
use trefoil_cluster::repair::{COPIES_MAX, Demand};
use trefoil_cluster::topology::withdrawal::{Copies, Withdrawal};
use trefoil_model::cold::CollectMap;
use trefoil_model::{Instant, KeyspaceId, NodeId, Table, Vnode};
use trefoil_storage::received::Slice;
use uuid::Uuid;

use super::compare::ask_received;
use super::error::RebuildError;
use super::seed::seed;
use super::stream::receive;
use crate::clock;
use crate::cluster::Cluster;
use crate::replication::{off_runtime, wait_for_epoch};
use crate::runtime::erased::spawn;

/// The timeout of the proposal that raises the placement version of lost vnodes.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause before a failed rebuild is retried.
const RETRY_PAUSE: Duration = Duration::from_secs(3);

/// Rebuilds this node's keyspace vnodes, one attempt at a time.
#[derive(Default)]
pub(super) struct Rebuilding {
    /// The running attempt, which returns whether it has filled all vnodes that it began with.
    running: Option<JoinHandle<bool>>,
    /// The earliest time for the next attempt.
    next: Instant,
}

impl Rebuilding {
    /// Starts an attempt if one is due: it marks lost vnodes as awaiting a rebuild, and rebuilds those that are marked.
    pub(super) fn step(&mut self, cluster: &Arc<Cluster>) {
        if self.running.as_ref().is_some_and(|running| !running.is_finished()) {
            return;
        }
        if self.running.take().is_some_and(|ended| !matches!(ended.now_or_never(), Some(Ok(true)))) {
            self.next = clock::after(RETRY_PAUSE);
        }

        let store = cluster.shared.replica.store();
        let is_work = !store.withdrawn().is_empty() || !store.quarantines().quarantined().is_empty();
        if is_work && clock::now() >= self.next {
            self.running = Some(spawn(attempt(cluster.clone())));
        }
    }
}

/// One attempt at every vnode that awaits a rebuild. Returns whether there were any, and none has failed.
async fn attempt(cluster: Arc<Cluster>) -> bool {
    let (quarantined, held) = match withdraw(&cluster).await {
        Ok(withdrawn) => withdrawn,
        Err(error) => {
            tracing::warn!(reason = error.to_string(), "cannot mark lost vnodes for a rebuild; retrying");
            let replication = &cluster.shared.replication;
            let reason = format!("cannot record the loss on disk or in the metadata log: {error}");
            replication.rebuild_failed(replication.store.withdrawn().keys().copied(), &reason);
            return false;
        }
    };

    let slices = cluster.shared.replica.store().withdrawn();
    cluster.shared.replication.losses.lock().keep(&slices);
    let due: Vec<Slice> = slices.keys().copied().filter(|slice| !held.contains(slice)).collect();
    let keyspaces: BTreeSet<KeyspaceId> = due.iter().map(|(keyspace, _)| *keyspace).collect();

    for keyspace in keyspaces {
        let own = || due.iter().filter(|slice| slice.0 == keyspace);
        let Err(error) = rebuild_keyspace(&cluster, keyspace, own().map(|slice| slice.1).collect(), &quarantined).await
        else {
            continue;
        };

        let state = cluster.state();
        let keyspace = cluster.keyspace_name(keyspace);
        let reason = error.to_string();
        match own().all(|slice| state.is_learner(cluster.node(), *slice)) {
            true => tracing::info!(keyspace, reason, "cannot copy moving vnodes yet; retrying"),
            false => tracing::warn!(keyspace, reason, "cannot rebuild vnodes yet; retrying"),
        }
    }

    let left = cluster.shared.replica.store().withdrawn();
    !slices.is_empty() && slices.keys().all(|slice| !left.contains_key(slice))
}

/// Records losses, on this node's disk before the metadata log: a node that crashes in between must not report lost
/// data under the next placement version. Returns the quarantined files whose vnodes all await a rebuild, and the
/// keyspace vnodes that are held back.
async fn withdraw(cluster: &Cluster) -> Result<(BTreeSet<Uuid>, BTreeSet<Slice>), RebuildError> {
    let quarantined = withdraw_quarantined(cluster).await?;
    Ok((quarantined, announce(cluster).await?))
}

/// Marks the vnodes that quarantined files may hold as awaiting a rebuild, if other replicas have them too, and returns
/// these files. A table that is being restored reloads the file's rows by itself.
async fn withdraw_quarantined(cluster: &Cluster) -> Result<BTreeSet<Uuid>, RebuildError> {
    let replication = cluster.shared.replication.clone();
    // Earlier marks may not be on disk yet, for example because it was full.
    let store = replication.store.clone();
    let known = off_runtime(move || store.ownership().withdraw(&store.withdrawn())).await;
    known.ok_or(RebuildError::Aborted)??;

    let state = cluster.shared.cluster.load_full();
    let own = cluster.shared.identity.node;
    let mut lost: BTreeMap<Slice, u64> = BTreeMap::new();
    let mut files = BTreeSet::new();
    let withdrawn = replication.store.withdrawn();
    for file in replication.store.quarantines().quarantined() {
        let Some(table) = state.schema().table(file.table).filter(|table| state.loads().restore_of(table.id).is_none())
        else {
            continue;
        };
        let Some(keyspace) = state.schema().keyspace(table.keyspace) else { continue };
        files.insert(file.id);
        for vnode in file.vnodes.iter().flat_map(|(first, last)| (first.0..=last.0).map(Vnode)) {
            // A loss ends a move, so only the old set can rebuild the vnode.
            let holders = state.ring().holders_of(keyspace, vnode);
            let has_others = holders.contains(own) && holders.among(holders.old).any(|other| other.node != own);
            if has_others && !withdrawn.contains_key(&(keyspace.id, vnode)) {
                lost.insert((keyspace.id, vnode), holders.replicas.placement);
            }
        }
    }

    if lost.is_empty() {
        return Ok(files);
    }

    tracing::error!(vnodes = lost.len(), "rebuilding the vnodes of a quarantined SSTable from the other replicas");
    let done = off_runtime(move || replication.withdraw(&lost)).await;
    done.ok_or(RebuildError::Aborted)??;
    Ok(files)
}

/// Records this node's losses in the metadata log. Returns the keyspace vnodes that are held back instead, because that
/// would discard their last copies.
async fn announce(cluster: &Cluster) -> Result<BTreeSet<Slice>, RebuildError> {
    let withdrawn = cluster.shared.replica.store().withdrawn();
    let state = cluster.shared.cluster.load_full();
    let withdrawal = Withdrawal::new(&state, cluster.node(), &withdrawn);

    let alive = Arc::clone(&cluster.shared.peers.alive());
    let mut questions = withdrawal.questions();
    questions.retain(|(node, _)| alive.contains(node));
    let ask = |(node, slice): (NodeId, Slice)| async move { (node, slice, ask_received(cluster, node, slice).await) };
    let mut asked = stream::iter(questions).map(ask).buffer_unordered(COPIES_MAX);
    let mut copies = Copies::new();
    while let Some((node, slice, answer)) = asked.next().await {
        let current = answer.ok().filter(|answer| answer.placement == state.ring().placement(slice.1));
        copies.extend(current.map(|answer| ((node, slice), answer.reported.is_some())));
    }

    let losses = &cluster.shared.replication.losses;
    let decision = withdrawal.decide(&copies, |slice| losses.lock().demand(slice) == Demand::WhatIsLeft);
    for (slice, setback) in &decision.held {
        losses.lock().set_back(*slice, setback);
    }
    if let Some(setback) = decision.held.values().next() {
        tracing::warn!(vnodes = decision.held.len(), reason = %setback, "cannot rebuild moving vnodes yet; retrying");
    }

    for entry in decision.entries {
        let proposed = cluster.log.propose(entry, PROPOSE_TIMEOUT).await?;
        wait_for_epoch(&cluster.shared.cluster, proposed.epoch).await?;
    }
    Ok(decision.held.into_keys().collect())
}

async fn rebuild_keyspace(
    cluster: &Arc<Cluster>,
    keyspace: KeyspaceId,
    vnodes: BTreeSet<Vnode>,
    quarantined: &BTreeSet<Uuid>,
) -> Result<(), RebuildError> {
    let replication = cluster.shared.replication.clone();
    let state = cluster.shared.cluster.load_full();
    let under_restore =
        |table: &&Arc<Table>| table.keyspace == keyspace && state.loads().restore_of(table.id).is_some();
    if let Some(table) = state.schema().tables().find(|table| under_restore(table)) {
        let error = RebuildError::Restoring(table.name.clone());
        replication.rebuild_failed(vnodes.iter().map(|vnode| (keyspace, *vnode)), &error);
        return Err(error);
    }
    if state.schema().keyspace(keyspace).is_none() {
        // The keyspace was dropped, so nothing reads it and its tables are being removed.
        return Ok(());
    }

    let vnodes = seed(cluster, keyspace, vnodes, quarantined).await?;
    let vnodes =
        vnodes.iter().map(|vnode| (*vnode, replication.losses.lock().demand((keyspace, *vnode)))).collect_map();
    let quarantined = quarantined.clone();
    let now_us = cluster.shared.replica.trusted_clock().latest_us();
    receive(cluster, Task { keyspace, vnodes, quarantined, now_us, limits: Limits::default() }).await
}
