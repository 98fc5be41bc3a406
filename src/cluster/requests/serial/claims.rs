//! Refuses a conditional write that would create a row while an undo is bringing back the old rows of its table.
//!
//! An undo compares the old rows with the live ones before it loads them, and by default withholds and lists an old row
//! whose key a conditional write has taken. It cannot find a write that comes after the comparison. Such a write may
//! find its key free only because the old row is not loaded yet, and would then take the key from its owner.
//!
//! **Why this suffices.** The undo announces the bound of its old timestamps before the comparison starts. The bound
//! ends when a quorum has the old rows, which the read of the conditions then finds. A write that was evaluated before
//! the bound is not refused, so the comparison must find it. Replicas refuse a coordinator that has not learned of the
//! bound, a round does not commit its own earlier proposal late (`steps.rs`), and the undo waits for the proposals that
//! are still open (`restore/overlap/open.rs`). Decision 0114 describes the whole protocol.

use trefoil_meta::metadata::{ClusterState, UndoNotice};
use trefoil_model::{ClusteringKey, Mutation, Token};

use crate::requests::failure::{Cause, Failure};
use crate::requests::operation::{ReadRequest, ResultPage, TableView};
use crate::requests::write::during_undo::newest_old;

/// Whether an undo that keeps claims apart from the old rows may still bring rows into a partition.
pub(super) fn awaits_old_rows(state: &ClusterState, table: &TableView, token: Token) -> bool {
    // The undo may have ended since the read, so the metadata of the read counts too.
    let returning = |state: &ClusterState| UndoNotice::in_force(state, table.table.id)?.old_through;
    returning(state).or(returning(&table.state)).is_some() && newest_old(state, table, token).is_some()
}

/// Fails, without effect, if `mutation` writes a row that the `read` of its conditions has found absent, but that an
/// undo may bring back.
pub(super) fn check_claim(
    state: &ClusterState,
    read: &ReadRequest,
    page: &ResultPage,
    mutation: &Mutation,
) -> Result<(), Failure> {
    if !awaits_old_rows(state, &read.table, mutation.key.token()) {
        return Ok(());
    }

    let static_row = page.rows.first().and_then(|first| first.static_row.as_deref());
    let has_static_values = static_row.is_some_and(|row| row.is_visible_at(page.now_s));
    let creates_static_row = mutation.static_row.is_some() && !has_static_values;
    if !creates_static_row && !mutation.rows.iter().any(|(key, _)| is_absent(key, read, page)) {
        return Ok(());
    }

    Err(Failure::not_applied(Cause::Unavailable(format!(
        "an undo is bringing back rows of {}, and the row that this conditional write would create may be among them; \
         retry after the undo",
        read.table.name()
    ))))
}

/// Whether the read proves that the row is absent: it would have returned the row, and has not.
fn is_absent(key: &ClusteringKey, read: &ReadRequest, page: &ResultPage) -> bool {
    let mut slices = read.targets.iter().flat_map(|target| &target.slices);
    let is_limited = read.limit.is_some() || read.per_partition_limit.is_some();
    slices.any(|slice| slice.start.bytes() < key.bytes() && key.bytes() < slice.end.bytes())
        && page.rows.iter().filter_map(|row| row.clustering.as_ref()).all(|found| found != key && !is_limited)
}
