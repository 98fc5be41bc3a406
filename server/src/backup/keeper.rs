//! What a node sees to beside its own data: backups that are due, backups whose driver is gone, and what is left of those that
//! are over.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::Status;
use trefoil::backup::{Intent, Phase, Scope};
use trefoil::model::{KeyspaceId, NodeId, Stamp, TableId};
use trefoil::snapshot::Cause;
use trefoil_proto::convert::schema as convert;
use trefoil_proto::v1;
use trefoil_proto::v1::backup_call::Call;
use uuid::Uuid;

use super::driver::{about, drive, driven_every};
use super::part::Stage;
use super::{Archive, EarlyClose, JobError, NewJob, PartProgress, Pauses, Trouble, files, log};
use crate::clock;
use crate::coordinate::Shared;
use crate::peer_rpc::PeerRpc;

/// From one look at all jobs to the next, at most.
const LOOK_AT_JOBS: Duration = Duration::from_secs(30);

/// From one backup that is due to the next try, if it failed.
const DUE_AGAIN: Duration = Duration::from_secs(3_600);

/// From the end of a restore to the backup that follows it: by every node's clock that is begun later.
const AFTER_RESTORE: Duration = Duration::from_secs(2);

/// So much longer than the node before it each one waits whether that backup is begun.
const NEXT_NODE: Duration = Duration::from_secs(5);

/// The phases in which a backup is over.
const END_PHASES: [Phase; 3] = [Phase::Cancelled, Phase::Failed, Phase::Complete];

/// What a node needs to see to backups.
pub struct Crew {
    pub(super) shared: Arc<Shared>,
    pub(super) rpc: Arc<dyn PeerRpc>,
    pub(super) archive: Arc<Archive>,
    /// The backups that this node drives, each with the time at which its current wait ends, if that is known.
    pub(super) driving: Mutex<BTreeMap<Uuid, Option<Instant>>>,
    /// Without it every backup waits out the lag of the closed timestamps.
    early_close: Option<EarlyClose>,
    /// Since when a backup is due and nobody begins it.
    due_since: Mutex<Option<Instant>>,
}

/// Begins everything that goes on until [`Archive::stop`].
pub fn run(crew: &Arc<Crew>) {
    let archive = &crew.archive;
    let store = crew.shared.replica.store();
    archive.start(files::run(archive.clone(), store.clone()));
    archive.start(log::run(archive.clone(), store.clone()));
    archive.start(keep(crew.clone()));
}

async fn keep(crew: Arc<Crew>) {
    let every = LOOK_AT_JOBS.min(crew.archive.settings.log_every);
    // Nodes that start together are not linked yet at their first look: each would take itself for the first.
    let mut sees_to = SeesTo::WhatIsBegun;
    loop {
        match crew.look_at_jobs(sees_to).await {
            Ok(()) => crew.archive.succeeded("a look at backups"),
            Err(error) => crew.archive.failed("a look at backups", error.to_string()),
        }
        match crew.archive.record_ends().await {
            Ok(()) => crew.archive.succeeded("the end of a backup"),
            Err(error) => crew.archive.failed("the end of a backup", error.to_string()),
        }
        tokio::time::sleep(every).await;
        sees_to = SeesTo::WhatIsDue;
    }
}

/// What a look at all jobs is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SeesTo {
    /// Backups under way, and what is left of those that are over.
    WhatIsBegun,
    /// The next backup, too.
    WhatIsDue,
}

impl Crew {
    /// The crew of a node.
    pub fn new(shared: Arc<Shared>, rpc: Arc<dyn PeerRpc>, archive: Arc<Archive>) -> Crew {
        Crew { shared, rpc, archive, driving: Mutex::default(), early_close: None, due_since: Mutex::default() }
    }

    /// The same, closing the cuts of backups on demand.
    pub(crate) fn closing_early(self, early_close: EarlyClose) -> Crew {
        Crew { early_close: Some(early_close), ..self }
    }

    /// The node's share of the archive.
    pub fn archive(&self) -> &Arc<Archive> {
        &self.archive
    }

