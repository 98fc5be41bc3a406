//! Preallocated files for future segments.
//!
//! A segment needs a fully allocated file, because an fsync that changes neither the length nor the block map has much
//! lower tail latency. Filling 64 MiB takes longer than a write should wait, so files are filled in advance and
//! obsolete segments are recycled. If no file is ready, as just after a start, a short one is created on demand. That
//! bounds the wait, and a mostly idle node writes little.
//!
//! ```text
//!   nothing ─fill, sync─► n.new ─► n.spare ─header, sync─► n.log ─discard─► n.spare, or removed
//! ```
//!
//! **Invariant:** a file is named `.log` only after its header and length are durable. If any step fails, the file is
//! removed and never used: its state is unknown after a failed sync, and on a full disk it wastes space.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::segment::{Header, segment_path};
use crate::Result;
use crate::model::Identity;
use crate::vfs::{File, TRICKLE_BYTES, Vfs};

/// More spare files than this are not kept.
pub(super) const SPARES_MAX: usize = 4;

/// Length of a file that somebody waits for.
const SHORT_BYTES: u64 = 8 << 20;

/// A segment that has taken less than this needs no next file yet.
pub(super) const HARDLY_USED_BYTES: u64 = SHORT_BYTES / 16;

/// Zeros are written in pieces of this size. The system keeps what was written at once together, and ext4 looks at every block of
/// such a piece whenever a few bytes of it are written: behind pieces of a MiB a write to the log takes twice as long.
const FILL_BYTES: u64 = 64 << 10;

/// Between rests.
const REST_BYTES: u64 = 1 << 20;

/// The spare files of a log. Any one thread may prepare them while another appends.
pub struct Spares {
    vfs: Arc<dyn Vfs>,
    directory: PathBuf,
    segment_bytes: u64,
    state: Mutex<State>,
}

struct State {
    ready: Vec<PathBuf>,
    /// Were segments; they are ready once a sync of the directory has made that durable.
    given: Vec<PathBuf>,
    /// Number of the next spare, above all there are.
    next: u64,
}

impl Spares {
    /// The spares found in the directory, by number. Too many, or of another length, they go.
    pub(super) fn open(vfs: Arc<dyn Vfs>, directory: &Path, segment_bytes: u64, found: &[u64]) -> Result<Spares> {
        let mut state = State {
            ready: Vec::new(),
            given: Vec::new(),
            next: found.iter().max().map_or(1, |last| last.saturating_add(1)),
        };
        for number in found {
            let path = spare_path(directory, *number);
            if state.ready.len() < SPARES_MAX && vfs.open(&path)?.len()? >= segment_bytes {
                state.ready.push(path);
            } else {
                vfs.remove(&path)?;
            }
        }
        Ok(Spares { vfs, directory: directory.to_owned(), segment_bytes, state: Mutex::new(state) })
    }

    /// Fills a file if none is ready, so that the next segment need not wait for it. To be called now and then, off the
    /// thread that appends. `rest` is called behind each MiB, for whoever needs the processor more.
    pub fn prepare(&self, rest: &mut dyn FnMut()) -> Result<()> {
        let number = {
            let mut state = self.state.lock();
            if !state.ready.is_empty() {
                return Ok(());
            }
            state.take_number()
        };
        // Not under the lock: whoever appends must not wait for this.
        let path = self.fill(number, self.segment_bytes, rest)?;
        self.state.lock().ready.push(path);
        Ok(())
    }

    /// Makes a file a segment: durable, and never seen without its header. Its capacity is that of a spare, or less where none
    /// was ready, but at least `room`, if a spare has that.
    pub(super) fn take(&self, owner: Identity, segment: u64, room: u64) -> Result<(Arc<dyn File>, u64)> {
        let (spare, capacity) = self.ready_or_filled(room)?;
        let made = self.make_segment(&spare, &Header { owner, segment, capacity });
        Ok((made.inspect_err(|_| self.abandon(&spare))?, capacity))
    }

    /// May be tried again with another spare, which then takes the place of a segment that nothing was written to.
    fn make_segment(&self, spare: &Path, header: &Header) -> Result<Arc<dyn File>> {
        let file = self.vfs.open(spare)?;
        file.write_at(&header.encode(), 0)?;
        file.sync()?;
        let segment = segment_path(&self.directory, header.segment);
        self.vfs.rename(spare, &segment)?;
        self.vfs.sync_dir(&self.directory)?;
        // Its errors name the path by which it was opened.
        self.vfs.open(&segment)
    }

    /// Takes a segment out of the log, durably: keeps its file if it is of full length and wanted, else removes it.
    pub(super) fn give(&self, segment: &Path) -> Result<()> {
        let mut state = self.state.lock();
        // It is gone already if an earlier attempt failed only in the sync.
        if self.vfs.exists(segment)? {
            let spares = state.ready.len() + state.given.len();
            if spares < SPARES_MAX && self.vfs.open(segment)?.len()? >= self.segment_bytes {
                let path = spare_path(&self.directory, state.take_number());
                self.vfs.rename(segment, &path)?;
                state.given.push(path);
            } else {
                self.vfs.remove(segment)?;
            }
        }
        self.vfs.sync_dir(&self.directory)?;
        // Only now: were the old name to come back after the file got another header, it would look like corruption.
        let State { ready, given, .. } = &mut *state;
        ready.append(given);
        Ok(())
    }

    fn ready_or_filled(&self, room: u64) -> Result<(PathBuf, u64)> {
        let mut state = self.state.lock();
        if let Some(ready) = state.ready.pop() {
            return Ok((ready, self.segment_bytes));
        }
        let number = state.take_number();
        drop(state);
        let bytes = if room <= SHORT_BYTES { self.segment_bytes.min(SHORT_BYTES) } else { self.segment_bytes };
        Ok((self.fill(number, bytes, &mut || ())?, bytes))
    }

    fn fill(&self, number: u64, bytes: u64, rest: &mut dyn FnMut()) -> Result<PathBuf> {
        let unfinished = self.directory.join(format!("{number:020}.new"));
        let spare = spare_path(&self.directory, number);
        let filled = self.fill_file(&unfinished, bytes, rest).and_then(|()| self.vfs.rename(&unfinished, &spare));
        filled.map(|()| spare).inspect_err(|_| self.abandon(&unfinished))
    }

    fn fill_file(&self, path: &Path, bytes: u64, rest: &mut dyn FnMut()) -> Result<()> {
        let file = self.vfs.create(path)?;
        let zeros = vec![0; bytes.min(FILL_BYTES) as usize];
        let mut at = 0;
        while at < bytes {
            let length = (bytes - at).min(FILL_BYTES);
            file.write_at(&zeros[..length as usize], at)?;
            at += length;
            if at.is_multiple_of(TRICKLE_BYTES) && at < bytes {
                file.sync()?;
            }
            if at.is_multiple_of(REST_BYTES) {
                rest();
            }
        }
        file.sync()
    }

    fn abandon(&self, path: &Path) {
        let outcome = self.vfs.exists(path).and_then(|exists| if exists { self.vfs.remove(path) } else { Ok(()) });
        if let Err(error) = outcome {
            tracing::warn!(file = %path.display(), %error, "cannot remove an unused commit log file; the next start \
                will remove it");
        }
    }
}

impl State {
    fn take_number(&mut self) -> u64 {
        let number = self.next;
        self.next = self.next.saturating_add(1);
        number
    }
}

fn spare_path(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{number:020}.spare"))
}
