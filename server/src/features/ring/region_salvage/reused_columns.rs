//! Finds the column IDs that mean one column in a lost region, and another one here.
//!
//! A region that had most voters can add a column while it is cut off. After a recovery of the metadata, the survivors
//! give the same ID to the next column that they add. The lost region's values must not be written into that one.

use std::collections::BTreeSet;

use trefoil_backup::objects::LogChunkHead;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::codec::mutation::MutationParts;
use trefoil_model::{ColumnId, ColumnKind, TableId};

#[derive(Default)]
pub(super) struct ReusedColumns(BTreeSet<(TableId, ColumnId)>);

impl ReusedColumns {
    /// Compares the metadata that a chunk of the lost region records with the `present` one.
    pub(super) fn observe(&mut self, head: &LogChunkHead, present: &ClusterState) -> trefoil_model::Result<()> {
        for recorded in &head.states {
            for theirs in ClusterState::decode(recorded.state.clone())?.schema().tables() {
                let Some(own) = present.schema().table(theirs.id) else { continue };
                // Only the columns of the primary key can be renamed.
                let added =
                    theirs.columns.iter().filter(|it| matches!(it.kind, ColumnKind::Regular | ColumnKind::Static));
                let reused = added.filter(|it| own.columns.iter().any(|own| own.id == it.id && own != *it));
                self.0.extend(reused.map(|column| (theirs.id, column.id)));
            }
        }
        Ok(())
    }

    pub(super) fn are_written_by(&self, mutation: &MutationParts) -> trefoil_model::Result<bool> {
        if self.0.is_empty() {
            return Ok(false);
        }

        for row in mutation.rows.iter().map(|(_, row)| row).chain(&mutation.static_row) {
            let row = row.decode()?;
            let mut columns = row.cells.iter().map(|(id, _)| id).chain(row.complex.iter().map(|(id, _)| id));
            if columns.any(|column| self.0.contains(&(mutation.table, *column))) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
