//! The stored content of one item, and the decision whether a replica lacks a part of another replica's content.

use trefoil_model::codec::EncodedRow;
use trefoil_model::reconcile::{expire_row, lacking, merge_rows};
use trefoil_model::{
    Bound, CellKind, Deletion, Error, Fragment, Mutation, RangeDeletion, Result, Row, Slice, Timestamp, fingerprint,
    wire_struct,
};
use trefoil_storage::store::Store;
use trefoil_storage::store::digest::Walk;

use super::items::{Place, Position, SEEK_BYTES};
use super::plan::Scope;
use super::wire::{Body, Hash};
use crate::coordinator::Unseen;

/// An item with all its tombstones, including those that hashes leave out: they may be the only evidence that another
/// replica's row is deleted.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Content {
    /// For a row, the partition or range tombstone that covers it. For a tombstone, the tombstone itself.
    cover: Option<Deletion>,
    row: Option<Row>,
    /// For a bound: where the range tombstone that is in force from it ends.
    end: Option<Bound>,
}

/// A summary of a [`Content`] that is not empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Version {
    pub(super) hash: Hash,
    /// A hash of the live data alone, which purging does not change.
    pub(super) live: Hash,
    /// The highest timestamp, and the highest timestamp of a tombstone. Versions are offered in descending order.
    pub(super) newest: (i64, Option<i64>),
}

wire_struct!(Content { cover, row, end });
wire_struct!(Version { hash, live, newest });

/// How a replica's item relates to an offered one.
pub(super) struct Comparison {
    /// The data that the replica lacks.
    pub(super) missing: Option<Mutation>,
    /// Whether the replica may have data that the offer lacks.
    pub(super) has_more: bool,
    /// Whether both have a cell with the same timestamp and different values.
    pub(super) is_tied: bool,
}

impl Content {
    pub(super) fn read(store: &Store, scope: &Scope, position: &Position, read_bytes: &mut u64) -> Result<Content> {
        let slice = match &position.place {
            Place::Deletion | Place::Static => None,
            Place::Row(key) => Some(Slice::one(key)),
            Place::Bound(bound) => Some(Slice { start: bound.clone(), end: Bound::top() }),
        };

        let mut content = Content::default();
        read_partition(store, scope, position, slice, read_bytes, |fragment| {
            match (&position.place, fragment) {
                (Place::Bound(_), Fragment::Partition(_)) => {}
                (Place::Bound(start), Fragment::Change(at, deletion)) if at == *start => content.cover = deletion,
                (Place::Bound(_), Fragment::Change(at, _)) => {
                    content.end = content.cover.map(|_| at);
                    return Ok(false);
                }
                (Place::Bound(_), Fragment::Row(..)) => return Ok(content.cover.is_some()),
                (place, Fragment::Partition(header)) => {
                    content.cover = header.deletion;
                    let static_row = header.static_row.filter(|_| *place == Place::Static);
                    content.row = static_row.map(|row| row.decode()).transpose()?;
                }
                (_, Fragment::Change(_, deletion)) => content.cover = content.cover.max(deletion),
                (_, Fragment::Row(_, row)) => content.row = Some(row.decode()?),
            }
            Ok(true)
        })?;
        Ok(content)
    }

    /// A summary of the content as of `now_s`; `None` if there is no data.
    pub(super) fn version(&self, now_s: i64) -> Result<Option<Version>> {
        let whole = self.merged(now_s, true);
        let Some(newest) = whole.newest_timestamp() else { return Ok(None) };

        let columns = whole.complex.iter().filter_map(|(_, complex)| complex.deletion);
        let cells = whole.all_cells().filter(|(_, cell)| !cell.is_live_at(now_s)).map(|(_, cell)| cell.timestamp.0);
        let tombstone = columns.chain(whole.deletion).map(|deletion| deletion.timestamp.0).chain(cells).max();

        let live = normal(&whole, Unseen { now_s, below: Some(Timestamp(i64::MAX)) })?;
        let live = Hash(live.map_or(0, |row| fingerprint(row.bytes()) as u64));
        Ok(Some(Version { hash: Hash(fingerprint(&self.encode()) as u64), live, newest: (newest.0, tombstone) }))
    }

    pub(super) fn newest(&self) -> Option<Timestamp> {
        self.row.as_ref().and_then(Row::newest_timestamp).max(self.cover.map(|cover| cover.timestamp))
    }

    /// The row as of `now_s`, with or without the covering tombstone as its own deletion.
    pub(super) fn merged(&self, now_s: i64, with_cover: bool) -> Row {
        let cover = Row { deletion: self.cover.filter(|_| with_cover), ..Row::default() };
        expire_row(merge_rows(self.row.clone().unwrap_or_default(), cover), now_s)
    }

