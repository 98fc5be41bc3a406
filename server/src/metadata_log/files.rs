//! The files of `metadata/` in a data directory.
//!
//! ```text
//!  state   frame: version u8 | node varint | Raft's position | cluster state     replaced whole after every change
//!          version 2 has a pinned level varint after the version: builds below that level refuse the directory
//!  vote    frame: version u8 | vote                                              replaced whole
//!  retired frame: the types of former columns; see `retired.rs`                  replaced whole
//!  origin, recovering    whether the directory may be an older copy; see `files/origin.rs`
//!  forcing-GENERATION    exists while a forced recovery is being applied; see `files/forced.rs`
//!  log     "TRFLMLG1" | version u8 | frames, each salted with its offset:
//!            1 | list of entries     appended at once, fsynced at once
//!            2 | index varint        entries from here on were truncated
//!            3 | optional log id     always the first: entries up to here are in the state and were dropped
//! ```
//!
//! At bootstrap, `state` is written before any other file, so a directory without it belongs to no node yet. An
//! incomplete frame at the end of `log` was never acknowledged, and is cut off. One in the middle is corruption.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use trefoil_meta::metadata::{ClusterState, Level};
use trefoil_model::codec::frame::{FRAME_HEADER_BYTES, Framed, put_frame, read_frame};
use trefoil_model::codec::varint::{Reader, put_varint};
use trefoil_model::{Corrupt, Error, NodeId, Result};
use trefoil_storage::vfs::{File, Vfs};

use super::retired::{self, Facts};
use super::types::{Entry, LogId, StoredMembership, Vote};
use super::wire::Wire;

mod forced;
mod origin;

/// The pause before a write is retried if the disk is full or the process has no file descriptor left.
const SHORTAGE_RETRY_PAUSE: Duration = Duration::from_millis(200);

const FORMAT_VERSION: u8 = 1;
/// The version of `state` while the directory is pinned to a level above that of its cluster state.
const FORMAT_VERSION_PINNED: u8 = 2;
const LOG_MAGIC: &[u8; 8] = b"TRFLMLG1";
const LOG_HEADER_BYTES: u64 = 9;
const STATE_SALT: u64 = u64::from_le_bytes(*b"metastat");
const RETIRED_SALT: u64 = u64::from_le_bytes(*b"metatype");
const VOTE_SALT: u64 = u64::from_le_bytes(*b"metavote");

/// Access to the `metadata/` directory.
#[derive(Clone)]
pub(crate) struct Files {
    vfs: Arc<dyn Vfs>,
    directory: PathBuf,
    /// Whether writes wait and retry while the system lacks disk space, file descriptors or memory. Returning the error
    /// instead would stop Raft permanently.
    waits_for_room: Arc<AtomicBool>,
}

/// Raft's last applied entry and membership on this node. It has the default value on a node that has never been a
/// voter.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) applied: Option<LogId>,
    pub(super) membership: StoredMembership,
}

/// The contents of the `state` file.
pub(crate) struct Saved {
    pub(crate) node: NodeId,
    pub(super) position: Position,
    pub(crate) state: ClusterState,
    /// The level that a build must support to open the directory.
    pub(super) pinned: Level,
}

impl Files {
    /// Opens `metadata/` in a data directory, and creates it if it does not exist.
    pub(crate) fn open(vfs: Arc<dyn Vfs>, data_directory: &Path) -> Result<Files> {
        let directory = data_directory.join("metadata");
        vfs.create_dir(&directory)?;
        vfs.sync_dir(data_directory)?;
        Ok(Files { vfs, directory, waits_for_room: Arc::default() })
    }

