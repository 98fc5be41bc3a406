//! Mirrors all backups to another bucket: data objects first, then manifests, then the index.
//!
//! Existing objects are not copied again, so a run resumes where the previous one stopped. Each object is checked
//! against its hash in transit, and its upload is not completed on a mismatch.
//!
//! Log chunks are keyed by number. If the source bucket was lost and the nodes started a new one, numbering restarts at
//! 1 and the mirror's chunks belong to another history. Existing objects are therefore compared by their trailing hash:
//! every part, and for each log the last chunk that both buckets have.
//!
//! The origins that the backups need follow, each under its own cluster's ID. A load's marker is copied after them.
//!
//! A run holds the target's prune lease, so the objects that it saw there still exist when it lists them in a manifest.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use trefoil::backup::IndexEntry;
use trefoil::model::Stamp;
use trefoil::unstable::archive::EMPTY_BACKUP;
use trefoil::unstable::damage::check_object;
use trefoil::unstable::origins::LoadMarker;
use uuid::Uuid;

use super::layout::{self, Key};
use super::lease::LeaseGuard;
use super::mirror_copy::Copier;
use super::mirror_damage::Losses;
use super::mirror_plan::MirrorPlan;
use super::origin_plan::OriginPlan;
use super::{Repository, core_error, decoded};
use crate::{Class, Creation, Error, ObjectStore, Result, Source};

/// The hash at the end of each of our own objects.
const HASH_BYTES: u64 = 32;

/// SSTables up to this size, and all other objects, are copied in one piece.
const WHOLE_BYTES: u64 = 8 << 20;

/// What is fetched of a larger one at once, however little is asked for.
const PART_BYTES: u64 = 16 << 20;

/// What a run of mirror has done.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Mirrored {
    /// Objects that were copied, and their bytes.
    pub copied: (u64, u64),
    /// Objects that were there already, and their bytes.
    pub there: (u64, u64),
    /// Backups that the copy holds by now.
    pub backups: u64,
}

/// A run of mirror.
pub struct Mirror<'a> {
    /// This run: a uuid of version 7.
    pub id: Uuid,
    /// Tells the time.
    pub clock: &'a (dyn Fn() -> Stamp + Sync),
    /// Is told of the objects done and those there are.
    pub progress: &'a (dyn Fn(u64, u64) + Sync),
}

impl Repository {
    /// Copies all complete backups, the logs after them and their origins to `to`, which is of the same cluster.
    pub async fn mirror(&self, to: &Repository, run: &Mirror<'_>) -> Result<Mirrored> {
        let right = to.right_to_prune(run.id, run.clock).await?;
        let outcome = tokio::select! {
            outcome = self.copy_with_origins(to, &right, run) => outcome,
            lost = right.keep() => Err(lost),
        };
        let back = right.end().await;
        outcome.and_then(|done| back.map(|()| done))
    }

    async fn copy_with_origins(&self, to: &Repository, right: &LeaseGuard<'_>, run: &Mirror<'_>) -> Result<Mirrored> {
        let (mut done, failure) = self.copy_all(to, right, run.progress, None).await?;

        for marker in to.unpruned_markers(self.listed_markers().await?).await? {
            let is_copied = to.store.head(&marker.key()).await?.is_some();
            for plan in OriginPlan::decode_all(marker.restore, &marker.plan)? {
                let outcome = match is_copied {
                    true => to.hold_origin(&marker, &plan, (run.clock)()).await.map(|()| Mirrored::default()),
                    false => self.copy_origin(to, right, run, &marker, &plan).await,
                };
                let Mirrored { copied, there, .. } = outcome.map_err(|error| plan.explain(error))?;
                done.copied = (done.copied.0 + copied.0, done.copied.1.saturating_add(copied.1));
                done.there = (done.there.0 + there.0, done.there.1.saturating_add(there.1));
            }

            right.check()?;
            to.store.create(&marker.key(), marker.encode()).await?;
        }
        failure.map_or(Ok(done), Err)
    }

    /// Copies what a load has read. A lease protects the copy until the marker does, or in another cluster a hold.
    async fn copy_origin(
        &self,
        to: &Repository,
        right: &LeaseGuard<'_>,
        run: &Mirror<'_>,
        marker: &LoadMarker,
        plan: &OriginPlan,
    ) -> Result<Mirrored> {
        let (origin, _) = self.locate(plan).await?;
        let target = to.beside(plan.cluster);
        if plan.cluster == to.cluster {
            let (done, failure) = origin.copy_all(&target, right, run.progress, Some(plan)).await?;
            return failure.map_or(Ok(done), Err);
        }

        let right = target.right_to_prune(run.id, run.clock).await?;
        let outcome = tokio::select! {
            outcome = origin.copy_all(&target, &right, run.progress, Some(plan)) => outcome,
            lost = right.keep() => Err(lost),
        };
        let outcome = match outcome {
            Ok((done, None)) => to.hold_origin(marker, plan, (run.clock)()).await.map(|()| done),
            Ok((_, Some(error))) | Err(error) => Err(error),
        };
        let back = right.end().await;
        outcome.and_then(|done| back.map(|()| done))
    }

