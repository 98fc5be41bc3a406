//! Empty marker files that record whether this data directory may write the archive.
//!
//! ```text
//! restore/writer_claim_<ID of the claim>_<site>    the node has made this claim; both are 16 hex digits
//! restore/writer_refused                           the node has seen another cluster write the archive
//! restore/writer_diverged                          the archived log is not a prefix of the node's own
//! ```
//!
//! A full disk must not stop the archiving, so a mark that cannot be saved holds only for this run.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use trefoil_model::Result;
use trefoil_storage::vfs::Vfs;

const DIRECTORY: &str = "restore";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Mark {
    Claim { id: u64, site: u64 },
    Refused,
    Diverged,
}

impl Mark {
    fn name(self) -> String {
        match self {
            Mark::Claim { id, site } => format!("writer_claim_{id:016x}_{site:016x}"),
            Mark::Refused => "writer_refused".to_owned(),
            Mark::Diverged => "writer_diverged".to_owned(),
        }
    }

    fn parse(name: &str) -> Option<Mark> {
        let Some((id, site)) = name.strip_prefix("writer_claim_").and_then(|rest| rest.split_once('_')) else {
            return [Mark::Refused, Mark::Diverged].into_iter().find(|mark| mark.name() == name);
        };
        Some(Mark::Claim { id: u64::from_str_radix(id, 16).ok()?, site: u64::from_str_radix(site, 16).ok()? })
    }
}

pub(crate) struct Marks {
    vfs: Arc<dyn Vfs>,
    directory: PathBuf,
    marks: Mutex<BTreeSet<Mark>>,
    /// Held while the files change.
    saving: Mutex<()>,
}

impl Marks {
    /// Reads the files of earlier runs. Blocks.
    pub(crate) fn open(vfs: Arc<dyn Vfs>, data_directory: &Path) -> Result<Marks> {
        let directory = data_directory.join(DIRECTORY);
        vfs.create_dir(&directory)?;

        let marks = Mutex::new(vfs.list(&directory)?.iter().filter_map(|name| Mark::parse(name)).collect());
        Ok(Marks { vfs, directory, marks, saving: Mutex::default() })
    }

    pub(crate) fn has(&self, mark: Mark) -> bool {
        self.marks.lock().contains(&mark)
    }

    /// Whether this directory, or the one that it was copied from, has made the claim.
    pub(crate) fn has_claim(&self, claim: u64) -> bool {
        self.marks.lock().iter().any(|mark| matches!(mark, Mark::Claim { id, .. } if *id == claim))
    }

    pub(crate) fn has_claimed_at(&self, place: u64) -> bool {
        self.marks.lock().iter().any(|mark| matches!(mark, Mark::Claim { site, .. } if *site == place))
    }

    /// Blocks.
    pub(super) fn change(&self, change: impl FnOnce(&mut BTreeSet<Mark>)) {
        let _saving = self.saving.lock();
        let before = self.marks.lock().clone();
        let mut after = before.clone();
        change(&mut after);
        if after == before {
            return;
        }

        if let Err(error) = self.save(&after) {
            tracing::warn!(%error, "cannot save whether this node may write the backup archive");
        }
        *self.marks.lock() = after;
    }

    fn save(&self, marks: &BTreeSet<Mark>) -> Result<()> {
        let names = self.vfs.list(&self.directory)?;
        for name in marks.iter().map(|mark| mark.name()).filter(|name| !names.contains(name)) {
            self.vfs.create(&self.directory.join(name))?;
        }
        for name in names.iter().filter(|name| Mark::parse(name).is_some_and(|mark| !marks.contains(&mark))) {
            self.vfs.remove(&self.directory.join(name))?;
        }
        self.vfs.sync_dir(&self.directory)
    }
}
