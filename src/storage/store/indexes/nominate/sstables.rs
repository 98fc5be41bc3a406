//! Offers an SSTable's entries to the collector: those that its index file lists, or all.
//!
//! The file is read in batches, each within one segment of the index. If the index file fails, the rest is scanned.

use trefoil_model::{Error, Result, Token};

use super::collector::{Collector, Step};
use super::remote::try_in_parallel;
use super::{CACHED_TERMS_MAX, MATCHES_MAX, Plan, TERM_KEYS_MAX};
use crate::index::{HEADER, Key, KeyRef, Lookup, WHOLE, read_addresses};
use crate::sstable::{Access, Entries, EntryReader};
use crate::store::files::{Files, IndexFile};
use crate::store::indexes::index_file::{Segments, TermReader};
use crate::store::read::base::BaseFiles;
use crate::store::tables::view::LiveFile;

/// The entries to test before the address `until`.
struct Batch {
    /// Ascending. `None`: all entries.
    listed: Option<Vec<u64>>,
    until: u64,
    /// The number of searches and terms that listing the batch took.
    work: u64,
}

/// The entries of an SSTable that have not been offered yet.
pub(super) struct Remaining<'a> {
    file: &'a LiveFile,
    /// Set if the file is in a bucket.
    base: Option<&'a dyn BaseFiles>,
    pub(super) reader: EntryReader<'a>,
    pub(super) from: u64,
    pub(super) end: u64,
    /// The token of the last seek.
    sought: Option<Token>,
}

pub(super) fn search(
    files: &Files,
    file: &LiveFile,
    plan: Option<&Plan<'_>>,
    collector: &mut Collector<'_>,
) -> Result<()> {
    let mut remaining = Remaining::new(file, None, collector)?;
    if let Some(plan) = plan
        && let Some(index) = files.index_file(file.meta.id, plan.definition.hash)
    {
        let access = collector.access;
        let on_error = |error: Error| give_up(files, &index, &error, access);
        match files.open_index_file(&index, file, access) {
            Ok(segments) => match &plan.scorer {
                Some(scorer) => remaining.offer_nearest(segments, scorer, collector, on_error)?,
                None => remaining.offer_listed(segments, &plan.lookup, collector, on_error)?,
            },
            Err(error) => on_error(error)?,
        }
    }
    remaining.finish(collector)
}