    /// Reads this node's identity and state. Returns `None` if the directory has not been bootstrapped.
    pub(crate) fn read_state(&self) -> Result<Option<Saved>> {
        let Some(payload) = self.read_whole("state", STATE_SALT)? else {
            for orphan in ["vote", "log"] {
                if self.vfs.exists(&self.directory.join(orphan))? {
                    let reason = format!(
                        "it contains `{orphan}` but `state` is missing; restore the directory (see docs/recovery.md)"
                    );
                    return Err(Error::invalid(self.directory.display().to_string(), reason));
                }
            }
            return Ok(None);
        };
        decode_saved(payload).map(Some).map_err(|error| error.in_file(&self.directory.join("state"), 0))
    }

    /// Makes this node's identity, position, state and pinned level durable.
    pub(super) fn write_state(
        &self,
        node: NodeId,
        position: &Position,
        state: &ClusterState,
        pinned: Level,
    ) -> Result<()> {
        self.replace("state", STATE_SALT, &encode_saved(node, position, state, pinned))
    }

    /// Gives the directory its identity. This is the first write that a directory ever gets.
    pub(crate) fn begin(&self, node: NodeId, state: &ClusterState) -> Result<()> {
        self.write_state(node, &Position::default(), state, state.level())
    }

    pub(super) fn read_vote(&self) -> Result<Option<Vote>> {
        let Some(payload) = self.read_whole("vote", VOTE_SALT)? else { return Ok(None) };
        decode_vote(payload).map(Some).map_err(|error| error.in_file(&self.directory.join("vote"), 0))
    }

    pub(super) fn write_vote(&self, vote: &Vote) -> Result<()> {
        self.replace("vote", VOTE_SALT, &encode_vote(vote))
    }

    pub(super) fn read_retired(&self) -> Result<Facts> {
        self.read_whole("retired", RETIRED_SALT)?.map_or(Ok(Facts::new()), retired::decode)
    }

    pub(super) fn write_retired(&self, facts: &Facts) -> Result<()> {
        self.replace("retired", RETIRED_SALT, &retired::encode(facts))
    }

    /// Rewrites `state` and `vote` if they exist. After a failed sync in the previous run, their contents may be only
    /// in the page cache.
    pub(super) fn settle(&self) -> Result<()> {
        for (name, salt) in [("state", STATE_SALT), ("vote", VOTE_SALT)] {
            if let Some(payload) = self.read_whole(name, salt)? {
                self.replace(name, salt, &payload)?;
            }
        }
        Ok(())
    }

    /// Sets whether writes wait out a shortage of disk space, file descriptors or memory, instead of failing.
    pub(super) fn wait_for_room(&self, waits: bool) {
        self.waits_for_room.store(waits, Ordering::Relaxed);
    }

    fn retry_on_shortage<T>(&self, mut write: impl FnMut() -> Result<T>) -> Result<T> {
        let mut reported = false;
        loop {
            match write() {
                Err(error) if error.is_shortage() && self.waits_for_room.load(Ordering::Relaxed) => {
                    if !std::mem::replace(&mut reported, true) {
                        tracing::error!(%error, "cannot write the metadata log; not voting until a retry succeeds");
                    }
                    std::thread::sleep(SHORTAGE_RETRY_PAUSE);
                }
                done => return done,
            }
        }
    }

    fn read_whole(&self, name: &str, salt: u64) -> Result<Option<Bytes>> {
        let path = self.directory.join(name);
        if !self.vfs.exists(&path)? {
            return Ok(None);
        }

        let bytes = read_all(&*self.vfs.open(&path)?)?;
        match read_frame(&bytes, salt) {
            Framed::Whole(payload, len) if len == bytes.len() => Ok(Some(payload)),
            Framed::Broken(reason) => Err(Corrupt::new("metadata file", reason).at(&path, 0).into()),
            _ => Err(Corrupt::new("metadata file", "expected exactly one complete frame").at(&path, 0).into()),
        }
    }

    fn replace(&self, name: &str, salt: u64, payload: &[u8]) -> Result<()> {
        let mut bytes = Vec::new();
        put_frame(&mut bytes, salt, payload);
        self.replace_bytes(name, &bytes).map(drop)
    }

