//! Fetches the objects for the core's search for logged batches that were open at a point in time.
//!
//! An entry may be in any node's log, so all logs are searched. Checkpoints usually limit that to two chunks of each.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::StreamExt;
use tokio::runtime::Handle;
use trefoil_backup::objects::{ListedPart, Manifest, StoredFile};
use trefoil_backup::restore::batches::{BatchParts, BatchSearch};
use trefoil_meta::metadata::Level;
use trefoil_model::{Direction, Merge, NodeId, ScanRange, Slice, Stamp, TableId};
use trefoil_storage::sstable::{Access, BlockCache, Sstable};

use crate::concurrent::concurrently;
use crate::repository::{Moment, Repository, decoded, layout};
use crate::{Class, Error, ObjectFiles, Result, Whereabouts};

/// Logs that are searched concurrently.
const LOGS_AT_ONCE: usize = 8;

/// The limit on the read-ahead window of one SSTable.
const WINDOW_BYTES: u64 = 1 << 20;

/// The cache size for the index pages of one table's SSTables.
const CACHE_BYTES: u64 = 4 << 20;

impl Repository {
    /// The parts of the batches that were open at the time of `moment`. `logs` are those of the plan; the moment itself
    /// may be summarized, or have only some of the sources. Finds nothing if the cluster was below level 3.
    ///
    /// With `before_removal`, it also finds the batches that were open just before a removal. The time of the final
    /// contents is later, and by then their entries may have been deleted without the parts for the removed tables.
    pub async fn batch_parts(
        &self,
        moment: &Moment,
        logs: &BTreeMap<NodeId, u64>,
        before_removal: Option<Stamp>,
    ) -> Result<BatchParts> {
        let state = moment.consistent_state();
        let mut parts = BatchParts::default();
        if state.level() < Level::THREE {
            return Ok(parts);
        }

        let manifest = match moment.manifest.parts.len() < logs.len() {
            true => self.planned_manifest(moment.manifest.backup, logs).await?,
            false => moment.manifest.clone(),
        };
        let last = |listed: &ListedPart| logs.get(&listed.node).copied().unwrap_or(0);
        let mut searches = Vec::new();
        for at in [before_removal, Some(moment.at)].into_iter().flatten() {
            for listed in &manifest.parts {
                searches.push(self.search_log(moment, at, &manifest, listed, last(listed)));
            }
        }

        let mut searches = concurrently(LOGS_AT_ONCE, searches.into_iter());
        while let Some(search) = searches.next().await {
            let (node, search) = search?;
            decoded(&layout::log_of(node), parts.add(search, state))?;
        }
        Ok(parts)
    }

    async fn search_log(
        &self,
        moment: &Moment,
        at: Stamp,
        manifest: &Manifest,
        listed: &ListedPart,
        last: u64,
    ) -> Result<(NodeId, BatchSearch)> {
        let node = listed.node;
        let mut search = BatchSearch::new(at).after_cut(manifest.cut);
        let source = moment.sources.get(&node);
        let first = manifest.chunks.iter().find(|chunk| chunk.node == node).map(|chunk| chunk.number);
        let first = source.map(|source| source.part.first_chunk).or(first).unwrap_or(1);
        let heads = source.map_or(&[][..], |source| source.chunks.as_slice());

        for number in (first.max(1)..=last).rev() {
            let known = heads.binary_search_by_key(&number, |head| head.number);
            let is_needed = match known {
                Ok(at) => search.needs(&heads[at]),
                Err(_) => {
                    let head = self.head(node, number).await?;
                    search.needs(&head)
                }
            };
            if is_needed {
                let chunk = self.chunk(node, number).await?;
                if decoded(&chunk.head.key(), search.add_chunk(&chunk))? {
                    return Ok((node, search));
                }
            }
        }

        let part = self.part(manifest.backup, listed).await?;
        let key = part.key();
        let files: Vec<StoredFile> = part.files.into_iter().filter(|file| file.meta.table.is_internal()).collect();
        if files.is_empty() {
            return Ok((node, search));
        }

        let repository = self.clone();
        let runtime = Handle::current();
        let read = move || repository.search_files(&files, runtime, &mut search).map(|()| search);
        match tokio::task::spawn_blocking(read).await {
            Ok(Ok(search)) => Ok((node, search)),
            Ok(Err(error)) => Err(Error::of_read(&key, &error)),
            Err(error) => Err(Error::new(Class::Retry, "read", key, error.to_string())),
        }
    }

    /// Adds the rows of `files` to `search`, one table at a time. It blocks.
    fn search_files(
        &self,
        files: &[StoredFile],
        runtime: Handle,
        search: &mut BatchSearch,
    ) -> trefoil_model::Result<()> {
        let whereabouts =
            |file: &StoredFile| (PathBuf::from(file.key()), Whereabouts { key: file.key(), bytes: file.meta.bytes });
        let objects = ObjectFiles::new(self.store.clone(), runtime, files.iter().map(whereabouts));
        let objects = objects.with_window(WINDOW_BYTES);
        let cache = Arc::new(BlockCache::new(CACHE_BYTES));

        let tables: BTreeSet<TableId> = files.iter().map(|file| file.meta.table).collect();
        for table in tables {
            let mut scans = Vec::new();
            for file in files.iter().filter(|file| file.meta.table == table) {
                let sstable = Arc::new(Sstable::open(&objects, &PathBuf::from(file.key()), cache.clone())?);
                scans.push(sstable.scan(ScanRange::default(), &[Slice::all()], Direction::Forward, Access::Disk)?);
            }
            search.add_files(table, &mut Merge::new(scans, Direction::Forward))?;
        }
        Ok(())
    }
}