/// Whether an index file lists any entry for a lookup.
pub(super) fn has_match(segments: &Segments, lookup: &Lookup) -> Result<bool> {
    let mut terms = segments.reader(Access::Disk);
    let mut is_found = false;
    for segment in 0..segments.count() {
        for span in &lookup.spans {
            terms.walk(segment, span, |term, _| {
                is_found = lookup.passes(term);
                Ok(!is_found)
            })?;
            if is_found {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Lets the search continue without an index file that has failed, and discards the file. A thread that must not block
/// cannot remove it, and gets `NotCached`.
pub(super) fn give_up(files: &Files, index: &IndexFile, error: &Error, access: Access) -> Result<()> {
    if access == Access::CachedOnly {
        return Err(Error::NotCached);
    }
    files.discard_index_file(index, error);
    Ok(())
}

/// Lists the next batch, starting at the address `from`. The batch always ends after `from`.
fn list(terms: &mut TermReader<'_>, lookup: &Lookup, from: u64, access: Access) -> Result<Batch> {
    let (segment, end) = terms.segment_at(from);
    let mut listed = Vec::<u64>::new();
    let mut until = end;
    let mut visited = 0_usize;
    let mut matched = 0_usize;

    for span in &lookup.spans {
        terms.walk(segment, span, |term, addresses| {
            visited += 1;
            if access == Access::CachedOnly && visited > CACHED_TERMS_MAX {
                return Err(Error::NotCached);
            }
            if lookup.passes(term) {
                matched += 1;
                let full = listed.len() + TERM_KEYS_MAX;
                read_addresses(addresses, from, |address| {
                    if listed.len() == full {
                        until = until.min(address);
                    }
                    listed.extend((address < until).then_some(address));
                    address < until
                })?;
            }
            Ok(matched.max(listed.len()) <= MATCHES_MAX)
        })?;
        if matched.max(listed.len()) > MATCHES_MAX {
            return Ok(Batch { listed: None, until: end, work: 0 });
        }
    }

    listed.sort_unstable();
    Ok(Batch { listed: Some(listed), until, work: (lookup.spans.len() + visited) as u64 })
}

impl Batch {
    /// The first address to test from this one on.
    fn first_from(&self, from: u64) -> Option<u64> {
        let address = match &self.listed {
            Some(listed) => *listed.get(listed.partition_point(|address| *address < from))?,
            None => from,
        };
        (address < self.until).then_some(address)
    }
}

impl<'a> Remaining<'a> {
    /// Starts at the block in which the last answer ended. A first answer does not need the file's own index.
    pub(super) fn new(
        file: &'a LiveFile,
        base: Option<&'a dyn BaseFiles>,
        collector: &Collector<'_>,
    ) -> Result<Remaining<'a>> {
        let mut reader = EntryReader::cached(&file.sstable, collector.access);
        let from = match collector.after.as_ref().map(Key::view) {
            // The header of this partition has not been passed.
            Some(after) if collector.column.is_per_partition() && after.row != WHOLE => {
                reader.block_of(after.token, after.partition, HEADER)?
            }
            Some(after) => reader.block_of(after.token, after.partition, after.row)?,
            None => 0,
        };
        Ok(Remaining { file, base, reader, from, end: file.sstable.end_address(), sought: None })
    }

    /// Offers the entries that an index file lists. If that file fails, `on_error` decides whether the search goes on.
    pub(super) fn offer_listed(
        &mut self,
        segments: &Segments,
        lookup: &Lookup,
        collector: &mut Collector<'_>,
        on_error: impl FnOnce(Error) -> Result<()>,
    ) -> Result<()> {
        let mut terms = segments.reader(collector.access);
        // Without work left, the final scan stops at its first wanted entry, which ends the answer.
        while self.from < self.end && !collector.is_exhausted() {
            match list(&mut terms, lookup, self.from, collector.access) {
                Ok(batch) => {
                    self.prefetch(&batch, collector.keys_max);
                    self.offer(&batch, collector)?;
                }
                Err(error) => {
                    on_error(error)?;
                    break;
                }
            }
        }

        collector.cost += terms.cost();
        Ok(())
    }

    /// Scans the remaining entries, and adds the cost to the collector.
    pub(super) fn finish(mut self, collector: &mut Collector<'_>) -> Result<()> {
        self.offer(&Batch { listed: None, until: self.end, work: 0 }, collector)?;
        let mut cost = self.reader.cost;
        cost.sstables_read = u64::from(cost.blocks_cached + cost.blocks_read > 0);
        cost.sstables_skipped = 1 - cost.sstables_read;
        collector.cost += cost;
        Ok(())
    }

    /// Fetches the blocks of a batch's first entries from the bucket into the cache, in parallel.
    fn prefetch(&self, batch: &Batch, entries_max: usize) {
        let (Some(base), Some(listed)) = (self.base, &batch.listed) else { return };
        let mut addresses = listed[..listed.len().min(entries_max)].to_vec();
        addresses.dedup_by_key(|address| EntryReader::block_number(*address));
        let sstable = &self.file.sstable;
        // A failure counts only if the search reaches that block.
        let _ = try_in_parallel(base, &addresses, |address| {
            EntryReader::cached(sstable, Access::Disk).at(*address, Entries::All).map(|_| ())
        });
    }

    /// Offers a batch. If the collector wants no more, nothing remains.
    fn offer(&mut self, batch: &Batch, collector: &mut Collector<'_>) -> Result<()> {
        let wanted = if collector.column.is_per_partition() { Entries::Headers } else { Entries::All };
        while let Some(address) = batch.first_from(self.from) {
            let Some(entry) = self.reader.at(address, wanted)? else { break };
            self.from = entry.address + 1;
            match collector
                .visit(KeyRef { token: entry.token, partition: entry.partition, row: entry.place }, entry.row)?
            {
                Step::Seek(token) if self.sought != Some(token) => {
                    self.sought = Some(token);
                    self.from = self.from.max(self.reader.block_of(token, &[], HEADER)?);
                }
                Step::Next | Step::Seek(_) => {}
                Step::Stop => self.from = self.end,
            }
        }

        self.from = self.from.max(batch.until);
        // Count the batch's work only after offering it, so that a long search of terms is not repeated for each of its
        // matches.
        collector.work += batch.work;
        Ok(())
    }
}
