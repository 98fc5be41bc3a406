//! Calls that start, control and list backups.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};
use trefoil_proto::v1::backup_client::BackupClient;
use trefoil_proto::v1::backup_damage_client::BackupDamageClient;
use trefoil_proto::v1::{
    BackupJob, BackupLocation, BackupStatusRequest, BackupStatusResponse, CancelBackupRequest, CompleteBackup,
    CreateBackupRequest, GetBackupLocationRequest, ListBackupsRequest, PauseBackupRequest, ReportDamageRequest,
    ResumeBackupRequest,
};
use uuid::Uuid;

use crate::admin::general::{SnapshotOf, request, table_ref};
use crate::client::Client;
use crate::error::{Error, Result};
use crate::transport::Channel;

impl Client {
    /// Starts a backup of a table, a keyspace or all tables, and returns at once. Poll [`Client::backup_status`] until
    /// it is complete.
    pub async fn create_backup(&self, name: &str, tag: &str, of: SnapshotOf<'_>) -> Result<BackupJob> {
        let (keyspace, table) = match of {
            SnapshotOf::All => (String::new(), None),
            SnapshotOf::Keyspace(name) => (name.to_owned(), None),
            SnapshotOf::Table(name) => (String::new(), Some(table_ref(name))),
        };
        let asked =
            CreateBackupRequest { name: name.to_owned(), tag: tag.to_owned(), keyspace, table, take_over: false };
        self.begin_backup(asked).await
    }

    /// Makes this cluster the writer of a backup archive that another copy of it has written, and starts a backup of
    /// all tables. Fails while that copy is writing.
    pub async fn take_over_backups(&self, name: &str, tag: &str) -> Result<BackupJob> {
        let (name, tag) = (name.to_owned(), tag.to_owned());
        let asked = CreateBackupRequest { name, tag, take_over: true, ..CreateBackupRequest::default() };
        self.begin_backup(asked).await
    }

    /// Reports the running and recently finished backups, or only the given one. Fails if the bucket cannot be read.
    pub async fn backup_status(&self, backup: Option<Uuid>) -> Result<Vec<BackupJob>> {
        let BackupStatusResponse { jobs, bucket_error } = self.backup_report(backup).await?;
        if bucket_error.is_empty() {
            Ok(jobs)
        } else {
            Err(Error::from_status(&tonic::Status::unavailable(bucket_error)))
        }
    }

    /// Like [`Client::backup_status`], but if the bucket cannot be read it returns the bucket's error together with the
    /// jobs as the nodes last saw them.
    pub async fn backup_report(&self, backup: Option<Uuid>) -> Result<BackupStatusResponse> {
        let asked = BackupStatusRequest { backup: backup.map(id).unwrap_or_default() };
        answer(self.backups().await?.backup_status(request(asked)).await)
    }

    /// Reports up to 64 damaged or missing objects of the backup bucket by their keys, so that the nodes repair them.
    pub async fn report_backup_damage(&self, objects: Vec<String>) -> Result<()> {
        let mut client = BackupDamageClient::new(self.any_channel().await?);
        answer(client.report_damage(request(ReportDamageRequest { objects })).await).map(drop)
    }

    /// Pauses a running backup.
    pub async fn pause_backup(&self, backup: Uuid) -> Result<BackupJob> {
        answer(self.backups().await?.pause_backup(request(PauseBackupRequest { backup: id(backup) })).await)
    }

    /// Resumes a paused backup.
    pub async fn resume_backup(&self, backup: Uuid) -> Result<BackupJob> {
        answer(self.backups().await?.resume_backup(request(ResumeBackupRequest { backup: id(backup) })).await)
    }

    /// Cancels a backup. Its uploaded files remain until they are pruned.
    pub async fn cancel_backup(&self, backup: Uuid) -> Result<BackupJob> {
        answer(self.backups().await?.cancel_backup(request(CancelBackupRequest { backup: id(backup) })).await)
    }

    /// Lists all complete backups, oldest first.
    pub async fn backups_complete(&self) -> Result<Vec<CompleteBackup>> {
        let listed = self.backups().await?.list_backups(request(ListBackupsRequest {})).await;
        answer(listed).map(|listed| listed.backups)
    }

    /// Returns the location of the cluster's backup bucket, without credentials.
    pub async fn backup_location(&self) -> Result<BackupLocation> {
        let ask =
            || async { answer(self.backups().await?.get_backup_location(request(GetBackupLocationRequest {})).await) };
        once_admitted(ask).await
    }

    async fn begin_backup(&self, asked: CreateBackupRequest) -> Result<BackupJob> {
        once_admitted(|| async { answer(self.backups().await?.create_backup(request(asked.clone())).await) }).await
    }

    async fn backups(&self) -> Result<BackupClient<Channel>> {
        Ok(BackupClient::new(self.any_channel().await?).max_decoding_message_size(trefoil_proto::MESSAGE_BYTES_MAX))
    }
}

/// Repeats a call while its node watches the archive for another writer, as after a reboot of all nodes.
async fn once_admitted<T, F: Future<Output = Result<T>>>(call: impl Fn() -> F) -> Result<T> {
    const WAIT_MAX: Duration = Duration::from_secs(300);
    const PAUSE: Duration = Duration::from_millis(500);

    let give_up = Instant::now() + WAIT_MAX;
    loop {
        let answered = call().await;
        let detail = match &answered {
            Err(Error::Refused { error, .. }) => error.detail.as_ref(),
            _ => None,
        };
        if !detail.is_some_and(|detail| detail.archive_lags) || Instant::now() >= give_up {
            return answered;
        }
        sleep(PAUSE).await;
    }
}

fn id(backup: Uuid) -> Bytes {
    Bytes::copy_from_slice(backup.as_bytes())
}

fn answer<T>(answered: Result<tonic::Response<T>, tonic::Status>) -> Result<T> {
    answered.map(tonic::Response::into_inner).map_err(|status| Error::from_status(&status))
}
