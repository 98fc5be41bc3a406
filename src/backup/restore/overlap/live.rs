//! Collects the pages of a scan of the live table. Pages may repeat rows, and may end within a partition.

use std::collections::BTreeMap;

use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::mutation::MutationParts;
use trefoil_model::reconcile::{merge_rows, shadow_row};
use trefoil_model::{ClusteringKey, Deletion, Fragment, PartitionKey, Ranges, Result};

/// A batch is full at this many bytes.
const BATCH_BYTES: usize = 128 << 20;

/// The approximate memory overhead of a partition, and of a row or bound, in bytes.
const PARTITION_BYTES: usize = 1_024;
const ROW_BYTES: usize = 128;

/// Consecutive partitions of a live table.
#[derive(Debug, Default)]
pub struct LiveBatch {
    /// The partitions. The first and the last may be incomplete.
    pub partitions: BTreeMap<PartitionKey, LivePartition>,
    bytes: usize,
}

/// The merged data of the replicas for one partition.
#[derive(Debug, Default)]
pub struct LivePartition {
    deletion: Option<Deletion>,
    ranges: Ranges,
    /// `None` is the static row.
    pub(super) rows: BTreeMap<Option<ClusteringKey>, EncodedRow>,
}

impl LiveBatch {
    /// Adds the merged answers of the replicas.
    pub fn add(&mut self, fragments: Vec<Fragment<EncodedRow>>) {
        let mut fragments = fragments.into_iter().peekable();
        while let Some(Fragment::Partition(header)) = fragments.next() {
            self.bytes += PARTITION_BYTES + header.key.bytes().len();
            self.bytes += header.static_row.as_ref().map_or(0, |row| row.bytes().len());
            let partition = self.partitions.entry(header.key).or_default();
            partition.deletion = header.deletion;
            partition.rows.extend(header.static_row.map(|row| (None, row)));

            let mut open = None;
            while let Some(fragment) = fragments.next_if(|it| !matches!(it, Fragment::Partition(_))) {
                if let Fragment::Row(key, row) = fragment {
                    self.bytes += ROW_BYTES + key.bytes().len() + row.bytes().len();
                    partition.rows.insert(Some(key), row);
                } else if let Fragment::Change(bound, next) = fragment {
                    self.bytes += ROW_BYTES + bound.bytes().len();
                    if let Some((start, deletion)) = open {
                        partition.ranges.add(start, bound.clone(), deletion);
                    }
                    open = next.map(|deletion| (bound, deletion));
                }
            }
        }
    }

    /// Whether it should be compared before more is read.
    pub fn is_full(&self) -> bool {
        self.bytes >= BATCH_BYTES
    }
}

impl LivePartition {
    /// Whether the rows and the partition deletion of a mutation would change nothing.
    pub(super) fn includes(&self, mutation: &MutationParts) -> Result<bool> {
        let rows = mutation.rows.iter().map(|(key, row)| (Some(key.clone()), row));
        for (key, row) in rows.chain(mutation.static_row.iter().map(|row| (None, row))) {
            let stored = self.rows.get(&key).map(EncodedRow::decode).transpose()?.unwrap_or_default();
            let uncovered = |row| match self.covering(key.as_ref()) {
                Some(deletion) => shadow_row(row, deletion).unwrap_or_default(),
                None => row,
            };
            if uncovered(merge_rows(stored.clone(), row.decode()?)) != uncovered(stored) {
                return Ok(false);
            }
        }
        Ok(mutation.deletion <= self.deletion)
    }

    /// The partition or range deletion around a row.
    pub(super) fn covering(&self, row: Option<&ClusteringKey>) -> Option<Deletion> {
        self.deletion.max(row.and_then(|row| self.ranges.in_force_at(row.bytes())))
    }
}
