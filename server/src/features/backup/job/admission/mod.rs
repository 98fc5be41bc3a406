//! Admits one copy of each node to its archive, and reports the others (decision 0152).
//!
//! ```text
//!   the same directory at the same site, or an unused archive ──────────────────────────► writer
//!   else watch the logs ─┬─ a linked peer is a writer ──────────────────────────────────► writer
//!                        ├─ none grows, and the address is that of the last writer ─────► writer
//!                        └─ else refused ─► none grows, and an operator takes over ─────► writer
//! ```

mod evidence;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep};
use trefoil_meta::events::Topic;
use trefoil_model::NodeId;
use trefoil_proto::v1;
use trefoil_proto::v1::backup_call::Call;
use uuid::Uuid;

use self::evidence::{Evidence, Verdict};
use self::watch::{Growth, Watch};
use super::BackupContext;
use super::backoff::back_off;
use super::calls::about;
use crate::archive::writer::{Access, Mark};
use crate::archive::{BackupSettings, StepError, log};

/// The pause between two questions to the peers.
const ROUND: Duration = Duration::from_millis(500);

/// The longest pause between two polls of the bucket.
const LOOK_EVERY_MAX: Duration = Duration::from_secs(10);

/// The number of live nodes, lowest IDs first, that watch all logs. The others watch their own, and follow those nodes.
const WATCHERS: u32 = 3;

/// The longest interval at which a refused copy reports itself, and at which the writers read that report.
const REPORT_EVERY_MAX: Duration = Duration::from_secs(60);

/// The alarm for a refused copy ends when it has missed this many reports.
const REPORTS_MISSED_MAX: u32 = 3;

const ADVICE: &str = "if this cluster is a clone, give it its own backup.prefix and restart it; if it replaces the \
    other for good, stop that one and run `trefoil backup create --take-over`, after which --latest restores this \
    cluster's rows instead of the other's";

/// Admits the node, and again whenever it has lost the archive.
pub(super) async fn run(context: Arc<BackupContext>) {
    loop {
        Candidate::new(&context).until_admitted().await;
        context.archive.writer.until_granted(false).await;
    }
}

/// A node that is not the writer.
struct Candidate<'a> {
    context: &'a BackupContext,
    watch: Watch,
    watches_all: bool,
    was_vouched: bool,
    next_look: Instant,
    next_report: Instant,
    /// The last verdict that was logged.
    logged: Option<Verdict>,
}

