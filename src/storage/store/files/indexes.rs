//! Names, creates, opens and removes index files.
//!
//! ```text
//! <its own ID>.sst ─► synced ─► renamed to <SSTable's ID>.<hash of the index>.<number>.idx ─► attached to the SSTable
//!   └─ a crash leaves an unlisted SSTable, which the next start removes                        └─► removed with it
//! ```
//!
//! Index files are derived data. No manifest or snapshot lists them, and removing one is always safe: its
//! SSTable is scanned until the file is rebuilt. The number keeps a rebuilt file from taking the name, or the cached
//! blocks, of one that a reader still has open.
//!
//! **Invariant:** an index file is used only with exactly the bytes that it was built from. Its statistics hold a hash
//! of the SSTable's SHA-256, because an SSTable's ID can be reused after a crash.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::{Mutex, RwLock};
use trefoil_model::{ColumnId, Corrupt, Error, Result, Stamp, TableId, Type, fingerprint};
use uuid::Uuid;

use super::{Files, SstableDirectory};
use crate::sstable::{Access, BlockCache, Builder, BuilderOptions, Sstable, SstableMeta};
use crate::store::indexes::index_file::{Segments, TermWriter};
use crate::store::manifest::Manifest;
use crate::store::tables::view::LiveFile;

/// The end of an index file's name.
pub(in crate::store) const INDEX_SUFFIX: &str = ".idx";

/// A lookup decodes a whole block for one term, so blocks have at most this many bytes.
const BLOCK_BYTES_MAX: usize = 4 << 10;

/// The index files of a running store.
#[derive(Default)]
pub(super) struct Registry {
    /// By SSTable. No other lock is taken while this is held.
    attached: RwLock<BTreeMap<Uuid, Vec<Arc<IndexFile>>>>,
    /// `None` until the directory has been searched. Locked before the manifest.
    next_number: Mutex<Option<u64>>,
    /// The files that backups have pinned, by their own IDs.
    pub(super) pinned: Mutex<BTreeMap<Uuid, Weak<Sstable>>>,
    version: AtomicU64,
    damaged: AtomicU64,
}

/// An index file. It is opened at its first use.
pub(in crate::store) struct IndexFile {
    name: Name,
    pub(in crate::store) table: TableId,
    opened: OnceLock<Segments>,
    /// Known from its build, or once a backup has read it.
    pub(super) sha256: OnceLock<[u8; 32]>,
}

/// An index file that is being written. Dropping it removes what is unfinished.
pub(in crate::store) struct NewIndexFile<'a> {
    files: &'a Files,
    id: Uuid,
    name: Name,
}

#[derive(Clone, Copy)]
struct Name {
    sstable: Uuid,
    hash: u64,
    number: u64,
}

impl Name {
    fn text(self) -> String {
        format!("{}.{:016x}.{:016x}{INDEX_SUFFIX}", self.sstable, self.hash, self.number)
    }

    fn parse(text: &str) -> Option<Name> {
        let mut parts = text.strip_suffix(INDEX_SUFFIX)?.split('.');
        let sstable = Uuid::parse_str(parts.next()?).ok()?;
        let mut number = || u64::from_str_radix(parts.next()?, 16).ok();
        Some(Name { sstable, hash: number()?, number: number()? }).filter(|name| name.text() == text)
    }

    fn binding(self, meta: &SstableMeta) -> TableId {
        index_binding(meta, self.hash)
    }
}

impl IndexFile {
    /// The hash of its index.
    pub(in crate::store) fn index_hash(&self) -> u64 {
        self.name.hash
    }

    /// The SSTable that it indexes.
    pub(in crate::store) fn sstable(&self) -> Uuid {
        self.name.sstable
    }

    /// Its size; 0 until it has been opened.
    pub(in crate::store) fn bytes(&self) -> u64 {
        self.opened.get().map_or(0, Segments::bytes)
    }
}

impl Files {
    /// Attaches the index files of earlier runs, and removes those whose SSTable is gone. Only the first call that
    /// succeeds does anything.
    pub(in crate::store) fn find_index_files(&self, manifest: &Mutex<Manifest>) -> Result<()> {
        let mut next_number = self.indexes.next_number.lock();
        if next_number.is_some() {
            return Ok(());
        }

        let names = self.data.index_names()?;
        let mut orphans = Vec::new();
        // Locked, so that no SSTable is retired between the check and the attachment.
        let manifest = manifest.lock();
        for name in &names {
            match manifest.state().files.get(&name.sstable) {
                Some(meta) => {
                    self.attach(*name, meta.table, None);
                }
                None => orphans.push(*name),
            }
        }
        drop(manifest);

        for name in orphans {
            self.unlink(name);
        }
        *next_number = Some(names.iter().map(|name| name.number.saturating_add(1)).max().unwrap_or(0));
        Ok(())
    }

