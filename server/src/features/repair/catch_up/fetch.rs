//! Runs the tasks of the core's [`Fetcher`], which decides what to get from which replica.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use tokio::task::{Id, JoinSet};
use trefoil_cluster::repair::stream::error::FillError;
use trefoil_cluster::repair::{COPIES_MAX, FetchOutcome, FetchTask, FetchTiming, Fetcher, Lacking};
use trefoil_model::NodeId;
use trefoil_proto::v1;
use trefoil_proto::v1::replication_call::Call;
use trefoil_storage::received::{ReceivedSet, ReceivedSets, Slice};

use super::copy::{ask, count_import};
use super::error::CopyError;
use super::fill::fill_differences;
use crate::clock;
use crate::cluster::Cluster;
use crate::replication::{ANSWER_BYTES_MAX, wanted};

/// Records that are queued for the log at once. Clients' writes get their turn in between.
const RECORDS_AT_ONCE: usize = 64;

/// Fetched records wait while more than this many are queued for the log, for at most [`QUEUE_PATIENCE`] per answer.
const QUEUED_RECORDS_MAX: usize = 4_096;
const QUEUE_PATIENCE: Duration = Duration::from_secs(10);
const QUEUE_POLL: Duration = Duration::from_millis(2);

/// How long a replica may search its log.
const FETCH_TIMEOUT: Duration = Duration::from_secs(30);

/// The fetcher and its running tasks.
pub(super) struct Fetching {
    fetcher: Fetcher,
    running: JoinSet<Result<FetchOutcome, CopyError>>,
    tasks: HashMap<Id, FetchTask>,
}

impl Fetching {
    pub(super) fn new(own: NodeId) -> Fetching {
        let fetcher = Fetcher::new(own, FetchTiming::default(), COPIES_MAX);
        Fetching { fetcher, running: JoinSet::new(), tasks: HashMap::new() }
    }

    /// Plans by the latest reports.
    pub(super) fn plan(&mut self, cluster: &Cluster) {
        let state = cluster.state();
        let alive = cluster.shared.peers.alive();
        let now = clock::now();
        let is_alive = |node: NodeId| alive.contains(&node);
        let age_us =
            cluster.shared.peers.health.backlogs.lock().fetch_patience_us(FetchTiming::default().patience_us, now);
        let exchange = cluster.shared.replication.exchange.lock();
        let behind = Lacking::all(cluster.node(), &exchange, &state, is_alive, age_us, now);
        drop(exchange);

        let is_behind = |slice: &Slice| behind.binary_search_by_key(slice, Lacking::slice).is_ok();
        cluster.shared.replication.fetch_failures.lock().retain(is_behind);
        self.fetcher.plan(behind, now);
    }

    /// Starts as many tasks as the fetcher allows.
    pub(super) fn start(&mut self, cluster: &Arc<Cluster>) {
        while let Some(task) = self.fetcher.next_task() {
            let is_fill = |task: &FetchTask| matches!(task, FetchTask::Fill(..));
            if is_fill(&task) && !self.tasks.values().any(is_fill) {
                tracing::warn!("no commit log has some missing mutations; comparing their vnodes with peers");
            }
            let accepts_ties = self.fetcher.accepts_ties(&task);
            self.tasks.insert(self.running.spawn(execute(cluster.clone(), task.clone(), accepts_ties)).id(), task);
        }
    }

    /// Starts tasks as others end. Never returns; the tasks continue if the future is dropped.
    pub(super) async fn work(&mut self, cluster: &Arc<Cluster>) {
        loop {
            let Some(ended) = self.running.join_next_with_id().await else { return std::future::pending().await };
            let (id, outcome) = ended.unwrap_or_else(|error| (error.id(), Ok(FetchOutcome::Failed)));
            if let Some(task) = self.tasks.remove(&id) {
                if matches!(outcome, Err(CopyError::Fill(FillError::Tied))) {
                    self.fetcher.on_tie(&task);
                }
                self.fetcher.finish(task, outcome.unwrap_or(FetchOutcome::Failed), clock::now());
            }
            self.start(cluster);
        }
    }
}

