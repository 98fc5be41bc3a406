//! An immutable search tree over a table's SSTables, by token range and clustering range.
//!
//! It is a treap with path copying, so a change costs O(log n) and older views keep their trees. Each node has the
//! bounds of its subtree. A search visits only subtrees whose bounds match, best first, and can stop at any point.
//!
//! Files are sorted by their *pivot*, the token in their range with the most trailing zero bits, and then by their
//! least clustering key. Disjoint files are therefore in token order, and the time windows of one shard of the ring,
//! which share a pivot, are adjacent and in clustering order. The order affects only the cost of a search.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::{Direction, Slice, Timestamp, Token};
use uuid::Uuid;

use super::view::LiveFile;
use crate::store::steps;

/// The room that a search reserves at its first match. It holds about two candidates for each level that it descends.
const CANDIDATES: usize = 32;

#[derive(Clone, Default)]
pub(in crate::store) struct FileTree(Option<Arc<Node>>);

struct Node {
    entry: Arc<Entry>,
    left: FileTree,
    right: FileTree,
    /// The bounds of the whole subtree.
    bounds: Bounds,
}

struct Entry {
    file: Arc<LiveFile>,
    bounds: Bounds,
    pivot: Token,
    /// A hash of the ID. No node is below one with a lower priority, which keeps the tree balanced.
    priority: Token,
}

/// Inclusive bounds of the data in one or more files.
#[derive(Clone)]
pub(in crate::store) struct Bounds {
    pub(in crate::store) tokens: (Token, Token),
    /// The clustering range of the rows and range tombstones. Both bounds are empty for a file without any.
    clustering: (Bytes, Bytes),
    newest: Option<Timestamp>,
    /// Whether there is a partition deletion or a static row.
    has_headers: bool,
}

/// Selects files by their bounds.
#[derive(Clone, Copy)]
pub(in crate::store) struct Query<'a> {
    /// The token range, including both ends.
    pub(in crate::store) tokens: (Token, Token),
    /// The clustering ranges, ascending and disjoint. `None` matches any file.
    pub(in crate::store) slices: Option<&'a [Slice]>,
    /// Whether a file with a partition deletion or a static row matches regardless of `slices`.
    pub(in crate::store) wants_headers: bool,
}

/// The order in which a search returns files.
#[derive(Clone, Copy)]
pub(in crate::store) enum SearchOrder {
    /// By the highest timestamp, descending.
    Newest,
    /// By the first token.
    Tokens,
    /// By [`Bounds::start`].
    Rows(Direction),
}

/// The files that match a query, found on demand.
pub(in crate::store) struct Search<'a> {
    query: Query<'a>,
    order: SearchOrder,
    /// Files whose data is all older than this may be omitted.
    pub(in crate::store) since: Option<Timestamp>,
    candidates: BinaryHeap<Candidate<'a>>,
}

/// A node's own file or its whole subtree. The greatest candidate comes first.
struct Candidate<'a> {
    node: &'a Node,
    is_file: bool,
    order: SearchOrder,
}

impl FileTree {
    pub(in crate::store) fn with(&self, file: Arc<LiveFile>) -> FileTree {
        let entry = Arc::new(Entry::new(file));
        let (before, after) = self.split(&entry);
        let leaf = FileTree::node(&entry, FileTree::default(), FileTree::default());
        before.join(&leaf).join(&after)
    }

    pub(in crate::store) fn without(&self, file: Arc<LiveFile>) -> FileTree {
        let (before, after) = self.split(&Entry::new(file));
        before.join(&after)
    }

    /// The highest timestamp in any file.
    pub(in crate::store) fn newest(&self) -> Option<Timestamp> {
        self.0.as_ref()?.bounds.newest
    }

    /// Visits all files.
    pub(in crate::store) fn for_each(&self, visit: &mut impl FnMut(&Arc<LiveFile>)) {
        if let Some(node) = &self.0 {
            steps::count(1);
            node.left.for_each(visit);
            visit(&node.entry.file);
            node.right.for_each(visit);
        }
    }

    pub(in crate::store) fn search<'a>(&'a self, query: Query<'a>, order: SearchOrder) -> Search<'a> {
        let mut search = Search { query, order, since: None, candidates: BinaryHeap::new() };
        search.consider(self.0.as_deref(), false);
        search
    }

    fn node(entry: &Arc<Entry>, left: FileTree, right: FileTree) -> FileTree {
        steps::count(1);
        let children = [&left, &right].into_iter().filter_map(|child| child.0.as_deref());
        let bounds = children.fold(entry.bounds.clone(), |bounds, child| bounds.widened(&child.bounds));
        FileTree(Some(Arc::new(Node { entry: entry.clone(), left, right, bounds })))
    }

    /// The files before `at` and those after it.
    fn split(&self, at: &Entry) -> (FileTree, FileTree) {
        let Some(node) = &self.0 else { return (FileTree::default(), FileTree::default()) };
        match node.entry.key().cmp(&at.key()) {
            Ordering::Equal => (node.left.clone(), node.right.clone()),
            Ordering::Less => {
                let (before, after) = node.right.split(at);
                (FileTree::node(&node.entry, node.left.clone(), before), after)
            }
            Ordering::Greater => {
                let (before, after) = node.left.split(at);
                (before, FileTree::node(&node.entry, after, node.right.clone()))
            }
        }
    }

