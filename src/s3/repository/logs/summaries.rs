//! Reads, mirrors and prunes the [`LogSummary`]s of a cluster.
//!
//! **Invariant:** a summary is used only if a listing shows each of its chunks, with the length that it records and no
//! newer than itself. So a missing chunk is still noticed, and so is a log that was written again under the same
//! numbers. A summary that is missing, damaged or unconfirmed only makes its reader slower.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

use trefoil_backup::objects::LogChunkHead;
use trefoil_backup::objects::formats::log_summary::{LogSummary, SUMMARY_CHUNKS, SummarizedChunk, SummaryKey};
use trefoil_model::NodeId;

use crate::concurrent::try_all;
use crate::repository::listing::Listing;
use crate::repository::prune::lease::LeaseGuard;
use crate::repository::{AT_ONCE, Repository, layout};
use crate::store::KEYS_PER_DELETE;
use crate::{Class, Listed, Result};

/// The chunks on one page of a listing.
const PAGE_CHUNKS: u64 = 4 * SUMMARY_CHUNKS as u64;

/// The maximum number of summaries of one log that are fetched at a time.
const BATCH_MAX: usize = 16;

/// A summary in a listing.
struct Stored {
    key: SummaryKey,
    modified_at_s: i64,
}

/// A cursor over the summaries of one log. It only moves forward.
pub(in crate::repository) struct Summaries<'a> {
    repository: &'a Repository,
    node: NodeId,
    listing: Listing<'a>,
    /// Confirmed summaries, in ascending order.
    ready: VecDeque<LogSummary>,
    /// All summaries that end before this chunk have been fetched or skipped.
    fetched_before: u64,
    /// The size of the next batch. It doubles, so that a short read wastes little.
    batch: usize,
}

impl<'a> Summaries<'a> {
    pub(in crate::repository) fn of(repository: &'a Repository, node: NodeId) -> Summaries<'a> {
        let listing = Listing::new(repository, SummaryKey::prefix(node));
        Summaries { repository, node, listing, ready: VecDeque::new(), fetched_before: 0, batch: 1 }
    }

    /// The first summary that ends at chunk `number` or later.
    pub(super) async fn reaching(&mut self, number: u64) -> Result<Option<&LogSummary>> {
        loop {
            self.ready.retain(|summary| summary.last().number >= number);
            if !self.ready.is_empty() {
                return Ok(self.ready.front());
            }

            let batch = self.next_batch(number).await?;
            if batch.is_empty() {
                return Ok(None);
            }
            self.ready = self.repository.confirmed(&batch).await?.into();
            self.batch = BATCH_MAX.min(self.batch * 2);
        }
    }

    /// The next summaries from chunk `number` on. They lie close together, because their chunks will be listed.
    async fn next_batch(&mut self, number: u64) -> Result<Vec<Stored>> {
        let mut batch: Vec<Stored> = Vec::new();
        while batch.len() < self.batch && self.fetched_before < u64::MAX {
            let from = SummaryKey::lower_bound(self.node, number.max(self.fetched_before));
            let Some(stored) = next_stored(&mut self.listing, from).await? else { break };

            let first = *batch.first().unwrap_or(&stored).key.numbers.start();
            let last = *stored.key.numbers.end();
            if last.saturating_sub(first) >= (BATCH_MAX * SUMMARY_CHUNKS) as u64 {
                break;
            }
            self.fetched_before = last.saturating_add(1);
            batch.push(stored);
        }
        Ok(batch)
    }
}

/// The first summary at or after the key `from`.
async fn next_stored(listing: &mut Listing<'_>, mut from: String) -> Result<Option<Stored>> {
    while let Some(listed) = listing.seek(&from).await? {
        match SummaryKey::parse(&listed.key) {
            Some(key) => return Ok(Some(Stored { key, modified_at_s: listed.modified_at_s })),
            None => from = format!("{}\0", listed.key),
        }
    }
    Ok(None)
}

/// Whether `chunks` has every chunk of the summary with the recorded length, and none of them was stored after
/// `modified_at_s`.
fn confirms(chunks: &BTreeMap<u64, Listed>, summary: &LogSummary, modified_at_s: i64) -> bool {
    summary.chunks().iter().all(|SummarizedChunk { head, object, .. }| {
        chunks.get(&head.number).is_some_and(|it| it.bytes == object.bytes && it.modified_at_s <= modified_at_s)
    })
}

impl Repository {
    /// Fetches a batch of one log's summaries, and returns the usable ones in the same order.
    async fn confirmed(&self, batch: &[Stored]) -> Result<Vec<LogSummary>> {
        let (Some(first), Some(last)) = (batch.first(), batch.last()) else { return Ok(Vec::new()) };
        let numbers = *first.key.numbers.start()..=*last.key.numbers.end();
        let reads = try_all(BATCH_MAX, batch.iter().map(|stored| self.summary(stored)));
        let (summaries, chunks) = tokio::try_join!(reads, self.listed_chunks(first.key.node, numbers))?;

        let usable = summaries.into_iter().flatten().filter(|(summary, at_s)| confirms(&chunks, summary, *at_s));
        let mut usable: Vec<LogSummary> = usable.map(|(summary, _)| summary).collect();
        usable.sort_unstable_by_key(|summary| summary.last().number);
        Ok(usable)
    }

