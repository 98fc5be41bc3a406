//! Takes a keyspace vnode out of service after this replica has lost data that it had reported, until the vnode is
//! rebuilt.
//!
//! ```text
//!   withdraw ─► stop serving reads and reporting IDs ─► manifest edit                 as soon as the loss is found
//!   clear ─► flush ─► snapshot (snapshots/rebuild.rs) ─► remove these vnodes from all SSTables    at each attempt
//!   (the copied data arrives as new files, see refill.rs)
//!   finish_refill ─► one edit: the sources' IDs and purge watermark ─► serve reads and report again
//! ```
//!
//! Intact SSTables are removed too, because tombstones for their rows may have been in the lost file and purged on all
//! other replicas. SSTables that also hold other vnodes are rewritten without the affected ones.
//!
//! **Invariant:** while a vnode awaits its rebuild, none of its mutation IDs is in a received set, whatever the log
//! contains; reporting resumes from the sources' sets. Until then the vnode is neither read nor purged.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trefoil_model::{KeyspaceId, Result, Vnode};
use uuid::Uuid;

use super::ownership::Ownership;
use super::refill::Adoption;
use crate::compaction::{Action, Pace};
use crate::received::Slice;
use crate::received::reported_state::Reconciled;
use crate::store::compaction::compacting::Compacting;
use crate::store::compaction::merge::Merger;
use crate::store::integrity::quarantine::{QuarantinedMeta, Quarantines};
use crate::store::manifest::Manifest;
use crate::store::manifest::change::Change;
use crate::store::snapshots::Snapshotter;
use crate::store::snapshots::rebuild::Redundant;
use crate::store::tables::memory::Memory;
use crate::store::tables::table::Table;
use crate::store::tables::view::LiveFile;
use crate::store::write::flush::Flusher;
use crate::store::{Content, Store};

/// Whether the data of vnodes that await a rebuild has been removed from all files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cleared {
    /// All their data has been removed.
    Whole,
    /// A file that holds some is being compacted or was just quarantined, a table is being loaded, or earlier writes
    /// are still being logged: retry later.
    NotYet,
}

/// Removes the remaining data of vnodes that await a rebuild.
pub struct VnodeClearer<'a> {
    memory: &'a Memory,
    compacting: &'a Compacting,
    flusher: Flusher<'a>,
    quarantines: Quarantines<'a>,
    merger: Merger<'a>,
    snapshotter: Snapshotter<'a>,
}

impl Store {
    /// The part of the store that removes the data of withdrawn vnodes.
    pub fn vnode_clearer(&self) -> VnodeClearer<'_> {
        VnodeClearer {
            memory: &self.memory,
            compacting: &self.compacting,
            flusher: self.flusher(),
            quarantines: self.quarantines(),
            merger: self.merger(),
            snapshotter: self.snapshotter(),
        }
    }

    /// The keyspace vnodes that await a rebuild, each with the placement version under which it was reported.
    pub fn withdrawn(&self) -> Arc<BTreeMap<Slice, u64>> {
        self.memory.withdrawn.load_full()
    }

    /// How often a keyspace vnode was taken out of service since the store was opened.
    pub fn withdrawals(&self, slice: Slice) -> u64 {
        self.memory.mutation_ids.lock().withdrawals.get(&slice).copied().unwrap_or(0)
    }

    /// Removes vnodes that await a rebuild from all files of a keyspace, including quarantined files. It first takes a
    /// snapshot of each affected table, which expires automatically. Blocks, as a compaction does. `now_us` is the
    /// wall-clock time.
    ///
    /// `looked_at` lists the quarantined files for which the caller has taken out of service all vnodes that other
    /// replicas have. Any other quarantined file may hold more than these vnodes, so if a table has one that is
    /// affected, the table's files are not cleared yet.
    pub fn clear_withdrawn(
        &self,
        keyspace: KeyspaceId,
        vnodes: &BTreeSet<Vnode>,
        looked_at: &BTreeSet<Uuid>,
        now_us: i64,
        pace: &dyn Pace,
    ) -> Result<Cleared> {
        self.vnode_clearer().clear_discarding(keyspace, vnodes, looked_at, None, now_us, pace)
    }
}

