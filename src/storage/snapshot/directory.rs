//! The snapshot directory: creates, finds and removes snapshots.
//!
//! ```text
//! make    directory ─► links ─► directory synced ─► manifest written, synced, renamed ─► directory synced
//! remove  manifest removed ─► directory synced ─► the rest removed
//! ```

use std::path::{Path, PathBuf};
use std::sync::Arc;

use trefoil_model::{Corrupt, Error, Result};
use uuid::Uuid;

use super::{Snapshot, manifest};
use crate::sstable::file_name;
use crate::vfs::Vfs;

/// The directory `snapshots` of a store.
pub struct Directory {
    vfs: Arc<dyn Vfs>,
    path: PathBuf,
}

/// The contents of the snapshot directory.
#[derive(Debug, Default)]
pub struct Found {
    /// The intact snapshots.
    pub whole: Vec<Snapshot>,
    /// The snapshots whose manifest is corrupt or cannot be read, or that lack a file. They are left as they are.
    pub damaged: Vec<Damaged>,
    /// The directories without a manifest, whose creation or removal was interrupted.
    pub unfinished: Vec<Uuid>,
}

/// A snapshot whose contents are unknown or incomplete because of damage.
#[derive(Debug, Clone)]
pub struct Damaged {
    /// The name of the snapshot's directory.
    pub id: Uuid,
    /// The error that reading the snapshot caused.
    pub error: Error,
}

/// A snapshot that is being made.
pub struct Draft<'a> {
    vfs: &'a dyn Vfs,
    path: PathBuf,
}

impl Directory {
    /// The snapshot directory at `path`, which need not exist yet.
    pub fn new(vfs: Arc<dyn Vfs>, path: PathBuf) -> Directory {
        Directory { vfs, path }
    }

    /// The directory of one snapshot.
    pub fn of(&self, id: Uuid) -> PathBuf {
        self.path.join(id.to_string())
    }

    /// Whether a directory with this id exists.
    pub fn has(&self, id: Uuid) -> Result<bool> {
        self.vfs.exists(&self.of(id))
    }

    /// Lists and checks all snapshots. It changes nothing on disk.
    pub fn find(&self) -> Result<Found> {
        let mut found = Found::default();
        if !self.vfs.exists(&self.path)? {
            return Ok(found);
        }

        for name in self.vfs.list(&self.path)? {
            // Entries whose names are not snapshot IDs are ignored.
            let Ok(id) = Uuid::try_parse(&name) else { continue };
            match self.read(id) {
                Ok(Some(snapshot)) => found.whole.push(snapshot),
                Ok(None) => found.unfinished.push(id),
                // A snapshot that is damaged or has an unsupported version must not affect the others, or the node.
                Err(error) if error.damage().is_some() || matches!(error, Error::Version { .. }) => {
                    found.damaged.push(Damaged { id, error });
                }
                Err(error) => return Err(error),
            }
        }
        Ok(found)
    }

    /// The snapshot in the directory of this id; `None` if it was never finished.
    fn read(&self, id: Uuid) -> Result<Option<Snapshot>> {
        let Some(snapshot) = manifest::read(&*self.vfs, &self.of(id))? else { return Ok(None) };
        if snapshot.id != id {
            return Err(self.misplaced(id, &snapshot));
        }
        self.check_files(&snapshot)?;
        Ok(Some(snapshot))
    }

    /// Fails unless a snapshot has all the files that it lists.
    fn check_files(&self, snapshot: &Snapshot) -> Result<()> {
        let directory = self.of(snapshot.id);
        let there = self.vfs.list(&directory)?;
        match snapshot.files.iter().map(|file| file_name(file.id)).find(|name| !there.contains(name)) {
            None => Ok(()),
            Some(name) => {
                let reason = "an SSTable listed in the snapshot is missing";
                Err(Corrupt { file: Some(directory.join(name)), ..Corrupt::new("table", reason) }.into())
            }
        }
    }

    fn misplaced(&self, id: Uuid, other: &Snapshot) -> Error {
        let corrupt = Corrupt::new("snapshot", format!("the manifest belongs to snapshot {}", other.id));
        corrupt.at(&manifest::path(&self.of(id)), 0).into()
    }

    /// Creates a durable snapshot, or removes its remains after an error. `link` links the files into it and returns
    /// its description.
    pub fn make(&self, id: Uuid, link: impl FnOnce(&Draft) -> Result<Snapshot>) -> Result<Snapshot> {
        let path = self.of(id);
        let draft = Draft { vfs: &*self.vfs, path: path.clone() };
        let make = || {
            self.vfs.create_dir(&path)?;
            let snapshot = link(&draft)?;
            draft.finish(&snapshot)?;
            Ok(snapshot)
        };

        make().inspect_err(|_| {
            if let Err(error) = self.remove(id) {
                tracing::warn!(snapshot = %id, %error, "cannot remove an incomplete snapshot; the next start will \
                    remove it");
            }
        })
    }

    /// Removes a snapshot, even if parts of it are missing already. After an error the snapshot must not be used any
    /// more, and the removal can be retried.
    pub fn remove(&self, id: Uuid) -> Result<()> {
        let path = self.of(id);
        if !self.vfs.exists(&path)? {
            return Ok(());
        }

        let manifest = manifest::path(&path);
        if self.vfs.exists(&manifest)? {
            self.vfs.remove(&manifest)?;
        }

        // Without this sync, a power loss could bring the manifest back without its files.
        self.vfs.sync_dir(&path)?;
        for name in self.vfs.list(&path)? {
            self.vfs.remove(&path.join(name))?;
        }
        self.vfs.remove_dir(&path)
    }
}

impl Draft<'_> {
    /// Creates a hard link to an SSTable in the snapshot.
    pub fn link(&self, file: &Path, id: Uuid) -> Result<()> {
        self.vfs.link(file, &self.path.join(file_name(id)))
    }

    fn finish(&self, snapshot: &Snapshot) -> Result<()> {
        // The links are synced first, because a manifest that survives a power loss must find them.
        self.vfs.sync_dir(&self.path)?;

        let new = self.path.join("SNAPSHOT.new");
        let path = manifest::path(&self.path);
        let bytes = manifest::encode_readable(&path, snapshot)?;
        let file = self.vfs.create(&new)?;
        file.write_at(&bytes, 0)?;
        file.sync()?;

        self.vfs.rename(&new, &path)?;
        self.vfs.sync_dir(&self.path)
    }
}
