//! Keeps index files readable while a backup uploads them, even if a compaction retires their SSTables.
//!
//! A pin lasts only as long as the process. After a restart, a backup takes a new snapshot anyway.

use std::collections::BTreeMap;
use std::sync::Arc;

use trefoil_model::{Corrupt, Error, Result};
use uuid::Uuid;

use super::{Files, IndexFile};
use crate::sstable::{Access, Sstable, SstableMeta};
use crate::store::Store;
use crate::store::tables::view::LiveFile;
use crate::vfs::File;

/// Pinned index files, by their SSTable and the hash of their index.
#[derive(Clone, Default)]
pub struct PinnedIndexes(BTreeMap<(Uuid, u64), PinnedIndex>);

/// An index file that [`Store::open_sealed`] finds for as long as this exists.
#[derive(Clone)]
pub struct PinnedIndex {
    files: Files,
    file: Arc<IndexFile>,
    contents: Arc<Sstable>,
}

impl PinnedIndexes {
    /// Adds the index files of all live SSTables, except unreadable ones. Blocks.
    pub fn add_live(&mut self, store: &Store) {
        self.add_where(store, |_| true);
    }

    /// The live index files that were built or backed up since the start. Describing them reads nothing.
    pub fn with_known_hashes(store: &Store) -> PinnedIndexes {
        let mut pinned = PinnedIndexes::default();
        pinned.add_where(store, |file| file.sha256.get().is_some());
        pinned
    }

    fn add_where(&mut self, store: &Store, is_wanted: fn(&IndexFile) -> bool) {
        store.files.indexes.pinned.lock().retain(|_, file| file.strong_count() > 0);
        for table in store.memory.tables.load_full().values() {
            let Some(indexes) = table.indexes.load_full() else { continue };
            for definition in &indexes.definitions {
                for sstable in &table.view().files {
                    let file = store.files.index_file(sstable.meta.id, definition.hash).filter(|file| is_wanted(file));
                    let pinned = file.and_then(|file| store.files.pin_index(sstable, file));
                    self.0.extend(pinned.map(|pinned| ((sstable.meta.id, definition.hash), pinned)));
                }
            }
        }
    }

    /// Releases the files of all other SSTables.
    pub fn retain(&mut self, is_kept: impl Fn(Uuid) -> bool) {
        self.0.retain(|(sstable, _), _| is_kept(*sstable));
    }

    /// The pinned files, each with the ID of its SSTable.
    pub fn files(&self) -> Vec<(Uuid, PinnedIndex)> {
        self.0.iter().map(|((sstable, _), file)| (*sstable, file.clone())).collect()
    }
}

impl PinnedIndex {
    /// Returns the file's metadata, or `None` if it is damaged. A file from before the last start is read in full,
    /// once.
    pub fn meta(&self) -> Result<Option<SstableMeta>> {
        let contents = &self.contents;
        let read = || contents.verify_unlisted().and_then(|()| contents.sha256(|_| Ok(())));
        let hash = match self.file.sha256.get().copied().map_or_else(read, Ok) {
            Ok(hash) => *self.file.sha256.get_or_init(|| hash),
            Err(error) if self.files.discard_index_file(&self.file, &error) => return Ok(None),
            Err(error) => return Err(error),
        };

        let stats = contents.stats();
        Ok(Some(SstableMeta {
            id: contents.id(),
            table: stats.table,
            bytes: contents.bytes(),
            hash,
            stamps: stats.stamps,
        }))
    }

    /// Removes a file whose bytes no longer have its hash, so that it is built again.
    pub fn discard(&self) {
        let error: Error = Corrupt::new("index file", "the SHA-256 has changed since the file was written").into();
        self.files.discard_index_file(&self.file, &error);
    }
}

impl Files {
    fn pin_index(&self, sstable: &LiveFile, file: Arc<IndexFile>) -> Option<PinnedIndex> {
        let contents = self.open_index_file(&file, sstable, Access::Disk).ok()?.sstable.clone();
        self.indexes.pinned.lock().insert(contents.id(), Arc::downgrade(&contents));
        Some(PinnedIndex { files: self.clone(), file, contents })
    }

    /// The bytes of the pinned index file with this ID.
    pub(super) fn pinned_index(&self, id: Uuid) -> Option<Arc<dyn File>> {
        let contents = self.indexes.pinned.lock().get(&id)?.upgrade()?;
        Some(contents.raw())
    }
}
