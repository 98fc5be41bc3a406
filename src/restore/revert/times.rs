//! The order of the writes to each row, as far as it decides whether one depends on another.

use std::collections::BTreeMap;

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
}

#[derive(Default)]
struct RowTimes {
    first_removed: Option<Stamp>,
    /// The conditional writes and removals from lists that stay.
    reads: Vec<Stamp>,
    /// The last write of this revert, and of any other.
    last_own: Option<Stamp>,
    last_foreign: Option<Stamp>,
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
        }

        let rows = mutation.rows.iter().map(|(key, row)| (Some(key.clone()), row));
        for (key, row) in mutation.static_row.iter().map(|row| (None, row)).chain(rows) {
            let times = self.rows.entry(key).or_default();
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

    /// The times of the writes that have read a row after a removed mutation.
    pub(super) fn dependent_reads(&self, key: &RowKey) -> impl Iterator<Item = Stamp> {
        let contains = move |slice: &Slice| {
            key.as_ref().is_some_and(|key| slice.start.bytes() < key.bytes() && key.bytes() < slice.end.bytes())
        };

        self.rows.get(key).filter(|times| !times.reads.is_empty()).into_iter().flat_map(move |times| {
            let wide = self.wide_deletions.iter().filter(|(_, slice)| slice.as_ref().is_none_or(contains));
            let first = wide.map(|(time, _)| *time).chain(times.first_removed).min();
            times.reads.iter().copied().filter(move |read| first.is_some_and(|first| *read > first))
        })
    }

    pub(super) fn raced_rows(&self, horizon: Stamp) -> impl Iterator<Item = &RowKey> {
        self.rows.iter().filter_map(move |(key, times)| {
            let arrived = Stamp(times.last_own?.0.saturating_add(WRITE_US_MAX));
            (times.last_foreign > Some(horizon) || self.dependent_reads(key).any(|read| read <= arrived)).then_some(key)
        })
    }
}
