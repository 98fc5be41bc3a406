//! Replicas with real stores, and the event loop that runs an audit on them. Writes, watermarks and faults are
//! simulated directly, so that a test decides which replica gets which write.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use trefoil_cluster::repair::audit::{Action, Audit, Call, Input, Limits, Local, Serving, Sessions, Standing};
use trefoil_cluster::repair::extent::Extent;
use trefoil_cluster::repair::outcome::{AuditOutcome, AuditTask};
use trefoil_meta::metadata::{ClusterState, Entry, Level};
use trefoil_model::codec::varint::put_bytes;
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{Identity, Instant, Mutation, NodeId, Stamp, Vnode};
use trefoil_storage::compaction::Unpaced;
use trefoil_storage::store::{Store, StoreOptions};
use trefoil_storage::vfs::memory::MemoryVfs;
use uuid::Uuid;

use super::data::{self, KEYSPACE, TABLES};
use crate::metadata::applied;
use crate::random::Random;
use crate::scheduler::{EPOCH_US, Tally};
use crate::schema::specs;
use crate::shape::{bootstrap, node_id, place_of};

pub const VNODES: u32 = 4;

pub struct Replica {
    pub disk: MemoryVfs,
    pub store: Store,
    sessions: Sessions,
    pub purged: Stamp,
    /// A vnode that awaits a rebuild.
    pub lost: Option<Vnode>,
    pub is_down: bool,
    pub is_disk_full: bool,
}

/// Something that a test does while an audit runs.
pub type Hook = Box<dyn FnOnce(&mut World)>;

enum Event {
    Hook(Hook),
    Step(u64, Input),
    Log(u64, Vec<CheckedRecord>),
    Arrive(Call, Caller),
    Answer(Caller, Result<Bytes, String>),
}

/// A task and the index of one of its calls.
type Caller = (u64, usize);

struct Task {
    node: usize,
    work: Work,
    replies: Vec<Option<Result<Bytes, String>>>,
    is_pinning: bool,
}

enum Work {
    Driving(Box<Audit>),
    Serving(Box<Serving>, Caller),
}

/// What the last audit has cost.
#[derive(Debug, Default)]
pub struct Cost {
    pub steps: u64,
    pub read_bytes: u64,
    pub wan_calls: u64,
    pub wan_bytes: u64,
    pub records_logged: u64,
}

pub struct World {
    pub random: Random,
    pub now_us: u64,
    pub state: ClusterState,
    pub replicas: Vec<Replica>,
    pub reconciled: Stamp,
    /// If set, each audit is a new repair job, and this says whether an incremental one.
    pub is_incremental: Option<bool>,
    /// The extent of the last audit.
    pub extent: Extent,
    /// One in this many messages is held up for many seconds; 0 for none.
    pub stalls: u64,
    /// Runs before the audit's step with this number.
    pub at_step: Option<(u64, Hook)>,
    pub cost: Cost,
    pub tally: Tally,
    /// If set, collects the calls to the first node and its answers, each behind its length.
    pub transcript: Option<[Vec<u8>; 2]>,
    /// The entry that the last audit has proposed.
    pub proposed: Option<Entry>,
    limits: Limits,
    tasks: BTreeMap<u64, Task>,
    queue: BTreeMap<(u64, u64), Event>,
    counter: u64,
}

impl World {
    /// Three replicas in each region.
    pub fn new(seed: u64, regions: u16, limits: Limits) -> World {
        World::at(Level::NEWEST, seed, regions, limits)
    }

    pub fn at(level: Level, seed: u64, regions: u16, limits: Limits) -> World {
        let places: Vec<(u16, u16)> = (0..3 * regions).map(|zone| (zone / 3, zone)).collect();
        let state = data::create_tables(bootstrap(&places, level));
        World {
            random: Random::new(seed),
            now_us: 0,
            replicas: (0..places.len()).map(|at| Replica::open(MemoryVfs::new(), at, &state, limits)).collect(),
            state,
            reconciled: Stamp(0),
            is_incremental: None,
            extent: Extent::default(),
            stalls: 0,
            at_step: None,
            cost: Cost::default(),
            tally: Tally::new(),
            transcript: None,
            proposed: None,
            limits,
            tasks: BTreeMap::new(),
            queue: BTreeMap::new(),
            counter: 0,
        }
    }

