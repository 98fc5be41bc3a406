//! The virtual file system, through which all file access goes.
//!
//! Because all durable state goes through [`Vfs`], the same storage code runs on a disk ([`disk`]), in memory with
//! simulated power loss ([`memory`]), and under fault injection ([`faulty`]). One test suite runs on all of them. The
//! [`cached`] layer bounds the number of open descriptors.
//!
//! The contract is that of a worst-case POSIX file system. Until [`File::sync`] returns, a power loss may keep writes
//! partially, out of order or torn. Until [`Vfs::sync_dir`] returns for its directory, a creation, rename, link or
//! removal may be undone. After a failed sync, the state of earlier writes is unknown.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::Result;

pub mod burst;
pub mod cached;
pub mod disk;
pub mod faulty;
pub mod memory;
#[cfg(test)]
mod tests;

/// The writer of a large file syncs it after every this many bytes. A disk serves requests in order, so the commit
/// log's next sync, for which writes wait, queues after all the data of an earlier sync.
pub const TRICKLE_BYTES: u64 = 4 << 20;

/// A file system. Errors are [`trefoil_model::Error::Io`] with the operation and the path.
pub trait Vfs: Send + Sync + 'static {
    /// Creates an empty file and opens it. Fails if the name exists.
    fn create(&self, path: &Path) -> Result<Arc<dyn File>>;

    /// Opens an existing file for reading and writing.
    fn open(&self, path: &Path) -> Result<Arc<dyn File>>;

    /// Opens a file that never changes again, for reading only. It must not be renamed, nor its name be used again.
    /// An implementation may close the file between reads, and defer its removal until the last handle is dropped.
    fn open_immutable(&self, path: &Path) -> Result<Arc<dyn File>> {
        self.open(path)
    }

    /// Whether there is a file or directory of this name.
    fn exists(&self, path: &Path) -> Result<bool>;

    /// Names (not paths) in a directory, in ascending order.
    fn list(&self, directory: &Path) -> Result<Vec<String>>;

    /// Creates a directory and its parents, durably. Does nothing if it exists.
    fn create_dir(&self, directory: &Path) -> Result<()>;

    /// Makes all creations, renames, links and removals in `directory` durable.
    fn sync_dir(&self, directory: &Path) -> Result<()>;

    /// Renames a file, replacing `to`.
    fn rename(&self, from: &Path, to: &Path) -> Result<()>;

    /// Creates a hard link. Fails if `to` exists.
    fn link(&self, from: &Path, to: &Path) -> Result<()>;

    /// Removes a file. Open handles stay readable.
    fn remove(&self, path: &Path) -> Result<()>;

    /// Removes a directory, which must be empty.
    fn remove_dir(&self, directory: &Path) -> Result<()>;

    /// Takes an exclusive lock on this file, held until the guard is dropped or the process ends. Fails with
    /// [`trefoil_model::Error::Locked`], which names the directory of `path`, if the lock is already held.
    fn lock(&self, path: &Path) -> Result<Box<dyn Lock>>;

    /// A number that stays with a file when it is written or renamed, and differs for a copy of it. File systems that
    /// cannot tell copies apart return 0.
    fn file_identity(&self, _path: &Path) -> Result<u64> {
        Ok(0)
    }
}

/// The contents of a small file, if it exists.
pub fn read_if_present(vfs: &dyn Vfs, path: &Path) -> Result<Option<Bytes>> {
    let read = |file: Arc<dyn File>| file.map(0, file.len()? as usize);
    vfs.exists(path)?.then(|| read(vfs.open(path)?)).transpose()
}

/// Replaces the file `name` atomically and durably, by way of `name.new`.
pub fn replace(vfs: &dyn Vfs, directory: &Path, name: &str, bytes: &[u8]) -> Result<()> {
    let temporary = directory.join(format!("{name}.new"));
    if vfs.exists(&temporary)? {
        vfs.remove(&temporary)?;
    }

    let file = vfs.create(&temporary)?;
    file.write_at(bytes, 0)?;
    file.sync()?;

    vfs.rename(&temporary, &directory.join(name))?;
    vfs.sync_dir(directory)
}

/// The directory that contains `path`.
fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(Path::new(""))
}

/// An open file.
pub trait File: Send + Sync {
    /// Fills `buffer` from `offset`. Fails if the file is too short.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<()>;

    /// Fills `buffer` from `offset` if that needs no wait for the disk, and returns whether it did. It reports no
    /// errors: [`File::read_at`] finds them.
    fn try_read_at(&self, _buffer: &mut [u8], _offset: u64) -> bool {
        false
    }

    /// Writes all of `bytes` at `offset`, growing the file if needed. Durable only after [`File::sync`].
    fn write_at(&self, bytes: &[u8], offset: u64) -> Result<()>;

    /// Makes contents and length durable.
    fn sync(&self) -> Result<()>;

    /// The length in bytes.
    fn len(&self) -> Result<u64>;

    /// Whether the length is 0.
    fn is_empty(&self) -> Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Truncates the file to `len` bytes, or extends it with zeros.
    fn set_len(&self, len: u64) -> Result<()>;

    /// Returns the bytes of `offset..offset + len`, which stay in memory for as long as they are held. Fails if the
    /// file is too short. They are never a memory mapping: that would turn a truncated file or a failing disk into
    /// SIGBUS.
    fn map(&self, offset: u64, len: usize) -> Result<Bytes>;
}

/// A held lock.
pub trait Lock: Send + Sync {}
