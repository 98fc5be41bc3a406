//! Mirrors all backups to another bucket: data objects first, then manifests, then the index.
//!
//! Existing objects are not copied again, so a run resumes where the previous one stopped. Each object is checked
//! against its hash in transit, and its upload is not completed on a mismatch.
//!
//! Log chunks are keyed by number, so the mirror's may belong to another `history`. Existing objects are also compared
//! by their trailing hash: every part, and for each log the last chunk that both buckets have.
//!
//! The origins that the backups need follow, each under its own cluster's ID. A load's marker is copied after them.
//!
//! A run holds the target's prune lease, so the objects that it saw there still exist when it lists them in a manifest.

pub(super) mod copy;
pub(super) mod damage;
pub(super) mod follow;
mod history;
pub(super) mod logs;
pub(super) mod object;
pub(super) mod plan;

use trefoil_backup::objects::IndexEntry;
use trefoil_backup::objects::empty::EMPTY_BACKUP;
use trefoil_backup::objects::formats::origin::LoadMarker;
use trefoil_model::Stamp;
use uuid::Uuid;

use self::copy::Copier;
use self::damage::Losses;
use self::object::check_same;
use self::plan::MirrorPlan;
use super::damage::is_damage;
use super::locker::{Locks, extend_all};
use super::origins::markers::Markers;
use super::origins::plan::OriginPlan;
use super::prune::lease::{LeaseGuard, is_leased_by};
use super::prune::pruned::pruned_for_mirror;
use super::{Repository, layout};
use crate::{Cause, Class, Creation, Error, Result};

/// The result of a mirror run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Mirrored {
    /// The number of objects that were copied, and their bytes.
    pub copied: (u64, u64),
    /// The number of objects that the target already had, and their bytes.
    pub there: (u64, u64),
    /// The number of the source's backups that the target holds after the run.
    pub backups: u64,
}

/// The parameters of a mirror run.
pub struct Mirror<'a> {
    /// The run's ID, a version 7 UUID.
    pub id: Uuid,
    /// Returns the current time.
    pub clock: &'a (dyn Fn() -> Stamp + Sync),
    /// Called with the number of objects processed and the total known so far.
    pub progress: &'a (dyn Fn(u64, u64) + Sync),
}

/// One mirror run, which copies the objects of one cluster between two buckets.
#[derive(Clone, Copy)]
pub(super) struct MirrorRun<'a> {
    pub(super) source: &'a Repository,
    pub(super) target: &'a Repository,
    pub(super) mirror: &'a Mirror<'a>,
    /// Whether a clock that disagrees with the target's is refused.
    pub(super) checks_clock: bool,
}

impl<'a> MirrorRun<'a> {
    /// Copies all backups and their origins under the target's lease.
    pub(super) async fn run(self) -> Result<Mirrored> {
        if self.source.buckets().is_some() {
            let reason = "the cluster has several buckets, and each must be mirrored by itself";
            return Err(Error::new(Class::Invalid, "read", format!("cluster {}", self.source.cluster), reason));
        }

        let lease = self.acquire_lease().await?;
        let outcome = lease.renew_during(self.copy_with_origins(&lease)).await;
        let outcome = lease.release(outcome).await;

        // A run that ends with damage has still copied the intact backups.
        if outcome.as_ref().err().is_none_or(is_damage)
            && let Ok(Locks::Lapsing(error)) | Err(error) = extend_all(self.target, (self.mirror.clock)()).await
        {
            tracing::warn!(%error, "cannot extend Object Lock in the mirror");
        }
        outcome
    }

