//! Reads a table as of a point in time, directly from the bucket.
//!
//! ```text
//!   files(range)      SSTables of the selected replicas, merged vnode by vnode     ┐
//!   records(range)    their log records with an HLC timestamp up to that time      ├─ rows(range), in runs
//! ```
//!
//! Use it only from threads that may block, outside any async runtime. Only the SSTable blocks in the range are read;
//! logs are read in full on each call. An open SSTable holds read-ahead windows, and up to format 3 its index and
//! filter, so it stays open only while in use and is shared by concurrent readers.

pub(super) mod bypass;
pub(super) mod file_window;
pub(super) mod partitions;
pub(super) mod runs;
pub(super) mod undo;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use trefoil_backup::objects::StoredFile;
use trefoil_backup::restore::adapter::Adapter;
use trefoil_backup::restore::batches::BatchParts;
use trefoil_backup::restore::hazards::DoubtfulCell;
use trefoil_backup::restore::salvage::{ChunkRun, salvaged_records};
use trefoil_backup::restore::{Extract, TableCopies, both, has_records_through, vnodes_in};
use trefoil_model::codec::{CheckedRecord, EncodedRow};
use trefoil_model::{
    Corrupt, Direction, Error, Fragment, KeyspaceId, Merge, NodeId, Result, ScanRange, Slice, Stamp, Stream, TableId,
    TokenRange, Vnode, VnodeBits,
};
use trefoil_storage::sstable::{Access, BlockCache, FragmentStream, Sstable};
use uuid::Uuid;

use self::file_window::FileWindow;
use super::{AT_ONCE, Moment, Repository, core_error};
use crate::{Ahead, ObjectFiles, Whereabouts};

/// The total size of the read-ahead windows of the open files.
const AHEAD_BYTES: u64 = 256 << 20;

/// The largest window of one file, in bytes.
const WINDOW_BYTES_MAX: u64 = 8 << 20;

/// The size of the block cache. Every block is read once, but each vnode needs the root and a leaf of its files again;
/// this holds those of about 600 files.
const CACHE_BYTES: u64 = 32 << 20;

/// A reader of one table at a point in time.
pub struct TableAt {
    pub(super) repository: Repository,
    pub(super) runtime: Handle,
    pub(super) moment: Arc<Moment>,
    pub(super) table: TableId,
    /// The nodes whose copies suffice, by vnode.
    pub(super) copies: TableCopies,
    objects: ObjectFiles,
    /// The same objects, for callers that copy the files, a few at a time.
    copied: ObjectFiles,
    /// The SSTables that are in use, shared by their readers.
    open: Mutex<BTreeMap<Uuid, Weak<Sstable>>>,
    cache: Arc<BlockCache>,
    /// Encoded mutations that [`TableAt::rows`] adds.
    pub(super) batch_parts: Vec<Bytes>,
    /// If this table is an origin, the log chunks whose writes its load has salvaged.
    pub(super) salvage: Vec<ChunkRun>,
    /// The data that was loaded into the table, and that its backup lacks.
    pub(super) origins: Vec<Arc<TableAt>>,
    /// If this table is itself an origin, the tokens that are read.
    pub(super) only: Option<Vec<TokenRange>>,
    pub(super) adapter: Adapter,
    /// The number of tables that share its memory limits: this one and those that it is merged with.
    pub(super) readers: usize,
    /// The cells that must not be written to a live table.
    pub(super) doubtful: Vec<DoubtfulCell>,
    /// Later log records are left out.
    records_through: Stamp,
}

impl TableAt {
    /// A reader of `table` in `keyspace` at `moment`. Requests run on `runtime`. It does not check whether the point in
    /// time may be trusted.
    pub fn new(
        repository: &Repository,
        moment: &Arc<Moment>,
        (keyspace, table): (KeyspaceId, TableId),
        runtime: Handle,
    ) -> TableAt {
        let files: Vec<&StoredFile> = moment.point().files_of(table).map(|(_, file)| file).collect();
        let window = window_bytes(files.len());
        let whereabouts = |file: &&StoredFile| {
            let whereabouts = Whereabouts { key: file.key(), bytes: file.meta.bytes };
            (PathBuf::from(file.key()), whereabouts)
        };
        let objects = || ObjectFiles::new(repository.store().clone(), runtime.clone(), files.iter().map(whereabouts));

        TableAt {
            objects: objects().with_window(window),
            copied: objects(),
            repository: repository.clone(),
            runtime,
            moment: moment.clone(),
            table,
            copies: TableCopies::new(moment.point(), (keyspace, table)),
            open: Mutex::default(),
            cache: Arc::new(BlockCache::new(CACHE_BYTES)),
            batch_parts: Vec::new(),
            salvage: Vec::new(),
            origins: Vec::new(),
            only: None,
            adapter: Adapter::default(),
            readers: 1,
            doubtful: Vec::new(),
            records_through: moment.at,
        }
    }