    pub fn wall(&self) -> Stamp {
        Stamp(EPOCH_US + self.now_us as i64)
    }

    pub fn count(&mut self, what: &'static str, times: u64) {
        if times > 0 {
            *self.tally.entry(what).or_default() += times;
        }
    }

    /// Runs `hook` after this many microseconds, during an audit or in [`World::drain`].
    pub fn after(&mut self, delay_us: u64, hook: impl FnOnce(&mut World) + 'static) {
        self.schedule(delay_us, Event::Hook(Box::new(hook)));
    }

    fn schedule(&mut self, delay_us: u64, event: Event) {
        self.counter += 1;
        self.queue.insert((self.now_us + delay_us, self.counter), event);
    }

    pub fn commit(&mut self, entry: &Entry) {
        self.state = applied(&self.state, entry).0;
        for replica in &self.replicas {
            replica.store.table_lifecycle().set_tables(&specs(&self.state)).unwrap();
            replica.store.purge_rules().set_purge_gates(|table| self.state.purge_gate(table));
        }
    }

    /// Raises a replica's purge watermark, unless a call has pinned it, and optionally compacts everything.
    pub fn purge(&mut self, node: usize, through: Stamp, compacts: bool) {
        let is_pinned = self.tasks.values().any(|task| task.node == node && task.is_pinning);
        let (now_s, replica) = (self.wall().seconds(), &mut self.replicas[node]);
        if !is_pinned {
            replica.purged = replica.purged.max(through);
        }
        let raised: Vec<_> = (0..VNODES).map(|vnode| (KEYSPACE, Vnode(vnode), replica.purged)).collect();
        replica.store.purge_rules().raise_purged_through(&raised).unwrap();
        replica.store.flush(None).unwrap();
        for table in self.state.schema().tables().filter(|_| compacts) {
            replica.store.merger().compact_table(table.id, now_s, &Unpaced).unwrap();
        }
    }

    /// The node loses power and restarts. The calls that it was answering fail.
    pub fn crash(&mut self, node: usize) {
        for (_, task) in Vec::from_iter(self.tasks.extract_if(.., |_, task| task.node == node)) {
            if let Work::Serving(_, caller) = task.work {
                self.schedule(1_000, Event::Answer(caller, Err("the connection broke".to_owned())));
            }
        }
        let Replica { disk, store, purged, lost, is_down, is_disk_full, .. } = self.replicas.remove(node);
        drop(store);
        disk.crash(self.random.next());
        let opened = Replica::open(disk, node, &self.state, self.limits);
        self.replicas.insert(node, Replica { purged, lost, is_down, is_disk_full, ..opened });
    }

    /// All tables in all vnodes and regions.
    pub fn task(heal: bool) -> AuditTask {
        let vnodes = (0..VNODES).map(Vnode).collect();
        AuditTask { keyspace: KEYSPACE, vnodes, tables: TABLES.to_vec(), regions: Vec::new(), heal }
    }

    /// Runs an audit to its end; `None` if its driver crashed.
    pub fn audit(&mut self, node: usize, task: &AuditTask) -> Option<AuditOutcome> {
        self.cost = Cost::default();
        let mut audit = Audit::new(node_id(node), &self.state, task, self.random.next(), self.wall()).naming(100);
        if let Some(is_incremental) = self.is_incremental {
            audit = audit.for_job(self.counter, self.wall(), is_incremental);
        }

        let id = self.spawn(node, Work::Driving(Box::new(audit)));
        while self.tasks.contains_key(&id) {
            assert!(self.cost.steps < 1_000_000, "the audit does not end");
            let ((at_us, _), event) = self.queue.pop_first().expect("the audit waits for nothing");
            self.now_us = at_us;
            if let Some(outcome) = self.happen(event) {
                return Some(outcome);
            }
        }
        None
    }

