//! The status of a node's archive: its recovery point, the age of the newest backup, and current errors.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;
use trefoil_backup::objects::{BackedUp, KeyspaceReach};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{Stamp, Vnode};

use super::Archive;
use crate::clock;

/// The number of log chunk intervals by which the archive may lag before it is reported as behind.
const CHUNKS_BEHIND_MAX: u32 = 3;

/// The age limit of the newest full backup, in backup intervals.
const BACKUP_AGE_INTERVALS_MAX: u32 = 2;

/// The status of a node's archive.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Standing {
    /// How far this node's own archived log lags. Until the bucket has been read, it is the time since the node
    /// started. The latest restorable time also depends on the other nodes.
    pub rpo: Duration,
    /// The limit above which `rpo` counts as behind.
    pub rpo_max: Duration,
    /// The age of the newest complete full backup that this node knows of.
    pub newest_age: Option<Duration>,
    /// The limit of `newest_age`, or `None` if backups are made only on request.
    pub newest_age_max: Option<Duration>,
    /// The time since the archive was opened.
    pub up: Duration,
    /// The number of SSTables that await upload.
    pub files_waiting: u64,
    /// The uploads whose latest attempt failed, each with its error.
    pub troubles: Vec<String>,
    /// How many stretches of the commit log were removed before they were archived, since the node started.
    pub gaps: u64,
}

impl Standing {
    /// Whether the archive misses its recovery point objective.
    pub fn is_behind(&self) -> bool {
        self.rpo > self.rpo_max
    }
}

/// The latest time to which a keyspace can be restored from all of its regions.
#[derive(Debug, Clone)]
pub(crate) struct RecoveryPoint {
    pub(crate) keyspace: String,
    /// The age of that time. Without a backup, how long this node has known of any keyspace.
    pub(crate) age: Duration,
    pub(crate) has_backup: bool,
    /// The regions whose archives miss the recovery point objective.
    pub(crate) regions_behind: Vec<String>,
}

/// When the cluster last had no keyspaces, as far as this run has seen. No backup is due meanwhile.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) enum Emptiness {
    #[default]
    Never,
    Now,
    Until(Instant),
}

impl Emptiness {
    pub(crate) fn observe(&mut self, state: &ClusterState) {
        *self = match (state.schema().keyspaces().next(), *self) {
            (None, _) => Emptiness::Now,
            (Some(_), Emptiness::Now) => Emptiness::Until(Instant::now()),
            (Some(_), unchanged) => unchanged,
        };
    }

    /// How much of the newest backup's `age` does not count: the time before the cluster got its first keyspace.
    fn excuses(self, age: Duration) -> Duration {
        match self {
            Emptiness::Never => Duration::ZERO,
            Emptiness::Now => age,
            Emptiness::Until(end) => age.saturating_sub(end.elapsed()),
        }
    }
}

impl Archive {
    /// Returns the current status of the archive.
    pub fn standing(&self) -> Standing {
        let reported = self.end().map(|end| end.reported).filter(|reported| reported.0 > 0);
        let up = self.opened.elapsed();
        let newest_age = self.newest.lock().map(age_of);
        let excused = self.emptiness.lock().excuses(newest_age.unwrap_or(up));

        Standing {
            rpo: reported.map_or(up, age_of),
            rpo_max: self.rpo_max(),
            newest_age,
            newest_age_max: self.settings.every.map(|every| every * BACKUP_AGE_INTERVALS_MAX + excused),
            up,
            files_waiting: self.files_waiting(),
            troubles: self.troubles.lock().iter().map(|(what, (_, error))| format!("{what}: {error}")).collect(),
            gaps: self.counts.gaps.load(Ordering::Relaxed),
        }
    }

    /// The number of SSTables that await upload: the files of running backups with one-zone uploads, otherwise all new
    /// files.
    fn files_waiting(&self) -> u64 {
        if self.is_one_zone() {
            return self.parts.lock().values().map(|part| part.files.saturating_sub(part.files_done)).sum();
        }
        self.files_waiting.load(Ordering::Relaxed)
    }

    /// Whether the log has a gap after the newest full backup.
    pub(crate) fn has_open_gap(&self) -> bool {
        self.open_gap().get().is_some()
    }

    pub(crate) fn set_restorable(&self, keyspaces: Vec<KeyspaceReach>) {
        *self.restorable.lock() = keyspaces;
    }

    /// The vnodes whose move must not end before this node is in another backup. All, until the bucket has been read.
    pub(crate) fn awaited_by_moves(&self, state: &ClusterState) -> BTreeSet<Vnode> {
        self.backed_up.lock().clone().unwrap_or(BackedUp::Without(None)).awaited(self.identity.node, state)
    }

    pub(crate) fn seeded_bytes(&self) -> u64 {
        self.seeded_bytes.load(Ordering::Relaxed)
    }

    /// The recovery point of each keyspace.
    pub(crate) fn recovery_points(&self) -> Vec<RecoveryPoint> {
        let up = self.opened.elapsed();
        let unprotected = up.saturating_sub(self.emptiness.lock().excuses(up));

        let point = |reach: &KeyspaceReach| {
            let behind = reach.regions.iter().filter(|(_, time)| time.is_none_or(|time| age_of(time) > self.rpo_max()));
            RecoveryPoint {
                keyspace: reach.name.clone(),
                age: reach.through().map_or(unprotected, age_of),
                has_backup: reach.through().is_some(),
                regions_behind: behind.map(|(region, _)| region.clone()).collect(),
            }
        };

        self.restorable.lock().iter().map(point).collect()
    }

    /// The recovery point objective: the lag of the closed timestamp plus a few log chunk intervals.
    pub fn rpo_max(&self) -> Duration {
        self.settings.closed_behind + self.settings.log_every * CHUNKS_BEHIND_MAX
    }
}

fn age_of(stamp: Stamp) -> Duration {
    Duration::from_micros(clock::wall_us().saturating_sub(clock::catch_up().wall_us(stamp)).max(0) as u64)
}
