//! Reads a list of partitions as of a point in time, in token order and in groups.
//!
//! The logs are read once for as many keys as their records fit into memory. A backup does not list the tokens of its
//! SSTables, so each is opened once to learn them, and then stays open only while it spans a key of the current group.
//! Like all of [`TableAt`], this is for threads that may block.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use trefoil_backup::objects::StoredFile;
use trefoil_backup::restore::adapter::Adapter;
use trefoil_backup::restore::hazards::DoubtfulCell;
use trefoil_backup::restore::partitions::Backdating;
use trefoil_model::codec::{CheckedRecord, EncodedRow};
use trefoil_model::cold::CollectMap;
use trefoil_model::{Direction, Merge, NodeId, PartitionKey, ReadCost, Result, Slice, Token, TokenRange};
use trefoil_storage::memtable::Memtable;
use trefoil_storage::memtable::window::Window;
use trefoil_storage::sstable::{Access, FragmentStream, Sstable};

use super::runs::Run;
use crate::repository::TableAt;

/// The maximum number of partitions in one group.
const GROUP_PARTITIONS: usize = 32;

/// The number of files that are opened at once to learn their token ranges.
const SURVEY_FILES: usize = 64;

/// The partitions of a table that remain to be read.
pub struct PartitionReader {
    table: Arc<TableAt>,
    keys: Vec<PartitionKey>,
    /// The index of the next key.
    next: usize,
    pub(in crate::repository) run_bytes: u64,
    /// The log records of the keys from `next` up to `logs_end`.
    logs: Arc<Memtable>,
    logs_end: usize,
    /// The first windows of those keys whose records do not fit into `logs`.
    wide: Vec<Arc<Window>>,
    /// Whether the logs that were read have a write to any partition of the table that lags the clock.
    has_lagging_writes: bool,
    /// The files of the nodes whose copies were needed so far.
    spans: BTreeMap<NodeId, Vec<Span>>,
    /// Keeps the files of the last group open, since the next one needs most of them.
    open: Vec<Arc<Sstable>>,
    /// The reader of each origin, and the partitions that it has read ahead.
    origins: Vec<(PartitionReader, VecDeque<PartitionAt>)>,
}

/// A file, with its first and last token.
struct Span {
    file: StoredFile,
    first: Token,
    last: Token,
}

/// One partition, which can be read any number of times.
pub struct PartitionAt {
    key: PartitionKey,
    files: Vec<Arc<Sstable>>,
    /// Further files, of which only the intact blocks are read.
    damaged: Vec<Arc<Sstable>>,
    logs: Arc<Memtable>,
    /// If its records did not fit into `logs`: their first window, and the table from which the others are read.
    wide: Option<(Arc<Window>, Arc<TableAt>)>,
    origins: Vec<PartitionAt>,
    doubtful: Vec<DoubtfulCell>,
    adapter: Adapter,
    has_lagging_writes: bool,
}

impl PartitionReader {
    /// A reader of `keys`, which must strictly ascend.
    pub fn new(table: Arc<TableAt>, keys: Vec<PartitionKey>) -> PartitionReader {
        let logs = Arc::new(Memtable::new());
        let spans = BTreeMap::new();
        let of_origin = |origin: &Arc<TableAt>| {
            let keys = keys.iter().filter(|key| origin.reads(key.token())).cloned().collect();
            (PartitionReader::new(origin.clone(), keys), VecDeque::new())
        };
        let origins = table.origins.iter().map(of_origin).collect();
        let run_bytes = table.run_bytes();
        PartitionReader {
            table,
            keys,
            next: 0,
            run_bytes,
            logs,
            logs_end: 0,
            wide: Vec::new(),
            has_lagging_writes: false,
            spans,
            open: Vec::new(),
            origins,
        }
    }

    /// The next partitions; none at the end. `check` is called between requests, and its error ends the call.
    pub fn next_group(&mut self, check: &dyn Fn() -> Result<()>) -> Result<Vec<PartitionAt>> {
        if self.next == self.keys.len() {
            return Ok(Vec::new());
        }
        if self.next == self.logs_end {
            self.load_logs(check)?;
        }

        let keys = self.keys[self.next..self.logs_end.min(self.next + GROUP_PARTITIONS)].to_vec();
        for node in self.sources_of(&keys) {
            if !self.spans.contains_key(&node) {
                self.survey(node, &keys, check)?;
            }
        }

        let needed = keys.iter().flat_map(|key| self.files_of(key.token()));
        let needed: BTreeMap<_, &StoredFile> = needed.map(|file| (file.meta.id, file)).collect_map();
        let open = self.table.open_all(needed.into_values().collect())?;
        self.open = open;
        self.next += keys.len();

        let partition = |key: PartitionKey| -> Result<PartitionAt> {
            let mut files = Vec::new();
            let mut damaged = Vec::new();
            for file in self.files_of(key.token()) {
                let list = if self.table.skips_damage_in(file) { &mut damaged } else { &mut files };
                list.extend(self.table.unless_lost(file)?);
            }

            let window = self.wide.iter().find(|window| *window.key() == key);
            Ok(PartitionAt {
                wide: window.map(|window| (window.clone(), self.table.clone())),
                doubtful: self.table.doubtful.iter().filter(|cell| cell.is_in_partition(&key)).cloned().collect(),
                key,
                files,
                damaged,
                logs: self.logs.clone(),
                origins: Vec::new(),
                adapter: self.table.adapter.clone(),
                has_lagging_writes: self.has_lagging_writes,
            })
        };
        let mut group: Vec<PartitionAt> = keys.into_iter().map(partition).collect::<Result<_>>()?;

        for (reader, ahead) in &mut self.origins {
            for partition in &mut group {
                if !reader.table.reads(partition.key.token()) {
                    continue;
                }
                if ahead.is_empty() {
                    ahead.extend(reader.next_group(check)?);
                }
                partition.origins.extend(ahead.pop_front());
            }
        }
        Ok(group)
    }

