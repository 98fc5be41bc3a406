//! Extends Object Lock on the objects that backups depend on.
//!
//! A bucket's default retention counts from each upload, so an SSTable that is reused would be unlocked before the
//! manifest that lists it. A backup's objects, and then its manifest, are therefore locked until the first weekly
//! *boundary* after the manifest's own lock. An object is thus extended at most once a week.
//!
//! Later log chunks need no extension, because they were locked later. Checkpoints are left out: restores can do
//! without them.
//!
//! A lock cannot be shortened, so none is extended beyond the boundary after the bucket's default retention. The index
//! shows that retention, because it is written after each manifest and never extended.
//!
//! **Invariant:** a manifest or a load's marker is extended last. If its lock ends on a boundary, all that it depends
//! on is locked as long, so no other record is needed and a run can stop anywhere.

use std::collections::BTreeMap;
use std::iter::from_fn;

use futures_util::StreamExt;
use trefoil_backup::objects::empty::EMPTY_BACKUP;
use trefoil_backup::objects::formats::origin::LoadMarker;
use trefoil_backup::objects::mark::Kept;
use trefoil_backup::objects::{IndexEntry, Manifest, Part};
use trefoil_backup::restore::salvage::ChunkRun;
use trefoil_model::{NodeId, Stamp};
use uuid::Uuid;

use super::damage::is_damage;
use super::file_pass::FilePass;
use super::origins::markers::Markers;
use super::origins::plan::OriginPlan;
use super::{AT_ONCE, Repository, layout};
use crate::concurrent::{concurrently, try_all};
use crate::{Class, Error, ObjectLock, ObjectStore, Result};

/// The time between two boundaries, in seconds.
const PERIOD_S: i64 = 7 * 24 * 3_600;

/// Boundaries are on Thursdays at 00:10:17 UTC, where no lock that an operator has set is likely to end.
const BOUNDARY_OFFSET_S: i64 = 617;

/// The outcome of extending the locks of a repository.
#[derive(Debug)]
pub enum Locks {
    /// The bucket shows no locks.
    Absent,
    /// The locks of this many objects were extended.
    Extended(u64),
    /// The bucket locks objects, but their locks could not be extended.
    Lapsing(Error),
}

/// A backup whose manifest is still locked.
struct Locked {
    entry: IndexEntry,
    lock: ObjectLock,
}

/// The log chunks from `first` to `last`, and the following ones up to the first that was written after `through_s`.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Chunks {
    node: NodeId,
    first: u64,
    last: u64,
    through_s: i64,
}

impl Chunks {
    fn of(run: &ChunkRun) -> Chunks {
        Chunks { node: run.node, first: run.first, last: run.last, through_s: i64::MIN }
    }
}

/// The end of `lock`, moved to the next boundary unless it is on one.
fn to_boundary(lock: ObjectLock) -> ObjectLock {
    let slack_s = BOUNDARY_OFFSET_S.saturating_sub(lock.until_s).rem_euclid(PERIOD_S);
    ObjectLock { until_s: lock.until_s.saturating_add(slack_s), ..lock }
}

/// Extends the locks for all backups in the index. An error means that it is unknown whether the bucket has locks.
pub(super) async fn extend_all(repository: &Repository, now: Stamp) -> Result<Locks> {
    let mut entries = repository.index().await?.entries;
    entries.retain(|entry| !entry.is_checkpoint());
    let Some(newest) = entries.last().map(|entry| layout::backup(entry.backup)) else { return Ok(Locks::Absent) };

    if repository.store.lock_of(&newest).await?.is_none() {
        return match repository.store.check_lock_visible(&newest).await {
            Ok(()) => Ok(Locks::Absent),
            Err(error) if error.has_unknown_locks() => Err(error),
            Err(error) => Ok(Locks::Lapsing(error)),
        };
    }
    Ok(extend_locked(repository, entries, now).await.map_or_else(Locks::Lapsing, Locks::Extended))
}

