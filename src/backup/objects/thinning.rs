//! Thins out history: beyond some days, a prune keeps one backup a week, without the logs after it.
//!
//! ```text
//!   B . . . . . . B . . . . B───B───B───B───► now
//!                           ▲ the horizon: the cut of the newest full backup from before those days
//! ```
//!
//! **Invariant:** nothing from the horizon on is thinned, nor any backup that a restore holds. A backup with known
//! damage never takes the place of an older one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use trefoil_model::Stamp;
use trefoil_model::cold::ColdSort;
use uuid::Uuid;

use super::formats::manifest::{Manifest, Scope};
use super::mark::{Facts, Kept, Retention};

/// Weeks are counted from 1970, so that every run chooses the same backups.
const WEEK_US: i64 = 7 * 24 * 3_600 * 1_000_000;

/// Thins the backups that `retention` has `kept`. Returns the horizon, unless no intact full backup is old enough.
pub(super) fn thin(
    kept: &mut BTreeMap<Uuid, Kept>,
    facts: &Facts,
    retention: &Retention,
    log_days: u32,
    damaged: &BTreeSet<Uuid>,
    now: Stamp,
    grace_us: i64,
) -> Option<Stamp> {
    let mut recent = facts.kept(&Retention { days: Some(log_days), ..Retention::default() }, now, grace_us);
    // A tag keeps no logs.
    recent.retain(|_, how| *how == Kept::Whole);

    let without_age = Retention { days: Some(0), ..retention.clone() };
    let counted_or_tagged = facts.kept(&without_age, now, grace_us);

    let mut newest_first: Vec<&Manifest> = facts.manifests.iter().filter(|it| kept.contains_key(&it.backup)).collect();
    newest_first.cold_sort_by_key(|manifest| Reverse((manifest.cut, manifest.backup)));
    let base = newest_first.iter().copied().filter(|it| !damaged.contains(&it.backup)).find(|manifest| {
        let is_full = manifest.scope == Scope::All && !manifest.is_partial() && !manifest.is_checkpoint();
        is_full && kept.get(&manifest.backup) == Some(&Kept::Whole) && !recent.contains_key(&manifest.backup)
    })?;

    let mut weeks: BTreeSet<(i64, Scope, bool)> = BTreeSet::new();
    for manifest in newest_first.into_iter().filter(|manifest| manifest.cut <= base.cut) {
        let week = (manifest.cut.0.div_euclid(WEEK_US), manifest.scope, manifest.is_partial());
        let is_last_of_week = !manifest.is_checkpoint() && !weeks.contains(&week);
        if is_last_of_week && !damaged.contains(&manifest.backup) {
            weeks.insert(week);
        }

        // Of two backups that overlap, the one with the earlier cut may be the one that covers a move.
        if manifest.cut >= base.began_at.min(base.cut) || recent.contains_key(&manifest.backup) {
            continue;
        }

        if is_last_of_week || counted_or_tagged.contains_key(&manifest.backup) {
            kept.insert(manifest.backup, Kept::AtItsCut);
        } else {
            kept.remove(&manifest.backup);
        }
    }
    Some(base.cut)
}
