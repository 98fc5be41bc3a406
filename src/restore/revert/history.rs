//! Divides the records of one partition into those that stay and those that are removed, and compares the results.

use std::collections::{BTreeMap, BTreeSet};

use super::batches::PartitionLog;
use super::cells::{Version, Versions};
use super::marks::Marks;
use super::obstacle::{Obstacle, Place};
use super::repeats::{mutation_of, selected};
use super::times::{Role, RowKey, Times};
use crate::Result;
use crate::codec::{CheckedRecord, EncodedRow, Reversal};
use crate::model::ranges::Ranges;
use crate::model::{Deletion, Fragment, LiveColumns, MutationBuilder, Row, Slice, Stamp, Stream, TableId};
use crate::restore::partitions::{RowChange, is_in_microseconds, time_of, visible};

/// What the comparisons of all partitions have in common.
pub struct Comparison {
    /// The revert.
    pub reversal: Reversal,
    /// The table.
    pub table: TableId,
    /// Its present columns.
    pub columns: LiveColumns,
    /// Whether it has clustering columns.
    pub has_clustering: bool,
    /// The logs begin after this time.
    pub cut: Stamp,
    /// The logs are complete up to this time. Later writes are ignored, except those of reverts.
    pub horizon: Stamp,
    /// Whether a write to the table was dated long before its arrival.
    pub has_lagging_writes: bool,
    /// Whether the operator accepts that later writes may lose against the revert.
    pub accepts_lag: bool,
}

/// What a revert does to one row.
#[derive(Debug)]
#[non_exhaustive]
pub struct RowFix {
    /// Both sides are equal if the write only makes sure that a quorum has the row.
    pub change: RowChange,
    /// The cells to write.
    pub write: Row,
    /// Why they must not be written, if so.
    pub obstacle: Option<Obstacle>,
    /// Whether the row stays wrong in cells that only an earlier revert has selected.
    pub is_unfinished: bool,
}

/// The merge of some mutations.
struct Layer {
    deletion: Option<Deletion>,
    ranges: Ranges,
    rows: BTreeMap<RowKey, Row>,
}

/// One partition since the base backup.
pub struct PartitionHistory<'a> {
    comparison: &'a Comparison,
    kept: Layer,
    /// The reverted writes, and those of the reverts that are computed again.
    removed: Layer,
    selected: Layer,
    certain: Layer,
    /// The part of `kept` up to the end of the window.
    early: Layer,
    times: Times,
    marks: Marks,
    is_marked: bool,
    is_too_large: bool,
    is_unchecked: bool,
    /// The time of the highest selected or reverted timestamp.
    newest: Option<Stamp>,
}

impl<'a> PartitionHistory<'a> {
    /// `is_certain` says whether a quorum has a record.
    pub fn new(
        comparison: &'a Comparison,
        log: &PartitionLog,
        is_certain: &dyn Fn(&CheckedRecord) -> bool,
    ) -> Result<PartitionHistory<'a>> {
        let Comparison { reversal, table, ref columns, horizon, .. } = *comparison;
        let is_known = |record: &&CheckedRecord| record.stamp() <= horizon || record.reversal().is_some();
        let records: Vec<&CheckedRecord> = log.records.iter().filter(is_known).collect();
        let selection = selected(reversal, &records, columns)?;

        let marks = Marks::of(records.iter().copied());
        let start = marks.start(reversal);
        let reverted = marks.reverted(start, &records, columns)?;
        let certain_marks = Marks::of(records.iter().copied().filter(|it| it.reversal().is_some() && is_certain(it)));
        let is_settled = |states: &[bool]| {
            states
                .iter()
                .zip(&selection)
                .all(|(is_reverted, is_selected)| !is_selected || *is_reverted != reversal.is_undo)
        };
        let is_marked = is_settled(&reverted) && is_settled(&certain_marks.reverted(start, &records, columns)?);

