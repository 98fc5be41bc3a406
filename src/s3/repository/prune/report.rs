//! The result of a prune, collected object by object.

use trefoil_backup::objects::mark::{Marks, Seen};
use trefoil_backup::objects::needed::Verdict;
use uuid::Uuid;

use crate::UnfinishedUpload;
use crate::repository::Pruned;
use crate::repository::layout::Key;

/// The maximum number of foreign keys that [`PruneCounts`] lists.
const FOREIGN_KEYS_MAX: usize = 10_000;

/// The result of a prune. Each pair is a number of objects and their bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PruneCounts {
    /// The expired backups.
    pub backups: Vec<Uuid>,
    /// Objects that are needed.
    pub needed: (u64, u64),
    /// Objects that are not needed, but within the grace period.
    pub young: (u64, u64),
    /// Older objects that are not needed.
    pub unneeded: (u64, u64),
    /// Unneeded objects that are marked for deletion and must still wait.
    pub waiting: (u64, u64),
    /// Unneeded objects that have waited long enough.
    pub due: (u64, u64),
    /// Unneeded objects that were deleted.
    pub removed: (u64, u64),
    /// Keys that are not Trefoil's, ascending; at most 10,000.
    pub strangers: Vec<String>,
    /// The number of further such keys.
    pub strangers_omitted: u64,
    /// Unfinished multipart uploads that are older than the grace period.
    pub uploads: Vec<UnfinishedUpload>,
}

/// The result so far.
#[derive(Default)]
pub(in crate::repository) struct Report {
    pub(in crate::repository) counts: PruneCounts,
    /// The most keys that the sweep of one partition held.
    pub(in crate::repository) keys_held_max: usize,
    /// The most needed SSTables that one pass held.
    pub(in crate::repository) files_held_max: usize,
    lists_objects: bool,
    unneeded: Vec<Seen>,
    due: Vec<Seen>,
}

/// Adds an object to a pair of [`PruneCounts`].
pub(in crate::repository) fn count(pair: &mut (u64, u64), object: &Seen) {
    *pair = (pair.0 + 1, pair.1.saturating_add(object.bytes));
}

impl Report {
    /// With `lists_objects`, it keeps all that [`Report::into_pruned`] needs.
    pub(in crate::repository) fn new(lists_objects: bool) -> Report {
        Report { lists_objects, ..Report::default() }
    }

    pub(in crate::repository) fn add(&mut self, object: &Seen, verdict: Verdict) {
        match verdict {
            Verdict::Stranger => self.add_foreign_key(&object.key),
            Verdict::Needed => count(&mut self.counts.needed, object),
            Verdict::Young => count(&mut self.counts.young, object),
            Verdict::Unneeded => {
                count(&mut self.counts.unneeded, object);
                self.unneeded.extend(self.lists_objects.then(|| object.clone()));
            }
        }
    }

    pub(super) fn add_foreign_key(&mut self, key: &str) {
        if self.lists_objects || self.counts.strangers.len() < FOREIGN_KEYS_MAX {
            self.counts.strangers.push(key.to_owned());
        } else {
            self.counts.strangers_omitted += 1;
        }
    }

    pub(super) fn add_due(&mut self, object: &Seen) {
        count(&mut self.counts.due, object);
        self.due.extend(self.lists_objects.then(|| object.clone()));
    }

    pub(super) fn hold_keys(&mut self, keys: usize) {
        self.keys_held_max = self.keys_held_max.max(keys);
    }

    pub(super) fn hold_files(&mut self, files: usize) {
        self.files_held_max = self.files_held_max.max(files);
    }

    pub(in crate::repository) fn into_pruned(self) -> Pruned {
        let Report { counts, mut unneeded, mut due, .. } = self;
        let PruneCounts { backups, needed, young, waiting, removed, strangers, uploads, .. } = counts;
        unneeded.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        due.sort_by_cached_key(|object| (order(&object.key), object.key.clone()));
        Pruned { backups, marks: Marks { needed, unneeded, young, strangers }, waiting, due, removed, uploads }
    }
}

/// The rank of a key in the order of deletion: manifests first, then the objects that they list.
fn order(key: &str) -> u8 {
    match Key::parse(key) {
        Some(Key::Manifest(_)) => 0,
        Some(Key::Intent(_) | Key::Part(..)) => 1,
        Some(Key::LogChunk(..)) => 2,
        _ => 3,
    }
}
