//! Starts the backups that a change of the ring needs, and tracks this node's part in the newest one. The decisions are
//! those of [`BackedUp`] and [`Gathering`].
//!
//! The bucket is read only after the ring has changed, and while a backup is needed.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use trefoil_backup::objects::gathering::Gathering;
use trefoil_backup::objects::{BackedUp, Holding, Intent, Part, Scope, TOPOLOGY_TAG, has_moved, layout};
use trefoil_meta::metadata::{ClusterState, Epoch};
use trefoil_model::pacing::backoff;
use trefoil_model::{NodeId, Stamp};
use uuid::Uuid;

use super::BackupContext;
use crate::archive::{NewJob, StepError};
use crate::clock;

/// The interval between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How much longer each holder of a moving vnode waits than the one before it, so that one of them starts the backup for all.
const NEXT_NODE: Duration = Duration::from_secs(3);

/// The pause before a node starts another backup for the same ring. It doubles up to [`RETRY_MAX`].
const RETRY_FIRST: Duration = Duration::from_secs(5);
const RETRY_MAX: Duration = Duration::from_secs(3_600);

const WHAT: &str = "starting a backup for a change of the ring";

struct Watcher {
    context: Arc<BackupContext>,
    /// The last metadata that needed no backup.
    satisfied: Option<Epoch>,
    /// The wait for further vnodes, while this node needs a backup and none is running.
    gathering: Option<Gathering>,
    /// Since when that wait has been over.
    needed_since: Option<Instant>,
    /// The newest full backup, and what it holds of this node.
    newest: Option<(Uuid, BackedUp)>,
    /// The ring for which this node last started a backup (its placement sum), when, and the pause after that.
    started: Option<(u64, Instant, Duration)>,
}

pub(super) async fn run(context: Arc<BackupContext>) {
    let mut watcher = Watcher {
        context: context.clone(),
        satisfied: None,
        gathering: None,
        needed_since: None,
        newest: None,
        started: None,
    };
    loop {
        match watcher.check().await {
            Ok(()) => context.archive.succeeded(WHAT),
            Err(error) => context.archive.failed(WHAT, error.to_string()),
        }
        clock::sleep_about(CHECK_INTERVAL).await;
    }
}

impl Watcher {
    async fn check(&mut self) -> Result<(), StepError> {
        let state = self.context.shared.cluster.load_full();
        if !has_moved(&state) || self.satisfied == Some(state.epoch()) {
            return Ok(());
        }
        let Some(backed_up) = self.outdated(&state).await? else {
            self.gathering = None;
            self.needed_since = None;
            return Ok(());
        };

        // If every replica uploads its SSTables anyway, waiting saves nothing.
        let gathering = self.gathering.get_or_insert_with(|| Gathering::begin(&state, clock::now()));
        let is_shared = self.context.archive.is_one_zone();
        if is_shared && gathering.continues(self.context.own(), &backed_up, &state, clock::now()) {
            self.needed_since = None;
            return Ok(());
        }
        if self.needed_since.get_or_insert_with(Instant::now).elapsed() < NEXT_NODE * self.turn(&state) {
            return Ok(());
        }

        let ring = state.placement_sum();
        let pause = match self.started.filter(|(before, ..)| *before == ring) {
            Some((_, at, pause)) if at.elapsed() < pause => return Ok(()),
            Some((.., pause)) => backoff(pause, 1, RETRY_MAX),
            None => RETRY_FIRST,
        };

        tracing::info!("starting a backup for a change of the ring");
        self.context.begin(NewJob { name: String::new(), tag: TOPOLOGY_TAG.to_owned(), scope: Scope::All }).await?;
        self.started = Some((ring, Instant::now(), pause));
        Ok(())
    }

    /// How many live holders of moving vnodes have a lower ID than this node.
    fn turn(&self, state: &ClusterState) -> u32 {
        let ring = state.ring();
        let own = self.context.own();
        let is_moving =
            |node: NodeId| ring.vnodes().any(|vnode| ring.phase(vnode).is_moving() && ring.owns(node, vnode));
        self.context.shared.live_data_nodes().into_iter().filter(|node| *node < own && is_moving(*node)).count() as u32
    }

    /// This node's place in the newest backup, if it needs another and none is running.
    async fn outdated(&mut self, state: &ClusterState) -> Result<Option<BackedUp>, StepError> {
        // Intents first: a backup that completes in between is then in the index.
        let is_running = |intent: &Intent| intent.scope == Scope::All && intent.may_complete(Stamp(clock::wall_us()));
        let is_running = self.context.archive.intents().await?.iter().filter(|it| !it.is_checkpoint()).any(is_running);
        let backed_up = self.read(is_running).await?;

        let is_outdated = backed_up.is_outdated(self.context.own(), state);
        self.satisfied = (!is_outdated && !is_running).then_some(state.epoch());
        *self.context.archive.backed_up.lock() = Some(backed_up.clone());
        Ok((is_outdated && !is_running).then_some(backed_up))
    }

    async fn read(&mut self, is_running: bool) -> Result<BackedUp, StepError> {
        let archive = &self.context.archive;
        let own = self.context.own();
        // The bucket of a new region has none of the cluster's backups.
        archive.buckets.until_placed().await;
        let reader = archive.reader();
        let index = if reader.buckets().is_some() { reader.index().await? } else { archive.index().await? };
        let Some(backup) = index.entries.iter().rev().find(|entry| entry.is_full()).map(|entry| entry.backup) else {
            let has_none = index.entries.is_empty() && !is_running && reader.bucket_warnings().is_empty();
            return Ok(if has_none { BackedUp::Never } else { BackedUp::Without(None) });
        };
        if let Some((_, known)) = self.newest.as_ref().filter(|(known, _)| *known == backup) {
            return Ok(known.clone());
        }

        let manifest = reader.manifest(backup).await?;
        let backed_up = if manifest.parts.iter().any(|part| part.node == own) {
            let key = layout::part(backup, own);
            let part = Part::decode(&key, &reader.store().get(&key, None).await?.bytes)?;
            BackedUp::With(Holding::of(own, &ClusterState::decode(part.state)?))
        } else {
            BackedUp::Without(Some(Holding::of(own, &ClusterState::decode(manifest.state)?)))
        };

        // A share that is unavailable now may have this node's part.
        self.newest = reader.bucket_warnings().is_empty().then(|| (backup, backed_up.clone()));
        Ok(backed_up)
    }
}
