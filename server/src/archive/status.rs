//! The status of a node's archive: its recovery point, the age of the newest backup, and current errors.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;
use trefoil::metadata::ClusterState;

use super::Archive;
use crate::clock;

/// So many pieces of the log may be missing before that is told.
const PIECES_BEHIND_MAX: u32 = 3;

/// The newest backup of everything may be so many times as old as the next one is due.
const AGE_MAX: u32 = 2;

/// How the archive of a node stands.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Standing {
    /// How old the newest mutation may be that a loss of the cluster now would cost; while the bucket has not told, it
    /// counts from the start.
    pub rpo: Duration,
    /// More than this is too much.
    pub rpo_max: Duration,
    /// Age of the newest complete backup of everything that is known here.
    pub newest_age: Option<Duration>,
    /// More than this is too much; none: backups are made only when asked for.
    pub newest_age_max: Option<Duration>,
    /// Since when this node backs up.
    pub up: Duration,
    /// Files that are not in the bucket yet.
    pub files_waiting: u64,
    /// What did not go to the bucket when it was tried last, and why.
    pub troubles: Vec<String>,
    /// Stretches of the log that went before they were archived, since the start.
    pub gaps: u64,
}

impl Standing {
    /// Whether a loss would cost more than is meant.
    pub fn is_behind(&self) -> bool {
        self.rpo > self.rpo_max
    }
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
        *self = match (state.keyspaces().next(), *self) {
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
    /// How it stands.
    pub fn standing(&self) -> Standing {
        let now_us = clock::wall_us();
        let catch_up = clock::catch_up();
        let since = |stamp| Duration::from_micros(now_us.saturating_sub(catch_up.wall_us(stamp)).max(0) as u64);
        let told = self.end().map(|end| end.told).filter(|told| told.0 > 0);
        let up = self.opened.elapsed();
        let newest_age = self.newest.lock().map(since);
        let excused = self.emptiness.lock().excuses(newest_age.unwrap_or(up));
        Standing {
            rpo: told.map_or(up, since),
            rpo_max: self.rpo_max(),
            newest_age,
            newest_age_max: self.settings.every.map(|every| every * AGE_MAX + excused),
            up,
            files_waiting: self.files_waiting.load(Ordering::Relaxed),
            troubles: self.troubles.lock().iter().map(|(what, (_, error))| format!("{what}: {error}")).collect(),
            gaps: self.counts.gaps.load(Ordering::Relaxed),
        }
    }

    /// So old may be what a loss would cost: what is not closed yet, and some pieces of the log.
    pub fn rpo_max(&self) -> Duration {
        self.settings.closed_behind + self.settings.log_every * PIECES_BEHIND_MAX
    }
}