        let empty = || MutationBuilder::new(table, log.key.clone());
        let [mut kept, mut removed, mut own, mut certain, mut early] = [(); 5].map(|()| empty());
        let (mut times, mut newest) = (Times::default(), None);
        for ((record, is_selected), was_reverted) in records.into_iter().zip(selection).zip(reverted) {
            let mutation = mutation_of(record, columns)?;
            let is_reverted = if is_selected { !reversal.is_undo } else { was_reverted };
            let is_recomputed = record.reversal().is_some() && record.stamp() > start;
            let is_removed = is_reverted || is_recomputed;
            let role = match (is_removed, if reversal.is_undo { is_recomputed } else { is_selected }) {
                (false, _) => Role::Kept,
                (true, true) => Role::Removed,
                (true, false) => Role::Settled,
            };

            times.add(reversal, record, &mutation, role)?;
            if is_selected || is_reverted {
                let view = record.mutation()?;
                newest = view.oldest()?.into_iter().chain(view.newest()?).map(time_of).chain(newest).max();
            }

            if is_selected {
                own.add(mutation.clone());
            }
            if is_certain(record) {
                certain.add(mutation.clone());
            }
            if !is_removed && record.stamp() <= reversal.until {
                early.add(mutation.clone());
            }
            if is_removed { removed.add(mutation) } else { kept.add(mutation) }
        }

