//! Divides the records of one partition into those that stay and those that are removed, and compares the results.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::batches::{PARTITION_BYTES_MAX, PartitionLog};
use super::cells::{Version, Versions};
use crate::Result;
use crate::codec::mutation::{encode_mutation, unpack_mutation};
use crate::codec::sha256::Sha256;
use crate::codec::{CheckedRecord, EncodedRow, PaxosTag, Reversal};
use crate::model::list::has_removal_mark;
use crate::model::ranges::Ranges;
use crate::model::{
    CellKind, ClusteringKey, Deletion, Fragment, LiveColumns, LivenessKind, Mutation, MutationBuilder, Row, Slice,
    Stamp, Stream, TableId,
};
use crate::restore::partitions::{Backdating, RowChange, time_of, visible};

/// A write of a revert has reached its quorum this long after its HLC timestamp, in microseconds.
const WRITE_US_MAX: i64 = 10_000_000;

/// `None` is the static row.
type RowKey = Option<ClusteringKey>;

/// Why a revert leaves a whole partition as it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Obstacle {
    /// Its records exceed the limit.
    TooLarge,
    /// A selected write is dated in the future.
    Future(Stamp),
    /// A selected write is dated long before its arrival, so the application's next one may be too.
    Lagging,
}

/// What a revert does to one row.
#[derive(Debug)]
#[non_exhaustive]
pub struct RowFix {
    /// Both sides are equal if the write only makes sure that a quorum has the row.
    pub change: RowChange,
    /// The cells to write.
    pub write: Row,
    /// Whether a write that stays has read the row as a removed one left it. The row must then not be changed.
    pub has_dependent: bool,
}

/// The merge of some mutations.
struct Layer {
    deletion: Option<Deletion>,
    ranges: Ranges,
    rows: BTreeMap<RowKey, Row>,
}

/// When the writes to a row happened, as far as that decides whether one depends on another.
#[derive(Default)]
struct RowTimes {
    first_removed: Option<Stamp>,
    /// The conditional writes and removals from lists that stay.
    reads: Vec<Stamp>,
    /// The last write of this revert, and of any other.
    last_own: Option<Stamp>,
    last_foreign: Option<Stamp>,
}

/// One partition since the base backup.
pub struct PartitionHistory<'a> {
    columns: &'a LiveColumns,
    kept: Layer,
    removed: Layer,
    certain: Layer,
    times: BTreeMap<RowKey, RowTimes>,
    /// The removed deletions of ranges, and of the partition as `None`, with their times.
    wide_deletions: Vec<(Stamp, Option<Slice>)>,
    is_too_large: bool,
    is_lagging: bool,
    /// The time of the highest selected timestamp.
    newest: Option<Stamp>,
}

impl<'a> PartitionHistory<'a> {
    /// `is_certain` says whether a quorum has a record.
    pub fn new(
        reversal: Reversal,
        (table, columns): (TableId, &'a LiveColumns),
        log: &PartitionLog,
        is_certain: &dyn Fn(&CheckedRecord) -> bool,
    ) -> Result<PartitionHistory<'a>> {
        let empty = || MutationBuilder::new(table, log.key.clone());
        let (mut kept, mut removed, mut certain) = (empty(), empty(), empty());
        let mut history = PartitionHistory {
            columns,
            kept: Layer::of(empty()),
            removed: Layer::of(empty()),
            certain: Layer::of(empty()),
            times: BTreeMap::new(),
            wide_deletions: Vec::new(),
            is_too_large: log.records.is_empty(),
            is_lagging: false,
            newest: None,
        };

        for (record, is_selected) in log.records.iter().zip(selected(reversal, &log.records, columns)?) {
            if is_selected && reversal.spans(record.stamp()) {
                history.is_lagging = history.is_lagging || Backdating::lags(record)?;
                history.newest = history.newest.max(record.mutation()?.newest()?.map(time_of));
            }

            let mutation = mutation_of(record, columns)?;
            let is_removed = reversal.supersedes(record) || (is_selected && !reversal.is_undo);
            history.note_times(reversal, record, &mutation, is_removed)?;
            if is_certain(record) {
                certain.add(mutation.clone());
            }
            if is_removed { &mut removed } else { &mut kept }.add(mutation);
        }

        Ok(PartitionHistory {
            kept: Layer::of(kept),
            removed: Layer::of(removed),
            certain: Layer::of(certain),
            ..history
        })
    }

