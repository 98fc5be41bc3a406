//! Exposes objects as read-only files, so that the same code reads SSTables from a disk and from a bucket.
//!
//! ```text
//!   Sstable::open, scan ──read_at──► read-ahead window ──or──► a blocking range GET
//! ```
//!
//! Use it only from threads that may block, outside any async runtime. Sequential reads get growing windows, which
//! amortizes request latency over many blocks; random reads fetch little more than they need. The end of a file, which
//! holds its index and other sections, is fetched at once, and so is all of a small file. A caller that knows its
//! ranges in advance can prefetch them with [`Ahead`].
//!
//! The leaves of a paged index lie apart from their blocks, and are read with [`File::map`]. That has a window of its
//! own, so a scan fetches many leaves at once and does not lose its place among the blocks.
//!
//! **Invariant:** an object whose length differs from the expected one is damaged and is never read.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use trefoil_model::cold::CollectMap;
use trefoil_model::{Corrupt, Error, Result};
use trefoil_storage::vfs::{File, Lock, Vfs};

use crate::{Object, ObjectStore};

/// The minimum size of a request for a random read.
const WINDOW_BYTES_MIN: u64 = 64 << 10;

/// How much of a file's end is fetched when its last bytes are read. It covers the footer and sections of most files.
const TAIL_BYTES: u64 = 256 << 10;

/// The default limit on the read-ahead window of a sequential read.
const WINDOW_BYTES_MAX: u64 = 4 << 20;

/// A file up to this size is fetched with one request, if the limit on the window allows it.
const SMALL_BYTES: u64 = 1 << 20;

/// How much is fetched when a short range is mapped, if the limit on the window allows it: about 64 index leaves.
const MAPPED_BYTES: u64 = 1 << 20;

/// The number of ranges that are prefetched while the current one is in use.
const AHEAD: usize = 3;

/// The key and the expected length of an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Whereabouts {
    /// The object's key.
    pub key: String,
    /// The object's length in bytes.
    pub bytes: u64,
}

/// A read-only file system whose files are objects in a store.
pub struct ObjectFiles {
    store: Arc<dyn ObjectStore>,
    runtime: Handle,
    objects: BTreeMap<PathBuf, Whereabouts>,
    fetched: Arc<Fetched>,
    window_bytes_max: u64,
    is_concurrent: bool,
    /// The files that are open. Opening one of them again shares its read-ahead windows.
    open: Mutex<BTreeMap<PathBuf, Weak<ObjectFile>>>,
}

/// The bytes fetched and the requests made so far.
#[derive(Debug, Default)]
struct Fetched {
    bytes: AtomicU64,
    requests: AtomicU64,
}

impl ObjectFiles {
    /// Exposes the `objects` of `store`, each under the given path. Requests run on `runtime`.
    pub fn new(
        store: Arc<dyn ObjectStore>,
        runtime: Handle,
        objects: impl IntoIterator<Item = (PathBuf, Whereabouts)>,
    ) -> ObjectFiles {
        let objects = objects.into_iter().collect_map();
        let fetched = Arc::default();
        let open = Mutex::default();
        ObjectFiles { store, runtime, objects, fetched, window_bytes_max: WINDOW_BYTES_MAX, is_concurrent: false, open }
    }

    /// Limits each read-ahead window to `bytes_max`. An open file holds two windows.
    pub fn with_window(mut self, bytes_max: u64) -> ObjectFiles {
        self.window_bytes_max = bytes_max.max(WINDOW_BYTES_MIN);
        self
    }

    /// Exposes another object of the same store, with its key as the path. Its requests are counted with those of
    /// `self`.
    pub(crate) fn sibling(&self, object: Whereabouts) -> ObjectFiles {
        let objects = [(PathBuf::from(&object.key), object)];
        let files = ObjectFiles::new(self.store.clone(), self.runtime.clone(), objects);
        ObjectFiles { fetched: self.fetched.clone(), ..files }
    }

    /// Suits the files to unrelated readers: none waits for another's request, although two may fetch the same bytes.
    #[must_use]
    pub fn concurrent(self) -> ObjectFiles {
        ObjectFiles { is_concurrent: true, ..self }
    }

    /// Returns the number of bytes fetched so far, and the number of requests.
    pub fn fetched(&self) -> (u64, u64) {
        (self.fetched.bytes.load(Ordering::Relaxed), self.fetched.requests.load(Ordering::Relaxed))
    }

    /// Returns an iterator over the byte ranges `parts` of a file, in the given order. It prefetches the next few.
    pub fn ahead(&self, path: &Path, parts: Vec<Range<u64>>) -> Result<Ahead> {
        Ok(Ahead { file: self.object(path)?, left: parts.into_iter(), coming: VecDeque::new() })
    }

