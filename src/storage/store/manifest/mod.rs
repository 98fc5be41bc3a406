//! The manifest: the durable list of live files.
//!
//! ```text
//! MANIFEST   magic "TRFLMAN1" | version u32 | frame | frame | ...
//!            frame: codec/frame.rs around one edit (change.rs), salted with its offset; the first one holds the whole
//!            state of the previous file
//! ```
//!
//! Edits are appended and fsynced one at a time, before anything relies on them, so only the last frame can be torn; it
//! is truncated. A damaged frame followed by an intact one is corruption. A last edit that was intact and has since
//! decayed looks torn, but truncating it is still detected: files and segments that were removed because of that edit
//! are now missing, and recovery fails before it removes anything.
//!
//! When the manifest has grown large, it is rewritten under another name and renamed.
//!
//! After a failed write or fsync, it is unknown whether the edit is on disk. The file is then not touched again: the
//! next edit writes a new manifest, which settles the question. Until then, no file named by the doubtful edit may be
//! removed. An edit that failed before the new manifest was renamed certainly did not happen, so repeated attempts on a
//! full disk use no extra space.
//!
//! `change` defines the edits and the state that results from them, `vnode_runs` encodes their sets of vnodes, and
//! `invariants` checks them before a commit.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::codec::frame::{FRAME_HEADER_BYTES, Framed, put_frame, read_frame};
use trefoil_model::codec::varint::Reader;
use trefoil_model::{Corrupt, Error, Result};
use uuid::Uuid;

use super::files::SstableDirectory;
use super::steps;
use crate::vfs::{File, Vfs};
use change::{Change, State, decode_edit, encode_edit};
use invariants::assert_rewritable;

pub(super) mod change;
pub(super) mod invariants;
pub(super) mod vnode_runs;

const MAGIC: &[u8; 8] = b"TRFLMAN1";
const VERSION: u32 = 1;
const HEADER_BYTES: usize = 12;

/// The manifest is rewritten once it exceeds this many bytes and is also more than `REWRITE_FACTOR` times as large as
/// after its last rewrite.
const REWRITE_BYTES: u64 = 1 << 20;
const REWRITE_FACTOR: u64 = 4;

/// An upper bound on the size of a manifest. A file this long is treated as corrupt.
const FILE_MAX_BYTES: u64 = 1 << 30;

/// The open manifest.
pub(super) struct Manifest {
    vfs: Arc<dyn Vfs>,
    directory: PathBuf,
    state: State,
    /// The file that edits are appended to, or `None` if its contents on disk are uncertain.
    tail: Option<Tail>,
    /// Whether the last edit may have reached the disk even if it failed.
    is_last_doubtful: bool,
    /// SSTables that a doubtful edit may have added. They are removed by the next rewrite, which does not list them.
    doubtful: Vec<Uuid>,
    sstables: SstableDirectory,
    /// Whether a torn edit at the end of the file was ignored when the file was read.
    was_torn: bool,
}

struct Tail {
    file: Arc<dyn File>,
    len: u64,
    /// The file's length in bytes after the last rewrite.
    base: u64,
}

impl Manifest {
    pub(super) fn path(directory: &Path) -> PathBuf {
        directory.join("MANIFEST")
    }

    /// Creates an empty manifest.
    pub(super) fn create(vfs: Arc<dyn Vfs>, directory: &Path) -> Result<Manifest> {
        let mut manifest = Manifest::new(vfs, directory, State::default());
        manifest.commit(Vec::new())?;
        Ok(manifest)
    }

    /// Reads the manifest in `directory`, ignoring a torn last edit. The caller must not rely on its state before
    /// `settle` has made it durable.
    pub(super) fn open(vfs: Arc<dyn Vfs>, directory: &Path) -> Result<Manifest> {
        let Reading { state, torn_at } = read(&*vfs, directory)?;
        if let Some(offset) = torn_at {
            let path = Manifest::path(directory);
            tracing::warn!(file = %path.display(), offset, "ignoring a torn edit at the end of the manifest");
        }
        Ok(Manifest { was_torn: torn_at.is_some(), ..Manifest::new(vfs, directory, state) })
    }