    async fn acquire_lease(self) -> Result<LeaseGuard<'a>> {
        LeaseGuard::acquire(self.target, self.mirror.id, self.mirror.clock, self.checks_clock).await
    }

    async fn copy_with_origins(self, lease: &LeaseGuard<'_>) -> Result<Mirrored> {
        if self.source.is_share()
            && let Some(list) = self.source.stored_list().read().await?
        {
            self.target.stored_list().copy_from(&list).await?;
        }
        let (mut done, failure) = self.copy_all(lease, None).await?;

        let listed = Markers::of(self.source).listed().await?;
        for marker in Markers::of(self.target).unpruned(listed).await? {
            let is_copied = self.target.store.head(&marker.key()).await?.is_some();
            for plan in OriginPlan::decode_all(marker.restore, &marker.plan)? {
                let outcome = match is_copied {
                    true => self.hold_origin(&marker, &plan).await.map(|()| Mirrored::default()),
                    false => self.copy_origin(lease, &marker, &plan).await,
                };
                let Mirrored { copied, there, .. } = outcome.map_err(|error| plan.explain(error))?;
                done.copied = (done.copied.0 + copied.0, done.copied.1.saturating_add(copied.1));
                done.there = (done.there.0 + there.0, done.there.1.saturating_add(there.1));
            }

            lease.check()?;
            self.target.store.create(&marker.key(), marker.encode()).await?;
        }
        failure.map_or(Ok(done), Err)
    }

    /// Copies the objects that a load has read. A lease protects the copy until the marker does or, in another cluster,
    /// a hold.
    async fn copy_origin(self, lease: &LeaseGuard<'_>, marker: &LoadMarker, plan: &OriginPlan) -> Result<Mirrored> {
        let (source, _) = self.source.locate(plan).await?;
        let target = self.target.beside(plan.cluster);
        let origin = MirrorRun { source: &source, target: &target, ..self };
        if plan.cluster == self.target.cluster {
            let (done, failure) = origin.copy_all(lease, Some(plan)).await?;
            return failure.map_or(Ok(done), Err);
        }

        let lease = origin.acquire_lease().await?;
        let outcome = match lease.renew_during(origin.copy_all(&lease, Some(plan))).await {
            Ok((done, None)) => self.hold_origin(marker, plan).await.map(|()| done),
            Ok((_, Some(error))) | Err(error) => Err(error),
        };
        lease.release(outcome).await
    }

    async fn hold_origin(self, marker: &LoadMarker, plan: &OriginPlan) -> Result<()> {
        Markers::of(self.target).hold_origin(marker, plan, (self.mirror.clock)()).await
    }

    async fn copy_all(self, lease: &LeaseGuard<'_>, origin: Option<&OriginPlan>) -> Result<(Mirrored, Option<Error>)> {
        let MirrorRun { source, target, mirror, .. } = self;

        // The lease shows whether source and target are the same location, whichever host name or path style leads to
        // it.
        if is_leased_by(source, lease.run).await {
            if origin.is_some() {
                return Ok((Mirrored::default(), None)); // The table was restored from this mirror.
            }
            return Err(onto_source_error(source));
        }

        if origin.is_none()
            && let Some(conflict) = history::any_conflict(source, target).await?
        {
            return Err(conflict);
        }

        let mut listed = if origin.is_some() { Vec::new() } else { source.index().await?.entries };
        let pruned = pruned_for_mirror(source, target, &mut listed).await?;
        let mut losses = Losses::default();
        let mut plan = MirrorPlan::new(source, origin, pruned);
        match origin {
            Some(origin) => plan.add(source.planned_manifest(origin.backup, &origin.logs).await?, &mut losses).await?,
            None => self.plan_backups(&listed, &mut plan, &mut losses).await?,
        }
        plan.finish(&mut losses).await?;

        let listed: Vec<Uuid> = listed.into_iter().map(|entry| entry.backup).collect();
        let mut copier = Copier::new(source, target, mirror.progress, losses).await?;
        copier.copy_objects(&mut plan, &listed).await?;

        let mut backups: Vec<Uuid> = plan.manifests.iter().map(|manifest| manifest.backup).collect();
        backups.retain(|backup| *backup != EMPTY_BACKUP);
        copier.losses.leave_out(source, &mut backups).await?;
        let mut entries: Vec<IndexEntry> = Vec::new();
        for backup in backups {
            let key = layout::backup(backup);
            let manifest = copier.losses.unless_damaged(key.clone(), source.manifest(backup).await)?;
            let Some(manifest) = manifest.filter(|manifest| !copier.losses.has_chunk_of(manifest)) else { continue };

            let body = manifest.encode();
            let bytes = body.len() as u64;
            lease.check()?;
            // An origin that was joined from several buckets differs from the share that a mirror of one of them has.
            if target.store.create(&key, body).await? == Creation::AlreadyThere && source.buckets().is_none() {
                check_same(source, target, &key, bytes).await?;
            }
            entries.push(IndexEntry::of(&manifest));
            copier.done.backups += 1;
            copier.report();
        }

        lease.check()?;
        target
            .change_index(|index| {
                for entry in &entries {
                    index.add(entry.clone());
                }
            })
            .await?;
        Ok((copier.done, copier.losses.record(source).await))
    }

    /// Adds the listed backups and, until one of them is a full one, the empty backup.
    async fn plan_backups(self, listed: &[IndexEntry], plan: &mut MirrorPlan<'_>, losses: &mut Losses) -> Result<()> {
        for entry in listed {
            let manifest =
                losses.unless_damaged(layout::backup(entry.backup), self.source.manifest(entry.backup).await)?;
            if let Some(manifest) = manifest {
                plan.add(manifest, losses).await?;
            }
        }
        if !listed.iter().any(IndexEntry::is_full)
            && let Some(empty) = self.source.empty_backup().await?
        {
            plan.add(empty, losses).await?;
        }
        Ok(())
    }
}

fn onto_source_error(source: &Repository) -> Error {
    let reason = "the target is the source itself; choose another bucket or prefix";
    Error::new(Class::Invalid, "mirror", format!("cluster {}", source.cluster), reason).caused_by(Cause::OntoSource)
}

fn is_onto_source(error: &Error) -> bool {
    error.cause == Some(Cause::OntoSource)
}
