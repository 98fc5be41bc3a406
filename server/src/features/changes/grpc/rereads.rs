//! The view of rows: which rows to read for pulled mutations, and the events for the answers.
//!
//! **Invariant:** a page deletes no further than it has read. If the next page never comes, no surviving row is lost.

use std::collections::BTreeMap;

use tonic::Status;
use trefoil_cluster::requests::ReadTarget;
use trefoil_convert::key::disjoint;
use trefoil_model::codec::mutation::MutationParts;
use trefoil_model::{
    Bound, ClusteringKey, ColumnKind, Fragment, PageEnd, PagePosition, PartitionKey, Row, Slice, Table, Target,
};

use super::encoder::{Encoder, undecodable};
use super::pages::{add_visible, bound_at};
use crate::coordinate::fragments::{FragmentPage, FragmentRead};

/// The most rows that one command names.
const KEYS_MAX: usize = 64;

/// A read of changed rows in one partition.
pub(super) struct Reread {
    partition: PartitionKey,
    /// Whether it also delivers the static row.
    has_statics: bool,
    rows: Rows,
}

enum Rows {
    /// The keys, in ascending order. There are none if only the static row has changed.
    Keys(Vec<ClusteringKey>),
    DeletedRange(Slice),
    DeletedPartition,
}

/// The parts of one partition that its mutations touch.
#[derive(Default)]
struct Touched {
    is_deleted: bool,
    has_statics: bool,
    ranges: Vec<Slice>,
    keys: Vec<ClusteringKey>,
}

/// The reads that cover each changed row once. They depend only on the mutations, so positions can count them.
pub(super) fn plan(table: &Table, mutations: Vec<MutationParts>) -> Result<Vec<Reread>, Status> {
    let has_one_row = table.clustering().next().is_none();
    let has_static_columns = table.columns.iter().any(|column| column.kind == ColumnKind::Static);

    let mut partitions = BTreeMap::<PartitionKey, Touched>::new();
    for mutation in mutations {
        let touched = partitions.entry(mutation.key).or_default();
        if has_one_row {
            touched.keys.push(ClusteringKey::encode(&[], &[]).map_err(undecodable)?);
            continue;
        }

        touched.is_deleted |= mutation.deletion.is_some();
        touched.has_statics |= mutation.deletion.is_some() || mutation.static_row.is_some();
        touched.ranges.extend(mutation.ranges.into_iter().map(|range| Slice { start: range.start, end: range.end }));
        touched.keys.extend(mutation.rows.into_iter().map(|(key, _)| key));
    }

    let mut rereads = Vec::with_capacity(partitions.len());
    for (partition, touched) in partitions {
        let has_statics = touched.has_statics && has_static_columns;
        for (index, rows) in touched.divide().into_iter().enumerate() {
            rereads.push(Reread { partition: partition.clone(), has_statics: has_statics && index == 0, rows });
        }
    }
    Ok(rereads)
}

impl Touched {
    fn divide(self) -> Vec<Rows> {
        let Touched { is_deleted, has_statics, ranges, mut keys } = self;
        if is_deleted {
            return vec![Rows::DeletedPartition];
        }

        let ranges = disjoint(ranges);
        keys.sort_unstable();
        keys.dedup();
        keys.retain(|key| {
            let next = ranges.partition_point(|range| range.end.bytes() < key.bytes());
            ranges.get(next).is_none_or(|range| key.bytes() < range.start.bytes())
        });

        let mut all: Vec<Rows> = ranges.into_iter().map(Rows::DeletedRange).collect();
        all.extend(keys.chunks(KEYS_MAX).map(|keys| Rows::Keys(keys.to_vec())));
        if all.is_empty() && has_statics {
            all.push(Rows::Keys(Vec::new()));
        }
        all
    }
}

impl Reread {
    /// Its size, without the bytes that it shares with the mutations.
    pub(super) fn bytes(&self) -> usize {
        let key_bytes = if let Rows::Keys(keys) = &self.rows { size_of_val(keys.as_slice()) } else { 0 };
        size_of::<Reread>() + key_bytes
    }

