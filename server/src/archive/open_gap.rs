//! The gap in this node's archived log that no full backup covers yet.
//!
//! ```text
//! restore/gap_<number of the chunk after it>_<microseconds since 1970>    an empty file
//! ```
//!
//! The file is written before that chunk is uploaded, so a restart does not forget the backup that must follow.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use trefoil::Result;
use trefoil::model::Stamp;
use trefoil::unstable::archive::LogGap;
use trefoil::vfs::Vfs;

use crate::clock;

const DIRECTORY: &str = "restore";
const PREFIX: &str = "gap_";

pub(crate) struct OpenGap {
    vfs: Arc<dyn Vfs>,
    directory: PathBuf,
    gap: Mutex<Option<LogGap>>,
    /// Held while the files change.
    saving: Mutex<()>,
}

impl OpenGap {
    /// Reads the file of an earlier run. Blocks.
    pub(super) fn open(vfs: Arc<dyn Vfs>, data_directory: &Path) -> Result<OpenGap> {
        let directory = data_directory.join(DIRECTORY);
        vfs.create_dir(&directory)?;
        let parse = |name: String| {
            let (chunk, found_at) = name.strip_prefix(PREFIX)?.split_once('_')?;
            Some(LogGap { chunk: chunk.parse().ok()?, found_at: Stamp(found_at.parse().ok()?) })
        };
        let gap = Mutex::new(vfs.list(&directory)?.into_iter().filter_map(parse).max());
        Ok(OpenGap { vfs, directory, gap, saving: Mutex::default() })
    }

    /// The gap, if there is one.
    pub(crate) fn get(&self) -> Option<LogGap> {
        *self.gap.lock()
    }

    /// Records a gap before this chunk. A full disk must not stop the archiving, so an error is only logged. Blocks.
    pub(super) fn record(&self, chunk: u64) {
        *self.gap.lock() = Some(LogGap { chunk, found_at: Stamp(clock::wall_us()) });
        if let Err(error) = self.save() {
            tracing::warn!(%error, "cannot save the archive's gap; after a restart, run `trefoil backup create`");
        }
    }

    /// Forgets the gap if a backup covers it. Its file stays until [`OpenGap::save`].
    pub(crate) fn close_if(&self, is_covered: impl FnOnce(&LogGap) -> bool) {
        self.gap.lock().take_if(|gap| is_covered(gap));
    }

    /// Makes the files agree with the memory. Blocks.
    pub(crate) fn save(&self) -> Result<()> {
        let _saving = self.saving.lock();
        let names = self.vfs.list(&self.directory)?;
        let current = self.get().map(|gap| format!("{PREFIX}{}_{}", gap.chunk, gap.found_at.0));
        if let Some(name) = current.as_ref().filter(|name| !names.contains(name)) {
            self.vfs.create(&self.directory.join(name))?;
            self.vfs.sync_dir(&self.directory)?;
        }

        let mut stale = names.iter().filter(|name| name.starts_with(PREFIX) && Some(*name) != current.as_ref());
        stale.try_for_each(|name| self.vfs.remove(&self.directory.join(name)))
    }
}
