//! The hints for one target node: their log and their delivery.

use std::path::{Path, PathBuf};
use std::time::Duration;

use trefoil_cluster::hints::delivery::{Delivery, Limits, Now, Outcome, Reach, Step};
use trefoil_cluster::hints::{Bound, Hint, HintLog, LogOptions, Place};
use trefoil_model::{Instant, NodeId};

use super::{Ground, HintSender, HintSettings};
use crate::clock::{self, TrustedClock};

/// The most hints, and bytes, that may be sent to one node without an acknowledgement.
const WINDOW_HINTS: usize = 256;
const WINDOW_BYTES: usize = 4 << 20;

/// The shortest and the longest backoff after a refusal, in microseconds.
const PAUSE_US: (u64, u64) = (50_000, 5_000_000);

/// The longest throttling pause between two windows of hints. Even a node that is always busy thus gets about a
/// thousand hints per second.
const THROTTLE_MAX_US: u64 = 200_000;

/// The size of a hint log segment. It is reduced if the log's size limit would not hold `SEGMENTS_MIN` segments.
const SEGMENT_BYTES: u64 = 16 << 20;
const SEGMENTS_MIN: u64 = 8;

/// The most delivery steps for one node before the other nodes get their turn.
const STEPS_MAX: usize = 512;

/// The interval at which new hints and the acknowledged position are synced to disk.
pub(super) const SYNC_INTERVAL: Duration = Duration::from_secs(1);

/// The status of the hints for one node, for operators and metrics. Counts start when this node starts.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TargetStatus {
    /// The bytes of hints that are not acknowledged.
    pub pending_bytes: u64,
    /// When the oldest unacknowledged hint was written, in microseconds since 1970.
    pub oldest_us: Option<i64>,
    /// Whether delivery is paused.
    pub is_paused: bool,
    /// Whether the node can be reached.
    pub is_reachable: bool,
    /// The number of hints written.
    pub written: u64,
    /// The number of hints acknowledged.
    pub delivered: u64,
    /// The number of hints that expired undelivered.
    pub expired: u64,
    /// The number of hints that were delivered too late to have an effect.
    pub too_late: u64,
    /// The number of hints that were refused permanently.
    pub unacceptable: u64,
    /// The number of hints not written because of the size limit.
    pub refused_bytes: u64,
    /// The number of hints not written because the hint window was exceeded.
    pub refused_age: u64,
    /// The number of hints that were not written, or were lost afterwards, because of a disk error.
    pub refused_disk: u64,
    /// The number of damaged files that were set aside.
    pub damaged_files: u64,
    /// Bytes that an operator has just dropped.
    pub dropped_bytes: u64,
}

impl TargetStatus {
    /// Seconds since the oldest hint was written; 0 if there is none.
    pub fn oldest_s(&self) -> u64 {
        let age_us = self.oldest_us.map_or(0, |oldest| clock::wall_us().saturating_sub(oldest));
        u64::try_from(age_us / 1_000_000).unwrap_or(0)
    }

    /// The number of hints that could not be stored, for any reason.
    pub fn refused(&self) -> u64 {
        self.refused_bytes + self.refused_age + self.refused_disk
    }
}

/// The hints for one node.
pub(super) struct Target {
    node: NodeId,
    trusted: TrustedClock,
    log: HintLog,
    delivery: Delivery,
    reach: Reach,
    status: TargetStatus,
    /// Whether the last write has failed. Consecutive failures are logged only once.
    is_failing: bool,
}

impl Target {
    /// Opens the hint log for `node`. `refused` counts the hints that were dropped while the log could not be opened.
    pub(super) fn open(
        ground: &Ground,
        settings: &HintSettings,
        trusted: TrustedClock,
        node: NodeId,
        refused: u64,
    ) -> trefoil_model::Result<Target> {
        let options = LogOptions {
            directory: directory(&ground.directory, node),
            owner: ground.owner,
            target: node,
            segment_bytes: SEGMENT_BYTES.min(settings.bytes_max / SEGMENTS_MIN),
            bytes_max: settings.bytes_max,
            window_us: microseconds(settings.window_s),
        };
        let log = HintLog::open(ground.vfs.clone(), options)?;

        let limits = Limits {
            window_hints: WINDOW_HINTS,
            window_bytes: WINDOW_BYTES,
            bytes_per_s: settings.bytes_per_s,
            kept_us: microseconds(settings.kept_s),
            pause_min_us: PAUSE_US.0,
            pause_max_us: PAUSE_US.1,
            throttle_max_us: THROTTLE_MAX_US,
        };
        let delivery = Delivery::new(limits, log.acknowledged());

        let status = TargetStatus { refused_disk: refused, ..TargetStatus::default() };
        Ok(Target { node, trusted, log, delivery, reach: Reach::Away, status, is_failing: false })
    }