    /// The command for its next page.
    pub(super) fn command(&self, after: Option<PagePosition>, rows_max: usize, bytes_max: usize) -> FragmentRead {
        let (slices, rows_max, bytes_max) = match &self.rows {
            // Even the shortest page has the static row.
            Rows::Keys(keys) if keys.is_empty() => (vec![Slice::all()], 1, 1),
            Rows::Keys(keys) => (keys.iter().map(Slice::one).collect(), keys.len() + 1, bytes_max),
            Rows::DeletedRange(range) => (vec![range.clone()], rows_max, bytes_max),
            Rows::DeletedPartition => (vec![Slice::all()], rows_max, bytes_max),
        };
        let target = ReadTarget { target: Target::Partition(self.partition.clone()), slices };
        FragmentRead { target, after, rows_max, bytes_max }
    }

    /// Adds the events for the page that starts at `after`. Returns where the next one starts, if any is needed.
    pub(super) fn add_events(
        &self,
        encoder: &mut Encoder<'_>,
        after: Option<&PagePosition>,
        page: &FragmentPage,
    ) -> Result<Option<PagePosition>, Status> {
        let end = if let PageEnd::At(end) = &page.answer.end { Some(end) } else { None };
        let read =
            Slice { start: after.map_or_else(Bound::bottom, bound_at), end: end.map_or_else(Bound::top, bound_at) };

        if matches!(self.rows, Rows::DeletedPartition) && after.is_none() && read == Slice::all() {
            encoder.delete(&self.partition, None, None)?;
            add_visible(encoder, page, None)?;
            return Ok(None);
        }

        if self.has_statics && after.is_none() {
            let stored = match page.answer.fragments.first() {
                Some(Fragment::Partition(header)) => header.static_row.as_ref(),
                _ => None,
            };
            let row = stored.map(|row| encoder.decode(row)).transpose()?.unwrap_or_default();
            encoder.current_row(&self.partition, None, &row, page.now_s)?;
        }

        let has_more = match &self.rows {
            Rows::Keys(keys) => self.add_keys(encoder, keys, &read, page)?,
            Rows::DeletedRange(range) => self.add_range(encoder, range, &read, page)?,
            Rows::DeletedPartition => self.add_range(encoder, &Slice::all(), &read, page)?,
        };
        Ok(end.filter(|_| has_more).cloned())
    }

    /// Adds each of `keys` within `read`: its row, or its deletion if it is not visible. Returns whether more keys
    /// follow.
    fn add_keys(
        &self,
        encoder: &mut Encoder<'_>,
        keys: &[ClusteringKey],
        read: &Slice,
        page: &FragmentPage,
    ) -> Result<bool, Status> {
        for key in keys.iter().filter(|key| key.bytes() > read.start.bytes()) {
            if key.bytes() > read.end.bytes() {
                return Ok(true);
            }

            let stored = page.answer.fragments.iter().find_map(|fragment| match fragment {
                Fragment::Row(found, row) if found == key => Some(row),
                _ => None,
            });
            let row: Row = stored.map(|row| encoder.decode(row)).transpose()?.unwrap_or_default();
            match row.is_visible_at(page.now_s) {
                true => encoder.current_row(&self.partition, Some(key), &row, page.now_s)?,
                false => encoder.delete(&self.partition, Some(key), None)?,
            }
        }
        Ok(false)
    }

    /// Deletes the part of `range` within `read`, and adds its surviving rows. Returns whether more of the range
    /// follows.
    fn add_range(
        &self,
        encoder: &mut Encoder<'_>,
        range: &Slice,
        read: &Slice,
        page: &FragmentPage,
    ) -> Result<bool, Status> {
        let start = Ord::max(&range.start, &read.start);
        let end = Ord::min(&range.end, &read.end);
        encoder.delete_range(&self.partition, start, end, None)?;

        add_visible(encoder, page, Some(&self.partition))?;
        Ok(read.end < range.end)
    }
}