        Ok(PartitionHistory {
            comparison,
            kept: Layer::of(kept),
            removed: Layer::of(removed),
            selected: Layer::of(own),
            certain: Layer::of(certain),
            early: Layer::of(early),
            times,
            marks,
            is_marked,
            is_too_large: log.records.is_empty(),
            is_unchecked: log.records.is_empty() && log.may_have_races,
            newest,
        })
    }

    /// Why the partition cannot be compared, if so.
    pub fn refusal(&self) -> Option<Obstacle> {
        let start = self.marks.start(self.comparison.reversal);
        let unreachable = (start < self.comparison.cut).then_some(Obstacle::EarlierRevert(start));
        self.is_too_large.then_some(Obstacle::TooLarge).or(unreachable)
    }

    /// Why the partition's rows must not be written `now`, if so.
    pub fn obstacle(&self, now: Stamp) -> Option<Obstacle> {
        let lagging = (self.comparison.has_lagging_writes && !self.comparison.accepts_lag).then_some(Obstacle::Lagging);
        self.newest.filter(|newest| *newest > now).map(Obstacle::Future).or(lagging)
    }

    /// Whether the logs already tell a later revert what has become of the selected writes.
    pub fn is_marked(&self) -> bool {
        self.is_marked
    }

    /// The rows that [`PartitionHistory::compare`] needs of the backup, besides the static one.
    pub fn slices(&self) -> Vec<Slice> {
        if self.selected.deletion.is_some() {
            return vec![Slice::all()];
        }

        let ranges = self.selected.ranges.deletions().map(|range| Slice { start: range.start, end: range.end });
        let mut slices: Vec<Slice> = self.selected.rows.keys().flatten().map(Slice::one).chain(ranges).collect();
        slices.sort_by(|one, other| one.start.cmp(&other.start));
        Slice::joined(&slices)
    }

    /// Passes each row that needs a write to `take`, in order. `base` is the partition in the backup.
    pub fn compare<E: From<crate::Error>>(
        &self,
        mut base: impl Stream<EncodedRow>,
        now_s: i64,
        mut take: impl FnMut(RowFix) -> Result<(), E>,
    ) -> Result<(), E> {
        let logged: BTreeSet<&RowKey> = [&self.kept, &self.removed, &self.selected, &self.certain]
            .into_iter()
            .flat_map(|it| it.rows.keys())
            .collect();
        let mut logged = logged.into_iter().peekable();
        let mut fix = |key: &RowKey, base: Version| self.fix(key, &base, now_s).map_or(Ok(()), &mut take);

        let (mut deletion, mut range) = (None, None);
        loop {
            let fragment = base.next()?;
            let is_earlier = |key: &&RowKey| match &fragment {
                None => true,
                Some(Fragment::Partition(_)) => false,
                Some(Fragment::Row(next, _)) => key.as_ref() < Some(next),
                Some(Fragment::Change(bound, _)) => key.as_ref().is_none_or(|key| key.bytes() < bound.bytes()),
            };
            while let Some(key) = logged.next_if(is_earlier) {
                fix(key, Version { row: Row::default(), cover: deletion.max(range) })?;
            }

            let (key, row) = match fragment {
                None => return Ok(()),
                Some(Fragment::Partition(header)) => {
                    deletion = header.deletion;
                    (None, header.static_row)
                }
                Some(Fragment::Row(key, row)) => (Some(key), Some(row)),
                Some(Fragment::Change(_, in_force)) => {
                    range = in_force;
                    continue;
                }
            };
            let mut row = row.as_ref().map(EncodedRow::decode).transpose()?.unwrap_or_default();
            row.retain_columns(&self.comparison.columns);
            logged.next_if(|next| **next == key);
            fix(&key, Version { row, cover: deletion.max(range) })?;
        }
    }

    fn fix(&self, key: &RowKey, base: &Version, now_s: i64) -> Option<RowFix> {
        let selected = Some(self.selected.version(key)).filter(|it| it.cover.is_some() || !it.row.is_empty())?;
        let (wanted, removed) = (base.with(&self.kept.version(key)), self.removed.version(key));
        let (actual, certain) = (wanted.with(&removed), base.with(&self.certain.version(key)));
        let versions = Versions { wanted, removed, selected, actual, certain };
        let write = versions.compensation(now_s);

        // An application that writes milliseconds or versions could never again override a value in microseconds.
        let values = versions.wanted.row.all_cells().map(|(_, cell)| cell.timestamp);
        let is_other_unit =
            values.chain(versions.wanted.row.marker.map(|it| it.timestamp)).any(|it| !is_in_microseconds(it));
        let is_lagging = is_other_unit && write.newest_timestamp().is_some_and(is_in_microseconds);

        let shown = |version: Version| visible(version.row, &self.comparison.columns, now_s);
        let written = shown(versions.actual.with(&Version { row: write.clone(), cover: None }));
        let (before, after) = (shown(versions.actual), shown(versions.wanted));
        let is_unfinished = written != after;

        // Such a write may have replaced all that differed, as the claim of a wrongly deleted key does.
        let has_misread = || {
            let early = base.with(&self.early.version(key));
            shown(early.with(&versions.removed)) != shown(early)
        };
        let has_dependent = self.times.dependent_reads(key).next().is_some() && (before != after || has_misread());

        let change = RowChange { clustering: key.clone(), before, after };
        let lagging = (is_lagging && !self.comparison.accepts_lag).then_some(Obstacle::Lagging);
        let obstacle = has_dependent.then_some(Obstacle::Dependent).or(lagging);
        (has_dependent || is_unfinished || !write.is_empty()).then_some(RowFix {
            change,
            write,
            obstacle,
            is_unfinished,
        })
    }

    /// What a concurrent write or revert may have left wrong. The revert had read the logs up to `horizon` before it
    /// wrote.
    pub fn doubts(&self, horizon: Stamp) -> impl Iterator<Item = (Place<'_>, Obstacle)> {
        let Comparison { reversal, has_clustering, .. } = *self.comparison;
        let rival = self.marks.has_rival(reversal, horizon).then_some((Place::Partition, Obstacle::Rival));
        let raced = self.times.raced_rows().map(|key| (Place::Row(key.as_ref()), Obstacle::Raced));
        let guarded = self.times.guarded_by_others(self.marks.end_of(reversal)).filter_map(move |place| match place {
            _ if has_clustering => Some((place, Obstacle::Guarded)),
            Place::Partition => Some((place, Obstacle::Dependent)),
            Place::Row(_) => None,
        });

        let unchecked = self.is_unchecked.then_some((Place::Partition, Obstacle::Unchecked));
        rival.into_iter().chain(unchecked).chain(raced).chain(guarded)
    }
}

impl Layer {
    fn of(builder: MutationBuilder) -> Layer {
        let mutation = builder.finish();
        let mut ranges = Ranges::new();
        mutation.ranges.into_iter().for_each(|range| ranges.add(range.start, range.end, range.deletion));

        let rows = mutation.rows.into_iter().map(|(key, row)| (Some(key), row));
        Layer {
            deletion: mutation.deletion,
            ranges,
            rows: mutation.static_row.map(|row| (None, row)).into_iter().chain(rows).collect(),
        }
    }

    fn version(&self, key: &RowKey) -> Version {
        let range = key.as_ref().and_then(|key| self.ranges.in_force_at(key.bytes()));
        Version { row: self.rows.get(key).cloned().unwrap_or_default(), cover: self.deletion.max(range) }
    }
}
