//! The order of the writes to each row, as far as it decides whether one depends on another.

use std::collections::BTreeMap;

use super::obstacle::Place;
use crate::Result;
use crate::codec::{CheckedRecord, PaxosTag, Reversal};
use crate::model::list::has_removal_mark;
use crate::model::{ClusteringKey, Mutation, Slice, Stamp};

/// A write of a revert has reached its quorum this long after its HLC timestamp, in microseconds.
const WRITE_US_MAX: i64 = 10_000_000;

/// `None` is the static row.
pub(super) type RowKey = Option<ClusteringKey>;

/// Those of one partition.
#[derive(Default)]
pub(super) struct Times {
    rows: BTreeMap<RowKey, RowTimes>,
    /// The removed deletions of ranges, and of the partition as `None`, with their times.
    wide_deletions: Vec<(Stamp, Option<Slice>)>,
    /// The conditional deletions of ranges or of the partition that stay.
    wide_conditionals: Vec<Stamp>,
}

#[derive(Default)]
struct RowTimes {
    first_removed: Option<Stamp>,
    /// The conditional writes that stay.
    conditionals: Vec<Stamp>,
    /// The removals from lists that stay.
    removals: Vec<Stamp>,
    /// The last write of this revert.
    last_own: Option<Stamp>,
}

impl Times {
    pub(super) fn add(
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
        } else if is_conditional && (mutation.deletion.is_some() || !mutation.ranges.is_empty()) {
            self.wide_conditionals.push(time);
        }

        let rows = mutation.rows.iter().map(|(key, row)| (Some(key.clone()), row));
        for (key, row) in mutation.static_row.iter().map(|row| (None, row)).chain(rows) {
            let times = self.rows.entry(key).or_default();
            if is_removed {
                times.first_removed = Some(times.first_removed.map_or(time, |first| first.min(time)));
            } else if is_conditional {
                times.conditionals.push(time);
            } else if has_removal_mark(row) {
                times.removals.push(time);
            }

            if record.reversal() == Some(own) {
                times.last_own = times.last_own.max(Some(time));
            }
        }
        Ok(())
    }

    /// The times of the writes that have read a row after a removed mutation.
    pub(super) fn dependent_reads(&self, key: &RowKey) -> impl Iterator<Item = Stamp> {
        let contains = move |slice: &Slice| {
            key.as_ref().is_some_and(|key| slice.start.bytes() < key.bytes() && key.bytes() < slice.end.bytes())
        };

        let has_reads = |times: &&RowTimes| !times.conditionals.is_empty() || !times.removals.is_empty();
        self.rows.get(key).filter(has_reads).into_iter().flat_map(move |times| {
            let wide = self.wide_deletions.iter().filter(|(_, slice)| slice.as_ref().is_none_or(contains));
            let first = wide.map(|(time, _)| *time).chain(times.first_removed).min();
            let reads = times.conditionals.iter().chain(&times.removals).copied();
            reads.filter(move |read| first.is_some_and(|first| *read > first))
        })
    }

    /// The rows that this revert has written while a write read them.
    pub(super) fn raced_rows(&self) -> impl Iterator<Item = &RowKey> {
        self.rows.iter().filter_map(move |(key, times)| {
            let arrived = arrival(times.last_own?);
            self.dependent_reads(key).any(|read| read <= arrived).then_some(key)
        })
    }

    /// What conditional writes have changed after a removed mutation of another row, and before the revert's `end`.
    pub(super) fn guarded_by_others(&self, end: Option<Stamp>) -> impl Iterator<Item = Place<'_>> {
        let rows = self.rows.iter().filter_map(|(key, it)| Some((it.first_removed?, Place::Row(key.as_ref()))));
        let wide = self.wide_deletions.iter().map(|(time, _)| (*time, Place::Partition));
        let mut damage: Vec<(Stamp, Place<'_>)> = rows.chain(wide).collect();
        damage.sort_unstable_by_key(|(time, _)| *time);

        let rows = self.rows.iter().map(|(key, times)| (Place::Row(key.as_ref()), &times.conditionals));
        rows.chain([(Place::Partition, &self.wide_conditionals)]).filter_map(move |(place, writes)| {
            let (first, _) = damage.iter().find(|(_, damaged)| *damaged != place || place == Place::Partition)?;
            let is_between = |write: &Stamp| write > first && end.is_none_or(|end| *write <= arrival(end));
            writes.iter().any(is_between).then_some(place)
        })
    }
}

fn arrival(write: Stamp) -> Stamp {
    Stamp(write.0.saturating_add(WRITE_US_MAX))
}
