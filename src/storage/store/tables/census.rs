//! Estimates a table's rows and partitions, and finds its largest partitions, without reading a block of data.
//!
//! The counts come from memory. Large partitions are found in two steps: the samples of all files' indexes and the
//! memtables nominate some tokens, and those are then looked up in the indexes. Only the result of a lookup is
//! reported, because files of equal layout mislead the samples.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use trefoil_model::cold::ColdSort;
use trefoil_model::{PartitionKey, Result, TableId, Token, Vnode, VnodeBits};

use super::file_set::FileSet;
use super::view::LiveFile;
use crate::sstable::{BLOCK_BYTES, VnodeContents};
use crate::store::Store;
use crate::store::compaction::survey::Survey;

/// Smaller partitions are not reported: an index cannot measure them.
const LARGE_BYTES_MIN: u64 = 4 * BLOCK_BYTES as u64;

/// A partition is looked up in this many files in which it seems largest, and in as many again as a sample of the
/// others.
const FILES_MEASURED: usize = 16;

/// The approximate contents of a table on one node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TableEstimate {
    /// The number of live SSTables.
    pub sstables: u64,
    /// The size of the live SSTables, in bytes.
    pub disk_bytes: u64,
    /// The size of the memtables.
    pub memtable_bytes: u64,
    /// The number of vnodes that `rows` and `partitions` cover.
    pub vnodes: u32,
    /// The number of rows. Deleted and expired ones count until compaction removes them.
    pub rows: u64,
    /// The number of partitions, which likewise includes deleted and expired ones.
    pub partitions: u64,
}

/// A partition and its size on one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionSize {
    /// The partition key.
    pub key: PartitionKey,
    /// The size in all files and memtables, before compression.
    pub bytes: u64,
    /// The number of SSTables in which a block begins inside this partition.
    pub sstables: u64,
}

/// One view of a table, restricted to the vnodes that the node serves. It keeps the view's files, but no memtable.
pub struct TableCensus {
    files: FileSet,
    bits: VnodeBits,
    /// Whether each vnode is counted, by vnode number.
    is_counted: Vec<bool>,
    /// The partitions of at least a block in the memtables, once for each memtable.
    unflushed: BTreeMap<Token, Vec<(PartitionKey, u64)>>,
    estimate: TableEstimate,
}

/// The contents of one file or memtable within the counted vnodes.
struct Part {
    tokens: (Token, Token),
    partitions: u64,
    rows: u64,
}

impl TableCensus {
    /// Counts the vnodes for which `is_replica` is set, except those that await a rebuild. It does no I/O. `None` if
    /// the store has no such table.
    pub fn take(store: &Store, id: TableId, is_replica: &[bool], now_s: i64) -> Option<TableCensus> {
        let table = store.memory.tables.load().get(&id)?.clone();
        let spec = table.spec();
        let bits = store.identity.vnode_bits;
        let withdrawn = store.memory.withdrawn.load_full();
        let serves = |vnode: u32| {
            is_replica.get(vnode as usize) == Some(&true) && !withdrawn.contains_key(&(spec.keyspace, Vnode(vnode)))
        };
        let is_counted: Vec<bool> = (0..bits.count()).map(serves).collect();
        let vnodes = is_counted.iter().filter(|is_counted| **is_counted).count() as u32;
        let survey = Survey::new(&table, bits, now_s);
        let view = survey.view.clone();

        let counted = (vnodes < bits.count()).then_some(&is_counted[..]);
        let mut parts: Vec<Part> = view.files.iter().filter_map(|file| Part::of(file, counted)).collect();
        let copies = survey.row_copies().max(1.0);
        let distinct = |count: fn(&Part) -> u64| (parts.iter().map(count).sum::<u64>() as f64 / copies).round() as u64;
        let mut rows = distinct(|part| part.rows);
        let mut partitions = distinct(|part| part.partitions);

        let mut unflushed: BTreeMap<Token, Vec<(PartitionKey, u64)>> = BTreeMap::new();
        for memtable in view.memtables() {
            let contents = memtable.contents(|token| is_counted[bits.vnode(token).0 as usize], BLOCK_BYTES as u64);
            rows += contents.rows;
            partitions += contents.partitions;
            if let Some(tokens) = contents.tokens {
                parts.push(Part { tokens, partitions: contents.partitions, rows: contents.rows });
            }
            for (key, bytes) in contents.large {
                unflushed.entry(key.token()).or_default().push((key, bytes));
            }
        }

        if !spec.clustering.is_empty() {
            partitions = partitions.min(distinct_partitions(&parts));
        }

        let estimate = TableEstimate {
            sstables: view.files.len() as u64,
            disk_bytes: view.files.bytes(),
            memtable_bytes: view.memtable_bytes(),
            vnodes,
            rows,
            partitions,
        };
        Some(TableCensus { files: view.files.shared(), bits, is_counted, unflushed, estimate })
    }

    /// The sizes and counts.
    pub fn estimate(&self) -> TableEstimate {
        self.estimate
    }

    /// Samples the indexes of the files that have no sample yet, until `is_late`. Returns whether all have one now.
    pub fn sample_files(&self, is_late: &dyn Fn() -> bool) -> bool {
        let unsampled = self.files.iter().filter(|file| file.sstable.size_sample().is_none());
        unsampled.filter(|file| is_late() || file.sstable.sample_sizes().is_err()).count() == 0
    }

