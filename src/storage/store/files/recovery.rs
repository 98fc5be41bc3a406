//! Reconciles the directory with the manifest at startup: opens the listed SSTables and removes the others.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use trefoil_model::cold::ColdSort;
use trefoil_model::{Corrupt, Result, TableId};

use super::Files;
use crate::sstable::{Sstable, SstableMeta};
use crate::store::OpeningThreads;
use crate::store::integrity::quarantine::{Quarantine, QuarantinedMeta};
use crate::store::manifest::Manifest;
use crate::store::manifest::change::State;
use crate::store::tables::view::LiveFile;

/// The listed SSTables of one table, by ID.
#[derive(Clone, Default)]
pub(in crate::store) struct Opened {
    pub(in crate::store) intact: Vec<Arc<LiveFile>>,
    pub(in crate::store) quarantined: Vec<Arc<QuarantinedMeta>>,
}

impl Files {
    /// Whether every listed SSTable exists.
    ///
    /// # Errors
    /// If one is newly missing and the manifest may also have lost its last edit: it is then unknown which files should
    /// exist.
    pub(in crate::store) fn are_all_present(&self, manifest: &Manifest) -> Result<bool> {
        let state = manifest.state();
        let missing = self.data.absent(state.files.keys().copied())?;
        match missing.iter().find(|id| manifest.was_torn() && !state.quarantined.contains_key(id)) {
            Some(id) => {
                let reason = "an SSTable listed in the manifest is missing, and the end of the manifest is damaged";
                Err(self.data.missing(*id, reason))
            }
            None => Ok(missing.is_empty()),
        }
    }

    /// Opens all listed SSTables, on `threads` and then on this one. The result does not depend on the order in which
    /// they finish.
    pub(in crate::store) fn open_all(
        &self,
        state: &State,
        threads: Option<OpeningThreads>,
    ) -> Result<BTreeMap<TableId, Opened>> {
        let waiting = Mutex::new(state.files.values());
        let done = Mutex::new(Vec::new());
        let next = || waiting.lock().next();
        let work = || {
            while let Some(meta) = next() {
                let file = self.open_listed(meta, state.quarantined.get(&meta.id));
                if file.is_err() {
                    // The start fails, so the other files are not needed.
                    waiting.lock().by_ref().for_each(drop);
                }
                done.lock().push((meta, file));
            }
        };

        if let Some(threads) = threads {
            threads(state.files.len(), &work);
        }
        work();

        let mut done = done.into_inner();
        done.cold_sort_by_key(|(meta, _)| meta.id);
        let mut tables = BTreeMap::<TableId, Opened>::new();
        for (meta, file) in done {
            let table = tables.entry(meta.table).or_default();
            match file? {
                Ok(file) => table.intact.push(file),
                Err(quarantine) => table.quarantined.push(Arc::new(QuarantinedMeta { meta: meta.clone(), quarantine })),
            }
        }
        Ok(tables)
    }

    /// Opens a listed SSTable, or returns its quarantine if it is damaged. One that was quarantined `before` returns to
    /// service only if its hash matches, which means that an operator has restored it.
    fn open_listed(
        &self,
        meta: &SstableMeta,
        before: Option<&Quarantine>,
    ) -> Result<Result<Arc<LiveFile>, Quarantine>> {
        let opened = self.open_matching(meta).and_then(|sstable| {
            if before.is_some() {
                sstable.verify(&meta.hash)?;
                tracing::warn!(file = %self.path(meta.id).display(), "a quarantined SSTable is intact again and back \
                    in use");
            }
            Ok(Arc::new(LiveFile::new(sstable, meta.clone())))
        });

        let unusable = |corrupt: &Corrupt| match before {
            Some(before) => before.clone(),
            None => Quarantine::of_everything(self.identity.vnode_bits, &corrupt.to_string()),
        };
        opened.map(Ok).or_else(|error| error.damage().map(|damage| Err(unusable(&damage))).ok_or(error))
    }

    /// Opens an SSTable and checks that it is the one that the manifest describes.
    fn open_matching(&self, meta: &SstableMeta) -> Result<Arc<Sstable>> {
        let sstable = self.data.open_listed(meta.id, &self.cache)?;
        let reason = if (sstable.id(), sstable.stats().table) != (meta.id, meta.table) {
            format!("the header identifies it as file {} of table {}", sstable.id(), sstable.stats().table)
        } else if sstable.bytes() != meta.bytes {
            format!("size is {} bytes, but the manifest says {}", sstable.bytes(), meta.bytes)
        } else {
            return Ok(sstable);
        };
        Err(Corrupt::new("SSTable", reason).at(&self.path(meta.id), 0).into())
    }

    /// Removes the SSTables that the manifest does not list: leftovers of interrupted jobs and of dropped tables.
    pub(in crate::store) fn remove_unlisted(&self, state: &State) -> Result<()> {
        self.data.unlisted(state.files.keys().copied())?.iter().try_for_each(|path| self.data.vfs.remove(path))
    }
}
