//! Hydration: one node loads the SSTables of an instant restore while its tables serve.
//!
//! ```text
//!   the logs are loaded ─► attach: each table gets a base ─► next step, the most read first ─► live ─► a smaller base
//! ```
//!
//! The steps are those of an ordinary restore. A vnode is *local* once every step that may hold a token of it is done.
//! The checkpoint's `vnodes` lists the local ones, so that they are served after a restart even without the bucket. It
//! has an entry for a table, perhaps empty, once the logs are loaded.
//!
//! **Invariant:** the local data and the base together hold all of the restore.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use trefoil_model::cold::{ColdSort, CollectMap};
use trefoil_model::{Result, TableId, TokenRange, Vnode, VnodeBits};
use trefoil_storage::sstable::Sstable;
use trefoil_storage::store::{Base, BaseFiles, Extent, Store, tokens_between};
use uuid::Uuid;

use super::checkpoint::Checkpoint;
use super::copies::{Extract, clipped, vnodes_in};
use super::open_files::{BaseBucket, OpenFiles};
use super::point_in_time::PointInTime;
use super::task::{Owned, Step, TableLoad};
use crate::objects::StoredFile;

/// The steps that one node has left, for all tables of a restore.
pub struct Hydration {
    open: Arc<OpenFiles>,
    tables: Vec<Table>,
    /// The steps that have not been handed out. Among steps with equally many reads, the last one comes first.
    queue: Vec<HydrationStep>,
}

/// A step that [`Hydration::next_step`] has handed out.
pub struct HydrationStep {
    /// The index of its table among the loads.
    pub load: usize,
    /// The work to do.
    pub step: Step,
    /// The vnodes that wait for it, ascending. Not empty.
    vnodes: Vec<Vnode>,
    /// The indexes of the files that it copies.
    files: Vec<usize>,
}

/// The work that is left for one table.
struct Remainder {
    id: TableId,
    bits: VnodeBits,
    owned: Vec<Vnode>,
    /// The vnodes that the checkpoint lists as local.
    local: BTreeSet<Vnode>,
    /// All files that are read for the other vnodes.
    extracts: Vec<Extract>,
    steps: Vec<Step>,
    bytes: u64,
}

struct Table {
    id: TableId,
    owned: Vec<Vnode>,
    bytes: u64,
    source: Arc<Source>,
    /// The number of steps that each missing vnode waits for.
    waiting: BTreeMap<Vnode, u32>,
    /// By file: the steps that have yet to copy from it.
    copies_left: Vec<u32>,
}

/// The files of a table in the bucket, and how often they are read.
struct Source {
    open: Arc<OpenFiles>,
    bits: VnodeBits,
    /// The extracts, clipped to their files' token bounds, each with its read count.
    files: Vec<(Extract, AtomicU64)>,
    /// The vnodes that need a merge of several copies, each with its read count.
    merged: BTreeMap<Vnode, AtomicU64>,
}

/// A table's files at one moment.
struct Snapshot {
    source: Arc<Source>,
    missing: BTreeSet<Vnode>,
    copies_left: Vec<u32>,
}

impl Hydration {
    /// Plans the steps that the checkpoint lacks. Reads the bucket only for files whose part has no token bounds.
    pub fn new(
        point: PointInTime<'_>,
        loads: &[TableLoad],
        checkpoint: &Checkpoint,
        bucket: Arc<dyn BaseBucket>,
    ) -> Result<Hydration> {
        // The copies keep their IDs only if they are planned for the same vnodes each time.
        let mut merges_only = checkpoint.clone();
        for load in loads {
            if let Some(vnodes) = merges_only.vnodes.get_mut(&load.table) {
                vnodes.retain(|vnode| !load.copies.needs_no_merge(load.bits.range(*vnode)));
            }
        }

        let remainder = |load: &TableLoad| {
            let local = checkpoint.vnodes.get(&load.table).cloned().unwrap_or_default();
            let left: Vec<Vnode> = load.vnodes.iter().filter(|vnode| !local.contains(vnode)).copied().collect();
            Remainder {
                id: load.table,
                bits: load.bits,
                owned: load.vnodes.clone(),
                local,
                extracts: load.copies.extracts(point, &load.ranges(&left)),
                steps: load.steps(point, &merges_only),
                bytes: load.own_bytes(),
            }
        };

        let recorded = point.sources.values().flat_map(|source| &source.part.sections.token_bounds);
        let recorded = recorded.map(|(file, (first, last))| (*file, Some(tokens_between(*first, *last))));
        let is_of_table = |file: &&StoredFile| point.state.schema().table(file.meta.table).is_some();
        let index_files = point.files().map(|(_, file)| file).filter(|file| !is_of_table(file));
        let open = OpenFiles::new(bucket, index_files.cloned());
        Hydration::of(loads.iter().map(remainder).collect(), recorded.collect_map(), open)
    }

