//! The order of the writes to each row, as far as it decides whether one depends on another.

use std::collections::BTreeMap;

use trefoil_model::codec::{CheckedRecord, PaxosTag, Reversal};
use trefoil_model::list::has_removal_mark;
use trefoil_model::{ClusteringKey, Mutation, Result, Row, Slice, Stamp};

use super::obstacle::Place;

/// A write of a revert has reached its quorum this long after its HLC timestamp, in microseconds.
const WRITE_US_MAX: i64 = 10_000_000;

/// `None` is the static row.
pub(super) type RowKey = Option<ClusteringKey>;

/// The role of a record in a revert.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Role {
    Kept,
    /// The record has left its rows wrong until this revert.
    Removed,
    /// An earlier revert has removed it, or has written it.
    Settled,
}

/// The times of the reads and writes in one partition.
#[derive(Default)]
pub(super) struct Times {
    /// Only the rows that a write has read.
    rows: BTreeMap<RowKey, RowTimes>,
    /// The two rows that removed mutations have damaged first, in that order.
    first_damaged: Vec<(Stamp, RowKey)>,
    /// The removed or settled deletions of ranges, and of the partition as `None`.
    wide_deletions: Vec<(Damage, Option<Slice>)>,
    /// The conditional deletions of ranges or of the partition that stay.
    wide_conditionals: Vec<Stamp>,
    /// The last write of any other revert.
    last_settled: Option<Stamp>,
}

#[derive(Default)]
struct RowTimes {
    damage: Damage,
    /// The conditional writes that stay.
    conditionals: Vec<Stamp>,
    /// The removals from lists that stay.
    removals: Vec<Stamp>,
    /// The last write of this revert.
    last_own: Option<Stamp>,
}

/// The times of the first records that do not stay, by role.
#[derive(Default, Clone, Copy)]
struct Damage {
    removed: Option<Stamp>,
    settled: Option<Stamp>,
}

impl Damage {
    fn of(role: Role, time: Stamp) -> Damage {
        Damage { removed: (role == Role::Removed).then_some(time), settled: (role == Role::Settled).then_some(time) }
    }

    fn with(self, other: Damage) -> Damage {
        let first = |one: Option<Stamp>, other: Option<Stamp>| one.into_iter().chain(other).min();
        Damage { removed: first(self.removed, other.removed), settled: first(self.settled, other.settled) }
    }
}

impl Times {
    /// Notes the rows that a record has read. All records must pass here before any is added.
    pub(super) fn watch(&mut self, record: &CheckedRecord, mutation: &Mutation) {
        let is_conditional = record.paxos_tag() == Some(PaxosTag::Commit);
        for (key, _) in rows_of(mutation).filter(|(_, row)| is_conditional || has_removal_mark(row)) {
            self.rows.entry(key).or_default();
        }
    }

    pub(super) fn add(&mut self, own: Reversal, record: &CheckedRecord, mutation: &Mutation, role: Role) -> Result<()> {
        // Conditional writes are ordered by their ballots. Their commits may be repeated much later.
        let is_conditional = record.paxos_tag() == Some(PaxosTag::Commit);
        let ballot = if is_conditional { record.mutation()?.newest()? } else { None };
        let time = ballot.map_or(record.stamp(), |ballot| Stamp(ballot.0));
        self.last_settled = self.last_settled.max(record.reversal().filter(|it| *it != own).map(|_| time));

        let damage = Damage::of(role, time);
        if role != Role::Kept {
            let ranges = mutation.ranges.iter().map(|it| Some(Slice { start: it.start.clone(), end: it.end.clone() }));
            self.wide_deletions.extend(ranges.chain(mutation.deletion.map(|_| None)).map(|slice| (damage, slice)));
        } else if is_conditional && (mutation.deletion.is_some() || !mutation.ranges.is_empty()) {
            self.wide_conditionals.push(time);
        }

        for (key, row) in rows_of(mutation) {
            if role == Role::Removed {
                self.note_damage(time, &key);
            }

            let Some(times) = self.rows.get_mut(&key) else { continue };
            if role != Role::Kept {
                times.damage = times.damage.with(damage);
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

    fn note_damage(&mut self, time: Stamp, key: &RowKey) {
        match self.first_damaged.iter_mut().find(|(_, known)| known == key) {
            Some((first, _)) => *first = time.min(*first),
            None => self.first_damaged.push((time, key.clone())),
        }
        self.first_damaged.sort_unstable();
        self.first_damaged.truncate(2);
    }

    /// The times of the writes that have read a row while it showed a mutation that does not stay.
    pub(super) fn dependent_reads(&self, key: &RowKey) -> impl Iterator<Item = Stamp> {
        let contains = move |slice: &Slice| {
            key.as_ref().is_some_and(|key| slice.start.bytes() < key.bytes() && key.bytes() < slice.end.bytes())
        };

        let has_reads = |times: &&RowTimes| !times.conditionals.is_empty() || !times.removals.is_empty();
        self.rows.get(key).filter(has_reads).into_iter().flat_map(move |times| {
            let wide = self.wide_deletions.iter().filter(|(_, slice)| slice.as_ref().is_none_or(contains));
            let Damage { removed, settled } = wide.map(|(damage, _)| *damage).fold(times.damage, Damage::with);
            times
                .conditionals
                .iter()
                .chain(&times.removals)
                .copied()
                .filter(move |read| is_between(*read, removed, None) || is_between(*read, settled, self.last_settled))
        })
    }

    /// The rows that this revert has written while a write read them.
    pub(super) fn raced_rows(&self) -> impl Iterator<Item = &RowKey> {
        self.rows.iter().filter_map(move |(key, times)| {
            let arrived = arrival(times.last_own?);
            self.dependent_reads(key).any(|read| read <= arrived).then_some(key)
        })
    }

    /// The places that conditional writes have changed after a removed mutation of another row, and before the revert's
    /// `end`.
    pub(super) fn guarded_by_others(&self, end: Option<Stamp>) -> impl Iterator<Item = Place<'_>> {
        let rows = self.first_damaged.iter().map(|(time, key)| (*time, Place::Row(key.as_ref())));
        let wide = self.wide_deletions.iter().filter_map(|(damage, _)| Some((damage.removed?, Place::Partition)));
        let mut damage: Vec<(Stamp, Place<'_>)> = rows.chain(wide).collect();
        damage.sort_unstable_by_key(|(time, _)| *time);

        let rows = self.rows.iter().map(|(key, times)| (Place::Row(key.as_ref()), &times.conditionals));
        rows.chain([(Place::Partition, &self.wide_conditionals)]).filter_map(move |(place, writes)| {
            let (first, _) = damage.iter().find(|(_, damaged)| *damaged != place || place == Place::Partition)?;
            writes.iter().any(|write| is_between(*write, Some(*first), end)).then_some(place)
        })
    }
}

fn rows_of(mutation: &Mutation) -> impl Iterator<Item = (RowKey, &Row)> {
    let rows = mutation.rows.iter().map(|(key, row)| (Some(key.clone()), row));
    mutation.static_row.iter().map(|row| (None, row)).chain(rows)
}

/// Whether `time` follows the first damage, and precedes the arrival of the last write that repairs it.
fn is_between(time: Stamp, damage: Option<Stamp>, repair: Option<Stamp>) -> bool {
    damage.is_some_and(|damage| time > damage) && repair.is_none_or(|repair| time <= arrival(repair))
}

fn arrival(write: Stamp) -> Stamp {
    Stamp(write.0.saturating_add(WRITE_US_MAX))
}
