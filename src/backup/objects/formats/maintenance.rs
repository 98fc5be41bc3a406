//! The text records that prune and mirror leave in a bucket, and the settings that the nodes leave there for them.
//!
//! **Invariant:** no record of a run makes a prune delete an object, or a restore accept a time.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_model::codec::sha256::Sha256;
use trefoil_model::{NodeId, Stamp};
use uuid::Uuid;

use super::index::IndexEntry;

/// The key prefix of all maintenance records.
pub const MAINTENANCE: &str = "maintenance/";

/// The key of the time before which history is thinned.
pub const HORIZON: &str = "maintenance/horizon";

/// The key of the [`PruneRecord`].
pub const PRUNED: &str = "maintenance/pruned";

/// The key of the [`JobSettings`].
pub const JOB_SETTINGS: &str = "maintenance/settings";

/// The key prefix of a [`LastRun`]. The name of its job follows.
pub const RUNS: &str = "maintenance/run/";

/// The name of prune's job.
pub const PRUNE_JOB: &str = "prune";

/// The maximum number of expired backups that are remembered: two years of hourly checkpoints.
const EXPIRED_MAX: usize = 20_000;

/// For how many days a backup may have been expired before a missing prune is reported.
pub const UNPRUNED_DAYS: u64 = 3;

const HOUR_US: u64 = 3_600 * 1_000_000;

/// The backups and logs that prunes have given up in a bucket, so that a mirror does not copy them there again.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PruneRecord {
    /// The backups that no rule keeps, in the order of their expiry. Some may remain as origins.
    pub expired: Vec<Uuid>,
    /// The backups that are kept without the logs after them.
    pub without_logs: BTreeSet<Uuid>,
    /// The chunk from which each log is kept. A node that is not listed keeps its whole log.
    pub log_starts: BTreeMap<NodeId, u64>,
}

impl PruneRecord {
    /// Whether the logs after a backup are kept.
    pub fn keeps_logs_after(&self, backup: Uuid) -> bool {
        !self.without_logs.contains(&backup)
    }

    /// Whether a chunk is kept even if no manifest lists it.
    pub fn keeps_chunk(&self, node: NodeId, number: u64) -> bool {
        self.log_starts.get(&node).is_none_or(|first| number >= *first)
    }

    /// Adds the expired backups of an `earlier` record, except those that this run has `judged` again.
    pub fn inherit(&mut self, mut earlier: PruneRecord, judged: &BTreeSet<Uuid>) {
        earlier.expired.retain(|backup| !judged.contains(backup));
        earlier.expired.append(&mut self.expired);

        let surplus = earlier.expired.len().saturating_sub(EXPIRED_MAX);
        self.expired = earlier.expired.split_off(surplus);
    }

    /// Encodes the record as text.
    pub fn encode(&self) -> String {
        let expired = self.expired.iter().map(|backup| format!("expired {backup}\n"));
        let without_logs = self.without_logs.iter().map(|backup| format!("cut {backup}\n"));
        let log_starts = self.log_starts.iter().map(|(node, first)| format!("log {} {first}\n", node.0));
        expired.chain(without_logs).chain(log_starts).collect()
    }

    /// Parses a record. Unknown lines are ignored, which only makes a mirror copy more.
    pub fn decode(text: &str) -> PruneRecord {
        let log_start = |rest: &str| -> Option<(NodeId, u64)> {
            let (node, first) = rest.split_once(' ')?;
            Some((NodeId(node.parse().ok()?), first.parse().ok()?))
        };

        let mut record = PruneRecord::default();
        for line in text.lines() {
            match line.split_once(' ') {
                Some(("expired", id)) => record.expired.extend(Uuid::try_parse(id).ok()),
                Some(("cut", id)) => record.without_logs.extend(Uuid::try_parse(id).ok()),
                Some(("log", rest)) => record.log_starts.extend(log_start(rest)),
                _ => {}
            }
        }
        record
    }
}

/// The last successful run of prune, or of one mirror.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LastRun {
    /// When the run ended.
    pub at: Stamp,
    /// The next must succeed within this many hours; 0 if none is expected.
    pub alarm_after_h: u32,
    /// The bucket and prefix that the run changed, for display.
    pub target: String,
}

