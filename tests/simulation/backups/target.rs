//! The cluster that a backup is restored into: real stores, and the core's plan, driver and catch-up. It has its own
//! time, in rounds, during which the source cluster stands still.

use std::collections::BTreeMap;
use std::sync::Arc;

use trefoil_backup::restore::{
    Action, CatchUpAction, CatchUpTask, CheckpointFile, Driver, Owned, PointInTime, RegionMapping, Resolved, Selection,
    TableLoad, TaskProgress, TaskState, Wanted,
};
use trefoil_cluster::coordinator::read_repair;
use trefoil_meta::metadata::{BootstrapRecord, ClusterState, Entry, Level, RestoreBegun, initial_state};
use trefoil_model::codec::EncodedRow;
use trefoil_model::{
    Direction, Fragment, Identity, Instant, NodeId, ReadCommand, Slice, Stamp, TableId, Target, Vnode, VnodeBits,
};
use trefoil_storage::store::{Access, Content, Store, StoreOptions, TableSpec};
use trefoil_storage::vfs::memory::MemoryVfs;
use uuid::Uuid;

use super::paused_plan;
use super::task::Task;
use crate::metadata::applied;
use crate::node::DIRECTORY;
use crate::scheduler::Sim;
use crate::schema::{COUNTERS, PARTITIONS, specs};
use crate::shape::{REGIONS, member, node_id, place_of};

pub const RESTORE: Uuid = Uuid::from_u128(7);
const ROUND_US: u64 = 500_000;
/// The rounds with faults, and the rounds by which a restore must have finished.
const FAULTY_ROUNDS: u64 = 40;
const ROUNDS_MAX: u64 = 2_000;
const STEPS_PER_ROUND: usize = 3;

type Checked = Result<(), String>;

/// Partition, row and write number of each value.
type Rows = Vec<(u8, u8, u64)>;

struct Node<'a> {
    disk: MemoryVfs,
    loads: &'a [TableLoad],
    process: Option<Process<'a>>,
    /// The round in which it starts again.
    returns: u64,
    /// The round in which it reaches the bucket again.
    bucket_returns: u64,
    is_checked: bool,
}

struct Process<'a> {
    store: Store,
    driver: Driver,
    task: Option<Task<'a>>,
    catch_up: Option<CatchUpTask>,
}

struct World<'a> {
    sim: &'a mut Sim,
    point: PointInTime<'a>,
    /// The acknowledged writes that the restore must have up to its time.
    durable: &'a [(u64, Stamp)],
    state: ClusterState,
    nodes: Vec<Node<'a>>,
    round: u64,
    /// What the first replica of each vnode has shown.
    shown: BTreeMap<(TableId, Vnode), Rows>,
    has_asked_for_backup: bool,
}

pub fn point(resolved: &Resolved) -> PointInTime<'_> {
    PointInTime { at: resolved.at, state: &resolved.state, sources: &resolved.sources, findings: &resolved.findings }
}

/// Restores everything into a new cluster, and checks each replica when its tables open.
pub fn restore(sim: &mut Sim, resolved: &Resolved, durable: &[(u64, Stamp)]) -> Checked {
    let point = point(resolved);
    let (state, tables) = plan(sim, point)?;
    let loads = |node| TableLoad::all(point, &tables, &Owned::of(&tables, &state, node).unwrap()).unwrap();
    let loads: Vec<Vec<TableLoad>> = state.ring().nodes().map(|node| loads(node.id)).collect();
    let nodes = loads.iter().map(|loads| Node {
        disk: MemoryVfs::new(),
        loads,
        process: None,
        returns: 0,
        bucket_returns: 0,
        is_checked: false,
    });
    let mut world = World {
        sim,
        point,
        durable,
        state,
        nodes: nodes.collect(),
        round: 0,
        shown: BTreeMap::new(),
        has_asked_for_backup: false,
    };
    while world.round < ROUNDS_MAX {
        if world.sim.backups.is_target_moving {
            paused_plan::disturb(world.sim, &mut world.state);
        }
        for at in 0..world.nodes.len() {
            world.work(at)?;
            world.drive(at);
            world.catch_up(at)?;
        }
        if world.nodes.iter().all(|node| node.is_checked) {
            // With a crash of every node the request is lost; the server also keeps it in a file.
            world.has_asked_for_backup.then(|| world.sim.count("backups asked for by restores"));
            return Ok(());
        }
        world.round += 1;
    }
    Err("it does not finish".to_owned())
}

