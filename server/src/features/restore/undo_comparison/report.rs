//! The result of a comparison: the adaptations for the plan, and the keys for the operator.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use tonic::Code;
use trefoil_backup::restore::adapter::Adaptation;
use trefoil_backup::restore::overlap::{ListedRow, Overlap, Verdict, WITHHELD_BYTES_MAX};
use trefoil_cluster::requests::TableView;
use trefoil_model::{PartitionKey, Table, TableId};
use trefoil_proto::v1;

/// The maximum total size in bytes of the listed keys: of rows that are kept, and of rows that are merged.
const KEPT_BYTES_MAX: usize = 2 << 20;
const MERGED_BYTES_MAX: usize = 64 << 10;

#[derive(Default)]
pub(crate) struct Report {
    /// The adaptation of each live table.
    pub(crate) adaptations: BTreeMap<TableId, Adaptation>,
    /// The tables that have rows on both sides.
    pub(crate) overlaps: Vec<v1::UndoOverlap>,
    /// The listed rows of the current table.
    listed: Vec<v1::UndoRow>,
    kept_bytes: usize,
    merged_bytes: usize,
    /// The bytes withheld by the finished tables.
    withheld_bytes: usize,
}

impl Report {
    pub(super) fn list(&mut self, table: &Table, key: &PartitionKey, row: &ListedRow) -> trefoil_model::Result<()> {
        let (bytes, bytes_max) = match row.verdict {
            Verdict::Merged => (&mut self.merged_bytes, MERGED_BYTES_MAX),
            _ => (&mut self.kept_bytes, KEPT_BYTES_MAX),
        };
        if *bytes >= bytes_max {
            return Ok(());
        }

        let outcome = match row.verdict {
            Verdict::Merged => v1::UndoRowOutcome::Merged,
            Verdict::Inverted => v1::UndoRowOutcome::KeptForTimestamps,
            Verdict::Claimed => v1::UndoRowOutcome::KeptForCondition,
            Verdict::Requested => v1::UndoRowOutcome::KeptOnRequest,
        };
        // Copy the values, because slices would keep whole pages in memory.
        let copied = |values: Vec<Bytes>| values.iter().map(|value| Bytes::copy_from_slice(value)).collect();
        let clustering = row.clustering.as_ref().map(|key| key.decode(&table.clustering_types())).transpose()?;
        let listed = v1::UndoRow {
            partition: copied(key.decode(table.partition_types())?),
            is_static: clustering.is_none(),
            clustering: copied(clustering.unwrap_or_default()),
            outcome: outcome.into(),
        };
        *bytes += listed.encoded_len();
        self.listed.push(listed);
        Ok(())
    }

    /// Fails if the plan cannot hold the keys that the current table and the finished ones withhold.
    pub(super) fn check_size(&self, view: &TableView, overlap: &Overlap, event: &str) -> Result<(), v1::Error> {
        if self.withheld_bytes + overlap.withheld_bytes <= WITHHELD_BYTES_MAX {
            return Ok(());
        }

        let name = view.name();
        let text = format!(
            "at least {} live rows of {name} conflict with old ones, and one undo can protect only {} KiB of keys; to \
             keep both, run `trefoil restore run --table {name} --as NAME --before-event {event}` and copy the rows \
             that you need; or pass `--merge all` to let old values and deletions change the live rows",
            overlap.kept,
            WITHHELD_BYTES_MAX >> 10
        );
        Err(v1::Error::new(Code::FailedPrecondition, text, v1::Outcome::NotApplied))
    }

    pub(super) fn finish_table(&mut self, view: &TableView, overlap: Overlap) {
        self.withheld_bytes += overlap.withheld_bytes;
        self.adaptations.insert(view.table.id, overlap.adaptation);
        if overlap.rows > 0 {
            self.overlaps.push(v1::UndoOverlap {
                keyspace: view.keyspace.name.clone(),
                table: view.table.name.clone(),
                rows: overlap.rows,
                rows_merged: overlap.merged,
                rows_kept: overlap.kept,
                listed: std::mem::take(&mut self.listed),
            });
        }
    }
}
