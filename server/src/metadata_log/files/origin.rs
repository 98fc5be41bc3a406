//! Detects a directory that was copied: `origin` holds the identity that the file system gave to `origin` itself.
//!
//! A copy of the file has another identity. The file is replaced at every start, so an older copy that is written over it
//! in place does not match either, unless it is from the latest run. Block-level snapshots and hard links keep identities and
//! are not detected here.

use trefoil_model::codec::frame::put_frame;
use trefoil_model::{Error, Result};

use super::{FORMAT_VERSION, Files};

const ORIGIN: &str = "origin";
const ORIGIN_SALT: u64 = u64::from_le_bytes(*b"metaorig");

/// An empty file that exists while the voter is suspect. Operators create it after restoring a directory.
const RECOVERING: &str = "recovering";

impl Files {
    /// Whether the directory is a copy, or is marked as suspect. One that is not new and has no `origin` was written by the
    /// first release, and may be a copy.
    pub(in crate::metadata_log) fn is_suspect(&self, is_new: bool) -> Result<bool> {
        let is_copy = match self.read_whole(ORIGIN, ORIGIN_SALT) {
            Ok(None) => !is_new,
            Ok(Some(found)) => found != payload(self.vfs.file_identity(&self.directory.join(ORIGIN))?),
            Err(Error::Corrupt(_)) => true,
            Err(error) => return Err(error),
        };
        Ok(is_copy || self.vfs.exists(&self.directory.join(RECOVERING))?)
    }

    /// Makes [`Files::is_suspect`] return `is_suspect`, durably.
    pub(in crate::metadata_log) fn mark_suspect(&self, is_suspect: bool) -> Result<()> {
        if is_suspect {
            return self.replace_bytes(RECOVERING, &[]).map(drop);
        }

        self.replace_with(ORIGIN, |fresh| {
            let mut bytes = Vec::new();
            put_frame(&mut bytes, ORIGIN_SALT, &payload(self.vfs.file_identity(fresh)?));
            Ok(bytes)
        })?;

        let mark = self.directory.join(RECOVERING);
        if self.vfs.exists(&mark)? {
            self.vfs.remove(&mark)?;
            self.vfs.sync_dir(&self.directory)?;
        }
        Ok(())
    }
}

fn payload(identity: u64) -> Vec<u8> {
    [&[FORMAT_VERSION][..], &identity.to_le_bytes()].concat()
}