    /// All files of `after` must sort after those of `self`.
    fn join(&self, after: &FileTree) -> FileTree {
        match (&self.0, &after.0) {
            (None, _) => after.clone(),
            (_, None) => self.clone(),
            (Some(left), Some(right)) if left.entry.priority >= right.entry.priority => {
                FileTree::node(&left.entry, left.left.clone(), left.right.join(after))
            }
            (_, Some(right)) => FileTree::node(&right.entry, self.join(&right.left), right.right.clone()),
        }
    }
}

impl Entry {
    fn new(file: Arc<LiveFile>) -> Entry {
        let stats = file.sstable.stats();
        let tokens = stats.keys.as_ref().map(|(first, last)| (first.token(), last.token()));
        let (first, last) = tokens.unwrap_or((Token(i64::MAX), Token(i64::MIN)));
        let bounds = Bounds {
            tokens: (first, last),
            clustering: stats.clustering.clone().unwrap_or_default(),
            newest: stats.timestamps.map(|(_, newest)| newest),
            has_headers: stats.must_read,
        };

        let zeros = ((first.0 ^ last.0) as u64).checked_ilog2().unwrap_or(0);
        let pivot = Token((last.0 >> zeros) << zeros);
        let priority = Token::of(file.meta.id.as_bytes());
        Entry { file, bounds, pivot, priority }
    }

    fn key(&self) -> (Token, &[u8], Option<Timestamp>, Uuid) {
        (self.pivot, &self.bounds.clustering.0[..], self.bounds.newest, self.file.meta.id)
    }
}

impl Bounds {
    /// A read in this direction meets no row or range tombstone before this position.
    pub(in crate::store) fn start(&self, direction: Direction) -> &[u8] {
        match direction {
            Direction::Forward => &self.clustering.0[..],
            Direction::Reverse => &self.clustering.1[..],
        }
    }

    fn widened(mut self, other: &Bounds) -> Bounds {
        self.tokens = (self.tokens.0.min(other.tokens.0), self.tokens.1.max(other.tokens.1));
        if other.clustering.0 < self.clustering.0 {
            self.clustering.0 = other.clustering.0.clone();
        }
        if other.clustering.1 > self.clustering.1 {
            self.clustering.1 = other.clustering.1.clone();
        }
        self.newest = self.newest.max(other.newest);
        self.has_headers |= other.has_headers;
        self
    }

    fn matches(&self, query: &Query<'_>) -> bool {
        let (least, greatest) = &self.clustering;
        let meets = |slices: &[Slice]| {
            let next = slices.get(slices.partition_point(|slice| slice.end.bytes() <= least));
            next.is_some_and(|slice| slice.start.bytes() < greatest)
        };
        self.tokens.0 <= query.tokens.1
            && query.tokens.0 <= self.tokens.1
            && ((query.wants_headers && self.has_headers) || query.slices.is_none_or(meets))
    }
}

impl<'a> Search<'a> {
    /// The next file, if `is_due` accepts its bounds. The accepted bounds must form a prefix of the search's order.
    pub(in crate::store) fn next_if(&mut self, is_due: impl Fn(&Bounds) -> bool) -> Option<&'a Arc<LiveFile>> {
        while is_due(self.front()?) {
            let Candidate { node, is_file, .. } = self.candidates.pop()?;
            if is_file {
                return Some(&node.entry.file);
            }
            self.consider(Some(node), true);
            self.consider(node.left.0.as_deref(), false);
            self.consider(node.right.0.as_deref(), false);
        }
        None
    }

    /// Bounds that no remaining file precedes in the search's order; `None` if no file remains.
    pub(in crate::store) fn front(&self) -> Option<&'a Bounds> {
        self.candidates.peek().map(Candidate::bounds)
    }

    fn consider(&mut self, node: Option<&'a Node>, is_file: bool) {
        let Some(node) = node else { return };
        steps::count(1);
        let candidate = Candidate { node, is_file, order: self.order };
        let bounds = candidate.bounds();
        if bounds.newest >= self.since && bounds.matches(&self.query) {
            if self.candidates.capacity() == 0 {
                self.candidates.reserve_exact(CANDIDATES);
            }
            self.candidates.push(candidate);
        }
    }
}

impl<'a> Iterator for Search<'a> {
    type Item = &'a Arc<LiveFile>;

    fn next(&mut self) -> Option<&'a Arc<LiveFile>> {
        self.next_if(|_| true)
    }
}

impl<'a> Candidate<'a> {
    fn bounds(&self) -> &'a Bounds {
        let node = self.node;
        if self.is_file { &node.entry.bounds } else { &node.bounds }
    }
}

impl Ord for Candidate<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        let own = self.bounds();
        let others = other.bounds();
        let by_bounds = match self.order {
            SearchOrder::Newest => own.newest.cmp(&others.newest),
            SearchOrder::Tokens => others.tokens.0.cmp(&own.tokens.0),
            SearchOrder::Rows(direction) => direction.order(others.start(direction).cmp(own.start(direction))),
        };
        by_bounds.then(self.is_file.cmp(&other.is_file))
    }
}

impl PartialOrd for Candidate<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Candidate<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Candidate<'_> {}
