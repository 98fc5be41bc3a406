//! The owner of the store's SSTable files: creates, opens, publishes, pins and retires them by ID.
//!
//! ```text
//!   NewFiles::create ─► Files::open_new ─► NewFiles::publish ─► live ─► NewFiles::replace, Files::retire ─► removed
//!        └── removed when the NewFiles is dropped ──┘             └──► Files::link: also in a snapshot
//! ```
//!
//! No other part of the store derives a path from an SSTable's ID or adds an SSTable to the manifest;
//! `tests/layering.rs` checks that. An open SSTable stays readable after its removal, so holding a view or a
//! [`LiveFile`] pins it until the process ends. A link in a snapshot pins it across restarts.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use trefoil_model::{Identity, Result};
use uuid::Uuid;

use super::tables::view::LiveFile;
use crate::snapshot::Draft;
use crate::sstable::{BlockCache, PartitionWatch, SstableMeta};
use crate::vfs::{File, Vfs};
pub(super) use compression::Age;
pub(super) use create::NewFiles;
pub(super) use directory::{SSTABLE_SUFFIX, SstableDirectory};
use indexes::Registry;
pub use indexes::index_binding;
pub(super) use indexes::{INDEX_SUFFIX, IndexFile};
use layout::Layout;
pub use pinned_indexes::{PinnedIndex, PinnedIndexes};
pub(super) use publish::Edit;
pub(super) use recovery::Opened;

mod compression;
mod create;
mod directory;
mod indexes;
mod layout;
mod pinned_indexes;
mod publish;
mod recovery;

/// The SSTables of a running store, and the state that they share. Clones share it too.
#[derive(Clone)]
pub(super) struct Files {
    data: SstableDirectory,
    identity: Identity,
    layout: Arc<Mutex<Layout>>,
    indexes: Arc<Registry>,
    pub(super) cache: Arc<BlockCache>,
    pub(super) partitions: Arc<PartitionWatch>,
}

impl Files {
    /// Creates the file owner for the store in `directory`. Does no I/O.
    pub(super) fn new(vfs: Arc<dyn Vfs>, directory: &Path, identity: Identity, cache_bytes: u64) -> Files {
        let layout = Arc::new(Mutex::new(Layout::DEFAULT));
        let cache = Arc::new(BlockCache::new(cache_bytes));
        let data = SstableDirectory::of_store(vfs, directory);
        Files { data, identity, layout, indexes: Arc::default(), cache, partitions: Arc::default() }
    }

    /// The directory of the SSTables, for messages.
    pub(super) fn directory(&self) -> &Path {
        self.data.root()
    }

    /// An SSTable's path, for messages and for recognizing the file in an error.
    pub(super) fn path(&self, id: Uuid) -> PathBuf {
        self.data.path(id)
    }

    /// Makes the directory entries of finished SSTables durable and opens them. Every new SSTable passes through here
    /// before it is published.
    pub(super) fn open_new(&self, metas: impl IntoIterator<Item = SstableMeta>) -> Result<Vec<Arc<LiveFile>>> {
        self.data.sync()?;
        let open = |meta: SstableMeta| Ok(Arc::new(LiveFile::new(self.data.open(meta.id, &self.cache)?, meta)));
        metas.into_iter().map(open).collect()
    }

    /// Removes an SSTable that the manifest does not list, and its index files. If that fails, the next start does it.
    pub(super) fn remove(&self, id: Uuid) {
        self.remove_index_files(id);
        self.data.remove(id);
    }

    /// Links an SSTable into a snapshot. The caller holds the manifest lock, so that it is not retired meanwhile.
    pub(super) fn link(&self, id: Uuid, snapshot: &Draft) -> Result<()> {
        snapshot.link(&self.path(id), id)
    }

    /// Whether the snapshot in this directory has a link to the SSTable, or there is no file left to link. False if
    /// I/O errors leave that unknown.
    pub(super) fn is_linked_or_missing(&self, id: Uuid, snapshot: PathBuf) -> bool {
        self.data.at(snapshot).exists(id).unwrap_or(false) || !self.data.exists(id).unwrap_or(true)
    }

    /// Opens an SSTable as plain bytes, from the store's directory or else from one of these snapshot directories.
    /// Also finds pinned index files.
    pub(super) fn open_raw(&self, id: Uuid, snapshots: impl Iterator<Item = PathBuf>) -> Result<Option<Arc<dyn File>>> {
        if let Some(index) = self.pinned_index(id) {
            return Ok(Some(index));
        }
        let directories = std::iter::once(self.data.clone()).chain(snapshots.map(|path| self.data.at(path)));
        directories.filter_map(|directory| directory.open_raw(id).transpose()).next().transpose()
    }
}