    /// Creates the file of the index with this hash for an SSTable.
    pub(in crate::store) fn create_index_file(
        &self,
        manifest: &Mutex<Manifest>,
        meta: &SstableMeta,
        hash: u64,
    ) -> Result<(NewIndexFile<'_>, TermWriter)> {
        self.find_index_files(manifest)?;

        let number = {
            let mut next_number = self.indexes.next_number.lock();
            let number = next_number.unwrap_or(0);
            *next_number = Some(number.wrapping_add(1));
            number
        };

        let name = Name { sstable: meta.id, hash, number };
        let layout = *self.layout.lock();
        let table = name.binding(meta);
        let new = NewIndexFile { files: self, id: derived_id(table.0.as_bytes(), number), name };
        let options = BuilderOptions {
            directory: self.directory().to_owned(),
            id: new.id,
            table,
            columns: vec![(ColumnId(1), Type::Blob)],
            vnode_bits: self.identity.vnode_bits,
            stamps: (Stamp(0), Stamp(0)),
            block_bytes: layout.block_bytes.min(BLOCK_BYTES_MAX),
        };

        let builder = Builder::create(&*self.data.vfs, options, layout.paging)?;
        Ok((new, TermWriter::new(builder, layout.index_segment_bytes)?))
    }

    /// Makes the names of the attached files durable.
    pub(in crate::store) fn sync_index_names(&self) -> Result<()> {
        self.data.sync()
    }

    /// An SSTable's file of the index with this hash.
    pub(in crate::store) fn index_file(&self, sstable: Uuid, hash: u64) -> Option<Arc<IndexFile>> {
        self.indexes.attached.read().get(&sstable)?.iter().find(|file| file.name.hash == hash).cloned()
    }

    pub(in crate::store) fn all_index_files(&self) -> Vec<Arc<IndexFile>> {
        self.indexes.attached.read().values().flatten().cloned().collect()
    }

    /// The contents of an index file of `indexed`.
    pub(in crate::store) fn open_index_file<'a>(
        &self,
        file: &'a IndexFile,
        indexed: &LiveFile,
        access: Access,
    ) -> Result<&'a Segments> {
        if let Some(segments) = file.opened.get() {
            return Ok(segments);
        }
        if access == Access::CachedOnly {
            return Err(Error::NotCached);
        }

        let sstable = self.data.open_index(file.name, &indexed.meta, &self.cache)?;
        let segments = Segments::open(sstable.without_columns(), &indexed.sstable)?;
        Ok(file.opened.get_or_init(|| segments))
    }

    /// Removes an index file that could not be read, unless the error may be transient. Returns whether the file is
    /// gone.
    pub(in crate::store) fn discard_index_file(&self, file: &IndexFile, error: &Error) -> bool {
        let may_pass = match error {
            Error::Io { source, .. } => error.damage().is_none() && source.kind() != io::ErrorKind::NotFound,
            _ => false,
        };
        if !may_pass && self.remove_index_file(file) {
            self.indexes.damaged.fetch_add(1, Ordering::Relaxed);
            tracing::warn!(file = %self.data.index_path(file.name).display(), %error, "removed a damaged index file; \
                its SSTable is scanned until it is rebuilt");
        }
        !may_pass
    }

    /// Removes an index file. Returns whether it was still attached.
    pub(in crate::store) fn remove_index_file(&self, file: &IndexFile) -> bool {
        self.detach(file.name.sstable, |other| {
            other.name.number == file.name.number && other.name.hash == file.name.hash
        })
    }

    /// Removes all index files of an SSTable.
    pub(in crate::store) fn remove_index_files(&self, sstable: Uuid) {
        self.detach(sstable, |_| true);
    }

    /// Changes whenever an index or an index file is added or removed.
    pub(in crate::store) fn index_version(&self) -> u64 {
        self.indexes.version.load(Ordering::SeqCst)
    }

    pub(in crate::store) fn note_index_change(&self) {
        self.indexes.version.fetch_add(1, Ordering::SeqCst);
    }

    /// How many damaged index files were removed since the start.
    pub(in crate::store) fn damaged_index_files(&self) -> u64 {
        self.indexes.damaged.load(Ordering::Relaxed)
    }

    /// Attaches an index file to its SSTable. It replaces any older file of the same index, whose removal a crash has
    /// undone.
    fn attach(&self, name: Name, table: TableId, sha256: Option<[u8; 32]>) -> Arc<IndexFile> {
        self.detach(name.sstable, |other| other.name.hash == name.hash);

        let file = Arc::new(IndexFile {
            name,
            table,
            opened: OnceLock::new(),
            sha256: sha256.map_or_else(OnceLock::new, OnceLock::from),
        });

        self.indexes.attached.write().entry(name.sstable).or_default().push(file.clone());
        self.note_index_change();
        file
    }

    /// Removes some index files of an SSTable. Returns whether there were any.
    fn detach(&self, sstable: Uuid, is_removed: impl Fn(&IndexFile) -> bool) -> bool {
        let mut attached = self.indexes.attached.write();
        let Some(files) = attached.remove(&sstable) else { return false };
        let (removed, kept): (Vec<_>, Vec<_>) = files.into_iter().partition(|file| is_removed(file));
        if !kept.is_empty() {
            attached.insert(sstable, kept);
        }
        drop(attached);

        for file in &removed {
            self.unlink(file.name);
        }
        self.note_index_change();
        !removed.is_empty()
    }

    fn unlink(&self, name: Name) {
        self.data.remove_path(&self.data.index_path(name));
    }
}

