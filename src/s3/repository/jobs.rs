//! The public methods of [`Repository`] that start a job. Each job is a type that reads through the repository.
//!
//! **Invariant:** no other method of the repository uses a pruner, a mirror run, a verifier or the lease.

use trefoil_model::Stamp;
use uuid::Uuid;

use super::locker::{Locks, extend_all};
use super::mirror::MirrorRun;
use super::mirror::follow::{Follow, Follower};
use super::origins::markers::Markers;
use super::prune::report::Report;
use super::prune::{Bounds, COUNTING, LISTING, Pruner};
use super::verify::Verifier;
use super::{Mirror, Mirrored, Prune, PruneCounts, Pruned, Repository, Thoroughness, Verified};
use crate::{Error, Result};

/// The options of prune and mirror that callers set on a repository.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct JobOptions {
    pub(super) checks_clock: bool,
    pub(super) keep_log_days: u32,
}

impl Repository {
    /// Makes [`Repository::prune`], and [`Repository::mirror`] into this repository, refuse a clock that disagrees with
    /// the bucket's. Without this they trust the clock that they are given, which suits only a simulated one.
    #[must_use]
    pub fn with_clock_check(self) -> Repository {
        Repository { job_options: JobOptions { checks_clock: true, ..self.job_options }, ..self }
    }

    /// Makes prunes keep the logs for only this many days, and one backup per week before that. 0 disables this
    /// thinning.
    #[must_use]
    pub fn with_keep_log_days(self, keep_log_days: u32) -> Repository {
        Repository { job_options: JobOptions { keep_log_days, ..self.job_options }, ..self }
    }

    /// Reports what a prune would do, and changes nothing.
    pub async fn look(&self, prune: &Prune, now: Stamp) -> Result<Pruned> {
        self.pruner(prune, LISTING).dry_run(now).await.map(Report::into_pruned)
    }

    /// Prunes; `clock` returns the time. Repeating the call continues an interrupted run. With a wall clock, call this
    /// on a repository [with the clock check](Repository::with_clock_check).
    pub async fn prune(&self, prune: &Prune, clock: &(dyn Fn() -> Stamp + Sync)) -> Result<Pruned> {
        self.pruner(prune, LISTING).run(clock).await.map(Report::into_pruned)
    }

    /// As [`Repository::look`], but counts the unneeded objects instead of listing them, so its memory is bounded.
    pub async fn look_counting(&self, prune: &Prune, now: Stamp) -> Result<PruneCounts> {
        Ok(self.pruner(prune, COUNTING).dry_run(now).await?.counts)
    }

    /// As [`Repository::prune`], but counts the unneeded objects instead of listing them, so its memory is bounded.
    pub async fn prune_counting(&self, prune: &Prune, clock: &(dyn Fn() -> Stamp + Sync)) -> Result<PruneCounts> {
        Ok(self.pruner(prune, COUNTING).run(clock).await?.counts)
    }

    pub(super) fn pruner<'a>(&'a self, prune: &'a Prune, bounds: Bounds) -> Pruner<'a> {
        Pruner { repository: self, prune, options: self.job_options, bounds }
    }

    /// Copies all complete backups, the logs after them and their origins to `to`, which must belong to the same
    /// cluster. If `to` has Object Lock, it also extends the locks there, and only logs a warning if that fails.
    pub async fn mirror(&self, to: &Repository, run: &Mirror<'_>) -> Result<Mirrored> {
        let to = &self.mirror_at(to);
        MirrorRun { source: self, target: to, mirror: run, checks_clock: to.job_options.checks_clock }.run().await
    }

    /// Keeps `to` a mirror of this repository until `stop` completes, and records its restorable time here. It outlasts
    /// outages of both buckets. It fails only if `to` is unusable from the start, or holds another history.
    pub async fn follow_mirror(
        &self,
        to: &Repository,
        follow: &Follow<'_>,
        stop: impl Future<Output = ()>,
    ) -> Result<()> {
        Follower::new(self, &self.mirror_at(to), follow).run(stop).await
    }

    /// The mirror of one bucket among several has only its share too.
    fn mirror_at(&self, to: &Repository) -> Repository {
        if self.is_share() { to.as_share() } else { to.clone() }
    }

    /// Locks what each backup depends on at least as long as its manifest. An error means that it is unknown whether
    /// the bucket has Object Lock.
    pub async fn extend_locks(&self, now: Stamp) -> Result<Locks> {
        extend_all(self, now).await
    }

    /// Verifies a backup. `progress` gets the number of objects checked and the total. Faults of the backup are in the
    /// result; an error means that the bucket could not be read.
    pub async fn verify(
        &self,
        backup: Uuid,
        how: Thoroughness,
        progress: &(dyn Fn(u64, u64) + Sync),
    ) -> Result<Verified> {
        Verifier { repository: self, how }.run(backup, progress).await
    }

    /// Keeps prunes from removing what a restore reads, until the given time.
    pub async fn hold(&self, restore: Uuid, backup: Uuid, until: Stamp) -> Result<()> {
        Markers::of(self).hold(restore, backup, until).await
    }

    /// Renews the holds on the origins that the listed backups need from other clusters or locations. Returns an error
    /// for each that could not be renewed.
    pub async fn hold_origins(&self, now: Stamp) -> Result<Vec<Error>> {
        Markers::of(self).hold_origins(now).await
    }
}
