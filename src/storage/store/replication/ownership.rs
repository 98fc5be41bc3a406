//! The manifest's record of which vnodes this store holds, for a ring that changes.
//!
//! ```text
//!   foreign ──acquire──► withdrawn ──rebuilt──► in service
//!      ▲                     │                      │
//!      └───────release───────┴──────────────────────┘
//! ```
//!
//! **Invariant:** a foreign vnode is never read, has no received set and no watermarks, and can return to service only
//! through a rebuild, which first removes its remaining data. Late or replayed records of a foreign vnode are inserted
//! like all others, so that the flushed positions cover them, and are dropped from the files later.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use trefoil_model::cold::CollectMap;
use trefoil_model::{KeyspaceId, Result, TableId, Vnode};

use crate::received::Slice;
use crate::sstable::VnodeContents;
use crate::store::Store;
use crate::store::manifest::change::Change;
use crate::store::manifest::{Manifest, vnode_runs};
use crate::store::tables::memory::Memory;
use crate::store::tables::view::View;

/// The vnodes of each keyspace that a store does not hold, as runs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::store) struct Foreign(pub(in crate::store) BTreeMap<KeyspaceId, Arc<vnode_runs::Runs>>);

/// The foreign vnodes of one keyspace, in a form that is cheap to keep.
pub(in crate::store) type ForeignRuns = Option<Arc<vnode_runs::Runs>>;

/// The estimates of a table are remembered if it has more files than this. They take memory for each vnode.
const ESTIMATES_KEPT_ABOVE_FILES: usize = 32;

impl Foreign {
    pub(in crate::store) fn shared(&self, keyspace: KeyspaceId) -> ForeignRuns {
        self.0.get(&keyspace).cloned()
    }

    pub(in crate::store) fn runs(&self, keyspace: KeyspaceId) -> &vnode_runs::Runs {
        self.0.get(&keyspace).map_or(&[][..], |runs| &runs[..])
    }

    pub(in crate::store) fn contains(&self, (keyspace, vnode): Slice) -> bool {
        vnode_runs::covers(self.runs(keyspace), vnode, vnode)
    }
}

/// The manifest's record of changes of ownership.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Marks {
    pub(in crate::store) foreign: Foreign,
    pub(in crate::store) acquired: BTreeMap<Slice, u64>,
}

impl Marks {
    /// Whether the store does not hold this keyspace vnode.
    pub fn is_foreign(&self, slice: Slice) -> bool {
        self.foreign.contains(slice)
    }

    /// The placement version under which the store last began to copy this keyspace vnode as a new holder.
    pub fn acquired(&self, slice: Slice) -> Option<u64> {
        self.acquired.get(&slice).copied()
    }
}

/// The approximate amount of data that a table has in one vnode.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct VnodeEstimate {
    /// A partition counts once for each file that has a part of it.
    pub partitions: u64,
    /// The size on disk.
    pub bytes: u64,
}

/// Moves keyspace vnodes between the three states: foreign, awaiting a rebuild, and in service.
pub struct Ownership<'a> {
    pub(super) memory: &'a Memory,
    pub(super) manifest: &'a Mutex<Manifest>,
}

impl Store {
    /// Borrows the store as an [`Ownership`].
    pub fn ownership(&self) -> Ownership<'_> {
        Ownership { memory: &self.memory, manifest: &self.manifest }
    }

    /// The current marks.
    pub fn marks(&self) -> Arc<Marks> {
        self.memory.marks.load_full()
    }

    /// Whether a keyspace vnode awaits a rebuild because it is new here, and not because data was lost.
    pub fn is_acquiring(&self, slice: Slice) -> bool {
        self.memory.is_acquiring(slice)
    }

    /// The approximate size in SSTables of each keyspace vnode that has data and is not foreign, in bytes.
    pub fn vnode_sizes(&self) -> BTreeMap<Slice, u64> {
        let mut sizes = BTreeMap::<Slice, u64>::new();
        for (id, table) in self.memory.tables.load().iter() {
            for (vnode, estimate) in self.vnode_estimates(*id) {
                *sizes.entry((table.spec().keyspace, vnode)).or_default() += estimate.bytes;
            }
        }
        sizes
    }

    /// The data in the SSTables of one table, for each vnode that has any and is not foreign.
    pub fn vnode_estimates(&self, id: TableId) -> BTreeMap<Vnode, VnodeEstimate> {
        let marks = self.marks();
        let tables = self.memory.tables.load();
        let Some(table) = tables.get(&id) else { return BTreeMap::new() };
        let view = table.view();
        let keyspace = table.spec().keyspace;

        if view.files.len() <= ESTIMATES_KEPT_ABOVE_FILES {
            return estimate_vnodes(&view, keyspace, &marks);
        }
        let key = (view.files.version(), marks.foreign.shared(keyspace));
        table.estimates.get(key, |_| estimate_vnodes(&view, keyspace, &marks))
    }
}

