//! Compares one live partition with its old data.
//!
//! Each row is merged twice: by timestamps, as the store would, and with the old row made older than everything, which
//! is the order in which they were written. The two must show the same.

use std::collections::BTreeMap;

use trefoil_model::codec::EncodedRow;
use trefoil_model::list::{has_removal_mark, removal_mark};
use trefoil_model::reconcile::{merge_rows, shadow_row};
use trefoil_model::{ClusteringKey, Complex, Deletion, Fragment, LiveColumns, Result, Row, Stream, Timestamp};

use super::WITHHELD_BYTES_MAX;
use super::live::LivePartition;
use crate::restore::adapter::{Deletions, Elements, remove_elements};
use crate::restore::partitions::{visible, with_timestamp};

/// This many withheld rows or bounds exceed [`WITHHELD_BYTES_MAX`], so further ones need not be remembered.
const ITEMS_MAX: usize = WITHHELD_BYTES_MAX / 2;

/// The rows of one partition that both sides have written or deleted.
#[derive(Debug, Default)]
pub struct PartitionOverlap {
    pub(super) rows: u64,
    /// The rows that the merge would change.
    pub(super) changed: Vec<ChangedRow>,
    /// The partition and range deletions of the old partition.
    pub(super) deletions: Deletions,
    /// Whether these would remove live values.
    pub(super) deletes_live_values: bool,
    /// The old list elements whose values the live rows have removed.
    pub(super) elements: BTreeMap<Option<ClusteringKey>, Elements>,
}

#[derive(Debug)]
pub(super) struct ChangedRow {
    /// `None` is the static row.
    pub(super) key: Option<ClusteringKey>,
    pub(super) has_old_row: bool,
    /// Whether an old value or deletion would win over a later one. Otherwise the row only gains old values.
    pub(super) is_inverted: bool,
}

impl PartitionOverlap {
    /// Compares `live` with the merged stream of its `old` data, as readers see these columns at `now_s`.
    pub fn of(
        live: &LivePartition,
        mut old: impl Stream<EncodedRow>,
        columns: &LiveColumns,
        now_s: i64,
    ) -> Result<PartitionOverlap> {
        let mut walk = Walk { live, columns, now_s, old_deletion: None, found: PartitionOverlap::default() };
        let mut live_keys = live.rows.keys().flatten().peekable();
        while walk.found.changed.len() <= live.rows.len() + ITEMS_MAX
            && let Some(fragment) = old.next()?
        {
            let position = match &fragment {
                Fragment::Partition(_) => &[][..],
                Fragment::Row(key, _) => &key.bytes()[..],
                Fragment::Change(bound, _) => &bound.bytes()[..],
            };
            while let Some(key) = live_keys.next_if(|key| key.bytes()[..] < *position) {
                walk.row(Some(key.clone()), None)?;
            }

            match fragment {
                Fragment::Partition(header) => {
                    walk.found.deletions.partition = header.deletion;
                    walk.old_deletion = header.deletion;
                    walk.row(None, header.static_row)?;
                }
                Fragment::Row(key, row) => {
                    live_keys.next_if_eq(&&key);
                    walk.row(Some(key), Some(row))?;
                }
                Fragment::Change(bound, deletion) => {
                    walk.old_deletion = walk.found.deletions.partition.max(deletion);
                    if walk.found.deletions.changes.len() <= ITEMS_MAX {
                        walk.found.deletions.changes.insert(bound, deletion);
                    }
                }
            }
        }

        live_keys.try_for_each(|key| walk.row(Some(key.clone()), None))?;
        Ok(walk.found)
    }

    /// Whether a row would combine old and live values, which is wrong if a conditional write has changed it.
    pub fn combines_values(&self) -> bool {
        self.changed.iter().any(|row| !row.is_inverted)
    }
}

struct Walk<'a> {
    live: &'a LivePartition,
    columns: &'a LiveColumns,
    pub now_s: i64,
    /// The old partition or range deletion at the current position.
    old_deletion: Option<Deletion>,
    found: PartitionOverlap,
}

impl Walk<'_> {
    fn row(&mut self, key: Option<ClusteringKey>, old: Option<EncodedRow>) -> Result<()> {
        let live = self.live.rows.get(&key);
        let live_deletion = self.live.covering(key.as_ref());
        let has_old_row = old.is_some();
        let is_shared = if live.is_some() {
            has_old_row || self.old_deletion.is_some()
        } else {
            has_old_row && live_deletion.is_some()
        };
        if !is_shared {
            return Ok(());
        }

        let mut old = old.as_ref().map(EncodedRow::decode).transpose()?.unwrap_or_default();
        let live = live.map(EncodedRow::decode).transpose()?.unwrap_or_default();
        let removed = removed_by_value(&old, &live, self.now_s);
        if !removed.is_empty() {
            remove_elements(&mut old, &removed);
            self.found.elements.insert(key.clone(), removed);
        }

        let both_deletions = live_deletion.max(self.old_deletion);
        let oldest = with_timestamp(self.shown(old.clone(), None), Timestamp::MIN);
        let in_order = self.shown(merge_rows(oldest, live.clone()), live_deletion);
        let by_timestamp = self.shown(merge_rows(old, live.clone()), both_deletions);
        let present = self.shown(live.clone(), live_deletion);

        self.found.rows += 1;
        let is_inverted = by_timestamp != in_order;
        if is_inverted || in_order.cells != present.cells || in_order.complex != present.complex {
            self.found.deletes_live_values |= self.shown(live, both_deletions) != present;
            self.found.changed.push(ChangedRow { key, has_old_row, is_inverted });
        }
        Ok(())
    }

    /// The row as a reader sees it under a deletion, without timestamps.
    fn shown(&self, row: Row, deletion: Option<Deletion>) -> Row {
        let left = match deletion {
            Some(deletion) => shadow_row(row, deletion),
            None => Some(row),
        };
        left.and_then(|row| visible(row, self.columns, self.now_s)).unwrap_or_default()
    }
}

/// The elements of `old` for whose values `live` has a removal mark. A mark that `old` also has does not count: a
/// rewind or an earlier undo has copied it, and the element was added after it.
fn removed_by_value(old: &Row, live: &Row, now_s: i64) -> Elements {
    let mut removed = Elements::new();
    if !has_removal_mark(live) {
        return removed;
    }

    for (id, column) in &old.complex {
        let Some(later) = live.complex(*id) else { continue };
        for (path, cell) in &column.cells {
            let Some(mark) = cell.value_at(now_s).map(|value| removal_mark(value)) else { continue };
            let marked_at = |column: &Complex| {
                let at = column.cells.binary_search_by(|(path, _)| path.cmp(&mark)).ok()?;
                Some(column.cells[at].1.timestamp)
            };
            if marked_at(later) > marked_at(column) {
                removed.insert((*id, path.clone()));
            }
        }
    }
    removed
}
