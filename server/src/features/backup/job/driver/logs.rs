//! The driver's reading of all logs between the parts and the cut.

use std::collections::BTreeMap;

use futures_util::{StreamExt, TryStreamExt, stream};
use trefoil_backup::objects::formats::log_summary::LogSummary;
use trefoil_backup::objects::{Chain, Incomplete, ListedChunk};
use trefoil_model::{NodeId, Stamp};

use super::Job;
use crate::archive::StepError;

/// Logs whose headers are read concurrently.
const LOGS_AT_ONCE: usize = 16;

/// Logs whose chunks are downloaded concurrently.
const DOWNLOADS_AT_ONCE: usize = 4;

/// The logs that a backup can use, and the reasons why it does without the others.
pub(super) struct LogsAtCut {
    /// The logs that reach the cut.
    pub(super) chains: BTreeMap<NodeId, Chain>,
    /// Why each other node with a part is left out, as the manifest records it.
    pub(super) gaps: BTreeMap<NodeId, String>,
}

impl Job {
    /// Reads the chunks that were added to the logs since the last poll, up to the cut.
    pub(super) async fn read_logs(&mut self, cut: Stamp) -> Result<(), StepError> {
        let mut reads = Vec::new();
        for (node, log) in &mut self.logs {
            // The bucket need not be read while a node reports that its log has not reached the cut.
            let heard = self.nodes.get(node).filter(|seen| seen.silent_since.is_none());
            let answer = heard.and_then(|seen| seen.answer.as_ref());
            if log.reaches(cut) || (heard.is_some() && answer.is_none_or(|answer| answer.log_told_us < cut.0)) {
                continue;
            }

            let Ok((_, repository)) = self.destinations.of_node(*node) else { continue };
            let recent = answer.and_then(|answer| LogSummary::decode("", &answer.log_summary).ok());
            let recent = recent.filter(|summary| summary.first().node == *node);
            reads.push(async move { repository.extend_log(log, cut, recent.as_ref()).await });
        }

        Ok(stream::iter(reads).buffer_unordered(LOGS_AT_ONCE).try_collect().await?)
    }

    /// Divides the logs into those that reach the cut and those that are left out. Fails with the first node whose log
    /// must still be waited for.
    pub(super) fn logs_at(&self, cut: Stamp) -> Result<LogsAtCut, NodeId> {
        let patience = self.context.archive.settings.absent_after;
        let mut chains = BTreeMap::new();
        let mut gaps = BTreeMap::new();
        for (node, log) in self.logs.iter().map(|(node, log)| (*node, log)) {
            match log.chain(cut) {
                Ok(chain) => {
                    chains.insert(node, chain);
                }
                Err(gap @ Incomplete::Gap { .. }) => {
                    gaps.insert(node, gap.to_string());
                }
                Err(late) if self.nodes.get(&node).is_none_or(|seen| seen.is_absent(patience)) => {
                    gaps.insert(node, late.to_string());
                }
                Err(_) => return Err(node),
            }
        }
        Ok(LogsAtCut { chains, gaps })
    }

    /// The chunks of the logs that reach the cut, as the manifest lists them.
    pub(super) async fn list_chunks(
        &mut self,
        chains: &BTreeMap<NodeId, Chain>,
    ) -> Result<Vec<ListedChunk>, StepError> {
        let mut downloads = Vec::new();
        for log in self.logs.values_mut().filter(|log| chains.contains_key(&log.node())) {
            let (_, repository) = self.destinations.of_node(log.node()).map_err(StepError::Intent)?;
            downloads.push(repository.hash_log(log));
        }
        stream::iter(downloads).buffer_unordered(DOWNLOADS_AT_ONCE).try_collect::<()>().await?;

        let mut chunks = Vec::new();
        for log in self.logs.values().filter(|log| chains.contains_key(&log.node())) {
            for (object, number) in log.objects.iter().zip(log.first()..) {
                let object = object.expect("every chunk has just been hashed");
                chunks.push(ListedChunk { node: log.node(), number, object });
            }
        }
        Ok(chunks)
    }
}