    fn object(&self, path: &Path) -> Result<Arc<ObjectFile>> {
        let Some(object) = self.objects.get(path) else {
            return Err(Corrupt {
                file: Some(path.to_owned()),
                ..Corrupt::new("object", "not in the list of known objects")
            }
            .into());
        };

        let mut open = self.open.lock();
        if let Some(file) = open.get(path).and_then(Weak::upgrade) {
            return Ok(file);
        }

        open.retain(|_, file| file.strong_count() > 0);
        let file = Arc::new(ObjectFile {
            store: self.store.clone(),
            runtime: self.runtime.clone(),
            path: path.to_owned(),
            object: object.clone(),
            fetched: self.fetched.clone(),
            window: Mutex::default(),
            mapped: Mutex::default(),
            window_bytes_max: self.window_bytes_max,
            is_concurrent: self.is_concurrent,
        });
        open.insert(path.to_owned(), Arc::downgrade(&file));
        Ok(file)
    }

    fn read_only<T>(path: &Path) -> Result<T> {
        Err(Error::invalid(path.display().to_string(), "objects in a bucket are read-only"))
    }
}

impl Vfs for ObjectFiles {
    fn create(&self, path: &Path) -> Result<Arc<dyn File>> {
        ObjectFiles::read_only(path)
    }

    fn open(&self, path: &Path) -> Result<Arc<dyn File>> {
        Ok(self.object(path)?)
    }

    fn exists(&self, path: &Path) -> Result<bool> {
        Ok(self.objects.contains_key(path))
    }

    fn list(&self, directory: &Path) -> Result<Vec<String>> {
        let inside = self.objects.keys().filter(|path| path.parent() == Some(directory));
        Ok(inside.filter_map(|path| Some(path.file_name()?.to_str()?.to_owned())).collect())
    }

    fn create_dir(&self, directory: &Path) -> Result<()> {
        ObjectFiles::read_only(directory)
    }

    fn sync_dir(&self, directory: &Path) -> Result<()> {
        ObjectFiles::read_only(directory)
    }

    fn rename(&self, from: &Path, _: &Path) -> Result<()> {
        ObjectFiles::read_only(from)
    }

    fn link(&self, from: &Path, _: &Path) -> Result<()> {
        ObjectFiles::read_only(from)
    }

    fn remove(&self, path: &Path) -> Result<()> {
        ObjectFiles::read_only(path)
    }

    fn remove_dir(&self, directory: &Path) -> Result<()> {
        ObjectFiles::read_only(directory)
    }

    fn lock(&self, path: &Path) -> Result<Box<dyn Lock>> {
        ObjectFiles::read_only(path)
    }
}

/// An open object.
struct ObjectFile {
    store: Arc<dyn ObjectStore>,
    runtime: Handle,
    path: PathBuf,
    object: Whereabouts,
    fetched: Arc<Fetched>,
    window: Mutex<Window>,
    /// The window of [`File::map`].
    mapped: Mutex<Window>,
    window_bytes_max: u64,
    is_concurrent: bool,
}

/// The bytes that were fetched last, and their offset in the object.
#[derive(Default)]
struct Window {
    begin: u64,
    bytes: Bytes,
}

impl Window {
    fn end(&self) -> u64 {
        self.begin + self.bytes.len() as u64
    }

    fn slice(&self, range: &Range<u64>) -> Option<Bytes> {
        let is_inside = self.begin <= range.start && range.end <= self.end();
        is_inside.then(|| self.bytes.slice((range.start - self.begin) as usize..(range.end - self.begin) as usize))
    }
}

fn too_short() -> Error {
    Corrupt::new("object", "the store returned fewer bytes than requested").into()
}

impl ObjectFile {
    fn read(&self, range: Range<u64>) -> Result<Bytes> {
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        if range.end > self.object.bytes {
            let reason = format!(
                "bytes {}..{} were requested, but the object size is {}",
                range.start, range.end, self.object.bytes
            );
            return Err(Corrupt::new("object", reason).at(&self.path, range.start).into());
        }

        let mut window = self.window.lock();
        if let Some(found) = window.slice(&range) {
            return Ok(found);
        }

        // A read that starts inside the window or at its end is sequential, and doubles the size of the window.
        let is_in_order = !window.bytes.is_empty() && (window.begin..=window.end()).contains(&range.start);
        let ahead = if is_in_order { 2 * window.bytes.len() as u64 } else { WINDOW_BYTES_MIN };
        let ahead = ahead.clamp(WINDOW_BYTES_MIN, self.window_bytes_max);
        let wanted = if self.object.bytes <= SMALL_BYTES.min(self.window_bytes_max) {
            0..self.object.bytes
        } else if range.end == self.object.bytes && !is_in_order {
            range.start.min(range.end.saturating_sub(TAIL_BYTES.min(self.window_bytes_max)))..range.end
        } else {
            range.start..range.end.max(range.start + ahead).min(self.object.bytes)
        };

        self.fill(&mut window, wanted)?;
        window.slice(&range).ok_or_else(too_short)
    }

