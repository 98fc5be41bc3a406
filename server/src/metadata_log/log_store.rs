//! Raft's log storage. The whole log is kept in memory, and every change is on disk before it is acknowledged.

use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::Arc;

use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{EntryPayload, LogState, OptionalSend, RaftLogReader};
use parking_lot::{Mutex, RwLock};

use super::files::{Files, LogFile, Logged};
use super::types::{Entry, LogId, NO_VOTE, Proposal, Types, Vote};
use crate::runtime::erased::spawn_blocking;

/// The maximum bytes of entries in one message to a voter, unless it has a single entry. The voter must receive and
/// sync them within `Timing::heartbeat`, or the leader sends them again.
const APPEND_BYTES_MAX: usize = 256 << 10;

/// The log, the vote, and a view of the log that readers hold without waiting for the disk.
#[derive(Clone)]
pub(super) struct LogStore {
    files: Files,
    file: Arc<Mutex<LogFile>>,
    logged: Arc<RwLock<Logged>>,
}

impl LogStore {
    /// Opens the log of a voter whose state contains the entries up to `applied`.
    pub(super) fn open(files: Files, applied: Option<LogId>) -> trefoil_model::Result<LogStore> {
        let (mut file, mut logged) = LogFile::open(files.clone())?;

        // Release 0.1.3 purges the log while it stores a snapshot, so a crash can leave a gap after the state, on which
        // Raft does not start. The voter has then lost entries, and recovers like an older copy.
        if logged.purged > applied {
            files.mark_suspect(true)?;
            logged = Logged { purged: applied, ..Logged::default() };
            file.rewrite(&logged)?;
        }

        Ok(LogStore { files, file: Arc::new(Mutex::new(file)), logged: Arc::new(RwLock::new(logged)) })
    }

    /// Runs a change of the log file on a thread that may block.
    async fn on_file(
        &self,
        change: impl FnOnce(&mut LogFile) -> trefoil_model::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let file = Arc::clone(&self.file);
        blocking(move || change(&mut file.lock())).await
    }
}

/// Runs file work on a thread that may block, and turns its errors into Raft's.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> trefoil_model::Result<T> + Send + 'static,
) -> io::Result<T> {
    spawn_blocking(work).await?.map_err(io::Error::other)
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<Entry>> {
        Ok(self.logged.read().entries.range(range).map(|(_, entry)| entry.clone()).collect())
    }

    /// Given no vote, Raft would assume one for this node. Answers to probes must name no node then (`gate.rs`).
    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        let files = self.files.clone();
        let vote = blocking(move || files.read_vote()).await?;
        Ok(vote.or(Some(NO_VOTE)))
    }

    /// The entries of one message. Raft sends the rest of the range as soon as they are acknowledged.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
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

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let logged = self.logged.read();
        Ok(LogState { last_purged_log_id: logged.purged, last_log_id: logged.last() })
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let files = self.files.clone();
        let vote = *vote;
        blocking(move || files.write_vote(&vote)).await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let copy = entries.clone();
        self.on_file(move |file| file.append(&copy)).await?;
        self.logged.write().entries.extend(entries.into_iter().map(|entry| (entry.log_id.index, entry)));
        callback.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last_kept: Option<LogId>) -> io::Result<()> {
        let first_removed = last_kept.map_or(0, |last| last.index + 1);
        self.on_file(move |file| file.truncate(first_removed)).await?;
        self.logged.write().entries.split_off(&first_removed);
        Ok(())
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        let kept = {
            let logged = self.logged.read();
            let entries = logged.entries.range(log_id.index + 1..).map(|(index, entry)| (*index, entry.clone()));
            Logged { purged: Some(log_id), entries: entries.collect() }
        };

        let file = Arc::clone(&self.file);
        let kept = blocking(move || {
            file.lock().rewrite(&kept)?;
            Ok(kept)
        })
        .await?;

        *self.logged.write() = kept;
        Ok(())
    }
}
