//! Reads and changes the index of backups, and derives it from the manifests if it is missing, damaged or outdated.
//!
//! A manifest is written after all that it lists and is deleted before that, so each one stands for a complete backup.
//! The index knows only one thing more: which backups a prune has given up. Their logs may be deleted at any moment.
//! The prune's record and its list of marked objects both name them, and a derived index omits what either names. If
//! the retention has been extended since, the next prune lists them again.
//!
//! A prune changes the index before it marks anything, so a conditional write of an index that was derived earlier
//! fails. Prune itself decides by the manifests alone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use trefoil_backup::objects::formats::list_id::ListId;
use trefoil_backup::objects::{DeletionList, Index, IndexEntry, Listed};
use uuid::Uuid;

use super::damage::is_damage;
use super::prune::pruned::prune_record;
use super::{AT_ONCE, Repository, layout};
use crate::concurrent::try_all;
use crate::{Class, Error, Result, Tag};

/// The maximum number of unreadable manifests that a message names.
const MANIFESTS_NAMED_MAX: usize = 3;

/// The length of the checksum that ends an index of any version.
const CHECKSUM_BYTES: usize = 32;

/// The entries of the last derived index. Manifests never change, so each is fetched only once.
pub(super) type DerivedEntries = Mutex<BTreeMap<Uuid, IndexEntry>>;

/// The list of backups, and the state of the object that should hold it.
#[derive(Debug)]
pub struct FoundIndex {
    /// The complete backups.
    pub index: Index,
    /// The version of the object, if it exists.
    pub tag: Option<Tag>,
    /// Why the list was derived from the manifests, if it was.
    pub fault: Option<IndexFault>,
    /// The errors of the manifests that a derived list omits because they are damaged.
    unreadable: Vec<Error>,
}

/// The fault of the `index` object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IndexFault {
    /// The object does not exist, although there are manifests.
    Missing,
    /// The object cannot be decoded, or belongs to another cluster.
    Damaged,
    /// The object is intact, but lacks later backups, as after an older version was put back.
    Outdated,
}

impl FoundIndex {
    pub(super) fn without_object(index: Index) -> FoundIndex {
        FoundIndex { index, tag: None, fault: None, unreadable: Vec::new() }
    }

    /// The backups. Fails if there seem to be none only because their manifests are damaged.
    pub fn into_index(self) -> Result<Index> {
        match self.unreadable.into_iter().next() {
            // Callers would report that there has never been a backup.
            Some(error) if self.index.entries.is_empty() => Err(error),
            _ => Ok(self.index),
        }
    }

    /// Appends what another bucket has. The entries are then out of order.
    pub(super) fn absorb(&mut self, mut other: FoundIndex) {
        self.index.entries.append(&mut other.index.entries);
        self.unreadable.append(&mut other.unreadable);
        self.fault = self.fault.or(other.fault);
        self.tag = self.tag.take().or(other.tag);
    }

    /// Describes the fault and the backups that it hides, if there is one.
    pub fn finding(&self) -> Option<String> {
        let fault = match self.fault? {
            IndexFault::Missing => "missing",
            IndexFault::Damaged => "damaged",
            IndexFault::Outdated => "outdated",
        };
        let mut text = format!("the backup index was {fault}, so the backups were listed from their manifests");

        if !self.unreadable.is_empty() {
            let named: Vec<&str> = self.unreadable.iter().take(MANIFESTS_NAMED_MAX).map(|it| &*it.place).collect();
            let count = self.unreadable.len();
            text.push_str(&format!("; damaged manifests are left out ({count} in all): {}", named.join(", ")));
        }
        Some(text)
    }

    /// The finding as a warning for a reader of the bucket, with the ways to repair the index.
    pub fn warning(&self) -> Option<String> {
        let advice = "a running cluster repairs its index, and so does a prune or a mirror run into this bucket";
        self.finding().map(|finding| format!("{finding}; {advice}"))
    }
}

impl Repository {
    /// All complete backups; none if there was never one. If the object `index` is missing or damaged, they are listed
    /// from their manifests.
    pub async fn index(&self) -> Result<Index> {
        self.find_index().await?.into_index()
    }

    /// As `find_index`, but also finds the backups that an outdated index lacks. That takes a listing.
    pub async fn find_checked_index(&self) -> Result<FoundIndex> {
        let found = match self.buckets() {
            Some(buckets) => buckets.find_index(self.cluster, |own| Box::pin(own.find_own_checked_index())).await?,
            None => self.find_own_checked_index().await?,
        };
        self.has_outdated_index.fetch_or(found.fault == Some(IndexFault::Outdated), Ordering::Relaxed);
        Ok(found)
    }

    async fn find_own_checked_index(&self) -> Result<FoundIndex> {
        // The manifests come first, so that only a backup which is being completed can be missing from a current index.
        let manifests = match self.store.list_all(layout::BACKUPS).await {
            Err(error) if error.class == Class::Denied => Vec::new(),
            listed => listed?,
        };
        let mut found = self.find_own_index().await?;
        if found.fault.is_some() {
            return Ok(found);
        }

        let mut listed_s = i64::MIN;
        let mut unlisted = Vec::new();
        for manifest in manifests {
            let Some(backup) = layout::parse_backup(layout::BACKUPS, &manifest.key) else { continue };
            match found.index.entries.iter().any(|entry| entry.backup == backup) {
                true => listed_s = listed_s.max(manifest.modified_at_s),
                false => unlisted.push((backup, manifest.modified_at_s)),
            }
        }

        // The older ones are those that a prune has given up.
        unlisted.retain(|(_, written_s)| *written_s >= listed_s);
        if !unlisted.is_empty() {
            let given_up = self.given_up_backups().await?;
            unlisted.retain(|(backup, _)| !given_up.contains(backup));
        }

        for (backup, _) in unlisted {
            match self.entry_of(backup).await {
                Ok(entry) => found.index.add(entry),
                Err(error) if is_damage(&error) => continue,
                Err(error) => return Err(error),
            }
            found.fault = Some(IndexFault::Outdated);
        }
        Ok(found)
    }

