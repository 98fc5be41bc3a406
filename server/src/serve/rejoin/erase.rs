//! Erases a retired node's files from its data directory.
//!
//! ```text
//!   metadata/state becomes `erasing` ─► snapshots move to former-snapshots/ ─► the rest is removed
//!     ─► `erasing` is removed
//! ```
//!
//! The first step is atomic. Before it the directory is intact, and the next start asks the cluster again. After it the
//! directory has no identity, and the next start continues. Files that are not the node's stay, as does its audit log.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;

use trefoil_storage::snapshot::{Cause, Directory};
use trefoil_storage::vfs::disk::DiskVfs;

use crate::join;

const MARKER: &str = "erasing";
const SNAPSHOTS: &str = "store/snapshots";

/// Snapshots may have the last copy of a dropped table, and a store cannot hold those of another node.
pub(in crate::serve) const FORMER_SNAPSHOTS: &str = "former-snapshots";

/// What a node keeps in its data directory, each also with `.new`. The key in `tls` identifies an unfinished join, so
/// it comes last.
#[rustfmt::skip]
pub(in crate::serve) const ENTRIES: &[&str] = &[
    "store", "hints", "restore", "untold", "drills", "drill-scratch", "events", "repair-progress", "clock",
    "clock-trusted", "clock-catch-up", "closed", "heard", "reset-streams", "counters", "metadata", "joined.toml",
    "removed", "tls",
];

/// Whether erasing has begun, and has not ended.
pub(in crate::serve) fn is_interrupted(directory: &Path) -> bool {
    directory.join(MARKER).exists() && !join::has_identity(directory)
}

/// Takes the directory's identity away.
pub(super) fn begin(directory: &Path) -> Result<(), String> {
    let metadata = directory.join("metadata");
    fs::rename(metadata.join("state"), directory.join(MARKER)).map_err(failed("rename a file in", &metadata))?;
    sync(directory)?;
    sync(&metadata)
}

/// Removes the files of a node without an identity. It can be repeated.
pub(super) fn finish(directory: &Path) -> Result<(), String> {
    keep_snapshots(directory)?;

    for name in ENTRIES {
        remove(&directory.join(format!("{name}.new")))?;
        remove(&directory.join(name))?;
    }
    sync(directory)?;

    remove(&directory.join(MARKER))?;
    sync(directory)
}

/// Removes the snapshots that the node itself would have removed by `now_us`, and such ones of earlier nodes.
pub(super) fn prune_snapshots(directory: &Path, now_us: i64, kept_days: u64) {
    let kept_us = i64::try_from(kept_days).unwrap_or(i64::MAX).saturating_mul(86_400 * 1_000_000);
    let prune = |snapshots: Directory| -> trefoil_model::Result<()> {
        for snapshot in snapshots.find()?.whole {
            let has_expired = snapshot.cause.is_own() && now_us.saturating_sub(snapshot.made_at_us) > kept_us;
            if has_expired || snapshot.cause == Cause::Backup {
                snapshots.remove(snapshot.id)?;
            }
        }
        Ok(())
    };

    for name in [SNAPSHOTS, FORMER_SNAPSHOTS] {
        if let Err(error) = prune(Directory::new(Arc::new(DiskVfs), directory.join(name))) {
            tracing::warn!(%error, "cannot remove expired snapshots; keeping them");
        }
    }
}

fn keep_snapshots(directory: &Path) -> Result<(), String> {
    let source = directory.join(SNAPSHOTS);
    let snapshots = match fs::read_dir(&source).and_then(Iterator::collect::<io::Result<Vec<_>>>) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        listed => listed.map_err(failed("list", &source))?,
    };
    if snapshots.is_empty() {
        return Ok(());
    }

    let target = directory.join(FORMER_SNAPSHOTS);
    fs::create_dir_all(&target).map_err(failed("create", &target))?;
    sync(directory)?;
    for snapshot in &snapshots {
        let path = snapshot.path();
        fs::rename(&path, target.join(snapshot.file_name())).map_err(failed("move", &path))?;
    }

    let directory = target.display();
    tracing::warn!(%directory, snapshots = snapshots.len(), "kept the retired node's snapshots; delete them when done");
    sync(&target)
}

fn remove(path: &Path) -> Result<(), String> {
    let removed = match path.symlink_metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        _ => fs::remove_file(path),
    };
    removed.map_err(failed("remove", path))
}

fn sync(directory: &Path) -> Result<(), String> {
    File::open(directory).and_then(|opened| opened.sync_all()).map_err(failed("sync", directory))
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> String {
    move |error| format!("cannot {action} {}: {error}; correct that, and the next start continues", path.display())
}
