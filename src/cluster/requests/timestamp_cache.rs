//! A replica's memory of recent timestamps, which tells when a plain write would slip under a conditional one.
//!
//! Each commit of a conditional write *marks* its rows with its timestamp. A commit is acknowledged only after a quorum
//! has marked them, so every quorum of a later plain write has a replica that sees whether the write is above the mark.
//! If not, its coordinator writes it again at its HLC timestamp, or fails (`write/raising.rs`). Such a *raised* write
//! marks its rows too, because the next write of the same slow clock must not slip under it either.
//!
//! A timestamp below a mark may also belong to a retry whose first attempt the conditional write has seen. Raising that
//! would undo later work, so the cache also keeps the timestamps of the last second's plain writes.
//!
//! **Invariant:** forgetting only makes the answers more cautious. An evicted mark covers its whole table, and a write
//! that is not above every forgotten timestamp counts as a retry.

use std::collections::{HashMap, VecDeque};

use parking_lot::Mutex;
use smallvec::SmallVec;
use trefoil_meta::metadata::Level;
use trefoil_model::codec::row::view::RowView;
use trefoil_model::codec::{CheckedRecord, PaxosTag, RecordKind};
use trefoil_model::{COMMIT_WINDOW_US, InternalTable, KeyspaceId, Stamp, TableId, Timestamp};

use super::Context;
use super::host::Host;
use super::serial::Partition;
use crate::coordinator::FailureReason;

/// How far a timestamp may be behind its write's HLC timestamp and still be raised, in microseconds. An older request
/// may have been stuck until its client gave it up.
pub(super) const LAG_MAX_US: i64 = 500_000;

/// How long the timestamp of a plain write is kept, in microseconds. Coordinators' clocks differ by less than the rest.
const KEPT_US: i64 = 2 * LAG_MAX_US;

/// Replicas judge a timestamp that is older than this many microseconds only by the marks of its own partition. The
/// bounds on forgotten marks cover whole tables, and would fail every write of a backfill. Only a coordinator can tell
/// a slow clock from a backfill (`write/client_clock.rs`).
const CHOSEN_AGE_US: i64 = 300_000_000;

const SHARDS: usize = 64;

/// The plain writes that a shard keeps. All shards together take up to 8 MiB.
const WRITES_MAX: usize = 8_192;

/// The marks in each of a shard's two generations. All shards together take up to 20 MiB.
const GENERATION_MARKS: usize = 1_024;

/// The rows of one partition that have a mark of their own.
const ROWS_MAX: usize = 64;

/// How a plain write relates to the marks of its rows on one replica, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) enum Standing {
    /// It is above them.
    #[default]
    Above,
    /// It is not, but its HLC timestamp is, and the write is neither old nor a retry.
    Lagging,
    /// It is not, and must not be raised.
    Overtaken,
}

/// The marks and recent writes of one node.
pub(super) struct TimestampCache {
    shards: [Mutex<Shard>; SHARDS],
    /// Earlier processes of the node have seen no later timestamp.
    start: Timestamp,
    /// A bound on the marks that those processes had in a keyspace, if they had any.
    lost_marks: Mutex<HashMap<KeyspaceId, Option<Timestamp>>>,
}

struct Shard {
    /// No mark is higher.
    highest: Timestamp,
    recent: HashMap<Partition, Marks>,
    older: HashMap<Partition, Marks>,
    /// The number of marks that were added to `recent`.
    recent_marks: usize,
    /// The highest evicted mark of each table.
    evicted: HashMap<TableId, Timestamp>,
    /// In the order of arrival.
    writes: VecDeque<SeenWrite>,
    /// The highest timestamp that was removed from `writes`.
    forgotten: Timestamp,
}

/// The marks of one partition.
#[derive(Default)]
struct Marks {
    /// The mark of all rows.
    whole: Option<Timestamp>,
    /// By the hash of the clustering key.
    rows: SmallVec<(u32, Timestamp), 1>,
}

#[derive(Clone, Copy)]
struct SeenWrite {
    timestamp: Timestamp,
    /// A hash of the table and the token.
    partition: u32,
    /// The low bits of the HLC timestamp, which tell a retry from another copy of the same record.
    attempt: u32,
}

