//! An undo: one node merges a point in time into open tables that have deletions since, and loses power meanwhile.
//!
//! After every step and every restart, each vnode shows either none of its old rows or exactly those that an ordinary
//! restore gives, without the deleted partitions.

use std::collections::BTreeMap;
use std::sync::Arc;

use trefoil_backup::restore::{
    Checkpoint, CheckpointFile, Owned, PointInTime, Replay, Step, TableLoad, TaskState, chunks_to_replay,
    has_records_through,
};
use trefoil_meta::metadata::{ClusterState, Entry, RestoreBegun, UndoBegun, UndoNotice};
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{Deletion, Identity, Mutation, MutationId, Stamp, TableId, Timestamp, Vnode};
use trefoil_storage::store::{Staged, Store, StoreOptions};
use trefoil_storage::vfs::memory::MemoryVfs;
use uuid::Uuid;

use super::target::{RESTORE, plan, read};
use super::task::Task;
use crate::metadata::applied;
use crate::node::DIRECTORY;
use crate::random::Random;
use crate::scheduler::Sim;
use crate::schema::{COUNTERS, PARTITIONS, specs};
use crate::shape::node_id;

/// Undos are tried after one in so many restores.
const EVERY: u64 = 4;

/// The attempts during which the power may fail.
const FAULTY_ATTEMPTS: usize = 3;

/// Partition, row and write number of each value, by table and vnode.
type Shown = BTreeMap<(TableId, Vnode), Vec<(u8, u8, u64)>>;

struct Undo<'a> {
    point: PointInTime<'a>,
    state: &'a ClusterState,
    loads: &'a [TableLoad],
}

/// Draws from a generator of its own, so that the history of the source cluster does not depend on it.
pub fn undo(sim: &mut Sim, point: PointInTime<'_>) -> Result<(), String> {
    let outer = std::mem::replace(&mut sim.random, Random::new(point.at.0 as u64));
    let outcome = if sim.random.one_in(EVERY) { run(sim, point) } else { Ok(()) };
    sim.random = outer;
    outcome.map_err(|fault| format!("as an undo: {fault}"))
}

fn run(sim: &mut Sim, point: PointInTime<'_>) -> Result<(), String> {
    let (state, mut tables) = plan(sim, point)?;
    tables.retain(|(source, _)| sim.shape.schema.table_of(*source) != Some(COUNTERS));
    let (restore, plan) = (Uuid::from_u128(8), Default::default());
    let begun = UndoBegun {
        restore: RestoreBegun { restore, plan, keyspaces: Vec::new(), types: Vec::new(), tables: Vec::new() },
        keyspace_options: BTreeMap::new(),
        merges: tables.iter().map(|(_, table)| (*table, state.schema().table(*table).unwrap().version)).collect(),
        until: point.at,
        grants: Vec::new(),
        quotas: BTreeMap::new(),
    };
    let notice = UndoNotice { undo: restore, old_through: Some(point.at), old: Default::default(), until: point.at };
    let notices = tables.iter().map(|(_, table)| (*table, notice.clone())).collect();
    let entries = [Entry::Restored(RESTORE), Entry::UndoAnnounced(notices), Entry::UndoBegun(Box::new(begun))];
    let state = entries.iter().fold(state, |state, entry| applied(&state, entry).0);
    let loads = TableLoad::all(point, &tables, &Owned::of(&tables, &state, node_id(0)).unwrap()).unwrap();
    let undo = Undo { point, state: &state, loads: &loads };

    let deleted: Vec<u8> = (0..PARTITIONS).filter(|_| sim.random.one_in(4)).collect();
    let mut expected = undo.restored(sim);
    expected.values_mut().for_each(|rows| rows.retain(|(partition, ..)| !deleted.contains(partition)));
    let disk = MemoryVfs::new();
    undo.delete(sim, &undo.open(&disk), &deleted);
    for attempt in 0.. {
        let store = undo.open(&disk);
        undo.check(sim, &store, &expected)?;
        let crashes = attempt < FAULTY_ATTEMPTS;
        if crashes {
            disk.power_off_at(disk.operations() + sim.random.below(300));
        }
        let mut fault = Ok(());
        let loaded = undo.load(sim, &store, &file(&disk), |sim| {
            if !crashes && fault.is_ok() {
                fault = undo.check(sim, &store, &expected);
            }
        });
        fault?;
        if !crashes {
            loaded.map_err(|error| error.to_string())?;
            let shown = undo.shown(sim, &store);
            return if shown == expected { Ok(()) } else { Err(format!("it has {shown:?}, not {expected:?}")) };
        }
        loaded.is_err().then(|| sim.count("undos interrupted"));
        drop(store);
        disk.crash(sim.random.next());
    }
    Ok(())
}

