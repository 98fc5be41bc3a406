//! The mark phase of pruning: decides which objects in a bucket are still needed.
//!
//! ```text
//!   retained backups  by age, by count per scope, or by tag; always the newest full backup and the newest of each
//!                     scope backed up since; a partial backup displaces only older partial ones
//!     checkpoints     for 48 hours, and the newest until there is a newer full backup; they displace nothing
//!     their objects   manifest, parts, SSTables, log chunks up to the cut
//!     their logs      every later chunk, for point-in-time restore (not for backups retained only by a tag, nor for
//!                     those of a table or keyspace that precede all counted full ones); "later" by both the cut and
//!                     the upload time, because the nodes' clocks may have been wrong
//!   being restored    the same, for any backup that a restore holds
//!   in progress       the objects listed by the parts of a running or paused backup, and the logs after them
//!   recent            objects created within the grace period, which may be uploaded but not yet listed
//! ```
//!
//! All other objects are unneeded. The decision is based on manifests, never on key prefixes (tests `b079_*`), and keys
//! that are not ours are never touched. Nothing is deleted here: [`super::DeletionList`] describes how deletion works.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_model::Stamp;
use trefoil_model::cold::{ColdSort, CollectMap};
use uuid::Uuid;

use super::damage::DAMAGE_TAG;
use super::formats::deletion_list::Hold;
use super::formats::intent::Intent;
use super::formats::manifest::{Manifest, Scope};
use super::formats::origin::ORIGIN_TAG;
use super::formats::part::Part;
use super::gap::GAP_TAG;
use super::needed::{Needed, Verdict};
use super::partial::{PARTIAL_TAG, RESTORED_TAG, SCHEDULED_TAG, TAKE_OVER_TAG, TOPOLOGY_TAG};
use super::{checkpoints, layout};

const DAY_US: i64 = 24 * 3_600 * 1_000_000;

/// The tags that the cluster gives to backups. Checkpoints are recognized by their IDs.
const AUTOMATIC_TAGS: [&str; 8] =
    [SCHEDULED_TAG, PARTIAL_TAG, RESTORED_TAG, TOPOLOGY_TAG, TAKE_OVER_TAG, GAP_TAG, DAMAGE_TAG, ORIGIN_TAG];

/// The rules for keeping backups. A backup is kept if any rule keeps it, or if an operator has tagged it. If neither
/// `days` nor `count` is set, all are kept.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Retention {
    /// Keep the backups whose cut is at most this many days old.
    pub days: Option<u32>,
    /// Keep this many of the newest backups of each scope: of everything, of each keyspace and of each table.
    pub count: Option<u32>,
    /// Keep the backups that have one of these tags, even if the cluster has given it.
    pub tags: Vec<String>,
    /// An operator's tags that keep no backup.
    pub expiring_tags: Vec<String>,
}

/// Why a backup is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kept {
    /// Kept by age or count, or as the newest, together with the logs after it.
    Whole,
    /// Kept only as of its cut, without the later logs: for its tag, as an origin, in thinned history, or by count if
    /// it precedes all counted full backups.
    AtItsCut,
}

/// An object as a listing shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seen {
    /// The object's key.
    pub key: String,
    /// Its length in bytes.
    pub bytes: u64,
    /// When it was written, by the object store's clock.
    pub modified_at: Stamp,
}

/// The contents of a bucket, on which the mark phase decides.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    /// Every object of the cluster. They are listed before any of the other fields is read.
    pub objects: Vec<Seen>,
    /// Every manifest.
    pub manifests: Vec<Manifest>,
    /// Every intent.
    pub intents: Vec<Intent>,
    /// The holds of restores.
    pub holds: Vec<Hold>,
    /// The parts of all backups that are kept or in progress.
    pub parts: Vec<Part>,
}