    fn fill(&self, window: &mut MutexGuard<'_, Window>, range: Range<u64>) -> Result<()> {
        let begin = range.start;
        let fetch = move || self.fetch(range);
        let bytes = if self.is_concurrent { MutexGuard::unlocked(window, fetch) } else { fetch() }?;
        **window = Window { begin, bytes };
        Ok(())
    }

    fn fetch(&self, range: Range<u64>) -> Result<Bytes> {
        self.accept_response(self.runtime.block_on(self.store.get(&self.object.key, Some(range))))
    }

    /// Checks that a response is from an object of the expected length, counts it, and returns its bytes.
    fn accept_response(&self, got: crate::Result<Object>) -> Result<Bytes> {
        let object = got.map_err(|error| error.reading(&self.path))?;
        if object.whole_bytes != self.object.bytes {
            let reason = format!("size is {} bytes, expected {}", object.whole_bytes, self.object.bytes);
            return Err(Corrupt::new("object", reason).at(&self.path, 0).into());
        }

        self.fetched.bytes.fetch_add(object.bytes.len() as u64, Ordering::Relaxed);
        self.fetched.requests.fetch_add(1, Ordering::Relaxed);
        Ok(object.bytes)
    }
}

/// An iterator over byte ranges of an object that prefetches the next few. Dropping it cancels the pending requests.
pub struct Ahead {
    file: Arc<ObjectFile>,
    left: std::vec::IntoIter<Range<u64>>,
    coming: VecDeque<Prefetch>,
}

enum Prefetch {
    /// The range was already in the file's window.
    Here(Bytes),
    Asked(JoinHandle<crate::Result<Object>>),
}

impl Ahead {
    fn start_prefetches(&mut self) {
        while self.coming.len() <= AHEAD
            && let Some(range) = self.left.next()
        {
            let found = self.file.window.lock().slice(&range);
            self.coming.push_back(match found {
                Some(found) => Prefetch::Here(found),
                None => {
                    let store = self.file.store.clone();
                    let key = self.file.object.key.clone();
                    Prefetch::Asked(self.file.runtime.spawn(async move { store.get(&key, Some(range)).await }))
                }
            });
        }
    }
}

impl Iterator for Ahead {
    type Item = Result<Bytes>;

    fn next(&mut self) -> Option<Result<Bytes>> {
        self.start_prefetches();
        Some(match self.coming.pop_front()? {
            Prefetch::Here(found) => Ok(found),
            Prefetch::Asked(coming) => match self.file.runtime.block_on(coming) {
                Ok(got) => self.file.accept_response(got),
                Err(stopped) => Err(Error::io("read", &self.file.path, std::io::Error::other(stopped.to_string()))),
            },
        })
    }
}

impl Drop for Ahead {
    fn drop(&mut self) {
        for coming in &self.coming {
            if let Prefetch::Asked(coming) = coming {
                coming.abort();
            }
        }
    }
}

impl File for ObjectFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<()> {
        let bytes = self.read(offset..offset + buffer.len() as u64)?;
        buffer.copy_from_slice(&bytes);
        Ok(())
    }

    fn write_at(&self, _: &[u8], _: u64) -> Result<()> {
        ObjectFiles::read_only(&self.path)
    }

    fn sync(&self) -> Result<()> {
        ObjectFiles::read_only(&self.path)
    }

    fn len(&self) -> Result<u64> {
        Ok(self.object.bytes)
    }

    fn set_len(&self, _: u64) -> Result<()> {
        ObjectFiles::read_only(&self.path)
    }

    fn map(&self, offset: u64, len: usize) -> Result<Bytes> {
        let range = offset..offset.saturating_add(len as u64);
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        if range.end > self.object.bytes {
            return Err(Corrupt::new("object", "the requested range extends past the end of the object")
                .at(&self.path, offset)
                .into());
        }

        // Copy the bytes: a mapped range is held for a long time, and a slice would keep the whole window alive.
        if let Some(found) = self.window.lock().slice(&range) {
            return Ok(Bytes::copy_from_slice(&found));
        }
        if len as u64 > WINDOW_BYTES_MIN {
            return self.fetch(range);
        }

        let mut mapped = self.mapped.lock();
        if mapped.slice(&range).is_none() {
            let end = (offset + MAPPED_BYTES.min(self.window_bytes_max)).min(self.object.bytes);
            self.fill(&mut mapped, offset..end)?;
        }
        Ok(Bytes::copy_from_slice(&mapped.slice(&range).ok_or_else(too_short)?))
    }
}