    fn of(
        tables: Vec<Remainder>,
        mut bounds: BTreeMap<Uuid, Option<TokenRange>>,
        open: OpenFiles,
    ) -> Result<Hydration> {
        let open = Arc::new(open);
        let files = tables.iter().flat_map(|table| &table.extracts).map(|extract| &extract.file);
        let unknown: Vec<&StoredFile> = files.filter(|file| !bounds.contains_key(&file.meta.id)).collect();
        bounds.extend(open.read_bounds(&unknown)?);

        let mut hydration = Hydration { open, tables: Vec::new(), queue: Vec::new() };
        for table in tables {
            hydration.add(table, &bounds);
        }
        // In token order, so that vnodes become local one after another.
        hydration.queue.cold_sort_by_key(|it| (Reverse(it.load), Reverse(it.vnodes[0]), it.vnodes.len()));
        Ok(hydration)
    }

    fn add(&mut self, table: Remainder, bounds: &BTreeMap<Uuid, Option<TokenRange>>) {
        let Remainder { id, bits, owned, local, extracts, steps, bytes } = table;
        let clip = |extract: &Extract| -> Vec<TokenRange> {
            let held = bounds.get(&extract.file.meta.id).copied().unwrap_or(Some(TokenRange::ALL));
            held.into_iter().flat_map(|held| clipped(&extract.tokens, held)).collect()
        };

        let mut files = Vec::new();
        let mut indexes = BTreeMap::<Uuid, Vec<usize>>::new();
        for extract in extracts {
            indexes.entry(extract.file.meta.id).or_default().push(files.len());
            files.push((Extract { tokens: clip(&extract), file: extract.file }, AtomicU64::new(0)));
        }

        let mut waiting = BTreeMap::new();
        let mut merged = BTreeMap::new();
        let mut copies_left = vec![0; files.len()];
        for step in steps {
            let (mut vnodes, copied) = match &step {
                Step::Copy(extract) => {
                    let vnodes: BTreeSet<Vnode> =
                        clip(extract).into_iter().flat_map(|it| vnodes_in(bits, it)).collect();
                    (vnodes, indexes.get(&extract.file.meta.id).cloned().unwrap_or_default())
                }
                Step::Merge(group) => {
                    merged.extend(group.iter().map(|vnode| (*vnode, AtomicU64::new(0))));
                    (group.iter().copied().collect(), Vec::new())
                }
            };

            vnodes.retain(|vnode| !local.contains(vnode));
            if !vnodes.is_empty() {
                for vnode in &vnodes {
                    *waiting.entry(*vnode).or_insert(0_u32) += 1;
                }
                for file in &copied {
                    copies_left[*file] += 1;
                }

                let load = self.tables.len();
                let vnodes = vnodes.into_iter().collect();
                self.queue.push(HydrationStep { load, step, vnodes, files: copied });
            }
        }

        let source = Arc::new(Source { open: self.open.clone(), bits, files, merged });
        self.tables.push(Table { id, owned, bytes, source, waiting, copies_left });
    }

    /// Gives each table its base. The logs must be loaded.
    pub fn attach(&self, store: &Store) -> Result<()> {
        self.tables.iter().try_for_each(|table| table.attach(store))
    }

    /// Records that the logs are loaded, and the local vnodes.
    pub fn record(&self, checkpoint: &mut Checkpoint) {
        for table in &self.tables {
            let local = table.owned.iter().filter(|vnode| !table.waiting.contains_key(vnode));
            checkpoint.vnodes.entry(table.id).or_default().extend(local);
        }
    }

    /// The number of steps that have not been handed out.
    pub fn steps_left(&self) -> usize {
        self.queue.len()
    }

    /// The estimated bytes of the local vnodes, and of all of this node's.
    pub fn bytes(&self) -> (u64, u64) {
        let missing = |it: &Table| (it.bytes as f64 * it.waiting.len() as f64 / it.owned.len().max(1) as f64) as u64;
        let all: u64 = self.tables.iter().map(|table| table.bytes).sum();
        (all.saturating_sub(self.tables.iter().map(missing).sum()), all)
    }