impl Ownership<'_> {
    /// Marks keyspace vnodes that this store begins to hold as awaiting a rebuild, in one edit. Those in `acquired`
    /// must be copied as of the given placement version. Those in `lost` should be here already, and count as lost
    /// under the given version.
    pub fn acquire(&self, acquired: &BTreeMap<Slice, u64>, lost: &BTreeMap<Slice, u64>) -> Result<()> {
        let mut manifest = self.manifest.lock();
        let state = manifest.state();
        let before = acquired.iter().map(|(slice, since)| (*slice, since.saturating_sub(1)));
        let mut withdrawn: BTreeMap<Slice, u64> = before.collect_map();
        withdrawn.extend(lost);

        let mut changes = self.set_foreign(&manifest, &withdrawn.keys().copied().collect(), false);
        changes.extend(withdrawn.iter().map(|(slice, placement)| {
            let placement = state.withdrawn.get(slice).map_or(*placement, |known| *known.max(placement));
            Change::Withdrawn(slice.0, slice.1, placement)
        }));
        changes.extend(acquired.iter().map(|((keyspace, vnode), since)| Change::Acquired(*keyspace, *vnode, *since)));
        if changes.is_empty() {
            return Ok(());
        }

        manifest.commit(changes)?;

        let mut all = BTreeMap::clone(&self.memory.withdrawn.load());
        all.extend(manifest.state().withdrawn.iter().filter(|(slice, _)| withdrawn.contains_key(slice)));
        self.memory.withdrawn.store(Arc::new(all));
        self.memory.mutation_ids.lock().withdraw(withdrawn.into_keys());
        self.publish_marks(&manifest);
        Ok(())
    }

    /// Marks keyspace vnodes as foreign, in one edit. `Compactor::compact_next` drops their data.
    pub fn release(&self, released: &BTreeSet<Slice>) -> Result<()> {
        let mut manifest = self.manifest.lock();
        let changes = self.set_foreign(&manifest, released, true);
        if changes.is_empty() {
            return Ok(());
        }

        manifest.commit(changes)?;
        self.publish_marks(&manifest);
        let mut withdrawn = BTreeMap::clone(&self.memory.withdrawn.load());
        withdrawn.retain(|slice, _| !released.contains(slice));
        self.memory.withdrawn.store(Arc::new(withdrawn));
        Ok(())
    }

    /// Makes the manifest's marks visible to reads and inserts.
    pub(in crate::store) fn publish_marks(&self, manifest: &Manifest) {
        let marks = &manifest.state().marks;
        self.memory.marks.store(Arc::new(marks.clone()));
        self.memory.mutation_ids.lock().set_foreign(marks.foreign.clone());
    }

    /// The changes that make these keyspace vnodes foreign, or no longer foreign.
    fn set_foreign(&self, manifest: &Manifest, slices: &BTreeSet<Slice>, is_foreign: bool) -> Vec<Change> {
        let foreign = &manifest.state().marks.foreign;
        let keyspaces: BTreeSet<KeyspaceId> = slices.iter().map(|(keyspace, _)| *keyspace).collect();
        let change = |keyspace: KeyspaceId| {
            let will_be = |slice: Slice| if slices.contains(&slice) { is_foreign } else { foreign.contains(slice) };
            let vnodes = (0..self.memory.vnode_bits.count()).map(Vnode);
            let runs = vnode_runs::collect(vnodes.filter(|vnode| will_be((keyspace, *vnode))));
            (runs != foreign.runs(keyspace)).then_some(Change::Foreign(keyspace, runs))
        };
        keyspaces.into_iter().filter_map(change).collect()
    }
}

fn estimate_vnodes(view: &View, keyspace: KeyspaceId, marks: &Marks) -> BTreeMap<Vnode, VnodeEstimate> {
    let mut estimates = BTreeMap::<Vnode, VnodeEstimate>::new();
    for file in &view.files {
        // Neighbouring vnodes share blocks, so the file's size is divided by rows.
        let held = file.sstable.held_vnodes();
        let weight = |span: VnodeContents| u128::from(span.partitions) + u128::from(span.rows);
        let total = held.contents().map(weight).sum::<u128>().max(1);
        for span in held.contents().filter(|span| !marks.is_foreign((keyspace, span.vnode))) {
            let estimate = estimates.entry(span.vnode).or_default();
            estimate.bytes += (u128::from(file.meta.bytes).saturating_mul(weight(span)) / total) as u64;
            estimate.partitions = estimate.partitions.saturating_add(span.partitions);
        }
    }
    estimates
}
