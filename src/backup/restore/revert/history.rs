//! Compares one partition with and without the mutations that a revert removes.

use bytes::Bytes;
use trefoil_model::codec::{CheckedRecord, EncodedRow, PaxosTag, Reversal};
use trefoil_model::{Fragment, LiveColumns, Result, Row, Slice, Stamp, Stream, TableId};

use super::batches::PartitionLog;
use super::cells::{Version, Versions};
use super::fates::Fates;
use super::layers::{LayerBuilder, Layers, Section};
use super::marks::Marks;
use super::obstacle::{Obstacle, Place};
use super::times::{Role, RowKey, Times};
use crate::restore::partitions::{RowChange, is_in_microseconds, time_of, visible};

/// The settings that the comparisons of all partitions share.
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
    /// Whether the operator accepts that later writes may lose against the revert.
    pub accepts_lag: bool,
}

/// The change that a revert makes to one row.
#[derive(Debug)]
pub struct RowFix {
    /// The row before and after. Both sides are equal if the write only makes sure that a quorum has the row.
    pub change: RowChange,
    /// The cells to write.
    pub write: Row,
    /// Why they must not be written, if so.
    pub obstacle: Option<Obstacle>,
    /// Whether the row stays wrong in cells that only an earlier revert has selected.
    pub is_unfinished: bool,
}

/// One partition since the base backup.
pub struct PartitionHistory<'a> {
    comparison: &'a Comparison,
    log: &'a PartitionLog,
    fates: Fates<'a>,
    /// Whether a quorum has each record.
    certainty: Vec<bool>,
    times: Times,
    marks: Marks,
    is_marked: bool,
    /// The time of the highest selected or reverted timestamp.
    newest: Option<Stamp>,
}

impl<'a> PartitionHistory<'a> {
    /// `is_certain` says whether a quorum has a record.
    pub fn new(
        comparison: &'a Comparison,
        log: &'a PartitionLog,
        is_certain: &dyn Fn(&CheckedRecord) -> bool,
    ) -> Result<PartitionHistory<'a>> {
        let Comparison { reversal, ref columns, horizon, .. } = *comparison;
        let is_known = |record: &&CheckedRecord| record.stamp() <= horizon || record.reversal().is_some();
        let records: Vec<&CheckedRecord> = log.records.iter().filter(is_known).collect();
        let certainty: Vec<bool> = records.iter().map(|record| is_certain(record)).collect();

        let marks = Marks::of(records.iter().copied());
        let certain_marks = Marks::of(records.iter().zip(&certainty).filter_map(|(record, is)| is.then_some(*record)));
        let fates = Fates::new(reversal, records, &marks, columns)?;
        let is_marked = fates.is_marked(&certain_marks, columns)?;

        let mut newest = None;
        for (_, record) in fates.records.iter().enumerate().filter(|(index, _)| fates.is_affected(*index)) {
            let view = record.mutation()?;
            newest = view.oldest()?.into_iter().chain(view.newest()?).map(time_of).chain(newest).max();
        }