/// A cluster with the same regions but other nodes and vnodes, in which the restore has begun. Also returns each
/// table's ID in the backup and in that cluster.
pub fn plan(sim: &mut Sim, point: PointInTime<'_>) -> Result<(ClusterState, Vec<(TableId, TableId)>), String> {
    let regions: Vec<u16> =
        (0..2).filter(|at| point.state.ring().region(REGIONS[usize::from(*at)]).is_some()).collect();
    let in_zone = if regions.len() == 1 && sim.random.one_in(4) { 2 } else { 1 };
    let places = regions.iter().flat_map(|region| (0..3 * in_zone).map(move |at| (*region, region * 3 + at % 3)));
    let members = places.enumerate().map(|(at, place)| member(at, place)).collect();
    let vnode_bits = VnodeBits::new(1 + sim.random.below(3) as u8).unwrap();
    let bootstrap = BootstrapRecord { cluster: Uuid::from_u128(2), name: "target".to_owned(), vnode_bits, members };
    let new_id = || TableId(Uuid::from_u64_pair(1, sim.random.next()));
    let selection = Selection::of(point, &Wanted::All, "", new_id).map_err(|refusal| format!("{refusal:?}"))?;
    if !selection.left_out.is_empty() {
        return Err(Vec::from_iter(selection.left_out.iter().map(ToString::to_string)).join("; "));
    }
    let mappings = REGIONS.map(|name| RegionMapping { old: name.to_owned(), new: name.to_owned(), copies: 3 });
    let ids = selection.sources.iter().zip(&selection.tables).map(|((source, ..), new)| (*source, new.table.id));
    let (tables, keyspaces) = (ids.collect(), selection.keyspaces(&mappings));
    let begun = RestoreBegun {
        restore: RESTORE,
        plan: Default::default(),
        keyspaces,
        types: Vec::new(),
        tables: selection.tables,
    };
    let mut state = initial_state(&bootstrap, Level::NEWEST).unwrap();
    if sim.backups.is_target_moving {
        state = paused_plan::start(sim, &state);
    }
    Ok((applied(&state, &Entry::from(begun)).0, tables))
}

impl Node<'_> {
    fn file(&self) -> CheckpointFile {
        CheckpointFile::new(Arc::new(self.disk.clone()), "/node/restore".into(), RESTORE)
    }

    fn progress(&self) -> Result<TaskProgress, String> {
        let process = self.process.as_ref().ok_or("it is down")?;
        Ok(process.task.as_ref().map(|task| task.progress.clone()).unwrap_or_default())
    }
}