    /// Writes hints to the log.
    pub(super) fn keep(&mut self, hints: &[Hint]) {
        let appended = self.log.append(hints, self.trusted.now_us());
        self.status.written += appended.written;
        self.status.refused_disk += appended.failed;
        match appended.refused {
            Some((Bound::Bytes, count)) => self.status.refused_bytes += count,
            Some((Bound::Age, count)) => self.status.refused_age += count,
            None => {}
        }

        match &appended.error {
            Some(error) => self.log_failure(error),
            None => self.is_failing &= appended.written == 0,
        }
    }

    fn log_failure(&mut self, error: &trefoil_model::Error) {
        if !std::mem::replace(&mut self.is_failing, true) {
            tracing::error!(target_node = self.node.0, %error, "cannot write hints; the writes are left to repair");
        }
    }

    /// Records the outcome of a hint that was sent.
    pub(super) fn outcome(&mut self, place: Place, outcome: Outcome) {
        self.delivery.outcome(place, outcome, clock::now());
    }

    pub(super) fn pause(&mut self, is_paused: bool) {
        self.status.is_paused = is_paused;
    }

    /// Discards all hints. Only the returned status has the number of dropped bytes.
    pub(super) fn clear(&mut self) -> TargetStatus {
        let bytes = self.log.pending_bytes();
        let cleared = self.log.clear();
        self.delivery.restart(self.log.acknowledged());

        let dropped_bytes = match cleared {
            Ok(()) => bytes,
            Err(error) => {
                tracing::error!(target_node = self.node.0, %error, "cannot remove the files of dropped hints");
                bytes.saturating_sub(self.log.pending_bytes())
            }
        };
        tracing::warn!(target_node = self.node.0, dropped_bytes, "dropped hints; the writes are left to repair");
        TargetStatus { dropped_bytes, ..self.status() }
    }

    /// Sends the hints that can be sent. Returns when to call again, unless an event comes first.
    pub(super) fn drive(&mut self, hint_sender: &dyn HintSender, bytes_per_s: u64) -> Option<Instant> {
        self.delivery.set_rate(bytes_per_s);
        self.status.is_reachable = hint_sender.can_reach(self.node);
        let reach = if self.status.is_reachable && !self.status.is_paused { Reach::Alive } else { Reach::Away };
        if std::mem::replace(&mut self.reach, reach) != reach && reach == Reach::Alive {
            self.delivery.came_back();
        }

        let wait = self.steps(hint_sender);
        if let Err(error) = self.log.acknowledge(self.delivery.acknowledged()) {
            tracing::warn!(target_node = self.node.0, %error, "cannot remove the files of delivered hints");
        }

        wait
    }

    fn steps(&mut self, hint_sender: &dyn HintSender) -> Option<Instant> {
        for _ in 0..STEPS_MAX {
            let now = Now { instant: clock::now(), wall_us: self.trusted.now_us() };
            match self.delivery.step(self.log.end(), self.reach, now) {
                Step::Wait(until) => return until,
                Step::Send(place, hint) => {
                    if let Err(outcome) = hint_sender.send(self.node, place, &hint) {
                        self.outcome(place, outcome);
                    }
                }
                Step::Load(from, bytes) => match self.log.load(from, bytes) {
                    Ok(loaded) if loaded.next == from => return None,
                    Ok(loaded) => self.delivery.loaded(loaded.hints, loaded.next),
                    Err(error) => {
                        tracing::warn!(target_node = self.node.0, %error, "cannot read hints");
                        return Some(now.instant.plus_us(PAUSE_US.1));
                    }
                },
            }
        }
        Some(clock::now())
    }

    /// Syncs the written hints and the acknowledged position to disk.
    pub(super) fn sync(&mut self) {
        if let Err(error) = self.log.sync() {
            self.log_failure(&error);
        }
        if let Err(error) = self.log.save() {
            tracing::warn!(target_node = self.node.0, %error, "cannot save the hint delivery position");
        }
    }

    pub(super) fn status(&mut self) -> TargetStatus {
        let counts = self.delivery.counts();
        TargetStatus {
            pending_bytes: self.log.pending_bytes(),
            oldest_us: self.log.oldest_us(),
            delivered: counts.delivered,
            expired: counts.expired,
            too_late: counts.too_late,
            unacceptable: counts.unacceptable,
            refused_disk: self.status.refused_disk + self.log.lost(),
            damaged_files: self.log.damaged(),
            ..self.status.clone()
        }
    }
}

fn directory(all: &Path, node: NodeId) -> PathBuf {
    all.join(node.0.to_string())
}

fn microseconds(seconds: u64) -> i64 {
    i64::try_from(seconds.saturating_mul(1_000_000)).unwrap_or(i64::MAX)
}
