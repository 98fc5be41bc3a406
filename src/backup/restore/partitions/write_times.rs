//! Chooses the timestamp of a rewrite. It must follow all data of the partition, and precede the application's next
//! write, which is possible only if the application's timestamps follow a clock in a known unit.

use std::ops::Range;

use trefoil_model::codec::{CheckedRecord, EncodedRow, RecordKind};
use trefoil_model::{Fragment, Result, Stamp, Stream, Timestamp, Timestamps};

use super::rewrite::newest_timestamp;

/// The timestamps that count as milliseconds since 1970: from the year 2001 on. Higher ones are microseconds.
const MILLISECONDS: Range<i64> = 1_000_000_000_000..10_000_000_000_000;

/// A write may arrive this long after its timestamp, through retries or a slow clock, in microseconds.
const LAG_MAX_US: i64 = 300_000_000;

/// A rewind waits for timestamps that are at most this far ahead, in microseconds. Clocks differ by less.
const AHEAD_AWAITED_US: i64 = 2_000_000;

/// The lowest and the highest timestamp in one version of a partition, deletions included.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct WriteTimes(Option<(Timestamp, Timestamp)>);

impl WriteTimes {
    /// Includes the timestamps of a fragment.
    pub fn add(&mut self, fragment: &Fragment<EncodedRow>) -> Result<()> {
        let Some(newest) = newest_timestamp(fragment)? else { return Ok(()) };
        let (row, deletion) = match fragment {
            Fragment::Partition(header) => (header.static_row.as_ref(), header.deletion),
            Fragment::Row(_, row) => (Some(row), None),
            Fragment::Change(_, deletion) => (None, *deletion),
        };

        // A row is newer than the deletion beside it.
        let in_row = row.map(|row| row.view()?.oldest()).transpose()?.flatten();
        let oldest = deletion.map(|deletion| deletion.timestamp).or(in_row).unwrap_or(newest);
        *self = self.union(WriteTimes(Some((oldest, newest))));
        Ok(())
    }

    /// The timestamps of both.
    #[must_use]
    pub fn union(self, other: WriteTimes) -> WriteTimes {
        let both = self.0.zip(other.0).map(|(one, other)| (one.0.min(other.0), one.1.max(other.1)));
        WriteTimes(both.or(self.0).or(other.0))
    }

    /// The same stream, whose timestamps are included as it is read.
    pub fn watch<S: Stream<EncodedRow>>(&mut self, stream: S) -> impl Stream<EncodedRow> {
        Watched { times: self, stream }
    }

    fn newest(self) -> Option<Timestamp> {
        self.0.map(|(_, newest)| newest)
    }
}

struct Watched<'a, S> {
    times: &'a mut WriteTimes,
    stream: S,
}

impl<S: Stream<EncodedRow>> Stream<EncodedRow> for Watched<'_, S> {
    fn next(&mut self) -> Result<Option<Fragment<EncodedRow>>> {
        let fragment = self.stream.next()?;
        fragment.iter().try_for_each(|fragment| self.times.add(fragment))?;
        Ok(fragment)
    }
}

/// The timestamps of one partition's rewrite.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RewriteClock {
    is_in_milliseconds: bool,
    /// The highest timestamp of the live partition.
    newest: Option<Timestamp>,
}

impl RewriteClock {
    /// The clock that the application seems to use, from the partition's `old` version at the time `at` and its `live`
    /// one. Also returns why later writes may lose against the rewrite, if so.
    pub fn infer(allowed: Timestamps, old: WriteTimes, live: WriteTimes, at: Stamp) -> (RewriteClock, Option<String>) {
        let range = old.union(live).0.filter(|_| allowed != Timestamps::Bounded);
        let is_in_milliseconds = range.is_some_and(|(_, newest)| MILLISECONDS.contains(&newest.0));
        let clock = RewriteClock { is_in_milliseconds, newest: live.newest() };

        let lowest = if is_in_milliseconds { MILLISECONDS.start } else { MILLISECONDS.end };
        if let Some((Timestamp(oldest), Timestamp(newest))) = range.filter(|(oldest, _)| oldest.0 < lowest) {
            let doubt =
                format!("its timestamps, {oldest} to {newest}, are neither all microseconds nor all milliseconds");
            return (clock, Some(doubt));
        }

        let changed_at = clock.newest_time().filter(|_| live.newest() > old.newest());
        let lagging = changed_at.filter(|time| time.0 < at.0.saturating_sub(LAG_MAX_US));
        (clock, lagging.map(|time| format!("its timestamps lag the clock: a write after {at} is dated {time}")))
    }

    /// Why later writes may lose in a table that gets backdated ones, if so. The live version proves nothing, because
    /// the mistake may have another writer than the `old` one. Only an old write from about the time `at` does.
    pub fn doubt_if_backdated(self, backdating: Backdating, old: WriteTimes, at: Stamp) -> Option<String> {
        // Timestamps in milliseconds suspend purging even if they follow the clock.
        if !(backdating.has_lagging_writes || (backdating.is_suspended && !self.is_in_milliseconds)) {
            return None;
        }

        let Some(newest) = old.newest().map(time_of) else {
            return Some("it has no earlier write, and the table gets backdated writes".to_owned());
        };
        (newest.0 < at.0.saturating_sub(LAG_MAX_US))
            .then(|| format!("its newest write before {at} is dated {newest}, and the table gets backdated writes"))
    }

    /// The time of the partition's newest write, if that is too far ahead to wait for.
    pub fn future_write(self, now: Stamp) -> Option<Stamp> {
        self.newest_time().filter(|time| time.0 > now.0.saturating_add(AHEAD_AWAITED_US))
    }