impl<'a> Candidate<'a> {
    fn new(context: &'a BackupContext) -> Candidate<'a> {
        let now = Instant::now();
        Candidate {
            context,
            watch: Watch::default(),
            watches_all: false,
            was_vouched: false,
            next_look: now,
            next_report: now,
            logged: None,
        }
    }

    async fn until_admitted(mut self) {
        let archive = &self.context.archive;
        let mut failures = 0;
        while archive.writer.access() != Access::Granted {
            let Err(error) = self.round().await else {
                failures = 0;
                continue;
            };

            archive.failed(log::WHAT, error.to_string());
            if matches!(archive.writer.access(), Access::Undecided(_) | Access::Watching(_)) {
                archive.writer.set_access(Access::Undecided(error.to_string()));
            }
            self.next_look = Instant::now();
            back_off(&mut failures).await;
        }
    }

    async fn round(&mut self) -> Result<(), StepError> {
        let archive = &self.context.archive;
        let has_looked = Instant::now() >= self.next_look;
        let growth = if has_looked { self.look().await? } else { Growth::default() };

        // After the look, so that a peer whose log has grown says that it is the writer.
        let is_vouched = !self.watch.is_restart && !self.watch.is_unused && self.is_vouched().await;
        self.was_vouched |= is_vouched;
        let sees_other = growth.own || (growth.has_other && !is_vouched);
        if sees_other {
            archive.writer.set_mark(Mark::Refused, true).await?;
        }

        let evidence = self.evidence(is_vouched);
        match evidence.verdict() {
            Verdict::Admit if has_looked => return self.admit().await,
            Verdict::Admit => self.next_look = Instant::now(),
            verdict => {
                self.withhold(verdict, &evidence);
                if sees_other {
                    self.report().await?;
                }
                sleep(ROUND).await;
            }
        }
        Ok(())
    }

    async fn look(&mut self) -> Result<Growth, StepError> {
        let BackupContext { archive, shared, .. } = self.context;
        // Most nodes are admitted after their first look, for which their own log suffices.
        self.watches_all = self.logged.is_some() && (self.rank() < WATCHERS || archive.writer.was_asked());
        let state = shared.cluster.load_full();
        let region = state.ring().node(self.context.own()).map(|node| &node.zone.region);
        let alive = shared.live_data_nodes();
        // A region that is cut off cannot vouch, so its growing logs prove nothing.
        let nodes = state.ring().members().filter(|node| Some(&node.zone.region) == region || alive.contains(&node.id));
        let nodes = nodes.map(|node| node.id);
        let others: Vec<NodeId> = nodes.filter(|node| self.watches_all && *node != self.context.own()).collect();

        let growth = self.watch.look(archive, &others).await?;
        let pause = if self.logged.is_some() { LOOK_EVERY_MAX.min(archive.settings.log_every) } else { ROUND };
        self.next_look = Instant::now() + pause;
        Ok(growth)
    }

    /// The number of live nodes with a lower ID in this node's region. No list of buckets is read before the admission,
    /// and other regions may have their own.
    fn rank(&self) -> u32 {
        let shared = &self.context.shared;
        let state = shared.cluster.load();
        let region = |node: NodeId| state.ring().node(node).map(|node| &node.zone.region);
        let is_beside = |node: &NodeId| region(*node) == region(self.context.own());
        shared.live_data_nodes().into_iter().filter(|node| *node < self.context.own()).filter(is_beside).count() as u32
    }

    /// Whether a live peer writes to the same bucket and prefix. A clone's nodes get their own prefix one at a time.
    async fn is_vouched(&self) -> bool {
        let own = self.context.archive.location().map(ToString::to_string).unwrap_or_default();
        let call = about(Uuid::nil(), Call::Tell(v1::TellPart {}));
        let peers = self.context.shared.live_data_nodes().into_iter().filter(|node| *node != self.context.own());
        let mut answers: FuturesUnordered<_> = peers.map(|node| self.context.ask(node, &call)).collect();
        while let Some(answer) = answers.next().await {
            if answer.is_ok_and(|part| part.log_told_us > 0 && (part.archive.is_empty() || part.archive == own)) {
                return true;
            }
        }
        false
    }

    fn evidence(&self, is_vouched: bool) -> Evidence {
        let archive = &self.context.archive;
        let writer = &archive.writer;
        let (is_own_silent, is_all_silent) = self.watch.are_silent(archive);
        Evidence {
            is_restart: self.watch.is_restart,
            is_unused: self.watch.is_unused,
            has_moved: self.watch.claim.record.as_ref().is_some_and(|claim| claim.address != writer.site().address),
            has_seen_other: writer.marks.has(Mark::Refused),
            is_own_silent,
            is_all_silent: is_all_silent && self.watches_all,
            is_vouched,
            was_vouched: self.was_vouched,
            has_consent: writer.has_consent(),
        }
    }

    async fn admit(&self) -> Result<(), StepError> {
        let BackupContext { archive, events, .. } = self.context;
        let cause = if archive.writer.has_consent() { "a command" } else { "another node of its cluster writes there" };
        archive.claim(&self.watch.claim).await?;

        if self.logged == Some(Verdict::Refuse) {
            let text = format!("node {} has taken over its backup archive from {}", self.context.own().0, self.other());
            tracing::warn!("{text}; a restore to an earlier time returns that writer's rows");
            events.record(Topic::Backup, &text, cause);
        } else if self.logged.is_some() {
            tracing::info!("the backup archive has no other writer; archiving continues");
        }
        Ok(())
    }

    /// The last writer of this node's log.
    fn other(&self) -> String {
        match &self.watch.claim.record {
            Some(claim) => format!("node {} at {} (its writer since {})", claim.node.0, claim.address, claim.at),
            None => "another copy of this cluster".to_owned(),
        }
    }

    fn withhold(&mut self, verdict: Verdict, evidence: &Evidence) {
        let BackupContext { archive, events, .. } = self.context;
        let is_new = self.logged.replace(verdict) != Some(verdict);
        let silence_s = self.watch.silence(archive).as_secs();
        if verdict == Verdict::Wait {
            let reason = format!(
                "this node may be a copy, so it uploads nothing until the backup archive has had no other writer for \
                 {silence_s} s"
            );
            if is_new {
                tracing::info!("{reason}");
            }
            return archive.withhold(Access::Watching(reason));
        }

        let activity = match evidence.is_all_silent {
            true => "which is silent now".to_owned(),
            false => format!("which this node has not seen silent for {silence_s} s"),
        };
        let cause = format!("the archive belongs to the cluster of {}, {activity}", self.other());
        let reason = format!("this node makes no backups: {cause}; {ADVICE}");
        if is_new {
            tracing::error!("{reason}");
            events.record(
                Topic::Backup,
                &format!("node {} may not write its backup archive", self.context.own().0),
                &cause,
            );
        }
        archive.withhold(Access::Refused { reason, is_silent: evidence.is_all_silent });
    }

    /// Tells the running writers of this copy.
    async fn report(&mut self) -> Result<(), StepError> {
        let archive = &self.context.archive;
        if Instant::now() < self.next_report || self.rank() >= WATCHERS {
            return Ok(());
        }

        // A report needs a sign of life, which may come less often.
        let period = report_every(&archive.settings);
        archive.report_refusal(period.max(archive.settings.log_every)).await?;
        self.next_report = Instant::now() + period;
        Ok(())
    }
}

fn report_every(settings: &BackupSettings) -> Duration {
    REPORT_EVERY_MAX.min(settings.absent_after)
}

/// Raises the alarm `archive_contested` while a refused copy renews its report. Only the lowest live node reads that.
pub(super) async fn watch_reports(context: Arc<BackupContext>) {
    let archive = &context.archive;
    let period = report_every(&archive.settings);
    // The first reading shows nothing: the report may be years old.
    let mut last = None;
    loop {
        if context.turn_in_bucket(None) > 0 || archive.writer.access() != Access::Granted {
            last = None;
        } else if let Ok(found) = archive.read_refused().await {
            let is_renewed = last.replace(found.clone()).is_some_and(|last| last != found);
            if let Some(copy) = found.record.filter(|_| is_renewed) {
                let text =
                    format!("a copy of node {} at {} tries to write this cluster's backups", copy.node.0, copy.address);
                let message = format!("{text}, and is refused; stop it, or give its cluster another backup.prefix");
                let lasts = (period + Duration::from_secs(copy.period_s.into())) * REPORTS_MISSED_MAX;
                if archive.writer.raise_contest(message.clone(), lasts) {
                    tracing::error!("{message}");
                    context.events.record(Topic::Backup, &text, "it has reported its refusal in the bucket");
                }
            }
        }
        sleep(period).await;
    }
}
