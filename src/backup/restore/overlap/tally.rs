//! Adds up the comparisons of one table: what its undo withholds, and what it reports.

use bytes::Bytes;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{ClusteringKey, PartitionKey, Result};

use super::compare::{ChangedRow, PartitionOverlap};
use crate::restore::adapter::{Adaptation, Withheld};

/// The fate of a live row that the merge would change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// It gains the old values that it has not replaced.
    Merged,
    /// It stays, because an old value or deletion has a timestamp that would win over a later one.
    Inverted,
    /// It stays, because a conditional write has changed it.
    Claimed,
    /// It stays, because the operator wants no rows merged.
    Requested,
}

/// A row that is reported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedRow {
    /// `None` is the static row.
    pub clustering: Option<ClusteringKey>,
    /// The decision on the row.
    pub verdict: Verdict,
}

/// The rows of one table that both sides have written or deleted.
#[derive(Debug, Default)]
pub struct Overlap {
    /// The adaptation for the plan.
    pub adaptation: Adaptation,
    /// The encoded size of the withheld data. Above [`super::WITHHELD_BYTES_MAX`], `adaptation` is incomplete.
    pub withheld_bytes: usize,
    /// The number of rows that both sides have written or deleted.
    pub rows: u64,
    /// The number of rows that combine old and live values.
    pub merged: u64,
    /// The number of rows that stay as they are, although the merge would change them.
    pub kept: u64,
}

impl Overlap {
    /// Adds a partition, and returns its rows that the merge would change. `judge` decides on those that would only
    /// gain old values.
    pub fn add(
        &mut self,
        partition: &PartitionKey,
        found: PartitionOverlap,
        judge: impl Fn(Option<&ClusteringKey>) -> Verdict,
    ) -> Result<Vec<ListedRow>> {
        let mut withheld = Withheld::default();
        let mut listed = Vec::new();
        for ChangedRow { key, has_old_row, is_inverted } in found.changed {
            let verdict = if is_inverted { Verdict::Inverted } else { judge(key.as_ref()) };
            if verdict == Verdict::Merged {
                self.merged += 1;
            } else {
                self.kept += 1;
                withheld.rows.extend(has_old_row.then(|| key.clone()));
            }
            listed.push(ListedRow { clustering: key, verdict });
        }

        self.rows += found.rows;
        withheld.deletions = found.deletes_live_values.then_some(found.deletions);
        withheld.elements = found.elements;
        if withheld == Withheld::default() {
            return Ok(listed);
        }

        // The keys are slices of pages and blocks, which a copy does not keep in memory.
        let encoded = Bytes::from((partition.clone(), withheld).to_wire());
        self.withheld_bytes += encoded.len();
        if self.withheld_bytes <= super::WITHHELD_BYTES_MAX {
            let (partition, withheld) = <(PartitionKey, Withheld)>::from_wire("withheld rows", encoded)?;
            let known = self.adaptation.withheld.entry(partition).or_default();
            known.rows.extend(withheld.rows);
            known.elements.extend(withheld.elements);
            known.deletions = known.deletions.take().or(withheld.deletions);
        }
        Ok(listed)
    }
}
