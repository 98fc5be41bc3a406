//! Drives one backup from its intent to its manifest, on one node at a time. `drive` polls the backup until it ends,
//! and each poll takes it as far along the main path, `Job::advance`, as the nodes allow:
//!
//! ```text
//!   collect the parts ─► choose the cut ─► read the logs through the cut ─► judge ─► manifest ─► index
//! ```
//!
//! The cut is later than every HLC timestamp in any part. It closes at once if all nodes are drained
//! (`early_close.rs`), and otherwise after the usual lag. Every step can be repeated by a node that takes over: the
//! driver keeps no state that the bucket and the nodes cannot supply again.
//!
//! | part | job |
//! |---|---|
//! | `parts`, `progress`, `sharing` | ask the nodes for their parts, and read those from the bucket |
//! | `destinations` | the buckets that take part, if each region has one |
//! | `logs` | reads the logs between the parts and the cut |
//! | `manifest` | checks that the objects exist, writes the manifest, and adds it to the index |
//! | `intent` | records the cut, the progress and the outcome, and renews this node's claim |
//! | `waiting` | why a backup waits, and for how long |
//! | `checkpoint`, `dropped` | backups that end early |

mod checkpoint;
mod destinations;
mod dropped;
mod intent;
mod logs;
mod manifest;
mod parts;
mod progress;
mod sharing;
mod waiting;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;
use trefoil_backup::archive::{Completeness, CutLog, Judgement, earliest_cut, judge};
use trefoil_backup::objects::checkpoints::is_checkpoint_id;
use trefoil_backup::objects::{Intent, PARTIAL_TAG, Phase};
use trefoil_model::{NodeId, Stamp};
use uuid::Uuid;

pub(super) use self::destinations::Destinations;
pub(super) use self::intent::driven_every;
use self::logs::LogsAtCut;
use self::parts::FetchedPart;
use self::progress::NodeProgress;
use super::BackupContext;
use super::backoff::back_off;
use crate::archive::StepError;
use crate::clock;

/// The pause between two polls of a backup, right after it has advanced. Each further pause is longer by half.
const STEP_FIRST: Duration = Duration::from_millis(100);

/// The longest pause between two polls.
const STEP_MAX: Duration = Duration::from_secs(1);

/// The result of one poll of a backup.
enum Step {
    /// The backup is not complete; the text says what it waits for.
    Waits(String),
    /// The backup cannot be completed.
    Fails(String),
    /// The backup is not worth its uploads at present.
    Skipped(String),
    /// The manifest is written and the index lists it. The text is empty unless the backup lacks something.
    Complete(String),
}

/// The driver's state of one backup.
struct Job {
    context: Arc<BackupContext>,
    backup: Uuid,
    destinations: Destinations,
    nodes: BTreeMap<NodeId, NodeProgress>,
    parts: BTreeMap<NodeId, FetchedPart>,
    /// The log after each part.
    logs: BTreeMap<NodeId, CutLog>,
    /// The nodes that a checkpoint does without, because they were down long before it.
    excused: BTreeSet<NodeId>,
    /// The pause until the next poll.
    pause: Duration,
}

/// Drives a backup until it ends or another node takes it over.
pub(super) async fn drive(context: Arc<BackupContext>, backup: Uuid) {
    const WHAT: &str = "advancing a backup";
    let mut job = Job {
        context: context.clone(),
        backup,
        destinations: Destinations::own(&context),
        nodes: BTreeMap::new(),
        parts: BTreeMap::new(),
        logs: BTreeMap::new(),
        excused: if is_checkpoint_id(backup) { context.long_down() } else { BTreeSet::new() },
        pause: STEP_FIRST,
    };

    // This node may have missed that another region has got its own bucket.
    context.archive.buckets.outdated.notify_one();

    let mut failures = 0;
    loop {
        // A poll can take long if it makes many bucket requests, so the claim is renewed meanwhile.
        let looked = tokio::select! {
            looked = job.poll() => looked,
            never = context.renew_claim(backup) => match never {},
        };
        match looked {
            Ok(Some(())) => {
                failures = 0;
                context.archive.succeeded(WHAT);
                tokio::time::sleep(job.pause).await;
                job.pause = (job.pause * 3 / 2).min(STEP_MAX);
            }
            Ok(None) => return context.archive.succeeded(WHAT),
            Err(error) => {
                context.archive.failed(WHAT, error.to_string());
                back_off(&mut failures).await;
            }
        }
    }
}

