//! Lists the SSTables and log chunks that a restore of some tables may read.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use futures_util::StreamExt;
use trefoil_backup::objects::{ListedPart, Manifest};
use trefoil_model::{NodeId, TableId, Token};

use super::{AT_ONCE, Repository, layout};
use crate::concurrent::concurrently;
use crate::{Listed, Result};

/// An SSTable of a backup.
#[derive(Debug, Clone)]
pub struct BackupFile {
    /// The object's key.
    pub key: String,
    /// The object's length in bytes.
    pub bytes: u64,
    /// The node that wrote it.
    pub node: NodeId,
    /// The SSTable's table.
    pub table: TableId,
    /// Its first and last token, or those of the ring if the part has no bounds.
    pub tokens: (Token, Token),
}

impl Repository {
    /// The SSTables of `tables` in a backup, without duplicates.
    pub async fn files_of_tables(&self, manifest: &Manifest, tables: &BTreeSet<TableId>) -> Result<Vec<BackupFile>> {
        let mut parts = concurrently(AT_ONCE, manifest.parts.iter().map(|listed| self.files_of_part(manifest, listed)));
        let mut files: Vec<BackupFile> = Vec::new();
        while let Some(part) = parts.next().await {
            files.extend(part?.into_iter().filter(|file| tables.contains(&file.table)));
        }

        files.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        files.dedup_by(|one, other| one.key == other.key);
        Ok(files)
    }

    /// The SSTables that a part lists, borrowed ones included.
    pub(super) async fn files_of_part(&self, manifest: &Manifest, listed: &ListedPart) -> Result<Vec<BackupFile>> {
        let part = self.part(manifest.backup, listed).await?;
        let files = part.files.iter().map(|file| BackupFile {
            key: file.key(),
            bytes: file.meta.bytes,
            node: part.sections.sharing.suppliers.get(&file.meta.id).copied().unwrap_or(part.node),
            table: file.meta.table,
            tokens: part
                .sections
                .token_bounds
                .get(&file.meta.id)
                .copied()
                .unwrap_or((Token(i64::MIN), Token(i64::MAX))),
        });
        Ok(files.collect())
    }

    /// Lists the log chunks of a node that exist in the range `numbers`.
    pub async fn chunks_in(&self, node: NodeId, numbers: RangeInclusive<u64>) -> Result<Vec<Listed>> {
        let prefix = layout::log_of(node);
        let last = layout::chunk(node, *numbers.end());
        let mut after = layout::chunk(node, numbers.start().saturating_sub(1));
        let mut chunks = Vec::new();

        while after < last {
            let page = self.store.list(&prefix, Some(&after)).await?;
            after.clone_from(page.objects.last().filter(|_| page.more).map_or(&last, |listed| &listed.key));
            chunks.extend(page.objects.into_iter().filter(|listed| listed.key <= last));
        }
        Ok(chunks)
    }
}