fn file(disk: &MemoryVfs) -> CheckpointFile {
    CheckpointFile::new(Arc::new(disk.clone()), "/node/restore".into(), RESTORE)
}

impl Undo<'_> {
    fn open(&self, disk: &MemoryVfs) -> Store {
        let options = StoreOptions {
            directory: DIRECTORY.into(),
            segment_bytes: 16 << 10,
            memtable_budget_bytes: 1 << 20,
            cache_bytes: 64 << 10,
            log_kept_bytes_max: 0,
            snapshots: Default::default(),
            opening_threads: None,
        };
        let state = self.state;
        let identity = Identity { cluster: state.cluster(), node: node_id(0), vnode_bits: state.ring().vnode_bits() };
        let store = Store::open(Arc::new(disk.clone()), options, identity, &specs(state)).unwrap();
        store.purge_rules().set_purge_rules(|table| state.purge_rule(table));
        store
    }

    /// What the task of an ordinary restore loads.
    fn restored(&self, sim: &mut Sim) -> Shown {
        let disk = MemoryVfs::new();
        let (store, file) = (self.open(&disk), file(&disk));
        let mut task = Task::start(sim, self.point, self.loads, &file);
        while task.progress.state == TaskState::Running {
            task.step(sim, &store, &file).unwrap();
        }
        self.shown(sim, &store)
    }

    fn delete(&self, sim: &Sim, store: &Store, partitions: &[u8]) {
        let all = self.loads.iter().flat_map(|load| partitions.iter().map(move |partition| (load.table, *partition)));
        for ((table, partition), sequence) in all.zip(1..) {
            let mut mutation = Mutation::new(table, sim.shape.schema.partition(partition).clone());
            mutation.deletion = Some(Deletion { timestamp: Timestamp(i64::MAX / 2), ldt_s: 1 });
            let name = MutationId { origin: node_id(0), incarnation: 1, sequence };
            let keyspace = self.state.schema().table(table).unwrap().keyspace;
            let stamp = Stamp(self.point.at.0 + 1);
            let (record, mut ends) =
                (CheckedRecord::encode(RecordKind::Named(name), keyspace, stamp, &mutation), vec![]);
            store.append(std::slice::from_ref(&record), &mut ends).unwrap();
            store.sync().unwrap();
            store.insert(&record, ends[0]).unwrap();
        }
    }

    /// Stages the logs, then carries out the steps that the checkpoint lacks.
    fn load(
        &self,
        sim: &mut Sim,
        store: &Store,
        file: &CheckpointFile,
        mut after_step: impl FnMut(&Sim),
    ) -> trefoil_model::Result<()> {
        let (mut checkpoint, mut staged) = (file.read()?, Staged::new(store));
        let mut replay = Replay::new(self.point, self.loads);
        for head in chunks_to_replay(self.point, self.loads, &Checkpoint::default()) {
            if has_records_through(head, self.point.at) {
                replay.apply(&sim.backups.bucket.chunk(head.node, head.number), |_| Ok(()))?;
            }
            if sim.random.one_in(20) {
                replay.stage(&mut staged)?;
            }
        }
        replay.stage(&mut staged)?;
        after_step(sim);
        for load in self.loads {
            for step in load.undo_steps(&checkpoint) {
                let Step::Merge(group) = &step else { unreachable!() };
                let [range] = load.ranges(group)[..] else { unreachable!("so few vnodes are a group each") };
                if let Some(expected) = staged.expected_with(load.table, load.expected()) {
                    let files = Box::new(Task::merged(self.point, &sim.backups.bucket, load, group)?);
                    let mut all = staged.merged_with(load.table, range, files)?;
                    store.load(load.table, store.loader(load.table)?.write(&mut all, &expected)?)?;
                }
                load.record(&step, &mut checkpoint);
                file.write(&checkpoint)?;
                after_step(sim);
            }
        }
        Ok(())
    }

    fn shown(&self, sim: &Sim, store: &Store) -> Shown {
        let ring = self.state.ring();
        let all = self.loads.iter().flat_map(|load| ring.vnodes().map(move |vnode| (load.table, vnode)));
        let rows = |table, vnode| sim.shape.schema.shown(&read(store, table, ring.vnode_bits(), vnode).unwrap(), 0);
        all.map(|(table, vnode)| ((table, vnode), rows(table, vnode))).collect()
    }

    fn check(&self, sim: &Sim, store: &Store, expected: &Shown) -> Result<(), String> {
        match self.shown(sim, store).into_iter().find(|(key, rows)| !rows.is_empty() && *rows != expected[key]) {
            Some((key, rows)) => {
                Err(format!("{key:?} shows {rows:?}, which is neither empty nor {:?}", expected[&key]))
            }
            None => Ok(()),
        }
    }
}
