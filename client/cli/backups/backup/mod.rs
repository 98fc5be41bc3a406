//! `trefoil backup`: creates, inspects and maintains backups.
//!
//! `create`, `status`, `pause`, `resume` and `cancel` control the cluster's backup jobs (`job`), and `drill` its
//! restore drills. The other subcommands access the bucket directly, work without a cluster, and need the `backup`
//! feature.

#[cfg(feature = "backup")]
mod bucket;
#[cfg(feature = "backup")]
mod buckets;
#[cfg(feature = "backup")]
mod clones;
#[cfg(feature = "backup")]
mod clusters;
#[cfg(feature = "backup")]
mod damage;
#[cfg(feature = "backup")]
mod deletions;
mod drill;
#[cfg(feature = "backup")]
mod each_bucket;
#[cfg(feature = "backup")]
mod events;
#[cfg(feature = "backup")]
mod export;
#[cfg(feature = "backup")]
mod following;
mod job;
#[cfg(feature = "backup")]
mod list;
#[cfg(feature = "backup")]
mod loss;
#[cfg(feature = "backup")]
mod maintenance;
#[cfg(feature = "backup")]
mod mirror_targets;
#[cfg(feature = "backup")]
mod other_clusters;
#[cfg(feature = "backup")]
mod retention;
#[cfg(feature = "backup")]
mod schedule;
#[cfg(feature = "backup")]
mod source_age;
#[cfg(feature = "backup")]
mod successors;

use clap::{Args, Subcommand};
use trefoil_driver::SnapshotOf;
use uuid::Uuid;

use crate::args::table_name::TableName;
use crate::connection::global::Global;
use crate::terminal::error::Result;
use crate::terminal::output;

/// Subcommands of `trefoil backup`.
#[derive(Debug, Subcommand)]
#[command(after_help = "\
`create`, `status`, `pause`, `resume`, `cancel` and `drill` control the cluster's jobs. The other
commands access the bucket directly, with AWS credentials from the environment, a profile or the
instance role; given --bucket and --cluster, they need no running cluster. See docs/backup.md.

`create --wait` tolerates ten minutes without an answer from the cluster. If the bucket is
unreachable, `status` shows the last known state and each node's archive lag, and exits with 0.
`cancel` then takes effect at once, and is recorded in the bucket later.

Examples:
  trefoil backup create --name before-upgrade --tag keep --wait
  trefoil backup status
  trefoil backup drill --plan
  export AWS_ACCESS_KEY_ID=trefoil AWS_SECRET_ACCESS_KEY=trefoil-dev
  trefoil backup list
  trefoil backup show BACKUP_ID
  trefoil backup verify BACKUP_ID")]
pub enum BackupCommand {
    /// Start a backup; each node uploads the files that the bucket lacks
    Create(Create),
    /// Show running backups and those that ended in the last two weeks
    Status(Status),
    /// Pause a backup
    Pause(Named),
    /// Resume a paused backup
    Resume(Named),
    /// Cancel a backup; its uploaded files remain until they are pruned
    Cancel(Named),
    /// Restore a sample of the newest backup into scratch space, and compare it with the replicas
    Drill(drill::Drill),
    /// List a cluster's complete backups; with --bucket but no --cluster, list the clusters in the bucket
    #[cfg(feature = "backup")]
    List(list::List),
    /// Show the tables, nodes and log chunks of a backup
    #[cfg(feature = "backup")]
    Show(list::Show),
    /// Verify a backup's checksums, log continuity and quorum coverage
    #[cfg(feature = "backup")]
    Verify(maintenance::VerifyBackup),
    /// Delete expired backups and the objects that only they need
    #[cfg(feature = "backup")]
    Prune(maintenance::PruneBackups),
    /// Copy all backups and archived logs to a second bucket
    #[cfg(feature = "backup")]
    Mirror(maintenance::MirrorBackups),
    /// List the buckets of a cluster that has one per region, or forget a lost one
    #[cfg(feature = "backup")]
    Buckets(buckets::ListBuckets),
    /// Show when backups in a versioned bucket were deleted or overwritten
    #[cfg(feature = "backup")]
    Deletions(deletions::Deletions),
    /// End the alarm for a prune or a mirror that was stopped on purpose
    #[cfg(feature = "backup")]
    Retire(schedule::Retire),
    /// End the alarm for a bucket that has lost its backups
    #[cfg(feature = "backup")]
    AcknowledgeLoss(loss::AcknowledgeLoss),
    /// Export tables as of one point in time, directly from the bucket
    #[cfg(feature = "backup")]
    Export(export::ExportBackup),
    /// Read a row, or all rows with a key prefix, as of a point in time, or show how they have changed
    #[cfg(feature = "backup")]
    Get(export::GetBackup),
}

