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
use trefoil_model::{Identity, Result};

use super::segment::{Header, segment_path};
use crate::vfs::{File, TRICKLE_BYTES, Vfs};

/// The maximum number of spare files.
pub(super) const SPARES_MAX: usize = 4;

/// The length of a file that is created on demand, while an append waits.
const SHORT_BYTES: u64 = 8 << 20;

/// No spare is needed while the active segment holds fewer bytes than this.
pub(super) const HARDLY_USED_BYTES: u64 = SHORT_BYTES / 16;

/// The size of each write of zeros. The kernel caches the data of one write as a unit, and ext4 visits every block of
/// that unit whenever a few of its bytes change. After filling in units of 1 MiB, a write to the log takes twice as
/// long.
const FILL_BYTES: u64 = 64 << 10;

/// The number of bytes filled between calls of the throttling callback.
const THROTTLE_BYTES: u64 = 1 << 20;

/// The spare files of a log. One thread may prepare them while another appends.
pub struct Spares {
    vfs: Arc<dyn Vfs>,
    directory: PathBuf,
    segment_bytes: u64,
    state: Mutex<State>,
}

struct State {
    ready: Vec<PathBuf>,
    /// Recycled segments. They become ready once a directory sync has made their new names durable.
    given: Vec<PathBuf>,
    /// The number of the next spare, higher than all existing ones.
    next: u64,
}

impl Spares {
    /// Adopts the spare files with the numbers `found`. Removes those that are too short or exceed the maximum count.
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

    /// Preallocates a file if none is ready, so that the next segment need not wait for one. Call it periodically, from
    /// a thread that does not append. `rest` is called after each MiB, so that the caller can yield to more urgent
    /// work.
    pub fn prepare(&self, rest: &mut dyn FnMut()) -> Result<()> {
        let number = {
            let mut state = self.state.lock();
            if !state.ready.is_empty() {
                return Ok(());
            }
            state.take_number()
        };

        // Fill without the lock, so that appends do not wait.
        let path = self.fill(number, self.segment_bytes, rest)?;
        self.state.lock().ready.push(path);
        Ok(())
    }

    /// Turns a spare into a segment, durably and so that it is never visible without its header. Returns the file and
    /// its capacity.
    ///
    /// The capacity is the segment size. If no spare was ready it may be less, but it is at least `room` if the segment
    /// size is.
    pub(super) fn take(&self, owner: Identity, segment: u64, room: u64) -> Result<(Arc<dyn File>, u64)> {
        let (spare, capacity) = self.ready_or_filled(room)?;
        let made = self.make_segment(&spare, &Header { owner, segment, capacity });
        Ok((made.inspect_err(|_| self.abandon(&spare))?, capacity))
    }

    /// Writes the header and renames the spare. After a failure this may be retried with another spare, which then
    /// replaces the still empty segment.
    fn make_segment(&self, spare: &Path, header: &Header) -> Result<Arc<dyn File>> {
        let file = self.vfs.open(spare)?;
        file.write_at(&header.encode(), 0)?;
        file.sync()?;

        let segment = segment_path(&self.directory, header.segment);
        self.vfs.rename(spare, &segment)?;
        self.vfs.sync_dir(&self.directory)?;
        // Reopen the file, because its errors name the path by which it was opened.
        self.vfs.open(&segment)
    }

    /// Durably removes a segment from the log. Its file is recycled as a spare if it has full length and one is needed,
    /// and deleted otherwise.
    pub(super) fn recycle(&self, segment: &Path) -> Result<()> {
        let mut state = self.state.lock();
        // The file is already gone if an earlier attempt failed only at the sync.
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
        // Reuse must wait for the sync. If the old name came back after the file got another header, it would look like
        // corruption.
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
            if at.is_multiple_of(THROTTLE_BYTES) {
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