    /// Lets everything happen that is still scheduled.
    pub fn drain(&mut self) {
        while let Some(((at_us, _), event)) = self.queue.pop_first() {
            self.now_us = at_us;
            self.happen(event);
        }
    }

    fn spawn(&mut self, node: usize, work: Work) -> u64 {
        self.counter += 1;
        let id = self.counter;
        self.tasks.insert(id, Task { node, work, replies: Vec::new(), is_pinning: false });
        self.schedule(0, Event::Step(id, Input::Continue));
        id
    }

    fn happen(&mut self, event: Event) -> Option<AuditOutcome> {
        match event {
            Event::Hook(hook) => hook(self),
            Event::Step(id, input) => {
                self.cost.steps += 1;
                if let Some((_, hook)) = self.at_step.take_if(|(step, _)| *step <= self.cost.steps) {
                    hook(self);
                }
                return self.step(id, input);
            }
            Event::Log(id, records) => {
                let logged = self.log(self.tasks.get(&id)?.node, &records);
                self.schedule(0, Event::Step(id, Input::Logged(logged)));
            }
            Event::Arrive(call, caller) if self.replicas[place_of(call.to)].is_down => {
                self.schedule(0, Event::Answer(caller, Err("it is down".to_owned())));
            }
            Event::Arrive(call, caller) => {
                self.record(place_of(call.to), 0, &call.body);
                self.spawn(place_of(call.to), Work::Serving(Box::new(Serving::new(call.body).unwrap()), caller));
            }
            Event::Answer((id, at), answer) => {
                let task = self.tasks.get_mut(&id)?;
                task.replies[at] = Some(answer);
                if task.replies.iter().all(Option::is_some) {
                    let replies = task.replies.drain(..).flatten().collect();
                    self.schedule(0, Event::Step(id, Input::Replies(replies)));
                }
            }
        }
        None
    }

    fn step(&mut self, id: u64, input: Input) -> Option<AuditOutcome> {
        let mut task = self.tasks.remove(&id)?;
        let action = match &mut task.work {
            Work::Driving(audit) => {
                Ok(Action::Call(audit.step(if let Input::Replies(replies) = input { replies } else { Vec::new() })))
            }
            Work::Serving(serving, _) => self.serve(task.node, serving, input),
        };
        let answer = match action {
            Ok(Action::Call(calls)) if calls.is_empty() => Err(String::new()),
            Ok(Action::Reply(answer)) => Ok(answer),
            Err(reason) => Err(reason),
            Ok(action) => {
                self.act(id, &mut task, action);
                self.tasks.insert(id, task);
                return None;
            }
        };
        match task.work {
            Work::Driving(audit) => {
                self.extent = audit.extent();
                let (outcome, entry) = audit.finish(&self.state);
                entry.iter().for_each(|entry| self.commit(entry));
                self.proposed = entry;
                return Some(outcome);
            }
            Work::Serving(_, caller) => {
                answer.iter().for_each(|answer| self.record(task.node, 1, answer));
                let size = answer.as_ref().map_or(0, Bytes::len);
                let delay = self.travel(task.node, self.tasks.get(&caller.0)?.node, size);
                self.schedule(delay, Event::Answer(caller, answer));
            }
        }
        None
    }

    fn record(&mut self, node: usize, direction: usize, message: &[u8]) {
        if let (Some(transcript), 0) = (&mut self.transcript, node) {
            put_bytes(&mut transcript[direction], message);
        }
    }

    /// The error with which the first node answers a call at once, if any.
    pub fn refusal_of(&self, body: Bytes) -> Option<String> {
        self.serve(0, &mut Serving::new(body).unwrap(), Input::Continue).err()
    }

    fn serve(&self, node: usize, serving: &mut Serving, input: Input) -> Result<Action, String> {
        let Replica { store, sessions, purged, lost, .. } = &self.replicas[node];
        let standing = |(_, vnode)| Standing {
            is_intact: *lost != Some(vnode),
            reconciled: self.reconciled,
            purged: *purged,
            is_behind: false,
        };
        let (state, now, wall) = (&self.state, Instant(self.now_us), self.wall());
        serving.step(&Local { node: node_id(node), state, store, sessions, standing: &standing, now, wall }, input)
    }

