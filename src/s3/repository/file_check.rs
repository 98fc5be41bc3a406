//! Checks that the SSTables of a backup exist, with one HEAD each: a listing does not show whether an object is archived.
//! A plan checks only a sample. Only a few parts are in memory at a time.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::StreamExt;
use trefoil_backup::objects::{ListedPart, Manifest, StoredFile};
use trefoil_model::{NodeId, TableId};

use super::Repository;
use crate::Result;
use crate::concurrent::concurrently;

/// Parts that are checked concurrently.
const PARTS_AT_ONCE: usize = 8;

/// Concurrent requests for one part.
const HEADS_AT_ONCE: usize = 32;

/// The SSTables that a plan checks, over all parts; at least one of each.
const SAMPLE_FILES: usize = 256;

/// The number and the bytes of each table's SSTables, over all nodes.
pub type FileCounts = BTreeMap<TableId, (u64, u64)>;

/// An SSTable that is missing or has the wrong length.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BadFile {
    /// The object's key.
    pub key: String,
    /// Its length according to the part.
    pub expected: u64,
    /// Its length in the bucket; `None` if it is missing.
    pub found: Option<u64>,
}

impl Repository {
    /// Checks and counts the SSTables of `tables`, or of all. Those that the same node's part of the `previous` backup
    /// lists are only counted. An archived object is an error.
    pub async fn check_files(
        &self,
        manifest: &Manifest,
        tables: Option<&BTreeSet<TableId>>,
        previous: Option<&Manifest>,
    ) -> Result<Result<FileCounts, BadFile>> {
        self.check_parts(manifest, tables, previous, usize::MAX).await
    }

    /// Counts the SSTables of `tables`, and checks a sample of fixed size.
    ///
    /// A prune deletes a manifest before anything that it lists, so the manifest proves that no prune has removed a
    /// file. The sample finds what removes or archives many, such as a lifecycle rule of the bucket.
    pub async fn sample_files(
        &self,
        manifest: &Manifest,
        tables: &BTreeSet<TableId>,
    ) -> Result<Result<FileCounts, BadFile>> {
        let heads_max = (SAMPLE_FILES / manifest.parts.len().max(1)).max(1);
        self.check_parts(manifest, Some(tables), None, heads_max).await
    }

    /// Checks at most `heads_max` SSTables of each part, evenly spaced.
    async fn check_parts(
        &self,
        manifest: &Manifest,
        tables: Option<&BTreeSet<TableId>>,
        previous: Option<&Manifest>,
        heads_max: usize,
    ) -> Result<Result<FileCounts, BadFile>> {
        let checks = manifest.parts.iter().map(|listed| self.check_part(manifest, listed, tables, previous, heads_max));
        let mut checks = concurrently(PARTS_AT_ONCE, checks);

        let mut counts = FileCounts::new();
        while let Some(checked) = checks.next().await {
            let files = match checked? {
                Ok(files) => files,
                Err(bad) => return Ok(Err(bad)),
            };
            for StoredFile { meta, .. } in files {
                let (count, bytes) = counts.entry(meta.table).or_default();
                (*count, *bytes) = (*count + 1, meta.bytes.saturating_add(*bytes));
            }
        }
        Ok(Ok(counts))
    }

    /// Returns the part's SSTables of `tables`.
    async fn check_part(
        &self,
        manifest: &Manifest,
        listed: &ListedPart,
        tables: Option<&BTreeSet<TableId>>,
        previous: Option<&Manifest>,
        heads_max: usize,
    ) -> Result<Result<Vec<StoredFile>, BadFile>> {
        let mut files = self.unshared_files(manifest, listed).await?;
        files.retain(|file| tables.is_none_or(|tables| tables.contains(&file.meta.table)));

        let known = self.files_in(previous, listed.node).await;
        let new: Vec<(String, u64)> = files
            .iter()
            .step_by(files.len().div_ceil(heads_max).max(1))
            .filter(|file| !known.contains(&(file.meta.hash, file.suffix)))
            .map(|file| (file.key(), file.meta.bytes))
            .collect();

        let mut checks = concurrently(HEADS_AT_ONCE, new.into_iter().map(|(key, bytes)| self.check_file(key, bytes)));
        while let Some(checked) = checks.next().await {
            if let Some(bad) = checked? {
                return Ok(Err(bad));
            }
        }
        Ok(Ok(files))
    }

    /// The hash and suffix of each SSTable that `node` has in the newest full backup or checkpoint; none if that cannot
    /// be read. No prune deletes them before a backup that is running now has ended.
    pub async fn newest_files(&self, node: NodeId) -> BTreeSet<([u8; 32], Option<u32>)> {
        let entries = self.index().await.map(|index| index.entries).unwrap_or_default();
        let Some(newest) = entries.iter().rev().find(|entry| entry.is_full_or_checkpoint()) else {
            return BTreeSet::new();
        };
        let manifest = self.manifest(newest.backup).await.ok();
        self.files_in(manifest.as_ref(), node).await
    }

    /// The hash and suffix of each SSTable in a node's part; none if that cannot be read.
    async fn files_in(&self, manifest: Option<&Manifest>, node: NodeId) -> BTreeSet<([u8; 32], Option<u32>)> {
        let Some(manifest) = manifest else { return BTreeSet::new() };
        let Some(listed) = manifest.parts.iter().find(|listed| listed.node == node) else { return BTreeSet::new() };
        let Ok(part) = self.part(manifest.backup, listed).await else { return BTreeSet::new() };
        part.files.iter().map(|file| (file.meta.hash, file.suffix)).collect()
    }

    async fn check_file(&self, key: String, expected: u64) -> Result<Option<BadFile>> {
        if self.skipped().contains(&key) {
            return Ok(None);
        }
        let found = self.store.head_readable(&key).await?.map(|meta| meta.bytes);
        Ok((found != Some(expected)).then_some(BadFile { key, expected, found }))
    }
}