    /// A summary and the time of its upload, unless it cannot be read.
    async fn summary(&self, stored: &Stored) -> Result<Option<(LogSummary, i64)>> {
        let key = stored.key.text();
        match self.read_if_present(key, LogSummary::decode).await {
            Ok(found) => {
                let found = found.filter(|it| it.key() == stored.key && it.first().cluster == self.cluster);
                Ok(found.map(|summary| (summary, stored.modified_at_s)))
            }
            Err(error) if error.class == Class::Retry => Err(error),
            Err(error) => {
                tracing::debug!(%error, "cannot use a log summary; reading its chunks instead");
                Ok(None)
            }
        }
    }

    /// Whether the bucket has all chunks of a summary that comes from its node.
    pub(super) async fn has_chunks_of(&self, summary: &LogSummary) -> Result<bool> {
        let SummaryKey { node, numbers } = summary.key();
        Ok(confirms(&self.listed_chunks(node, numbers).await?, summary, i64::MAX))
    }

    /// The chunks of a log that exist, by number. The pages are listed concurrently.
    async fn listed_chunks(&self, node: NodeId, numbers: RangeInclusive<u64>) -> Result<BTreeMap<u64, Listed>> {
        let last = *numbers.end();
        let page = move |first: u64| self.chunks_in(node, first..=last.min(first.saturating_add(PAGE_CHUNKS - 1)));
        let pages = try_all(AT_ONCE, numbers.step_by(PAGE_CHUNKS as usize).map(page)).await?;

        let numbered = |listed: Listed| Some((layout::parse_chunk(&listed.key)?.1, listed));
        Ok(pages.into_iter().flatten().filter_map(numbered).collect())
    }

    /// Fetches the headers of the chunks that record cluster states. Returns them by chunk number.
    pub(super) async fn heads_with_states(&self, chunks: &[SummarizedChunk]) -> Result<BTreeMap<u64, LogChunkHead>> {
        let with_states = chunks.iter().filter(|chunk| chunk.has_states);
        let reads: Vec<_> = with_states.map(|chunk| self.head(chunk.head.node, chunk.head.number)).collect();
        let heads = try_all(AT_ONCE, reads.into_iter()).await?;
        Ok(heads.into_iter().map(|head| (head.number, head)).collect())
    }
}

/// Copies the summaries of a log whose chunks are all in the target. `is_copied` says which chunks a mirror wants.
pub(in crate::repository) async fn mirror(
    (source, target): (&Repository, &Repository),
    node: NodeId,
    is_copied: impl Fn(u64) -> bool,
) -> Result<()> {
    let mut from = SummaryKey::prefix(node);
    let mut wanted = Listing::new(source, from.clone());
    let mut there = Listing::new(target, from.clone());
    while let Some(stored) = next_stored(&mut wanted, from).await? {
        let key = stored.key.text();
        from = format!("{key}\0");
        if !is_copied(*stored.key.numbers.start()) || there.length(&key).await?.is_some() {
            continue;
        }

        for summary in source.confirmed(&[stored]).await? {
            if target.has_chunks_of(&summary).await? {
                target.store.create(&key, summary.encode()).await?;
            }
        }
    }
    Ok(())
}

/// Deletes the summaries of a log that end before the chunk `kept_from`. Their readers need no notice.
pub(in crate::repository) async fn prune(
    repository: &Repository,
    lease: &LeaseGuard<'_>,
    node: NodeId,
    kept_from: u64,
) -> Result<()> {
    let mut from = SummaryKey::prefix(node);
    let mut listing = Listing::new(repository, from.clone());
    let mut keys = Vec::new();
    while let Some(stored) = next_stored(&mut listing, from).await?.filter(|it| *it.key.numbers.end() < kept_from) {
        let key = stored.key.text();
        from = format!("{key}\0");
        keys.push(key);
    }

    for batch in keys.chunks(KEYS_PER_DELETE) {
        lease.check()?;
        repository.store.delete_many(batch).await?;
    }
    Ok(())
}
