//! The prune lease: one run holds it at a time, and keeps it by renewing it.
//!
//! A run may be suspended for hours, if its process is stopped or its machine sleeps. Another run may have held the
//! lease meanwhile, which invalidates all earlier findings. An expired lease is therefore never renewed, and the clock
//! is checked before each irreversible step.

use std::time::Duration;

use parking_lot::Mutex;
use trefoil_backup::objects::Lease;
use trefoil_model::Stamp;
use uuid::Uuid;

use crate::repository::{Repository, decoded, layout};
use crate::{Class, Error, Result, Tag};

/// How long the lease lasts without renewal, in microseconds.
pub(in crate::repository) const LEASE_US: i64 = 15 * 60 * 1_000_000;

/// How often a run renews the lease: several times before it would expire.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(4 * 60);

/// How far a clock may differ from the bucket's, in microseconds: the limit that S3 sets for signed requests. Two runs
/// that err in opposite directions stay within the margin of [`crate::repository::DELETION_DELAY_US`].
const CLOCK_SKEW_MAX_US: i64 = 15 * 60 * 1_000_000;

/// A function that returns the current time.
pub(in crate::repository) type Clock<'a> = &'a (dyn Fn() -> Stamp + Sync);

/// A lease that a run holds.
pub(in crate::repository) struct LeaseGuard<'a> {
    repository: &'a Repository,
    pub(in crate::repository) run: Uuid,
    clock: Clock<'a>,
    /// When the lease was acquired.
    pub(in crate::repository) since: Stamp,
    /// When the lease expires. No other run can hold it before then.
    until: Mutex<Stamp>,
}

impl<'a> LeaseGuard<'a> {
    /// Acquires the lease for `run`. It fails while another run holds the lease.
    pub(in crate::repository) async fn acquire(
        repository: &'a Repository,
        run: Uuid,
        clock: Clock<'a>,
        checks_clock: bool,
    ) -> Result<LeaseGuard<'a>> {
        // The reading that is checked is the one that the lease starts from: a later jump ahead ends the lease.
        let now = clock();
        if checks_clock {
            check_clock(repository, now).await?;
        }

        let (present, tag) = read_lease(repository).await?;
        let lease = Lease::taken(repository.cluster, present, run, now, LEASE_US).map_err(refused)?;
        repository.store.replace(layout::LEASE, lease.encode(), tag.as_ref()).await?;
        Ok(LeaseGuard { repository, run, clock, since: now, until: Mutex::new(lease.until) })
    }

    /// Fails if the lease has expired. It reads only the clock, not the bucket.
    pub(in crate::repository) fn check(&self) -> Result<()> {
        let lease = Lease { cluster: self.repository.cluster, holder: self.run, until: *self.until.lock() };
        Lease::kept(Some(lease), self.run, (self.clock)(), LEASE_US).map(drop).map_err(refused)
    }

    /// Renews the lease while `work` runs. A failed renewal cancels the work.
    pub(in crate::repository) async fn renew_during<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        tokio::select! {
            outcome = work => outcome,
            lost = self.renew_until_failure() => Err(lost),
        }
    }

    async fn renew_until_failure(&self) -> Error {
        loop {
            tokio::time::sleep(RENEWAL_INTERVAL).await;
            if let Err(error) = self.renew().await {
                return error;
            }
        }
    }

    async fn renew(&self) -> Result<()> {
        let now = (self.clock)();
        let (present, tag) = read_lease(self.repository).await?;
        let lease = Lease::kept(present, self.run, now, LEASE_US).map_err(refused)?;
        self.repository.store.replace(layout::LEASE, lease.encode(), tag.as_ref()).await?;
        *self.until.lock() = lease.until;
        Ok(())
    }

    /// Releases the lease after work with this `outcome`, whose error takes precedence.
    pub(in crate::repository) async fn release<T>(self, outcome: Result<T>) -> Result<T> {
        let ended = self.end().await;
        outcome.and_then(|done| ended.map(|()| done))
    }

    /// Makes the lease expire, unless another run has acquired it meanwhile.
    async fn end(self) -> Result<()> {
        let (present, tag) = read_lease(self.repository).await?;
        let Some(lease) = present.filter(|lease| lease.holder == self.run) else { return Ok(()) };
        // Time 0 is in the past on every clock, however this one has jumped.
        let over = Lease { until: Stamp(0), ..lease };
        self.repository.store.replace(layout::LEASE, over.encode(), tag.as_ref()).await.map(drop)
    }
}

/// Refuses a time that disagrees with the bucket's clock, which is read as the modification time of the lease after
/// writing it again. The lease keeps its holder, so a wrong clock neither takes it over nor blocks later runs.
async fn check_clock(repository: &Repository, now: Stamp) -> Result<()> {
    let (present, tag) = read_lease(repository).await?;
    let lease = present.unwrap_or(Lease { cluster: repository.cluster, holder: Uuid::nil(), until: Stamp(0) });
    // A store may ignore a write of identical bytes.
    let touched = Lease { until: Stamp(lease.until.0 ^ 1), ..lease };
    repository.store.replace(layout::LEASE, touched.encode(), tag.as_ref()).await?;

    let written = repository.store.head(layout::LEASE).await?;
    let missing =
        || Error::new(Class::Retry, "HEAD", layout::LEASE, "the lease was not found right after it was written");
    let bucket_now = Stamp(written.ok_or_else(missing)?.modified_at_s.saturating_mul(1_000_000));
    let skew_us = now.0.saturating_sub(bucket_now.0);
    if skew_us.saturating_abs() <= CLOCK_SKEW_MAX_US {
        return Ok(());
    }

    let reason = format!(
        "this machine's clock ({now}) is {} s {} the bucket's ({bucket_now}), and at most {} s are allowed; no backup \
             was changed; correct the clock that is wrong and run the command again",
        skew_us.saturating_abs() / 1_000_000,
        if skew_us > 0 { "ahead of" } else { "behind" },
        CLOCK_SKEW_MAX_US / 1_000_000,
    );
    Err(Error::new(Class::Invalid, "check", "the clock", reason))
}

/// Whether `run` holds the lease of `repository`. An unreadable lease counts as another run's.
pub(in crate::repository) async fn is_leased_by(repository: &Repository, run: Uuid) -> bool {
    read_lease(repository).await.is_ok_and(|(lease, _)| lease.is_some_and(|lease| lease.holder == run))
}

async fn read_lease(repository: &Repository) -> Result<(Option<Lease>, Option<Tag>)> {
    let found = repository.store.find(layout::LEASE).await?;
    let present = found.as_ref().map(|object| decoded(layout::LEASE, Lease::decode(&object.bytes))).transpose()?;
    Ok((present, found.map(|object| object.tag)))
}

fn refused(error: trefoil_model::Error) -> Error {
    Error::new(Class::Conflict, "PUT", layout::LEASE, error.to_string())
}