impl World<'_> {
    fn now(&self) -> Instant {
        Instant(self.round * ROUND_US)
    }

    fn is_unlucky(&mut self, times: u64) -> bool {
        self.round < FAULTY_ROUNDS && self.sim.random.one_in(times)
    }

    fn is_loading(&self, at: usize, table: TableId) -> bool {
        self.state.loads().restore_of(table).is_some() || self.state.loads().is_catching_up(node_id(at), table)
    }

    fn specs(&self, at: usize) -> Vec<TableSpec> {
        let mut specs = specs(&self.state);
        specs.iter_mut().filter(|spec| self.is_loading(at, spec.id)).for_each(|spec| spec.content = Content::Loading);
        specs
    }

    fn open(&self, at: usize) -> trefoil_model::Result<Store> {
        let options = StoreOptions {
            directory: DIRECTORY.into(),
            segment_bytes: 16 << 10,
            memtable_budget_bytes: 1 << 20,
            cache_bytes: 64 << 10,
            log_kept_bytes_max: 0,
            snapshots: Default::default(),
            opening_threads: None,
        };
        let identity =
            Identity { cluster: self.state.cluster(), node: node_id(at), vnode_bits: self.state.ring().vnode_bits() };
        let store = Store::open(Arc::new(self.nodes[at].disk.clone()), options, identity, &self.specs(at))?;
        // Each block size of a backup is restored into both.
        if at.is_multiple_of(2) {
            store.use_tiny_blocks();
        }
        Ok(store)
    }

    /// One node's share of a round: it starts, is checked, loads, or crashes.
    fn work(&mut self, at: usize) -> Checked {
        if self.nodes[at].process.is_none() {
            if self.round < self.nodes[at].returns {
                return Ok(());
            }
            let store = self.open(at).map_err(|error| format!("target node {at} does not start: {error}"))?;
            self.nodes[at].process = Some(Process { store, driver: Driver::default(), task: None, catch_up: None });
        }
        if !self.nodes[at].is_checked && !self.is_loading(at, self.nodes[at].loads[0].table) {
            self.check(at).map_err(|fault| format!("target node {at}: {fault}"))?;
        }
        if self.is_unlucky(60) {
            self.nodes[at].bucket_returns = self.round + self.sim.random.below(40);
        }
        let (crashes, node) = (self.is_unlucky(25), &mut self.nodes[at]);
        if crashes {
            node.disk.power_off_at(node.disk.operations() + self.sim.random.below(60));
        }
        let (file, Some(Process { store, task, .. })) = (node.file(), &mut node.process) else { unreachable!() };
        for _ in 0..STEPS_PER_ROUND {
            let Some(task) = task.as_mut().filter(|task| task.progress.state == TaskState::Running) else { break };
            if self.round < node.bucket_returns {
                task.progress.state = TaskState::Stopped { error: "the bucket is down".to_owned(), retry: true };
            } else if let Err(error) = task.step(self.sim, store, &file) {
                if crashes {
                    break;
                }
                return Err(format!("the task of target node {at} fails: {error}"));
            } else if !crashes && task.is_replaying() && self.sim.random.one_in(3) {
                // Crashes alone rarely hit the middle of a log.
                self.sim.count("restore tasks resumed within a log");
                let progress = task.progress.clone();
                *task = Task::start(self.sim, self.point, node.loads, &file);
                task.progress = progress;
            }
        }
        if crashes {
            node.process = None;
            node.disk.crash(self.sim.random.next());
            let longest = *self.sim.random.pick(&[3, 3, 60]);
            node.returns = self.round + self.sim.random.below(longest);
        }
        Ok(())
    }

    fn start_task(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        if node.progress().is_ok_and(|progress| !matches!(progress.state, TaskState::Running | TaskState::Done)) {
            let task = Task::start(self.sim, self.point, node.loads, &node.file());
            node.process.as_mut().unwrap().task = Some(task);
        }
    }

    /// Proposes an entry. The proposal may fail.
    fn propose(&mut self, entry: &Entry) -> bool {
        let is_lost = self.is_unlucky(4);
        if !is_lost {
            self.state = applied(&self.state, entry).0;
        }
        !is_lost
    }

    fn drive(&mut self, at: usize) {
        let Some(process) = &mut self.nodes[at].process else { return };
        let (mut driver, state) = (std::mem::take(&mut process.driver), self.state.clone());
        let alive: Vec<bool> = self.nodes.iter().map(|node| node.process.is_some()).collect();
        let is_alive = |node: NodeId| alive[place_of(node)];
        let mut actions = driver.follow(&state);
        actions.extend(driver.drive(&state, !alive[..at].contains(&true)));
        actions.reverse();
        while let Some(action) = actions.pop() {
            match action {
                Action::BackUp => self.has_asked_for_backup = true,
                Action::End(restore, mut nodes) => {
                    nodes.retain(|node| is_alive(*node));
                    for node in &nodes {
                        let node = &mut self.nodes[place_of(*node)];
                        node.process.as_mut().unwrap().task = None;
                        node.file().remove().unwrap();
                    }
                    driver.on_ended(&state, restore, &nodes);
                }
                Action::Poll(restore, nodes) => {
                    let answers = nodes.into_iter().map(|node| (node, self.nodes[place_of(node)].progress())).collect();
                    let outage = trefoil_meta::metadata::Outage::of(&state, restore, &[], is_alive);
                    actions.extend(driver.on_progress(&state, restore, answers, &outage, self.now()).into_iter().rev());
                }
                Action::Start(restore, node, _) if self.is_unlucky(8) => {
                    driver.on_started((restore, node), (self.now(), self.now()), Some("the call was lost".to_owned()))
                }
                Action::Start(_, node, _) => self.start_task(place_of(node)),
                Action::Open(restore) => drop(self.propose(&Entry::Restored(restore))),
                Action::OpenOnQuorum { entries, .. } => {
                    if entries.iter().all(|entry| self.propose(entry)) {
                        self.sim.count("restores opened on a quorum");
                    }
                }
            }
        }
        self.nodes[at].process.as_mut().unwrap().driver = driver;
    }

    fn catch_up(&mut self, at: usize) -> Checked {
        let is_pending = self.state.loads().catch_up(RESTORE).is_some_and(|open| open.pending.contains(&node_id(at)));
        let (now, node) = (self.now(), &mut self.nodes[at]);
        let (true, Ok(progress), Some(process)) = (is_pending, node.progress(), &mut node.process) else {
            return Ok(());
        };
        match process.catch_up.get_or_insert_with(|| CatchUpTask::new(now)).on_progress(progress, now) {
            CatchUpAction::Wait => {}
            CatchUpAction::Start => self.start_task(at),
            CatchUpAction::Finish => drop(
                self.propose(&Entry::task_restored(RESTORE, node_id(at))).then(|| self.sim.count("restores caught up")),
            ),
            CatchUpAction::CopyFromReplicas(error) => {
                return Err(format!("a short outage is taken for a loss: {error}"));
            }
        }
        Ok(())
    }

    /// Compares a node's open tables with the history and with the other replicas.
    fn check(&mut self, at: usize) -> Checked {
        let (specs, bits) = (self.specs(at), self.state.ring().vnode_bits());
        let Node { process: Some(Process { store, .. }), loads, is_checked, .. } = &mut self.nodes[at] else {
            unreachable!()
        };
        *is_checked = true;
        store.table_lifecycle().set_tables(&specs).unwrap();
        let Sim { shape, history, .. } = &*self.sim;
        for load in *loads {
            let table = shape.schema.table_of(load.source).unwrap();
            let keyspace =
                self.state.schema().keyspace(self.state.schema().table(load.table).unwrap().keyspace).unwrap();
            for vnode in self.state.ring().vnodes() {
                let rows =
                    shape.schema.shown(&read(store, load.table, bits, vnode).map_err(|error| error.to_string())?, 0);
                let is_replica = self.state.ring().is_replica(keyspace, vnode, node_id(at));
                let expected =
                    if is_replica { &self.shown.entry((load.table, vnode)).or_insert(rows.clone())[..] } else { &[] };
                if rows != expected {
                    return Err(format!("table {table} {vnode:?} has {rows:?}, but should have {expected:?}"));
                }
                let is_held =
                    |partition: &u8| is_replica && bits.vnode(shape.schema.partition(*partition).token()) == vnode;
                for partition in (0..PARTITIONS).filter(is_held).filter(|_| table != COUNTERS) {
                    history.check_restored((table, partition), self.point.at, self.durable, &rows)?;
                }
            }
        }
        Ok(())
    }
}

/// All of a vnode, as of a time before any expiry.
pub fn read(
    store: &Store,
    table: TableId,
    bits: VnodeBits,
    vnode: Vnode,
) -> trefoil_model::Result<Vec<Fragment<EncodedRow>>> {
    let command = ReadCommand {
        table,
        target: Target::Scan(bits.range(vnode)),
        slices: vec![Slice::all()],
        direction: Direction::Forward,
        after: None,
        now_s: 0,
        limit_rows: u32::MAX,
        limit_bytes: u32::MAX,
    };
    read_repair::decode(&store.read(&command, Access::Disk)?, &command)
}