        let times = if log.may_have_races { times_of(comparison, log, &fates)? } else { Times::default() };
        Ok(PartitionHistory { comparison, log, fates, certainty, times, marks, is_marked, newest })
    }

    /// Decodes the section that begins at `start`.
    pub(super) fn layers(&self, start: Option<Bytes>) -> Result<Layers> {
        let Comparison { reversal, table, ref columns, .. } = *self.comparison;
        let section = Section::within(&self.log.scope, start, &self.fates.records, self.log.decoded_bytes_max())?;
        let [mut kept, mut removed, mut selected, mut certain, mut early] =
            [(); 5].map(|()| LayerBuilder::new(table, &self.log.key));

        for (index, record) in self.fates.records.iter().enumerate() {
            let mutation = section.decode(&self.log.key, record, columns)?;
            if mutation.is_empty() {
                continue;
            }

            if self.certainty[index] {
                certain.add(mutation.clone());
            }
            for (fate, part) in self.fates.divide(index, mutation) {
                if fate.is_selected {
                    selected.add(part.clone());
                }
                if fate.role == Role::Kept && record.stamp() <= reversal.until {
                    early.add(part.clone());
                }
                if fate.role == Role::Kept { kept.add(part) } else { removed.add(part) }
            }
        }

        Ok(Layers {
            kept: kept.finish(),
            removed: removed.finish(),
            selected: selected.finish(),
            certain: certain.finish(),
            early: early.finish(),
            end: section.end,
        })
    }

    /// Why the partition cannot be compared, if so.
    pub fn refusal(&self) -> Option<Obstacle> {
        let start = self.marks.start(self.comparison.reversal);
        let unreachable = (start < self.comparison.cut).then_some(Obstacle::EarlierRevert(start));
        self.log.is_too_large().then_some(Obstacle::TooLarge).or(unreachable)
    }

    /// Why the partition's rows must not be written `now`, if so.
    pub fn obstacle(&self, now: Stamp) -> Option<Obstacle> {
        let lagging = (self.log.has_lagging_writes && !self.comparison.accepts_lag).then_some(Obstacle::Lagging);
        self.newest.filter(|newest| *newest > now).map(Obstacle::Future).or(lagging)
    }

    /// Whether the logs already show a later revert whether the selected writes are reverted.
    pub fn is_marked(&self) -> bool {
        self.is_marked
    }

    /// The rows that [`PartitionHistory::compare`] needs of the backup, besides the static one.
    pub fn slices(&self) -> Vec<Slice> {
        self.log.scope.slices().to_vec()
    }

    /// Passes each row that needs a write to `take`, in order. `base` is the partition in the backup.
    pub fn compare<E: From<trefoil_model::Error>>(
        &self,
        mut base: impl Stream<EncodedRow>,
        now_s: i64,
        mut take: impl FnMut(RowFix) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut fragment = base.next()?;
        let mut deletion = None;
        let mut range = None;
        let mut start = None;

        loop {
            let layers = self.layers(start)?;
            let mut logged = layers.keys().into_iter().peekable();
            let mut fix = |key: &RowKey, base: Version| self.fix(&layers, key, &base, now_s).map_or(Ok(()), &mut take);

            loop {
                let is_earlier = |key: &&RowKey| match &fragment {
                    None => true,
                    Some(Fragment::Partition(_)) => false,
                    Some(Fragment::Row(next, _)) => key.as_ref() < Some(next),
                    Some(Fragment::Change(bound, _)) => key.as_ref().is_none_or(|key| key.bytes() < bound.bytes()),
                };
                while let Some(key) = logged.next_if(is_earlier) {
                    fix(key, Version { row: Row::default(), cover: deletion.max(range) })?;
                }

                let is_in_section = |fragment: &mut Fragment<EncodedRow>| match fragment {
                    Fragment::Partition(_) => true,
                    Fragment::Row(key, _) => layers.end.as_ref().is_none_or(|end| key.bytes() < end),
                    Fragment::Change(bound, _) => layers.end.as_ref().is_none_or(|end| bound.bytes() < end),
                };
                let Some(current) = fragment.take_if(is_in_section) else { break };
                fragment = base.next()?;

                let (key, row) = match current {
                    Fragment::Partition(header) => {
                        deletion = header.deletion;
                        (None, header.static_row)
                    }
                    Fragment::Row(key, row) => (Some(key), Some(row)),
                    Fragment::Change(_, in_force) => {
                        range = in_force;
                        continue;
                    }
                };
                let mut row = row.as_ref().map(EncodedRow::decode).transpose()?.unwrap_or_default();
                row.retain_columns(&self.comparison.columns);
                logged.next_if(|next| **next == key);
                fix(&key, Version { row, cover: deletion.max(range) })?;
            }

            start = layers.end.clone();
            if start.is_none() {
                return Ok(());
            }
        }
    }

    fn fix(&self, layers: &Layers, key: &RowKey, base: &Version, now_s: i64) -> Option<RowFix> {
        let selected = Some(layers.selected.version(key)).filter(|it| it.cover.is_some() || !it.row.is_empty())?;
        let wanted = base.with(&layers.kept.version(key));
        let removed = layers.removed.version(key);
        let actual = wanted.with(&removed);
        let certain = base.with(&layers.certain.version(key));
        let versions = Versions { wanted, removed, selected, actual, certain };
        let write = versions.compensation(now_s);

        // An application that writes milliseconds or versions could never again override a value in microseconds.
        let values = versions.wanted.row.all_cells().map(|(_, cell)| cell.timestamp);
        let is_other_unit =
            values.chain(versions.wanted.row.marker.map(|it| it.timestamp)).any(|it| !is_in_microseconds(it));
        let is_lagging = is_other_unit && write.newest_timestamp().is_some_and(is_in_microseconds);

        let shown = |version: Version| visible(version.row, &self.comparison.columns, now_s);
        let written = shown(versions.actual.with(&Version { row: write.clone(), cover: None }));
        let before = shown(versions.actual);
        let after = shown(versions.wanted);
        let is_unfinished = written != after;

        // A dependent write may have replaced every cell that differed, as a conditional insert of a wrongly deleted
        // key does.
        let has_misread = || {
            let early = base.with(&layers.early.version(key));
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

    /// The places that a concurrent write or revert may have left wrong. The revert had read the logs up to `horizon`
    /// before it wrote.
    pub fn doubts(&self, horizon: Stamp) -> impl Iterator<Item = (Place<'_>, Obstacle)> {
        let Comparison { reversal, has_clustering, .. } = *self.comparison;
        let rival = self.marks.has_rival(reversal, horizon).then_some((Place::Partition, Obstacle::Rival));
        let raced = self.times.raced_rows().map(|key| (Place::Row(key.as_ref()), Obstacle::Raced));
        let guarded = self.times.guarded_by_others(self.marks.end_of(reversal)).filter_map(move |place| match place {
            _ if has_clustering => Some((place, Obstacle::Guarded)),
            Place::Partition => Some((place, Obstacle::Dependent)),
            Place::Row(_) => None,
        });

        let is_unchecked = self.log.is_too_large() && self.log.may_have_races;
        let unchecked = is_unchecked.then_some((Place::Partition, Obstacle::Unchecked));
        rival.into_iter().chain(unchecked).chain(raced).chain(guarded)
    }
}

fn times_of(comparison: &Comparison, log: &PartitionLog, fates: &Fates<'_>) -> Result<Times> {
    // A condition can read any row, and an undo removes the earlier revert from all of them.
    let decode = |record: &CheckedRecord| {
        let is_whole = record.paxos_tag() == Some(PaxosTag::Commit)
            || (comparison.reversal.is_undo && record.reversal().is_some());
        Section::whole((!is_whole).then_some(&log.scope)).decode(&log.key, record, &comparison.columns)
    };

    let mut times = Times::default();
    for record in &fates.records {
        times.watch(record, &decode(record)?);
    }
    for (index, record) in fates.records.iter().enumerate() {
        for (fate, part) in fates.divide(index, decode(record)?) {
            times.add(comparison.reversal, record, &part, fate.role)?;
        }
    }
    Ok(times)
}
