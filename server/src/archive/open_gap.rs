//! The latest gap in this node's archived log, which is *open* until a full backup covers it.
//!
//! ```text
//! restore/gap_<number of the chunk after it>_<microseconds since 1970>            an empty file
//! restore/covered_gap_<number of the chunk after it>_<microseconds since 1970>    the same, once it is covered
//! ```
//!
//! The file is written before that chunk is uploaded, so a restart does not forget the backup that must follow.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use trefoil_backup::objects::gap::LogGap;
use trefoil_model::{Result, Stamp};
use trefoil_storage::vfs::Vfs;

use crate::clock;

const DIRECTORY: &str = "restore";
const PREFIX: &str = "gap_";
const COVERED_PREFIX: &str = "covered_gap_";

pub(crate) struct OpenGap {
    vfs: Arc<dyn Vfs>,
    directory: PathBuf,
    /// The gap, and whether it is covered.
    latest: Mutex<Option<(LogGap, bool)>>,
    /// Held while the files change.
    saving: Mutex<()>,
}

impl OpenGap {
    /// Reads the file of an earlier run. Blocks.
    pub(super) fn open(vfs: Arc<dyn Vfs>, data_directory: &Path) -> Result<OpenGap> {
        let directory = data_directory.join(DIRECTORY);
        vfs.create_dir(&directory)?;

        let parse = |name: String| {
            let covered = name.strip_prefix(COVERED_PREFIX);
            let (chunk, found_at) = covered.or(name.strip_prefix(PREFIX))?.split_once('_')?;
            Some((LogGap { chunk: chunk.parse().ok()?, found_at: Stamp(found_at.parse().ok()?) }, covered.is_some()))
        };
        let latest = Mutex::new(vfs.list(&directory)?.into_iter().filter_map(parse).max());
        Ok(OpenGap { vfs, directory, latest, saving: Mutex::default() })
    }

    /// The gap, if it is open.
    pub(crate) fn get(&self) -> Option<LogGap> {
        self.latest.lock().and_then(|(gap, is_covered)| (!is_covered).then_some(gap))
    }

    /// The gap, even if it is covered. Restores from earlier backups still cannot cross it.
    pub(crate) fn latest(&self) -> Option<LogGap> {
        self.latest.lock().map(|(gap, _)| gap)
    }

    /// Records a gap before this chunk. A full disk must not stop the archiving, so an error is only logged. Blocks.
    pub(crate) fn record(&self, chunk: u64) {
        *self.latest.lock() = Some((LogGap { chunk, found_at: Stamp(clock::wall_us()) }, false));
        if let Err(error) = self.save() {
            tracing::warn!(%error, "cannot save the archive's gap; after a restart, run `trefoil backup create`");
        }
    }

    /// Closes the gap if a backup covers it. Its file keeps its name until [`OpenGap::save`].
    pub(crate) fn close_if(&self, is_covered: impl FnOnce(&LogGap) -> bool) {
        if let Some((gap, closed @ false)) = &mut *self.latest.lock() {
            *closed = is_covered(gap);
        }
    }

    /// Updates the files to match the state in memory. Blocks.
    pub(crate) fn save(&self) -> Result<()> {
        let _saving = self.saving.lock();
        let names = self.vfs.list(&self.directory)?;
        let current = self.latest.lock().map(|(gap, is_covered)| {
            format!("{}{}_{}", if is_covered { COVERED_PREFIX } else { PREFIX }, gap.chunk, gap.found_at.0)
        });
        if let Some(name) = current.as_ref().filter(|name| !names.contains(name)) {
            self.vfs.create(&self.directory.join(name))?;
            self.vfs.sync_dir(&self.directory)?;
        }

        let is_gap = |name: &str| name.starts_with(PREFIX) || name.starts_with(COVERED_PREFIX);
        let mut stale = names.iter().filter(|name| is_gap(name) && Some(*name) != current.as_ref());
        stale.try_for_each(|name| self.vfs.remove(&self.directory.join(name)))
    }
}
