//! Measures the size of a cluster's SSTables and logs in the bucket, with few requests however large it is.
//!
//! SSTables are keyed by their hash, so the first pages of a listing are a random sample. Chunks are numbered without
//! gaps, so a page of a log and its last number give an estimate.

use std::collections::BTreeSet;

use trefoil_backup::objects::layout::{self, Key};
use trefoil_backup::objects::{ListedPart, Manifest, StoredFile};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::NodeId;

use super::{AT_ONCE, Repository, decoded};
use crate::Result;
use crate::concurrent::try_all;

/// The maximum number of pages of SSTables that are listed.
const FILE_PAGES_MAX: usize = 8;

/// The sizes of a cluster's objects, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sizes {
    /// The SSTables of the newest full backup.
    pub files: u64,
    /// All archived logs.
    pub logs: u64,
    /// All other SSTables: those of older backups and checkpoints, and those that await a backup or a prune.
    pub history: u64,
    /// Whether `logs` and `history` are extrapolated from samples.
    pub is_estimate: bool,
}

impl Repository {
    /// Measures the cluster's objects. Returns `None` without a complete backup.
    pub async fn sizes(&self) -> Result<Option<Sizes>> {
        let entries = self.index().await?.entries;
        let newest = entries.iter().rev().find(|entry| entry.is_full()).or(entries.last());
        let Some(backup) = newest.map(|entry| entry.backup) else { return Ok(None) };

        let manifest = self.manifest(backup).await?;
        let state = decoded(&manifest.key(), ClusterState::decode(manifest.state.clone()))?;
        let files = manifest.parts.iter().fold(0, |sum: u64, part| sum.saturating_add(part.file_bytes));
        let (all_files, mut is_estimate) = self.file_bytes().await?;

        let reads: Vec<_> = state.ring().nodes().map(|node| self.log_bytes(node.id)).collect();
        let mut logs = 0_u64;
        for (bytes, is_sampled) in try_all(AT_ONCE, reads.into_iter()).await? {
            logs = logs.saturating_add(bytes);
            is_estimate |= is_sampled;
        }

        Ok(Some(Sizes { files, logs, history: all_files.saturating_sub(files), is_estimate }))
    }

    /// The bytes of all SSTables, and whether that is an estimate.
    async fn file_bytes(&self) -> Result<(u64, bool)> {
        let mut bytes = 0_u64;
        let mut after = None::<String>;
        let mut fraction = 1.0_f64;
        for _ in 0..FILE_PAGES_MAX {
            let page = self.store.list(layout::OBJECTS, after.as_deref()).await?;
            for listed in &page.objects {
                let Some(Key::File(hash, _)) = Key::parse(&listed.key) else { continue };
                bytes = bytes.saturating_add(listed.bytes);
                fraction = (f64::from(u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]])) + 1.0) / 2_f64.powi(32);
            }
            if !page.more {
                return Ok((bytes, false));
            }
            after = page.objects.last().map(|listed| listed.key.clone());
        }
        Ok(((bytes as f64 / fraction) as u64, true))
    }

    /// The bytes of one log, and whether that is an estimate. A long log is extrapolated from its newest chunks,
    /// because its oldest may be sparse.
    async fn log_bytes(&self, node: NodeId) -> Result<(u64, bool)> {
        let prefix = layout::log_of(node);
        let first = self.store.list(&prefix, None).await?;
        let listed: u64 = first.objects.iter().map(|listed| listed.bytes).sum();
        let seen = first.objects.iter().rev().find_map(|listed| layout::parse_chunk(&listed.key));
        let Some((_, seen)) = seen.filter(|_| first.more) else { return Ok((listed, false)) };

        let last = self.last_chunk(node, seen).await?.unwrap_or(seen);
        let after = seen.max(last.saturating_sub(first.objects.len() as u64));
        let newest = self.store.list(&prefix, Some(&layout::chunk(node, after))).await?.objects;
        let mean = newest.iter().map(|listed| listed.bytes).sum::<u64>() as f64 / newest.len().max(1) as f64;
        Ok((listed.saturating_add((mean * (last - seen) as f64).round() as u64), after > seen))
    }

    /// The SSTables of a part, without those that it borrows from another part of the manifest.
    pub(super) async fn unshared_files(&self, manifest: &Manifest, listed: &ListedPart) -> Result<Vec<StoredFile>> {
        let mut part = self.part(manifest.backup, listed).await?;
        let nodes: BTreeSet<NodeId> = manifest.parts.iter().map(|part| part.node).collect();
        let suppliers = &part.sections.sharing.suppliers;
        part.files.retain(|file| suppliers.get(&file.meta.id).is_none_or(|supplier| !nodes.contains(supplier)));
        Ok(part.files)
    }
}
