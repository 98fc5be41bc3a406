//! Checks that the SSTables of a backup exist, with one HEAD each: a listing does not show whether an object is archived.
//! Only a few parts are in memory at a time.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::StreamExt;
use trefoil::backup::{ListedPart, Manifest, StoredFile};
use trefoil::model::{NodeId, TableId};
use uuid::Uuid;

use super::Repository;
use crate::Result;
use crate::concurrent::concurrently;

/// Parts that are checked concurrently.
const PARTS_AT_ONCE: usize = 8;

/// Concurrent requests for one part.
const HEADS_AT_ONCE: usize = 32;

/// The number and the bytes of each table's SSTables, over all nodes.
#[doc(hidden)]
pub type FileCounts = BTreeMap<TableId, (u64, u64)>;

/// An SSTable that is missing or has another length.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BadFile {
    /// Its key.
    pub key: String,
    /// Its length according to the part.
    pub expected: u64,
    /// Its length in the bucket; `None` if it is missing.
    pub found: Option<u64>,
}

impl Repository {
    /// Checks and counts the SSTables of `tables`, or of all. Those that the same node's part of the `previous` backup
    /// lists are only counted. An archived object is an error.
    #[doc(hidden)]
    pub async fn check_files(
        &self,
        manifest: &Manifest,
        tables: Option<&BTreeSet<TableId>>,
        previous: Option<&Manifest>,
    ) -> Result<Result<FileCounts, BadFile>> {
        let checks = manifest.parts.iter().map(|listed| self.check_part(manifest.backup, listed, tables, previous));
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
        backup: Uuid,
        listed: &ListedPart,
        tables: Option<&BTreeSet<TableId>>,
        previous: Option<&Manifest>,
    ) -> Result<Result<Vec<StoredFile>, BadFile>> {
        let mut files = self.part(backup, listed).await?.files;
        files.retain(|file| tables.is_none_or(|tables| tables.contains(&file.meta.table)));
        let known = self.files_in(previous, listed.node).await;
        let new: Vec<(String, u64)> = files
            .iter()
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

    /// The hash and suffix of each SSTable in a node's part; none if that cannot be read.
    async fn files_in(&self, manifest: Option<&Manifest>, node: NodeId) -> BTreeSet<([u8; 32], Option<u32>)> {
        let Some(manifest) = manifest else { return BTreeSet::new() };
        let Some(listed) = manifest.parts.iter().find(|listed| listed.node == node) else { return BTreeSet::new() };
        let Ok(part) = self.part(manifest.backup, listed).await else { return BTreeSet::new() };
        part.files.iter().map(|file| (file.meta.hash, file.suffix)).collect()
    }

    async fn check_file(&self, key: String, expected: u64) -> Result<Option<BadFile>> {
        let found = self.store.head_readable(&key).await?.map(|meta| meta.bytes);
        Ok((found != Some(expected)).then_some(BadFile { key, expected, found }))
    }
}
