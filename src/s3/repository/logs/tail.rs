//! Fetches the chunk headers that make up the [`LogTail`]s of a backup.
//!
//! A chunk's header shows that it continues the one before, and which metadata it records. So every header between the
//! part and the time is needed. Most come from summaries; the others are fetched by number.

use std::collections::BTreeMap;

use futures_util::StreamExt;
use futures_util::future::join_all;
use trefoil_backup::objects::{Incomplete, ListedPart, Manifest};
use trefoil_backup::restore::{LogTail, Span, Undecodable};
use trefoil_model::cold::{ColdSort, CollectMap};
use trefoil_model::{NodeId, Stamp};
use uuid::Uuid;

use super::summaries::Summaries;
use crate::concurrent::{concurrently, try_all};
use crate::repository::{AT_ONCE, Repository, damaged, layout};
use crate::{Error, Result};

/// The number of headers of a log that are fetched first. The cut of a backup seldom needs more.
const FIRST_HEADS: u64 = 4;

/// Headers of one log that are fetched concurrently after that. [`AT_ONCE`] logs are read at a time.
const HEADS_AT_ONCE: u64 = 16;

/// How much of a chunk is fetched for its header. The size doubles while many headers of the log are longer.
const HEAD_BYTES_MIN: u64 = 8 << 10;
const HEAD_BYTES_MAX: u64 = 256 << 10;

/// Whole chunks that are fetched concurrently.
const CHUNKS_AT_ONCE: usize = 8;

/// A number above that of every chunk.
const NO_END: u64 = u64::MAX - 1;

/// The last chunk of a log that may be read.
#[derive(Clone, Copy)]
struct End {
    number: u64,
    /// Whether a plan has seen the chunks up to this one, so that a missing chunk is an error.
    is_planned: bool,
}

pub(in crate::repository) fn undecodable(Undecodable { key, error }: Undecodable) -> Error {
    damaged(&key, error.to_string())
}

impl Repository {
    /// The parts of a manifest and the log after each, by node, up to the time or to the `planned` chunks.
    pub(in crate::repository) async fn log_tails(
        &self,
        manifest: &Manifest,
        at: Stamp,
        planned: Option<&BTreeMap<NodeId, u64>>,
    ) -> Result<Vec<LogTail>> {
        let ends = match planned {
            Some(planned) => Some(planned.clone()),
            None if at == Stamp(i64::MAX) => Some(self.log_ends(manifest).await?),
            None => None,
        };

        let span = Span::new(manifest, at).before(self.removed);
        let reads = manifest.parts.iter().map(|listed| {
            let number = ends.as_ref().map_or(NO_END, |ends| ends.get(&listed.node).copied().unwrap_or(0));
            let end = End { number: number.min(NO_END), is_planned: planned.is_some() };
            self.log_tail(manifest.backup, listed, span, end)
        });

        let mut reads = concurrently(AT_ONCE, reads);
        let mut tails: Vec<LogTail> = Vec::new();
        while let Some(tail) = reads.next().await {
            let mut tail = tail?;
            for other in &mut tails {
                tail.drop_older_state(other);
            }
            tails.push(tail);
        }

        tails.cold_sort_by_key(|tail| tail.part.node);
        Ok(tails)
    }

    /// The last chunk of each log. They are found before any log is read: in a running cluster, logs that are read
    /// later would reach further, as if the others had stopped.
    async fn log_ends(&self, manifest: &Manifest) -> Result<BTreeMap<NodeId, u64>> {
        let ends = try_all(AT_ONCE, manifest.parts.iter().map(|listed| self.log_end(manifest, listed.node)));
        Ok(ends.await?.into_iter().collect_map())
    }

    async fn log_end(&self, manifest: &Manifest, node: NodeId) -> Result<(NodeId, u64)> {
        let first = manifest.chunks.iter().find(|chunk| chunk.node == node).map_or(0, |chunk| chunk.number);
        Ok((node, self.last_chunk(node, first.saturating_sub(1)).await?.unwrap_or(0)))
    }

