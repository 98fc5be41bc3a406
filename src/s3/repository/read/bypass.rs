//! Reads a backup around its damaged objects.
//!
//! An *avoided* log chunk is a gap in its node's log, so other replicas must form the quorum. Of a *skipped* object,
//! only the intact parts are read, which loses data; all copies are then merged, because another may have it.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use tokio::runtime::Handle;
use trefoil_model::{NodeId, Token};
use trefoil_storage::sstable::{BlockCache, Sstable};
use uuid::Uuid;

use crate::repository::{BackupFile, Moment, Repository, layout, off_runtime};
use crate::{Class, Error, ObjectFiles, Result, Whereabouts};

/// The cache size for the index pages of one SSTable.
const CACHE_BYTES: u64 = 4 << 20;

/// The damaged objects that a repository reads around.
#[derive(Clone, Default)]
pub(in crate::repository) struct Bypass {
    pub(in crate::repository) avoided: BTreeSet<(NodeId, u64)>,
    pub(in crate::repository) skipped: BTreeSet<String>,
}

impl Bypass {
    /// The bypass for reading an origin in `cluster`. The keys of SSTables mean the same in every cluster, and those of
    /// origins' log chunks begin with a cluster's ID.
    pub(in crate::repository) fn for_origin(&self, cluster: Uuid) -> Arc<Bypass> {
        let prefix = format!("{cluster}/");
        let mut skipped = self.skipped.clone();
        skipped.retain(|key| !key.starts_with(layout::LOGS));
        skipped.extend(self.skipped.iter().filter_map(|key| key.strip_prefix(prefix.as_str())).map(str::to_owned));
        Arc::new(Bypass { skipped, avoided: BTreeSet::new() })
    }

    /// Makes `moment` merge all copies if any objects are skipped, and adds a warning for each avoided chunk that ends
    /// one of its logs.
    pub(in crate::repository) fn apply(&self, mut moment: Moment) -> Moment {
        if !self.skipped.is_empty() {
            moment.findings.undone.extend(moment.state.schema().keyspaces().map(|keyspace| keyspace.id));
        }

        for (node, source) in &moment.sources {
            let next = source.chunks.last().map_or(source.part.first_chunk, |head| head.number + 1);
            if self.avoided.contains(&(*node, next)) {
                moment.damage_warnings.push(format!(
                    "log chunk {} after backup {} is damaged, so the log of node {} is not read from there on; writes \
                     that only this node had are missing",
                    layout::chunk(*node, next),
                    moment.manifest.backup,
                    node.0
                ));
            }
        }
        moment
    }
}

impl Repository {
    /// Avoids the log chunks that are known to be damaged.
    pub async fn avoiding_known_damage(self) -> Result<Repository> {
        let mut chunks = Vec::from_iter(self.damage().known().await?);
        chunks.retain(|key| key.starts_with(layout::LOGS));
        let damaged = self.damage().confirm(chunks).await?;
        Ok(self.avoiding(damaged.keys().filter_map(|key| layout::parse_chunk(key))))
    }

    /// Avoids these log chunks too, except where a plan has fixed the logs.
    #[must_use]
    pub fn avoiding(mut self, chunks: impl IntoIterator<Item = (NodeId, u64)>) -> Repository {
        Arc::make_mut(&mut self.bypass).avoided.extend(chunks);
        self
    }

    /// Skips the damage in these SSTables and log chunks too. The chunks must have intact headers.
    #[must_use]
    pub fn skipping(mut self, keys: impl IntoIterator<Item = String>) -> Repository {
        Arc::make_mut(&mut self.bypass).skipped.extend(keys);
        self
    }

    /// The keys of the objects whose damage is skipped.
    pub fn skipped(&self) -> &BTreeSet<String> {
        &self.bypass.skipped
    }

    /// The first and last token of each unreadable part of an SSTable.
    pub async fn unreadable_tokens(&self, file: &BackupFile) -> Result<Vec<(Token, Token)>> {
        let path = PathBuf::from(&file.key);
        let whereabouts = Whereabouts { key: file.key.clone(), bytes: file.bytes };
        let objects = ObjectFiles::new(self.store.clone(), Handle::current(), [(path.clone(), whereabouts)]);

        let scan = move || {
            Arc::new(Sstable::open(&objects, &path, Arc::new(BlockCache::new(CACHE_BYTES)))?).unreadable_tokens()
        };
        match off_runtime(&file.key, scan).await? {
            Ok(runs) if !runs.is_empty() => Ok(runs),
            // Intact blocks under a wrong hash may be those of another file.
            Ok(_) => Ok(Vec::from_iter(self.damage().check(&file.key).await?.map(|_| file.tokens))),
            Err(trefoil_model::Error::Corrupt(_)) => Ok(vec![file.tokens]),
            Err(error) => Err(Error::behind(&error)
                .cloned()
                .unwrap_or_else(|| Error::new(Class::Retry, "read", &file.key, error.to_string()))),
        }
    }
}
