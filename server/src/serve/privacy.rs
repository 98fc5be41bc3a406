//! Keeps the other users of a host out of the files of a node.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use rustix::fs::Mode;

use super::rejoin::{ENTRIES, FORMER_SNAPSHOTS};

const GROUP: u32 = 0o070;
const OTHERS: u32 = 0o007;
const STICKY: u32 = 0o1000;

/// From now on, only this user can open the files and directories that the process creates.
pub(super) fn restrict_new_files() {
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
}

/// Restricts an existing data directory to its owner. If it is shared like `/tmp`, or belongs to another user like the
/// root of a container's volume, the node's entries in it are restricted instead.
pub(crate) fn restrict_directory(directory: &Path) -> io::Result<()> {
    let Some(mode) = mode_of(directory).filter(|_| directory.is_dir()) else { return Ok(()) };
    if mode & STICKY == 0 && restrict(directory, mode).is_ok() {
        return Ok(());
    }

    for entry in ENTRIES.iter().chain([&FORMER_SNAPSHOTS]).map(|name| directory.join(name)) {
        let Some(entry_mode) = mode_of(&entry) else { continue };
        // A node whose user ID has changed reaches its files through their group.
        let is_exposed = mode & OTHERS != 0 && entry_mode & OTHERS != 0;
        if let Err(error) = restrict(&entry, entry_mode)
            && is_exposed
        {
            let shown = entry.display();
            let text = format!("all users can open {shown} ({error}); run `chmod o= {shown}` as its owner");
            return Err(io::Error::new(error.kind(), text));
        }
    }
    Ok(())
}

/// `None` if the path is missing or out of reach. The code that opens it reports that.
fn mode_of(path: &Path) -> Option<u32> {
    fs::metadata(path).ok().map(|metadata| metadata.permissions().mode())
}

fn restrict(path: &Path, mode: u32) -> io::Result<()> {
    if mode & (GROUP | OTHERS) == 0 {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(mode & !(GROUP | OTHERS)))
}