    /// Makes [`TableAt::rows`] and a reader of partitions complete the logged batches that were open at the time.
    #[must_use]
    pub fn completing(mut self, parts: &BatchParts) -> TableAt {
        self.batch_parts = parts.of_table(self.table);
        self
    }

    /// Leaves out the log records after the backup's cut, for a caller that reads them itself. Origins are still read
    /// in full.
    #[must_use]
    pub fn without_later_records(self) -> TableAt {
        TableAt { records_through: self.moment.manifest.cut, ..self }
    }

    /// Sizes the read-ahead for a caller that merges at most `merges` small groups of vnodes at once. Only their files
    /// share the memory then, not all of the table's, which would leave 64 KiB per request at 16,000 files.
    #[must_use]
    pub fn with_merges(mut self, merges: usize) -> TableAt {
        let point = self.moment.point();
        let open = point.files_of(self.table).count().min(merges * point.files_per_vnode_max(self.table));
        self.objects = self.objects.with_window(window_bytes(open));
        self
    }

    /// Whether its point in time is from a [lean](Repository::lean) repository.
    pub(super) fn is_lean(&self) -> bool {
        !self.moment.findings.lean_runs.is_empty()
    }

    /// Limits a reader to an equal share of the memory of `readers` tables.
    pub(super) fn sharing_memory(mut self, readers: usize) -> TableAt {
        self.readers = readers;
        if self.is_lean() {
            self.cache = Arc::new(BlockCache::new(CACHE_BYTES / readers as u64));
        }
        self
    }

    /// The point in time that is read.
    pub fn moment(&self) -> &Arc<Moment> {
        &self.moment
    }

    /// Returns the number of bytes fetched from SSTables so far, and the number of requests.
    pub fn fetched(&self) -> (u64, u64) {
        let ((bytes, requests), (more, more_requests)) = (self.objects.fetched(), self.copied.fetched());
        let origins = self.origins.iter().map(|origin| origin.fetched());
        origins.fold((bytes + more, requests + more_requests), |sum, next| (sum.0 + next.0, sum.1 + next.1))
    }

    /// The merged contents of the SSTables for the tokens in `range`. All of that data is from before the backup's cut.
    pub fn files(self: &Arc<Self>, range: TokenRange) -> FragmentStream {
        let vnodes = vnodes_in(self.bits(), range);
        let window = self.is_lean().then(FileWindow::new);
        Box::new(ByVnode {
            table: self.clone(),
            range,
            vnodes,
            window,
            open: BTreeMap::new(),
            present: None,
            failed: None,
        })
    }

    /// Opens the files that are read for `ranges`. They stay open while the result is held.
    pub fn open_files(&self, ranges: &[TokenRange]) -> Result<Vec<Arc<Sstable>>> {
        let wanted: BTreeSet<Vnode> = ranges.iter().flat_map(|range| vnodes_in(self.bits(), *range)).collect();
        let is_read = |node: &NodeId, vnode: &Vnode| self.copies.of(*vnode).contains(node);
        let overlaps = |node: NodeId, file: &StoredFile, vnode: Vnode| {
            self.moment.point().may_overlap(node, file, self.bits().range(vnode))
        };
        let files: Vec<_> = self
            .moment
            .point()
            .files_of(self.table)
            .filter(|(node, file)| wanted.iter().any(|vnode| is_read(node, vnode) && overlaps(*node, file, *vnode)))
            .collect();
        self.open_all(files.iter().map(|(_, file)| *file).collect())
    }

    /// Opens files concurrently, because each takes a few sequential requests. The first failure stops the rest.
    pub(super) fn open_all(&self, mut files: Vec<&StoredFile>) -> Result<Vec<Arc<Sstable>>> {
        let mut open: Vec<Arc<Sstable>> = Vec::with_capacity(files.len());
        files.retain(|file| {
            let present = self.present(file);
            let is_missing = present.is_none();
            open.extend(present);
            is_missing
        });

        let next = AtomicUsize::new(0);
        let opened = Mutex::new(open);
        let failure: Mutex<Option<Error>> = Mutex::default();
        let work = || {
            while let Some(file) = files.get(next.fetch_add(1, Ordering::Relaxed)) {
                match self.unless_lost(file) {
                    Ok(sstable) => opened.lock().extend(sstable),
                    Err(error) => {
                        next.store(files.len(), Ordering::Relaxed);
                        *failure.lock() = Some(error);
                    }
                }
            }
        };

        std::thread::scope(|scope| {
            for _ in 1..AT_ONCE.min(files.len()) {
                scope.spawn(work);
            }
            work();
        });
        failure.into_inner().map_or_else(|| Ok(opened.into_inner()), Err)
    }

