//! The rows of one partition that a revert may change. Records and rows outside them are not decoded.
//!
//! A scope may include more rows than the selected records touch, so it can be coarsened to limit its size.

use trefoil_model::codec::CheckedRecord;
use trefoil_model::{ClusteringKey, RangeDeletion, Result, Slice};

/// More slices than this are merged with their neighbours.
const SLICES_MAX: usize = if cfg!(test) { 4 } else { 1 << 14 };

#[derive(Default)]
pub(super) struct Scope {
    pub(super) has_static: bool,
    /// The included slices. The first `joined` of them ascend, and do not overlap.
    slices: Vec<Slice>,
    joined: usize,
}

impl Scope {
    /// Includes the rows of a selected record.
    pub(super) fn add(&mut self, record: &CheckedRecord) -> Result<()> {
        let mutation = record.mutation()?;
        self.has_static |= mutation.static_row.is_some() || mutation.deletion.is_some();
        if mutation.deletion.is_some() {
            self.push(Slice::all());
            return Ok(());
        }

        for range in mutation.ranges()? {
            self.push(Slice { start: range.start, end: range.end });
        }
        for row in mutation.rows {
            self.push(Slice::one(&ClusteringKey::from_bytes(record.bytes().slice_ref(row?.0))?));
        }
        Ok(())
    }

    fn push(&mut self, slice: Slice) {
        self.slices.push(slice);
        if self.slices.len() >= 2 * SLICES_MAX {
            self.join();
        }
    }

    /// Must be called between the last [`Scope::add`] and any query.
    pub(super) fn join(&mut self) {
        if self.joined == self.slices.len() {
            return;
        }

        self.slices.sort_by(|one, other| one.start.cmp(&other.start));
        self.slices = Slice::joined(&self.slices);
        if self.slices.len() > SLICES_MAX {
            let span = |pair: &[Slice]| Slice { start: pair[0].start.clone(), end: pair[pair.len() - 1].end.clone() };
            self.slices = self.slices.chunks(2).map(span).collect();
        }
        self.joined = self.slices.len();
    }

    pub(super) fn slices(&self) -> &[Slice] {
        &self.slices
    }

    pub(super) fn has_row(&self, key: &[u8]) -> bool {
        self.overlaps(key, key)
    }

    pub(super) fn meets(&self, range: &RangeDeletion) -> bool {
        self.overlaps(range.start.bytes(), range.end.bytes())
    }

    fn overlaps(&self, start: &[u8], end: &[u8]) -> bool {
        let next = self.slices.partition_point(|slice| slice.end.bytes()[..] <= *start);
        self.slices.get(next).is_some_and(|slice| slice.start.bytes()[..] < *end)
    }

    /// Whether a record writes or deletes any of these rows.
    pub(super) fn is_touched_by(&self, record: &CheckedRecord) -> Result<bool> {
        let mutation = record.mutation()?;
        if mutation.deletion.is_some() || (self.has_static && mutation.static_row.is_some()) {
            return Ok(true);
        }

        for row in mutation.rows.clone() {
            if self.has_row(row?.0) {
                return Ok(true);
            }
        }
        Ok(mutation.ranges()?.iter().any(|range| self.meets(range)))
    }
}