    fn act(&mut self, id: u64, task: &mut Task, action: Action) {
        let jitter_us = self.random.below(3_000);
        match action {
            Action::Throttle(bytes) => {
                self.cost.read_bytes += bytes;
                self.schedule(jitter_us, Event::Step(id, Input::Continue));
            }
            Action::Wait(micros) => {
                self.count("waits for writes in flight", 1);
                self.schedule(micros, Event::Step(id, Input::Continue));
            }
            Action::Pin(_) => {
                task.is_pinning = true;
                self.schedule(0, Event::Step(id, Input::Continue));
            }
            Action::Log(records) => self.schedule(jitter_us, Event::Log(id, records)),
            Action::Call(calls) => {
                task.replies = vec![None; calls.len()];
                for (at, call) in calls.into_iter().enumerate() {
                    self.cost.wan_calls += u64::from(task.node / 3 != place_of(call.to) / 3);
                    let delay = self.travel(task.node, place_of(call.to), call.body.len());
                    self.schedule(delay, Event::Arrive(call, (id, at)));
                }
            }
            Action::Reply(_) => unreachable!("a reply ends its task"),
        }
    }

    /// The delay of a message, which is counted if it crosses the WAN.
    fn travel(&mut self, from: usize, to: usize, size: usize) -> u64 {
        let is_far = from / 3 != to / 3;
        self.cost.wan_bytes += if is_far { size as u64 } else { 0 };
        let stall_us = if self.stalls > 0 && self.random.one_in(self.stalls) { 8_000_000 } else { 0 };
        stall_us + self.random.below(2_000) + if is_far { 50_000 } else { 0 }
    }

    /// As the commit log thread does it.
    fn log(&mut self, node: usize, records: &[CheckedRecord]) -> Result<(), String> {
        let replica = &self.replicas[node];
        if replica.is_disk_full {
            return Err("the disk is full".to_owned());
        }
        let is_late = |kind| matches!(kind, RecordKind::Nameless { known_through: at, .. } if at < replica.purged);
        if records.iter().any(|record| is_late(record.kind())) {
            return Err("too late".to_owned());
        }
        records.iter().for_each(|record| replica.log(&CheckedRecord::check(record.bytes().clone()).unwrap().0));
        self.cost.records_logged += records.len() as u64;
        Ok(())
    }
}

impl Replica {
    pub fn open(disk: MemoryVfs, at: usize, state: &ClusterState, limits: Limits) -> Replica {
        let options = StoreOptions {
            directory: "/node".into(),
            segment_bytes: 64 << 10,
            memtable_budget_bytes: 64 << 20,
            cache_bytes: 1 << 20,
            log_kept_bytes_max: 0,
            snapshots: Default::default(),
            opening_threads: None,
        };
        let identity =
            Identity { cluster: Uuid::from_u128(1), node: node_id(at), vnode_bits: state.ring().vnode_bits() };
        let store = Store::open(Arc::new(disk.clone()), options, identity, &specs(state)).unwrap();
        store.purge_rules().set_purge_gates(|table| state.purge_gate(table));
        let sessions = Sessions::with_limits(limits);
        Replica { disk, store, sessions, purged: Stamp(0), lost: None, is_down: false, is_disk_full: false }
    }

    /// Writes durably.
    pub fn write(&self, mutation: &Mutation) {
        let kind = RecordKind::Nameless { composer: NodeId(1), known_through: Stamp(0) };
        self.log(&CheckedRecord::encode(kind, KEYSPACE, Stamp(EPOCH_US), mutation));
    }

    pub fn log(&self, record: &CheckedRecord) {
        let mut ends = Vec::new();
        self.store.append(&[record], &mut ends).unwrap();
        self.store.sync().unwrap();
        self.store.insert(record, ends[0]).unwrap();
    }
}
