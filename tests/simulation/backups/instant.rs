//! An instant restore: one node serves reads, deletions, increments and conditional writes while it loads, loses the
//! bucket and loses power.
//!
//! The model is a store that an ordinary restore has loaded, and that gets the same operations. Every page equals the
//! model's. A read may fail only if it needs the base while the node is not attached or the bucket is down.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use trefoil_backup::objects::StoredFile;
use trefoil_backup::restore::{
    BaseBucket, Checkpoint, CheckpointFile, Hydration, Owned, PointInTime, Replay, TableLoad, TaskState, attach_local,
    chunks_to_replay, has_records_through,
};
use trefoil_cluster::coordinator::read_repair;
use trefoil_cluster::requests::changes::Increment;
use trefoil_meta::metadata::{ClusterState, Entry};
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{
    Cell, CellKind, Deletion, Direction, Fragment, Identity, Mutation, MutationId, PageEnd, ReadCommand, Row, Shard,
    Stamp, TableId, Target, TokenRange,
};
use trefoil_storage::compaction::Unpaced;
use trefoil_storage::store::{Access, Content, Store, StoreOptions};
use trefoil_storage::vfs::Vfs;
use trefoil_storage::vfs::memory::MemoryVfs;

use super::target::{RESTORE, plan};
use super::task::Task;
use crate::metadata::applied;
use crate::node::DIRECTORY;
use crate::random::Random;
use crate::scheduler::Sim;
use crate::schema::{COUNTERS, PARTITIONS, ROWS, VALUE, specs};
use crate::shape::node_id;

/// Instant restores are tried after one in so many restores.
const EVERY: u64 = 8;

/// The attempts that end with a loss of power.
const FAULTY_ATTEMPTS: usize = 2;

/// The reads of one round.
const READS: usize = 6;

type Checked = Result<(), String>;

/// The backup's SSTables. During an outage none can be opened.
#[derive(Default)]
struct Objects {
    files: MemoryVfs,
    is_down: AtomicBool,
}

impl BaseBucket for Objects {
    fn locate(&self, file: &StoredFile) -> (Arc<dyn Vfs>, PathBuf) {
        let files = if self.is_down.load(Ordering::Relaxed) { MemoryVfs::new() } else { self.files.clone() };
        (Arc::new(files), Path::new("/bucket").join(file.meta.id.to_string()))
    }

    fn in_parallel(&self, count: usize, work: &(dyn Fn(usize) + Sync)) {
        (0..count).for_each(work);
    }
}

struct World<'a> {
    point: PointInTime<'a>,
    state: &'a ClusterState,
    loads: &'a [TableLoad],
    objects: Arc<Objects>,
    model: Store,
    writes: u64,
}

/// Draws from a generator of its own, so that the history of the source cluster does not depend on it.
pub fn instant(sim: &mut Sim, point: PointInTime<'_>) -> Checked {
    let outer = std::mem::replace(&mut sim.random, Random::new(!point.at.0 as u64));
    let outcome = if sim.random.one_in(EVERY) { run(sim, point) } else { Ok(()) };
    sim.random = outer;
    outcome.map_err(|fault| format!("as an instant restore: {fault}"))
}

fn run(sim: &mut Sim, point: PointInTime<'_>) -> Checked {
    let (state, tables) = plan(sim, point)?;
    let state = applied(&state, &Entry::RestoreOpened(RESTORE)).0;
    let owned = Owned::of(&tables, &state, node_id(0)).unwrap();
    let loads = TableLoad::all(point, &tables, &owned).unwrap();
    let model_disk = MemoryVfs::new();
    let (model, mut task) = (open(&state, &model_disk), Task::start(sim, point, &loads, &file(&model_disk)));
    while task.progress.state == TaskState::Running {
        task.step(sim, &model, &file(&model_disk)).unwrap();
    }
    let mut world = World { point, state: &state, loads: &loads, objects: objects(sim, point), model, writes: 0 };
    let disk = MemoryVfs::new();
    for attempt in 0..=FAULTY_ATTEMPTS {
        let (store, file) = (open(&state, &disk), file(&disk));
        store.follow_bases(|table| state.loads().is_hydrating(table));
        world.serve(sim, &store, true)?;
        let mut checkpoint = file.read().unwrap();
        attach_local(&store, &tables, &owned, &checkpoint).unwrap();
        world.serve(sim, &store, true)?;
        let mut hydration = world.attach(sim, &store, &mut checkpoint);
        file.write(&checkpoint).unwrap();
        let crashes = attempt < FAULTY_ATTEMPTS;
        for _ in 0..if crashes { sim.random.below(6) as usize } else { hydration.steps_left() + 1 } {
            world.objects.is_down.store(sim.random.one_in(3), Ordering::Relaxed);
            world.serve(sim, &store, world.objects.is_down.load(Ordering::Relaxed))?;
            world.objects.is_down.store(false, Ordering::Relaxed);
            world.step(sim, &store, &mut hydration, (&mut checkpoint, &file)).map_err(|error| error.to_string())?;
        }
        if !crashes {
            return loads.iter().try_for_each(|load| match store.needs_base(&scan(load.table)) {
                true => Err("all steps are done, but a vnode is not local".to_owned()),
                false => world.compare(sim, &store, scan(load.table), false),
            });
        }
        disk.power_off_at(disk.operations() + sim.random.below(30));
        if world.step(sim, &store, &mut hydration, (&mut checkpoint, &file)).is_err() {
            sim.count("instant restores interrupted");
        }
        drop(store);
        disk.crash(sim.random.next());
    }
    Ok(())
}

