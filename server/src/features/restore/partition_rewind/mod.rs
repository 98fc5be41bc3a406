//! Rewinds single partitions. The node that got the call does all the work, and keeps no state beyond the call.
//!
//! ```text
//!   source      once per call   resolves the point in time, and reads the partitions from the bucket in groups
//!   partition   each key        compares the old rows with the live ones, and writes them back if they differ
//!   live                        the present rows of a partition, page by page
//! ```
//!
//! The decisions are in the core (`src/backup/restore/partitions`).
//!
//! **Invariants:** nothing is written before the undo time has passed · `done` counts only partitions that are refused
//! or have the old rows at the consistency level · a repeated call writes with later timestamps, so a late mutation of
//! an earlier call changes nothing · a call that its caller has left takes no later timestamp.

mod live;
mod partition;
mod source;

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Semaphore, mpsc};
use trefoil_backup::objects::RequiredRegions;
use trefoil_cluster::requests::TableView;
use trefoil_model::Stamp;
use trefoil_model::catch_up::AHEAD_MAX_US;
use trefoil_proto::v1;
use trefoil_s3::Location;
use trefoil_s3::repository::Connect;

use crate::coordinate::BlockingLane;
use crate::features::restore::job::RewindTarget;
use crate::features::restore::session::keys::sorted_keys;
use crate::features::restore::session::{Progress, RecordRewind, Updates, core_error, no_thread};
use crate::priority::Behind;
use crate::runtime::ThreadRuntime;
use partition::Rewinder;
use source::Source;

/// Plans and rewinds that run at once; others wait. Each holds log records and open SSTables.
static RUNNING: Semaphore = Semaphore::const_new(2);

type Session = crate::features::restore::session::Session<v1::PartitionRewindProgress>;

impl Progress for v1::PartitionRewindProgress {
    const JOB: &str = "rewind";

    fn question() -> Self {
        Self { confirm: true, ..Self::default() }
    }

    fn retrying(cause: String) -> Self {
        Self { retrying: cause, ..Self::default() }
    }
}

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
) -> Result<Updates<v1::PartitionRewindProgress>, v1::Error> {
    Session::start(&RUNNING, lane, confirmations, |session| run(order, session)).await
}

fn run(mut order: Order, session: &Session) -> Result<(), v1::Error> {
    // The bucket's connections would otherwise run on the lane.
    let runtime = ThreadRuntime::start_behind("rewind-bucket", Behind::Short).map_err(no_thread)?;
    let keys = sorted_keys(std::mem::take(&mut order.request.keys), &order.table)?;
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
    loop {
        let group = reader.next_group(&|| session.proceed()).map_err(core_error)?;
        if group.is_empty() {
            return Ok(());
        }
        done += group.len() as u64;
        let progress = session.side_by_side(&group, |partition| rewinder.rewind(partition)).map(sum_of);
        session.check_undisturbed(&order.table)?;
        session.send(v1::PartitionRewindProgress { done, ..progress? })?;
    }
}

fn sum_of(results: Vec<v1::PartitionRewindProgress>) -> v1::PartitionRewindProgress {
    let mut sum = v1::PartitionRewindProgress::default();
    for one in results {
        sum.partitions_changed += one.partitions_changed;
        sum.partitions_empty += one.partitions_empty;
        sum.rows_added += one.rows_added;
        sum.rows_changed += one.rows_changed;
        sum.rows_removed += one.rows_removed;
        sum.changes.extend(one.changes);
        sum.empty.extend(one.empty);
        sum.refused.extend(one.refused);
    }
    sum
}