async fn extend_locked(repository: &Repository, entries: Vec<IndexEntry>, now: Stamp) -> Result<u64> {
    let Some(default) = repository.store.lock_of(layout::INDEX).await? else { return Ok(0) };
    let is_followed =
        move |lock: &ObjectLock| lock.until_s > now.seconds() && lock.until_s <= to_boundary(default).until_s;

    let reads = entries.into_iter().map(|entry| async move {
        let lock = unless_damaged(repository.store.lock_of(&layout::backup(entry.backup)).await)?.flatten();
        Ok(lock.filter(is_followed).map(|lock| Locked { entry, lock }))
    });
    let mut backups: Vec<Locked> = try_all(AT_ONCE, reads).await?.into_iter().flatten().collect();
    backups.sort_unstable_by_key(|backup| (to_boundary(backup.lock).until_s, backup.entry.cut));
    let Some(longest) = backups.last().map(|backup| to_boundary(backup.lock)) else { return Ok(0) };

    // The latest boundary comes first, so that no object is extended twice.
    let mut extended = 0;
    let mut sealed: Option<Uuid> = None;
    for group in backups.chunk_by(|one, other| to_boundary(one.lock).until_s == to_boundary(other.lock).until_s).rev() {
        let (done, pending): (Vec<&Locked>, Vec<&Locked>) =
            group.iter().partition(|it| it.lock == to_boundary(it.lock));
        sealed = done.iter().rfind(|backup| backup.entry.is_full()).map(|backup| backup.entry.backup).or(sealed);
        let Some(last) = pending.last() else { continue };
        let covering = match sealed {
            Some(backup) => unless_damaged(repository.manifest(backup).await)?,
            None => None,
        };

        let mut locker = Locker::new(repository, to_boundary(last.lock), now);
        let mut manifests = Vec::new();
        for backup in pending {
            manifests.extend(unless_damaged(repository.manifest(backup.entry.backup).await)?);
        }
        locker.backups(&manifests, covering.as_ref()).await?;
        extended += locker.extended;
    }

    Ok(extended + extend_origins(repository, &backups, (longest, default), now).await?)
}

/// Locks the origins that `backups` or the logs after them need, if they are under the same prefix.
async fn extend_origins(
    repository: &Repository,
    backups: &[Locked],
    (lock, default): (ObjectLock, ObjectLock),
    now: Stamp,
) -> Result<u64> {
    let mut pending: Vec<LoadMarker> = Vec::new();
    for marker in Markers::of(repository).all().await? {
        let present = unless_damaged(repository.store.lock_of(&marker.key()).await)?.flatten();
        if !present.is_some_and(|present| present.until_s >= lock.until_s && present == to_boundary(present)) {
            pending.push(marker);
        }
    }
    if pending.is_empty() {
        return Ok(0);
    }

    // A backup that is locked only as an origin would otherwise keep itself locked for ever.
    let index = repository.store.head(layout::INDEX).await?;
    let retention_s = default.until_s.saturating_sub(index.map_or(0, |meta| meta.modified_at_s));
    let mut retained = Vec::new();
    for Locked { entry, .. } in backups {
        let manifest = repository.store.head(&layout::backup(entry.backup)).await?;
        let own_end_s = manifest.map(|meta| meta.modified_at_s.saturating_add(retention_s));
        if own_end_s.is_none_or(|end_s| end_s.saturating_add(PERIOD_S) > now.seconds()) {
            retained.push((entry.began_at, entry.backup, Kept::Whole));
        }
    }
    let needed = unless_damaged(Markers::of(repository).needed(pending.clone(), retained).await)?;

    let mut extended = 0;
    for marker in needed.unwrap_or(pending) {
        let mut own = Locker::new(repository, lock, now);
        for plan in OriginPlan::decode_all(marker.restore, &marker.plan)? {
            let origin = repository.beside(plan.cluster);
            let is_own = plan.cluster == repository.cluster;
            let arrived = if is_own { repository.arrived_chunks(&plan).await? } else { Vec::new() };

            let mut locker = Locker::new(&origin, lock, now);
            locker.origin(&plan, arrived).await.map_err(|error| plan.explain(error))?;
            extended += locker.extended;
            own.is_complete &= locker.is_complete;
        }

        own.seal(marker.key()).await?;
        extended += own.extended;
    }
    Ok(extended)
}

