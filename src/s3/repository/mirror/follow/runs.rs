//! Starts the full runs of a follower.
//!
//! A run holds the target's prune lease, and takes an hour in a large cluster, which also takes a checkpoint every
//! hour. So a run is followed by a pause that grows with its duration, and leaves the lease free for a prune.

use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use super::{Failure, FollowEvent, Follower, ROUND, SourceView, next_view};
use crate::repository::mirror::history::any_conflict;
use crate::repository::mirror::{Mirror, is_onto_source};
use crate::repository::{Locks, Mirrored};
use crate::{Class, Result};

/// The longest pause between two runs. A run also renews holds and locks, and repairs damage.
const PAUSE_MAX: Duration = Duration::from_secs(12 * 3_600);

/// The longest pause before a run on which the mirror's age may depend.
const URGENT_PAUSE_MAX: Duration = Duration::from_secs(300);

/// The pause before any other run is this many times the duration of the last one.
const PAUSE_PER_RUN: u32 = 10;

/// The shortest pause after a failure that a retry is unlikely to fix.
const FAILED_PAUSE_MIN: Duration = Duration::from_secs(900);

/// The reason for the next run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reason {
    /// This many runs in a row have met an outage, or another holder of the lease.
    Interrupted(u32),
    /// The target lacks a backup, a load or some chunks.
    Incomplete,
    /// The last run has met damage, or was refused.
    Failed,
    /// The target lacks a checkpoint, which only shortens a restore.
    Checkpoint,
    Routine,
}

impl Reason {
    /// The pause between the end of a run that `took` this long and the next one.
    fn pause(self, took: Duration) -> Duration {
        let relaxed = took.saturating_mul(PAUSE_PER_RUN).min(PAUSE_MAX);
        match self {
            Reason::Interrupted(times) => ROUND.saturating_mul(times).min(URGENT_PAUSE_MAX),
            Reason::Incomplete => took.min(URGENT_PAUSE_MAX),
            Reason::Failed => relaxed.max(FAILED_PAUSE_MIN),
            Reason::Checkpoint => relaxed,
            Reason::Routine => PAUSE_MAX,
        }
    }
}

/// The last run.
struct Ended {
    at: Instant,
    took: Duration,
    /// The source before the run.
    view: SourceView,
    /// The reason for another run even if the source does not change.
    left: Reason,
}

impl Ended {
    fn reason(&self, view: &SourceView, is_requested: bool) -> Reason {
        let has_news = !view.backups.is_subset(&self.view.backups) || !view.markers.is_subset(&self.view.markers);
        match self.left {
            Reason::Interrupted(_) => self.left,
            _ if has_news || is_requested => Reason::Incomplete,
            Reason::Routine if !view.checkpoints.is_subset(&self.view.checkpoints) => Reason::Checkpoint,
            left => left,
        }
    }
}

pub(super) async fn run(follower: &Follower<'_>) -> Result<Infallible> {
    let mut views = follower.view.subscribe();
    let mut last: Option<Ended> = None;
    let mut interruptions = 0_u32;
    let mut has_taken_over = false;
    loop {
        let view = next_view(&mut views).await;
        let is_requested = follower.needs_run.load(Ordering::Relaxed);
        if last.as_ref().is_some_and(|last| last.at.elapsed() < last.reason(&view, is_requested).pause(last.took)) {
            continue;
        }

        follower.needs_run.store(false, Ordering::Relaxed);
        let began = Instant::now();
        let outcome = run_once(follower).await;

        let left = match &outcome {
            Ok(_) => Reason::Routine,
            Err(Failure::Passing(error)) if matches!(error.class, Class::Retry | Class::Conflict) => {
                Reason::Interrupted(interruptions.saturating_add(1))
            }
            Err(_) => Reason::Failed,
        };
        if let Reason::Interrupted(times) = left {
            interruptions = times;
        } else {
            interruptions = 0;
            follower.revision.fetch_add(1, Ordering::Relaxed);
        }
        last = Some(Ended { at: Instant::now(), took: began.elapsed(), view, left });

        if outcome.is_ok() && !has_taken_over {
            has_taken_over = retire_timer(follower).await;
        }
        let outcome = outcome.map(|done| (follower.options.report)(FollowEvent::Copied(done)));
        follower.survive("copy the backups", outcome)?;
    }
}

async fn run_once(follower: &Follower<'_>) -> Result<Mirrored, Failure> {
    let Follower { source, target, options, id, .. } = *follower;
    Failure::end_on(any_conflict(source, target).await?)?;

    let done = match source.mirror(target, &Mirror { id, clock: options.clock, progress: &|_, _| {} }).await {
        Err(error) if is_onto_source(&error) => return Err(Failure::Fatal(error)),
        done => done?,
    };

    // The run only logs a failure to extend the locks. If it had none, this finds nothing to do.
    if let Ok(Locks::Lapsing(error)) | Err(error) = target.extend_locks((options.clock)()).await {
        follower.warn("extend the mirror's locks", error);
    }
    Ok(done)
}

/// Ends the alarm for the scheduled mirror that this follower replaces. Returns whether that is settled.
async fn retire_timer(follower: &Follower<'_>) -> bool {
    let retired = follower.source.maintenance().retire(&follower.options.job).await;
    !retired.is_err_and(|error| error.class == Class::Retry)
}

#[cfg(test)]
mod tests {
    use super::{Duration, Reason};

    #[test]
    fn hourly_checkpoints_and_lasting_damage_leave_the_lease_free_most_of_the_time() {
        let hour = Duration::from_secs(3_600);
        assert_eq!(Reason::Checkpoint.pause(hour), 10 * hour);
        assert_eq!(Reason::Failed.pause(hour), 10 * hour);
        assert_eq!(Reason::Incomplete.pause(hour), Duration::from_secs(300));
        assert_eq!(Reason::Checkpoint.pause(48 * hour), 12 * hour);
    }
}