    fn note_times(
        &mut self,
        own: Reversal,
        record: &CheckedRecord,
        mutation: &Mutation,
        is_removed: bool,
    ) -> Result<()> {
        // Conditional writes are ordered by their ballots. Their commits may be repeated much later.
        let is_conditional = record.paxos_tag() == Some(PaxosTag::Commit);
        let ballot = if is_conditional { record.mutation()?.newest()? } else { None };
        let time = ballot.map_or(record.stamp(), |ballot| Stamp(ballot.0));

        if is_removed {
            let ranges = mutation.ranges.iter().map(|it| Some(Slice { start: it.start.clone(), end: it.end.clone() }));
            self.wide_deletions.extend(ranges.chain(mutation.deletion.map(|_| None)).map(|slice| (time, slice)));
        }

        let rows = mutation.rows.iter().map(|(key, row)| (Some(key.clone()), row));
        for (key, row) in mutation.static_row.iter().map(|row| (None, row)).chain(rows) {
            let times = self.times.entry(key).or_default();
            if is_removed {
                times.first_removed = Some(times.first_removed.map_or(time, |first| first.min(time)));
            } else if is_conditional || has_removal_mark(row) {
                times.reads.push(time);
            }

            match record.reversal() {
                Some(reversal) if reversal == own => times.last_own = times.last_own.max(Some(time)),
                Some(_) => times.last_foreign = times.last_foreign.max(Some(time)),
                None => {}
            }
        }
        Ok(())
    }

    /// Why the partition must not be written `now`, if so.
    pub fn obstacle(&self, now: Stamp, accepts_lag: bool) -> Option<Obstacle> {
        let future = self.newest.filter(|newest| *newest > now).map(Obstacle::Future);
        let lagging = (self.is_lagging && !accepts_lag).then_some(Obstacle::Lagging);
        self.is_too_large.then_some(Obstacle::TooLarge).or(future).or(lagging)
    }

