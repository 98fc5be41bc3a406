//! The decisions of a revert, which removes the effect of a window of writes and keeps all others.
//!
//! ```text
//!   survey      the window's log chunks ─► which partitions it has touched, and when
//!   collector   all log chunks since the base backup ─► spool: those partitions' records, sorted on disk
//!   batches     the records, partition by partition
//!   scope       the rows that the selected records touch; other records are dropped without decoding
//!   repeats     the records that repeat an earlier write
//!   marks       the records that earlier reverts have removed
//!   fates       one partition's records, divided into the cells that stay and those that are removed
//!   layers      the merges of each kind, decoded for a limited range of rows at a time
//!   history     these beside the backup, row by row
//!   cells       the backup's row and these ─► what to write, one microsecond after what it replaces
//!   mutations   those rows as mutations of limited size
//! ```
//!
//! Only records with a mutation ID are read. Repair data repeats their cells, and every quorum write is in a quorum of
//! the logs under its own ID.
//!
//! **Invariant:** once the writes of a revert are applied, a row shows the merge of all mutations but the reverted
//! ones, whichever mutations with higher timestamps arrive before or after them.

mod batches;
mod cells;
mod collector;
mod fates;
mod history;
mod layers;
mod marks;
mod mutations;
mod obstacle;
mod repeats;
mod scope;
mod spool;
mod survey;
#[cfg(test)]
mod tests;
mod times;

pub use batches::{Batches, PartitionLog};
pub use collector::Collector;
pub use history::{Comparison, PartitionHistory, RowFix};
pub use mutations::Mutations;
pub use obstacle::{Obstacle, Place};
pub use survey::{Interval, Survey, Touched};

use trefoil_model::codec::row::view::{CellView, KindView, Part, RowView};
use trefoil_model::codec::{CheckedRecord, RecordKind, Reversal, RevertedColumns};
use trefoil_model::{ColumnId, Result};

/// The writes of another revert are never selected: they would bring its accident back.
fn selects(reversal: &Reversal, record: &CheckedRecord) -> Result<bool> {
    let is_write = matches!(record.kind(), RecordKind::Named(_)) && record.reversal().is_none();
    let columns = &reversal.columns;

    Ok(is_write
        && reversal.spans(record.stamp())
        && (!reversal.only_deletions || is_deletion(record)?)
        && (*columns == RevertedColumns::ALL || has_column(record, |id| columns.covers(Some(id)))?))
}

/// Whether a record writes or deletes a cell of a wanted column. The deletion of a whole row does not count.
fn has_column(record: &CheckedRecord, is_wanted: impl Fn(ColumnId) -> bool) -> Result<bool> {
    let mutation = record.mutation()?;
    for row in mutation.static_row.map(Ok).into_iter().chain(mutation.rows.map(|row| row.map(|(_, row)| row))) {
        for part in RowView::new(row?)?.parts {
            if let Part::Cell(CellView { column, .. }) | Part::Complex { column, .. } = part?
                && is_wanted(column)
            {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Whether a record has neither a value nor a row marker.
fn is_deletion(record: &CheckedRecord) -> Result<bool> {
    let mutation = record.mutation()?;
    for row in mutation.static_row.map(Ok).into_iter().chain(mutation.rows.map(|row| row.map(|(_, row)| row))) {
        let row = RowView::new(row?)?;
        if row.marker.is_some() {
            return Ok(false);
        }
        for part in row.parts {
            if let Part::Cell(CellView { kind, .. }) | Part::Element(_, CellView { kind, .. }) = part?
                && !matches!(kind, KindView::Tombstone { .. })
            {
                return Ok(false);
            }
        }
    }
    Ok(true)
}