    async fn copy_all(
        &self,
        to: &Repository,
        right: &LeaseGuard<'_>,
        progress: &(dyn Fn(u64, u64) + Sync),
        origin: Option<&OriginPlan>,
    ) -> Result<(Mirrored, Option<Error>)> {
        // The lease identifies the place, whichever host name or path style leads to it.
        if self.is_leased_by(right.run).await {
            if origin.is_some() {
                return Ok((Mirrored::default(), None)); // The table was restored from this mirror.
            }
            let reason = "the target is the source itself; choose another bucket or prefix";
            return Err(Error::new(Class::Invalid, "mirror", format!("cluster {}", self.cluster), reason));
        }

        let mut listed = if origin.is_some() { Vec::new() } else { self.index().await?.entries };
        let pruned = self.pruned_for_mirror(to, &mut listed).await?;
        let mut losses = Losses::default();
        let mut plan = MirrorPlan::new(self, origin, pruned);
        match origin {
            Some(origin) => plan.add(self.planned_manifest(origin.backup, &origin.logs).await?, &mut losses).await?,
            None => self.plan_backups(&listed, &mut plan, &mut losses).await?,
        }
        plan.finish(&mut losses).await?;

        let listed: Vec<Uuid> = listed.into_iter().map(|entry| entry.backup).collect();
        let mut copier = Copier::new(self, to, progress, losses).await?;
        copier.copy_objects(&mut plan, &listed).await?;

        let mut backups: Vec<Uuid> = plan.manifests.iter().map(|manifest| manifest.backup).collect();
        backups.retain(|backup| *backup != EMPTY_BACKUP);
        copier.losses.leave_out(self, &mut backups).await?;
        let mut entries: Vec<IndexEntry> = Vec::new();
        for backup in backups {
            let key = layout::backup(backup);
            let manifest = copier.losses.unless_damaged(key.clone(), self.manifest(backup).await)?;
            let Some(manifest) = manifest.filter(|manifest| !copier.losses.has_chunk_of(manifest)) else { continue };

            let body = manifest.encode();
            let bytes = body.len() as u64;
            right.check()?;
            if to.store.create(&key, body).await? == Creation::AlreadyThere {
                self.is_same(to, &key, bytes).await?;
            }
            entries.push(IndexEntry::of(&manifest));
            copier.done.backups += 1;
            copier.report();
        }

        right.check()?;
        to.change_index(|index| entries.iter().for_each(|entry| index.add(entry.clone()))).await?;
        Ok((copier.done, copier.losses.record(self).await))
    }

    /// Adds the listed backups and, until one of them is a full one, the empty backup.
    async fn plan_backups(&self, listed: &[IndexEntry], plan: &mut MirrorPlan<'_>, losses: &mut Losses) -> Result<()> {
        for entry in listed {
            let manifest = losses.unless_damaged(layout::backup(entry.backup), self.manifest(entry.backup).await)?;
            if let Some(manifest) = manifest {
                plan.add(manifest, losses).await?;
            }
        }
        if !listed.iter().any(IndexEntry::is_full)
            && let Some(empty) = self.empty_backup().await?
        {
            plan.add(empty, losses).await?;
        }
        Ok(())
    }

    /// Refuses an object of the copy that is another one than here. `bytes`: its length here.
    pub(super) async fn is_same(&self, to: &Repository, key: &str, bytes: u64) -> Result<()> {
        let found = to.store.head(key).await?.map(|found| found.bytes);
        let end = bytes.saturating_sub(HASH_BYTES)..bytes;
        let is_same = found == Some(bytes)
            && (matches!(Key::parse(key), Some(Key::File(..)))
                || self.store.get(key, Some(end.clone())).await?.bytes == to.store.get(key, Some(end)).await?.bytes);
        if is_same { Ok(()) } else { Err(another(key)) }
    }

    pub(super) async fn copy(&self, to: &Repository, key: &str, bytes: u64) -> Result<()> {
        let creation = match self.large_file(key, bytes) {
            Some(source) => to.store.upload(key, source).await?,
            None => to.store.create(key, self.checked(key).await?).await?,
        };
        match creation {
            Creation::New => Ok(()),
            // An attempt whose answer was lost, or somebody else's.
            Creation::AlreadyThere => self.is_same(to, key, bytes).await,
        }
    }

    /// An SSTable that is too large to be copied in one piece. Its upload checks its hash.
    pub(super) fn large_file(&self, key: &str, bytes: u64) -> Option<Arc<dyn Source>> {
        let Key::File(hash, _) = Key::parse(key).filter(|_| bytes > WHOLE_BYTES)? else { return None };
        let (store, runtime) = (self.store.clone(), Handle::current());
        Some(Arc::new(Copied { store, runtime, key: key.to_owned(), bytes, hash, part: Mutex::default() }))
    }

    /// A whole object, if it is intact.
    pub(super) async fn checked(&self, key: &str) -> Result<Bytes> {
        let object = self.get(key).await?;
        decoded(key, check_object(key, &object)).map(|()| object)
    }
}

pub(super) fn another(key: &str) -> Error {
    let reason = "the target holds a different object under this key, from before this cluster's log archive was \
        restarted; mirror to a new prefix";
    Error::new(Class::Conflict, "PUT", key, reason)
}

/// A large object on its way.
struct Copied {
    store: Arc<dyn ObjectStore>,
    runtime: Handle,
    key: String,
    bytes: u64,
    hash: [u8; 32],
    /// Where the part begins that was fetched last, and its bytes.
    part: Mutex<(u64, Bytes)>,
}

impl Source for Copied {
    fn bytes(&self) -> u64 {
        self.bytes
    }

    fn read(&self, range: Range<u64>) -> trefoil::Result<Bytes> {
        let mut part = self.part.lock();
        if range.start < part.0 || range.end > part.0 + part.1.len() as u64 {
            let wanted = range.start..(range.start + PART_BYTES).min(self.bytes).max(range.end);
            let got = self.runtime.block_on(self.store.get(&self.key, Some(wanted)));
            *part = (range.start, got.map_err(|error| core_error(&error))?.bytes);
        }
        let (begin, bytes) = &*part;
        Ok(bytes.slice((range.start - begin) as usize..(range.end - begin) as usize))
    }

    fn sha256(&self) -> Option<[u8; 32]> {
        Some(self.hash)
    }
}
