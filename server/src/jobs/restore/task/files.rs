//! Loads this node's vnodes of one table from the backup's SSTables, whatever vnodes the backup had.
//!
//! ```text
//!   vnodes of which one copy suffices ─► its files, each by itself: blocks as they stand ─► a file each ┐
//!   all others ─► groups of them ─► all copies, merged as a read would ─► new files ────────────────────┴─► one edit ─► noted
//! ```
//!
//! What is copied stays as many files as it was; compaction makes them fewer afterwards, as it would have there.
//! Nothing is merged, encoded or compressed, so that the bucket sets the pace. A group is as many vnodes as are worth a
//! file.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use trefoil::Result;
use trefoil::codec::EncodedRow;
use trefoil::model::{Fragment, Instant, NodeId, Stamp, Stream, TableId, TokenRange, Vnode, VnodeBits};
use trefoil::sstable::{FragmentStream, SstableMeta};
use trefoil::store::Expected;
use trefoil_s3::repository::{Extract, Moment, Repository, TableAt};

use super::checkpoint::{Checkpoint, runs};
use super::job::Job;
use crate::clock;

/// What a group has about, in bytes of the backup's files.
const GROUP_BYTES: u64 = 64 << 20;

/// What is known beforehand of a table's data.
struct Facts {
    /// Bytes of one copy of all of it.
    copy_bytes: u64,
    stamps: (Stamp, Stamp),
}

impl Facts {
    /// `None` if there are no files.
    fn of(moment: &Moment, table: TableId) -> Option<Facts> {
        let files = moment.sources.values().flat_map(|source| &source.part.files);
        let metas = files.map(|file| &file.meta).filter(|meta| meta.table == table);
        let (mut bytes, mut stamps) = (0_u64, None);
        for meta in metas {
            let (least, greatest) = stamps.unwrap_or(meta.stamps);
            stamps = Some((meta.stamps.0.min(least), meta.stamps.1.max(greatest)));
            bytes = bytes.saturating_add(meta.bytes);
        }
        let keyspace = moment.state.table(table).and_then(|table| moment.state.keyspace(table.keyspace));
        let copies = keyspace.map_or(1, |keyspace| moment.state.ring().replicas_of(keyspace, Vnode(0)).len().max(1));
        Some(Facts { copy_bytes: bytes / copies as u64, stamps: stamps? })
    }
}

/// A table whose files are being loaded.
pub(super) struct Files<'a> {
    job: &'a Job,
    at: Arc<TableAt>,
    /// `None` if there are no files.
    facts: Option<Facts>,
    table: TableId,
    vnodes: &'a [Vnode],
    /// What was counted already of what was fetched: bytes and requests.
    told: Mutex<(u64, u64)>,
}

/// A part of that.
pub(super) enum Step {
    /// One file's share is taken over as it stands.
    Copy(Extract),
    /// All copies of these vnodes are merged.
    Merge(Vec<Vnode>),
}

