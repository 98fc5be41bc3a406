//! Rewinds single partitions. The node that got the call does all the work, and keeps no state beyond the call.
//!
//! ```text
//!   source      once per call   resolves the point in time, and reads the partitions from the bucket in groups
//!   partition   each key        compares the old rows with the live ones, and writes them back if they differ
//!   live                        the present rows of a partition, page by page
//!   lease                       the caller's confirmations that it still waits for this node
//!   session                     what these share: the caller's stream, and retries
//! ```
//!
//! The decisions are in the core (`src/restore/partitions`).
//!
//! **Invariants:** nothing is written before the undo time has passed · `done` counts only partitions that are refused
//! or have the old rows at the consistency level · a repeated call writes with later timestamps, so a late mutation of
//! an earlier call changes nothing · a call that its caller has left takes no later timestamp.

mod lease;
mod live;
mod partition;
mod session;
mod source;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc};
use tonic::Code;
use trefoil::backup::RequiredRegions;
use trefoil::metadata::{ClusterState, Epoch};
use trefoil::model::Stamp;
use trefoil::received::namer::AHEAD_MAX_US;
use trefoil::requests::TableView;
use trefoil::unstable::cold::ColdSort;
use trefoil_proto::v1;
use trefoil_s3::Location;
use trefoil_s3::repository::{Connect, PartitionAt};

use crate::coordinate::BlockingLane;
use crate::jobs::restore::RewindTarget;
use crate::priority::{Behind, step_back};
use crate::runtime::ThreadRuntime;
use lease::Lease;
use partition::Rewinder;
use session::{Session, Update, core_error};
use source::Source;

/// Plans and rewinds that run at once; others wait. Each holds log records and open SSTables.
static RUNNING: Semaphore = Semaphore::const_new(2);

/// Partitions that one call handles at once.
const WORKERS: usize = 16;

/// Messages that wait for the caller.
const UPDATES_QUEUED: usize = 16;

/// Records in the cluster's history that partitions return to a time with this metadata. Blocks.
pub(crate) type RecordRewind = Box<dyn Fn(Epoch) -> Result<(), v1::Error> + Send + Sync>;

/// A plan or a rewind that the caller may run.
pub(crate) struct Order {
    pub(crate) request: v1::PartitionRewindRequest,
    pub(crate) target: RewindTarget,
    pub(crate) table: TableView,
    /// The node's backup bucket.
    pub(crate) location: Location,
    /// Opens the locations of origins that the caller may read.
    pub(crate) connect: Connect,
    pub(crate) required: RequiredRegions,
    pub(crate) record: RecordRewind,
    pub(crate) is_plan: bool,
    /// The warnings so far.
    pub(crate) warnings: Vec<String>,
}

/// Starts the work on a thread of its own. It ends when the receiver is dropped. An error is the last message.
/// `confirmations` has the caller's answers, if it gives any.
pub(crate) async fn start(
    order: Order,
    lane: BlockingLane,
    confirmations: Option<mpsc::Receiver<()>>,
) -> Result<mpsc::Receiver<Update>, v1::Error> {
    let permit = RUNNING.acquire().await.map_err(no_thread)?;
    let (sender, receiver) = mpsc::channel(UPDATES_QUEUED);
    let work = move || {
        step_back(Behind::Short);
        let session = Session::new(lane, sender, confirmations.map(Lease::new));
        if let Err(error) = run(order, &session) {
            session.fail(error);
        }
        drop(permit);
    };
    std::thread::Builder::new().name("rewind".to_owned()).spawn(work).map_err(no_thread)?;
    Ok(receiver)
}

fn no_thread(error: impl std::fmt::Display) -> v1::Error {
    v1::Error::new(Code::Unavailable, format!("cannot start the rewind's threads: {error}"), v1::Outcome::NotApplied)
}