/// Begins a backup.
#[derive(Debug, Args)]
pub struct Create {
    /// A name for the backup
    #[arg(long, default_value = "", hide_default_value = true)]
    name: String,
    /// A tag, which keeps the backup until a prune has `--expire-tag`; those that the cluster gives do not
    #[arg(long, default_value = "", hide_default_value = true)]
    tag: String,
    /// Only the tables of this keyspace
    #[arg(long, value_name = "KS", conflicts_with = "table")]
    keyspace: Option<String>,
    /// Only this table
    #[arg(long, value_name = "KS.TABLE")]
    table: Option<TableName>,
    /// First take the archive over from another copy of this cluster, which must have stopped for good
    #[arg(long, conflicts_with_all = ["keyspace", "table"])]
    take_over: bool,
    /// Wait for the backup to complete; exit with 1 if it fails or is cancelled
    #[arg(long)]
    wait: bool,
}

/// Shows backups.
#[derive(Debug, Args)]
pub struct Status {
    /// Only the backup with this ID
    backup: Option<Uuid>,
}

/// Names a backup.
#[derive(Debug, Args)]
pub struct Named {
    /// The backup ID
    backup: Uuid,
}

impl BackupCommand {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        match self {
            BackupCommand::Create(create) => create.run(global).await,
            BackupCommand::Status(Status { backup }) => {
                job::status(&global.connect_for_status().await?, backup, global).await
            }
            BackupCommand::Drill(drill) => drill.run(global).await,
            BackupCommand::Pause(Named { backup }) => {
                job::show(&[global.connect().await?.pause_backup(backup).await?], global)
            }
            BackupCommand::Resume(Named { backup }) => {
                job::show(&[global.connect().await?.resume_backup(backup).await?], global)
            }
            BackupCommand::Cancel(Named { backup }) => {
                job::show(&[global.connect().await?.cancel_backup(backup).await?], global)
            }
            #[cfg(feature = "backup")]
            BackupCommand::List(list) => list.run(global).await,
            #[cfg(feature = "backup")]
            BackupCommand::Show(show) => show.run(global).await,
            #[cfg(feature = "backup")]
            BackupCommand::Verify(verify) => verify.run(global).await,
            #[cfg(feature = "backup")]
            BackupCommand::Prune(prune) => prune.run(global).await,
            #[cfg(feature = "backup")]
            BackupCommand::Mirror(mirror) => mirror.run(global).await,
            #[cfg(feature = "backup")]
            BackupCommand::Buckets(buckets) => buckets.run(global).await,
            #[cfg(feature = "backup")]
            BackupCommand::Deletions(deletions) => deletions.run(global).await,
            #[cfg(feature = "backup")]
            BackupCommand::Retire(retire) => retire.run(global).await,
            #[cfg(feature = "backup")]
            BackupCommand::AcknowledgeLoss(acknowledge) => acknowledge.run(global).await,
            #[cfg(feature = "backup")]
            BackupCommand::Export(export) => export.run(global).await,
            #[cfg(feature = "backup")]
            BackupCommand::Get(get) => get.run(global).await,
        }
    }
}

impl Create {
    async fn run(self, global: &Global) -> Result<()> {
        let table = self.table.map(|table| table.to_string());
        let of = match (&self.keyspace, &table) {
            (Some(keyspace), _) => SnapshotOf::Keyspace(keyspace),
            (None, Some(table)) => SnapshotOf::Table(table),
            (None, None) => SnapshotOf::All,
        };

        let client = global.connect().await?;
        let begun = match self.take_over {
            true => client.take_over_backups(&self.name, &self.tag).await?,
            false => client.create_backup(&self.name, &self.tag, of).await?,
        };
        if self.take_over {
            output::note("a restore to a time before this backup returns the rows of the cluster that wrote then");
        }

        if self.wait { job::wait(&client, &begun, global).await } else { job::show(&[begun], global) }
    }
}