fn objects(sim: &Sim, point: PointInTime<'_>) -> Arc<Objects> {
    let objects = Objects::default();
    objects.files.create_dir(Path::new("/bucket")).unwrap();
    for (_, file) in point.files() {
        let (files, path) = objects.locate(file);
        if !files.exists(&path).unwrap() {
            files.create(&path).unwrap().write_at(&sim.backups.bucket.objects[&file.key()], 0).unwrap();
        }
    }
    Arc::new(objects)
}

fn file(disk: &MemoryVfs) -> CheckpointFile {
    CheckpointFile::new(Arc::new(disk.clone()), "/node/restore".into(), RESTORE)
}

fn open(state: &ClusterState, disk: &MemoryVfs) -> Store {
    let options = StoreOptions {
        directory: DIRECTORY.into(),
        segment_bytes: 16 << 10,
        memtable_budget_bytes: 1 << 20,
        cache_bytes: 64 << 10,
        log_kept_bytes_max: 0,
        snapshots: Default::default(),
        opening_threads: None,
    };
    let mut specs = specs(state);
    specs
        .iter_mut()
        .filter(|spec| state.loads().is_hydrating(spec.id))
        .for_each(|spec| spec.content = Content::Loading);
    let identity = Identity { cluster: state.cluster(), node: node_id(0), vnode_bits: state.ring().vnode_bits() };
    Store::open(Arc::new(disk.clone()), options, identity, &specs).unwrap()
}

/// All of a table, as of a time before any expiry.
fn scan(table: TableId) -> ReadCommand {
    ReadCommand {
        table,
        target: Target::Scan(TokenRange::ALL),
        slices: Vec::new(),
        direction: Direction::Forward,
        after: None,
        now_s: 0,
        limit_rows: u32::MAX,
        limit_bytes: u32::MAX,
    }
}

/// The row that a read of one row finds.
fn read_row(store: &Store, command: &ReadCommand) -> trefoil_model::Result<Row> {
    let fragments = read_repair::decode(&store.read(command, Access::Disk)?, command)?;
    let row = fragments.iter().find_map(|fragment| match fragment {
        Fragment::Row(_, row) => Some(row.decode()),
        _ => None,
    });
    Ok(row.transpose()?.unwrap_or_default())
}