impl Job {
    /// Polls the backup once and advances it. Returns `None` if this node has nothing more to do for it.
    async fn poll(&mut self) -> Result<Option<()>, StepError> {
        // Check that the backup is still this node's to drive.
        let Some(intent) = self.read_intent().await? else { return Ok(None) };
        if intent.driver != self.context.own() && !intent.phase.is_over() {
            return Ok(None);
        }
        self.destinations = Destinations::with_copies_of(&self.context, &intent).await;
        if intent.phase.is_over() {
            self.context.drop_parts(self.backup).await;
            return Ok(None);
        }

        // Advance it, unless it must end or pause.
        let step = if self.is_too_old(&intent) {
            Step::Fails(format!("it exceeded backup.give_up_s; last state: {}", intent.reason))
        } else if let Some(Intent { phase, reason, .. }) = self.destinations.ended.take() {
            if phase == Phase::Failed { Step::Fails(reason) } else { Step::Skipped(reason) }
        } else if intent.phase == Phase::Paused {
            Step::Waits("paused".to_owned())
        } else if let Some(reason) = self.reason_to_skip(&intent) {
            Step::Skipped(reason)
        } else {
            self.advance(&intent).await?
        };
        self.context.driving.lock().insert(self.backup, self.wait_left(&intent).map(|left| Instant::now() + left));

        self.record(&intent, step).await?;
        Ok(Some(()))
    }

    /// Takes a running backup as far as it can get without waiting.
    async fn advance(&mut self, intent: &Intent) -> Result<Step, StepError> {
        // Collect the parts.
        self.ask_nodes(intent).await;
        if let Some(step) = self.wait_for_parts(intent) {
            return Ok(step);
        }
        self.read_parts().await?;

        // Choose the cut. The next poll sends a new one to the nodes.
        let Some(earliest) = earliest_cut(self.parts.values().map(|read| &read.part)) else {
            return Ok(self.wait_or_fail(intent.scope, "no node has uploaded its snapshot".to_owned()));
        };
        let Some(cut) = intent.cut.filter(|cut| *cut >= earliest) else {
            self.context.update_intent(self.backup, |intent| intent.cut = Some(earliest)).await?;
            return Ok(Step::Waits("waiting for all nodes to archive their commit logs".to_owned()));
        };

        // Read the logs through the cut.
        self.read_logs(cut).await?;
        let mut logs = match self.logs_at(cut) {
            Ok(logs) => logs,
            Err(late) => return Ok(self.wait_for(late, "archive its commit log up to the cut")),
        };

        // Judge whether the parts and the logs suffice.
        let Judgement { state, unloaded, completeness } = self.judge_cut(intent, cut, &mut logs)?;
        if let Some(failure) = dropped::failure(intent.scope, &state) {
            return Ok(failure);
        }
        logs.gaps.extend(unloaded.into_iter().map(|node| (node, "it had not loaded a restored table yet".to_owned())));

        // Write the manifest, and add it to the index.
        match completeness {
            Completeness::Full => self.finish(intent, cut, &state, &logs).await,
            Completeness::Partial(incomplete) => {
                let partial = Intent { tag: PARTIAL_TAG.to_owned(), ..intent.clone() };
                Ok(match self.finish(&partial, cut, &state, &logs).await? {
                    Step::Complete(remark) if remark.is_empty() => Step::Complete(format!("partial: {incomplete}")),
                    Step::Complete(remark) => Step::Complete(format!("partial: {incomplete}; {remark}")),
                    step => step,
                })
            }
            Completeness::Short(incomplete) => Ok(self.wait_or_fail(intent.scope, incomplete.to_string())),
        }
    }

    /// Finds the metadata at the cut, and judges the parts and the logs by it.
    fn judge_cut(&self, intent: &Intent, cut: Stamp, at_cut: &mut LogsAtCut) -> Result<Judgement, StepError> {
        let heads = |node| self.logs.get(node).map_or(&[][..], |log| log.with_states.as_slice());
        let logs: Vec<_> = self.parts.iter().map(|(node, read)| (&read.part, heads(node))).collect();

        let judged = judge(&logs, &mut at_cut.chains, intent.scope, &intent.tag, intent.began_at, cut)?;
        judged.ok_or_else(|| StepError::Intent("no node's part of the backup contains the cluster metadata".to_owned()))
    }

    /// Records the result of a poll in the intent.
    async fn record(&mut self, intent: &Intent, step: Step) -> Result<(), StepError> {
        let archive = &self.context.archive;
        match step {
            Step::Waits(reason) => {
                let is_claim_due =
                    clock::wall_us().saturating_sub(intent.driven_at.0) > micros(driven_every(&archive.settings));
                let has_advanced = intent.reason != reason && intent.phase == Phase::Running;
                if has_advanced {
                    self.pause = STEP_FIRST;
                }
                if is_claim_due || has_advanced {
                    self.context.update_intent(self.backup, |intent| intent.reason.clone_from(&reason)).await?;
                }
            }
            Step::Fails(reason) => {
                tracing::error!(backup = %self.backup, reason, "backup failed");
                self.context.conclude(self.backup, Phase::Failed, reason).await;
                archive.counts.failed.fetch_add(u64::from(!intent.is_checkpoint()), Ordering::Relaxed);
            }
            Step::Skipped(reason) => {
                self.context.conclude(self.backup, Phase::Cancelled, reason).await;
            }
            Step::Complete(remark) => {
                self.context.conclude(self.backup, Phase::Complete, remark.clone()).await;
                archive.counts.complete.fetch_add(u64::from(!intent.is_checkpoint()), Ordering::Relaxed);
                tracing::info!(backup = %self.backup, remark, "backup complete");
            }
        }
        Ok(())
    }
}

fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}