impl<'a> Files<'a> {
    /// Those of a table, by its id there and here, as far as they concern these vnodes. `None` if it was not there.
    pub(super) fn new(
        job: &'a Job,
        repository: &Repository,
        moment: &Arc<Moment>,
        (source, table): (TableId, TableId),
        vnodes: &'a [Vnode],
    ) -> Option<Files<'a>> {
        let keyspace = moment.state.table(source)?.keyspace;
        let at = TableAt::new(repository, moment, (keyspace, source), job.context.runtime.clone());
        let facts = Facts::of(moment, source);
        Some(Files { job, at: Arc::new(at), facts, table, vnodes, told: Mutex::default() })
    }

    /// The nodes whose copies are read: nothing is needed of the logs of others.
    pub(super) fn nodes(&self) -> BTreeSet<NodeId> {
        self.at.nodes(&ranges(self.job.owned.bits, self.vnodes))
    }

    /// What is left to be done, largest first.
    pub(super) fn steps(&self) -> Vec<Step> {
        let Some(facts) = &self.facts else { return Vec::new() };
        let (bits, notes) = (self.job.owned.bits, self.job.notes.lock());
        let is_merged = |vnode: &Vnode| notes.vnodes.get(&self.table).is_some_and(|merged| merged.contains(vnode));
        let left: Vec<Vnode> = self.vnodes.iter().filter(|vnode| !is_merged(vnode)).copied().collect();
        let (alone, together): (Vec<Vnode>, Vec<Vnode>) =
            left.into_iter().partition(|vnode| self.at.needs_no_merge(bits.range(*vnode)));
        let mut extracts = self.at.extracts(&ranges(bits, &alone));
        extracts.retain(|extract| !notes.copies.contains(&(self.table, extract.id())));
        extracts.sort_by_key(|extract| std::cmp::Reverse(extract.file.meta.bytes));
        let bytes = facts.copy_bytes as f64 * together.len() as f64 / f64::from(bits.count());
        let groups = ((bytes / GROUP_BYTES as f64).ceil() as usize).clamp(1, together.len().max(1));
        let groups = together.chunks(together.len().div_ceil(groups).max(1)).map(|group| Step::Merge(group.to_vec()));
        groups.chain(extracts.into_iter().map(Step::Copy)).collect()
    }

    /// Does a part of it: what it makes is live before it is noted.
    pub(super) fn load(&self, step: &Step) -> Result<()> {
        self.job.proceed(&mut clock::now())?;
        let loaded = match (step, &self.facts) {
            (Step::Copy(extract), _) => self.copy(extract),
            (Step::Merge(group), Some(facts)) => self.merge(group, facts),
            (Step::Merge(_), None) => Ok(()),
        };
        self.count();
        loaded
    }

    fn copy(&self, extract: &Extract) -> Result<()> {
        let Files { job, at, table, .. } = self;
        let source = at.open(extract)?;
        let copied = job.context.store.loader(*table)?.copy(&source, &extract.tokens, |parts| {
            let (fetched, mut since) = (at.fetch(extract, parts)?, clock::now());
            Ok(fetched.map(move |part| job.proceed(&mut since).and(part)))
        })?;
        self.listed(copied.into_iter().collect(), |notes| notes.copies.extend([(*table, extract.id())]))
    }

    fn merge(&self, group: &[Vnode], facts: &Facts) -> Result<()> {
        let Files { job, at, table, .. } = self;
        let ranges = ranges(job.owned.bits, group);
        // Files stay open until all of the group is read, and no longer: those of a large cluster do not fit into
        // memory together.
        let contents = at.contents(&ranges)?;
        let (partitions, rows) = (contents.partitions, contents.rows);
        let expected = Expected { stamps: facts.stamps, density_bytes: facts.copy_bytes as f64, partitions, rows };
        let mut stream = InTurn { job, since: clock::now(), at, ranges: ranges.into_iter(), present: None };
        let files = job.context.store.loader(*table)?.write(&mut stream, &expected)?;
        self.listed(files, |notes| notes.vnodes.entry(*table).or_default().extend(group))
    }

    /// Makes files live, then notes what they hold.
    fn listed(&self, files: Vec<SstableMeta>, note: impl FnOnce(&mut Checkpoint)) -> Result<()> {
        let Files { job, table, .. } = self;
        let bytes: u64 = files.iter().map(|file| file.bytes).sum();
        job.context.store.load(*table, files)?;
        job.note(note)?;
        job.task.progress.bytes_loaded.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    /// Counts what was fetched since this was called before.
    fn count(&self) {
        let mut told = self.told.lock();
        let (bytes, requests) = self.at.fetched();
        let progress = &self.job.task.progress;
        let more = |counter: &AtomicU64, now: u64, before: u64| counter.fetch_add(now - before, Ordering::Relaxed);
        more(&progress.bytes_fetched, bytes, told.0);
        more(&progress.requests, requests, told.1);
        *told = (bytes, requests);
    }
}

/// The tokens of vnodes, which ascend.
fn ranges(bits: VnodeBits, vnodes: &[Vnode]) -> Vec<TokenRange> {
    let runs = runs(&vnodes.iter().copied().collect()).into_iter();
    let range = |(first, last)| TokenRange { after: bits.range(Vnode(first)).after, ..bits.range(Vnode(last)) };
    runs.map(range).collect()
}

/// What the files hold of some ranges, one after the other.
struct InTurn<'a> {
    job: &'a Job,
    /// Since when it is read without a rest.
    since: Instant,
    at: &'a Arc<TableAt>,
    ranges: std::vec::IntoIter<TokenRange>,
    present: Option<FragmentStream>,
}

impl Stream<EncodedRow> for InTurn<'_> {
    fn next(&mut self) -> Result<Option<Fragment<EncodedRow>>> {
        loop {
            if let Some(present) = &mut self.present {
                let next = present.next()?;
                if let Some(Fragment::Partition(_)) = &next {
                    self.job.proceed(&mut self.since)?;
                }
                if next.is_some() {
                    return Ok(next);
                }
            }
            let Some(range) = self.ranges.next() else { return Ok(None) };
            self.present = Some(self.at.files(range));
        }
    }
}
