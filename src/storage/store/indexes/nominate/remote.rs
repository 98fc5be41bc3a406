//! Nomination in the base of an instant restore, through the index files of the backup.
//!
//! Every request to the bucket is slow, so the index files of a *group* of SSTables are queried in parallel. Only an
//! SSTable with a match, or without an intact index file, is opened. A candidate outside an extent does no harm.

use parking_lot::Mutex;
use trefoil_model::{Error, Result};

use super::collector::Collector;
use super::{Plan, sstables};
use crate::index::{HEADER, KeyRef};
use crate::store::indexes::index_file::Segments;
use crate::store::read::base::{BaseFiles, Extent, one_per_file, tokens_between};
use crate::store::tables::view::LiveFile;

/// The number of SSTables in a group.
pub(super) const GROUP_FILES: usize = if cfg!(test) { 3 } else { 64 };

/// Each candidate costs a request, so an answer ends after this many.
const CANDIDATES_MAX: usize = 32;

/// The files of one index in a base.
#[derive(Clone, Copy)]
pub(super) struct RemoteIndex<'a> {
    pub(super) base: &'a dyn BaseFiles,
    pub(super) hash: u64,
}

impl RemoteIndex<'_> {
    /// Reads the index file of an extent; `None` if there is no intact one.
    pub(super) fn read<T>(self, extent: &Extent, work: impl FnOnce(Segments) -> Result<T>) -> Result<Option<T>> {
        let opened = self.base.open_index(extent, self.hash);
        let result = opened.and_then(|file| file.map(|file| work(Segments::read(file)?)).transpose());
        result.or_else(|error| self.give_up(extent, error).map(|()| None))
    }

    /// Lets a search continue without a damaged index file. Any other error may be transient, so it is returned and
    /// causes no scan.
    fn give_up(self, extent: &Extent, error: Error) -> Result<()> {
        if !matches!(error, Error::Corrupt(_) | Error::Version { .. }) {
            return Err(error);
        }
        tracing::warn!(%error, "an index file of the backup is damaged; its SSTable is scanned until it is loaded");
        self.base.discard_index(extent, self.hash);
        Ok(())
    }
}

/// Runs `work` on all items in parallel, and returns its results in order. After the first error, no further item is
/// started.
pub(super) fn try_in_parallel<I: Sync, T: Send>(
    base: &dyn BaseFiles,
    items: &[I],
    work: impl Fn(&I) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    let results: Mutex<Vec<Option<T>>> = Mutex::new(items.iter().map(|_| None).collect());
    let failure = Mutex::new(None);
    base.in_parallel(items.len(), &|at| {
        if failure.lock().is_some() {
            return;
        }
        match work(&items[at]) {
            Ok(result) => results.lock()[at] = Some(result),
            Err(error) => *failure.lock() = Some(error),
        }
    });

    failure.into_inner().map_or_else(|| Ok(results.into_inner().into_iter().flatten().collect()), Err)
}

/// The result of a lookup in an SSTable's index file.
enum Probe {
    NoMatch,
    Matches(Segments),
    Unindexed,
}

/// Offers the entries of the base to the collector.
pub(super) fn search(base: &dyn BaseFiles, plan: Option<&Plan<'_>>, collector: &mut Collector<'_>) -> Result<()> {
    let mut extents = base.extents(tokens_between(collector.tokens.0, collector.tokens.1));
    extents.retain(|it| collector.next_token(it.first_token()).is_some_and(|token| it.tokens.contains(token)));
    let files = one_per_file(extents);
    for extent in files.iter().step_by(GROUP_FILES).skip(1) {
        if is_reached(extent, collector) {
            end_at_file(base, extent, collector);
        }
    }

    for group in files.chunks(GROUP_FILES) {
        let group = &group[..group.partition_point(|extent| is_reached(extent, collector))];
        if group.is_empty() {
            break;
        }

        let probes = try_in_parallel(base, group, |extent| probe(base, extent, plan))?;
        for (extent, probe) in group.iter().zip(probes) {
            if matches!(probe, Probe::NoMatch) || !is_reached(extent, collector) {
                continue;
            }

            let file = LiveFile::new(base.open(extent)?, extent.meta.clone());
            collector.work = 0;
            let mut remaining = sstables::Remaining::new(&file, Some(base), collector)?;
            if let (Probe::Matches(segments), Some(plan)) = (probe, plan) {
                collector.keys_max = collector.keys_max.min(CANDIDATES_MAX);
                let index = RemoteIndex { base, hash: plan.definition.hash };
                remaining.offer_listed(&segments, &plan.lookup, collector, |error| index.give_up(extent, error))?;
            }
            remaining.finish(collector)?;
        }
    }
    Ok(())
}

fn is_reached(extent: &Extent, collector: &Collector<'_>) -> bool {
    !collector.is_past(KeyRef::before(extent.first_token()))
}

/// Ends the answer at a file's first key, if that is wanted, so that the time of one answer is bounded.
fn end_at_file(base: &dyn BaseFiles, extent: &Extent, collector: &mut Collector<'_>) {
    // A failure counts only if the search needs this file.
    let Ok(sstable) = base.open(extent) else { return };
    let Some((first, _)) = &sstable.stats().keys else { return };
    let start = collector.column.position(KeyRef::new(first, HEADER));
    if collector.refuse(start).is_none() {
        collector.end_at(start.to_key());
    }
}

fn probe(base: &dyn BaseFiles, extent: &Extent, plan: Option<&Plan<'_>>) -> Result<Probe> {
    let Some(plan) = plan else { return Ok(Probe::Unindexed) };
    let index = RemoteIndex { base, hash: plan.definition.hash };
    let probe = index.read(extent, |segments| {
        Ok(if sstables::has_match(&segments, &plan.lookup)? { Probe::Matches(segments) } else { Probe::NoMatch })
    })?;
    if matches!(probe, Some(Probe::Matches(_))) {
        // The base keeps it open. A failure counts only if the search reaches this file.
        let _ = base.open(extent);
    }
    Ok(probe.unwrap_or(Probe::Unindexed))
}
