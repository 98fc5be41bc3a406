//! Starts the backup that follows a restore, and repeats it until one holds the restored tables.
//!
//! Restored data is in no commit log, so a backup holds it only if it began after the restore ended. Until
//! then the tables depend on their origins.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::sleep;
use trefoil_backup::objects::formats::origin::ORIGIN_TAG;
use trefoil_backup::objects::{Intent, Phase, RESTORED_TAG, Scope};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{CLOCKS_APART_US, Stamp, TableId};
use trefoil_s3::Class;
use uuid::Uuid;

use super::BackupContext;
use super::backoff::back_off;
use crate::archive::{JobError, NewJob, StepError, off_runtime};
use crate::clock;

/// The pause between the end of a restore and the next backup.
const AFTER_RESTORE: Duration = Duration::from_secs(2);

/// How much longer each node waits than the one before it, so that only one starts the backup.
const NEXT_NODE: Duration = Duration::from_secs(5);

/// The interval between two checks. The bucket is read only while a table awaits its backup.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Whether each complete backup that was examined holds all tables of its scope.
type Verdicts = BTreeMap<Uuid, bool>;

/// Whether the scope has tables, and restores are loading all of them.
pub(super) fn is_all_restoring(scope: Scope, state: &ClusterState) -> bool {
    let tables = tables_in(scope, state);
    !tables.is_empty() && tables.into_iter().all(|table| !state.loads().may_write(table))
}

/// The users' tables in a scope.
pub(super) fn tables_in(scope: Scope, state: &ClusterState) -> Vec<TableId> {
    let tables = scope.keyspaces(state).flat_map(|keyspace| state.schema().tables_in(keyspace));
    tables.map(|table| table.id).filter(|table| scope.covers(Scope::Table(*table), state)).collect()
}

/// Repeats a backup that failed, was cancelled, or never began because the nodes restarted.
pub(super) async fn run(context: Arc<BackupContext>) {
    const WHAT: &str = "repeating the backup after a restore";
    let mut checks_due = 0;
    let mut verdicts = Verdicts::new();
    loop {
        sleep(CHECK_INTERVAL).await;
        let checked = async {
            checks_due = if context.check_restored(&mut verdicts).await? { checks_due + 1 } else { 0 };
            // One check is left to the first attempt, and one to each node before this one.
            if checks_due > 1 + context.turn() {
                context.begin(job()).await?;
            }
            Ok::<(), StepError>(())
        };

        match checked.await {
            Ok(()) => context.archive.succeeded(WHAT),
            Err(error) => context.archive.failed(WHAT, error.to_string()),
        }
    }
}

fn job() -> NewJob {
    NewJob { name: String::new(), tag: RESTORED_TAG.to_owned(), scope: Scope::All }
}

/// Whether a backup began after a restore `ended`. A checkpoint does not count, because it expires.
fn began_after(intent: &Intent, ended: Stamp) -> bool {
    !intent.is_checkpoint() && intent.began_at.0 >= ended.0.saturating_add(CLOCKS_APART_US)
}

impl BackupContext {
    /// Every node calls this when a restore or a catch-up has ended. The first one starts a full backup; each of the
    /// others does so a little later if none has begun.
    pub(crate) fn begin_after_restore(self: &Arc<Self>) {
        const WHAT: &str = "starting a backup after a restore";
        let context = self.clone();
        let ended = Stamp(clock::wall_us());
        let turn = self.turn();
        self.archive.start(async move {
            sleep(AFTER_RESTORE + NEXT_NODE * turn).await;
            let mut failures = 0;
            while let Err(error) = context.begin_unless_begun(ended).await {
                context.archive.failed(WHAT, error.to_string());
                back_off(&mut failures).await;
            }
            context.archive.succeeded(WHAT);
        });
    }

    async fn begin_unless_begun(self: &Arc<Self>, ended: Stamp) -> Result<(), JobError> {
        self.wait_out_restore().await;
        let intents = self.archive.intents().await?;
        if !intents.iter().any(|it| it.scope == Scope::All && it.tag != ORIGIN_TAG && began_after(it, ended)) {
            self.begin(job()).await?;
        }
        Ok(())
    }

    /// Waits until a new backup would hold the tables of a restore that has just ended.
    pub(super) async fn wait_out_restore(&self) {
        let now = Stamp(clock::wall_us());
        let ended = self.archive.unprotected().tables(now).into_iter().map(|(_, ended)| ended).max();
        if let Some(ended) = ended {
            sleep(AFTER_RESTORE.saturating_sub(Duration::from_micros(now.0.abs_diff(ended.0)))).await;
        }
    }

    /// Forgets the restored tables that were backed up or dropped. Returns whether the others need a new backup now.
    async fn check_restored(&self, verdicts: &mut Verdicts) -> Result<bool, StepError> {
        let now = Stamp(clock::wall_us());
        let tables = self.archive.unprotected().tables(now);
        if tables.is_empty() {
            verdicts.clear();
            return Ok(false);
        }

        let intents = self.archive.intents().await?;
        let state = self.shared.cluster.load_full();
        let pause_us = self.archive.settings.absent_after.as_micros() as u64;
        let is_recent = |it: &Intent| it.phase != Phase::Complete && now.0.abs_diff(it.driven_at.0) < pause_us;

        let mut is_due = false;
        for (table, ended) in tables {
            let later: Vec<&Intent> = intents
                .iter()
                .filter(|it| began_after(it, ended) && it.scope.covers(Scope::Table(table), &state))
                .collect();

            let mut is_settled = state.schema().table(table).is_none();
            for complete in later.iter().filter(|it| it.phase == Phase::Complete) {
                // While another restore runs, every backup lacks that one's tables.
                is_settled = is_settled
                    || !state.loading_tables().is_empty()
                    || self.holds_all_tables(complete, verdicts).await?;
            }

            if is_settled {
                let archive = self.archive.clone();
                off_runtime(move || archive.unprotected().remove(table)).await?;
            } else {
                is_due |= !later.iter().any(|it| it.may_complete(now) || is_recent(it));
            }
        }
        Ok(is_due)
    }

    /// Whether a complete backup holds all tables of its scope. One that cannot be restored does not.
    async fn holds_all_tables(&self, intent: &Intent, verdicts: &mut Verdicts) -> Result<bool, StepError> {
        // A backup without a remark lacks nothing. That saves each node from decoding all parts.
        if intent.reason.is_empty() {
            return Ok(true);
        }
        if let Some(verdict) = verdicts.get(&intent.backup) {
            return Ok(*verdict);
        }

        let repository = self.archive.reader();
        let backup = intent.backup;
        let runtime = Handle::current();
        let unloaded = async move { repository.unloaded_tables(&repository.manifest(backup).await?).await };
        let verdict = match off_runtime(move || Ok(runtime.block_on(unloaded))).await? {
            Ok(unloaded) => unloaded.is_empty(),
            Err(error) if matches!(error.class, Class::Retry | Class::Denied) => return Err(error.into()),
            Err(_) => false,
        };

        verdicts.insert(backup, verdict);
        Ok(verdict)
    }
}
