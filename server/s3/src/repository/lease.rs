//! The prune lease: one run holds it at a time, and keeps it by renewing it.
//!
//! A run may be suspended for hours, if its process is stopped or its machine sleeps. Another run may have held the
//! lease meanwhile, which invalidates all earlier findings. An expired lease is therefore never renewed, and the clock
//! is checked before each irreversible step.

use std::time::Duration;

use parking_lot::Mutex;
use trefoil::backup::Lease;
use trefoil::model::Stamp;
use uuid::Uuid;

use super::{Repository, decoded, layout};
use crate::{Class, Error, Result, Tag};

/// How long a run may have the right without saying that it is still there.
pub(super) const LEASE_US: i64 = 15 * 60 * 1_000_000;

/// How often it says so: several times before the right ends.
const RENEWED: Duration = Duration::from_secs(4 * 60);

/// How far a clock may differ from the bucket's, in microseconds: the limit that S3 sets for signed requests. Two runs that
/// err in opposite directions stay within the margin of [`super::CONDEMNED_US`].
const CLOCK_SKEW_MAX_US: i64 = 15 * 60 * 1_000_000;

/// Tells the time.
pub(super) type Clock<'a> = &'a (dyn Fn() -> Stamp + Sync);

/// The right, as a run has it.
pub(super) struct LeaseGuard<'a> {
    repository: &'a Repository,
    pub(super) run: Uuid,
    clock: Clock<'a>,
    /// When it was taken.
    pub(super) since: Stamp,
    /// Nobody else has it before.
    until: Mutex<Stamp>,
}

impl Repository {
    /// Takes the right for a run; refused while another one has it.
    pub(super) async fn right_to_prune<'a>(&'a self, run: Uuid, clock: Clock<'a>) -> Result<LeaseGuard<'a>> {
        // The reading that is checked is the one that the lease starts from: a later jump ahead ends the lease.
        let now = clock();
        if self.checks_clock {
            self.check_clock(now).await?;
        }
        let (present, tag) = self.lease().await?;
        let lease = Lease::taken(self.cluster, present, run, now, LEASE_US).map_err(refused)?;
        self.store.replace(layout::LEASE, lease.encode(), tag.as_ref()).await?;
        Ok(LeaseGuard { repository: self, run, clock, since: now, until: Mutex::new(lease.until) })
    }

    /// Refuses a time that disagrees with the bucket's clock, which is read as the modification time of the lease after
    /// writing it again. The lease keeps its holder, so a wrong clock neither takes it over nor blocks later runs.
    async fn check_clock(&self, now: Stamp) -> Result<()> {
        let (present, tag) = self.lease().await?;
        let lease = present.unwrap_or(Lease { cluster: self.cluster, holder: Uuid::nil(), until: Stamp(0) });
        // A store may ignore a write of identical bytes.
        let touched = Lease { until: Stamp(lease.until.0 ^ 1), ..lease };
        self.store.replace(layout::LEASE, touched.encode(), tag.as_ref()).await?;
        let written = self.store.head(layout::LEASE).await?;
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

    /// Whether `run` has the lease here. An unreadable lease counts as another run's.
    pub(super) async fn is_leased_by(&self, run: Uuid) -> bool {
        self.lease().await.is_ok_and(|(lease, _)| lease.is_some_and(|lease| lease.holder == run))
    }

    async fn lease(&self) -> Result<(Option<Lease>, Option<Tag>)> {
        let found = self.store.find(layout::LEASE).await?;
        let present = found.as_ref().map(|object| decoded(layout::LEASE, Lease::decode(&object.bytes))).transpose()?;
        Ok((present, found.map(|object| object.tag)))
    }
}

impl LeaseGuard<'_> {
    /// An error if it has ended. The clock tells; the bucket is not asked.
    pub(super) fn check(&self) -> Result<()> {
        let lease = Lease { cluster: self.repository.cluster, holder: self.run, until: *self.until.lock() };
        Lease::kept(Some(lease), self.run, (self.clock)(), LEASE_US).map(drop).map_err(refused)
    }

    /// Renews it for as long as this is waited for. Answers why that failed: then it is lost.
    pub(super) async fn keep(&self) -> Error {
        loop {
            tokio::time::sleep(RENEWED).await;
            if let Err(error) = self.renew().await {
                return error;
            }
        }
    }

    async fn renew(&self) -> Result<()> {
        let now = (self.clock)();
        let (present, tag) = self.repository.lease().await?;
        let lease = Lease::kept(present, self.run, now, LEASE_US).map_err(refused)?;
        self.repository.store.replace(layout::LEASE, lease.encode(), tag.as_ref()).await?;
        *self.until.lock() = lease.until;
        Ok(())
    }

    /// Gives it back. Whoever else has it by now keeps it.
    pub(super) async fn end(self) -> Result<()> {
        let (present, tag) = self.repository.lease().await?;
        let Some(lease) = present.filter(|lease| lease.holder == self.run) else { return Ok(()) };
        // Expired by every clock, however this one has jumped.
        let over = Lease { until: Stamp(0), ..lease };
        self.repository.store.replace(layout::LEASE, over.encode(), tag.as_ref()).await.map(drop)
    }
}

fn refused(error: trefoil::Error) -> Error {
    Error::new(Class::Conflict, "PUT", layout::LEASE, error.to_string())
}
