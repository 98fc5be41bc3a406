//! Compares the visible data of a sample in the two scratch stores.
//!
//! Values, write timestamps, expiries and counter shards count. Tombstones, expired cells and dropped columns do not,
//! because either side may have purged them. A lost tombstone shows as the data that it should have covered.

use std::cmp::Ordering;

use trefoil_model::codec::EncodedRow;
use trefoil_model::{CellKind, ClusteringKey, Fragment, LiveColumns, PartitionKey, Result, Row, Stream, Token};
use trefoil_storage::store::{PinnedRows, Store};

use super::plan::Sample;
use super::scratch::Scratch;
use super::{FRAGMENTS_PER_PACE, Pace};

/// The result for one sample.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Comparison {
    /// The rows that are visible on either side, static rows included.
    pub rows: u64,
    /// The rows that only the reference has.
    pub missing: u64,
    /// The rows that only the restore has.
    pub extra: u64,
    /// The rows that both have, with different cells.
    pub changed: u64,
    /// The token of the first difference.
    pub first: Option<Token>,
}

/// Compares a sample as of `now_s`, which must not be before any compaction of either side. `live` has the table's
/// columns, if any was ever dropped.
pub fn compare(
    scratch: &Scratch,
    sample: &Sample,
    (now_s, live): (i64, Option<&LiveColumns>),
    pace: Pace<'_>,
) -> Result<Comparison> {
    let open = |store: &Store| {
        let rows = store.reader().pin_rows(sample.table, sample.tokens.clone());
        rows.map(|rows| Visible { rows, now_s, live, partition: None, count: 0 })
    };
    let mut reference = open(&scratch.reference)?;
    let mut restored = open(&scratch.restored)?;
    let mut expected = reference.next(pace)?;
    let mut found = restored.next(pace)?;

    let mut result = Comparison::default();
    loop {
        let (order, token, is_equal) = match (&expected, &found) {
            (None, None) => return Ok(result),
            (Some((place, row)), Some((other, other_row))) => {
                (place.cmp(other), place.min(other).0.token(), place == other && row == other_row)
            }
            (Some((place, _)), None) => (Ordering::Less, place.0.token(), false),
            (None, Some((place, _))) => (Ordering::Greater, place.0.token(), false),
        };

        result.rows += 1;
        if !is_equal {
            result.first.get_or_insert(token);
            match order {
                Ordering::Less => result.missing += 1,
                Ordering::Greater => result.extra += 1,
                Ordering::Equal => result.changed += 1,
            }
        }

        if order.is_le() {
            expected = reference.next(pace)?;
        }
        if order.is_ge() {
            found = restored.next(pace)?;
        }
    }
}

/// The primary key of a row. A static row has no clustering key.
type RowKey = (PartitionKey, Option<ClusteringKey>);

/// The visible rows of one side, in order.
struct Visible<'a> {
    rows: PinnedRows,
    now_s: i64,
    live: Option<&'a LiveColumns>,
    partition: Option<PartitionKey>,
    count: u64,
}

impl Visible<'_> {
    fn next(&mut self, pace: Pace<'_>) -> Result<Option<(RowKey, Row)>> {
        while let Some(fragment) = self.rows.next()? {
            self.count += 1;
            if self.count.is_multiple_of(FRAGMENTS_PER_PACE) {
                pace()?;
            }

            let (key, row) = match fragment {
                Fragment::Partition(header) => {
                    self.partition = Some(header.key);
                    (None, header.static_row)
                }
                Fragment::Row(key, row) => (Some(key), Some(row)),
                Fragment::Change(..) => continue,
            };

            let (Some(partition), Some(row)) = (&self.partition, row) else { continue };
            let row = self.visible_part(&row)?;
            if !row.is_empty() {
                return Ok(Some(((partition.clone(), key), row)));
            }
        }
        Ok(None)
    }

    /// The merge has already removed whatever a tombstone covers.
    fn visible_part(&self, row: &EncodedRow) -> Result<Row> {
        let mut row = row.decode()?;
        let now_s = self.now_s;
        if let Some(live) = self.live {
            row.retain_columns(live);
        }

        row.deletion = None;
        row.marker = row.marker.filter(|marker| marker.is_live_at(now_s));
        row.cells.retain_mut(|(_, cell)| {
            if let CellKind::Counter(counter) = &mut cell.kind {
                counter.forget_deletion();
            }
            cell.is_live_at(now_s)
        });
        row.complex.retain_mut(|(_, complex)| {
            complex.deletion = None;
            complex.cells.retain(|(_, cell)| cell.is_live_at(now_s));
            !complex.is_empty()
        });
        Ok(row)
    }
}