    fn new(vfs: Arc<dyn Vfs>, directory: &Path, state: State) -> Manifest {
        Manifest {
            sstables: SstableDirectory::of_store(vfs.clone(), directory),
            vfs,
            directory: directory.to_owned(),
            state,
            tail: None,
            is_last_doubtful: false,
            doubtful: Vec::new(),
            was_torn: false,
        }
    }

    /// Whether the file, as it was read, may lack an edit.
    pub(super) fn was_torn(&self) -> bool {
        self.was_torn
    }

    pub(super) fn state(&self) -> &State {
        &self.state
    }

    /// Allocates a file number that is unique within this run. The allocation becomes durable with the edit that lists
    /// the file.
    pub(super) fn next_file(&mut self) -> u64 {
        let number = self.state.next_file;
        self.state.next_file += 1;
        number
    }

    /// Makes one edit durable: all of `changes` or none. After an error the edit may or may not be on disk, and the
    /// files that it adds must be kept until that is known (see [`Manifest::remove_once_settled`]).
    pub(super) fn commit(&mut self, changes: Vec<Change>) -> Result<()> {
        let mut payload = encode_edit(&changes);
        payload.extend(encode_edit(&[Change::NextFile(self.state.next_file)]));

        if self.state.surely_accepts(&changes) && self.append(&payload)? {
            return self.state.apply(changes);
        }

        // A rewrite, or a rare edit that may be refused halfway, works on a copy.
        steps::count(self.state.files.len());
        let mut next = self.state.clone();
        next.apply(changes)?;
        if !self.append(&payload)? {
            self.rewrite(&next)?;
        }
        self.state = next;
        Ok(())
    }

    /// Appends an edit, or returns false if the file must be rewritten instead.
    fn append(&mut self, payload: &[u8]) -> Result<bool> {
        let Some(tail) = self.tail.take().filter(|tail| !tail.is_overgrown()) else { return Ok(false) };
        self.is_last_doubtful = true;
        self.tail = Some(tail.append(payload)?);
        Ok(true)
    }

    /// Makes the state that was read durable, by rewriting the file. A process that stopped after a failed sync may
    /// have left an edit that is in the page cache but not on disk.
    pub(super) fn settle(&mut self) -> Result<()> {
        if self.tail.is_some() {
            return Ok(());
        }
        self.commit(Vec::new())
    }

    /// Removes an SSTable that the last, failed edit was to add, as soon as it is certain that no manifest lists it.
    pub(super) fn remove_once_settled(&mut self, id: Uuid) {
        if self.is_last_doubtful {
            self.doubtful.push(id);
        } else {
            self.sstables.remove(id);
        }
    }

    fn rewrite(&mut self, state: &State) -> Result<()> {
        if cfg!(debug_assertions) {
            assert_rewritable(state);
        }

        self.is_last_doubtful = false;
        let new = self.directory.join("MANIFEST.new");
        let tail = self.write_new(&new, state).inspect_err(|_| self.remove(&new))?;

        self.is_last_doubtful = true;
        self.vfs.rename(&new, &Manifest::path(&self.directory))?;
        self.vfs.sync_dir(&self.directory)?;

        self.tail = Some(tail);
        for id in std::mem::take(&mut self.doubtful) {
            self.sstables.remove(id);
        }
        Ok(())
    }

    fn write_new(&self, path: &Path, state: &State) -> Result<Tail> {
        if self.vfs.exists(path)? {
            self.vfs.remove(path)?;
        }

        let mut bytes = MAGIC.to_vec();
        bytes.extend(VERSION.to_le_bytes());
        put_frame(&mut bytes, HEADER_BYTES as u64, &encode_edit(&state.as_edit()));

        let file = self.vfs.create(path)?;
        file.write_at(&bytes, 0)?;
        file.sync()?;
        let len = bytes.len() as u64;
        Ok(Tail { file, len, base: len })
    }