    /// Replaces a file atomically: writes a new file beside the old one, then renames it. One of the two is intact at
    /// all times.
    fn replace_bytes(&self, name: &str, bytes: &[u8]) -> Result<Arc<dyn File>> {
        self.replace_with(name, |_| Ok(bytes))
    }

    /// Like `replace_bytes`, for contents that depend on the new file. `contents` gets its path.
    fn replace_with<B: AsRef<[u8]>>(&self, name: &str, contents: impl Fn(&Path) -> Result<B>) -> Result<Arc<dyn File>> {
        self.retry_on_shortage(|| self.try_replace(name, &contents))
    }

    fn try_replace<B: AsRef<[u8]>>(&self, name: &str, contents: impl Fn(&Path) -> Result<B>) -> Result<Arc<dyn File>> {
        let path = self.directory.join(name);
        let fresh = self.directory.join(format!("{name}.new"));
        if self.vfs.exists(&fresh)? {
            self.vfs.remove(&fresh)?;
        }

        let file = self.vfs.create(&fresh)?;
        file.write_at(contents(&fresh)?.as_ref(), 0)?;
        file.sync()?;

        self.vfs.rename(&fresh, &path)?;
        self.vfs.sync_dir(&self.directory)?;
        Ok(file)
    }
}

fn read_all(file: &dyn File) -> Result<Bytes> {
    let len = file.len()?;
    let mut buffer = vec![0; usize::try_from(len).unwrap_or(usize::MAX)];
    file.read_at(&mut buffer, 0)?;
    Ok(buffer.into())
}

fn version(reader: &mut Reader) -> Result<()> {
    match reader.u8()? {
        FORMAT_VERSION => Ok(()),
        other => {
            Err(reader.corrupt(format!("unsupported format version {other}; this build reads {FORMAT_VERSION}")).into())
        }
    }
}

/// The payload of `state`.
pub(super) fn encode_saved(node: NodeId, position: &Position, state: &ClusterState, pinned: Level) -> Vec<u8> {
    let mut payload = vec![FORMAT_VERSION];
    if pinned > state.level() {
        payload = vec![FORMAT_VERSION_PINNED];
        put_varint(&mut payload, u64::from(pinned.0));
    }

    put_varint(&mut payload, u64::from(node.0));
    position.applied.put(&mut payload);
    position.membership.put(&mut payload);
    payload.extend_from_slice(&state.encode());
    payload
}

/// Reads what [`encode_saved`] wrote.
pub(super) fn decode_saved(payload: Bytes) -> Result<Saved> {
    let mut reader = Reader::new("metadata state", payload);
    let pinned = pinned_level(&mut reader)?;
    let node = NodeId(reader.varint_u32()?);
    let position = Position { applied: Option::read(&mut reader)?, membership: StoredMembership::read(&mut reader)? };
    let state = ClusterState::decode(reader.rest())?;

    if state.ring().node(node).is_none() {
        return Err(reader.corrupt(format!("it belongs to {node}, which is not a member of the cluster")).into());
    }
    if pinned.is_some_and(|pinned| pinned <= state.level()) {
        return Err(reader.corrupt("the format version does not match the content").into());
    }
    Ok(Saved { node, position, pinned: pinned.unwrap_or(state.level()), state })
}

/// Reads the version of `state`, and the pinned level if that version has one.
fn pinned_level(reader: &mut Reader) -> Result<Option<Level>> {
    let reason = match reader.u8()? {
        FORMAT_VERSION => return Ok(None),
        FORMAT_VERSION_PINNED => match Level(reader.varint_u32()?) {
            level if level <= Level::NEWEST => return Ok(Some(level)),
            level => format!(
                "the directory needs a build that supports cluster level {level}, and this one supports up to {}; a \
                 node cannot be rolled back after `trefoil upgrade finish`",
                Level::NEWEST
            ),
        },
        other => format!("unsupported format version {other}; this build reads up to {FORMAT_VERSION_PINNED}"),
    };
    Err(reader.corrupt(reason).into())
}