    /// Removes and returns the step whose data has been read most often.
    pub fn next_step(&mut self) -> Option<HydrationStep> {
        let reads = |step: &HydrationStep| -> u64 {
            let source = &self.tables[step.load].source;
            let count = |reads: &AtomicU64| reads.load(Ordering::Relaxed);
            match &step.step {
                Step::Copy(_) => step.files.iter().map(|file| count(&source.files[*file].1)).sum(),
                Step::Merge(group) => group.iter().filter_map(|vnode| source.merged.get(vnode)).map(count).sum(),
            }
        };

        let (at, _) = self.queue.iter().enumerate().max_by_key(|(at, step)| (reads(step), *at))?;
        Some(self.queue.remove(at))
    }

    /// Removes the data of a step whose SSTables are live from the base. Returns the vnodes that have become local,
    /// which the caller adds to the checkpoint.
    pub fn finish(&mut self, step: HydrationStep, store: &Store) -> Result<Vec<Vnode>> {
        let table = &mut self.tables[step.load];
        let mut local = Vec::new();
        for file in &step.files {
            table.copies_left[*file] -= 1;
        }

        for vnode in step.vnodes {
            match table.waiting.get_mut(&vnode) {
                Some(steps) if *steps > 1 => *steps -= 1,
                _ => {
                    table.waiting.remove(&vnode);
                    local.push(vnode);
                }
            }
        }

        table.attach(store)?;
        Ok(local)
    }
}

/// Serves the vnodes that the checkpoint lists as local, without the bucket. A table that is attached stays so.
pub fn attach_local(
    store: &Store,
    tables: &[(TableId, TableId)],
    owned: &Owned,
    checkpoint: &Checkpoint,
) -> Result<()> {
    for ((_, table), vnodes) in tables.iter().zip(&owned.vnodes) {
        if let Some(local) = checkpoint.vnodes.get(table) {
            let missing = vnodes.iter().filter(|vnode| !local.contains(vnode)).copied().collect();
            store.attach_base(*table, Base { missing, files: None })?;
        }
    }
    Ok(())
}

impl TableLoad {
    /// About how many bytes of SSTables this node loads.
    pub fn own_bytes(&self) -> u64 {
        let copy_bytes = self.expected().map_or(0.0, |expected| expected.density_bytes);
        (copy_bytes * self.vnodes.len() as f64 / f64::from(self.bits.count())) as u64
    }
}

impl Table {
    fn attach(&self, store: &Store) -> Result<()> {
        let missing: BTreeSet<Vnode> = self.waiting.keys().copied().collect();
        let source = self.source.clone();
        let copies_left = self.copies_left.clone();
        let files: Arc<dyn BaseFiles> = Arc::new(Snapshot { source, missing: missing.clone(), copies_left });
        store.attach_base(self.id, Base { missing, files: Some(files) })
    }
}

impl BaseFiles for Snapshot {
    fn extents(&self, tokens: TokenRange) -> Vec<Extent> {
        let Source { bits, files, merged, .. } = &*self.source;
        let missing_in = |tokens: TokenRange| vnodes_in(*bits, tokens).filter(move |it| self.missing.contains(it));
        if let Some(reads) = missing_in(tokens).next().and_then(|vnode| merged.get(&vnode)) {
            reads.fetch_add(1, Ordering::Relaxed);
        }

        let mut extents = Vec::new();
        for (index, (extract, _)) in files.iter().enumerate() {
            for tokens in clipped(&extract.tokens, tokens) {
                if missing_in(tokens).any(|vnode| self.copies_left[index] > 0 || merged.contains_key(&vnode)) {
                    extents.push(Extent { index, meta: extract.file.meta.clone(), tokens });
                }
            }
        }

        extents.cold_sort_by_key(|extent| extent.tokens.after);
        extents
    }

    fn open(&self, extent: &Extent) -> Result<Arc<Sstable>> {
        let (extract, reads) = &self.source.files[extent.index];
        reads.fetch_add(1, Ordering::Relaxed);
        self.source.open.open(&extract.file)
    }

    fn has_index(&self, extent: &Extent, hash: u64) -> bool {
        self.source.open.index_file(&extent.meta, hash).is_some()
    }

    fn open_index(&self, extent: &Extent, hash: u64) -> Result<Option<Arc<Sstable>>> {
        let open = &self.source.open;
        open.index_file(&extent.meta, hash).map(|file| open.open(&file)).transpose()
    }

    fn discard_index(&self, extent: &Extent, hash: u64) {
        self.source.open.discard_index_file(&extent.meta, hash);
    }

    fn in_parallel(&self, count: usize, work: &(dyn Fn(usize) + Sync)) {
        self.source.open.bucket.in_parallel(count, work);
    }
}

#[cfg(test)]
mod tests;