/// The result of the mark phase.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Marks {
    /// The number of needed objects, and their size in bytes.
    pub needed: (u64, u64),
    /// The objects that are not needed, in ascending order of keys.
    pub unneeded: Vec<Seen>,
    /// The number and size in bytes of the objects that are not needed, but are still within the grace period.
    pub young: (u64, u64),
    /// The keys that do not belong to Trefoil objects.
    pub strangers: Vec<String>,
}

impl Retention {
    /// The backups that are kept, and how.
    pub fn kept(&self, manifests: &[Manifest], now: Stamp) -> BTreeMap<Uuid, Kept> {
        self.kept_by(manifests, now, |manifest| manifest.cut)
    }

    /// Whether a full backup with this `cut` is kept together with its logs, if there are `newer` full ones.
    pub(super) fn keeps_full_backup(&self, cut: Stamp, newer: usize, now: Stamp) -> bool {
        let by_age = self.days.is_some_and(|days| now.0.saturating_sub(cut.0) <= days_in_us(days));
        let by_count = self.count.is_some_and(|count| newer < count as usize);
        newer == 0 || by_age || by_count || (self.days.is_none() && self.count.is_none())
    }

    fn keeps_tag(&self, tag: &str) -> bool {
        let is_among = |tags: &[String]| tags.iter().any(|named| named == tag);
        let is_of_operator = !tag.is_empty() && !AUTOMATIC_TAGS.contains(&tag);
        is_among(&self.tags) || (is_of_operator && !is_among(&self.expiring_tags))
    }

    /// Like `kept`, but `time` gives the age and order of backups.
    fn kept_by(&self, manifests: &[Manifest], now: Stamp, time: impl Fn(&Manifest) -> Stamp) -> BTreeMap<Uuid, Kept> {
        let mut newest_first: Vec<&Manifest> = manifests.iter().collect();
        newest_first.cold_sort_by_key(|manifest| std::cmp::Reverse((time(manifest), manifest.cut, manifest.backup)));

        let mut kept = BTreeMap::new();
        // The number of newer backups of each scope. Counting per scope keeps frequent backups of one table from
        // displacing those of everything.
        let mut newer: BTreeMap<Scope, usize> = BTreeMap::new();
        let mut newer_partial: Vec<&Manifest> = Vec::new();
        let all = self.days.is_none() && self.count.is_none();
        let mut has_newer_checkpoint = false;
        for manifest in newest_first {
            if manifest.is_checkpoint() {
                let is_newest = !std::mem::replace(&mut has_newer_checkpoint, true) && !newer.contains_key(&Scope::All);
                if is_newest || all || now.0.saturating_sub(time(manifest).0) <= checkpoints::KEPT_US {
                    kept.insert(manifest.backup, Kept::Whole);
                }
                continue;
            }

            let mut is_held_by_newer = newer.contains_key(&Scope::All) || newer.contains_key(&manifest.scope);
            let mut rank = newer.get(&manifest.scope).copied().unwrap_or(0);
            if manifest.is_partial() {
                is_held_by_newer |= newer_partial.iter().any(|newer| has_all_nodes_of(newer, manifest));
                rank += newer_partial.len();
                newer_partial.push(manifest);
            } else {
                newer.insert(manifest.scope, rank + 1);
            }

            let young = |days: u32| now.0.saturating_sub(time(manifest).0) <= days_in_us(days);
            let by_age = self.days.is_some_and(young);
            let by_count = self.count.is_some_and(|count| rank < count as usize);

            // The logs are those of all tables, and the count of a scope that is backed up once is never reached.
            let newer_full = newer.get(&Scope::All).copied().unwrap_or(0);
            let keeps_logs =
                manifest.scope == Scope::All || self.count.is_some_and(|count| newer_full < count as usize);
            if !is_held_by_newer || by_age || (by_count && keeps_logs) || all {
                kept.insert(manifest.backup, Kept::Whole);
            } else if by_count || self.keeps_tag(&manifest.tag) {
                kept.insert(manifest.backup, Kept::AtItsCut);
            }
        }
        kept
    }
}

