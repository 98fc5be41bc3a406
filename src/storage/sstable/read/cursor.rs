//! Access to an SSTable's index and filter, whether they are resident or paged.
//!
//! ```text
//! position or block number ─► root ─► leaf ─► filter, index entry          from the cursor, the cache or the file
//! ```
//!
//! A cursor holds the root and the leaf that it used last, so a stream fetches each leaf once. It belongs to one file
//! but does not keep that file open: every call names it.
//!
//! **Invariant:** a root or leaf that is unavailable is an error that names the file, or [`Error::NotCached`]. It never
//! reads as "absent".

use std::ops::Range;
use std::sync::Arc;

use trefoil_model::codec::compress::{Dictionary, needs_dictionary};
use trefoil_model::{Error, Result, Token};

use crate::sstable::Access;
use crate::sstable::cache::{DICTIONARY_PAGE, Page, ROOT_PAGE};
use crate::sstable::index::{IndexEntry, Position};
use crate::sstable::leaf::{Leaf, Root};
use crate::sstable::reader::{FileIndex, Paged, Sstable};

/// A root larger than this many bytes is kept with its file instead of in the cache. It may not fit into a shard of the
/// cache, and every lookup would then read it again. Only files of gigabytes with long keys have such a root.
const CACHED_ROOT_BYTES_MAX: u64 = 4 << 20;

/// Where a cursor gets roots and leaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::sstable) enum Fetch {
    /// From the cache, or else from the file into the cache.
    Cached(Access),
    /// From the cache only, without marking them as used.
    Peek,
    /// From the file only, so that the cache keeps its working set.
    Bypass,
}

/// A reader of one file's index. It keeps the root, the dictionary and the leaf that it used last.
pub(in crate::sstable) struct IndexCursor {
    fetch: Fetch,
    root: Option<Arc<Root>>,
    leaf: Option<Arc<Leaf>>,
    dictionary: Option<Arc<Dictionary>>,
}

impl IndexCursor {
    /// Creates a cursor without reading anything.
    pub(in crate::sstable) fn new(fetch: Fetch) -> IndexCursor {
        IndexCursor { fetch, root: None, leaf: None, dictionary: None }
    }

    /// Another cursor of the same file, which shares the root and the dictionary, and holds no leaf.
    pub(in crate::sstable) fn fork(&self) -> IndexCursor {
        IndexCursor { fetch: self.fetch, root: self.root.clone(), leaf: None, dictionary: self.dictionary.clone() }
    }

    /// Whether its user may wait for the disk.
    pub(in crate::sstable) fn access(&self) -> Access {
        self.fetch.access()
    }

    /// The last block that begins before `token`, or at it and satisfies `is_before`; `None` if there is none.
    pub(in crate::sstable) fn seek(
        &mut self,
        file: &Sstable,
        token: Token,
        is_before: impl Fn(&IndexEntry<'_>) -> bool,
    ) -> Result<Option<u32>> {
        let Some(leaf) = self.leaf_at(file, token, &is_before)? else { return Ok(None) };
        let begun = leaf.index.leading_interpolated(token, is_before).map_err(|error| file.placed_in_index(error))?;
        Ok(begun.checked_sub(1).map(|last| leaf.first + last))
    }

    /// The leaf in which [`IndexCursor::seek`] searches; `None` if the position precedes all leaves.
    pub(super) fn leaf_at<'a>(
        &'a mut self,
        file: &'a Sstable,
        token: Token,
        is_before: impl Fn(&IndexEntry<'_>) -> bool,
    ) -> Result<Option<&'a Leaf>> {
        let paged = match &file.index {
            FileIndex::Resident(leaf) => return Ok(Some(leaf)),
            FileIndex::Paged(paged) => paged,
        };

        let fetch = self.fetch;
        let held = self.leaf.take();
        let root = self.root(file, paged)?;
        let begun = root.index.leading_interpolated(token, is_before).map_err(|error| file.placed_in_index(error))?;
        let Some(number) = begun.checked_sub(1) else { return Ok(None) };

        let leaf = match held {
            Some(leaf) if leaf.first == root.first_block(number) => leaf,
            _ => fetch.leaf(file, root, number)?,
        };
        let leaf: &Leaf = self.leaf.insert(leaf);
        Ok(Some(leaf))
    }

    /// The leaf that describes a block.
    pub(in crate::sstable) fn leaf_of<'a>(&'a mut self, file: &'a Sstable, block: u32) -> Result<&'a Leaf> {
        let paged = match &file.index {
            FileIndex::Resident(leaf) => return Ok(leaf),
            FileIndex::Paged(paged) => paged,
        };

        let fetch = self.fetch;
        let held = self.leaf.take();
        let leaf = match held {
            Some(leaf) if leaf.holds(block) => leaf,
            _ => {
                let root = self.root(file, paged)?;
                fetch.leaf(file, root, root.leaf_of(block))?
            }
        };
        let leaf: &Leaf = self.leaf.insert(leaf);
        Ok(leaf)
    }

    /// The index entry of a block.
    pub(in crate::sstable) fn entry<'a>(&'a mut self, file: &'a Sstable, block: u32) -> Result<IndexEntry<'a>> {
        self.leaf_of(file, block)?.entry(block).map_err(|error| file.placed_in_index(error))
    }

