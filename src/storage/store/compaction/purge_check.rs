//! Decides for each tombstone of a compaction whether it is old enough, and whether data outside the compaction still
//! needs it. `limits.rs` explains why one look at a view is enough.
//!
//! The cheap check goes by the lowest timestamp of each other SSTable that may hold the partition. One backdated row
//! therefore keeps every tombstone of all partitions in its file. The exact check reads the other files where that
//! matters: the row of a row's tombstone, and the whole partition for any other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use trefoil_model::codec::EncodedRow;
use trefoil_model::{
    Bound, ClusteringKey, Direction, Fragment, PartitionKey, ReadCost, Result, Slice, Stream, Timestamp, Token,
};
use uuid::Uuid;

use super::compacting::Running;
use super::limits::Limits;
use super::purge_rules::PurgeRules;
use crate::compaction::{Judge, Scope, Tombstone, least_timestamp, least_timestamp_of_row};
use crate::memtable::Memtable;
use crate::sstable::FragmentStream;
use crate::store::Access;
use crate::store::tables::view::{LiveFile, View};

/// A write timestamp that is more than this many seconds ahead of the clock is assumed not to be a time in
/// microseconds.
const FAR_AHEAD_S: i64 = 3 * 86_400;

/// The bytes that are charged to the compaction's rate limit for finding a partition in another file.
const SEEK_BYTES: u64 = 1_024;

/// How closely the data outside a compaction is examined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Precision {
    /// By filters and statistics.
    Partitions,
    /// By reading it.
    Rows,
}

/// The tombstones that are kept although their vnode has a horizon.
#[derive(Default)]
pub(super) struct Kept {
    pub(super) tombstones: u64,
    /// The number of them that were written before the horizon, but whose timestamps are far in the future.
    pub(super) far_ahead: u64,
    /// The files with data that some of them shadow. Only [`Precision::Rows`] finds these.
    pub(super) blockers: BTreeMap<Uuid, Blocker>,
}

/// A file with data that tombstones of the compaction may shadow.
pub(super) struct Blocker {
    pub(super) file: Arc<LiveFile>,
    /// The estimated number of its rows that the tombstones shadow.
    pub(super) shadowed: u64,
    /// The highest number of tombstones in one partition that are kept because of this file.
    pub(super) crowd: u64,
}

pub(super) struct PurgeCheck<'a> {
    pub(super) limits: Limits<'a>,
    pub(super) kept: Kept,
    running: &'a Running,
    now_s: i64,
    precision: Precision,
    partition: Option<Partition>,
    suspects: Option<Suspects>,
}

/// The state of the current partition. Each part is computed when a tombstone first needs it.
struct Partition {
    key: PartitionKey,
    horizon: Option<Option<Timestamp>>,
    limit: Option<Option<Timestamp>>,
    probes: Option<Vec<Probe>>,
}

/// The files of one view that are outside the compaction, and have data as old as any within it.
struct Suspects {
    view: Arc<View>,
    /// Each with its first and last token.
    files: Vec<(Token, Token, Arc<LiveFile>)>,
}

/// The current partition in one memtable or file.
struct Probe {
    source: Source,
    /// The lowest timestamp in it.
    least: Option<Option<Timestamp>>,
    /// A cursor over its rows, starting at the first row that a tombstone has asked for.
    rows: Option<Cursor>,
    /// The number of tombstones that are kept because of this source.
    blocked: u64,
}

enum Source {
    Memtable(Arc<Memtable>),
    File(Arc<LiveFile>),
}

struct Cursor {
    /// `None` at the end.
    stream: Option<FragmentStream>,
    /// The row that was read last.
    row: Option<(ClusteringKey, EncodedRow)>,
}

