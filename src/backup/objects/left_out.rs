//! Decides what a restore to the latest consistent time leaves out, and whether the operator must choose.
//!
//! The archive always ends raggedly: nodes upload at different moments, and each chunk holds writes that are newer than
//! its closed timestamp. Losing those is the recovery point objective, and is only reported. Writes are *stranded* if
//! some nodes stopped archiving while others went on for longer than that explains.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_model::{KeyspaceId, Stamp};
use trefoil_storage::received::id_allocator::CLOSED_BEHIND_US;

use super::formats::log_chunk::LogChunkHead;
use super::reach::KeyspaceReach;

/// The number of a log's last chunks from which its upload interval and closing lag are estimated.
pub(crate) const SAMPLE_CHUNKS: usize = 10;

/// The writes in the archived logs after a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ArchivedWrites {
    /// Per keyspace, the highest timestamp in any chunk that has a write of it.
    newest: BTreeMap<KeyspaceId, Stamp>,
    /// The upload time of the last chunk after a gap. Such chunks are not read, so they may hold any keyspace.
    after_gap: Option<Stamp>,
    /// How far apart the logs may end if all nodes stop at once, in microseconds.
    slack_us: i64,
}

/// Archived writes that are later than the point in time of a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeftOut {
    /// The point in time.
    pub at: Stamp,
    /// None of the writes is later than this.
    pub newest: Stamp,
    /// Whether they exceed the ragged end of the archive.
    pub is_stranded: bool,
    pub(crate) keyspaces: Vec<String>,
    /// Options that would restore some of them, each with the time that it reaches.
    options: Vec<(String, Stamp)>,
}

impl ArchivedWrites {
    /// Records the writes of one chunk.
    pub fn add_chunk(&mut self, head: &LogChunkHead) {
        self.add_keyspaces(head, head.names.keys().map(|(keyspace, _)| *keyspace));
    }

    /// Like `add_chunk`, for a header without its mutation IDs.
    pub(crate) fn add_keyspaces(&mut self, head: &LogChunkHead, keyspaces: impl Iterator<Item = KeyspaceId>) {
        let Some((_, highest)) = head.stamps else { return };
        for keyspace in keyspaces {
            let newest = self.newest.entry(keyspace).or_insert(highest);
            *newest = highest.max(*newest);
        }
    }

    /// Records the last chunk of a log that continues after a gap, or whose node has no part in the backup.
    pub fn add_after_gap(&mut self, last: &LogChunkHead) {
        self.after_gap = self.after_gap.max(Some(last.made_at));
    }

    /// Records the pace of one log. The settings of a lost cluster are unknown, so medians stand in for
    /// `backup.log_every_s` and `replication.closed_behind_s`.
    pub fn add_pace(&mut self, log: &[LogChunkHead]) {
        let recent = &log[log.len().saturating_sub(SAMPLE_CHUNKS)..];
        let intervals = recent.windows(2).map(|pair| pair[1].made_at.0.saturating_sub(pair[0].made_at.0));
        let lags =
            recent.iter().filter(|head| head.reported.0 > 0).map(|head| head.made_at.0.saturating_sub(head.reported.0));
        // When a node stops, the drained watermark does too, and the lag of the others grows to the usual one.
        let last_lag = lags.clone().next_back().unwrap_or(0).min(CLOSED_BEHIND_US);
        self.slack_us = self.slack_us.max(median(intervals).saturating_add(median(lags).max(last_lag)));
    }

    /// The latest time that a log may reach if all nodes stopped at once and another log reaches `at`.
    pub fn ragged_end(&self, at: Stamp) -> Stamp {
        Stamp(at.0.saturating_add(self.slack_us))
    }

    /// Adds the records of other logs.
    pub fn merge(&mut self, other: &ArchivedWrites) {
        for (keyspace, highest) in &other.newest {
            let newest = self.newest.entry(*keyspace).or_insert(*highest);
            *newest = (*highest).max(*newest);
        }
        self.after_gap = self.after_gap.max(other.after_gap);
        self.slack_us = self.slack_us.max(other.slack_us);
    }

    /// The writes that a restore of `keyspaces` to `at` leaves out, if any.
    pub fn left_out(&self, keyspaces: &[KeyspaceReach], at: Stamp) -> Option<LeftOut> {
        let newest_of = |keyspace: &KeyspaceReach| self.newest.get(&keyspace.id).copied().max(self.after_gap);
        let affected: Vec<&KeyspaceReach> = keyspaces.iter().filter(|it| newest_of(it) > Some(at)).collect();
        let newest = affected.iter().filter_map(|keyspace| newest_of(keyspace)).max()?;

        let ragged_end = self.ragged_end(at);
        let is_ahead = |reach: &Stamp| *reach > ragged_end;
        let regions: BTreeSet<&String> = affected.iter().flat_map(|keyspace| keyspace.regions.keys()).collect();
        let by_region = regions.into_iter().filter_map(|region| {
            let reach = keyspaces.iter().filter_map(|keyspace| keyspace.regions.get(region).copied()).min()?;
            Some((format!("--from-regions {region}"), reach.filter(is_ahead)?))
        });
        let by_keyspace = affected.iter().filter_map(|keyspace| {
            Some((format!("--keyspace {} by itself", keyspace.name), keyspace.through().filter(is_ahead)?))
        });

        let has_quorum_ahead = affected.iter().flat_map(|keyspace| keyspace.regions.values().flatten()).any(is_ahead);
        Some(LeftOut {
            at,
            newest,
            // The newest write of a ragged end is itself up to one slack after `at`.
            is_stranded: has_quorum_ahead || newest > self.ragged_end(ragged_end),
            keyspaces: affected.iter().map(|keyspace| keyspace.name.clone()).collect(),
            options: by_region.chain(by_keyspace).collect(),
        })
    }
}

impl LeftOut {
    /// The warning of a restore that goes ahead.
    pub fn warning(&self) -> String {
        let LeftOut { at, newest, .. } = self;
        let noun = if self.keyspaces.len() == 1 { "keyspace" } else { "keyspaces" };
        format!(
            "archived writes after {at} (up to {newest}, in {noun} {}) are left out, because not every quorum has \
             archived that far",
            self.keyspaces.join(", ")
        )
    }

    /// The error of a restore that needs an explicit choice.
    pub fn refusal(&self) -> String {
        let mut options = vec![format!("--at {} accepts that loss", self.at.0)];
        options.extend(self.options.iter().map(|(option, reach)| format!("{option} reaches {}", reach.pasteable())));
        if self.options.is_empty() {
            options.push("a later backup may reach further (see `trefoil backup list`)".to_owned());
        }
        options.push("a restore with --salvage has them all, without a consistent cut".to_owned());
        format!("--latest would lose data: {}; choose explicitly: {}", self.warning(), options.join("; "))
    }
}

/// The upper median, or 0 if there are no values.
fn median(values: impl Iterator<Item = i64>) -> i64 {
    let mut values: Vec<i64> = values.collect();
    values.sort_unstable();
    values.get(values.len() / 2).copied().unwrap_or(0)
}
