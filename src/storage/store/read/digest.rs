//! Partition digests, which compare replicas without transferring their data.
//!
//! ```text
//!   memtables, files ─► merged ─► normal form ─► a digest for each partition
//! ```
//!
//! Two replicas that would return the same result for every read, now and after any future merge, have equal digests,
//! regardless of their file boundaries and compaction history. Expired cells are hashed without their values, dropped
//! columns are ignored, and so are tombstones below a bound, which may be purged on one replica but not yet on another.
//! Live data is always included.

use std::cell::Cell;

use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::entry::put_entry;
use trefoil_model::codec::sha256::Sha256;
use trefoil_model::{
    Bound, Direction, Error, Fragment, Merge, PartitionKey, ReadCommand, ReadCost, Result, ScanRange, Slice, Step,
    Stream, TableId, Target, Timestamp, TokenRange, Type,
};

use super::TableReader;
use super::base::{self, IfMissing};
use crate::compaction::Purge;
use crate::sstable::{Access, FragmentStream};
use crate::store::replication::missed::NO_FLOOR;
use crate::store::tables::view::{LiveFile, View};

/// The length of a digest. It is long enough to distinguish different data, but not to withstand forgery.
pub const DIGEST_BYTES: usize = 16;

/// The partitions to digest, and the rules for which data counts.
#[derive(Debug, Clone)]
pub struct DigestRange {
    /// The table.
    pub table: TableId,
    /// The token range of the partitions.
    pub tokens: TokenRange,
    /// If set, only the partitions after this key are included.
    pub after: Option<PartitionKey>,
    /// Values that have expired by this time, in seconds since 1970, are hashed without their contents.
    pub now_s: i64,
    /// Tombstones and expired data with earlier timestamps are ignored. If it is `None`, all of them count.
    pub purged_before: Option<Timestamp>,
}

/// The data that [`TableReader::walk`] visits.
pub struct Walk<'a> {
    /// The table.
    pub table: TableId,
    /// The token range of the partitions.
    pub tokens: TokenRange,
    /// A partition within `tokens` to begin with, and the rows to visit in it; without slices, only its header.
    pub first: Option<(&'a PartitionKey, &'a [Slice])>,
    /// Whether the partitions after `first` are visited too.
    pub continues: bool,
    /// Values that have expired by then are left out.
    pub now_s: i64,
}

/// The digest of one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionDigest {
    /// The partition key.
    pub key: PartitionKey,
    /// The number of rows, including deleted and expired ones that are not ignored.
    pub rows: u64,
    /// The digest of the partition's contents.
    pub digest: [u8; DIGEST_BYTES],
}

/// The digests of consecutive partitions of a range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DigestPage {
    /// The digests in ring order. A partition that holds only ignored data is omitted.
    pub partitions: Vec<PartitionDigest>,
    /// Whether more partitions follow the last one.
    pub has_more: bool,
}

impl TableReader<'_> {
    /// The digests of at most `limit` partitions. It reads files, so it may block.
    pub fn partition_digests(&self, range: &DigestRange, limit: usize) -> Result<DigestPage> {
        let tables = self.memory.tables.load();
        let table = tables.get(&range.table).ok_or(Error::UnknownTable { table: range.table })?;
        let view = table.view();
        let spec = table.spec();
        self.admit(spec.keyspace, &view, &whole_rows(range.table, range.tokens))?;

        let digests = || {
            let merged = Merge::new(scan(&view, range.tokens, range.after.as_ref(), &|_| true)?, Direction::Forward);
            digest_page(Purge::new(merged, range.now_s, spec.live.clone(), |_| Ok(range.purged_before)), limit)
        };
        digests().map_err(|error| self.quarantines.on_failed_read(table, error, Access::Disk))
    }

    /// Passes merged fragments to `visit` while it returns true, with all tombstones but without dropped columns. Reads
    /// files.
    pub fn walk(&self, walk: &Walk<'_>, mut visit: impl FnMut(Fragment<EncodedRow>) -> Result<bool>) -> Result<()> {
        self.walk_from_floor(walk, NO_FLOOR, |step| match step {
            Step::Fragment(fragment) => visit(fragment),
            _ => Ok(true),
        })
    }

    /// Like `walk`, but skips files whose timestamps are all below `floor`. Only data at or above it is then complete.
    /// `visit` also gets each [`Step::Passed`], so that it can stop within a long run of deleted rows.
    pub fn walk_from_floor(
        &self,
        walk: &Walk<'_>,
        floor: Timestamp,
        mut visit: impl FnMut(Step<EncodedRow>) -> Result<bool>,
    ) -> Result<()> {
        let tables = self.memory.tables.load();
        let table = tables.get(&walk.table).ok_or(Error::UnknownTable { table: walk.table })?;
        let view = table.view();
        let spec = table.spec();
        let command = whole_rows(walk.table, walk.tokens);
        let base = self.admit_with_base(spec.keyspace, &view, &command, IfMissing::Merge(Access::Disk))?;

        // A tombstone covers the shards that were born before it, however late their last increment was.
        let has_counters = spec.columns.iter().any(|(_, ty)| matches!(ty, Type::Counter));
        let is_read = |file: &LiveFile| {
            let stats = file.sstable.stats();
            stats.timestamps.is_none_or(|(_, newest)| newest >= floor) || (has_counters && stats.tombstones > 0)
        };

        let mut drain = |sources: Vec<FragmentStream>| -> Result<bool> {
            let passed = Cell::new(None);
            let merged = Pausing {
                merge: Merge::new(sources, Direction::Forward).reporting_after(super::PASSED_MAX),
                passed: &passed,
            };
            let mut fragments = Purge::new(merged, walk.now_s, spec.live.clone(), |_| Ok(None));
            while let Some(step) = fragments.next()?.map(Step::Fragment).or_else(|| passed.take().map(Step::Passed)) {
                if !visit(step)? {
                    return Ok(false);
                }
            }
            Ok(true)
        };

        let mut run = || -> Result<()> {
            if let Some((key, slices)) = walk.first {
                let mut sources = partition(&view, key, slices, &is_read)?;
                if let Some(files) = base {
                    sources.extend(base::partition(files.as_ref(), key, slices, &[], Direction::Forward)?);
                }
                if !drain(sources)? {
                    return Ok(());
                }
            }

            if walk.continues {
                let after = walk.first.map(|(key, _)| key);
                let mut sources = scan(&view, walk.tokens, after, &is_read)?;
                let range =
                    ScanRange { after: after.map(|key| (key.token(), key.bytes().clone())), tokens: walk.tokens };
                sources.extend(base.map(|files| base::scan(files, &range, &[Slice::all()], Direction::Forward)));
                drain(sources)?;
            }
            Ok(())
        };

        run().map_err(|error| self.quarantines.on_failed_read(table, error, Access::Disk))
    }
}

