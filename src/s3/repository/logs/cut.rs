//! Reads a node's log for the driver of a backup. Only the chunks that no summary covers are downloaded.

use futures_util::StreamExt;
use futures_util::future::join_all;
use trefoil_backup::archive::CutLog;
use trefoil_backup::objects::Listed;
use trefoil_backup::objects::formats::log_summary::LogSummary;
use trefoil_model::Stamp;

use super::summaries::Summaries;
use crate::concurrent::concurrently;
use crate::repository::{Repository, layout};
use crate::{Error, Result};

/// The maximum number of headers of one log that are fetched at a time. The batch size starts at one and doubles.
const HEADS_AT_ONCE: u64 = 16;

/// Whole chunks of one log that are fetched concurrently.
const CHUNKS_AT_ONCE: usize = 2;

impl Repository {
    /// Adds chunks to `log` until it reaches `cut` or one is missing. `recent` is the summary that the node has yet to
    /// upload; the node must have sent it before this call. A failure keeps what was read.
    pub async fn extend_log(&self, log: &mut CutLog, cut: Stamp, recent: Option<&LogSummary>) -> Result<()> {
        let mut summaries = Summaries::of(self, log.node());
        let mut recent = recent;
        let mut batch = 1;
        while !log.reaches(cut) {
            let next = log.next();
            if let Some(summary) = recent.take_if(|summary| summary.first().number <= next) {
                if summary.last().number >= next && self.has_chunks_of(summary).await? {
                    self.add_summary(log, cut, summary).await?;
                }
                continue;
            }

            let stored = summaries.reaching(next).await?;
            if let Some(summary) = stored.filter(|summary| summary.first().number <= next) {
                self.add_summary(log, cut, summary).await?;
                continue;
            }

            let starts = stored.into_iter().chain(recent).map(|summary| summary.first().number);
            let end = starts.fold(next.saturating_add(batch), u64::min);
            let reads: Vec<_> = (next..end).map(|number| self.head(log.node(), number)).collect();
            for answer in join_all(reads).await {
                match answer {
                    _ if log.reaches(cut) => break,
                    Ok(head) => log.push(head, None),
                    Err(error) if error.is_not_found() => return Ok(()),
                    Err(error) => return Err(error),
                }
            }
            batch = HEADS_AT_ONCE.min(batch * 2);
        }
        Ok(())
    }

    async fn add_summary(&self, log: &mut CutLog, cut: Stamp, summary: &LogSummary) -> Result<()> {
        let chunks = &summary.chunks()[(log.next() - summary.first().number) as usize..];
        let mut with_states = self.heads_with_states(chunks).await?;

        for chunk in chunks {
            if !log.reaches(cut) {
                let head = with_states.remove(&chunk.head.number).unwrap_or_else(|| chunk.head.clone());
                log.push(head, Some(chunk.object));
            }
        }
        Ok(())
    }

    /// Downloads and hashes the chunks of `log` whose hashes are unknown. A failure keeps the other results.
    pub async fn hash_log(&self, log: &mut CutLog) -> Result<()> {
        let node = log.node();
        let first = log.first();
        let unknown: Vec<usize> = (0..log.objects.len()).filter(|at| log.objects[*at].is_none()).collect();
        let hash = move |at: usize| async move {
            let object = self.get(&layout::chunk(node, first + at as u64)).await?;
            Ok::<_, Error>((at, Listed::of(&object)))
        };

        let mut hashes = concurrently(CHUNKS_AT_ONCE, unknown.into_iter().map(hash));
        while let Some(hashed) = hashes.next().await {
            let (at, object) = hashed?;
            log.objects[at] = Some(object);
        }
        Ok(())
    }
}
