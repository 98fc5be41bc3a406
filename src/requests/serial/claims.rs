//! Keeps a row that a conditional write creates during an undo from being merged with the old row of its key.
//!
//! The write also deletes the old row, which may not be loaded yet. The deletion is dated before the live writes, and
//! is replicated and archived like the rest of the write.

use crate::metadata::{ClusterState, UndoNotice};
use crate::model::{
    Cell, CellKind, ClusteringKey, ColumnKind, Complex, Deletion, Mutation, MutationBuilder, Row, Stamp, Table,
    Timestamp,
};
use crate::requests::during_undo::newest_old;
use crate::requests::operation::{ReadRequest, ResultPage};

/// Adds deletions for the rows of `mutation` that the `read` of its conditions has found absent.
pub(super) fn replacing_old_rows(
    state: &ClusterState,
    (read, page): (&ReadRequest, &ResultPage),
    mutation: Mutation,
    stamp: Stamp,
) -> Mutation {
    let table = &read.table.table;
    // The undo may have ended between the read and now.
    let returning = |state: &ClusterState| UndoNotice::in_force(state, table.id)?.old_through;
    let Some(Stamp(removed)) = returning(state).or(returning(&read.table.state)) else { return mutation };
    let newest = newest_old(state, &read.table, mutation.key.token()).map_or(removed, |old| old.0.max(removed));

    // It must not be backdated, nor cover the write itself.
    let earliest = stamp.0.saturating_sub(i64::from(state.lateness_at(table, stamp)) * 1_000_000 / 2);
    let timestamp = Timestamp(newest.max(earliest).min(stamp.0 - 1));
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
    builder.finish()
}

/// Whether the read would have returned the row.
fn is_absent(key: &ClusteringKey, read: &ReadRequest, page: &ResultPage) -> bool {
    let mut slices = read.targets.iter().flat_map(|target| &target.slices);
    let is_limited = read.limit.is_some() || read.per_partition_limit.is_some();
    slices.any(|slice| slice.start.bytes() < key.bytes() && key.bytes() < slice.end.bytes())
        && page.rows.iter().filter_map(|row| row.clustering.as_ref()).all(|found| found != key && !is_limited)
}

/// A static row has no deletion of its own.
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
