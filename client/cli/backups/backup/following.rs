//! `trefoil backup mirror --follow`: runs a follower for the cluster, and for each that replaces it, until a signal.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde_json::json;
use tokio::sync::watch;
use tokio::time::sleep;
use trefoil_model::Stamp;
use trefoil_s3::repository::{BucketId, Follow, FollowEvent, Repository};
use trefoil_s3::{Location, S3};

use super::bucket::{explain, now};
use super::maintenance::{job_of, print_mirrored};
use super::successors;
use crate::connection::global::Global;
use crate::terminal::error::Result;
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output;

/// The interval between two searches for a cluster that has replaced the source.
const SUCCESSOR_INTERVAL: Duration = Duration::from_secs(600);

/// The shortest interval between two lines of text about the restorable time. JSON has every change.
const LINE_INTERVAL: Duration = Duration::from_secs(60);

/// The target of a following mirror.
pub struct Following<'a> {
    /// The target bucket.
    pub target: Arc<S3>,
    /// Its location.
    pub location: &'a Location,
    /// The source's ID and name, if it is one of several buckets.
    pub source: Option<(BucketId, String)>,
    /// The value of `--alarm-after-h`.
    pub alarm_after_h: u32,
    /// The command's global options.
    pub global: &'a Global,
}

impl Following<'_> {
    /// Follows until SIGINT or SIGTERM. A fatal error of one follower stops all.
    pub async fn run(&self, from: &Repository) -> Result<()> {
        let mut interrupt = Interrupt::catch()?;
        let is_stopped = watch::Sender::new(false);
        let mut clusters = BTreeSet::from([from.cluster()]);
        let mut followers = FuturesUnordered::from_iter([self.follow(from.clone(), &is_stopped)]);

        let mut pause = Duration::ZERO;
        let mut outcome = loop {
            let search = async {
                sleep(pause).await;
                successors::announce(from, "which is mirrored too").await
            };
            let found = tokio::select! {
                _ = interrupt.unless_raised(pending::<()>()) => break Ok(()),
                Some(ended) = followers.next() => break ended,
                found = search => found,
            };

            for successor in found.into_iter().filter(|successor| clusters.insert(successor.cluster())) {
                followers.push(self.follow(successor, &is_stopped));
            }
            pause = SUCCESSOR_INTERVAL;
        };

        is_stopped.send_replace(true);
        while let Some(ended) = followers.next().await {
            outcome = outcome.and(ended);
        }
        outcome
    }

    async fn follow(&self, from: Repository, is_stopped: &watch::Sender<bool>) -> Result<()> {
        let to = Repository::new(self.target.clone(), from.cluster()).with_clock_check();
        let printed_at = Mutex::new(None);
        let report = |event| self.print(&from, event, &printed_at);
        let options = Follow::new(job_of(self.location), self.location.to_string(), self.alarm_after_h, &now, &report);

        let mut stops = is_stopped.subscribe();
        let stop = async move {
            let _ = stops.wait_for(|is_stopped| *is_stopped).await;
        };
        from.follow_mirror(&to, &options, stop).await.map_err(|error| explain(error, self.location))
    }

    /// Prints an event. A closed output must not end the mirror, so its errors are ignored.
    fn print(&self, from: &Repository, event: FollowEvent, printed_at: &Mutex<Option<Instant>>) {
        let label = self.source.as_ref().map(|(_, name)| format!("{name}: ")).unwrap_or_default();
        match event {
            FollowEvent::Copied(done) => {
                let _ = print_mirrored(from, &done, &label, self.global);
            }
            FollowEvent::Restorable(time) if self.global.json => {
                let mut line =
                    json!({ "cluster": from.cluster().to_string(), "restorable_us": time.map(|time| time.0) });
                if let Some((id, _)) = &self.source {
                    line["bucket"] = id.to_string().into();
                }
                let _ = output::line(&line.to_string());
            }
            FollowEvent::Restorable(time) => {
                let mut printed_at = printed_at.lock().unwrap_or_else(PoisonError::into_inner);
                if time.is_none() || printed_at.is_none_or(|at| at.elapsed() >= LINE_INTERVAL) {
                    *printed_at = time.map(|_| Instant::now());
                    let _ = output::line(&format!("{label}{}", describe(time)));
                }
            }
            FollowEvent::Failed { step, error } => output::note(&format!("warning: {label}cannot {step}: {error}")),
        }
    }
}

fn describe(restorable: Option<Stamp>) -> String {
    let Some(time) = restorable else { return "the mirror cannot restore the cluster yet".to_owned() };
    let age_s = now().0.saturating_sub(time.0).max(0) / 1_000_000;
    format!("the mirror's latest restorable time: {time} ({age_s} s ago)")
}
