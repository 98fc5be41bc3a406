//! Estimates, from its statistics alone, how far the data of an SSTable has expired or become purgeable.
//!
//! The estimate is a *stage* that rises with time: 0 before the first step, then one more each time the distance
//! doubles, and [`FINAL`] once everything has passed. A step is a quarter of the time over which the file was written,
//! or two time windows, because a window should expire whole and be dropped unread. A file is examined when a stage
//! rises, which happens a few times in its life.

use trefoil_model::{CompactionOptions, Timestamp};

use crate::store::tables::view::LiveFile;

/// The stage at which everything has passed.
const FINAL: u32 = 100;

/// The shortest step, in seconds.
const STEP_MIN_S: i64 = 60;

/// Rewriting a file is worthwhile if that removes at least one part in this many.
const WORTHWHILE_PART: u64 = 5;

/// This many tombstones also justify a rewrite, because reads have to skip them.
pub(super) const MANY_TOMBSTONES: u64 = 5_000;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Ripeness {
    /// The stage of its expiries.
    pub(super) expired: u32,
    /// The stage of its tombstones before the horizon, plus that of its expired data before the horizon.
    pub(super) purgeable: u32,
    /// Whether all of its expiries, or all of its tombstones, have passed.
    pub(super) is_final: bool,
}

impl Ripeness {
    pub(super) fn of(file: &LiveFile, step_s: i64, now_s: i64, horizon: Option<Timestamp>) -> Ripeness {
        let stats = file.sstable.stats();
        let expired = stats.expiries_s.map_or(0, |expiries_s| stage(expiries_s, now_s, step_s));
        // The last second that lies wholly before the horizon.
        let passed_s = horizon.map(|horizon| horizon.0.div_euclid(1_000_000) - 1);
        let passed = |times_s| passed_s.map_or(0, |passed_s| stage(times_s, passed_s, step_s));
        let has_many = is_many(stats.tombstones, stats.rows.max(stats.partitions));
        let deleted = stats.ldts_s.filter(|_| has_many).map_or(0, passed);
        let written = passed((file.meta.stamps.0.seconds(), file.meta.stamps.1.seconds()));
        Ripeness { expired, purgeable: deleted + expired.min(written), is_final: expired == FINAL || deleted == FINAL }
    }
}

/// The step of a file, in seconds.
pub(super) fn step_s(file: &LiveFile, options: &CompactionOptions) -> i64 {
    let (first, last) = file.meta.stamps;
    let window_s = options.window_s().map(|window_s| 2 * i64::from(window_s.get()));
    window_s.unwrap_or((last.seconds() - first.seconds()) / 4).max(STEP_MIN_S)
}

/// Whether `part` is a large share of `whole`.
pub(super) fn is_large_share(part: u64, whole: u64) -> bool {
    part > 0 && part.saturating_mul(WORTHWHILE_PART) >= whole
}

/// Whether this many tombstones matter in a file with `entries` entries.
pub(super) fn is_many(tombstones: u64, entries: u64) -> bool {
    tombstones >= MANY_TOMBSTONES || is_large_share(tombstones, entries)
}

fn stage((first_s, last_s): (i64, i64), at_s: i64, step_s: i64) -> u32 {
    if at_s >= last_s {
        return FINAL;
    }
    (at_s.saturating_sub(first_s) / step_s).checked_ilog2().map_or(0, |doublings| doublings + 1)
}
