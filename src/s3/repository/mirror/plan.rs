//! Decides what a mirror run copies. It keeps an outline of each backup and rules for each log, but no keys.

use std::collections::BTreeMap;
use std::mem::take;
use std::ops::RangeInclusive;

use bytes::Bytes;
use futures_util::StreamExt;
use trefoil_backup::objects::Manifest;
use trefoil_backup::objects::formats::maintenance::PruneRecord;
use trefoil_model::NodeId;

use super::damage::Losses;
use crate::Result;
use crate::concurrent::concurrently;
use crate::repository::file_pass::FilePass;
use crate::repository::origins::plan::OriginPlan;
use crate::repository::{AT_ONCE, Repository};

/// Why an object is copied.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::repository) enum Need {
    Restore,
    /// An index file. A backup restores every row without it.
    Index,
    /// A log chunk that only a salvage reads, because its node has no part in some backup.
    Salvage,
}

/// The chunks of one log that the backups need.
#[derive(Default)]
pub(in crate::repository) struct LogNeeds {
    /// All chunks from this one on are needed.
    first: Option<u64>,
    /// The chunks that manifests list, which must exist.
    pub(in crate::repository) listed: Vec<RangeInclusive<u64>>,
    /// The number of backups in which the node has a part.
    parts: usize,
    /// Whether the log has come from another bucket, whose backups need its chunks before the first part here.
    has_arrived: bool,
}

/// The backups of a run.
pub(in crate::repository) struct MirrorPlan<'a> {
    source: &'a Repository,
    origin: Option<&'a OriginPlan>,
    pruned: PruneRecord,
    /// The manifests of the backups whose parts are intact, without their states and chunk lists.
    pub(in crate::repository) manifests: Vec<Manifest>,
    pub(in crate::repository) logs: BTreeMap<NodeId, LogNeeds>,
    pub(in crate::repository) files: FilePass,
    /// Whether `files` contains files of a backup that turned out to be damaged.
    has_surplus: bool,
}

impl<'a> MirrorPlan<'a> {
    pub(in crate::repository) fn new(
        source: &'a Repository,
        origin: Option<&'a OriginPlan>,
        pruned: PruneRecord,
    ) -> MirrorPlan<'a> {
        let files = FilePass::new(source.files_max);
        MirrorPlan { source, origin, pruned, manifests: Vec::new(), logs: BTreeMap::new(), files, has_surplus: false }
    }

    /// Adds a backup, unless one of its parts is damaged.
    pub(in crate::repository) async fn add(&mut self, manifest: Manifest, losses: &mut Losses) -> Result<()> {
        let Some(starts) = self.read_parts(&manifest, losses).await? else { return Ok(()) };
        for (node, start) in starts {
            let log = self.logs.entry(node).or_default();
            log.parts += 1;
            if self.pruned.keeps_logs_after(manifest.backup) {
                log.first = Some(log.first.map_or(start, |first| first.min(start)));
            }
        }

        for chunk in &manifest.chunks {
            let listed = &mut self.logs.entry(chunk.node).or_default().listed;
            match listed.last_mut() {
                Some(run) if run.end().checked_add(1) == Some(chunk.number) => *run = *run.start()..=chunk.number,
                _ => listed.push(chunk.number..=chunk.number),
            }
        }
        self.manifests.push(Manifest { state: Bytes::new(), chunks: Vec::new(), ..manifest });
        Ok(())
    }

    /// Completes the plan after the last backup.
    pub(in crate::repository) async fn finish(&mut self, losses: &mut Losses) -> Result<()> {
        for node in self.source.nodes_with_logs().await? {
            self.logs.entry(node).or_default();
        }
        let buckets = if self.source.is_share() { self.source.stored_list().read().await? } else { None };
        for (node, log) in &mut self.logs {
            log.has_arrived =
                buckets.as_ref().is_some_and(|list| list.stays_of(*node).skip(1).any(|stay| stay.bucket == list.own()));
            log.listed.sort_unstable_by_key(|run| *run.start());
        }

        if self.has_surplus {
            self.files = FilePass::new(self.source.files_max);
            self.fill_pass(losses).await?;
        }
        Ok(())
    }

    /// Reads all parts again for the current pass. Removes the backups that have lost a part meanwhile.
    pub(super) async fn fill_pass(&mut self, losses: &mut Losses) -> Result<()> {
        for manifest in take(&mut self.manifests) {
            if self.read_parts(&manifest, losses).await?.is_some() {
                self.manifests.push(manifest);
            }
        }
        Ok(())
    }

    /// Adds the files of a backup to the pass. Returns the first chunk after each part, or `None` if one is damaged.
    async fn read_parts(&mut self, manifest: &Manifest, losses: &mut Losses) -> Result<Option<Vec<(NodeId, u64)>>> {
        let source = self.source;
        let mut parts = concurrently(AT_ONCE, manifest.parts.iter().map(|listed| source.part(manifest.backup, listed)));
        let mut starts = Vec::new();
        while let Some(part) = parts.next().await {
            if let Some(part) = losses.unless_damaged(manifest.key(), part)? {
                self.files.add(&part);
                starts.push((part.node, part.first_chunk));
            }
        }

        let is_intact = starts.len() == manifest.parts.len();
        self.has_surplus |= !is_intact;
        Ok(is_intact.then_some(starts))
    }

    /// Whether a chunk that no manifest lists is copied, and why.
    pub(super) fn need_of(&self, node: NodeId, number: u64) -> Option<Need> {
        let log = self.logs.get(&node)?;
        match self.origin {
            Some(plan) => plan.reads(node, number, log.first).then_some(Need::Restore),
            None if log.first.is_some_and(|first| number >= first) => Some(Need::Restore),
            None => {
                let is_wanted = log.parts < self.manifests.len() || log.has_arrived;
                (is_wanted && self.pruned.keeps_chunk(node, number)).then_some(Need::Salvage)
            }
        }
    }
}