async fn execute(cluster: Arc<Cluster>, task: FetchTask, accepts_ties: bool) -> Result<FetchOutcome, CopyError> {
    match task {
        FetchTask::Fetch(node, wanted) => {
            let found = fetch(&cluster, node, &wanted).await.inspect_err(|error| {
                let reason = error.to_string();
                tracing::info!(peer = node.0, reason, "cannot fetch missing mutations; retrying");
                for slice in wanted.keys() {
                    note_failure(&cluster, node, *slice, &reason);
                }
            });
            Ok(found.map_or(FetchOutcome::Failed, FetchOutcome::Found))
        }
        FetchTask::Fill(node, slice) => fill(&cluster, node, slice, accepts_ties).await,
        FetchTask::AskProgress(node) => {
            Ok(imports_of(&cluster, node).await.map_or(FetchOutcome::Failed, FetchOutcome::Progress))
        }
    }
}

/// Queues the records that `node` sends for the log, and returns their IDs.
async fn fetch(cluster: &Cluster, node: NodeId, wanted: &ReceivedSets) -> Result<ReceivedSets, CopyError> {
    let replication = &cluster.shared.replication;
    let mutations: u64 = wanted.values().map(ReceivedSet::count).sum();
    tracing::info!(peer = node.0, vnodes = wanted.len(), mutations, "fetching missing mutations");

    // A new holder lacks all writes since its copy began. A move or a replacement waits for them.
    let state = cluster.state();
    let is_new_holder = wanted.keys().any(|slice| state.unfilled_since(cluster.node(), *slice).is_some());
    let bytes_max = ANSWER_BYTES_MAX.min(if is_new_holder { u64::MAX } else { replication.fetch_rate() });
    let call = Call::Fetch(v1::FetchRecords { wanted: wanted::encode(wanted).into(), bytes_max });
    let body = Bytes::from(v1::ReplicationCall { call: Some(call), ..v1::ReplicationCall::default() }.encode_to_vec());

    let answer = cluster.rpc.call(node, v1::CallKind::Replication, body, FETCH_TIMEOUT).await?;
    let bytes = answer.len() as u64;
    let records = v1::FoundRecords::decode(answer)?.records;
    count_import(cluster, node);

    match is_new_holder {
        true => replication.streaming().receiving.pass(bytes).await,
        false => replication.throttle.pay(bytes).await,
    }

    let mut found = ReceivedSets::new();
    let mut taken = 0;
    let patience = clock::after(QUEUE_PATIENCE);
    for records in records.chunks(RECORDS_AT_ONCE) {
        while cluster.shared.replica.queued_writes() > QUEUED_RECORDS_MAX && clock::now() < patience {
            tokio::time::sleep(QUEUE_POLL).await;
        }
        for record in records {
            taken += u64::from(cluster.lane.take_found(record.clone()));
            let id = replication.exchange.lock().id_if_acceptable(record.clone(), replication.identity.vnode_bits);
            if let Some((slice, id)) = id {
                found.entry(slice).or_default().add(id);
            }
        }
        tokio::task::yield_now().await;
    }

    replication.counts.fetched.fetch_add(taken, Ordering::Relaxed);
    if taken == 0 && !found.is_empty() {
        return Err(CopyError::NoneAccepted);
    }
    for slice in found.keys() {
        replication.fetch_failures.lock().progressed(*slice);
    }
    Ok(found)
}

async fn fill(
    cluster: &Arc<Cluster>,
    node: NodeId,
    slice: Slice,
    accepts_ties: bool,
) -> Result<FetchOutcome, CopyError> {
    let keyspace = cluster.keyspace_name(slice.0);
    let vnode = slice.1.0;
    if let Err(error) = fill_differences(cluster, slice, node, accepts_ties).await {
        let reason = error.to_string();
        tracing::warn!(peer = node.0, keyspace, vnode, reason, "cannot repair the vnode from the peer; retrying");
        note_failure(cluster, node, slice, &reason);
        return Err(error);
    }

    tracing::debug!(peer = node.0, keyspace, vnode, "repaired a vnode from a peer");
    cluster.shared.replication.counts.adopted.fetch_add(1, Ordering::Relaxed);
    cluster.shared.replication.fetch_failures.lock().progressed(slice);
    Ok(FetchOutcome::Filled)
}

fn note_failure(cluster: &Cluster, node: NodeId, slice: Slice, reason: &str) {
    let reason = format!("keyspace {} from {node}: {reason}", cluster.keyspace_name(slice.0));
    cluster.shared.replication.fetch_failures.lock().failed(slice, reason, clock::now());
}

async fn imports_of(cluster: &Cluster, node: NodeId) -> Option<u64> {
    let answer = ask(cluster, node, Call::Progress(v1::AskImports {}), None).await.ok()?;
    v1::Imports::decode(answer).ok().map(|imports| imports.answers)
}