/// The payload of `vote`.
pub(super) fn encode_vote(vote: &Vote) -> Vec<u8> {
    let mut payload = vec![FORMAT_VERSION];
    vote.put(&mut payload);
    payload
}

/// Reads what [`encode_vote`] wrote.
pub(super) fn decode_vote(payload: Bytes) -> Result<Vote> {
    let mut reader = Reader::new("raft vote", payload);
    version(&mut reader)?;
    let vote = Vote::read(&mut reader)?;
    reader.end()?;
    Ok(vote)
}

/// The contents of the `log` file, after all its frames are replayed.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Logged {
    pub(super) purged: Option<LogId>,
    pub(super) entries: BTreeMap<u64, Entry>,
}

/// The `log` file, open for appending. After a failure it refuses all writes, because the contents on disk are unknown.
pub(super) struct LogFile {
    files: Files,
    file: Arc<dyn File>,
    end: u64,
    failed: Option<Error>,
}

impl LogFile {
    /// Opens or creates the log, and reads it.
    pub(super) fn open(files: Files) -> Result<(LogFile, Logged)> {
        let path = files.directory.join("log");
        if !files.vfs.exists(&path)? {
            let logged = Logged::default();
            let (file, end) = rewrite(&files, &logged)?;
            return Ok((LogFile { files, file, end, failed: None }, logged));
        }

        let file = files.vfs.open(&path)?;
        let bytes = read_all(&*file)?;
        let (logged, _) = read_log(&bytes).map_err(|error| error.in_file(&path, 0))?;

        // If the previous run stopped after a failed sync, the contents may be in the page cache but not on disk.
        // Rewrite the file before anything relies on them. That also cuts off a torn end.
        let (file, end) = rewrite(&files, &logged)?;
        Ok((LogFile { files, file, end, failed: None }, logged))
    }

    /// Appends entries. They are durable when it returns.
    pub(super) fn append(&mut self, entries: &Vec<Entry>) -> Result<()> {
        let mut payload = vec![1];
        entries.put(&mut payload);
        self.write(&payload)
    }

    /// Removes the entries from `index` on. The removal is durable when it returns.
    pub(super) fn truncate(&mut self, index: u64) -> Result<()> {
        let mut payload = vec![2];
        put_varint(&mut payload, index);
        self.write(&payload)
    }

    /// Replaces the file by one that holds just `logged`.
    pub(super) fn rewrite(&mut self, logged: &Logged) -> Result<()> {
        self.attempt(|this| {
            (this.file, this.end) = rewrite(&this.files, logged)?;
            Ok(())
        })
    }

    fn write(&mut self, payload: &[u8]) -> Result<()> {
        self.attempt(|this| {
            let mut frame = Vec::new();
            put_frame(&mut frame, this.end, payload);
            this.files.retry_on_shortage(|| this.file.write_at(&frame, this.end))?;
            this.file.sync()?;
            this.end += frame.len() as u64;
            Ok(())
        })
    }

    fn attempt(&mut self, write: impl FnOnce(&mut LogFile) -> Result<()>) -> Result<()> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        let done = write(self);
        self.failed = done.as_ref().err().cloned();
        done
    }
}

fn rewrite(files: &Files, logged: &Logged) -> Result<(Arc<dyn File>, u64)> {
    let bytes = encode_log(logged);
    let file = files.replace_bytes("log", &bytes)?;
    Ok((file, bytes.len() as u64))
}

/// Encodes a `log` file that holds exactly `logged`.
pub(super) fn encode_log(logged: &Logged) -> Vec<u8> {
    let mut bytes = LOG_MAGIC.to_vec();
    bytes.push(FORMAT_VERSION);

    let mut payload = vec![3];
    logged.purged.put(&mut payload);
    let offset = bytes.len() as u64;
    put_frame(&mut bytes, offset, &payload);

    if !logged.entries.is_empty() {
        let mut payload = vec![1];
        put_varint(&mut payload, logged.entries.len() as u64);
        for entry in logged.entries.values() {
            entry.put(&mut payload);
        }
        let offset = bytes.len() as u64;
        put_frame(&mut bytes, offset, &payload);
    }
    bytes
}