impl Standing {
    /// A replica's answer for a record that it has stored.
    pub(super) fn answer(self) -> Result<(), FailureReason> {
        match self {
            Standing::Above => Ok(()),
            Standing::Lagging => Err(FailureReason::Lagging),
            Standing::Overtaken => Err(FailureReason::Overtaken),
        }
    }
}

impl<H: Host> Context<'_, H> {
    /// Enters a record into the cache, before this replica logs it.
    pub(super) fn note_record(&self, record: &CheckedRecord) -> Standing {
        // An earlier process has marked nothing later than the commit window of its last proposal.
        let lost_mark = || {
            *self.stamper.cache.lost_marks.lock().entry(record.keyspace()).or_insert_with(|| {
                let ballot =
                    self.host.newest_timestamp(TableId::internal(record.keyspace(), InternalTable::Proposals))?;
                Some(Timestamp(ballot.0.saturating_add(COMMIT_WINDOW_US)))
            })
        };
        if let Some(PaxosTag::Proposal(..)) = record.paxos_tag() {
            // Look before this process stores a proposal of its own.
            lost_mark();
        }

        match self.stamper.cache.note(record, lost_mark) {
            standing if standing == Standing::Above || self.state.level() >= Level::SEVEN => standing,
            _ => Standing::Above,
        }
    }
}

impl TimestampCache {
    pub(super) fn new(start: Stamp) -> TimestampCache {
        let start = start.timestamp();
        TimestampCache {
            shards: std::array::from_fn(|_| Mutex::new(Shard::new(start))),
            start,
            lost_marks: Mutex::default(),
        }
    }

    /// A bound on the marks of the partition that were evicted.
    pub(super) fn evicted_mark(&self, partition: Partition) -> Option<Timestamp> {
        self.shard(partition).lock().evicted.get(&partition.0).copied()
    }

    fn shard(&self, (_, token): Partition) -> &Mutex<Shard> {
        &self.shards[token.0 as usize % SHARDS]
    }

    /// `lost_mark` bounds the marks that the node had before its start.
    fn note(&self, record: &CheckedRecord, lost_mark: impl Fn() -> Option<Timestamp>) -> Standing {
        if record.table().is_internal() {
            return Standing::Above;
        }
        let Ok(mutation) = record.mutation() else { return Standing::Above };

        let partition = (record.table(), record.token());
        let stamp = record.stamp().timestamp();
        let seen = |timestamp| SeenWrite { timestamp, partition: hash(partition), attempt: stamp.0 as u32 };
        let mut shard = self.shard(partition).lock();
        let mut standing = Standing::Above;

        // A record is checked when it is created, so walking it cannot fail.
        if record.paxos_tag() == Some(PaxosTag::Commit) || record.is_raised() {
            _ = mutation.walk(|row, timestamp| shard.mark(partition, row, timestamp.min(stamp)));
        } else if matches!(record.kind(), RecordKind::Nameless { .. }) {
            // A read repair makes the writes in it visible here, although their own records may never arrive.
            _ = mutation.walk(|_, timestamp| shard.remember(seen(timestamp), stamp));
            let rows = mutation.static_row.into_iter().chain(mutation.rows.flatten().map(|(_, row)| row));
            for timestamp in rows.flat_map(RowView::new).flat_map(RowView::timestamps).flatten() {
                shard.remember(seen(timestamp), stamp);
            }
        } else {
            let mut judged = None;
            _ = mutation.walk(|row, timestamp| {
                if timestamp <= shard.highest.max(self.start) {
                    let mark = if stamp.0.saturating_sub(timestamp.0) < CHOSEN_AGE_US {
                        let lost = if timestamp <= self.start { lost_mark().min(Some(self.start)) } else { None };
                        shard.mark_of(&partition, row).max(lost)
                    } else {
                        shard.own_mark(&partition, row)
                    };
                    let mark = mark.filter(|mark| timestamp <= *mark);

                    // The rows of a write share their timestamp, so the search for a retry runs once.
                    if mark >= Some(stamp) {
                        standing = Standing::Overtaken;
                    } else if mark.is_some() && judged.replace(timestamp) != Some(timestamp) {
                        standing = standing.max(shard.judge_lagging(seen(timestamp), stamp));
                    }
                }
                shard.remember(seen(timestamp), stamp);
            });
        }
        standing
    }
}

