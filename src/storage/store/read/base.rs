//! The base of a table in an instant restore: the files of the backup that are not local yet. Reads merge them with
//! the local data.
//!
//! The base is part of the view, so a read sees a loaded file before it sees the base without it. Merging is
//! idempotent and a loading table purges nothing, so having both for a while is harmless.
//!
//! **Invariant:** a read of a vnode that is not local merges the base or fails. `admission.rs` enforces that.

use std::collections::BTreeSet;
use std::iter::Peekable;
use std::sync::Arc;

use parking_lot::Mutex;
use trefoil_model::codec::EncodedRow;
use trefoil_model::{
    Direction, Error, Fragment, Merge, PartitionKey, ReadCommand, ReadCost, Reserve, Result, ScanRange, Slice, Step,
    Stream, TableId, Token, TokenRange, Vnode,
};

use super::admission::vnodes_of;
use crate::sstable::{Access, FragmentStream, RowHash, Sstable, SstableMeta};
use crate::store::{Content, Store};

/// The data that a table lacks on this node.
pub struct Base {
    /// The vnodes that are not local.
    pub missing: BTreeSet<Vnode>,
    /// `None` until the plan has been read from the bucket.
    pub files: Option<Arc<dyn BaseFiles>>,
}

/// The files of a base. Reading them may block for as long as the bucket takes.
pub trait BaseFiles: Send + Sync {
    /// The extents that must be read for `tokens`, ordered by their first token. Opens no file.
    fn extents(&self, tokens: TokenRange) -> Vec<Extent>;

    /// Opens the file of an extent.
    fn open(&self, extent: &Extent) -> Result<Arc<Sstable>>;

    /// Whether the backup has a file of the index with this hash for the extent's file, not known to be damaged.
    fn has_index(&self, extent: &Extent, hash: u64) -> bool;

    /// Opens that index file, if `has_index` is true for it.
    fn open_index(&self, extent: &Extent, hash: u64) -> Result<Option<Arc<Sstable>>>;

    /// Stops using that index file, because it is damaged.
    fn discard_index(&self, extent: &Extent, hash: u64);

    /// Calls `work` with each number below `count`, possibly on several threads.
    fn in_parallel(&self, count: usize, work: &(dyn Fn(usize) + Sync));
}

/// A token range of one file. The file's other tokens must not be read: they may be a former owner's leftovers.
#[derive(Clone)]
pub struct Extent {
    /// Identifies the file to its [`BaseFiles`].
    pub index: usize,
    /// The description of the file.
    pub meta: SstableMeta,
    /// The tokens that may be read from the file.
    pub tokens: TokenRange,
}

impl Extent {
    pub(in crate::store) fn first_token(&self) -> Token {
        Token(self.tokens.after.map_or(i64::MIN, |after| after.0.saturating_add(1)))
    }
}

/// Keeps the first extent of each file.
pub(in crate::store) fn one_per_file(mut extents: Vec<Extent>) -> Vec<Extent> {
    let mut seen = BTreeSet::new();
    extents.retain(|extent| seen.insert(extent.index));
    extents
}

/// How a read treats vnodes that are not local.
#[derive(Clone, Copy)]
pub(in crate::store) enum IfMissing {
    /// The read fails.
    Refuse,
    /// The read merges the base, if it may block.
    Merge(Access),
    /// The read needs only the writes since the restore, which are local.
    Ignore,
}

impl Base {
    /// The files that a read of these vnodes must merge, if any.
    pub(in crate::store) fn admit(
        &self,
        table: TableId,
        (first, last): (Vnode, Vnode),
        if_missing: IfMissing,
    ) -> Result<Option<&Arc<dyn BaseFiles>>> {
        let Some(&vnode) = self.missing.range(first..=last).next() else { return Ok(None) };
        match (if_missing, &self.files) {
            (IfMissing::Ignore, _) => Ok(None),
            (IfMissing::Merge(Access::Disk), Some(files)) => Ok(Some(files)),
            (IfMissing::Merge(Access::CachedOnly), Some(_)) => Err(Error::NotCached),
            (IfMissing::Refuse, _) | (_, None) => Err(Error::NotLoaded { table, vnode }),
        }
    }
}

impl Store {
    /// Gives each loading table that `is_hydrating` a base, so that none of it can be read before it is attached, and
    /// removes the base of each complete table. Call it after opening the store and after `TableLifecycle::set_tables`.
    pub fn follow_bases(&self, is_hydrating: impl Fn(TableId) -> bool) {
        let _manifest = self.manifest.lock();
        for (id, table) in self.memory.tables.load().iter() {
            match (table.spec().content, table.view().base.is_some()) {
                (Content::Whole, true) => table.change_view(|view| view.with_base(None)),
                (Content::Loading, false) if is_hydrating(*id) => {
                    let missing = (0..self.identity.vnode_bits.count()).map(Vnode).collect();
                    table.change_view(|view| view.with_base(Some(Base { missing, files: None })));
                }
                _ => {}
            }
        }
    }

