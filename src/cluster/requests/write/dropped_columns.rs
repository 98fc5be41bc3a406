//! Writes to a column that was dropped. Replicas refuse them: the coordinator lacks the change, and its client may mean
//! a new column of the same name. Hints, fetched mutations and repairs pass, because no client counts on them.
//!
//! Replicas also refuse that coordinator's reads, which they recognize by the request version. The coordinator retries
//! them without the column.

use bytes::Bytes;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::codec::mutation::view::MutationView;
use trefoil_model::codec::mutation::{encode_mutation, unpack_mutation};
use trefoil_model::codec::row::view::{CellView, Part, RowView};
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{Column, LiveColumns, Result, Table};

use crate::requests::operation::TableView;

/// Whether replicas with this metadata refuse a coordinator's record.
pub(in crate::requests) fn writes_dropped_column(state: &ClusterState, record: &CheckedRecord) -> bool {
    let Some(live) = state.schema().live_columns(record.table()) else { return false };
    matches!(record.kind(), RecordKind::Named(_))
        && record.mutation().is_ok_and(|mutation| has_other_column(mutation, &live))
}

impl TableView {
    /// The resolved columns that still exist, if any was dropped since.
    pub(in crate::requests) fn remaining_columns(&self) -> Option<LiveColumns> {
        let live = LiveColumns::of(self.altered_in(&self.state)?);
        let ids = self.table.columns.iter().map(|column| column.id);
        ids.clone().any(|id| !live.contains(id)).then(|| ids.filter(|id| live.contains(*id)).collect())
    }

    /// Whether a resolved column was dropped and added again, so that a read would miss its new values.
    pub(in crate::requests) fn has_replaced_column(&self, state: &ClusterState) -> bool {
        let is_replacement =
            |new: &Column| self.table.columns.iter().any(|old| old.id < new.id && old.name == new.name);
        self.altered_in(state).is_some_and(|table| table.columns.iter().any(is_replacement))
    }

    fn altered_in<'a>(&self, state: &'a ClusterState) -> Option<&'a Table> {
        state.schema().table(self.table.id).map(|table| &**table).filter(|table| table.version > self.table.version)
    }
}

/// A checked mutation without its writes to dropped columns; `None` if it has no such writes. The remainder serves to
/// complete an open proposal or batch.
pub(in crate::requests) fn without_dropped_columns(state: &ClusterState, mutation: &Bytes) -> Option<Bytes> {
    let view = MutationView::new(mutation).ok()?;
    let live = state.schema().live_columns(view.table)?;
    // A column that this node does not know yet is not dropped.
    let knows_all = view.check().ok()? < state.schema().next_column(view.table);

    (knows_all && has_other_column(view, &live)).then(|| retain(mutation, &live).ok()).flatten()
}

fn has_other_column(mutation: MutationView<'_>, live: &LiveColumns) -> bool {
    let rows = mutation.static_row.into_iter().chain(mutation.rows.flatten().map(|(_, row)| row));
    rows.flat_map(RowView::new).flat_map(|row| row.parts.flatten()).any(|part| match part {
        Part::Cell(CellView { column, .. }) | Part::Complex { column, .. } => !live.contains(column),
        Part::Element(..) => false,
    })
}

fn retain(mutation: &Bytes, live: &LiveColumns) -> Result<Bytes> {
    let mut out = Vec::new();
    encode_mutation(&unpack_mutation(mutation.clone(), live)?, &mut out);
    Ok(out.into())
}
