//! The task that steps this node's driver, and makes its calls and proposals.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::path::PathBuf;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use trefoil_cluster::repair::job::{Action, Answer};
use trefoil_meta::metadata::{Applied, Entry, RepairChange, RepairState};
use trefoil_model::NodeId;
use trefoil_storage::vfs::Vfs;

use super::Repairs;
use super::error::JobCallError;
use super::ledger_file::LedgerFile;
use super::worker::Worker;
use crate::clock;
use crate::cluster::Cluster;

/// About the longest time between two steps of the driver.
const TICK: Duration = Duration::from_millis(250);

/// Longer than any deadline of the driver, which drops its calls itself.
const CALL_TIMEOUT: Duration = Duration::from_secs(24 * 3_600);

const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The calls in flight, by job and node. Removing one cancels it, also on the other node.
type Calls<'a> = BTreeMap<(u64, NodeId), BoxFuture<'a, Result<Answer, JobCallError>>>;

/// Runs until it is dropped. `directory` is the node's data directory; batches run on `background`.
pub(crate) async fn run(repairs: Arc<Repairs>, vfs: Arc<dyn Vfs>, directory: PathBuf, background: Handle) {
    let ledgers = LedgerFile::open(vfs, directory);
    repairs.worker.get_or_init(|| Arc::new(Worker::new(&repairs, ledgers, background)));

    let mut calls = Calls::new();
    let mut proposals = JoinSet::new();
    loop {
        for action in repairs.with_driver(|driver, view| driver.step(view)) {
            match action {
                Action::Call(node, call) => {
                    calls.insert((call.job, node), repairs.call(node, call, CALL_TIMEOUT).boxed());
                }
                Action::Propose(entry) => {
                    proposals.spawn(propose(repairs.cluster.clone(), entry));
                }
            }
        }

        repairs.with_driver(|driver, _| calls.retain(|(job, node), _| driver.is_awaited(*job, *node)));
        while proposals.try_join_next().is_some() {}

        let next_step = clock::sleep_about(TICK).deadline();
        if let Ok(((job, node), answer)) = tokio::time::timeout_at(next_step, next_answer(&mut calls)).await {
            let answer = answer.map_err(|error| error.to_string());
            if let Err(reason) = &answer {
                tracing::debug!(job, reason, "a call of a repair job failed");
            }
            repairs.with_driver(|driver, view| driver.on_answer(view, job, node, answer));
        }
    }
}

/// Removes the first call that completes.
async fn next_answer(calls: &mut Calls<'_>) -> ((u64, NodeId), Result<Answer, JobCallError>) {
    let (key, answer) = poll_fn(|context| {
        let ready = calls.iter_mut().find_map(|(key, call)| match call.poll_unpin(context) {
            Poll::Ready(answer) => Some((*key, answer)),
            Poll::Pending => None,
        });
        ready.map_or(Poll::Pending, Poll::Ready)
    })
    .await;
    calls.remove(&key);
    (key, answer)
}

async fn propose(cluster: Arc<Cluster>, entry: Entry) {
    let applied = cluster.log.propose(entry.clone(), PROPOSE_TIMEOUT).await.map(|proposed| proposed.applied);
    match (applied, entry) {
        (Err(error), _) => tracing::warn!(%error, "cannot record a repair job in the metadata log; retrying"),
        (Ok(Applied::Changed), Entry::Repair(RepairChange::Start { .. })) => {
            tracing::info!("started the scheduled repair job");
        }
        (Ok(Applied::Changed), Entry::Repair(RepairChange::End { job, state, summary, .. }))
            if state != RepairState::Cancelled =>
        {
            let rows = summary.counts;
            let unchecked = summary.vnodes - summary.vnodes_checked;
            let is_equal = rows.differing == 0 && unchecked == 0;
            let deferred = cluster.state().deferred_vnodes(&summary);
            if is_equal && deferred > 0 {
                tracing::info!(job, compared = rows.compared, deferred, "the nightly audit has ended at its window");
            } else if is_equal {
                tracing::info!(job, compared = rows.compared, "a repair job found no differences in what it checked");
            } else {
                let differing = rows.differing;
                let healed = rows.healed;
                let text = "a repair job has ended with differences or unchecked vnodes; see `trefoil repair status`";
                tracing::warn!(job, ?state, differing, healed, unchecked, "{text}");
            }
        }
        (Ok(_), _) => {}
    }
}
