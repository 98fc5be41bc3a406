//! Keeps a row that a conditional write creates during an undo from being merged with the old row of its key.
//!
//! An undo compares the old rows with the live ones before it loads them, and by default withholds an old row whose key
//! a conditional write has taken. It cannot find a write that comes after the comparison. Such a write may find its key
//! free only because the old row is not loaded yet, and its row would then gain the other columns of the former owner.
//! So while an undo announces the bound of its old timestamps, with `UndoNotice::old_through`, a conditional write also
//! deletes each row that it writes and that its read has found absent. Static columns get tombstones likewise.
//!
//! **Why this is right.** The deletion is part of the write's mutation, so it is proposed, committed, replicated and
//! archived with it: no replica or backup has the new row without the deletion. Merging goes by timestamps, so it does
//! not matter whether a replica loads the old row before or after the write arrives. The read ran at the serial quorum,
//! so the deletion removes no row that the conditions could see.
//!
//! Its timestamp is exactly the partition's announced bound. It therefore covers the old row, but no write that the
//! undo accepts, including this one: a write that is not above the bound is refused (`write/during_undo.rs`). Any later
//! timestamp could cover an ordinary write that the read has missed. If the bound is so old that the deletion is
//! backdated, the write needs a suspension of purging like any other. The tombstone is not purged before the old row is
//! loaded, because tombstones are kept from the announcement on.
//!
//! The bound is announced before the comparison starts, and ends when a quorum has the old rows, which the read then
//! finds. A write that was evaluated before the bound has no deletion, so the comparison must find it. Replicas refuse
//! a coordinator that has not learned of the bound, a round does not commit its own earlier proposal late (`steps.rs`),
//! and the undo waits for the proposals that are still open (`restore/overlap/open.rs`). Decision 0114 describes the
//! whole protocol. The undo does not list the keys that are replaced here: see the exception `undo-claim` in
//! `docs/guarantees.md`.

use crate::metadata::{ClusterState, UndoNotice};
use crate::model::{
    Cell, CellKind, ClusteringKey, ColumnKind, Complex, Deletion, Mutation, MutationBuilder, Row, Stamp, Table,
    Timestamp, Token,
};
use crate::requests::failure::{Cause, Failure};
use crate::requests::operation::{ReadRequest, ResultPage, TableView};
use crate::requests::write::during_undo::newest_old;

/// The timestamp at which conditional writes to a partition delete its old rows, if they must.
pub(super) fn replaced_through(state: &ClusterState, table: &TableView, token: Token) -> Option<Timestamp> {
    // The undo may have ended since the read, so the metadata of the read counts too.
    let returning = |state: &ClusterState| UndoNotice::in_force(state, table.table.id)?.old_through;
    returning(state).or(returning(&table.state)).and_then(|_| newest_old(state, table, token))
}

/// Whether a deletion at `timestamp` needs a suspension of purging. Half of the lateness is left for its commit.
pub(super) fn is_backdated(state: &ClusterState, table: &Table, timestamp: Timestamp, stamp: Stamp) -> bool {
    state.backdated_below(table, stamp).is_some_and(|limit| timestamp.0 < limit.0.midpoint(stamp.0))
}

/// Adds deletions for the rows of `mutation` that the `read` of its conditions has found absent.
pub(super) fn replacing_old_rows(
    state: &ClusterState,
    (read, page): (&ReadRequest, &ResultPage),
    mutation: Mutation,
    stamp: Stamp,
) -> Result<Mutation, Failure> {
    let table = &read.table.table;
    let Some(timestamp) = replaced_through(state, &read.table, mutation.key.token()) else { return Ok(mutation) };
    if is_backdated(state, table, timestamp, stamp) && !state.allows_backdated(table.id, stamp) {
        return Err(Failure::not_applied(Cause::Unavailable(format!(
            "an undo is bringing back rows of {}, and this conditional write needs the metadata log to suspend \
             tombstone purging first; retry, and check with `trefoil status` that the log has a leader",
            read.table.name()
        ))));
    }
    let deletion = Deletion { timestamp, ldt_s: stamp.seconds() };

    let mut builder = MutationBuilder::new(mutation.table, mutation.key.clone());
    for (key, _) in mutation.rows.iter().filter(|(key, _)| is_absent(key, read, page)) {
        builder.add_row(key.clone(), Row { deletion: Some(deletion), ..Row::default() });
    }
    let static_row = page.rows.first().and_then(|first| first.static_row.as_deref());
    let has_static_values = static_row.is_some_and(|row| row.is_visible_at(page.now_s));
    if mutation.static_row.is_some() && !has_static_values {
        builder.add_static(static_tombstones(table, deletion));
    }
    builder.add(mutation);
    Ok(builder.finish())
}

/// Whether the read proves that the row is absent: it would have returned the row, and has not.
fn is_absent(key: &ClusteringKey, read: &ReadRequest, page: &ResultPage) -> bool {
    let mut slices = read.targets.iter().flat_map(|target| &target.slices);
    let is_limited = read.limit.is_some() || read.per_partition_limit.is_some();
    slices.any(|slice| slice.start.bytes() < key.bytes() && key.bytes() < slice.end.bytes())
        && page.rows.iter().filter_map(|row| row.clustering.as_ref()).all(|found| found != key && !is_limited)
}

/// A tombstone for each static column, because a static row has no deletion of its own.
fn static_tombstones(table: &Table, deletion: Deletion) -> Row {
    let tombstone = Cell { timestamp: deletion.timestamp, kind: CellKind::Tombstone { ldt_s: deletion.ldt_s } };
    let mut columns: Vec<_> = table.columns.iter().filter(|column| column.kind == ColumnKind::Static).collect();
    columns.sort_unstable_by_key(|column| column.id);

    let mut row = Row::default();
    for column in columns {
        match column.ty.is_complex() {
            true => row.complex.push((column.id, Complex::deleted(deletion))),
            false => row.cells.push((column.id, tombstone.clone())),
        }
    }
    row
}