/// Extends the lock of an object that a repair has replaced to its next boundary, as later runs assume.
pub(super) async fn extend_repaired(store: &dyn ObjectStore, key: &str) -> Result<()> {
    // A manifest whose lock ends on a boundary would imply that all its objects are locked as long.
    if key.starts_with(layout::BACKUPS) {
        return Ok(());
    }
    match store.lock_of(key).await? {
        Some(lock) => store.extend_lock(key, to_boundary(lock)).await,
        None => Ok(()),
    }
}

/// Maps damage to `None`. Damage is reported elsewhere, and must not keep intact objects from being locked.
fn unless_damaged<T>(outcome: Result<T>) -> Result<Option<T>> {
    match outcome {
        Err(error) if is_damage(&error) => Ok(None),
        outcome => outcome.map(Some),
    }
}

/// Extends the locks of one cluster's objects to one boundary.
struct Locker<'a> {
    repository: &'a Repository,
    lock: ObjectLock,
    now: Stamp,
    extended: u64,
    /// Whether no object was missing or damaged. An object that is uploaded again gets only the default retention.
    is_complete: bool,
}

impl<'a> Locker<'a> {
    fn new(repository: &'a Repository, lock: ObjectLock, now: Stamp) -> Locker<'a> {
        Locker { repository, lock, now, extended: 0, is_complete: true }
    }

    /// Locks backups. The SSTables of `covering` are locked long enough already, and cost no request.
    async fn backups(&mut self, manifests: &[Manifest], covering: Option<&Manifest>) -> Result<()> {
        let firsts = self.files(manifests, covering).await?;

        let mut chunks = Vec::new();
        for (manifest, firsts) in manifests.iter().zip(firsts) {
            chunks.extend(self.chunks_of(manifest, firsts).await?);
            self.objects(part_keys(manifest)).await?;
        }
        self.chunks(chunks).await?;

        for manifest in manifests {
            self.seal(manifest.key()).await?;
        }
        Ok(())
    }

    /// Locks the objects that a load has read, if they are in this repository. The `arrived` chunks may be here
    /// without the manifest, or without their node's part.
    async fn origin(&mut self, plan: &OriginPlan, mut arrived: Vec<ChunkRun>) -> Result<()> {
        if !self.repository.has_origin(plan).await? {
            return self.chunks(arrived.iter().map(Chunks::of).collect()).await;
        }
        let Some(manifest) = unless_damaged(self.repository.planned_manifest(plan.backup, &plan.logs).await)? else {
            self.is_complete = false;
            return Ok(());
        };

        let firsts = self.files(std::slice::from_ref(&manifest), None).await?.pop().unwrap_or_default();
        arrived.retain(|run| !firsts.contains_key(&run.node));
        let mut chunks = self.chunks_of(&manifest, firsts).await?;
        for run in &mut chunks {
            run.last = run.last.max(plan.logs.get(&run.node).copied().unwrap_or(0));
        }
        chunks.extend(plan.salvage.iter().chain(&arrived).map(Chunks::of));
        self.chunks(chunks).await?;

        if manifest.backup == EMPTY_BACKUP {
            return Ok(());
        }
        self.objects(part_keys(&manifest)).await?;
        self.seal(manifest.key()).await
    }

    /// Locks SSTables and index files. Returns, for each manifest, the first log chunk after each part.
    async fn files(
        &mut self,
        manifests: &[Manifest],
        covering: Option<&Manifest>,
    ) -> Result<Vec<BTreeMap<NodeId, u64>>> {
        let mut firsts = vec![BTreeMap::new(); manifests.len()];
        let mut pass = FilePass::new(self.repository.files_max);
        loop {
            for (manifest, firsts) in manifests.iter().zip(&mut firsts) {
                let add = |part: Part| {
                    pass.add(&part);
                    firsts.insert(part.node, part.first_chunk);
                };
                self.is_complete &= for_each_part(self.repository, manifest, add).await?;
            }
            if let Some(covering) = covering {
                for_each_part(self.repository, covering, |part| pass.remove(&part)).await?;
            }

            self.objects(from_fn(|| pass.pop().map(|file| file.key))).await?;
            if !pass.advance() {
                return Ok(firsts);
            }
        }
    }

    /// The chunks that a manifest lists, and those whose locks end earlier because they were written before it.
    async fn chunks_of(&self, manifest: &Manifest, firsts: BTreeMap<NodeId, u64>) -> Result<Vec<Chunks>> {
        let through_s = self.repository.store.head(&manifest.key()).await?.map_or(i64::MIN, |meta| meta.modified_at_s);
        let chunks = firsts.into_iter().map(|(node, first)| {
            let listed = manifest.chunks.iter().filter(|chunk| chunk.node == node);
            Chunks { node, first, last: listed.map(|chunk| chunk.number).max().unwrap_or(0), through_s }
        });
        Ok(chunks.collect())
    }

    /// Locks each of the chunks once, however the runs overlap.
    async fn chunks(&mut self, mut runs: Vec<Chunks>) -> Result<()> {
        runs.sort_unstable();

        // Keys sort as the runs do.
        let mut after = String::new();
        for Chunks { node, first, last, through_s } in runs {
            after = after.max(layout::chunk(node, first.saturating_sub(1)));
            let last = layout::chunk(node, last);
            let mut has_more = true;
            while has_more {
                let mut page = self.repository.store.list(&layout::log_of(node), Some(&after)).await?;
                let wanted =
                    page.objects.iter().take_while(|it| it.key <= last || it.modified_at_s <= through_s).count();
                has_more = page.more && wanted == page.objects.len();

                page.objects.truncate(wanted);
                after = page.objects.last().map_or(after, |listed| listed.key.clone());
                self.objects(page.objects.into_iter().map(|listed| listed.key)).await?;
            }
        }
        Ok(())
    }

    /// Extends the lock of a manifest or marker, unless some of its objects are left to a later run.
    async fn seal(&mut self, key: String) -> Result<()> {
        if self.is_complete { self.objects(std::iter::once(key)).await } else { Ok(()) }
    }

    async fn objects(&mut self, keys: impl Iterator<Item = String> + Send) -> Result<()> {
        let store = &*self.repository.store;
        let lock = self.lock;
        let now = self.now;
        let mut extensions = concurrently(AT_ONCE, keys.map(move |key| extend(store, key, lock, now)));
        while let Some(extension) = extensions.next().await {
            match unless_damaged(extension)? {
                Some(is_extended) => self.extended += u64::from(is_extended),
                None => self.is_complete = false,
            }
        }
        Ok(())
    }
}

fn part_keys(manifest: &Manifest) -> std::vec::IntoIter<String> {
    Vec::from_iter(manifest.parts.iter().map(|listed| layout::part(manifest.backup, listed.node))).into_iter()
}

/// Visits the intact parts of a backup. Returns whether all are intact.
async fn for_each_part(repository: &Repository, manifest: &Manifest, mut visit: impl FnMut(Part)) -> Result<bool> {
    let mut parts = concurrently(AT_ONCE, manifest.parts.iter().map(|listed| repository.part(manifest.backup, listed)));
    let mut are_intact = true;
    while let Some(part) = parts.next().await {
        match unless_damaged(part)? {
            Some(part) => visit(part),
            None => are_intact = false,
        }
    }
    Ok(are_intact)
}

/// Extends the lock of one object to `wanted`. Returns whether that was necessary.
async fn extend(store: &dyn ObjectStore, key: String, wanted: ObjectLock, now: Stamp) -> Result<bool> {
    let suffices = |lock: Option<ObjectLock>| lock.is_some_and(|lock| lock.until_s >= wanted.until_s);
    let present = store.lock_of(&key).await?;
    if suffices(present) {
        return Ok(false);
    }

    // Changing the mode of a lock that is in force is refused, or needs a further permission.
    let in_force = present.filter(|lock| lock.until_s > now.seconds());
    if in_force.is_some_and(|lock| lock.is_compliance) && !wanted.is_compliance {
        let reason = "its lock is in compliance mode, and is not extended for a backup in governance mode";
        return Err(Error::new(Class::Conflict, "lock", key, reason));
    }
    let lock = ObjectLock { is_compliance: in_force.unwrap_or(wanted).is_compliance, ..wanted };
    match store.extend_lock(&key, lock).await {
        // Another run may have extended it further meanwhile.
        Err(error) if error.class == Class::Denied && suffices(store.lock_of(&key).await?) => Ok(false),
        extended => extended.map(|()| true),
    }
}