    /// The rows that [`PartitionHistory::compare`] needs of the backup, besides the static one.
    pub fn slices(&self) -> Vec<Slice> {
        if self.removed.deletion.is_some() {
            return vec![Slice::all()];
        }

        let ranges = self.removed.ranges.deletions().map(|range| Slice { start: range.start, end: range.end });
        let mut slices: Vec<Slice> = self.removed.rows.keys().flatten().map(Slice::one).chain(ranges).collect();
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
        let logged: BTreeSet<&RowKey> =
            [&self.kept, &self.removed, &self.certain].into_iter().flat_map(|it| it.rows.keys()).collect();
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
            row.retain_columns(self.columns);
            logged.next_if(|next| **next == key);
            fix(&key, Version { row, cover: deletion.max(range) })?;
        }
    }

    fn fix(&self, key: &RowKey, base: &Version, now_s: i64) -> Option<RowFix> {
        let removed = Some(self.removed.version(key)).filter(|it| it.cover.is_some() || !it.row.is_empty())?;
        let wanted = base.with(&self.kept.version(key));
        let (actual, certain) = (wanted.with(&removed), base.with(&self.certain.version(key)));
        let versions = Versions { wanted, removed, actual, certain };
        let write = Some(versions.compensation(now_s)).filter(|row| !row.is_empty())?;

        let before = visible(versions.actual.row, self.columns, now_s);
        let after = visible(versions.wanted.row, self.columns, now_s);
        let has_dependent = before != after && self.dependent_reads(key).next().is_some();
        Some(RowFix { change: RowChange { clustering: key.clone(), before, after }, write, has_dependent })
    }

    /// The times of the writes that have read a row after a removed mutation.
    fn dependent_reads(&self, key: &RowKey) -> impl Iterator<Item = Stamp> {
        let contains = move |slice: &Slice| {
            key.as_ref().is_some_and(|key| slice.start.bytes() < key.bytes() && key.bytes() < slice.end.bytes())
        };

        self.times.get(key).filter(|times| !times.reads.is_empty()).into_iter().flat_map(move |times| {
            let wide = self.wide_deletions.iter().filter(|(_, slice)| slice.as_ref().is_none_or(contains));
            let first = wide.map(|(time, _)| *time).chain(times.first_removed).min();
            times.reads.iter().copied().filter(move |read| first.is_some_and(|first| *read > first))
        })
    }

    /// The rows that this revert has written while a write read them, or while another revert wrote them. That is any
    /// revert after `horizon`, up to which this one had read the logs.
    pub fn raced_rows(&self, horizon: Stamp) -> impl Iterator<Item = &RowKey> {
        self.times.iter().filter_map(move |(key, times)| {
            let arrived = Stamp(times.last_own?.0.saturating_add(WRITE_US_MAX));
            (times.last_foreign > Some(horizon) || self.dependent_reads(key).any(|read| read <= arrived)).then_some(key)
        })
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

/// Whether each record is selected, or repeats a selected one after the window, as a retry does.
fn selected(reversal: Reversal, records: &[CheckedRecord], columns: &LiveColumns) -> Result<Vec<bool>> {
    let mut selected: Vec<bool> = records.iter().map(|record| reversal.selects(record)).collect::<Result<_>>()?;
    let originals: Vec<&CheckedRecord> =
        records.iter().zip(&selected).filter_map(|(record, is)| is.then_some(record)).collect();
    let timestamps: BTreeSet<_> = originals.iter().map(|record| record.mutation()?.newest()).collect::<Result<_>>()?;

    let mut digests = BTreeSet::new();
    for (record, is_selected) in records.iter().zip(&mut selected) {
        let is_later = record.stamp() > reversal.until && record.reversal().is_none();
        if is_later && timestamps.contains(&record.mutation()?.newest()?) {
            if digests.is_empty() {
                digests = originals.iter().map(|record| digest(record, columns)).collect::<Result<_>>()?;
            }
            *is_selected = digests.contains(&digest(record, columns)?);
        }
    }
    Ok(selected)
}

/// Identifies a mutation apart from what depends on its time of arrival: expiries and local deletion times.
pub(super) fn digest(record: &CheckedRecord, columns: &LiveColumns) -> Result<[u8; 32]> {
    let mut mutation = mutation_of(record, columns)?;
    let mut deletions: Vec<&mut Deletion> = mutation.ranges.iter_mut().map(|range| &mut range.deletion).collect();
    deletions.extend(&mut mutation.deletion);

    for row in mutation.static_row.iter_mut().chain(mutation.rows.iter_mut().map(|(_, row)| row)) {
        if let Some(LivenessKind::Expiring { expiry_s, .. }) = row.marker.as_mut().map(|marker| &mut marker.kind) {
            *expiry_s = 0;
        }
        for cell in row.all_cells_mut() {
            if let CellKind::Expiring { expiry_s: second, .. } | CellKind::Tombstone { ldt_s: second } = &mut cell.kind
            {
                *second = 0;
            }
        }
        deletions.extend(row.complex.iter_mut().filter_map(|(_, complex)| complex.deletion.as_mut()));
        deletions.extend(&mut row.deletion);
    }
    deletions.into_iter().for_each(|deletion| deletion.ldt_s = 0);

    let (mut bytes, mut digest) = (Vec::new(), Sha256::new());
    encode_mutation(&mutation, &mut bytes);
    digest.update(&bytes);
    Ok(digest.finish())
}

/// The record's mutation, without dropped columns.
fn mutation_of(record: &CheckedRecord, columns: &LiveColumns) -> Result<Mutation> {
    unpack_mutation(record.bytes().slice_ref(record.encoded_mutation()), columns)
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Obstacle::TooLarge => write!(
                f,
                "its writes since the base backup exceed {} MiB; use `trefoil rewind partitions`",
                PARTITION_BYTES_MAX >> 20
            ),
            Obstacle::Future(time) => write!(
                f,
                "a selected write is dated {time}, and its revert would hide all writes until then; wait, or use \
                 `trefoil rewind table`"
            ),
            Obstacle::Lagging => f.write_str(
                "the timestamps of selected writes do not follow the clock, so later writes could lose against the \
                 revert; use `trefoil rewind table`, or pass --accept-lost-writes",
            ),
        }
    }
}
