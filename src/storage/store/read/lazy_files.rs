//! Opens SSTables only when a read reaches their bounds, so that a page costs the same in a table of any size.
//!
//! ```text
//! partition, forward   a ├──────┤     │         the page ends at │: c and d are never opened
//!                           b ├───────┼──┤
//!                                     │  c ├───┤  d ├───┤
//! ```
//!
//! A scan does the same with the first token of each file.
//!
//! **Invariant:** a file is opened before the read passes the first position at which it may hold anything. Clustering
//! bounds include both ends of every range tombstone. A partition deletion or static row has no position, so the files
//! that may have one for the partition are opened first.

use std::sync::Arc;

use trefoil_model::reconcile::merge_deletions;
use trefoil_model::{Deletion, Direction, PartitionKey, ReadCost, Reserve, Result, ScanRange, Slice};

use super::point::rows_sought;
use crate::sstable::{Access, FragmentStream, PartitionStream, Plain, RowHash};
use crate::store::TableSpec;
use crate::store::tables::file_set::FileSet;
use crate::store::tables::file_tree::{Bounds, Query, Search, SearchOrder};
use crate::store::tables::view::LiveFile;

/// The files of a read of one partition.
pub(in crate::store) struct PartitionFiles<'a> {
    all: &'a FileSet,
    key: &'a PartitionKey,
    slices: &'a [Slice],
    rows: Vec<RowHash>,
    direction: Direction,
    access: Access,
    unopened: Search<'a>,
    cost: ReadCost,
}

impl<'a> PartitionFiles<'a> {
    pub(in crate::store) fn new(
        all: &'a FileSet,
        spec: &TableSpec,
        key: &'a PartitionKey,
        slices: &'a [Slice],
        direction: Direction,
        access: Access,
    ) -> PartitionFiles<'a> {
        let query = Query { tokens: (key.token(), key.token()), slices: Some(slices), wants_headers: false };
        let unopened = all.search(query, SearchOrder::Rows(direction));
        let rows = rows_sought(key, slices, &spec.clustering);
        PartitionFiles { all, key, slices, rows, direction, access, unopened, cost: ReadCost::default() }
    }

    /// Adds the streams that a merge needs at its start. `streams` and `deletion` are those of the memtables.
    pub(super) fn begin_merge(
        &mut self,
        streams: &mut Vec<FragmentStream>,
        mut deletion: Option<Deletion>,
    ) -> Result<()> {
        for file in self.with_headers() {
            if deletion.is_some_and(|deletion| file.sstable.is_older_than(deletion)) {
                break;
            }

            if file.sstable.may_have_header(self.key, self.access)?
                && let Some(found) = self.stream(file)?
            {
                deletion = merge_deletions(deletion, found.deletion);
                streams.push(found.fragments);
            }
        }

        self.unopened.since = deletion.map(|deletion| deletion.timestamp);
        if streams.is_empty() {
            streams.extend(self.due_at_position(None)?);
        }
        Ok(())
    }

    /// Whether any file may have a deletion or a static row of the partition.
    pub(super) fn has_header(&self) -> Result<bool> {
        for file in self.with_headers() {
            if file.sstable.may_have_header(self.key, self.access)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Opens the next file that may hold anything at or before `position`, for a row-only scan of the only slice.
    pub(super) fn rows_due_at(&mut self, position: Option<&[u8]>) -> Result<Option<Plain>> {
        let Some(file) = self.next_due(position)? else { return Ok(None) };
        let key = self.key;
        let slice = &self.slices[0];
        file.sstable.plain_rows(key, slice, &self.rows, self.direction, self.access, &mut self.cost).map(Some)
    }

    /// No unopened file holds anything before this position. `None` if there is no such file.
    pub(super) fn fence(&self) -> Option<&'a [u8]> {
        self.unopened.front().map(|bounds| bounds.start(self.direction))
    }

    /// The cost so far, without that of the open streams. Files that were not reached count as skipped.
    pub(in crate::store) fn cost(&self) -> ReadCost {
        ReadCost { sstables_skipped: self.all.len() as u64 - self.cost.sstables_read, ..self.cost }
    }

    /// The files that span the key and have a deletion or static row of any partition, newest first.
    fn with_headers(&self) -> Search<'a> {
        let query = Query { tokens: (self.key.token(), self.key.token()), slices: Some(&[]), wants_headers: true };
        self.all.search(query, SearchOrder::Newest)
    }

    fn next_due(&mut self, position: Option<&[u8]>) -> Result<Option<&'a Arc<LiveFile>>> {
        let direction = self.direction;
        let is_due =
            |bounds: &Bounds| position.is_none_or(|at| direction.order(bounds.start(direction).cmp(at)).is_le());
        while let Some(file) = self.unopened.next_if(is_due) {
            if !file.sstable.may_have_header(self.key, self.access)? {
                return Ok(Some(file));
            }
        }
        Ok(None)
    }

    fn stream(&mut self, file: &LiveFile) -> Result<Option<PartitionStream>> {
        file.sstable.partition(self.key, self.slices, &self.rows, self.direction, self.access, &mut self.cost)
    }
}

impl Reserve<FragmentStream> for PartitionFiles<'_> {
    fn due_at_position(&mut self, position: Option<&[u8]>) -> Result<Option<FragmentStream>> {
        while let Some(file) = self.next_due(position)? {
            if let Some(found) = self.stream(file)? {
                return Ok(Some(found.fragments));
            }
        }
        Ok(None)
    }
}

/// The files of a scan.
pub(in crate::store) struct ScanFiles<'a> {
    range: &'a ScanRange,
    slices: &'a [Slice],
    direction: Direction,
    access: Access,
    unopened: Search<'a>,
    cost: ReadCost,
}

impl<'a> ScanFiles<'a> {
    pub(in crate::store) fn new(
        all: &'a FileSet,
        range: &'a ScanRange,
        slices: &'a [Slice],
        direction: Direction,
        access: Access,
    ) -> ScanFiles<'a> {
        let cost = ReadCost { sstables_skipped: all.len() as u64, ..ReadCost::default() };
        ScanFiles { range, slices, direction, access, unopened: all.within(range, slices), cost }
    }

    /// As [`PartitionFiles::cost`].
    pub(in crate::store) fn cost(&self) -> ReadCost {
        self.cost
    }
}

impl Reserve<FragmentStream> for ScanFiles<'_> {
    fn joins_within_partitions(&self) -> bool {
        false
    }

    fn due_at_partition(&mut self, key: Option<&PartitionKey>) -> Result<Option<FragmentStream>> {
        let is_due = |bounds: &Bounds| key.is_none_or(|key| bounds.tokens.0 <= key.token());
        while let Some(file) = self.unopened.next_if(is_due) {
            if file.sstable.may_matter_to_scan(self.range, self.slices) {
                self.cost.sstables_read += 1;
                self.cost.sstables_skipped -= 1;
                return file.sstable.scan(self.range.clone(), self.slices, self.direction, self.access).map(Some);
            }
        }
        Ok(None)
    }
}