    /// The nodes whose SSTables of a token are read.
    fn sources(&self, token: Token) -> &[NodeId] {
        self.table.copies.of(self.table.bits().vnode(token))
    }

    fn sources_of(&self, keys: &[PartitionKey]) -> BTreeSet<NodeId> {
        keys.iter().flat_map(|key| self.sources(key.token())).copied().collect()
    }

    fn files_of(&self, token: Token) -> impl Iterator<Item = &StoredFile> {
        let spans = self.sources(token).iter().filter_map(move |node| self.spans.get(node)).flatten();
        spans.filter(move |span| span.contains(token)).map(|span| &span.file)
    }

    /// Loads the records of at least the next key.
    fn load_logs(&mut self, check: &dyn Fn() -> Result<()>) -> Result<()> {
        self.logs = Arc::new(Memtable::new());
        self.wide.clear();
        let keys = &self.keys[self.next..];
        let mut run = Run::new(TokenRange::ALL, self.run_bytes);

        let take = |record: CheckedRecord| {
            self.has_lagging_writes = self.has_lagging_writes || Backdating::lags(&record)?;
            match keys.binary_search_by_key(&record.token(), PartitionKey::token) {
                Ok(_) => run.take(&record),
                Err(_) => Ok(()),
            }
        };

        let logs = keys.iter().flat_map(|key| self.table.copies.logs_of(self.table.bits().vnode(key.token())));
        self.table.records_of(&logs.copied().collect(), check, take)?;

        self.logs = run.take_memtable(&self.table)?;
        // A read of a wide partition holds its current window beside the first.
        self.wide = run.take_windows(&self.table, self.run_bytes / 2, check)?;
        self.logs_end = self.next + keys.partition_point(|key| run.next.is_none_or(|next| key.token() < next));
        Ok(())
    }

    /// Learns the tokens of a node's files. Those without bounds in its part are opened, and stay open if they span
    /// one of `keys`.
    fn survey(&mut self, node: NodeId, keys: &[PartitionKey], check: &dyn Fn() -> Result<()>) -> Result<()> {
        let table = self.table.clone();
        let stored = table.moment.sources.get(&node).into_iter().flat_map(|source| &source.part.files);
        let sections = table.moment.sources.get(&node).map(|source| &source.part.sections);
        let mut spans = Vec::new();
        let mut files = Vec::new();
        for file in stored.filter(|file| file.meta.table == table.table) {
            match sections.and_then(|sections| sections.token_bounds.get(&file.meta.id)) {
                Some(&(first, last)) => spans.push(Span { file: file.clone(), first, last }),
                None => files.push(file),
            }
        }

        for chunk in files.chunks(SURVEY_FILES) {
            check()?;
            let _open = table.open_all(chunk.to_vec())?;
            for file in chunk.iter().copied() {
                let Some(sstable) = table.unless_lost(file)? else { continue };
                let Some((first, last)) = &sstable.stats().keys else { continue };
                let span = Span { file: file.clone(), first: first.token(), last: last.token() };
                if keys.iter().any(|key| span.contains(key.token())) {
                    self.open.push(sstable.clone());
                }
                spans.push(span);
            }
        }

        self.spans.insert(node, spans);
        Ok(())
    }
}

impl Span {
    fn contains(&self, token: Token) -> bool {
        (self.first..=self.last).contains(&token)
    }
}

impl PartitionAt {
    /// The partition's cells that may have a corrupted value, which must not be written to a live table.
    pub fn doubtful_cells(&self) -> &[DoubtfulCell] {
        &self.doubtful
    }

    /// The partition's key.
    pub fn key(&self) -> &PartitionKey {
        &self.key
    }

    /// Whether the logs after the backup show a write to its table that is dated long before its arrival.
    pub fn has_lagging_writes(&self) -> bool {
        self.has_lagging_writes || self.origins.iter().any(PartitionAt::has_lagging_writes)
    }

    /// Reads the partition's fragments, tombstones included.
    pub fn read(&self) -> Result<Merge<EncodedRow, FragmentStream>> {
        self.read_slices(&[Slice::all()])
    }

    /// Reads the partition's header, and at least the fragments in `slices`, which must ascend and not touch.
    pub fn read_slices(&self, slices: &[Slice]) -> Result<Merge<EncodedRow, FragmentStream>> {
        let mut cost = ReadCost::default();
        let mut sources: Vec<FragmentStream> = Vec::new();
        sources.extend(self.logs.partition(&self.key, slices, Direction::Forward)?);
        sources.extend(self.wide.as_ref().map(|(first, table)| table.wide_rows(first.clone())));
        for file in &self.files {
            let found = file.partition(&self.key, slices, &[], Direction::Forward, Access::Disk, &mut cost)?;
            sources.extend(found.map(|found| found.fragments));
        }
        for file in &self.damaged {
            sources.push(file.partition_intact(&self.key)?);
        }
        for origin in &self.origins {
            sources.push(Box::new(origin.read_slices(slices)?));
        }

        Ok(Merge::new(sources.into_iter().map(|rows| self.adapter.apply(rows)).collect(), Direction::Forward))
    }
}
