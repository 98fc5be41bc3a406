//! A mirror that keeps running. Three tasks share the work, so that a slow one holds up no other:
//!
//! ```text
//!   tail      every round, copies each log's new chunks; notices new backups and loads in the source
//!   runs      a full mirror run at the start, and after each of those; it alone holds the target's lease
//!   report    every round, asks `reach` which time a restore from the target reaches, and records it in the source
//! ```
//!
//! The tail needs no lease, because it only appends to logs and a prune only removes their beginnings. The follower
//! stores no progress: after a restart, the target shows where each log ends.
//!
//! **Invariant:** the reported time is derived from the target's objects alone, never from what was sent there.

mod base;
mod cursor;
mod reach;
mod report;
mod runs;
mod tail;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use trefoil_backup::objects::RequiredRegions;
use trefoil_model::Stamp;
use uuid::Uuid;

use self::tail::Tail;
use super::{Mirrored, onto_source_error};
use crate::repository::Repository;
use crate::repository::prune::lease::{LeaseGuard, is_leased_by};
use crate::{Class, Error, Result};

/// The interval at which the source is polled.
const ROUND: Duration = Duration::from_secs(10);

/// How long a follower that stops tries to release the target's lease. Otherwise the lease expires by itself.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

/// The parameters of [`Repository::follow_mirror`].
pub struct Follow<'a> {
    /// The name of the job that mirrors to this target once. The follower's own name is derived from it.
    pub job: String,
    /// The target's bucket and prefix, for display.
    pub target: String,
    /// The cluster raises an alarm when the mirror is this many hours old. With 0 it does not watch the mirror.
    pub alarm_after_h: u32,
    /// Returns the current time.
    pub clock: &'a (dyn Fn() -> Stamp + Sync),
    /// Receives the follower's events.
    pub report: &'a (dyn Fn(FollowEvent) + Sync),
}

impl<'a> Follow<'a> {
    /// The parameters, in the order of their fields.
    pub fn new(
        job: String,
        target: String,
        alarm_after_h: u32,
        clock: &'a (dyn Fn() -> Stamp + Sync),
        report: &'a (dyn Fn(FollowEvent) + Sync),
    ) -> Follow<'a> {
        Follow { job, target, alarm_after_h, clock, report }
    }
}

/// An event of a follower.
#[derive(Debug, Clone)]
pub enum FollowEvent {
    /// A full run has succeeded.
    Copied(Mirrored),
    /// The latest time to which the target can restore every table, if there is one, has changed.
    Restorable(Option<Stamp>),
    /// A step has failed. The follower continues.
    Failed {
        /// The step, as a verb phrase such as "copy the logs".
        step: &'static str,
        /// The cause.
        error: Error,
    },
}

/// The failure of a step.
enum Failure {
    /// The follower must end, because it would mix two histories or copy a bucket onto itself.
    Fatal(Error),
    Passing(Error),
}

impl Failure {
    /// Ends the follower if the two buckets have different histories.
    fn end_on(conflict: Option<Error>) -> Result<(), Failure> {
        conflict.map_or(Ok(()), |error| Err(Failure::Fatal(error)))
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure::Passing(error)
    }
}

/// The contents of the source, apart from its logs, as the tail last saw them.
#[derive(Debug, Clone, Default)]
struct SourceView {
    backups: BTreeSet<Uuid>,
    checkpoints: BTreeSet<Uuid>,
    markers: BTreeSet<Uuid>,
    /// The regions that have parts in the newest full backup; all if there is none.
    regions: RequiredRegions,
}

/// The state that the tasks share.
pub(in crate::repository) struct Follower<'a> {
    source: &'a Repository,
    target: &'a Repository,
    options: &'a Follow<'a>,
    /// The ID of all its runs, so that a lease that an outage kept one from releasing does not block the next.
    id: Uuid,
    /// Sent after each round of the tail; `None` until the tail has compared the histories.
    view: watch::Sender<Option<SourceView>>,
    /// Whether the target lacks objects that only a full run can copy.
    needs_run: AtomicBool,
    /// Counts the changes of the target after which a restore may choose another base.
    revision: AtomicU64,
}

impl<'a> Follower<'a> {
    pub(in crate::repository) fn new(
        source: &'a Repository,
        target: &'a Repository,
        options: &'a Follow<'a>,
    ) -> Follower<'a> {
        Follower {
            source,
            target,
            options,
            id: Uuid::now_v7(),
            view: watch::Sender::new(None),
            needs_run: AtomicBool::new(false),
            revision: AtomicU64::new(0),
        }
    }

    /// Follows until `stop` completes or a failure is fatal.
    pub(in crate::repository) async fn run(&self, stop: impl Future<Output = ()>) -> Result<()> {
        let outcome = tokio::select! {
            () = stop => Ok(()),
            Err(error) = self.run_tasks() => Err(error),
        };

        if let Ok(Err(error)) = timeout(RELEASE_TIMEOUT, self.release_lease()).await {
            self.warn("release the mirror's lease, which expires within 15 minutes", error);
        }
        outcome
    }

    /// Releases the lease that a cancelled run has left behind.
    async fn release_lease(&self) -> Result<()> {
        if !is_leased_by(self.target, self.id).await {
            return Ok(());
        }
        LeaseGuard::acquire(self.target, self.id, self.options.clock, false).await?.release(Ok(())).await
    }

    async fn run_tasks(&self) -> Result<Infallible> {
        loop {
            match self.check_target().await {
                Err(error) if error.class == Class::Retry => self.warn("open the mirror", error),
                checked => break checked?,
            }
            sleep(ROUND).await;
        }

        tokio::select! {
            ended = Tail::new(self).run() => ended,
            ended = runs::run(self) => ended,
            never = report::run(self) => match never {},
        }
    }

    /// Refuses a target that is missing, cannot be written or is the source itself, and a wrong clock.
    async fn check_target(&self) -> Result<()> {
        // Some stores create a missing bucket at the first write.
        self.target.exists().await?;

        let checks_clock = self.target.job_options.checks_clock;
        let lease = match LeaseGuard::acquire(self.target, self.id, self.options.clock, checks_clock).await {
            // The tail must not wait for a prune, or for the lease of a follower that was killed.
            Err(error) if error.is_conflict() => return Ok(()),
            lease => lease?,
        };

        let is_source = is_leased_by(self.source, self.id).await;
        lease.release(if is_source { Err(onto_source_error(self.source)) } else { Ok(()) }).await
    }

    fn warn(&self, step: &'static str, error: Error) {
        (self.options.report)(FollowEvent::Failed { step, error });
    }

    /// Reports a passing failure, and returns a fatal one.
    fn survive(&self, step: &'static str, outcome: Result<(), Failure>) -> Result<()> {
        match outcome {
            Ok(()) => {}
            Err(Failure::Passing(error)) => self.warn(step, error),
            Err(Failure::Fatal(error)) => return Err(error),
        }
        Ok(())
    }
}

/// Waits for the end of the tail's next round, or for two rounds if the tail is slow. Returns its last view.
async fn next_view(views: &mut watch::Receiver<Option<SourceView>>) -> SourceView {
    loop {
        let _ = timeout(2 * ROUND, views.changed()).await;
        if let Some(view) = views.borrow_and_update().clone() {
            return view;
        }
    }
}
