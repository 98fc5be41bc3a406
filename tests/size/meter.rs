//! Counts the work of one thread. The core starts no threads, so that is all the work of a call into it.

use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::Result;
use trefoil_storage::vfs::{File, Lock, Vfs};

/// What a thread has done.
#[derive(Debug, Clone, Copy)]
pub struct Work {
    pub vfs_calls: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
    pub allocations: u64,
    pub allocated_bytes: u64,
    pub freed_bytes: u64,
}

const NO_WORK: Work =
    Work { vfs_calls: 0, read_bytes: 0, written_bytes: 0, allocations: 0, allocated_bytes: 0, freed_bytes: 0 };

thread_local! {
    // Constant and without a destructor, so that an allocator can use it at any time.
    static WORK: Cell<Work> = const { Cell::new(NO_WORK) };
}

pub fn add(change: impl FnOnce(&mut Work)) {
    let mut work = WORK.get();
    change(&mut work);
    WORK.set(work);
}

/// Runs `job` and returns its work. Calls must not nest.
pub fn measure<T>(job: impl FnOnce() -> T) -> (T, Work) {
    WORK.set(NO_WORK);
    let result = job();
    (result, WORK.get())
}

/// Counts one file system call. Its allocations are left out: in memory they stand for the disk.
fn call<T>(read_bytes: usize, written_bytes: usize, inner: impl FnOnce() -> T) -> T {
    let mut work = WORK.get();
    let result = inner();
    work.vfs_calls += 1;
    work.read_bytes += read_bytes as u64;
    work.written_bytes += written_bytes as u64;
    WORK.set(work);
    result
}

/// Counts the calls to another file system. Syncs are counted but not carried out, so that thousands of files are
/// quickly written to a real disk.
pub struct MeteredVfs<V>(pub V);

struct MeteredFile(Arc<dyn File>);

impl<V: Vfs> Vfs for MeteredVfs<V> {
    fn create(&self, path: &Path) -> Result<Arc<dyn File>> {
        Ok(Arc::new(MeteredFile(call(0, 0, || self.0.create(path))?)))
    }

    fn open(&self, path: &Path) -> Result<Arc<dyn File>> {
        Ok(Arc::new(MeteredFile(call(0, 0, || self.0.open(path))?)))
    }

    fn exists(&self, path: &Path) -> Result<bool> {
        call(0, 0, || self.0.exists(path))
    }

    fn list(&self, directory: &Path) -> Result<Vec<String>> {
        call(0, 0, || self.0.list(directory))
    }

    fn create_dir(&self, directory: &Path) -> Result<()> {
        call(0, 0, || self.0.create_dir(directory))
    }

    fn sync_dir(&self, _: &Path) -> Result<()> {
        call(0, 0, || Ok(()))
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        call(0, 0, || self.0.rename(from, to))
    }

    fn link(&self, from: &Path, to: &Path) -> Result<()> {
        call(0, 0, || self.0.link(from, to))
    }

    fn remove(&self, path: &Path) -> Result<()> {
        call(0, 0, || self.0.remove(path))
    }

    fn remove_dir(&self, directory: &Path) -> Result<()> {
        call(0, 0, || self.0.remove_dir(directory))
    }

    fn lock(&self, path: &Path) -> Result<Box<dyn Lock>> {
        call(0, 0, || self.0.lock(path))
    }

    fn file_identity(&self, path: &Path) -> Result<u64> {
        call(0, 0, || self.0.file_identity(path))
    }
}

impl File for MeteredFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<()> {
        let len = buffer.len();
        call(len, 0, || self.0.read_at(buffer, offset))
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> Result<()> {
        call(0, bytes.len(), || self.0.write_at(bytes, offset))
    }

    fn sync(&self) -> Result<()> {
        call(0, 0, || Ok(()))
    }

    fn len(&self) -> Result<u64> {
        call(0, 0, || self.0.len())
    }

    fn set_len(&self, len: u64) -> Result<()> {
        call(0, 0, || self.0.set_len(len))
    }

    fn map(&self, offset: u64, len: usize) -> Result<Bytes> {
        call(len, 0, || self.0.map(offset, len))
    }
}
