//! Point lookups: merges sources that hold at most one row of a partition, without building streams.
//!
//! The result equals that of [`super::Merge`] over sources that yield a header and at most one row. Single-row reads
//! try this path first, and fall back if a source holds more.

use super::cell::Deletion;
use super::key::ClusteringKey;
use super::merge::{Reconcile, merge_options};
use super::reconcile::merge_deletions;
use crate::Result;

/// The result of a point lookup: the content of one partition within one slice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PointLookup<R> {
    /// The source holds nothing of the partition.
    Absent,
    /// At most one row, and no range deletion.
    SingleRow(SingleRow<R>),
    /// More than one row, or a range deletion.
    More,
}

/// A partition with at most one row and no range deletion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SingleRow<R> {
    /// The partition's deletion.
    pub deletion: Option<Deletion>,
    /// Its static row.
    pub static_row: Option<R>,
    /// The row.
    pub row: Option<(ClusteringKey, R)>,
}

impl<R> PointLookup<R> {
    /// The partition's deletion, if the result is `SingleRow` and has one.
    pub fn deletion(&self) -> Option<Deletion> {
        match self {
            PointLookup::SingleRow(single) => single.deletion,
            PointLookup::Absent | PointLookup::More => None,
        }
    }

    /// How many rows it holds.
    pub fn rows(&self) -> u64 {
        match self {
            PointLookup::SingleRow(single) => u64::from(single.row.is_some()),
            PointLookup::Absent | PointLookup::More => 0,
        }
    }
}

impl<R: Reconcile> PointLookup<R> {
    /// Merges the results of two sources.
    pub fn merge(self, other: Self) -> Result<Self> {
        match (self, other) {
            (PointLookup::Absent, lookup) | (lookup, PointLookup::Absent) => Ok(lookup),
            (PointLookup::SingleRow(single), PointLookup::SingleRow(other)) => single.merge(other),
            (PointLookup::More, _) | (_, PointLookup::More) => Ok(PointLookup::More),
        }
    }
}

impl<R: Reconcile> SingleRow<R> {
    fn merge(self, other: Self) -> Result<PointLookup<R>> {
        let row = match (self.row, other.row) {
            (Some((key, _)), Some((other, _))) if key != other => return Ok(PointLookup::More),
            (Some((key, row)), Some((_, other))) => Some((key, row.merge(other)?)),
            (row, other) => row.or(other),
        };
        let deletion = merge_deletions(self.deletion, other.deletion);
        let static_row = merge_options(self.static_row, other.static_row)?;
        SingleRow { deletion, static_row, row }.shadowed().map(PointLookup::SingleRow)
    }

    /// Removes the data that the partition's deletion covers.
    pub fn shadowed(self) -> Result<Self> {
        let Some(deletion) = self.deletion else { return Ok(self) };
        let static_row = self.static_row.map(|row| row.under(deletion)).transpose()?.flatten();
        let row = match self.row {
            Some((key, row)) => row.under(deletion)?.map(|row| (key, row)),
            None => None,
        };
        Ok(SingleRow { deletion: self.deletion, static_row, row })
    }

    /// Whether it holds no deletion, no static row and no row.
    pub fn says_nothing(&self) -> bool {
        self.deletion.is_none() && self.static_row.is_none() && self.row.is_none()
    }
}
