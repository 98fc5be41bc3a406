//! Visits the distinct SSTables of many parts in key order, in passes of a bounded size.
//!
//! Every pass is offered all files. When it is full, it leaves its highest keys to the next one.

use std::collections::BTreeMap;

use trefoil_backup::objects::Part;

use super::layout;

/// The maximum number of SSTables in one pass. Each takes about 90 bytes of memory.
pub(super) const FILES_MAX: usize = 4_000_000;

/// A hash and a suffix. These sort as their object keys do.
type FileKey = ([u8; 32], Option<u32>);

/// A file that a part lists.
pub(super) struct PassFile {
    pub(super) key: String,
    pub(super) hash: [u8; 32],
    pub(super) bytes: u64,
    pub(super) is_index: bool,
}

/// The files with keys in one range.
pub(super) struct FilePass {
    files_max: usize,
    first: FileKey,
    /// The first key of the next pass.
    next: Option<FileKey>,
    /// Each file's length, and whether it is an index file.
    files: BTreeMap<FileKey, (u64, bool)>,
}

impl FilePass {
    /// The first pass.
    pub(super) fn new(files_max: usize) -> FilePass {
        FilePass { files_max, first: FileKey::default(), next: None, files: BTreeMap::new() }
    }

    pub(super) fn add(&mut self, part: &Part) {
        for file in &part.files {
            let key = (file.meta.hash, file.suffix);
            if key < self.first || self.next.is_some_and(|next| key >= next) {
                continue;
            }

            let is_index = part.tables.binary_search_by_key(&file.meta.table, |table| table.id).is_err();
            self.files.insert(key, (file.meta.bytes, is_index));
            if self.files.len() > self.files_max {
                self.next = self.files.pop_last().map(|(last, _)| last);
            }
        }
    }

    /// Leaves out the files of a part. Call it after the last [`FilePass::add`] of each pass.
    pub(super) fn remove(&mut self, part: &Part) {
        for file in &part.files {
            self.files.remove(&(file.meta.hash, file.suffix));
        }
    }

    /// The number of files that are left.
    pub(super) fn count(&self) -> u64 {
        self.files.len() as u64
    }

    /// Removes the file with the lowest key.
    pub(super) fn pop(&mut self) -> Option<PassFile> {
        let ((hash, suffix), (bytes, is_index)) = self.files.pop_first()?;
        Some(PassFile { key: layout::file(&hash, suffix), hash, bytes, is_index })
    }

    /// Begins the next pass, if there is one. All parts must then be added again.
    pub(super) fn advance(&mut self) -> bool {
        let Some(first) = self.next else { return false };
        *self = FilePass { first, ..FilePass::new(self.files_max) };
        true
    }
}