    /// The position at which a block begins. The root has that of each leaf's first block, so looking one block ahead
    /// never fetches the next leaf.
    pub(in crate::sstable) fn start<'a>(&'a mut self, file: &'a Sstable, block: u32) -> Result<Position<'a>> {
        if let FileIndex::Paged(paged) = &file.index
            && self.leaf.as_ref().is_none_or(|leaf| !leaf.holds(block))
        {
            let root = self.root(file, paged)?;
            let number = root.leaf_of(block);
            if root.first_block(number) == block {
                let entry = self.root(file, paged)?.index.entry(number);
                return entry.map(|entry| entry.position()).map_err(|error| file.placed_in_index(error));
            }
        }
        Ok(self.entry(file, block)?.position())
    }

    /// The bytes of a leaf in the file; `None` if there is no such leaf, as in every file that is not paged.
    pub(in crate::sstable) fn leaf_extent(&mut self, file: &Sstable, number: u32) -> Result<Option<Range<u64>>> {
        let FileIndex::Paged(paged) = &file.index else { return Ok(None) };
        let root = self.root(file, paged)?;
        if number >= root.index.count() {
            return Ok(None);
        }
        Ok(Some(root.index.entry(number).map_err(|error| file.placed_in_index(error))?.extent()))
    }

    /// The file's dictionary, if it has one.
    pub(in crate::sstable) fn dictionary(&mut self, file: &Sstable) -> Result<Option<&Dictionary>> {
        if let (None, FileIndex::Paged(paged)) = (&self.dictionary, &file.index)
            && paged.summary.has_dictionary
        {
            self.dictionary = Some(self.fetch.dictionary(file, paged)?);
        }
        Ok(self.dictionary.as_deref())
    }

    /// The file's dictionary, if the stored block needs it.
    pub(in crate::sstable) fn dictionary_for(&mut self, file: &Sstable, stored: &[u8]) -> Result<Option<&Dictionary>> {
        if needs_dictionary(stored) { self.dictionary(file) } else { Ok(None) }
    }

    /// Adds the file to an error, and the block's offset if that is known without fetching another leaf.
    pub(in crate::sstable) fn placed(&self, file: &Sstable, error: Error, block: u32) -> Error {
        let entry = file.resident().or(self.leaf.as_deref()).and_then(|leaf| leaf.entry(block).ok());
        file.placed(error, entry.map_or(0, |entry| entry.offset))
    }

    fn root(&mut self, file: &Sstable, paged: &Paged) -> Result<&Root> {
        let root = match self.root.take() {
            Some(root) => root,
            None => self.fetch.root(file, paged)?,
        };
        let root: &Root = self.root.insert(root);
        Ok(root)
    }
}

impl Fetch {
    fn access(self) -> Access {
        match self {
            Fetch::Cached(access) => access,
            Fetch::Peek => Access::CachedOnly,
            Fetch::Bypass => Access::Disk,
        }
    }

    fn root(self, file: &Sstable, paged: &Paged) -> Result<Arc<Root>> {
        if let Some(root) = paged.large_root.get().filter(|_| self != Fetch::Bypass) {
            return Ok(Arc::clone(root));
        }
        if let Some(Page::Root(root)) = self.look_up(file, ROOT_PAGE)? {
            return Ok(root);
        }

        let root = Arc::new(file.read_root(paged, self.access())?);
        if self != Fetch::Bypass && root.weight_bytes() > CACHED_ROOT_BYTES_MAX {
            return Ok(Arc::clone(paged.large_root.get_or_init(|| root)));
        }
        self.keep(file, ROOT_PAGE, Page::Root(Arc::clone(&root)));
        Ok(root)
    }

    fn leaf(self, file: &Sstable, root: &Root, number: u32) -> Result<Arc<Leaf>> {
        if let Some(Page::Leaf(leaf)) = self.look_up(file, number)? {
            return Ok(leaf);
        }
        let leaf = Arc::new(file.read_leaf(root, number, self.access())?);
        self.keep(file, number, Page::Leaf(Arc::clone(&leaf)));
        Ok(leaf)
    }

    fn dictionary(self, file: &Sstable, paged: &Paged) -> Result<Arc<Dictionary>> {
        if let Some(Page::Dictionary(dictionary)) = self.look_up(file, DICTIONARY_PAGE)? {
            return Ok(dictionary);
        }
        let dictionary = Arc::new(file.read_dictionary(paged, self.access())?);
        self.keep(file, DICTIONARY_PAGE, Page::Dictionary(Arc::clone(&dictionary)));
        Ok(dictionary)
    }

    /// A page from the cache; `None` if it must be read from the file.
    fn look_up(self, file: &Sstable, number: u32) -> Result<Option<Page>> {
        let id = (file.id, number);
        match self {
            Fetch::Cached(_) => Ok(file.cache.page(&id)),
            Fetch::Peek => file.cache.peek_page(&id).map(Some).ok_or(Error::NotCached),
            Fetch::Bypass => Ok(None),
        }
    }

    fn keep(self, file: &Sstable, number: u32, page: Page) {
        if self != Fetch::Bypass {
            file.cache.insert_page((file.id, number), page);
        }
    }
}
