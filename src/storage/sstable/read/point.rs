//! Point lookup: reads a slice of one partition that contains at most one row.
//!
//! It returns the same result as the streams of `scan.rs` without building one: it finds and searches one block, and
//! decodes at most a header and a row. Anything more, especially a range tombstone, is left to the streams.

use trefoil_model::codec::EncodedRow;
use trefoil_model::{Deletion, Direction, PartitionKey, PointLookup, ReadCost, Result, SingleRow, Slice};

use super::cursor::{Fetch, IndexCursor};
use super::rows::begins_before;
use crate::sstable::Access;
use crate::sstable::block::{Block, Span, StaticRow};
use crate::sstable::filter::RowHash;
use crate::sstable::reader::Sstable;

/// The target of a point lookup.
#[derive(Debug, Clone)]
pub struct Point<'a> {
    /// The partition.
    pub key: &'a PartitionKey,
    /// The slice of its rows, which is expected to hold at most one.
    pub slice: Slice,
    /// The hash of the only row that can lie in the slice, or `None` if there can be several.
    pub row: Option<RowHash>,
}

impl Sstable {
    /// Looks up the point, with the same result as [`Sstable::partition`]. The file is skipped if it cannot change
    /// `seen`, the result from the other sources so far.
    pub fn point_lookup(
        &self,
        point: &Point<'_>,
        seen: &PointLookup<EncodedRow>,
        access: Access,
        cost: &mut ReadCost,
    ) -> Result<PointLookup<EncodedRow>> {
        let Point { key, slice, row } = point;
        let is_seen = || Ok::<_, trefoil_model::Error>(row.is_some() && !self.may_change(seen)?);
        let index = &mut IndexCursor::new(Fetch::Cached(access));
        // A resident filter is the cheaper test, but a paged one may cost a read.
        let matters = match self.resident() {
            Some(_) => self.may_matter_to(index, point)? && !is_seen()?,
            None => self.spans(key) && !is_seen()? && self.may_matter_to(index, point)?,
        };

        let first = if matters { self.block_of(index, point)? } else { None };
        let Some(number) = first else {
            cost.sstables_skipped += 1;
            return Ok(PointLookup::Absent);
        };

        cost.sstables_read += 1;
        let block = self.block_for(number, index, cost, row.is_some())?;
        let Some(span) = block.span(key) else { return Ok(PointLookup::Absent) };

        let from = block.seek(span, |place| place <= slice.start.bytes().as_ref());
        if block.in_force_before(from, span).is_some() {
            return Ok(PointLookup::More);
        }
        let to = block.seek(Span { start: from, ..span }, |place| place < slice.end.bytes().as_ref());
        if to > from + 1 || (to == block.len() && self.continues(index, number + 1, key, Some(&slice.end))?) {
            return Ok(PointLookup::More);
        }
        if block.has_changes(Span { start: from, end: to, ..span }) {
            return Ok(PointLookup::More);
        }

        let row = (to > from).then(|| block.decode_single_row(from)).transpose();
        let row = row.map_err(|error| index.placed(self, error, number))?;
        cost.rows += u64::from(row.is_some());
        let (deletion, static_row) = self.header(number, &block, span, index, cost)?;
        SingleRow { deletion, static_row, row }.shadowed().map(PointLookup::SingleRow)
    }

    /// Whether a lookup can see anything of this file, by its statistics and its filter.
    pub(super) fn may_matter_to(&self, index: &mut IndexCursor, point: &Point<'_>) -> Result<bool> {
        self.may_matter(index, point.key, std::slice::from_ref(&point.slice), point.row.as_slice(), Direction::Forward)
    }

    /// The block in which a lookup begins, or `None` if the point lies before the first block.
    pub(in crate::sstable) fn block_of(&self, index: &mut IndexCursor, point: &Point<'_>) -> Result<Option<u32>> {
        index.seek(self, point.key.token(), begins_before(point.key, Some(&point.slice), Direction::Forward))
    }

    /// The partition's deletion and static row. Only the latter may be in another block, if it is large.
    fn header(
        &self,
        number: u32,
        block: &Block,
        span: Span,
        index: &mut IndexCursor,
        cost: &mut ReadCost,
    ) -> Result<(Option<Deletion>, Option<EncodedRow>)> {
        if let Some(entry) = span.header {
            return block.header(entry).map_err(|error| index.placed(self, error, number));
        }

        let lost = || self.corrupt(format!("block {number} continues a partition that has no header"));
        let continued = block.continued().ok_or_else(lost)?;
        let beginning = match &continued.static_row {
            None => return Ok((continued.deletion, None)),
            Some(StaticRow::Here(row)) => return Ok((continued.deletion, Some(row.clone()))),
            Some(StaticRow::InBlock(beginning)) => *beginning,
        };

        if beginning >= number {
            return Err(lost());
        }
        let first = self.block(beginning, index, cost)?;
        let entry = first.span(&continued.key).and_then(|span| span.header).ok_or_else(lost)?;
        let (_, static_row) = first.header(entry).map_err(|error| index.placed(self, error, beginning))?;
        Ok((continued.deletion, static_row))
    }
}