    pub(super) fn own(&self) -> NodeId {
        self.archive.identity.node
    }

    /// Begins a backup, which this node sees to.
    pub async fn begin(self: &Arc<Self>, job: NewJob) -> Result<Intent, JobError> {
        let intent = self.archive.announce(job).await?;
        self.drive(intent.backup);
        Ok(intent)
    }

    /// A restore has ended. What it has loaded is in no log, so that no older backup brings it back: a backup of everything
    /// follows. Every node calls this; the first one begins it, and each of the others a little later if nobody has.
    pub(crate) fn begin_after_restore(self: &Arc<Self>) {
        let crew = self.clone();
        let ended = Stamp(clock::wall_us());
        let before = self.shared.peers.alive().iter().take_while(|node| **node != self.own()).count() as u32;
        self.archive.start(async move {
            tokio::time::sleep(AFTER_RESTORE + NEXT_NODE * before).await;
            let mut pauses = Pauses::default();
            while let Err(error) = crew.begin_unless_begun(ended).await {
                crew.archive.failed("the backup after a restore", error.to_string());
                pauses.wait().await;
            }
            crew.archive.succeeded("the backup after a restore");
        });
    }

    async fn begin_unless_begun(self: &Arc<Self>, ended: Stamp) -> Result<(), JobError> {
        let since = Stamp(ended.0 + AFTER_RESTORE.as_micros() as i64 / 2);
        let intents = self.archive.intents().await?;
        if !intents.iter().any(|intent| intent.scope == Scope::All && intent.began_at >= since) {
            self.begin(NewJob { name: String::new(), tag: "restored".to_owned(), scope: Scope::All }).await?;
        }
        Ok(())
    }

    /// Sees to a backup, unless it does already.
    fn drive(self: &Arc<Self>, backup: Uuid) {
        if self.driving.lock().insert(backup, None).is_some() {
            return;
        }
        let crew = self.clone();
        self.archive.start(async move {
            drive(crew.clone(), backup).await;
            crew.driving.lock().remove(&backup);
        });
    }

    /// What this node answers to a question about its part.
    pub async fn answer(&self, call: v1::BackupCall) -> Result<v1::BackupPart, Status> {
        let backup = Uuid::from_slice(&call.backup).map_err(|_| Status::invalid_argument("the backup has no id"))?;
        let mut drained_us = 0;
        let progress = match call.call {
            Some(Call::Make(make)) => {
                self.archive.want(Stamp(make.cut_us));
                drained_us = self.approach_cut(&make).await.0;
                Some(self.archive.part(&self.shared, backup, scope(&make)?))
            }
            Some(Call::Tell(_)) => self.archive.part_progress(backup),
            Some(Call::Drop(drop)) => {
                if let Some(phase) = END_PHASES.into_iter().find(|end| phase_to_proto(*end) == drop.unrecorded_phase())
                {
                    self.archive.end_unrecorded(backup, phase, drop.reason);
                }
                let dropped = self.archive.drop_part(&self.shared, backup).await;
                dropped.map_err(|error| Status::unavailable(error.to_string()))?;
                None
            }
            None => return Err(Status::unimplemented("the question is empty or of a later build")),
        };
        let wait_ends = self.driving.lock().get(&backup).copied().flatten();
        let wait_left = wait_ends.map_or(Duration::ZERO, |end| end.saturating_duration_since(Instant::now()));
        Ok(v1::BackupPart { drained_us, wait_left_ms: wait_left.as_millis() as u64, ..self.told(progress) })
    }

    /// Drains this node's writes through the cut, and closes it if the driver says so. Returns the cut once it is drained.
    async fn approach_cut(&self, make: &v1::MakePart) -> Stamp {
        let cut = Stamp(make.cut_us);
        let Some(early_close) = self.early_close.as_ref().filter(|_| cut.0 > 0) else { return Stamp::default() };
        if !early_close.is_drained(cut).await {
            return Stamp::default();
        }
        if make.close_cut
            && let Err(error) = early_close.close(cut).await
        {
            tracing::warn!(%error, "cannot close the cut of a backup early; the backup waits for replication.closed_behind_s");
        }
        cut
    }