    /// Passes to `take` every log record of the table in `range` that is not later than the point in time and not
    /// already in the SSTables. The records come in no particular order, and once for each copy that is read.
    pub fn records(&self, range: TokenRange, mut take: impl FnMut(CheckedRecord) -> Result<()>) -> Result<()> {
        let in_range = |record: CheckedRecord| if range.contains(record.token()) { take(record) } else { Ok(()) };
        self.records_of(&self.copies.nodes(&[range]), &|| Ok(()), in_range)
    }

    /// As `records`, for all tokens whose copies are read from `nodes`. `check` is called before each log chunk.
    pub(super) fn records_of(
        &self,
        nodes: &BTreeSet<NodeId>,
        check: &dyn Fn() -> Result<()>,
        mut take: impl FnMut(CheckedRecord) -> Result<()>,
    ) -> Result<()> {
        let fetch = |node: NodeId, number: u64| {
            check()?;
            self.runtime.block_on(self.repository.chunk(node, number)).map_err(|error| core_error(&error))
        };
        let mut read = |node: NodeId, number: u64| -> Result<()> {
            let chunk = fetch(node, number)?;
            chunk
                .for_each(|logged| {
                    let is_wanted = logged.record.table() == self.table
                        && logged.record.stamp() <= self.records_through
                        && self.copies.includes(self.moment.point(), node, &logged);
                    if is_wanted { take(logged.record) } else { Ok(()) }
                })
                .map_err(|error| error.in_file(Path::new(&chunk.head.key()), 0))
        };

        for (node, source) in self.moment.sources.iter().filter(|(node, _)| nodes.contains(node)) {
            if let Some(runs) = self.moment.findings.lean_runs.get(node) {
                runs.iter().flat_map(Clone::clone).try_for_each(|number| read(*node, number))?;
            } else {
                let mut heads = source.chunks.iter().filter(|head| has_records_through(head, self.records_through));
                heads.try_for_each(|head| read(*node, head.number))?;
            }
        }

        let mut take_own = |record: CheckedRecord| if record.table() == self.table { take(record) } else { Ok(()) };
        for run in &self.salvage {
            for number in run.first..=run.last {
                salvaged_records(&fetch(run.node, number)?, self.moment.manifest.cut, &mut take_own)?;
            }
        }
        Ok(())
    }

    /// Whether one copy suffices for each vnode of these tokens.
    pub fn needs_no_merge(&self, tokens: TokenRange) -> bool {
        self.copies.needs_no_merge(tokens)
    }

    /// The nodes whose logs of these tokens are read.
    pub fn nodes(&self, tokens: &[TokenRange]) -> BTreeSet<NodeId> {
        self.copies.nodes(tokens)
    }

    /// The parts of files that make up these tokens, which [need no merge](TableAt::needs_no_merge), ascend and do not
    /// overlap. Some files may hold none of them.
    pub fn extracts(&self, tokens: &[TokenRange]) -> Vec<Extract> {
        self.copies.extracts(self.moment.point(), tokens)
    }

    /// Opens the file of an extract. It stays open while the result is held.
    pub fn open(&self, extract: &Extract) -> Result<Arc<Sstable>> {
        self.open_in(&self.copied, &extract.file).map(Arc::new)
    }

    /// Fetches the byte ranges `parts` of an extract's file, and prefetches the next few.
    pub fn fetch(&self, extract: &Extract, parts: Vec<Range<u64>>) -> Result<Ahead> {
        self.copied.ahead(&PathBuf::from(extract.file.key()), parts)
    }

    pub(super) fn bits(&self) -> VnodeBits {
        self.moment.vnode_bits()
    }

    /// Returns a scan of each SSTable of a vnode, and adds the files to `open` to keep them open.
    fn copies_of(
        &self,
        vnode: Vnode,
        range: TokenRange,
        open: &mut BTreeMap<Uuid, Arc<Sstable>>,
    ) -> Result<Vec<FragmentStream>> {
        let tokens = both(self.bits().range(vnode), range);
        let mut sources = Vec::new();
        for file in self.copies.files(self.moment.point(), vnode, range) {
            let Some(sstable) = self.unless_lost(file)? else { continue };
            sources.extend(self.scan(file, &sstable, tokens)?);
            open.insert(file.meta.id, sstable);
        }
        Ok(sources)
    }

