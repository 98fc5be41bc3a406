//! Suspends tombstone purging for backdated writes, and merges the replicas afterwards so that it resumes. Also
//! confirms changes of `lateness` and `purge_by`, and watches for stalled purging.
//!
//! [`trefoil_cluster::repair::Merges`] and [`Confirmation`] decide; this file asks peers, copies pages and proposes entries.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use trefoil_cluster::repair::{Confirmation, MergeTask};
use trefoil_meta::metadata::Entry;
use trefoil_model::{NodeId, Stamp};

use super::compare::ask_received;
use super::copy::{copy, table_name};
use super::error::CopyError;
use crate::clock;
use crate::cluster::Cluster;

/// The timeout of a proposal to the metadata log.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause after a failed proposal or merge.
const RETRY_PAUSE: Duration = Duration::from_secs(3);

/// After merging for this long, progress is recorded and the remaining merges are determined again.
const ROUND_MAX: Duration = Duration::from_secs(30);

/// The interval between two searches for stalled purging. Each visits every table and vnode.
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Confirms the changes of purge rules that this node has applied, and updates the alarm `purge_stalled`. Runs until it
/// is dropped.
pub(crate) async fn watch_purging(cluster: Arc<Cluster>) {
    let replication = &cluster.shared.replication;
    let mut confirmation = Confirmation::default();
    let mut check_at = clock::now();
    loop {
        clock::sleep_about(replication.settings.report).await;
        let state = cluster.state();
        if clock::now() >= check_at {
            check_at = clock::after(STALL_CHECK_INTERVAL);
            replication.find_purge_stalls(&state, |node| cluster.shared.peers.alive().contains(&node));
        }

        let now = cluster.shared.naming.seen().max(Stamp(clock::stamp_us()));
        let closed = replication.exchange.lock().published();
        let Some(entry) = confirmation.due(cluster.node(), &state, now, closed) else { continue };
        if let Err(error) = cluster.log.propose(entry, PROPOSE_TIMEOUT).await {
            tracing::warn!(%error, "cannot confirm a change of lateness or purge_by in the metadata log; retrying");
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

/// Proposes the suspensions that this node's backdated writes need. Runs until it is dropped.
pub(crate) async fn suspend_purging(cluster: Arc<Cluster>) {
    let replication = &cluster.shared.replication;
    loop {
        for (table, stamp) in replication.next_wanted_suspensions().await {
            let Some(entry) = replication.suspension_needed(&cluster.log.state(), table, stamp) else { continue };
            let table = table_name(&cluster, table);
            match cluster.log.propose(entry, PROPOSE_TIMEOUT).await {
                Ok(_) => tracing::info!(table, "tombstone purging is suspended for backdated writes"),
                Err(error) => {
                    tracing::warn!(table, %error, "cannot suspend tombstone purging; backdated writes fail meanwhile");
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        }
    }
}

/// Merges the vnodes of suspended tables for which this node is the first replica. Runs until it is dropped.
pub(crate) async fn resume_purging(cluster: Arc<Cluster>) {
    let replication = &cluster.shared.replication;
    loop {
        clock::sleep_about(replication.settings.report).await;
        let state = cluster.state();
        if state.suspensions().suspended_tables().next().is_none() {
            continue;
        }

        record(&cluster).await;
        let due = replication.merges.lock().due(cluster.node(), &state, &replication.exchange.lock());
        let mut failure = None;
        let round_end = clock::after(ROUND_MAX);
        for task in due {
            if clock::now() >= round_end {
                break;
            }
            match merge(&cluster, &task).await {
                Ok(true) => {
                    replication.merges.lock().finish(task, &replication.exchange.lock(), Stamp(clock::stamp_us()))
                }
                Ok(false) => {}
                Err(error) => failure = Some((task.table(), error.to_string())),
            }
        }

        if let Some((table, reason)) = failure {
            let table = table_name(&cluster, table);
            tracing::warn!(table, reason, "cannot merge replicas after backdated writes; retrying");
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

/// Merges one vnode. Returns false if it is too early, or a replica is down.
async fn merge(cluster: &Cluster, task: &MergeTask) -> Result<bool, CopyError> {
    let others = task.others();
    if !others.iter().all(|node| cluster.shared.peers.alive().contains(node)) {
        return Ok(false);
    }
    let ask = |node: NodeId| async move {
        (node, ask_received(cluster, node, task.slice()).await.map_err(|error| error.to_string()))
    };
    let found = join_all(others.into_iter().map(ask)).await;
    let Some(mut copying) = task.start(found)? else { return Ok(false) };
    copy(cluster, task.slice(), &mut copying).await?;
    Ok(true)
}

/// Records the confirmed merges in the metadata log.
async fn record(cluster: &Cluster) {
    let replication = &cluster.shared.replication;
    let entries = replication.merges.lock().confirmed(&cluster.state(), &replication.exchange.lock());
    for entry in entries {
        let Entry::ReplicasMerged(merged) = &entry else { continue };
        let id = merged.table;
        let table = table_name(cluster, merged.table);
        match cluster.log.propose(entry, PROPOSE_TIMEOUT).await {
            Ok(_) if cluster.log.state().suspensions().suspended(id).is_none() => {
                tracing::info!(table, "tombstone purging has resumed");
            }
            Ok(_) => {}
            Err(error) => tracing::warn!(table, %error, "cannot record merged replicas in the metadata log; retrying"),
        }
    }
}