    /// As `index`, but also returns the state of the index object. It takes one request if that object is intact.
    pub async fn find_index(&self) -> Result<FoundIndex> {
        match self.buckets() {
            Some(buckets) => buckets.find_index(self.cluster, |own| Box::pin(own.find_own_index())).await,
            None => self.find_own_index().await,
        }
    }

    async fn find_own_index(&self) -> Result<FoundIndex> {
        let object = match self.store.find(layout::INDEX).await {
            Ok(Some(object)) => object,
            Ok(None) => return self.derive_index(None).await,
            Err(error) if is_damage(&error) => {
                let tag = self.store.head(layout::INDEX).await?.map(|meta| meta.tag);
                return self.derive_index(tag).await;
            }
            Err(error) => return Err(error),
        };

        match Index::decode(&object.bytes) {
            Ok(index) if index.cluster == self.cluster => {
                Ok(FoundIndex { index, tag: Some(object.tag), fault: None, unreadable: Vec::new() })
            }
            // The index of a newer release must not be overwritten.
            Err(error @ trefoil_model::Error::Version { .. }) if has_valid_checksum(&object.bytes) => {
                Err(super::damaged(layout::INDEX, error.to_string()))
            }
            _ => self.derive_index(Some(object.tag)).await,
        }
    }

    /// Changes the index by a conditional write, and retries on conflict. The write also repairs a missing or damaged
    /// index.
    pub(super) async fn change_index(&self, change: impl Fn(&mut Index)) -> Result<()> {
        loop {
            let found = self.find_index().await?;
            let mut changed = found.index.clone();
            change(&mut changed);
            if changed == found.index && found.fault.is_none() {
                return Ok(());
            }

            match self.store.replace(layout::INDEX, changed.encode(), found.tag.as_ref()).await {
                Err(error) if error.is_conflict() => {}
                other => return other.map(drop),
            }
        }
    }

    /// Builds the index from the manifests. `tag` is the version of the damaged index object, if there is one.
    async fn derive_index(&self, tag: Option<Tag>) -> Result<FoundIndex> {
        let keys = self.keys_below(layout::BACKUPS).await?;
        let mut backups: Vec<Uuid> = keys.iter().filter_map(|key| layout::parse_backup(layout::BACKUPS, key)).collect();
        let fault = match tag {
            Some(_) => Some(IndexFault::Damaged),
            None => (!backups.is_empty()).then_some(IndexFault::Missing),
        };

        if !backups.is_empty() {
            let given_up = self.given_up_backups().await?;
            backups.retain(|backup| !given_up.contains(backup));
        }

        let reads = try_all(AT_ONCE, backups.into_iter().map(|backup| async move { Ok(self.entry_of(backup).await) }));
        let mut entries = Vec::new();
        let mut unreadable = Vec::new();
        for read in reads.await? {
            match read {
                Ok(entry) => entries.push(entry),
                Err(error) if error.is_not_found() => {}
                Err(error) if is_damage(&error) => unreadable.push(error),
                Err(error) => return Err(error),
            }
        }
        entries.sort_unstable_by_key(|entry| (entry.cut, entry.backup));
        unreadable.sort_unstable_by(|one, other| one.place.cmp(&other.place));

        *self.derived_entries.lock() = entries.iter().map(|entry| (entry.backup, entry.clone())).collect();
        Ok(FoundIndex { index: Index { cluster: self.cluster, entries }, tag, fault, unreadable })
    }

    async fn entry_of(&self, backup: Uuid) -> Result<IndexEntry> {
        let known = self.derived_entries.lock().get(&backup).cloned();
        match known {
            Some(entry) => Ok(entry),
            None => Ok(IndexEntry::of(&self.manifest(backup).await?)),
        }
    }

    /// The backups that a prune has taken out of the index. An earlier release's prune leaves only its list.
    async fn given_up_backups(&self) -> Result<BTreeSet<Uuid>> {
        let record = prune_record(self).await?;
        // An origin counts as expired, but stays listed.
        let mut backups: BTreeSet<Uuid> =
            record.expired.iter().copied().filter(|backup| !record.without_logs.contains(backup)).collect();

        for key in self.keys_below(layout::DELETION_LISTS).await? {
            // Such a list has only log chunks or SSTables.
            if layout::parse_backup(layout::DELETION_LISTS, &key).and_then(ListId::parse).is_some() {
                continue;
            }
            let marked = match self.read_if_present(key, DeletionList::decode).await {
                Err(error) if is_damage(&error) => None,
                list => list?,
            };
            let keys = marked.iter().flat_map(|list| &list.keys);
            backups.extend(keys.filter_map(|key| layout::parse_backup(layout::BACKUPS, key)));
        }
        Ok(backups)
    }
}

fn has_valid_checksum(object: &[u8]) -> bool {
    let Some(end) = object.len().checked_sub(CHECKSUM_BYTES) else { return false };
    Listed::of(&object[..end]).hash[..] == object[end..]
}