    /// The timestamp of the rewrite's deletion; `None` while that would not follow all data of the partition.
    pub fn deletion_at(self, now: Stamp) -> Option<Timestamp> {
        // The rows get the next timestamp, and a write in the present millisecond must still win.
        let timestamp = if self.is_in_milliseconds { Timestamp(now.0 / 1_000 - 2) } else { now.timestamp() };
        Some(timestamp).filter(|timestamp| Some(*timestamp) > self.newest)
    }

    fn newest_time(self) -> Option<Stamp> {
        let unit_us = if self.is_in_milliseconds { 1_000 } else { 1 };
        self.newest.map(|newest| Stamp(newest.0.saturating_mul(unit_us)))
    }
}

/// The signs that the writers of a table do not follow the clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Backdating {
    /// Its purging is suspended for backdated writes.
    pub is_suspended: bool,
    /// Its archived logs have a write that [lags](Backdating::lags).
    pub has_lagging_writes: bool,
}

impl Backdating {
    /// Whether a client's write is dated long before its arrival.
    pub fn lags(record: &CheckedRecord) -> Result<bool> {
        let is_plain = record.paxos_tag().is_none() && record.reversal().is_none();
        if !matches!(record.kind(), RecordKind::Named(_)) || !is_plain {
            return Ok(false);
        }

        let newest = record.mutation()?.newest()?.map(time_of);
        Ok(newest.is_some_and(|newest| newest.0 < record.stamp().0.saturating_sub(LAG_MAX_US)))
    }
}

pub(in crate::restore) fn is_in_microseconds(timestamp: Timestamp) -> bool {
    timestamp.0 >= MILLISECONDS.end
}

/// The time that a timestamp in milliseconds or microseconds stands for.
pub(in crate::restore) fn time_of(Timestamp(timestamp): Timestamp) -> Stamp {
    Stamp(if MILLISECONDS.contains(&timestamp) { timestamp * 1_000 } else { timestamp })
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT: i64 = 1_800_000_000_000_000;
    const NOW: i64 = AT + 60_000_000;
    const DAY: i64 = 86_400_000_000;

    /// The timestamp of the deletion, unless the partition is refused.
    fn deletion(old: &[i64], live: &[i64]) -> Option<i64> {
        let times = |all: &[i64]| {
            let each = all.iter().map(|time| WriteTimes(Some((Timestamp(*time), Timestamp(*time)))));
            each.fold(WriteTimes::default(), WriteTimes::union)
        };
        let (clock, doubt) = RewriteClock::infer(Timestamps::Any, times(old), times(live), Stamp(AT));
        clock.deletion_at(Stamp(NOW)).filter(|_| doubt.is_none()).map(|timestamp| timestamp.0)
    }

    #[test]
    fn a_rewrite_uses_the_unit_of_the_partition() {
        for (unit, expected) in [(1, NOW), (1_000, NOW / 1_000 - 2)] {
            let (before, after) = ((AT - DAY) / unit, AT / unit + 5);
            assert_eq!(deletion(&[before], &[before, after]), Some(expected));
            assert_eq!(deletion(&[], &[after]), Some(expected));
            assert_eq!(deletion(&[before], &[]), Some(expected), "truncated");
            assert_eq!(deletion(&[before - 1, before], &[before]), Some(expected), "the tombstone is purged");
            assert_eq!(deletion(&[before], &[(NOW + DAY) / unit]), None);
        }
    }

    #[test]
    fn in_a_backdated_table_only_a_recent_old_write_shows_that_the_writer_follows_the_clock() {
        let times = |time: i64| WriteTimes(Some((Timestamp(time), Timestamp(time))));
        let suspended = Backdating { is_suspended: true, has_lagging_writes: false };
        let lagging = Backdating { is_suspended: false, has_lagging_writes: true };
        let is_refused = |backdating, old, live| {
            let (clock, _) = RewriteClock::infer(Timestamps::Any, old, live, Stamp(AT));
            clock.doubt_if_backdated(backdating, old, Stamp(AT)).is_some()
        };

        for live in [times(AT - DAY), WriteTimes::default(), times(AT + 1)] {
            assert!(is_refused(suspended, times(AT - DAY), live) && is_refused(lagging, times(AT - DAY), live));
            assert!(!is_refused(Backdating::default(), times(AT - DAY), live));
        }
        assert!(!is_refused(lagging, times(AT - 1), times(AT + 1)));
        assert!(is_refused(suspended, WriteTimes::default(), times(AT + 1)));

        let (yesterday, now) = (times((AT - DAY) / 1_000), times(AT / 1_000));
        assert!(!is_refused(suspended, yesterday, now) && is_refused(lagging, yesterday, now), "milliseconds");
        assert!(!is_refused(lagging, now, now));
    }

    #[test]
    fn timestamps_that_follow_no_clock_are_refused() {
        assert_eq!(deletion(&[1], &[2]), None, "versions");
        assert_eq!(deletion(&[-5], &[]), None);
        assert_eq!(deletion(&[AT / 1_000_000], &[AT / 1_000_000 + 1]), None, "seconds");
        assert_eq!(deletion(&[AT / 1_000], &[AT + 1]), None, "deleted in another unit");
        assert_eq!(deletion(&[AT - 2 * DAY], &[AT - DAY]), None, "the times of past events");
        assert_eq!(deletion(&[(AT - 2 * DAY) / 1_000], &[(AT - DAY) / 1_000]), None);
    }
}