    /// Cancels a backup on every live node, without the bucket.
    pub(crate) async fn cancel_unrecorded(&self, backup: Uuid, reason: String) {
        self.archive.end_unrecorded(backup, Phase::Cancelled, reason);
        self.drop_parts(backup).await;
    }

    /// The jobs as each other live node last saw them.
    pub(crate) async fn jobs_of_peers(&self) -> Vec<v1::BackupJob> {
        let call = v1::BackupCall { list_jobs: true, ..v1::BackupCall::default() };
        let peers: Vec<NodeId> = self.shared.peers.alive().iter().copied().filter(|node| *node != self.own()).collect();
        let answers = peers.iter().map(|node| self.call::<v1::BackupStatusResponse>(*node, &call));
        futures_util::future::join_all(answers).await.into_iter().flatten().flat_map(|answer| answer.jobs).collect()
    }

    fn told(&self, progress: Option<PartProgress>) -> v1::BackupPart {
        let stage = progress.as_ref().map_or(v1::BackupPartStage::Unspecified, |progress| match progress.stage {
            Stage::Working => v1::BackupPartStage::Working,
            Stage::Ready => v1::BackupPartStage::Ready,
            Stage::Failed => v1::BackupPartStage::Failed,
        });
        let progress = progress.unwrap_or_default();
        let (log_failing, log_trouble) = self.archive.trouble(log::WHAT).unwrap_or_default();
        let failing = progress.failing_for().max(log_failing);
        let PartProgress { mut trouble, files, files_done, bytes, bytes_done, .. } = progress;
        if trouble.is_empty() {
            trouble = log_trouble;
        }
        let log_told_us = self.archive.end().map_or(0, |end| end.told.0);
        v1::BackupPart {
            node: self.own().0,
            stage: stage.into(),
            trouble,
            files,
            files_done,
            bytes,
            bytes_done,
            log_told_us,
            failing_ms: failing.as_millis() as u64,
            ..v1::BackupPart::default()
        }
    }

    /// What every node that is seen alive tells of its part of a backup.
    pub async fn tell_parts(&self, backup: Uuid) -> Vec<v1::BackupPart> {
        let call = about(backup, Call::Tell(v1::TellPart {}));
        let alive: Vec<NodeId> = self.shared.peers.alive().iter().copied().collect();
        let told = futures_util::future::join_all(alive.iter().map(|node| self.ask(*node, &call))).await;
        told.into_iter().flatten().collect()
    }

    async fn look_at_jobs(self: &Arc<Self>, sees_to: SeesTo) -> Result<(), JobError> {
        let index = self.archive.index().await?;
        let intents = self.archive.intents().await?;
        for intent in intents.iter().filter(|intent| !intent.phase.is_over()) {
            if self.is_to_be_driven_here(intent) && self.take_over(intent).await? {
                self.drive(intent.backup);
            }
        }
        self.clear_away().await?;
        let complete = index.entries.iter().filter(|entry| entry.scope == Scope::All).map(|entry| entry.began_at);
        if sees_to == SeesTo::WhatIsBegun || !self.is_due(complete, &intents) {
            *self.due_since.lock() = None;
            return Ok(());
        }
        let since = *self.due_since.lock().get_or_insert_with(Instant::now);
        // A node that sees it due and does not begin it has no way to the bucket, perhaps.
        if since.elapsed() >= self.archive.settings.absent_after * self.turn(None) {
            tracing::info!("a backup is due");
            let job = NewJob { name: String::new(), tag: "scheduled".to_owned(), scope: Scope::All };
            self.begin(job).await?;
        }
        Ok(())
    }

    /// How many nodes are to see to what nobody does before this one: those that are seen alive and have a lower number, but for
    /// the one that has failed to.
    fn turn(&self, failed: Option<NodeId>) -> u32 {
        let alive = self.shared.peers.alive();
        alive.iter().filter(|node| **node < self.own() && Some(**node) != failed).count() as u32
    }