impl Ownership<'_> {
    /// Takes keyspace vnodes out of service, each with the placement version under which it was reported. They are not
    /// read any more, and their received sets are emptied. After an error, that lasts only until the process ends; call
    /// it again.
    pub fn withdraw(&self, slices: &BTreeMap<Slice, u64>) -> Result<()> {
        let mut manifest = self.manifest.lock();
        let mut withdrawn = BTreeMap::clone(&self.memory.withdrawn.load());

        // The caller's list may predate a change of ownership.
        let marks = self.memory.marks.load_full();
        let is_outdated = |slice: &Slice, placement: u64| {
            marks.is_foreign(*slice) || marks.acquired(*slice).is_some_and(|since| placement.saturating_add(1) < since)
        };
        let mut slices = slices.clone();
        slices.retain(|slice, placement| !is_outdated(slice, *placement));

        withdrawn.extend(&slices);
        self.memory.withdrawn.store(Arc::new(withdrawn));
        self.memory.mutation_ids.lock().note_loss(slices.keys().copied());
        self.memory.mutation_ids.lock().withdraw(slices.keys().copied());

        let known = &manifest.state().withdrawn;
        let news = slices.iter().filter(|(slice, placement)| known.get(slice) != Some(placement));
        let changes: Vec<_> =
            news.map(|((keyspace, vnode), placement)| Change::Withdrawn(*keyspace, *vnode, *placement)).collect();
        if changes.is_empty() { Ok(()) } else { manifest.commit(changes) }
    }

    /// Returns vnodes to service. The caller has synced the log. `commit` makes the changes durable in one edit; the
    /// vnodes can be read only after it has returned.
    pub(super) fn commit_rebuilt(
        &self,
        manifest: &mut Manifest,
        adoptions: &[Adoption],
        commit: impl FnOnce(&mut Manifest, Vec<Change>) -> Result<()>,
    ) -> Result<()> {
        // An ID that was logged until now counts only if the sources have it.
        let from = {
            let ids = self.memory.mutation_ids.lock();
            ids.appended().max(ids.inserted())
        };

        let mut changes = Vec::new();
        for Adoption { slice, reported, purged } in adoptions {
            let through = manifest.state().reconciled.get(slice).map(|held| held.through).unwrap_or_default();
            let (keyspace, vnode) = *slice;
            changes.extend([
                Change::Rebuilt(keyspace, vnode, from),
                Change::Received(keyspace, vnode, reported.set().clone()),
                Change::Reconciled(keyspace, vnode, Reconciled { through, watermarks: reported.watermarks().clone() }),
                Change::PurgedThrough(keyspace, vnode, *purged),
            ]);
        }

        commit(manifest, changes)?;

        let mut withdrawn = BTreeMap::clone(&self.memory.withdrawn.load());
        for Adoption { slice, reported, .. } in adoptions {
            self.memory.mutation_ids.lock().rebuilt(*slice, reported.set(), from);
            self.memory.mutation_ids.lock().before_loss.remove(slice);
            withdrawn.remove(slice);
        }
        self.memory.withdrawn.store(Arc::new(withdrawn));
        Ok(())
    }
}

impl VnodeClearer<'_> {
    /// Like `clear_withdrawn`, but the snapshots omit the `redundant` files.
    pub fn clear_discarding(
        &self,
        keyspace: KeyspaceId,
        vnodes: &BTreeSet<Vnode>,
        looked_at: &BTreeSet<Uuid>,
        redundant: Option<&Redundant>,
        now_us: i64,
        pace: &dyn Pace,
    ) -> Result<Cleared> {
        let withdrawn = self.memory.withdrawn.load_full();
        let placement_of = |vnode: &Vnode| withdrawn.get(&(keyspace, *vnode)).copied();
        let vnodes: BTreeSet<Vnode> = vnodes.iter().filter(|vnode| placement_of(vnode).is_some()).copied().collect();
        let Some(placement) = vnodes.iter().filter_map(placement_of).max() else { return Ok(Cleared::Whole) };

        // Inserted later, such a record would be in the rebuilt vnode without its ID, and perhaps on no other replica.
        if self.memory.mutation_ids.lock().awaits_earlier_records() {
            return Ok(Cleared::NotYet);
        }

        // A new holder's leftovers are from an earlier ownership or an interrupted copy, and not worth a snapshot.
        let lost: BTreeSet<Vnode> =
            vnodes.iter().filter(|vnode| !self.memory.is_acquiring((keyspace, **vnode))).copied().collect();

        let tables = self.memory.tables.load_full();
        let mut cleared = Cleared::Whole;
        for table in tables.values().filter(|table| table.spec().keyspace == keyspace) {
            if table.spec().content == Content::Loading {
                cleared = Cleared::NotYet;
                continue;
            }

            self.flusher.flush_table(table)?;
            self.snapshotter.keep_before_rebuild(table, &lost, redundant, placement, now_us)?;
            let is_affected = |file: &QuarantinedMeta| touches_any(&file.quarantine.vnodes, &vnodes);
            if self.quarantines.remove_quarantined(table, is_affected, |id| looked_at.contains(&id))? == Cleared::NotYet
                || self.remove_vnodes_from_files(table, &vnodes, now_us, pace)? == Cleared::NotYet
            {
                cleared = Cleared::NotYet;
            }
        }
        Ok(cleared)
    }

    /// Rewrites every file that holds any of these vnodes without them, one at a time. Cancels compactions of such
    /// files, which could take hours.
    fn remove_vnodes_from_files(
        &self,
        table: &Arc<Table>,
        vnodes: &BTreeSet<Vnode>,
        now_us: i64,
        pace: &dyn Pace,
    ) -> Result<Cleared> {
        let now_s = now_us.div_euclid(1_000_000);
        loop {
            let claim = self.compacting.claim(now_s, |busy| {
                let view = table.view();
                let next =
                    view.files.iter().find(|file| holds_any(file, vnodes) && !busy.claimed.contains(&file.meta.id));
                next.map(|file| (Action::Merge, table.clone(), vec![file.clone()]))
            });
            let Some(claim) = claim else { break };
            self.merger.rewrite_without(&claim.running, |vnode| vnodes.contains(&vnode), now_s, pace)?;
        }

        // The view lists a compaction's inputs until its outputs replace them, except for inputs that were quarantined
        // meanwhile, which only the compaction knows. Check the compactions before the view, because a compaction ends
        // by publishing its outputs there.
        let mut running = self.compacting.running();
        running.retain(|running| {
            Arc::ptr_eq(&running.table, table) && running.inputs.iter().any(|file| holds_any(file, vnodes))
        });
        for running in &running {
            self.compacting.cancel(running, now_s);
        }

        let is_left = !running.is_empty() || table.view().files.iter().any(|file| holds_any(file, vnodes));
        Ok(if is_left { Cleared::NotYet } else { Cleared::Whole })
    }
}