    /// Replaces the base of a loading table. All data that `base` omits must be live. A base without files does not
    /// replace one that has them.
    pub fn attach_base(&self, id: TableId, base: Base) -> Result<()> {
        let _manifest = self.manifest.lock();
        let table = self.memory.tables.load().get(&id).cloned().ok_or(Error::UnknownTable { table: id })?;
        if table.spec().content != Content::Loading {
            return Err(Error::invalid(format!("table {}", table.spec().label.table), "it is not being restored"));
        }

        if base.files.is_some() || table.view().base.as_ref().is_none_or(|present| present.files.is_none()) {
            table.change_view(|view| view.with_base(Some(base)));
        }
        Ok(())
    }

    /// Whether the table is being loaded without a base, so that a read of it would silently miss data.
    pub fn is_partial(&self, table: TableId) -> bool {
        // Check twice, because the load may end and the base be removed in between.
        self.is_loading(table)
            && self.memory.view_of(table).is_none_or(|view| view.base.is_none())
            && self.is_loading(table)
    }

    /// Whether the table has a base with which all its vnodes can be read.
    pub fn is_attached(&self, table: TableId) -> bool {
        let is_usable = |base: &Arc<Base>| base.files.is_some() || base.missing.is_empty();
        self.memory.view_of(table).is_some_and(|view| view.base.as_ref().is_some_and(is_usable))
    }

    /// Whether a read may have to wait for a bucket.
    pub fn needs_base(&self, command: &ReadCommand) -> bool {
        let Some(base) = self.memory.view_of(command.table).and_then(|view| view.base.clone()) else { return false };
        let asked = vnodes_of(command, self.identity.vnode_bits);
        asked.is_some_and(|(first, last)| base.missing.range(first..=last).next().is_some())
    }
}

/// The streams of one partition, as by [`Sstable::partition`]. The files are searched concurrently.
pub(in crate::store) fn partition(
    files: &dyn BaseFiles,
    key: &PartitionKey,
    slices: &[Slice],
    rows: &[RowHash],
    direction: Direction,
) -> Result<Vec<FragmentStream>> {
    let extents = files.extents(tokens_between(key.token(), key.token()));
    let found: Mutex<Result<Vec<FragmentStream>>> = Mutex::new(Ok(Vec::new()));
    files.in_parallel(extents.len(), &|at| {
        if found.lock().is_err() {
            return;
        }
        let stream = files.open(&extents[at]).and_then(|sstable| {
            sstable.partition(key, slices, rows, direction, Access::Disk, &mut ReadCost::default())
        });

        let mut found = found.lock();
        match stream {
            Ok(stream) => {
                if let Ok(streams) = &mut *found {
                    streams.extend(stream.map(|stream| stream.fragments));
                }
            }
            Err(error) => *found = Err(error),
        }
    });
    found.into_inner()
}

/// The merged partitions of a range, as by [`Sstable::scan`]. A file is opened only when the stream reaches it.
pub(in crate::store) fn scan(
    files: &Arc<dyn BaseFiles>,
    range: &ScanRange,
    slices: &[Slice],
    direction: Direction,
) -> FragmentStream {
    let resumed = range.after.as_ref().and_then(|(token, _)| token.0.checked_sub(1).map(Token));
    let extents = files.extents(TokenRange { after: range.tokens.after.max(resumed), up_to: range.tokens.up_to });
    let unopened = Unopened {
        files: files.clone(),
        extents: extents.into_iter().peekable(),
        range: range.clone(),
        slices: slices.to_vec(),
        direction,
    };
    Box::new(BaseScan { merge: Merge::new(Vec::new(), direction), unopened })
}

/// The tokens from `first` to `last`, both included.
pub fn tokens_between(first: Token, last: Token) -> TokenRange {
    TokenRange { after: first.0.checked_sub(1).map(Token), up_to: Some(last) }
}

struct BaseScan {
    merge: Merge<EncodedRow, FragmentStream>,
    unopened: Unopened,
}

impl Stream<EncodedRow> for BaseScan {
    fn next(&mut self) -> Result<Option<Fragment<EncodedRow>>> {
        loop {
            match self.merge.step_with(&mut self.unopened)? {
                Step::Fragment(fragment) => return Ok(Some(fragment)),
                Step::Passed(_) | Step::PassedPartition(_) => {}
                Step::End => return Ok(None),
            }
        }
    }

    fn cost(&self) -> ReadCost {
        self.merge.cost()
    }
}

struct Unopened {
    files: Arc<dyn BaseFiles>,
    extents: Peekable<std::vec::IntoIter<Extent>>,
    range: ScanRange,
    slices: Vec<Slice>,
    direction: Direction,
}

impl Reserve<FragmentStream> for Unopened {
    fn due_at_partition(&mut self, key: Option<&PartitionKey>) -> Result<Option<FragmentStream>> {
        let is_due = |extent: &Extent| key.is_none_or(|key| extent.tokens.after < Some(key.token()));
        while let Some(extent) = self.extents.next_if(is_due) {
            let sstable = self.files.open(&extent)?;
            let range = ScanRange { after: self.range.after.clone(), tokens: extent.tokens };
            if sstable.may_matter_to_scan(&range, &self.slices) {
                return sstable.scan(range, &self.slices, self.direction, Access::Disk).map(Some);
            }
        }
        Ok(None)
    }
}