    /// Scans a file for `tokens`. Returns `None` if the file has none of them.
    pub(super) fn scan(
        &self,
        file: &StoredFile,
        sstable: &Arc<Sstable>,
        tokens: TokenRange,
    ) -> Result<Option<FragmentStream>> {
        let scan = ScanRange { after: None, tokens };
        if self.skips_damage_in(file) {
            Ok(Some(sstable.scan_intact(vec![tokens])?))
        } else if sstable.may_matter_to_scan(&scan, &[Slice::all()]) {
            Ok(Some(sstable.scan(scan, &[Slice::all()], Direction::Forward, Access::Disk)?))
        } else {
            Ok(None)
        }
    }

    /// As [`TableAt::unless_lost`], for a file that the point in time does not list. Its window is sized for `open`
    /// open files.
    pub(super) fn open_unlisted(&self, file: &StoredFile, open: usize) -> Result<Option<Arc<Sstable>>> {
        let object = self.objects.sibling(Whereabouts { key: file.key(), bytes: file.meta.bytes });
        match self.open_in(&object.with_window(window_bytes(open * self.readers)), file) {
            Err(Error::Corrupt(_)) if self.skips_damage_in(file) => Ok(None),
            opened => Ok(Some(Arc::new(opened?))),
        }
    }

    /// Whether only the intact blocks of a file are read.
    pub fn skips_damage_in(&self, file: &StoredFile) -> bool {
        !self.repository.skipped().is_empty() && self.repository.skipped().contains(&file.key())
    }

    /// Opens a file. Returns `None` if its damage is skipped and leaves nothing to read.
    pub fn unless_lost(&self, file: &StoredFile) -> Result<Option<Arc<Sstable>>> {
        match self.sstable(file) {
            Err(Error::Corrupt(_)) if self.skips_damage_in(file) => Ok(None),
            opened => opened.map(Some),
        }
    }

    /// The SSTable of `file`, if it is already open.
    fn present(&self, file: &StoredFile) -> Option<Arc<Sstable>> {
        self.open.lock().get(&file.meta.id).and_then(Weak::upgrade)
    }

    pub(super) fn sstable(&self, file: &StoredFile) -> Result<Arc<Sstable>> {
        if let Some(sstable) = self.present(file) {
            return Ok(sstable);
        }

        let sstable = Arc::new(self.open_in(&self.objects, file)?);
        let mut open = self.open.lock();
        // Another thread may have opened it meanwhile.
        if let Some(sooner) = open.get(&file.meta.id).and_then(Weak::upgrade) {
            return Ok(sooner);
        }

        open.retain(|_, sstable| sstable.strong_count() > 0);
        open.insert(file.meta.id, Arc::downgrade(&sstable));
        Ok(sstable)
    }

    fn open_in(&self, objects: &ObjectFiles, file: &StoredFile) -> Result<Sstable> {
        let path = PathBuf::from(file.key());
        let sstable = Sstable::open(objects, &path, self.cache.clone())?;
        if sstable.id() != file.meta.id || sstable.stats().table != self.table {
            let reason = "the SSTable does not match the backup's listing";
            return Err(Corrupt::new("SSTable", reason).at(&path, 0).into());
        }
        Ok(sstable)
    }
}

/// The size of each read-ahead window when this many files are open.
fn window_bytes(files: usize) -> u64 {
    (AHEAD_BYTES / files.max(1) as u64).min(WINDOW_BYTES_MAX)
}

/// Streams the merged SSTables of one vnode after the other.
struct ByVnode<V> {
    table: Arc<TableAt>,
    range: TokenRange,
    vnodes: V,
    /// The current window of files, if the point in time is lean.
    window: Option<FileWindow>,
    /// The files that were read so far: most hold something of the next vnode too.
    open: BTreeMap<Uuid, Arc<Sstable>>,
    present: Option<Merge<EncodedRow, FragmentStream>>,
    failed: Option<Error>,
}

impl<V: Iterator<Item = Vnode>> ByVnode<V> {
    fn step(&mut self) -> Result<Option<Fragment<EncodedRow>>> {
        loop {
            if let Some(present) = &mut self.present
                && let Some(fragment) = present.next()?
            {
                return Ok(Some(fragment));
            }

            self.present = None;
            let Some(vnode) = self.vnodes.next() else { return Ok(None) };
            let scans = match &mut self.window {
                Some(window) => window.scans(&self.table, vnode, self.range)?,
                None => self.table.copies_of(vnode, self.range, &mut self.open)?,
            };
            self.present = Some(Merge::new(scans, Direction::Forward));
        }
    }
}

impl<V: Iterator<Item = Vnode>> Stream<EncodedRow> for ByVnode<V> {
    fn next(&mut self) -> Result<Option<Fragment<EncodedRow>>> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        self.step().inspect_err(|error| self.failed = Some(error.clone()))
    }
}