    /// Reads a part and the chunk headers after it, without a gap, up to the first chunk whose closed timestamp reaches
    /// the time, if there is one.
    async fn log_tail(&self, backup: Uuid, listed: &ListedPart, span: Span, mut end: End) -> Result<LogTail> {
        let part = self.part(backup, listed).await?;
        let mut tail = LogTail::new(part).map_err(undecodable)?;
        if self.summarizes {
            tail.summarize();
        } else if self.is_lean {
            tail.make_lean();
        }

        let node = listed.node;
        let mut batch = FIRST_HEADS;
        let mut bytes = HEAD_BYTES_MIN;
        let avoided = self.bypass.avoided.range((node, tail.next())..).next();
        let avoided = avoided.filter(|(of, number)| *of == node && *number <= end.number && !end.is_planned);
        end.number = avoided.map_or(end.number, |(_, number)| number.saturating_sub(1));

        let mut summaries = Summaries::of(self, node);
        while tail.is_open() && tail.next() <= end.number {
            let mut last = end.number.min(tail.next().saturating_add(batch - 1));
            if tail.has_summaries
                && batch > FIRST_HEADS
                && let Some(summary) = summaries.reaching(tail.next()).await?
            {
                let numbers = summary.key().numbers;
                if *numbers.end() <= end.number && tail.can_take(summary, span) {
                    let with_states = self.heads_with_states(summary.chunks()).await?;
                    tail.take_summary(summary, with_states, span).map_err(undecodable)?;
                    continue;
                }
                // The headers stop where the next summary may begin.
                last = last.min(if *numbers.start() > tail.next() { numbers.start() - 1 } else { *numbers.end() });
            }

            let numbers = tail.next()..=last;
            let reads: Vec<_> = numbers.map(|number| self.head_within(node, number, bytes)).collect();
            let mut heads = Vec::new();
            let mut longer = 0;
            let mut failure = None;
            for answer in join_all(reads).await {
                match answer {
                    Ok((head, has_fitted)) => {
                        heads.push(head);
                        longer += u64::from(!has_fitted);
                    }
                    Err(error) => {
                        failure = Some(error);
                        break;
                    }
                }
            }

            tail.take(heads, span).map_err(undecodable)?;
            if longer * 4 > batch {
                bytes = HEAD_BYTES_MAX.min(bytes * 2);
            }
            batch = HEADS_AT_ONCE;

            // A failure after the chunk whose closed timestamp reaches the time does not matter.
            let Some(error) = failure.filter(|_| tail.is_open()) else { continue };
            if end.is_planned || !error.is_not_found() {
                return Err(error);
            }

            // The log ends here, has a gap, or has just grown.
            let next = self.piece_from(node, tail.next()).await?;
            let Some(number) = next.filter(|number| *number <= end.number) else { break };
            let head = self.head(node, number).await?;
            tail.take(vec![head], span).map_err(undecodable)?;
        }

        if avoided.is_some() && tail.is_open() {
            tail.chain = Err(Incomplete::Gap { node, chunk: tail.next() });
        }
        Ok(tail)
    }

    /// The lowest chunk number in a node's log from `first` on.
    async fn piece_from(&self, node: NodeId, first: u64) -> Result<Option<u64>> {
        let prefix = layout::log_of(node);
        let after = first.checked_sub(1).map(|before| layout::chunk(node, before));
        let page = self.store.list(&prefix, after.as_deref()).await?;
        Ok(page.objects.iter().find_map(|listed| layout::parse_chunk(&listed.key)).map(|(_, number)| number))
    }

    /// Adds the mutation IDs of the chunks that straddle `at`. Only their records show which mutations are at or before
    /// that time.
    pub(in crate::repository) async fn add_straddling(&self, tails: &mut [LogTail], at: Stamp) -> Result<()> {
        let reads = try_all(CHUNKS_AT_ONCE, tails.iter_mut().map(|tail| self.add_straddling_of(tail, at)));
        reads.await.map(drop)
    }

    async fn add_straddling_of(&self, tail: &mut LogTail, at: Stamp) -> Result<()> {
        for number in tail.straddling() {
            let chunk = self.chunk(tail.part.node, number).await?;
            tail.add_names(&chunk, at).map_err(undecodable)?;
        }
        Ok(())
    }
}
