//! Replication summaries per keyspace, for `trefoil status` and metrics.

use std::collections::BTreeMap;

use trefoil_cluster::repair::FetchTiming;
use trefoil_model::cold::ColdSort;
use trefoil_model::{Instant, KeyspaceId, NodeId, Stamp, Vnode};
use trefoil_proto::v1::CatchUpProgress;
use trefoil_storage::received::exchange::{SliceStatus, Standing};

use super::Replication;
use crate::clock;

/// The number of worst vnodes that a summary lists.
const WORST_MAX: usize = 5;

/// The replication status of all the vnodes that this node has of one keyspace.
#[derive(Debug, Clone, Default)]
pub struct Summary {
    /// The number of vnodes.
    pub vnodes: u64,
    /// The number of vnodes in which other replicas have mutations that this node lacks.
    pub vnodes_behind: u64,
    /// The number of mutations that this node lacks.
    pub holes: u64,
    /// The number of vnodes that have lost data on this node, and await a rebuild from the other replicas.
    pub vnodes_withdrawn: u64,
    /// The number of vnodes that serve no reads until their missing mutations have arrived, including those that await
    /// a rebuild.
    pub vnodes_not_read: u64,
    /// The number of vnodes that were rebuilt from the remaining replicas since the start, after an operator had
    /// accepted the loss.
    pub vnodes_from_less: u64,
    /// The number of vnodes that have no reconciled watermark yet.
    pub unknown: u64,
    /// The number of vnodes that have no purge watermark yet, so that no tombstone may be purged.
    pub unpurged: u64,
    /// The age of the oldest reconciled watermark, in seconds, among the vnodes that have one.
    pub lag_s: f64,
    /// The age of the oldest purge watermark, in seconds, among the vnodes that have one.
    pub purge_lag_s: f64,
    /// The other replicas.
    pub others: BTreeMap<NodeId, Other>,
    /// The vnodes with the greatest lag, or all, worst first.
    pub worst: Vec<(Vnode, SliceStatus)>,
}

/// The status of another replica, as this node knows it.
#[derive(Debug, Clone, Copy, Default)]
pub struct Other {
    /// The number of vnodes that the replica shares with this node.
    pub vnodes: u64,
    /// The number of those vnodes on which it has not reported yet.
    pub silent: u64,
    /// The number of mutations that this node has and the other replica lacks.
    pub lacks: u64,
    /// When the replica's last report arrived.
    pub reported: Option<Instant>,
}

impl Replication {
    /// The progress of this node while it rebuilds vnodes, or lacks mutations that are no longer on their way as writes.
    pub(crate) fn catching_up(&self) -> Option<CatchUpProgress> {
        let exchange = self.exchange.lock();
        let behind = exchange.behind(FetchTiming::default().patience_us, clock::now());
        let behind = behind.into_iter().chain(exchange.withdrawn()).filter(|slice| !self.is_learning(*slice));
        let behind = behind.count() as u64;
        let vnodes = (behind > 0).then(|| exchange.placed().saturating_sub(self.learning.load().len()) as u64)?;
        Some(CatchUpProgress { vnodes_done: vnodes.saturating_sub(behind), vnodes })
    }

    /// The progress of `catching_up` as a line of `/healthz`.
    pub(crate) fn catch_up_warning(&self) -> Option<String> {
        let CatchUpProgress { vnodes_done, vnodes } = self.catching_up()?;
        Some(format!("catching up, {vnodes_done} of {vnodes} vnodes done"))
    }

    /// The summary of each keyspace. For the keyspace `whole`, it lists all vnodes, not only the worst.
    pub fn summaries(&self, whole: Option<KeyspaceId>) -> BTreeMap<KeyspaceId, Summary> {
        let now_us = clock::stamp_us();
        let mut summaries: BTreeMap<KeyspaceId, Summary> = BTreeMap::new();
        for status in self.status().into_iter().filter(|status| !self.is_learning(status.slice)) {
            let summary = summaries.entry(status.slice.0).or_default();
            let is_lost = status.standing != Standing::Whole && !self.store.is_acquiring(status.slice);
            summary.vnodes_withdrawn += u64::from(is_lost);
            summary.add(status, now_us);
        }

        for (keyspace, summary) in &mut summaries {
            summary.vnodes_from_less = self.losses.lock().rebuilt_from_less(*keyspace);
            summary.worst.cold_sort_by_key(|(_, status)| status.reconciled);
            if Some(*keyspace) != whole {
                summary.worst.truncate(WORST_MAX);
            }

            let heard = self.heard.lock();
            for (node, other) in &mut summary.others {
                other.reported = heard.get(node).copied();
            }
        }
        summaries
    }
}

impl Summary {
    fn add(&mut self, status: SliceStatus, now_us: i64) {
        self.vnodes += 1;
        self.vnodes_behind += u64::from(status.holes > 0);
        self.vnodes_not_read += u64::from(!status.may_answer);
        self.holes += status.holes;
        self.unknown += u64::from(status.reconciled.0 <= 0);
        self.unpurged += u64::from(status.purged.0 <= 0);
        self.lag_s = self.lag_s.max(age_s(status.reconciled, now_us));
        self.purge_lag_s = self.purge_lag_s.max(age_s(status.purged, now_us));

        for (node, lacks) in &status.lacking {
            let other = self.others.entry(*node).or_default();
            other.vnodes += 1;
            other.silent += u64::from(lacks.is_none());
            other.lacks += lacks.unwrap_or(0);
        }

        self.worst.push((status.slice.1, status));
    }
}

/// The seconds from an HLC timestamp to `now_us`, or 0 if the timestamp is unset.
pub fn age_s(stamp: Stamp, now_us: i64) -> f64 {
    if stamp.0 <= 0 { 0.0 } else { now_us.saturating_sub(stamp.0).max(0) as f64 / 1e6 }
}
