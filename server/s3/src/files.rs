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
use trefoil::unstable::cold::CollectMap;
use trefoil::vfs::{File, Lock, Vfs};
use trefoil::{Corrupt, Error, Result};

use crate::{Object, ObjectStore};

/// What is read at least where a read has no neighbour.
const WINDOW_BYTES_MIN: u64 = 64 << 10;

/// What is read of the end of a file where its last bytes are asked for: footer and sections of most files.
const TAIL_BYTES: u64 = 256 << 10;

/// What is read at once of a file that is read in order, unless somebody asks for another size.
const WINDOW_BYTES_MAX: u64 = 4 << 20;

/// A file up to this size is read whole at once, if a window may be so large.
const SMALL_BYTES: u64 = 1 << 20;

/// What is read at once where a short range is mapped, if a window may be so large: about 64 leaves.
const MAPPED_BYTES: u64 = 1 << 20;

/// Parts of one object that are fetched while one is used.
const AHEAD: usize = 3;

/// An object, as whoever lists it knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Whereabouts {
    /// Its key.
    pub key: String,
    /// Its length.
    pub bytes: u64,
}

/// Objects as files that can only be read.
pub struct ObjectFiles {
    store: Arc<dyn ObjectStore>,
    runtime: Handle,
    objects: BTreeMap<PathBuf, Whereabouts>,
    /// Bytes that were fetched, and requests.
    fetched: Arc<Fetched>,
    window_bytes_max: u64,
    is_concurrent: bool,
    /// Those that somebody holds: whoever opens one again finds what was read of it.
    open: Mutex<BTreeMap<PathBuf, Weak<ObjectFile>>>,
}

/// What reading has cost so far.
#[derive(Debug, Default)]
struct Fetched {
    bytes: AtomicU64,
    requests: AtomicU64,
}

impl ObjectFiles {
    /// The `objects` of `store`, each under the path it is to be known by; requests are run by `runtime`.
    pub fn new(
        store: Arc<dyn ObjectStore>,
        runtime: Handle,
        objects: impl IntoIterator<Item = (PathBuf, Whereabouts)>,
    ) -> ObjectFiles {
        let objects = objects.into_iter().collect_map();
        let (fetched, open) = (Arc::default(), Mutex::default());
        ObjectFiles { store, runtime, objects, fetched, window_bytes_max: WINDOW_BYTES_MAX, is_concurrent: false, open }
    }

    /// The same, with windows of at most so many bytes: an open file holds two.
    pub fn with_window(mut self, bytes_max: u64) -> ObjectFiles {
        self.window_bytes_max = bytes_max.max(WINDOW_BYTES_MIN);
        self
    }

    /// Another object of the same store, under its key. What is fetched of it counts for these.
    pub(crate) fn sibling(&self, object: Whereabouts) -> ObjectFiles {
        let objects = [(PathBuf::from(&object.key), object)];
        let files = ObjectFiles::new(self.store.clone(), self.runtime.clone(), objects);
        ObjectFiles { fetched: self.fetched.clone(), ..files }
    }

    /// The same for unrelated readers: none waits for another's request, although two may fetch the same bytes.
    #[doc(hidden)]
    #[must_use]
    pub fn concurrent(self) -> ObjectFiles {
        ObjectFiles { is_concurrent: true, ..self }
    }

    /// Bytes that were fetched so far, and by how many requests.
    pub fn fetched(&self) -> (u64, u64) {
        (self.fetched.bytes.load(Ordering::Relaxed), self.fetched.requests.load(Ordering::Relaxed))
    }

    /// Parts of a file in the order in which they are asked for, some of them fetched ahead.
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

/// One object, open.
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

/// What was read last.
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
        // What begins inside the window or right behind it is read in order: the next one is twice as large.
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
        let (begin, fetch) = (range.start, move || self.fetch(range));
        let bytes = if self.is_concurrent { MutexGuard::unlocked(window, fetch) } else { fetch() }?;
        **window = Window { begin, bytes };
        Ok(())
    }

    fn fetch(&self, range: Range<u64>) -> Result<Bytes> {
        self.came(self.runtime.block_on(self.store.get(&self.object.key, Some(range))))
    }

    /// The bytes that came, if they are of the object that is known.
    fn came(&self, got: crate::Result<Object>) -> Result<Bytes> {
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

/// Parts of an object, one after the other, some of them on their way while one is used. What is not needed any more is given up.
pub struct Ahead {
    file: Arc<ObjectFile>,
    left: std::vec::IntoIter<Range<u64>>,
    coming: VecDeque<Coming>,
}

enum Coming {
    /// It was read before.
    Here(Bytes),
    Asked(JoinHandle<crate::Result<Object>>),
}

impl Ahead {
    fn ask(&mut self) {
        while self.coming.len() <= AHEAD
            && let Some(range) = self.left.next()
        {
            let found = self.file.window.lock().slice(&range);
            self.coming.push_back(match found {
                Some(found) => Coming::Here(found),
                None => {
                    let (store, key) = (self.file.store.clone(), self.file.object.key.clone());
                    Coming::Asked(self.file.runtime.spawn(async move { store.get(&key, Some(range)).await }))
                }
            });
        }
    }
}

impl Iterator for Ahead {
    type Item = Result<Bytes>;

    fn next(&mut self) -> Option<Result<Bytes>> {
        self.ask();
        Some(match self.coming.pop_front()? {
            Coming::Here(found) => Ok(found),
            Coming::Asked(coming) => match self.file.runtime.block_on(coming) {
                Ok(got) => self.file.came(got),
                Err(stopped) => Err(Error::io("read", &self.file.path, std::io::Error::other(stopped.to_string()))),
            },
        })
    }
}

impl Drop for Ahead {
    fn drop(&mut self) {
        for coming in &self.coming {
            if let Coming::Asked(coming) = coming {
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
        // A copy: what is mapped is held for long, and would hold all of the window.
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