pub(in crate::store) fn holds_any(file: &LiveFile, vnodes: &BTreeSet<Vnode>) -> bool {
    file.sstable.held_vnodes().iter().any(|vnode| vnodes.contains(&vnode))
}

pub(in crate::store) fn touches_any(runs: &[(Vnode, Vnode)], vnodes: &BTreeSet<Vnode>) -> bool {
    runs.iter().any(|(first, last)| vnodes.range(*first..=*last).next().is_some())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use trefoil_model::codec::{CheckedRecord, RecordKind};
    use trefoil_model::{
        ColumnId, CompactionOptions, Durability, Identity, MutationId, NodeId, Stamp, Type, VnodeBits,
    };

    use super::*;
    use crate::compaction::Unpaced;
    use crate::naive::{CLUSTERING, TABLE, partition_key, rows, value};
    use crate::store::{StoreOptions, TableSpec};
    use crate::vfs::memory::MemoryVfs;

    const KEYSPACE: KeyspaceId = KeyspaceId(3);

    fn store(vnode_bits: VnodeBits) -> Store {
        let identity = Identity { cluster: Uuid::from_u128(1), node: NodeId(5), vnode_bits };
        let options = StoreOptions {
            directory: "/node".into(),
            segment_bytes: 16 << 10,
            log_kept_bytes_max: 0,
            memtable_budget_bytes: 1 << 20,
            cache_bytes: 1 << 20,
            snapshots: Default::default(),
            opening_threads: None,
        };
        let spec = TableSpec {
            id: TABLE,
            keyspace: KEYSPACE,
            durability: Durability::Commit,
            lateness_s: 3_600,
            compaction: CompactionOptions::default(),
            space: Default::default(),
            content: Content::Whole,
            live: None,
            clustering: CLUSTERING.to_vec(),
            columns: vec![(ColumnId(1), Type::Blob)],
            label: Default::default(),
        };
        Store::open(Arc::new(MemoryVfs::new()), options, identity, &[spec]).unwrap()
    }

    /// Writes a file with one partition.
    fn write_file(store: &Store, partition: u8) {
        let name = MutationId { origin: NodeId(5), incarnation: 1, sequence: u64::from(partition) + 1 };
        let mutation = rows(partition, [(1, value("file", 1))]);
        let record = CheckedRecord::encode(RecordKind::Named(name), KEYSPACE, Stamp(1), &mutation);
        let mut ends = Vec::new();
        store.append(std::slice::from_ref(&record), &mut ends).unwrap();
        store.sync().unwrap();
        store.insert(&record, ends[0]).unwrap();
        store.flush(None).unwrap();
    }

    /// In a table that is written all the time some compaction is always running, and a rebuild never began.
    #[test]
    fn only_compactions_of_what_was_withdrawn_hold_it_up() {
        let bits = VnodeBits::new(2).unwrap();
        let vnode = |partition: u8| bits.vnode(partition_key(partition).token());
        let kept = (1..50).find(|other| vnode(*other) != vnode(0)).unwrap();
        let store = store(bits);
        [0, kept].into_iter().for_each(|partition| write_file(&store, partition));
        let lost = BTreeSet::from([vnode(0)]);
        store.ownership().withdraw(&BTreeMap::from([((KEYSPACE, vnode(0)), 4)])).unwrap();
        let table = store.memory.tables.load().get(&TABLE).cloned().unwrap();
        let compact = |partition: u8| {
            let held = BTreeSet::from([vnode(partition)]);
            let file = table.view().files.iter().find(|file| holds_any(file, &held)).cloned();
            store.compacting.claim(0, |_| Some((Action::Merge, table.clone(), vec![file?])))
        };
        let clear = || store.clear_withdrawn(KEYSPACE, &lost, &BTreeSet::new(), 5_000_000, &Unpaced).unwrap();
        let of_others = compact(kept).unwrap();
        let of_lost = compact(0).unwrap();
        assert_eq!(clear(), Cleared::NotYet);
        // As if it had been quarantined: nothing but the compaction tells of it.
        store.merger().replace_files(&table, &of_lost.running.inputs, store.files.begin(), Vec::new(), None).unwrap();
        assert_eq!(clear(), Cleared::NotYet);
        drop(of_lost);
        assert_eq!(clear(), Cleared::Whole);
        drop(of_others);
    }
}