impl World<'_> {
    /// Loads the logs unless the checkpoint has them, and gives the tables their bases.
    fn attach(&self, sim: &Sim, store: &Store, checkpoint: &mut Checkpoint) -> Hydration {
        if checkpoint.vnodes.is_empty() {
            let mut replay = Replay::new(self.point, self.loads);
            for head in chunks_to_replay(self.point, self.loads, checkpoint) {
                if has_records_through(head, self.point.at) {
                    replay.apply(&sim.backups.bucket.chunk(head.node, head.number), |_| Ok(())).unwrap();
                }
            }
            replay.flush(store, drop).unwrap();
        }
        let hydration = Hydration::new(self.point, self.loads, checkpoint, self.objects.clone()).unwrap();
        hydration.record(checkpoint);
        hydration.attach(store).unwrap();
        hydration
    }

    /// Carries out the next step, if there is one.
    fn step(
        &self,
        sim: &Sim,
        store: &Store,
        hydration: &mut Hydration,
        (checkpoint, file): (&mut Checkpoint, &CheckpointFile),
    ) -> trefoil_model::Result<()> {
        let Some(next) = hydration.next_step() else { return Ok(()) };
        let load = &self.loads[next.load];
        store.load(load.table, Task::write(self.point, &sim.backups.bucket, store, load, &next.step)?)?;
        load.record(&next.step, checkpoint);
        file.write(checkpoint)?;
        checkpoint.vnodes.entry(load.table).or_default().extend(hydration.finish(next, store)?);
        file.write(checkpoint)
    }

    /// One write and some reads. Those that need the base may fail if it `is_cut_off`.
    fn serve(&mut self, sim: &mut Sim, store: &Store, is_cut_off: bool) -> Checked {
        let load = &self.loads[sim.random.below(self.loads.len() as u64) as usize];
        self.write(sim, store, load);
        if sim.random.one_in(8) {
            store.flush(None).unwrap();
            store.merger().compact_table(load.table, 0, &Unpaced).unwrap();
        }
        for _ in 0..READS {
            let mut command = scan(self.loads[sim.random.below(self.loads.len() as u64) as usize].table);
            if !sim.random.one_in(4) {
                let partition = sim.random.below(u64::from(PARTITIONS)) as u8;
                command.target = Target::Partition(sim.shape.schema.partition(partition).clone());
            }
            if sim.random.one_in(2) {
                let row = sim.random.below(u64::from(ROWS)) as u8;
                command.slices = vec![sim.shape.schema.slice(row)];
            }
            command.direction = if sim.random.one_in(4) { Direction::Reverse } else { Direction::Forward };
            command.limit_rows = *sim.random.pick(&[3, u32::MAX]);
            self.compare(sim, store, command, is_cut_off)?;
        }
        Ok(())
    }

    fn compare(&self, sim: &mut Sim, store: &Store, mut command: ReadCommand, is_cut_off: bool) -> Checked {
        loop {
            let (expected, is_cold) = (self.model.read(&command, Access::Disk).unwrap(), store.needs_base(&command));
            match store.read(&command, Access::Disk) {
                Ok(page) if page == expected => is_cold.then(|| sim.count("reads through a base")),
                Err(_) if is_cold && is_cut_off => {
                    sim.count("reads refused without the bucket");
                    return Ok(());
                }
                found => return Err(format!("{command:?} gives {found:?}, not {expected:?}")),
            };
            let PageEnd::At(position) = expected.end else { return Ok(()) };
            command.after = Some(position);
        }
    }

    /// Deletes, increments, or inserts a row if it does not exist. Each store decides by its own read.
    fn write(&mut self, sim: &mut Sim, store: &Store, load: &TableLoad) {
        self.writes += 1;
        let (partition, row) = (sim.random.below(u64::from(PARTITIONS)) as u8, sim.random.below(u64::from(ROWS)) as u8);
        let (kind, schema, table) =
            (sim.random.below(5), &sim.shape.schema, self.state.schema().table(load.table).unwrap());
        let (key, stamp) = (schema.partition(partition).clone(), Stamp(self.point.at.0 + self.writes as i64));
        let (timestamp, counts) = (stamp.timestamp(), schema.table_of(load.source) == Some(COUNTERS));
        let read =
            ReadCommand { target: Target::Partition(key.clone()), slices: vec![schema.slice(row)], ..scan(table.id) };
        let (empty, deletion) = (Mutation::new(table.id, key.clone()), Some(Deletion { timestamp, ldt_s: 1 }));
        let of_row = |contents: Row| Mutation { rows: vec![(schema.row(row).clone(), contents)], ..empty.clone() };
        let decide = |store: &Store| match kind {
            0 => Some(Mutation { deletion, ..empty.clone() }),
            1 => Some(of_row(Row { deletion, ..Row::default() })),
            _ if counts => {
                let increment = Increment::new(table, key.clone(), &[Bytes::from(vec![row])], vec![(VALUE, 5)]);
                let shard = Shard { node: node_id(0), incarnation: 1, born: None, clock: 0, value: 0 };
                Some(increment.ok().unwrap().mutation(shard, timestamp, &Row::default(), &read_row(store, &read).ok()?))
            }
            _ => {
                let cell = Cell { timestamp, kind: CellKind::Live(Bytes::copy_from_slice(&self.writes.to_be_bytes())) };
                let is_absent = !read_row(store, &read).ok()?.is_visible_at(0);
                is_absent.then(|| of_row(Row { cells: vec![(VALUE, cell)], ..Row::default() }))
            }
        };
        if kind > 1 && read_row(store, &read).is_err() {
            return;
        }
        for store in [store, &self.model] {
            let Some(mutation) = decide(store) else { continue };
            let name = MutationId { origin: node_id(0), incarnation: 1, sequence: self.writes };
            let (record, mut ends) =
                (CheckedRecord::encode(RecordKind::Named(name), table.keyspace, stamp, &mutation), vec![]);
            store.append(std::slice::from_ref(&record), &mut ends).unwrap();
            store.sync().unwrap();
            store.insert(&record, ends[0]).unwrap();
        }
        if kind > 1 && store.needs_base(&read) {
            sim.count(if counts { "increments of cold rows" } else { "conditional writes of cold rows" });
        }
    }
}