fn days_in_us(days: u32) -> i64 {
    i64::from(days).saturating_mul(DAY_US)
}

/// Whether every node with a part in `older` has one in `newer`.
fn has_all_nodes_of(newer: &Manifest, older: &Manifest) -> bool {
    older.parts.iter().all(|part| newer.parts.iter().any(|other| other.node == part.node))
}

impl Facts {
    /// The backups that are kept, and how: those that the retention rules keep, and those that a restore holds.
    /// Also keeps the backups whose manifest or hold was uploaded less than `grace_us` ago.
    ///
    /// A node's clock dates a backup's cut and the bucket's clock dates its upload. The retention rules are applied to
    /// both dates, and a backup stays if either keeps it.
    pub fn kept(&self, retention: &Retention, now: Stamp, grace_us: i64) -> BTreeMap<Uuid, Kept> {
        let dated = self
            .objects
            .iter()
            .filter(|seen| [layout::BACKUPS, layout::HOLDS].iter().any(|prefix| seen.key.starts_with(prefix)));
        let uploads: BTreeMap<&str, Stamp> = dated.map(|seen| (seen.key.as_str(), seen.modified_at)).collect_map();
        // An object that is missing from the listing was uploaded after it.
        let uploaded_at = |key: String| uploads.get(key.as_str()).copied().unwrap_or(now);
        let is_young = |key: String| now.0.saturating_sub(uploaded_at(key).0) < grace_us;

        let mut kept = retention.kept(&self.manifests, now);
        let by_upload = retention.kept_by(&self.manifests, now, |manifest| uploaded_at(manifest.key()));
        for (backup, how) in by_upload {
            if how == Kept::Whole || !kept.contains_key(&backup) {
                kept.insert(backup, how);
            }
        }

        let young = self.manifests.iter().filter(|manifest| is_young(manifest.key()));
        kept.extend(young.map(|manifest| (manifest.backup, Kept::Whole)));
        for hold in self.holds.iter().filter(|hold| hold.until > now || is_young(hold.key())) {
            if self.manifests.iter().any(|manifest| manifest.backup == hold.backup) {
                kept.insert(hold.backup, Kept::Whole);
            }
        }
        kept
    }
}

/// The backups whose parts [`mark`] needs, besides those kept for a grace period: the kept and the running ones.
pub fn parts_of(facts: &Facts, retention: &Retention, now: Stamp) -> BTreeSet<Uuid> {
    let under_way = facts.intents.iter().filter(|intent| intent.may_complete(now)).map(|intent| intent.backup);
    facts.kept(retention, now, 0).into_keys().chain(under_way).collect()
}

/// Decides which objects are needed. No object that is younger than `grace_us` microseconds is reported as unneeded.
pub fn mark(facts: &Facts, retention: &Retention, now: Stamp, grace_us: i64) -> Marks {
    let mut needed = Needed::new(facts, retention, now, grace_us, usize::MAX);
    for manifest in &facts.manifests {
        needed.add_manifest(manifest);
    }
    for part in &facts.parts {
        needed.add_part(part);
    }
    for (node, number) in facts.objects.iter().filter_map(|object| layout::parse_chunk(&object.key)) {
        needed.add_chunk(node, number);
    }

    let mut marks = Marks::default();
    let count = |(objects, bytes): (u64, u64), object: &Seen| (objects + 1, bytes.saturating_add(object.bytes));
    for object in &facts.objects {
        match needed.judge(object) {
            Verdict::Stranger => marks.strangers.push(object.key.clone()),
            Verdict::Needed => marks.needed = count(marks.needed, object),
            Verdict::Young => marks.young = count(marks.young, object),
            Verdict::Unneeded => marks.unneeded.push(object.clone()),
        }
    }
    marks
}

#[cfg(test)]
mod tests;