    /// Removes an unfinished manifest, if it exists. A failure is only logged, because the next rewrite removes it.
    fn remove(&self, path: &Path) {
        let outcome = self.vfs.exists(path).and_then(|exists| if exists { self.vfs.remove(path) } else { Ok(()) });
        if let Err(error) = outcome {
            tracing::warn!(file = %path.display(), %error, "cannot remove an unused manifest file; the next start \
                will remove it");
        }
    }
}

impl Tail {
    fn is_overgrown(&self) -> bool {
        self.len > REWRITE_BYTES && self.len / REWRITE_FACTOR > self.base
    }

    fn append(self, payload: &[u8]) -> Result<Tail> {
        let mut frame = Vec::with_capacity(FRAME_HEADER_BYTES + payload.len());
        put_frame(&mut frame, self.len, payload);
        self.file.write_at(&frame, self.len)?;
        self.file.sync()?;
        Ok(Tail { len: self.len + frame.len() as u64, ..self })
    }
}

/// The result of reading a manifest file.
pub(super) struct Reading {
    pub(super) state: State,
    /// The offset of the torn edit at the end of the file, if there is one.
    pub(super) torn_at: Option<u64>,
}

/// Reads the manifest in `directory` without modifying it.
pub(super) fn read(vfs: &dyn Vfs, directory: &Path) -> Result<Reading> {
    let path = Manifest::path(directory);
    let file = vfs.open(&path)?;
    let len = file.len()?;
    if !(HEADER_BYTES as u64..FILE_MAX_BYTES).contains(&len) {
        return Err(Corrupt::new("manifest", format!("invalid length {len}")).at(&path, 0).into());
    }

    let mut bytes = vec![0; len as usize];
    file.read_at(&mut bytes, 0)?;
    let (state, whole) = read_edits(&path, &Bytes::from(bytes))?;
    Ok(Reading { state, torn_at: (whole < len).then_some(whole) })
}

/// Applies the edits of a file in order. Returns the resulting state and the offset at which the last intact edit ends.
fn read_edits(path: &Path, bytes: &Bytes) -> Result<(State, u64)> {
    let mut header = Reader::new("manifest", bytes.slice(..HEADER_BYTES));
    if header.array::<8>()? != *MAGIC {
        return Err(Corrupt::new("manifest", "bad magic number").at(path, 0).into());
    }
    let found = header.u32()?;
    if found != VERSION {
        let what = "manifest";
        return Err(Error::Version { what, file: path.to_owned(), found, oldest: VERSION, newest: VERSION });
    }

    let mut state = State::default();
    let mut at = HEADER_BYTES;
    while at < bytes.len() {
        let Framed::Whole(payload, taken) = read_frame(&bytes.slice(at..), at as u64) else { break };
        decode_edit(payload)
            .and_then(|changes| state.apply(changes))
            .map_err(|error| error.in_file(path, at as u64))?;
        at += taken;
    }

    // The first frame was synced before the file got its name, so it is never torn.
    if at == HEADER_BYTES || has_intact_frame_after(bytes, at) {
        return Err(Corrupt::new("manifest", "a previously synced edit is damaged").at(path, at as u64).into());
    }
    Ok((state, at as u64))
}

/// Whether an intact frame starts anywhere after the offset `damaged`. If so, the damage is not a torn last edit.
fn has_intact_frame_after(bytes: &Bytes, damaged: usize) -> bool {
    let starts = damaged + 1..bytes.len().saturating_sub(FRAME_HEADER_BYTES);
    starts.into_iter().any(|at| matches!(read_frame(&bytes.slice(at..), at as u64), Framed::Whole(..)))
}