impl<'a> PurgeCheck<'a> {
    pub(super) fn new(
        rules: &'a PurgeRules<'a>,
        running: &'a Running,
        now_s: i64,
        precision: Precision,
    ) -> PurgeCheck<'a> {
        let limits = Limits::new(rules, &running.table, &running.inputs);
        PurgeCheck { limits, kept: Kept::default(), running, now_s, precision, partition: None, suspects: None }
    }

    fn is_below_limit(&mut self, partition: &mut Partition, timestamp: Timestamp) -> Result<bool> {
        let limit = match partition.limit {
            Some(limit) => limit,
            None => *partition.limit.insert(self.limits.of(&partition.key)?),
        };
        Ok(limit.is_some_and(|limit| timestamp < limit))
    }

    fn shadows_nothing(&mut self, partition: &mut Partition, tombstone: Tombstone<'_>) -> Result<bool> {
        if partition.probes.is_none() {
            partition.probes = self.probes(partition.key.token());
        }
        let Some(probes) = &mut partition.probes else { return Ok(false) };

        let mut is_free = true;
        let mut read_bytes = 0;
        for probe in probes {
            if probe.has_data_under(&partition.key, tombstone, &mut read_bytes)? {
                is_free = false;
                self.kept.blame(probe, tombstone.scope);
            }
        }

        self.running.read.fetch_add(read_bytes, Ordering::Relaxed);
        self.limits.is_relied_on |= is_free;
        Ok(is_free)
    }

    /// Creates a probe for each memtable and file outside the compaction that may hold a partition with this token.
    /// Returns `None` if the limits have no complete view.
    fn probes(&mut self, token: Token) -> Option<Vec<Probe>> {
        let view = self.limits.view()?;
        if self.suspects.as_ref().is_none_or(|suspects| !Arc::ptr_eq(&suspects.view, &view)) {
            self.suspects = Some(Suspects::of(&self.limits, &self.running.inputs, view));
        }

        let Suspects { view, files } = self.suspects.as_ref()?;
        let files = files.iter().filter(|(first, last, _)| (*first..=*last).contains(&token));
        let memtables = view.memtables().cloned().map(Source::Memtable);
        let sources = memtables.chain(files.map(|(_, _, file)| Source::File(file.clone())));
        Some(sources.map(|source| Probe { source, least: None, rows: None, blocked: 0 }).collect())
    }

    fn judge(&mut self, partition: &mut Partition, tombstone: Tombstone<'_>) -> Result<bool> {
        let Tombstone { timestamp, deleted_s, .. } = tombstone;
        let horizon = *partition.horizon.get_or_insert_with(|| self.limits.horizon_of(&partition.key));
        let Some(horizon) = horizon else { return Ok(false) };

        let is_old = self.limits.horizon.purge_by.is_older(horizon, timestamp, deleted_s);
        let is_due = is_old && self.limits.is_settled(&partition.key, tombstone);
        let goes = match self.precision {
            Precision::Partitions => is_due && self.is_below_limit(partition, timestamp)?,
            Precision::Rows => is_due && self.shadows_nothing(partition, tombstone)?,
        };
        if goes {
            self.limits.assert_purgeable(&partition.key, tombstone);
        }

        let is_overdue = !is_old && deleted_s < horizon.0 / 1_000_000;
        let is_far_ahead = timestamp.0 / 1_000_000 > self.now_s.saturating_add(FAR_AHEAD_S);
        self.kept.tombstones += u64::from(!goes);
        self.kept.far_ahead += u64::from(is_overdue && is_far_ahead);
        Ok(goes)
    }
}

impl Judge for PurgeCheck<'_> {
    fn begin(&mut self, key: &PartitionKey) {
        self.partition = Some(Partition { key: key.clone(), horizon: None, limit: None, probes: None });
    }

    fn may_purge(&mut self, tombstone: Tombstone<'_>) -> Result<bool> {
        let Some(mut partition) = self.partition.take() else { return Ok(false) };
        let goes = self.judge(&mut partition, tombstone);
        self.partition = Some(partition);
        goes
    }
}

impl Kept {
    /// Counts a tombstone that is kept because it shadows data that `probe` found.
    fn blame(&mut self, probe: &mut Probe, scope: Scope<'_>) {
        probe.blocked += 1;
        let Source::File(file) = &probe.source else { return };
        let first = || Blocker { file: file.clone(), shadowed: 0, crowd: 0 };
        let blocker = self.blockers.entry(file.meta.id).or_insert_with(first);
        let stats = file.sstable.stats();
        blocker.shadowed += if scope == Scope::Partition { (stats.rows / stats.partitions.max(1)).max(1) } else { 1 };
        blocker.crowd = blocker.crowd.max(probe.blocked);
    }
}