impl NewIndexFile<'_> {
    /// Names the finished file, attaches it to its SSTable and opens it. The name need not be durable.
    pub(in crate::store) fn attach(self, indexed: &LiveFile, sha256: [u8; 32]) -> Result<()> {
        let files = self.files;
        files.data.vfs.rename(&files.path(self.id), &files.data.index_path(self.name))?;
        let file = files.attach(self.name, indexed.meta.table, Some(sha256));
        files.open_index_file(&file, indexed, Access::Disk).map(drop).inspect_err(|error| {
            files.discard_index_file(&file, error);
        })
    }
}

impl Drop for NewIndexFile<'_> {
    fn drop(&mut self) {
        self.files.data.remove(self.id);
    }
}

impl SstableDirectory {
    /// Reads all index files in full. Returns those that a store will not use, each with the reason.
    pub(in crate::store) fn check_index_files(
        &self,
        listed: &BTreeMap<Uuid, SstableMeta>,
        cache: &Arc<BlockCache>,
    ) -> Result<Vec<(PathBuf, String)>> {
        let fault = |name: Name| {
            let Some(meta) = listed.get(&name.sstable) else {
                return Some("its SSTable is not listed in the manifest; it will be removed".to_owned());
            };
            let error = self.open_index(name, meta, cache).and_then(|file| Arc::new(file).verify_unlisted()).err()?;
            Some(format!("damaged index file; no data is lost; remove it, and the node will rebuild it ({error})"))
        };
        Ok(self.index_names()?.into_iter().filter_map(|name| Some((self.index_path(name), fault(name)?))).collect())
    }

    /// The names of all index files in ascending order, so that the older of two files comes first.
    fn index_names(&self) -> Result<Vec<Name>> {
        Ok(self.vfs.list(self.root())?.iter().filter_map(|text| Name::parse(text)).collect())
    }

    fn index_path(&self, name: Name) -> PathBuf {
        self.root().join(name.text())
    }

    fn open_index(&self, name: Name, meta: &SstableMeta, cache: &Arc<BlockCache>) -> Result<Sstable> {
        let path: &Path = &self.index_path(name);
        let sstable = Sstable::open(&*self.vfs, path, cache.clone())?;
        if sstable.stats().table != name.binding(meta) {
            return Err(Corrupt::new("index file", "it was built from another SSTable or index").at(path, 0).into());
        }
        Ok(sstable)
    }
}

/// The value that an index file's statistics hold in place of a table ID. It binds the file to the SSTable's contents
/// and to the index with this hash.
pub fn index_binding(sstable: &SstableMeta, hash: u64) -> TableId {
    TableId(derived_id(&sstable.hash, hash))
}

fn derived_id(bytes: &[u8], number: u64) -> Uuid {
    Uuid::from_u128(fingerprint(&[bytes, &number.to_le_bytes()[..]].concat()))
}