/// A merge that also returns `None` after a long run of deleted rows. It then sets `passed`, and can be continued.
struct Pausing<'a> {
    merge: Merge<EncodedRow, FragmentStream>,
    passed: &'a Cell<Option<Bound>>,
}

impl Stream<EncodedRow> for Pausing<'_> {
    fn next(&mut self) -> Result<Option<Fragment<EncodedRow>>> {
        loop {
            match self.merge.step()? {
                Step::Fragment(fragment) => return Ok(Some(fragment)),
                Step::Passed(bound) => {
                    self.passed.set(Some(bound));
                    return Ok(None);
                }
                Step::PassedPartition(_) => {}
                Step::End => return Ok(None),
            }
        }
    }
}

/// Selects the files that a scan reads.
type IsRead<'a> = &'a dyn Fn(&LiveFile) -> bool;

/// The sources of the partitions within `tokens` that follow `after`.
pub(in crate::store) fn scan(
    view: &View,
    tokens: TokenRange,
    after: Option<&PartitionKey>,
    is_read: IsRead<'_>,
) -> Result<Vec<FragmentStream>> {
    let range = ScanRange { after: after.map(|key| (key.token(), key.bytes().clone())), tokens };
    let all = [Slice::all()];
    let mut sources = Vec::new();
    sources.extend(view.memtables().map(|memtable| memtable.scan(range.clone(), &all, Direction::Forward)));
    for file in
        view.files.within(&range, &all).filter(|file| is_read(file) && file.sstable.may_matter_to_scan(&range, &all))
    {
        sources.push(file.sstable.scan(range.clone(), &all, Direction::Forward, Access::Disk)?);
    }
    Ok(sources)
}

/// The sources of some slices of one partition.
fn partition(view: &View, key: &PartitionKey, slices: &[Slice], is_read: IsRead<'_>) -> Result<Vec<FragmentStream>> {
    let mut sources = Vec::new();
    let mut cost = ReadCost::default();
    for memtable in view.memtables() {
        sources.extend(memtable.partition(key, slices, Direction::Forward)?);
    }
    for file in view.files.holding(key.token()).filter(|file| is_read(file)) {
        let found = file.sstable.partition(key, slices, &[], Direction::Forward, Access::Disk, &mut cost)?;
        sources.extend(found.map(|found| found.fragments));
    }
    Ok(sources)
}

/// A read command for a token range, used to check whether a quarantined file forbids reading it.
pub(in crate::store) fn whole_rows(table: TableId, tokens: TokenRange) -> ReadCommand {
    ReadCommand {
        table,
        target: Target::Scan(tokens),
        slices: Vec::new(),
        direction: Direction::Forward,
        after: None,
        now_s: 0,
        limit_rows: u32::MAX,
        limit_bytes: u32::MAX,
    }
}

fn digest_page(mut fragments: impl Stream<EncodedRow>, limit: usize) -> Result<DigestPage> {
    let mut partitions: Vec<PartitionDigest> = Vec::new();
    let mut open: Option<OpenPartition> = None;
    let mut bytes = Vec::new();

    while let Some(fragment) = fragments.next()? {
        if let Fragment::Partition(header) = &fragment {
            partitions.extend(open.take().map(OpenPartition::close));
            if partitions.len() >= limit {
                return Ok(DigestPage { partitions, has_more: true });
            }
            open = Some(OpenPartition { key: header.key.clone(), rows: 0, hash: Sha256::new() });
        }

        // A stream of fragments begins with a partition.
        let Some(OpenPartition { rows, hash, .. }) = &mut open else { continue };
        *rows += u64::from(matches!(fragment, Fragment::Row(..)));
        bytes.clear();
        put_entry(&mut bytes, &fragment);
        hash.update(&bytes);
    }

    partitions.extend(open.take().map(OpenPartition::close));
    Ok(DigestPage { partitions, has_more: false })
}

/// A partition whose fragments are being hashed.
struct OpenPartition {
    key: PartitionKey,
    rows: u64,
    hash: Sha256,
}

impl OpenPartition {
    fn close(self) -> PartitionDigest {
        PartitionDigest { key: self.key, rows: self.rows, digest: truncated_digest(self.hash) }
    }
}

fn truncated_digest(hash: Sha256) -> [u8; DIGEST_BYTES] {
    let whole = hash.finish();
    std::array::from_fn(|at| whole[at])
}
