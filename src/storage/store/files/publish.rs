//! Changes the set of live SSTables, for flushes, compactions, loads and rebuilds alike.
//!
//! ```text
//!   one manifest edit ─► swap the views ─► unlock the manifest ─► remove the retired files
//!        └─ failed ─► no view changes; the new files are removed once it is certain that no manifest lists them
//! ```
//!
//! The caller locks the manifest and checks its own preconditions first, for example that the table still exists.
//!
//! **Invariant:** no file is removed while the manifest on disk may list it.

use std::sync::Arc;

use parking_lot::MutexGuard;
use trefoil_model::{Result, invariant};
use uuid::Uuid;

use super::{Files, NewFiles};
use crate::store::manifest::Manifest;
use crate::store::manifest::change::{Change, State};
use crate::store::manifest::invariants::assert_flushed_in_order;
use crate::store::tables::table::Table;
use crate::store::tables::view::{Frozen, LiveFile};

/// One atomic edit of the manifest, with the view changes that follow from it.
#[derive(Default)]
pub(in crate::store) struct Edit {
    changes: Vec<Change>,
    swaps: Vec<Swap>,
}

/// The change of one table's view.
struct Swap {
    table: Arc<Table>,
    flushed: Option<Arc<Frozen>>,
    retired: Vec<Uuid>,
    added: Vec<Arc<LiveFile>>,
}

impl Swap {
    /// A retired file need not be listed: a rebuild may have removed a compaction's input. The commit then fails.
    fn assert_valid(&self, state: &State, changes: &[Change]) {
        let table = self.table.spec().id;
        let retired = self.retired.iter().filter_map(|id| state.files.get(id));
        for meta in retired.chain(self.added.iter().map(|file| &file.meta)) {
            invariant!(meta.table == table, "SSTable {} belongs to table {}, not to {table}", meta.id, meta.table);
        }

        if let Some(frozen) = &self.flushed {
            assert_flushed_in_order(state, changes, &self.table, frozen);
        }
    }
}

impl Edit {
    /// Appends changes that add or remove no file.
    pub(in crate::store) fn record(mut self, changes: Vec<Change>) -> Edit {
        self.changes.extend(changes);
        self
    }

    /// Adds SSTables to a table.
    pub(in crate::store) fn add(self, table: &Arc<Table>, added: Vec<Arc<LiveFile>>) -> Edit {
        self.swap(Swap { table: table.clone(), flushed: None, retired: Vec::new(), added })
    }

    /// Replaces a frozen memtable with the SSTables that were written from it.
    pub(in crate::store) fn flush(self, table: &Arc<Table>, frozen: &Arc<Frozen>, added: Vec<Arc<LiveFile>>) -> Edit {
        self.swap(Swap { table: table.clone(), flushed: Some(frozen.clone()), retired: Vec::new(), added })
    }

    fn swap(mut self, swap: Swap) -> Edit {
        self.changes.extend(swap.retired.iter().copied().map(Change::FileRemoved));
        self.changes.extend(swap.added.iter().map(|file| Change::FileAdded(file.meta.clone())));
        self.changes.extend(swap.flushed.iter().map(|frozen| Change::Flushed(swap.table.spec().id, frozen.up_to)));
        self.swaps.push(swap);
        self
    }
}

impl NewFiles {
    /// Commits the edit and swaps the views. Whatever the outcome, the files that it adds leave this set: the manifest
    /// now decides whether they are removed.
    pub(in crate::store) fn publish(&mut self, manifest: &mut Manifest, Edit { changes, swaps }: Edit) -> Result<()> {
        for swap in &swaps {
            swap.assert_valid(manifest.state(), &changes);
        }

        let added = || swaps.iter().flat_map(|swap| &swap.added).map(|file| file.meta.id);
        for id in added() {
            self.ids.remove(&id);
        }

        manifest.commit(changes).inspect_err(|_| {
            for id in added() {
                self.files.remove_index_files(id);
                manifest.remove_once_settled(id);
            }
        })?;

        for Swap { table, flushed, retired, added } in swaps {
            table.change_view(|view| view.with_published(flushed.as_ref(), &retired, added));
        }
        Ok(())
    }

    /// Publishes `added`, all files of this set, in place of `retired`. Then unlocks the manifest and removes those.
    pub(in crate::store) fn replace(
        mut self,
        mut manifest: MutexGuard<'_, Manifest>,
        table: &Arc<Table>,
        retired: &[Uuid],
        added: Vec<Arc<LiveFile>>,
    ) -> Result<()> {
        invariant!(
            self.ids.len() == added.len() && added.iter().all(|file| self.ids.contains(&file.meta.id)),
            "a compaction of table {} wrote the SSTables {:?}, but publishes {}",
            table.spec().id,
            self.ids,
            added.len()
        );

        let swap = Swap { table: table.clone(), flushed: None, retired: retired.to_vec(), added };
        self.publish(&mut manifest, Edit::default().swap(swap))?;
        drop(manifest);

        for id in retired {
            self.files.remove(*id);
        }
        Ok(())
    }
}

impl Files {
    /// Retires SSTables of a table without a replacement.
    pub(in crate::store) fn retire(
        &self,
        manifest: MutexGuard<'_, Manifest>,
        table: &Arc<Table>,
        retired: &[Uuid],
    ) -> Result<()> {
        self.begin().replace(manifest, table, retired, Vec::new())
    }
}
