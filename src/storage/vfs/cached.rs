//! A layer that bounds the descriptors held for immutable files, however many of those are in use.
//!
//! ```text
//!   read ─► handle ─► cache of open files ──miss──► opened again by its path; a file that is rarely read is closed
//! ```
//!
//! A closed file can be opened again only while it has its name. Removing a file that still has handles is therefore
//! deferred until the last handle is dropped. A crash in between leaves the file behind, as a crash before the removal
//! would.
//!
//! **Invariant:** a handle stays readable until it is dropped, unless the file is removed from outside the process.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use quick_cache::sync::Cache;
use trefoil_model::{Corrupt, Error, Result};

use super::{File, Lock, Vfs};

/// Another [`Vfs`], with a cache of descriptors for the files of [`Vfs::open_immutable`].
pub struct CachedVfs(Arc<Files>);

type Opener = dyn Fn(&Path) -> Result<Arc<dyn File>> + Send + Sync;

struct Files {
    inner: Arc<dyn Vfs>,
    opener: Box<Opener>,
    /// The open files, by handle number.
    open: Cache<u64, Arc<dyn File>>,
    next_handle: AtomicU64,
    in_use: Mutex<BTreeMap<PathBuf, Usage>>,
}

#[derive(Default)]
struct Usage {
    handles: usize,
    /// Whether to remove the file when its last handle is dropped.
    is_removed: bool,
}

struct Handle {
    files: Arc<Files>,
    number: u64,
    path: PathBuf,
}

impl CachedVfs {
    /// Keeps about `open_files_max` immutable files open. A read in progress keeps its file open beyond that.
    pub fn new(inner: Arc<dyn Vfs>, open_files_max: usize) -> CachedVfs {
        CachedVfs::with_opener(inner.clone(), open_files_max, move |path| inner.open_immutable(path))
    }

    /// Like `new`, but `opener` opens the immutable files of `inner`.
    pub fn with_opener(
        inner: Arc<dyn Vfs>,
        open_files_max: usize,
        opener: impl Fn(&Path) -> Result<Arc<dyn File>> + Send + Sync + 'static,
    ) -> CachedVfs {
        let open = Cache::new(open_files_max.max(1));
        let opener: Box<Opener> = Box::new(opener);
        CachedVfs(Arc::new(Files { inner, opener, open, next_handle: AtomicU64::new(0), in_use: Mutex::default() }))
    }
}

// A default method that is not forwarded would silently hide the inner file system's answer.
#[warn(clippy::missing_trait_methods)]
impl Vfs for CachedVfs {
    fn open_immutable(&self, path: &Path) -> Result<Arc<dyn File>> {
        let files = &self.0;
        files.in_use.lock().entry(path.to_owned()).or_default().handles += 1;
        let number = files.next_handle.fetch_add(1, Ordering::Relaxed);
        let handle = Handle { files: files.clone(), number, path: path.to_owned() };
        files.open.insert(number, (files.opener)(path)?);
        Ok(Arc::new(handle))
    }

    fn remove(&self, path: &Path) -> Result<()> {
        if let Some(usage) = self.0.in_use.lock().get_mut(path) {
            usage.is_removed = true;
            return Ok(());
        }
        self.0.inner.remove(path)
    }

    fn create(&self, path: &Path) -> Result<Arc<dyn File>> {
        self.0.inner.create(path)
    }

    fn open(&self, path: &Path) -> Result<Arc<dyn File>> {
        self.0.inner.open(path)
    }

    fn exists(&self, path: &Path) -> Result<bool> {
        self.0.inner.exists(path)
    }

    fn list(&self, directory: &Path) -> Result<Vec<String>> {
        self.0.inner.list(directory)
    }

    fn create_dir(&self, directory: &Path) -> Result<()> {
        self.0.inner.create_dir(directory)
    }

    fn sync_dir(&self, directory: &Path) -> Result<()> {
        self.0.inner.sync_dir(directory)
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        self.0.inner.rename(from, to)
    }

    fn link(&self, from: &Path, to: &Path) -> Result<()> {
        self.0.inner.link(from, to)
    }

    fn remove_dir(&self, directory: &Path) -> Result<()> {
        self.0.inner.remove_dir(directory)
    }

    fn lock(&self, path: &Path) -> Result<Box<dyn Lock>> {
        self.0.inner.lock(path)
    }

    fn file_identity(&self, path: &Path) -> Result<u64> {
        self.0.inner.file_identity(path)
    }
}

impl Handle {
    fn file(&self) -> Result<Arc<dyn File>> {
        self.files.open.get_or_insert_with(&self.number, || self.reopen())
    }

    /// A file that was opened once and is now missing is damage, like one that has become shorter.
    fn reopen(&self) -> Result<Arc<dyn File>> {
        (self.files.opener)(&self.path).map_err(|error| match error {
            Error::Io { source, .. } if source.kind() == io::ErrorKind::NotFound => {
                let missing = Corrupt::new("file", "the file was removed while in use");
                Corrupt { file: Some(self.path.clone()), ..missing }.into()
            }
            error => error,
        })
    }

    fn refuse(&self, operation: &'static str) -> Result<()> {
        Err(Error::io(operation, &self.path, io::ErrorKind::PermissionDenied.into()))
    }
}

