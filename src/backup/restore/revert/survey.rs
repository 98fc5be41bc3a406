//! Reads the window's records once, to learn which partitions they touch and how they are spread over time.

use trefoil_cluster::requests::TableView;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::codec::{CheckedRecord, PaxosTag, Reversal};
use trefoil_model::{PartitionKey, Result, Stamp, Table, Timestamp, Token, VnodeBits};
use trefoil_storage::received::gathered::Gathered;

use crate::restore::partitions::Backdating;

/// The window is divided into at most this many intervals.
const INTERVALS: i64 = 20;

/// The bits of the filter of tokens, which takes 8 MiB. With ten million partitions it passes a seventh of the others.
const FILTER_BITS: u64 = 1 << 26;

/// Purging is suspended if a write of the revert would be backdated within this time, in microseconds.
const RUN_US: i64 = 600_000_000;

/// The table's mutations in a part of the window, selected or not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Interval {
    /// The interval begins after this time.
    pub since: Stamp,
    /// The number of mutations with a value or a row marker.
    pub writes: u64,
    /// The number of other mutations.
    pub deletions: u64,
}

/// The partitions that have a selected mutation, and a few others.
pub struct Touched {
    /// The keys that were asked for, ascending; empty for all.
    keys: Vec<PartitionKey>,
    filter: Vec<u64>,
}

/// A summary of the mutations in the window.
pub struct Survey {
    reversal: Reversal,
    view: TableView,
    bits: VnodeBits,
    accepts_lag: bool,
    seen: Gathered,
    interval_us: i64,
    /// The lowest timestamp that may be compensated.
    oldest: Option<Timestamp>,
    /// The partitions that the selected mutations touch.
    pub touched: Touched,
    /// The intervals of the window, ascending and without gaps.
    pub intervals: Vec<Interval>,
    /// The number of selected mutations.
    pub selected: u64,
    /// The HLC timestamps of the first and the last selected mutation.
    pub stamps: Option<(Stamp, Stamp)>,
    /// Whether any of them is a conditional write.
    pub has_conditional: bool,
}

impl Touched {
    fn bit(token: Token) -> (usize, u64) {
        let bit = token.0 as u64 % FILTER_BITS;
        ((bit / 64) as usize, 1 << (bit % 64))
    }

    fn is_asked_for(&self, record: &CheckedRecord) -> Result<bool> {
        let place = (record.token(), record.mutation()?.key);
        Ok(self.keys.is_empty()
            || self.keys.binary_search_by(|key| (key.token(), &key.bytes()[..]).cmp(&place)).is_ok())
    }

    pub(super) fn may_include(&self, record: &CheckedRecord) -> Result<bool> {
        let (word, mask) = Touched::bit(record.token());
        Ok(self.filter[word] & mask != 0 && self.is_asked_for(record)?)
    }
}

impl Survey {
    /// The window must not be empty. `accepts_lag` says whether writes with old timestamps are reverted too.
    pub fn new(reversal: Reversal, view: &TableView, keys: Vec<PartitionKey>, accepts_lag: bool) -> Survey {
        // Whole milliseconds, so that the printed times can be typed again.
        let length_us = reversal.until.0.saturating_sub(reversal.since.0);
        let interval_us = ((length_us - 1) / (INTERVALS * 1_000) + 1) * 1_000;
        let starts = (0..INTERVALS).map(|index| Stamp(reversal.since.0.saturating_add(index * interval_us)));
        let intervals = starts.take_while(|since| *since < reversal.until);

        Survey {
            reversal,
            view: view.clone(),
            bits: view.state.ring().vnode_bits(),
            accepts_lag,
            seen: Gathered::default(),
            interval_us,
            oldest: None,
            touched: Touched { keys, filter: vec![0; (FILTER_BITS / 64) as usize] },
            intervals: intervals.map(|since| Interval { since, writes: 0, deletions: 0 }).collect(),
            selected: 0,
            stamps: None,
            has_conditional: false,
        }
    }

    /// Takes a record of any table, from any replica's log.
    pub fn add(&mut self, record: &CheckedRecord) -> Result<()> {
        let stamp = record.stamp();
        let is_in_window = record.keyspace() == self.view.keyspace.id && self.reversal.spans(stamp);
        // The tables of a keyspace share their sequence numbers, and only a set without gaps is small.
        let is_new = is_in_window && record.name(self.bits).is_some_and(|(slice, name)| self.seen.add(slice, name));
        let is_own = record.table() == self.view.table.id && record.reversal().is_none();
        if !is_new || !is_own || !self.touched.is_asked_for(record)? {
            return Ok(());
        }

        let index = (stamp.0 - self.reversal.since.0 - 1) / self.interval_us;
        let interval = &mut self.intervals[index as usize];
        *if super::is_deletion(record)? { &mut interval.deletions } else { &mut interval.writes } += 1;
        if !super::selects(&self.reversal, record)? {
            return Ok(());
        }

        let (word, mask) = Touched::bit(record.token());
        self.touched.filter[word] |= mask;
        self.selected += 1;
        self.stamps = Some(self.stamps.map_or((stamp, stamp), |(first, last)| (first.min(stamp), last.max(stamp))));
        self.has_conditional |= record.paxos_tag() == Some(PaxosTag::Commit);
        if self.accepts_lag || !Backdating::lags(record)? {
            self.oldest = self.oldest.into_iter().chain(record.mutation()?.oldest()?).min();
        }
        Ok(())
    }

    /// Whether the writes of a revert that begins `now` are backdated, or soon will be.
    pub fn needs_suspension(&self, state: &ClusterState, table: &Table, now: Stamp) -> bool {
        let limit = state.backdated_below(table, now).map_or(i64::MAX, |limit| limit.0.saturating_add(RUN_US));
        self.oldest.is_some_and(|oldest| oldest.0 < limit)
    }
}
