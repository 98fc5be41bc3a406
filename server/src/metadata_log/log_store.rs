//! Raft's log storage. The whole log is kept in memory, and every change is on disk before it is acknowledged.

use std::fmt::Debug;
use std::ops::RangeBounds;
use std::sync::Arc;

use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{
    AnyError, EntryPayload, ErrorSubject, ErrorVerb, LogState, OptionalSend, RaftLogReader, StorageIOError,
};
use parking_lot::{Mutex, RwLock};

use super::files::{Files, LogFile, Logged};
use super::types::{Entry, LogId, Proposal, StorageError, Types, Vote, VoterId};
use crate::runtime::erased::spawn_blocking;

/// The maximum bytes of entries in one message to a voter, unless it has a single entry. The voter must receive and
/// sync them within one heartbeat interval, or the leader sends them again.
const APPEND_BYTES_MAX: usize = 256 << 10;

/// The log, the vote, and a view of the log that readers hold without waiting for the disk.
#[derive(Clone)]
pub(super) struct LogStore {
    files: Files,
    file: Arc<Mutex<LogFile>>,
    logged: Arc<RwLock<Logged>>,
}

impl LogStore {
    pub(super) fn open(files: Files) -> trefoil_model::Result<LogStore> {
        let (file, logged) = LogFile::open(files.clone())?;
        Ok(LogStore { files, file: Arc::new(Mutex::new(file)), logged: Arc::new(RwLock::new(logged)) })
    }

    /// Runs a change of the log file on a thread that may block.
    async fn on_file(
        &self,
        change: impl FnOnce(&mut LogFile) -> trefoil_model::Result<()> + Send + 'static,
    ) -> Result<(), StorageError> {
        let file = Arc::clone(&self.file);
        blocking(ErrorSubject::Logs, ErrorVerb::Write, move || change(&mut file.lock())).await
    }
}

/// Runs file work on a thread that may block, and turns its errors into Raft's.
pub(super) async fn blocking<T: Send + 'static>(
    subject: ErrorSubject<VoterId>,
    verb: ErrorVerb,
    work: impl FnOnce() -> trefoil_model::Result<T> + Send + 'static,
) -> Result<T, StorageError> {
    let failed = |error: AnyError| StorageError::from(StorageIOError::new(subject, verb, error));
    match spawn_blocking(work).await {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(error)) => Err(failed(AnyError::new(&error))),
        Err(error) => Err(failed(AnyError::new(&error))),
    }
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> Result<Vec<Entry>, StorageError> {
        Ok(self.logged.read().entries.range(range).map(|(_, entry)| entry.clone()).collect())
    }

    /// The entries of one message. Raft sends the rest of the range as soon as they are acknowledged.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, StorageError> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        let logged = self.logged.read();
        for (_, entry) in logged.entries.range(start..end) {
            if let EntryPayload::Normal(Proposal(proposal)) = &entry.payload {
                bytes += proposal.len();
            }
            if bytes > APPEND_BYTES_MAX && !entries.is_empty() {
                break;
            }
            entries.push(entry.clone());
        }
        Ok(entries)
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, StorageError> {
        let logged = self.logged.read();
        Ok(LogState { last_purged_log_id: logged.purged, last_log_id: logged.last() })
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), StorageError> {
        let files = self.files.clone();
        let vote = *vote;
        blocking(ErrorSubject::Vote, ErrorVerb::Write, move || files.write_vote(&vote)).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, StorageError> {
        let files = self.files.clone();
        blocking(ErrorSubject::Vote, ErrorVerb::Read, move || files.read_vote()).await
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<Types>) -> Result<(), StorageError>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let copy = entries.clone();
        self.on_file(move |file| file.append(&copy)).await?;
        self.logged.write().entries.extend(entries.into_iter().map(|entry| (entry.log_id.index, entry)));
        callback.log_io_completed(Ok(()));
        Ok(())
    }

    async fn truncate(&mut self, log_id: LogId) -> Result<(), StorageError> {
        self.on_file(move |file| file.truncate(log_id.index)).await?;
        self.logged.write().entries.split_off(&log_id.index);
        Ok(())
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), StorageError> {
        let kept = {
            let logged = self.logged.read();
            let entries = logged.entries.range(log_id.index + 1..).map(|(index, entry)| (*index, entry.clone()));
            Logged { purged: Some(log_id), entries: entries.collect() }
        };

        let file = Arc::clone(&self.file);
        let kept = blocking(ErrorSubject::Logs, ErrorVerb::Delete, move || {
            file.lock().rewrite(&kept)?;
            Ok(kept)
        })
        .await?;

        *self.logged.write() = kept;
        Ok(())
    }
}