impl Suspects {
    fn of(limits: &Limits<'_>, inputs: &[Arc<LiveFile>], view: Arc<View>) -> Suspects {
        let inputs: Vec<_> = inputs.iter().filter_map(|file| file.facts(false)).collect();
        let suspect = |file: &Arc<LiveFile>| {
            let facts = file.facts(false)?;
            let (first, last) = facts.tokens;
            let mut overlapped = inputs.iter().filter(|input| input.tokens.0 <= last && first <= input.tokens.1);
            overlapped.any(|input| facts.timestamps.0 <= input.timestamps.1).then(|| (first, last, file.clone()))
        };

        let files = limits.outside(&view).filter_map(suspect).collect();
        Suspects { view, files }
    }
}

impl Probe {
    /// Whether the source has data within the tombstone's scope that is not newer than the tombstone. Rows must be
    /// asked for in ascending order.
    fn has_data_under(&mut self, key: &PartitionKey, tombstone: Tombstone<'_>, read_bytes: &mut u64) -> Result<bool> {
        if let Source::File(file) = &self.source
            && file.sstable.stats().timestamps.is_none_or(|(least, _)| least > tombstone.timestamp)
        {
            return Ok(false);
        }

        let least = match tombstone.scope {
            Scope::Row(row) => self.least_of_row(key, row, read_bytes)?,
            Scope::Partition | Scope::Part => self.least_of_partition(key, read_bytes)?,
        };
        Ok(least.is_some_and(|least| least <= tombstone.timestamp))
    }

    fn least_of_partition(&mut self, key: &PartitionKey, read_bytes: &mut u64) -> Result<Option<Timestamp>> {
        if let Some(least) = self.least {
            return Ok(least);
        }

        let stream = self.source.open(key, Slice::all(), read_bytes)?;
        if let (Source::File(file), Some(_)) = (&self.source, &stream) {
            *read_bytes += file.meta.bytes / file.sstable.stats().partitions.max(1);
        }
        let least = stream.map(|mut stream| least_timestamp(&mut stream)).transpose()?.flatten();
        Ok(*self.least.insert(least))
    }

    fn least_of_row(&mut self, key: &PartitionKey, row: &[u8], read_bytes: &mut u64) -> Result<Option<Timestamp>> {
        let mut cursor = match self.rows.take() {
            Some(cursor) => cursor,
            None => {
                let start = ClusteringKey::from_bytes(Bytes::copy_from_slice(row))?.before();
                Cursor { stream: self.source.open(key, Slice { start, end: Bound::top() }, read_bytes)?, row: None }
            }
        };

        let least = cursor.seek(row, read_bytes)?.map(least_timestamp_of_row).transpose()?.flatten();
        self.rows = Some(cursor);
        Ok(least)
    }
}

impl Source {
    fn open(&self, key: &PartitionKey, slice: Slice, read_bytes: &mut u64) -> Result<Option<FragmentStream>> {
        let slices = [slice];
        let mut cost = ReadCost::default();
        match self {
            Source::Memtable(memtable) => memtable.partition(key, &slices, Direction::Forward),
            Source::File(file) => {
                let found = file.sstable.partition(key, &slices, &[], Direction::Forward, Access::Disk, &mut cost)?;
                *read_bytes += if found.is_some() { SEEK_BYTES } else { 0 };
                Ok(found.map(|found| found.fragments))
            }
        }
    }
}

impl Cursor {
    /// Advances to the row with this key, and returns it if it exists.
    fn seek(&mut self, wanted: &[u8], read_bytes: &mut u64) -> Result<Option<&EncodedRow>> {
        while self.row.as_ref().is_none_or(|(key, _)| &key.bytes()[..] < wanted)
            && let Some(stream) = &mut self.stream
        {
            match stream.next()? {
                Some(Fragment::Row(key, row)) => {
                    *read_bytes += row.bytes().len() as u64;
                    self.row = Some((key, row));
                }
                Some(Fragment::Partition(_) | Fragment::Change(..)) => {}
                None => self.stream = None,
            }
        }
        Ok(self.row.as_ref().filter(|(key, _)| &key.bytes()[..] == wanted).map(|(_, row)| row))
    }
}