fn run(mut order: Order, session: &Session) -> Result<(), v1::Error> {
    // The bucket's connections would otherwise run on the lane.
    let runtime = ThreadRuntime::start_behind("rewind-bucket", Behind::Short).map_err(no_thread)?;
    let keys = source::sorted_keys(std::mem::take(&mut order.request.keys), &order.table)?;
    let partitions = keys.len() as u64;
    let mut done = order.request.skip.min(partitions);
    let keys = keys.into_iter().skip(done as usize).collect();
    let Source { mut reader, columns, backup, at, epoch, warnings } =
        runtime.handle().block_on(session.unless_abandoned(Source::open(&order, keys)))?;
    if !order.is_plan {
        (order.record)(epoch)?;
    }

    // Every write that is acknowledged by now is earlier, whichever node's clock dated it.
    let undo_at = Stamp(session.lane.now().0 + AHEAD_MAX_US);
    let backup = Bytes::copy_from_slice(backup.as_bytes());
    let start = Some(v1::PartitionRewindStart { partitions, backup, undo_at_us: undo_at.0, warnings, at_us: at.0 });
    session.send(v1::PartitionRewindProgress { start, done, ..Default::default() })?;
    while !order.is_plan && session.lane.now() <= undo_at {
        session.pause(Duration::from_millis(100))?;
    }
    let rewinder = Rewinder::new(&order, session, columns, at);
    let check = || if session.is_abandoned() { Err(trefoil::Error::Stopped) } else { Ok(()) };
    loop {
        let group = reader.next_group(&check).map_err(core_error)?;
        if group.is_empty() {
            return Ok(());
        }
        done += group.len() as u64;
        let progress = rewind_group(&rewinder, &group);
        check_undisturbed(&session.lane.shared().cluster.load(), &order.table)?;
        session.send(v1::PartitionRewindProgress { done, ..progress? })?;
    }
}

/// Fails if another command has replaced the table, or has begun to: the partitions would not keep their old rows.
fn check_undisturbed(state: &ClusterState, view: &TableView) -> Result<(), v1::Error> {
    let reason = match state.not_loading(view.table.id) {
        Err(refusal) => refusal.explanation,
        Ok(()) if state.is_dropped(view.table.id) => "it was truncated, dropped or rewound meanwhile".to_owned(),
        Ok(()) => return Ok(()),
    };
    let text = format!("stopped rewinding partitions of {}: {reason}", view.name());
    Err(v1::Error::new(Code::FailedPrecondition, text, v1::Outcome::Unknown))
}

/// Handles the partitions side by side, and adds up their results. After an error no further one is started.
fn rewind_group(rewinder: &Rewinder<'_>, group: &[PartitionAt]) -> Result<v1::PartitionRewindProgress, v1::Error> {
    let (next, results) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    let work = || {
        loop {
            let at = next.fetch_add(1, Ordering::Relaxed);
            let Some(partition) = group.get(at) else { return };
            let result = rewinder.rewind(partition);
            if result.is_err() {
                next.store(group.len(), Ordering::Relaxed);
            }
            results.lock().push((at, result));
        }
    };
    std::thread::scope(|scope| {
        for _ in 1..WORKERS.min(group.len()) {
            // With fewer threads it only takes longer.
            drop(std::thread::Builder::new().name("rewind".to_owned()).spawn_scoped(scope, work));
        }
        work();
    });
    let (mut results, mut sum) = (results.into_inner(), v1::PartitionRewindProgress::default());
    results.cold_sort_by_key(|(at, _)| *at);
    for (_, result) in results {
        let one = result?;
        sum.partitions_changed += one.partitions_changed;
        sum.partitions_empty += one.partitions_empty;
        sum.rows_added += one.rows_added;
        sum.rows_changed += one.rows_changed;
        sum.rows_removed += one.rows_removed;
        sum.changes.extend(one.changes);
        sum.empty.extend(one.empty);
        sum.refused.extend(one.refused);
    }
    Ok(sum)
}