impl Shard {
    fn new(start: Timestamp) -> Shard {
        Shard {
            highest: Timestamp::MIN,
            recent: HashMap::new(),
            older: HashMap::new(),
            recent_marks: 0,
            evicted: HashMap::new(),
            writes: VecDeque::new(),
            forgotten: start,
        }
    }

    /// Marks a row or, without one, all rows of the partition.
    fn mark(&mut self, partition: Partition, row: Option<&[u8]>, timestamp: Timestamp) {
        if self.recent_marks >= GENERATION_MARKS {
            self.begin_generation();
        }
        self.highest = self.highest.max(timestamp);

        let marks = self.recent.entry(partition).or_default();
        let count = marks.len();
        match row {
            Some(row) => marks.add(crc32fast::hash(row), timestamp),
            None => marks.whole = marks.whole.max(Some(timestamp)),
        }
        self.recent_marks += marks.len().saturating_sub(count);
    }

    fn begin_generation(&mut self) {
        for ((table, _), marks) in self.older.drain() {
            let floor = self.evicted.entry(table).or_insert(Timestamp::MIN);
            *floor = marks.of(None).map_or(*floor, |mark| mark.max(*floor));
        }
        std::mem::swap(&mut self.recent, &mut self.older);
        self.recent_marks = 0;
    }

    /// The mark of a row or, without one, the highest of the partition, unless it was evicted.
    fn own_mark(&self, partition: &Partition, row: Option<&[u8]>) -> Option<Timestamp> {
        let generations = [&self.recent, &self.older].into_iter().filter_map(|marks| marks.get(partition));
        generations.filter_map(|marks| marks.of(row.map(crc32fast::hash))).max()
    }

    /// A bound on that mark, even if it was evicted.
    fn mark_of(&self, partition: &Partition, row: Option<&[u8]>) -> Option<Timestamp> {
        self.own_mark(partition, row).max(self.evicted.get(&partition.0).copied())
    }

    /// Judges a write whose timestamp is not above its mark, but whose HLC timestamp is.
    #[cold]
    fn judge_lagging(&self, write: SeenWrite, stamp: Timestamp) -> Standing {
        let is_earlier_attempt = |other: &SeenWrite| {
            (other.timestamp, other.partition) == (write.timestamp, write.partition) && other.attempt != write.attempt
        };
        let is_old = stamp.0.saturating_sub(write.timestamp.0) > LAG_MAX_US || write.timestamp <= self.forgotten;
        if is_old || self.writes.iter().any(is_earlier_attempt) { Standing::Overtaken } else { Standing::Lagging }
    }

    /// Keeps a write if a retry of it could be raised. A node's own timestamp is never sent again.
    #[inline]
    fn remember(&mut self, write: SeenWrite, stamp: Timestamp) {
        let kept_from = Timestamp(stamp.0.saturating_sub(KEPT_US));
        let is_last = |last: &SeenWrite| {
            (last.timestamp, last.partition, last.attempt) == (write.timestamp, write.partition, write.attempt)
        };
        if !(kept_from..stamp).contains(&write.timestamp) || self.writes.back().is_some_and(is_last) {
            return;
        }

        while let Some(first) = self.writes.front()
            && (first.timestamp < kept_from || self.writes.len() >= WRITES_MAX)
        {
            self.forgotten = self.forgotten.max(first.timestamp);
            self.writes.pop_front();
        }
        self.writes.push_back(write);
    }
}

impl Marks {
    fn len(&self) -> usize {
        self.rows.len() + usize::from(self.whole.is_some())
    }

    fn add(&mut self, row: u32, timestamp: Timestamp) {
        let earlier = self.rows.iter().position(|(other, _)| *other == row).map(|at| self.rows.remove(at).1);
        if self.rows.len() >= ROWS_MAX {
            self.whole = self.whole.max(Some(self.rows.remove(0).1));
        }
        self.rows.push((row, earlier.map_or(timestamp, |earlier| earlier.max(timestamp))));
    }

    fn of(&self, row: Option<u32>) -> Option<Timestamp> {
        let rows = self.rows.iter().filter(|(other, _)| row.is_none_or(|row| row == *other));
        rows.map(|(_, mark)| *mark).max().max(self.whole)
    }
}

/// The token's low bits choose the shard, so the hash uses its high ones.
fn hash((table, token): Partition) -> u32 {
    (token.0 >> 32) as u32 ^ table.0.as_u128() as u32
}

#[cfg(test)]
mod tests;