impl LastRun {
    /// A run that has ended `at` this time.
    pub fn new(at: Stamp, alarm_after_h: u32, target: String) -> LastRun {
        LastRun { at, alarm_after_h, target }
    }

    /// Whether the next run is late.
    pub fn is_overdue(&self, now: Stamp) -> bool {
        self.alarm_after_h > 0 && hours_since(self.at, now) >= u64::from(self.alarm_after_h)
    }

    /// Encodes the record as text.
    pub fn encode(&self) -> String {
        format!("{} {} {}\n", self.at.0, self.alarm_after_h, self.target)
    }

    /// Parses a record. Returns `None` if it is damaged.
    pub fn decode(text: &str) -> Option<LastRun> {
        let (at, rest) = text.lines().next()?.split_once(' ')?;
        let (hours, target) = rest.split_once(' ')?;
        Some(LastRun::new(Stamp(at.parse().ok()?), hours.parse().ok()?, target.replace(char::is_control, "")))
    }
}

/// The backup settings that prune and mirror need. From level 7 on, the nodes record them in their bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobSettings {
    /// Backups younger than this are kept.
    pub keep_days: u32,
    /// This many of the newest backups of each scope are kept.
    pub keep_count: u32,
    /// History older than this is thinned; 0 thins nothing.
    pub keep_log_days: u32,
    /// The mode of server-side encryption.
    pub encryption: String,
    /// The KMS key, if one is named.
    pub kms_key_id: Option<String>,
}

impl JobSettings {
    /// The settings of these names. An empty `kms_key_id` is none.
    pub fn new(keep_days: u64, keep_count: u64, keep_log_days: u64, encryption: &str, kms_key_id: &str) -> JobSettings {
        let narrow = |number: u64| u32::try_from(number).unwrap_or(u32::MAX);
        JobSettings {
            keep_days: narrow(keep_days),
            keep_count: narrow(keep_count),
            keep_log_days: narrow(keep_log_days),
            encryption: encryption.to_owned(),
            kms_key_id: (!kms_key_id.is_empty()).then(|| kms_key_id.to_owned()),
        }
    }

    /// Encodes the record as text.
    pub fn encode(&self) -> String {
        let JobSettings { keep_days, keep_count, keep_log_days, encryption, kms_key_id } = self;
        let key = kms_key_id.as_deref().unwrap_or_default();
        format!("{keep_days} {keep_count} {keep_log_days} {encryption} {key}\n")
    }

    /// Parses a record. Returns `None` if it is empty or damaged.
    pub fn decode(text: &str) -> Option<JobSettings> {
        let words = Vec::from_iter(text.lines().next()?.split(' '));
        let [days, count, log_days, encryption, key] = words[..] else { return None };
        Some(JobSettings::new(days.parse().ok()?, count.parse().ok()?, log_days.parse().ok()?, encryption, key))
    }
}

/// The object that stores the text of a record: a line with its checksum comes first.
pub fn seal(text: &str) -> String {
    format!("{}\n{text}", checksum(text))
}

/// The text of a record, or `None` if its object is damaged.
pub fn unseal(object: &[u8]) -> Option<&str> {
    let (sum, text) = std::str::from_utf8(object).ok()?.split_once('\n')?;
    (sum == checksum(text)).then_some(text)
}

fn checksum(text: &str) -> String {
    hex::encode(&Sha256::of(text)[..4])
}

/// The name of the job that mirrors to `target`, at an `endpoint` that may be empty.
pub fn mirror_job(endpoint: &str, target: &str) -> String {
    format!("mirror-{}", checksum(&format!("{endpoint} {target}")))
}

/// Whether a prune with these settings would have removed a full backup days ago. `entries` are ordered oldest first.
pub fn needs_prune(entries: &[IndexEntry], keep_days: u64, keep_count: u64, now: Stamp) -> bool {
    let mut beyond_count = entries.iter().rev().filter(|entry| entry.is_full()).skip(keep_count.max(1) as usize);
    beyond_count.any(|entry| hours_since(entry.cut, now) / 24 >= keep_days.saturating_add(UNPRUNED_DAYS))
}

fn hours_since(then: Stamp, now: Stamp) -> u64 {
    u64::try_from(now.0.saturating_sub(then.0)).unwrap_or(0) / HOUR_US
}