    /// Compares this offer with the replica's data. A tombstone that `unseen` hides is missing only if it covers live
    /// data.
    pub(super) fn compare(
        &self,
        store: &Store,
        scope: &Scope,
        position: &Position,
        unseen: Unseen,
        read_bytes: &mut u64,
    ) -> Result<Comparison> {
        let mut mutation = Mutation::new(scope.table, position.partition.clone());
        let visible_cover = unseen.deletion(self.cover);
        let mut has_more = true;
        let mut is_tied = false;

        match (&position.place, &self.row, &self.end) {
            (Place::Deletion, None, None) => {
                let own = Content::read(store, scope, position, read_bytes)?;
                mutation.deletion = visible_cover.filter(|_| visible_cover > own.cover);
            }
            (Place::Bound(start), None, Some(end)) if start < end => {
                let range =
                    visible_cover.map(|deletion| RangeDeletion { start: start.clone(), end: end.clone(), deletion });
                if let Some(range) = range
                    && !has_range(store, scope, position, &range, read_bytes)?
                {
                    mutation.ranges.push(range);
                }
            }
            (place, row, None) if *place == Place::Static && row.as_ref().is_none_or(may_be_static) => {
                let own = Content::read(store, scope, position, read_bytes)?;
                is_tied = self.ties_with(&own, position, unseen.now_s);
                let mut missing;
                (missing, has_more) = self.compare_rows(&own, unseen)?;
                mutation.deletion = missing.deletion.take();
                mutation.static_row = Some(missing).filter(|row| !row.is_empty());
            }
            (Place::Row(key), _, None) => {
                let own = Content::read(store, scope, position, read_bytes)?;
                is_tied = self.ties_with(&own, position, unseen.now_s);
                let missing;
                (missing, has_more) = self.compare_rows(&own, unseen)?;
                mutation.rows.extend((!missing.is_empty()).then(|| (key.clone(), missing)));
            }
            _ => return Err(Error::invalid("offered row", "its content does not match its position")),
        }

        Ok(Comparison { missing: Some(mutation).filter(|mutation| !mutation.is_empty()), has_more, is_tied })
    }

    fn ties_with(&self, own: &Content, position: &Position, now_s: i64) -> bool {
        let versions = [self, own].map(|content| ((), content.merged(now_s, true)));
        !position.row_key().ties(&versions).is_empty()
    }

    /// The parts of this row that `own` lacks, and whether `own` has more.
    fn compare_rows(&self, own: &Content, unseen: Unseen) -> Result<(Row, bool)> {
        let own = own.merged(unseen.now_s, true);
        let offered = self.merged(unseen.now_s, true);
        let has_more = merge_rows(own.clone(), offered.clone()) != offered;
        // A covering tombstone that hashes include is healed as an item of its own.
        let merged = merge_rows(own.clone(), self.merged(unseen.now_s, unseen.deletion(self.cover).is_none()));
        let is_complete = normal(&merged, unseen)? == normal(&own, unseen)?;
        Ok((if is_complete { Row::default() } else { lacking(&merged, &own) }, has_more))
    }
}

/// Whether a mutation has live data that a tombstone below `limit` could have covered.
pub(super) fn has_live_data_below(mutation: &Mutation, limit: Timestamp, now_s: i64) -> bool {
    mutation.static_row.iter().chain(mutation.rows.iter().map(|(_, row)| row)).any(|row| {
        let is_live = |kind: &CellKind| !matches!(kind, CellKind::Tombstone { .. } | CellKind::Expired { .. });
        row.marker.is_some_and(|marker| marker.is_live_at(now_s) && marker.timestamp < limit)
            || row.all_cells().any(|(_, cell)| is_live(&cell.kind) && cell.timestamp < limit)
    })
}

fn may_be_static(row: &Row) -> bool {
    row.marker.is_none() && row.deletion.is_none()
}

fn normal(row: &Row, unseen: Unseen) -> Result<Option<EncodedRow>> {
    if row.is_empty() { Ok(None) } else { unseen.row(EncodedRow::encode(row)) }
}

/// Whether the replica has this range tombstone, or a newer one, over its whole length.
fn has_range(
    store: &Store,
    scope: &Scope,
    position: &Position,
    range: &RangeDeletion,
    read_bytes: &mut u64,
) -> Result<bool> {
    let slice = Slice { start: range.start.clone(), end: range.end.clone() };

    let mut is_covered = false;
    read_partition(store, scope, position, Some(slice), read_bytes, |fragment| {
        match fragment {
            Fragment::Partition(header) => {
                is_covered = header.deletion.is_some_and(|deletion| deletion.covers(range.deletion.timestamp));
                return Ok(!is_covered);
            }
            Fragment::Change(at, deletion) if at < range.end => {
                is_covered = (is_covered || at == range.start) && deletion >= Some(range.deletion);
            }
            Fragment::Change(..) | Fragment::Row(..) => {}
        }
        Ok(is_covered)
    })?;
    Ok(is_covered)
}

/// Visits the header of the position's partition and one slice of it, while `visit` returns true.
fn read_partition(
    store: &Store,
    scope: &Scope,
    position: &Position,
    slice: Option<Slice>,
    read_bytes: &mut u64,
    mut visit: impl FnMut(Fragment<EncodedRow>) -> Result<bool>,
) -> Result<()> {
    let slices = Vec::from_iter(slice.filter(|slice| !slice.is_empty()));
    let first = Some((&position.partition, &slices[..]));
    let walk = Walk { table: scope.table, tokens: scope.tokens, first, continues: false, now_s: scope.unseen.now_s };
    *read_bytes += SEEK_BYTES;

    store.reader().walk(&walk, |fragment| {
        if let Fragment::Row(_, row) = &fragment {
            *read_bytes += row.bytes().len() as u64;
        }
        visit(fragment)
    })
}
