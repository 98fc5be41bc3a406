//! Decides from an SSTable's metadata whether a read can skip it.
//!
//! ```text
//! keys         the partition or token range is outside first .. last
//! filter       the partition is absent; or, for single-row reads, all the rows are absent and the partition has no
//!              partition-level data (filter.rs)
//! clustering   no slice intersects least .. greatest, and the "must read" flag is not set
//! timestamps   all data is older than a partition deletion found elsewhere; or than a range tombstone, which skips
//!              only the blocks in that range; or than every part of the single row being read
//! ```
//!
//! **Invariant:** a read returns the same bytes with and without skipping. The clustering bounds include both ends of
//! every range tombstone, and a partition deletion or static row disables skipping by clustering (tests `b004_*`,
//! `b023_*`). Only data *strictly* older than a deletion is skipped, because of two deletions with the same timestamp,
//! the one with the later local deletion time must be returned.

use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::row::view::{KindView, Part, RowView};
use trefoil_model::{Deletion, Direction, PartitionKey, PointLookup, Result, ScanRange, SingleRow, Slice};

use super::cursor::{Fetch, IndexCursor};
use super::rows::begins_before;
use crate::sstable::Access;
use crate::sstable::filter::RowHash;
use crate::sstable::reader::Sstable;

impl Sstable {
    /// Whether a read of these slices of the partition can see any data of this file. If each slice is a single row,
    /// `rows` holds their hashes; otherwise it is empty.
    pub(super) fn may_matter(
        &self,
        index: &mut IndexCursor,
        key: &PartitionKey,
        slices: &[Slice],
        rows: &[RowHash],
        direction: Direction,
    ) -> Result<bool> {
        if !self.spans(key) || !self.may_hold(slices) {
            return Ok(false);
        }

        let token = key.token();
        if rows.is_empty() || slices.is_empty() {
            // Every leaf with a part of the partition has its key in its filter. Ask the one in which the read starts.
            let first = if direction == Direction::Forward { slices.first() } else { slices.last() };
            let leaf = index.leaf_at(self, token, begins_before(key, first, direction))?;
            return Ok(leaf.is_some_and(|leaf| leaf.filter.may_hold_partition(token)));
        }

        // Each row can be in one leaf only.
        let mut asked = None;
        for slice in slices {
            if let Some(leaf) = index.leaf_at(self, token, begins_before(key, Some(slice), Direction::Forward))?
                && asked.replace(leaf.first) != Some(leaf.first)
                && leaf.filter.may_concern_rows(token, rows)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether the filter admits the partition.
    pub(in crate::sstable) fn filter_admits_partition(
        &self,
        index: &mut IndexCursor,
        key: &PartitionKey,
    ) -> Result<bool> {
        let leaf = index.leaf_at(self, key.token(), begins_before(key, None, Direction::Forward))?;
        Ok(leaf.is_some_and(|leaf| leaf.filter.may_hold_partition(key.token())))
    }

    /// Whether the partition may have anything but rows in the leaf of `block`. Most files have only rows, which their
    /// statistics show; only for the others is the filter asked.
    pub(super) fn may_have_more_than_rows(
        &self,
        index: &mut IndexCursor,
        block: u32,
        key: &PartitionKey,
    ) -> Result<bool> {
        let has_more = self.stats.must_read || self.stats.tombstones > 0;
        Ok(has_more && index.leaf_of(self, block)?.filter.may_know_more_than_rows(key.token()))
    }

    /// Whether a read of these slices of the partitions in the range can see anything of this file.
    pub fn may_matter_to_scan(&self, range: &ScanRange, slices: &[Slice]) -> bool {
        let Some((first, last)) = &self.stats.keys else { return false };
        let after = range.tokens.after;
        let up_to = range.tokens.up_to;
        let is_behind = after.is_some_and(|after| last.token() <= after)
            || range.after.as_ref().is_some_and(|(token, key)| (last.token(), last.bytes()) <= (*token, key));
        let is_before = up_to.is_some_and(|up_to| first.token() > up_to);
        !is_behind && !is_before && self.may_hold(slices)
    }

    /// Whether all the file's data is strictly older than a deletion that was found elsewhere. The data within the
    /// deletion's range is then shadowed without a trace.
    pub fn is_older_than(&self, deletion: Deletion) -> bool {
        self.stats.timestamps.is_none_or(|(_, newest)| newest < deletion.timestamp)
    }

    /// Whether it may have a deletion or a static row of the partition. The answer is the same at every call.
    pub(crate) fn may_have_header(&self, key: &PartitionKey, access: Access) -> Result<bool> {
        if !self.stats.must_read {
            return Ok(false);
        }
        let mut index = IndexCursor::new(Fetch::Cached(access));
        let leaf = index.leaf_at(self, key.token(), begins_before(key, None, Direction::Forward))?;
        Ok(leaf.is_some_and(|leaf| leaf.filter.may_know_more_than_rows(key.token())))
    }

    /// Whether this file may change `seen`, the single requested row as the other sources have it.
    ///
    /// It cannot if all of the following hold, because each part that the file may have of the row then loses to a
    /// later one:
    ///
    /// - The file has no tombstones and no static rows.
    /// - All its data is older than every part of that row.
    /// - The row has a marker, and a cell that is not a counter for each column that occurs in the file's rows.
    pub(super) fn may_change(&self, seen: &PointLookup<EncodedRow>) -> Result<bool> {
        let PointLookup::SingleRow(SingleRow { row: Some((_, row)), .. }) = seen else { return Ok(true) };
        let (Some((_, newest)), Some(columns)) = (self.stats.timestamps, &self.stats.row_columns) else {
            return Ok(true);
        };

        if self.stats.must_read || self.stats.tombstones > 0 {
            return Ok(true);
        }

        let RowView { marker, parts, .. } = row.view()?;
        if marker.is_none_or(|marker| marker.timestamp <= newest) {
            return Ok(true);
        }

        let mut missing = columns.iter().peekable();
        for part in parts {
            let Part::Cell(cell) = part? else { break };
            if matches!(cell.kind, KindView::Counter(_)) || cell.timestamp <= newest {
                return Ok(true);
            }
            missing.next_if(|column| **column == cell.column);
        }
        Ok(missing.peek().is_some())
    }

    fn may_hold(&self, slices: &[Slice]) -> bool {
        let Some((least, greatest)) = &self.stats.clustering else { return self.stats.must_read };
        let meets = |slice: &Slice| slice.start.bytes() < greatest && least < slice.end.bytes();
        self.stats.must_read || slices.iter().any(meets)
    }
}