/// Replays all frames. Also returns the offset at which the last intact frame ends.
pub(super) fn read_log(bytes: &Bytes) -> Result<(Logged, u64)> {
    let header = bytes.slice(..bytes.len().min(LOG_HEADER_BYTES as usize));
    if header.len() < LOG_HEADER_BYTES as usize || header[..8] != LOG_MAGIC[..] || header[8] != FORMAT_VERSION {
        return Err(Corrupt::new("metadata log", "it does not begin with TRFLMLG1 and version 1").into());
    }

    let mut logged = Logged::default();
    let mut at = LOG_HEADER_BYTES as usize;
    while at < bytes.len() {
        let rest = bytes.slice(at..);
        match read_frame(&rest, at as u64) {
            Framed::Whole(payload, len) => {
                logged.replay(payload).map_err(|error| with_frame_offset(error, at))?;
                at += len;
            }
            Framed::Broken(reason) if followed_by_whole(&rest, at) => {
                return Err(with_frame_offset(Corrupt::new("metadata log", reason).into(), at));
            }
            Framed::Broken(_) | Framed::Empty => break,
        }
    }
    Ok((logged, at as u64))
}

fn with_frame_offset(error: Error, frame: usize) -> Error {
    match error {
        Error::Corrupt(corrupt) => {
            Error::Corrupt(Corrupt { reason: format!("{} (frame at byte {frame})", corrupt.reason), ..corrupt })
        }
        other => other,
    }
}

/// Whether an intact frame follows a broken one. A frame is written only after its predecessor is durable, so the
/// broken one is then corrupt rather than torn.
fn followed_by_whole(rest: &Bytes, at: usize) -> bool {
    let Some(length) = rest.first_chunk::<4>() else { return false };
    let next = FRAME_HEADER_BYTES.saturating_add(u32::from_le_bytes(*length) as usize);
    next < rest.len() && matches!(read_frame(&rest.slice(next..), (at + next) as u64), Framed::Whole(..))
}

impl Logged {
    /// The index after the last entry.
    pub(super) fn next(&self) -> u64 {
        let behind_purged = self.purged.map_or(0, |purged| purged.index + 1);
        self.entries.last_key_value().map_or(behind_purged, |(last, _)| last + 1)
    }

    /// The ID of the last entry, or of the last purged entry if there is none.
    pub(super) fn last(&self) -> Option<LogId> {
        self.entries.last_key_value().map(|(_, entry)| entry.log_id).or(self.purged)
    }

    fn replay(&mut self, payload: Bytes) -> Result<()> {
        let mut reader = Reader::new("metadata log", payload);
        match reader.u8()? {
            1 => {
                for entry in Vec::<Entry>::read(&mut reader)? {
                    let first = self.entries.is_empty() && self.purged.is_none();
                    if !first && entry.log_id.index != self.next() {
                        let reason =
                            format!("found entry {} where entry {} was expected", entry.log_id.index, self.next());
                        return Err(reader.corrupt(reason).into());
                    }
                    self.entries.insert(entry.log_id.index, entry);
                }
            }
            2 => {
                let index = reader.varint()?;
                self.entries.split_off(&index);
            }
            // A purge record must come first. Otherwise entries that do not continue it would be rewritten after it,
            // and the next start would refuse them.
            3 if *self != Logged::default() => {
                return Err(reader.corrupt("a purge record follows log entries").into());
            }
            3 => self.purged = Option::read(&mut reader)?,
            other => return Err(reader.corrupt(format!("unknown record kind {other}")).into()),
        }

        reader.end()
    }
}
