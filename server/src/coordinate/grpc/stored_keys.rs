//! Reads before a write to elements whose keys have decimals, so that the key 2.5 changes the stored element 2.50, as
//! it does in CQL. A forwarded write has been through this on the client's node.

use std::sync::Arc;

use tokio::sync::oneshot;
use trefoil_cluster::coordinator::ReadGuards;
use trefoil_cluster::requests::trace::Trace;
use trefoil_cluster::requests::{Allowance, Cause, Failure, ReadRequest, ReadTarget, WriteBody, WriteRequest};
use trefoil_cql::conditional::{READ_BYTES_MAX, rows_with_needed_keys, use_stored_keys};
use trefoil_cql::modify::has_equal_keys;
use trefoil_model::{ClusteringKey, ColumnKind, Direction, Slice, Target};

use super::read::{Reader, Receiver};
use crate::coordinate::host;
use crate::coordinate::lane::Lane;

/// Rows per page of a read.
const PAGE_ROWS: u32 = 1_000;

/// Whether the write must wait for [`redirect`].
#[inline]
pub(super) fn are_needed(write: &WriteRequest) -> bool {
    has_equal_keys(&write.table.table) && !reads(write).is_empty()
}

/// Directs the writes to the stored elements in a task of their own, and then passes them to `finish`.
#[cold]
pub(super) fn redirect(
    lane: &Lane,
    trace: Option<Trace>,
    mut writes: Vec<WriteRequest>,
    finish: impl FnOnce(&Lane, Result<Vec<WriteRequest>, Failure>) + Send + 'static,
) {
    let Some(lane) = lane.this.upgrade() else { return };
    tokio::spawn(async move {
        for write in &mut writes {
            if let Err(failure) = redirect_one(&lane, &trace, write).await {
                return finish(&lane, Err(failure));
            }
        }
        finish(&lane, Ok(writes));
    });
}

async fn redirect_one(lane: &Arc<Lane>, trace: &Option<Trace>, write: &mut WriteRequest) -> Result<(), Failure> {
    let mut reads = reads(write);
    let WriteBody::Changes(changes) = &mut write.body else { return Ok(()) };

    while let Some(read) = reads.pop() {
        let (sender, receiver) = oneshot::channel();
        let allowance = Allowance { budget: lane.shared.admission.memory().serial.clone(), held: None };
        let reader = host::Reader::Grpc(Reader(Receiver::Task(sender, allowance)));
        lane.coordinate_traced(trace.clone(), |coordinator| coordinator.reads().read([(read.clone(), reader)]));
        let stopped = |_| Failure::not_applied(Cause::Unavailable("the node is stopping".to_owned()));
        let page = receiver.await.map_err(stopped)??;

        use_stored_keys(&write.table.table, changes, &page).map_err(|it| Failure::not_applied(Cause::Invalid(it)))?;
        reads.extend(page.next.map(|next| ReadRequest { paging: Some(Box::new(next)), ..read }));
    }
    Ok(())
}

/// The reads of the rows whose keys the write needs. It omits invalid rows, for which the write is refused later.
fn reads(write: &WriteRequest) -> Vec<ReadRequest> {
    let WriteBody::Changes(changes) = &write.body else { return Vec::new() };
    let table = &write.table.table;
    let read = |slices: Vec<Slice>, limit: Option<u64>| ReadRequest {
        table: write.table.clone(),
        targets: vec![ReadTarget { target: Target::Partition(write.key.clone()), slices }],
        direction: Direction::Forward,
        limit,
        per_partition_limit: None,
        page_rows: PAGE_ROWS,
        page_bytes: READ_BYTES_MAX,
        paging: None,
        // Earlier removals from a set or a map must not make it unwritable.
        guards: ReadGuards { tombstones_max: u64::MAX, row_bytes_warn: u64::MAX },
        level: write.level,
        deadline: write.deadline,
        observed: write.observed,
    };

    let types = table.clustering_types();
    let rows = rows_with_needed_keys(table, changes, ColumnKind::Regular);
    let mut slices: Vec<Slice> =
        rows.filter_map(|row| Some(Slice::one(&ClusteringKey::encode(row, &types).ok()?))).collect();
    slices.sort_by(|left, right| left.start.cmp(&right.start));
    slices.dedup();
    let regular = (!slices.is_empty()).then(|| read(slices, None));

    // A read of some rows returns the static row only if one of them exists.
    let has_static = rows_with_needed_keys(table, changes, ColumnKind::Static).next().is_some();
    regular.into_iter().chain(has_static.then(|| read(vec![Slice::all()], Some(1)))).collect()
}