    /// A driver that says nothing is gone, or has lost its way to the bucket, whoever sees it alive.
    fn is_to_be_driven_here(&self, intent: &Intent) -> bool {
        if intent.driver == self.own() {
            return !self.driving.lock().contains_key(&intent.backup);
        }
        let silent_us = clock::wall_us().saturating_sub(intent.driven_at.0);
        let patience = driven_every(&self.archive.settings) * 2 * (1 + self.turn(Some(intent.driver)));
        silent_us > patience.as_micros() as i64
    }

    /// Becomes the driver, unless somebody else has become it meanwhile.
    async fn take_over(&self, intent: &Intent) -> Result<bool, JobError> {
        let own = self.own();
        let changed = self.archive.change(intent.backup, |found| {
            let is_as_before = found.driver == intent.driver && found.driven_at == intent.driven_at;
            if is_as_before {
                (found.driver, found.driven_at) = (own, Stamp(clock::wall_us()));
            }
            is_as_before
        });
        match changed.await {
            Ok(found) => {
                tracing::info!(backup = %intent.backup, before = intent.driver.0, "this node sees to a backup from now on");
                Ok(found.driver == own)
            }
            Err(JobError::Over(..) | JobError::Unknown(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn is_due(&self, mut complete: impl Iterator<Item = Stamp>, intents: &[Intent]) -> bool {
        let Some(every) = self.archive.settings.every else { return false };
        // The backup of a replacement cluster that is still empty would be mistaken for the lost cluster's.
        if self.shared.cluster.load().keyspaces().next().is_none() {
            return false;
        }
        let now_us = clock::wall_us();
        // A time far in the future comes from a wrong clock, and must neither postpone backups nor hide a recent one.
        let within = |at: Stamp, time: Duration| u128::from(now_us.abs_diff(at.0)) < time.as_micros();
        let is_under_way = |intent: &&Intent| {
            let is_young = within(intent.began_at, every.min(DUE_AGAIN));
            intent.scope == Scope::All && (intent.may_complete(Stamp(now_us)) || is_young)
        };
        !complete.any(|at| within(at, every)) && !intents.iter().any(|intent| is_under_way(&intent))
    }

    /// Snapshots of backups that are over go, if this node was not told.
    async fn clear_away(&self) -> Result<(), JobError> {
        let list = self.shared.replica.store().snapshots();
        for snapshot in list.whole.values().filter(|snapshot| snapshot.cause == Cause::Backup) {
            let Some(backup) = snapshot.name.strip_prefix("backup-").and_then(|id| Uuid::parse_str(id).ok()) else {
                continue;
            };
            // Asked anew: it may have been begun a moment ago.
            if self.archive.intent(backup).await?.is_some_and(|intent| !intent.phase.is_over()) {
                continue;
            }
            if let Err(error) = self.archive.drop_part(&self.shared, backup).await {
                tracing::warn!(%error, %backup, "the snapshot of a backup that is over is still there");
            }
        }
        Ok(())
    }
}

/// A phase as it is sent.
pub(crate) fn phase_to_proto(phase: Phase) -> v1::BackupPhase {
    match phase {
        Phase::Running => v1::BackupPhase::Running,
        Phase::Paused => v1::BackupPhase::Paused,
        Phase::Cancelled => v1::BackupPhase::Cancelled,
        Phase::Failed => v1::BackupPhase::Failed,
        Phase::Complete => v1::BackupPhase::Complete,
    }
}

fn scope(make: &v1::MakePart) -> Result<Scope, Status> {
    match (make.keyspace, make.table.is_empty()) {
        (Some(keyspace), _) => Ok(Scope::Keyspace(KeyspaceId(keyspace))),
        (None, true) => Ok(Scope::All),
        (None, false) => {
            let id: Result<TableId, _> = convert::table_id_to_model(&make.table);
            Ok(Scope::Table(id.map_err(|invalid| v1::Error::invalid(invalid).into_status())?))
        }
    }
}

impl From<JobError> for Trouble {
    fn from(error: JobError) -> Trouble {
        Trouble::Intent(error.to_string())
    }
}
