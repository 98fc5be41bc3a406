//! The live SSTables of a view. Requests search them; jobs that need all of them use the set as a list.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use trefoil_model::{ScanRange, Slice, Timestamp, Token};
use uuid::Uuid;

use super::file_tree::{FileTree, Query, Search, SearchOrder};
use super::view::LiveFile;
use crate::sstable::Point;
use crate::store::steps;

/// Up to this many files, checking each is cheaper for a point lookup than a search. Fewer in this crate's tests, so
/// that they cover both ways.
const FEW_FILES: usize = if cfg!(test) { 2 } else { 16 };

/// Dereferences to the list of all files, those with the newest timestamps first. The list is built on first use, so
/// that a flush does not pay for it.
#[derive(Default)]
pub(in crate::store) struct FileSet {
    tree: FileTree,
    len: usize,
    bytes: u64,
    version: u64,
    changed_bytes: u64,
    list: Arc<OnceLock<Vec<Arc<LiveFile>>>>,
}

impl FileSet {
    /// The same set, without copying anything.
    pub(in crate::store) fn shared(&self) -> FileSet {
        FileSet { tree: self.tree.clone(), list: self.list.clone(), ..*self }
    }

    /// Returns the set without the files in `retired`, and with those in `added`.
    pub(in crate::store) fn changed(&self, retired: &BTreeSet<Uuid>, added: Vec<Arc<LiveFile>>) -> FileSet {
        let mut next = FileSet { list: Arc::default(), ..self.shared() };
        if !retired.is_empty() {
            self.tree.for_each(&mut |file| {
                if retired.contains(&file.meta.id) {
                    (next.len, next.bytes, next.version) =
                        (next.len - 1, next.bytes - file.meta.bytes, next.version + 1);
                    next.changed_bytes += file.meta.bytes;
                    next.tree = next.tree.without(file.clone());
                }
            });
        }

        for file in added {
            (next.len, next.bytes, next.version) = (next.len + 1, next.bytes + file.meta.bytes, next.version + 1);
            next.changed_bytes += file.meta.bytes;
            next.tree = next.tree.with(file);
        }
        next
    }

    pub(in crate::store) fn len(&self) -> usize {
        self.len
    }

    pub(in crate::store) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The highest timestamp in any file.
    pub(in crate::store) fn newest_timestamp(&self) -> Option<Timestamp> {
        self.tree.newest()
    }

    /// The size of all files.
    pub(in crate::store) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// How many files were added or removed since the table was opened. It identifies a set among those of its table.
    pub(in crate::store) fn version(&self) -> u64 {
        self.version
    }

    /// The size of the files that [`FileSet::version`] counts.
    pub(in crate::store) fn changed_bytes(&self) -> u64 {
        self.changed_bytes
    }

    pub(in crate::store) fn search<'a>(&'a self, query: Query<'a>, order: SearchOrder) -> Search<'a> {
        self.tree.search(query, order)
    }

    /// The files whose token range includes `token`.
    pub(in crate::store) fn holding(&self, token: Token) -> Search<'_> {
        self.search(Query { tokens: (token, token), slices: None, wants_headers: true }, SearchOrder::Newest)
    }

    /// A superset of the files that matter to a scan, ordered by their first token.
    pub(in crate::store) fn within<'a>(&'a self, range: &ScanRange, slices: &'a [Slice]) -> Search<'a> {
        let first = range.tokens.after.max(range.after.as_ref().map(|(token, _)| *token));
        let tokens = (first.unwrap_or(Token(i64::MIN)), range.tokens.up_to.unwrap_or(Token(i64::MAX)));
        self.search(Query { tokens, slices: Some(slices), wants_headers: true }, SearchOrder::Tokens)
    }

    /// A superset of the files that matter to a point lookup, newest first.
    pub(in crate::store) fn at<'a>(&'a self, point: &'a Point<'_>) -> AtPoint<'a> {
        if self.are_few() {
            return AtPoint::Listed(self.iter());
        }
        let token = point.key.token();
        let slices = Some(std::slice::from_ref(&point.slice));
        AtPoint::Found(self.search(Query { tokens: (token, token), slices, wants_headers: true }, SearchOrder::Newest))
    }

    /// Whether [`FileSet::at`] returns all files.
    pub(in crate::store) fn are_few(&self) -> bool {
        self.len <= FEW_FILES
    }
}

/// See [`FileSet::at`].
pub(in crate::store) enum AtPoint<'a> {
    Listed(std::slice::Iter<'a, Arc<LiveFile>>),
    Found(Search<'a>),
}

impl<'a> Iterator for AtPoint<'a> {
    type Item = &'a Arc<LiveFile>;

    fn next(&mut self) -> Option<&'a Arc<LiveFile>> {
        match self {
            AtPoint::Listed(files) => files.next(),
            AtPoint::Found(files) => files.next(),
        }
    }
}

impl Deref for FileSet {
    type Target = Vec<Arc<LiveFile>>;

    fn deref(&self) -> &Vec<Arc<LiveFile>> {
        steps::count(self.len);
        self.list.get_or_init(|| {
            let mut list = Vec::with_capacity(self.len);
            self.tree.for_each(&mut |file| list.push(file.clone()));
            list.sort_by_cached_key(|file: &Arc<LiveFile>| {
                (Reverse(file.sstable.stats().timestamps.map(|(_, newest)| newest)), file.meta.stamps.1)
            });
            list
        })
    }
}

impl<'a> IntoIterator for &'a FileSet {
    type Item = &'a Arc<LiveFile>;
    type IntoIter = std::slice::Iter<'a, Arc<LiveFile>>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}