    /// Up to `limit` partitions of the sampled files and the memtables, the largest first. The flag is false if some
    /// could not be measured, because an index is unreadable or `is_late`.
    pub fn largest(&self, limit: usize, is_late: &dyn Fn() -> bool) -> (Vec<PartitionSize>, bool) {
        let mut found = Vec::new();
        let mut is_complete = true;
        for token in self.nominate(2 * limit + 2) {
            match self.measure(token, is_late) {
                Ok(Some(sizes)) => found.extend(sizes.into_iter().filter(|size| size.bytes >= LARGE_BYTES_MIN)),
                Ok(None) | Err(_) => is_complete = false,
            }
        }
        found.cold_sort_by_key(|size| (Reverse(size.bytes), size.key.token()));
        found.truncate(limit);
        (found, is_complete)
    }

    /// The tokens that seem largest. One sampled block alone is no evidence, so a table of small partitions has few.
    fn nominate(&self, count: usize) -> Vec<Token> {
        // The sum of the sampled sizes, and the largest error among them.
        let mut seen: HashMap<Token, (u64, u64)> = HashMap::new();
        for (token, sizes) in &self.unflushed {
            seen.insert(*token, (sizes.iter().map(|(_, bytes)| bytes).sum(), 0));
        }
        for sample in self.files.iter().filter_map(|file| file.sstable.size_sample()) {
            for (token, bytes) in &sample.sizes {
                let (sum, error) = seen.entry(*token).or_default();
                *sum += bytes;
                *error = sample.step_bytes.max(*error);
            }
        }

        let scores = seen.into_iter().map(|(token, (sum, error))| (Reverse(sum.saturating_sub(error)), token));
        let mut scores: Vec<(Reverse<u64>, Token)> = scores
            .filter(|(score, token)| score.0 >= LARGE_BYTES_MIN && self.is_counted[self.bits.vnode(*token).0 as usize])
            .collect();
        scores.sort_unstable();
        scores.into_iter().take(count).map(|(_, token)| token).collect()
    }

    /// The partitions with this token; `None` if `is_late`.
    fn measure(&self, token: Token, is_late: &dyn Fn() -> bool) -> Result<Option<Vec<PartitionSize>>> {
        let mut files: Vec<&Arc<LiveFile>> = self.files.holding(token).collect();
        files.sort_by_cached_key(|file| Reverse(sampled_size(file, token)));
        let (likely, others) = files.split_at(files.len().min(FILES_MEASURED));
        let groups = likely.chunks(1).chain(others.chunks(others.len().div_ceil(FILES_MEASURED).max(1)));

        let mut totals: BTreeMap<PartitionKey, PartitionSize> = BTreeMap::new();
        let mut add = |key: PartitionKey, bytes: u64, sstables: u64| {
            let total = totals.entry(key.clone()).or_insert(PartitionSize { key, bytes: 0, sstables: 0 });
            total.bytes += bytes;
            total.sstables += sstables;
        };
        for (key, bytes) in self.unflushed.get(&token).into_iter().flatten() {
            add(key.clone(), *bytes, 0);
        }

        for group in groups {
            if is_late() {
                return Ok(None);
            }
            for (key, bytes) in group[group.len() / 2].sstable.partition_sizes(token)? {
                add(key, bytes * group.len() as u64, group.len() as u64);
            }
        }
        Ok(Some(totals.into_values().collect()))
    }
}

impl Part {
    /// Summarizes a file. `is_counted` is `None` if all vnodes are counted.
    fn of(file: &LiveFile, is_counted: Option<&[bool]>) -> Option<Part> {
        let stats = file.sstable.stats();
        let (first, last) = stats.keys.as_ref()?;
        let mut part = Part { tokens: (first.token(), last.token()), partitions: stats.partitions, rows: stats.rows };
        if let Some(is_counted) = is_counted {
            (part.partitions, part.rows) = (0, 0);
            for VnodeContents { vnode, partitions, rows } in file.sstable.held_vnodes().contents() {
                if is_counted.get(vnode.0 as usize) == Some(&true) {
                    part.partitions += partitions;
                    part.rows += rows;
                }
            }
        }
        Some(part)
    }
}

fn sampled_size(file: &LiveFile, token: Token) -> Option<u64> {
    file.sstable.size_sample()?.sizes.iter().find(|(sampled, _)| *sampled == token).map(|(_, bytes)| *bytes)
}

/// Tokens are hashes, so two parts share their first token as often as they share any partition (MinHash). Parts with
/// the same first token count as one, and likewise for the last. A time series thus counts once, not per window.
fn distinct_partitions(parts: &[Part]) -> u64 {
    let by_end = |end: fn(&Part) -> Token| {
        let mut largest: BTreeMap<Token, u64> = BTreeMap::new();
        for part in parts {
            let partitions = largest.entry(end(part)).or_default();
            *partitions = part.partitions.max(*partitions);
        }
        largest.values().sum::<u64>()
    };
    by_end(|part| part.tokens.0).midpoint(by_end(|part| part.tokens.1))
}