impl File for Handle {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<()> {
        self.file()?.read_at(buffer, offset)
    }

    /// A closed file is not opened, because that may block.
    fn try_read_at(&self, buffer: &mut [u8], offset: u64) -> bool {
        self.files.open.get(&self.number).is_some_and(|file| file.try_read_at(buffer, offset))
    }

    fn map(&self, offset: u64, len: usize) -> Result<Bytes> {
        self.file()?.map(offset, len)
    }

    /// Leaves the cache as it is: checking the length of every file must not evict those that are being read.
    fn len(&self) -> Result<u64> {
        self.files.open.peek(&self.number).map_or_else(|| self.reopen(), Ok)?.len()
    }

    fn write_at(&self, _bytes: &[u8], _offset: u64) -> Result<()> {
        self.refuse("write to")
    }

    fn sync(&self) -> Result<()> {
        self.refuse("sync")
    }

    fn set_len(&self, _len: u64) -> Result<()> {
        self.refuse("set the length of")
    }
}

impl Files {
    /// Decrements the file's handle count. Returns whether the file must now be removed.
    fn release(&self, path: &Path) -> bool {
        let mut in_use = self.in_use.lock();
        let Some(usage) = in_use.get_mut(path) else { return false };
        usage.handles -= 1;
        usage.handles == 0 && in_use.remove(path).is_some_and(|usage| usage.is_removed)
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.files.open.remove(&self.number);
        if self.files.release(&self.path)
            && let Err(error) = self.files.inner.remove(&self.path)
        {
            tracing::warn!(%error, "cannot remove an obsolete file; the next start will remove it");
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::super::faulty::{Fault, FaultyVfs, Operation};
    use super::super::memory::MemoryVfs;
    use super::*;

    const OPEN_MAX: usize = 4;
    const FILES: u8 = 40;

    fn path(number: u8) -> PathBuf {
        PathBuf::from(format!("/{number}"))
    }

    /// Ten times as many handles as descriptors; each file holds its number.
    fn many_files() -> (FaultyVfs, CachedVfs, Vec<Arc<dyn File>>) {
        let inner = FaultyVfs::new(Arc::new(MemoryVfs::new()));
        let vfs = CachedVfs::new(Arc::new(inner.clone()), OPEN_MAX);
        let handles = (0..FILES).map(|number| {
            vfs.create(&path(number)).unwrap().write_at(&[number], 0).unwrap();
            vfs.open_immutable(&path(number)).unwrap()
        });
        let handles = handles.collect();
        (inner, vfs, handles)
    }

    fn read(file: &Arc<dyn File>) -> Result<u8> {
        let mut byte = [0];
        file.read_at(&mut byte, 0).map(|()| byte[0])
    }

    #[test]
    fn all_handles_read_within_the_bound_and_a_busy_file_stays_open() {
        let (inner, vfs, handles) = many_files();
        for (number, handle) in (0..).zip(&handles) {
            assert_eq!(read(handle).unwrap(), number);
            assert!(vfs.0.open.len() <= OPEN_MAX);
        }
        read(&handles[7]).unwrap();
        let opens = inner.calls(Operation::Open);
        for _ in 0..100 {
            read(&handles[7]).unwrap();
        }
        assert_eq!(inner.calls(Operation::Open), opens);
        drop(handles);
        assert!(vfs.0.open.is_empty() && vfs.0.in_use.lock().is_empty());
        assert_eq!(vfs.list(Path::new("/")).unwrap().len(), usize::from(FILES));
    }

    #[test]
    fn a_read_that_must_not_block_opens_no_file() {
        let (inner, vfs, handles) = many_files();
        vfs.0.open.clear();
        let opens = inner.calls(Operation::Open);
        assert!(!handles[0].try_read_at(&mut [0], 0));
        assert_eq!(inner.calls(Operation::Open), opens);
    }

    /// A read that began before a compaction still needs the compaction's inputs.
    #[test]
    fn a_removed_file_stays_readable_until_its_last_handle_is_dropped() {
        let (_, vfs, handles) = many_files();
        let second = vfs.open_immutable(&path(0)).unwrap();
        (0..FILES).for_each(|number| vfs.remove(&path(number)).unwrap());
        for (number, handle) in (0..).zip(&handles) {
            assert_eq!(read(handle).unwrap(), number);
        }
        drop(handles);
        assert_eq!((read(&second).unwrap(), vfs.list(Path::new("/")).unwrap()), (0, vec!["0".to_owned()]));
        drop(second);
        assert!(!vfs.exists(&path(0)).unwrap());
    }

    #[test]
    fn a_file_removed_from_outside_is_damage_and_a_lack_of_descriptors_is_not() {
        let (inner, vfs, handles) = many_files();
        vfs.0.open.clear();
        inner.remove(&path(1)).unwrap();
        assert_eq!(read(&handles[1]).unwrap_err().damage().unwrap().file, Some(path(1)));
        assert!(handles[1].len().unwrap_err().damage().is_some());
        inner.fail(Operation::Open, 1, Fault::Handles);
        assert_eq!(read(&handles[2]).unwrap_err().damage(), None);
        assert_eq!(read(&handles[2]).unwrap(), 2);
    }
}
