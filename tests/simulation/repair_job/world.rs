//! Six nodes in two regions that run the shipped driver, ledgers, confirmations, reports and metadata `apply`.
//!
//! Time advances in ticks. Nodes learn of metadata and of failures late, answers get lost, and the comparison itself is
//! a model: it takes time, heals the planted differences, and fails in the vnodes that are marked as bad.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trefoil_cluster::repair::extent::Extent;
use trefoil_cluster::repair::job::{
    Action, Answer, Batch, Call, Confirmation, Driver, Ledgers, Request, View, driver_of,
};
use trefoil_cluster::repair::outcome::{AuditOutcome, Finding, Unproven};
use trefoil_meta::metadata::{
    Applied, BootstrapRecord, ClusterState, Entry, Epoch, Level, Member, RepairChange, RepairJob, RepairMode,
    RepairSpec, RepairStarter, RepairState, Verdict, apply, initial_state,
};
use trefoil_meta::ring::Zone;
use trefoil_model::{
    ColumnDefinition, ColumnKind, CreateKeyspace, CreateTable, Instant, MutationId, NodeId, Stamp, TableId,
    TableOptions, Timestamps, Type, Vnode, VnodeBits,
};
use trefoil_storage::received::exchange::Exchange;
use trefoil_storage::received::{ReceivedSets, Slice};
use uuid::Uuid;

use crate::random::Random;

pub const SECOND: u64 = 1_000_000;
pub const VNODES: u32 = 16;

/// The bytes that a comparison reads for one table in one vnode.
pub const UNIT_BYTES: u64 = 1_000;

/// A midnight, at which the monotonic clocks read zero.
pub const MIDNIGHT: i64 = 20_000 * 86_400 * SECOND as i64;

/// `whole` has a replica on every node. `part` has two in `eu`, so three replica sets, and none on the first driver.
pub const TABLES: [(&str, &str); 3] = [("whole", "a"), ("whole", "b"), ("part", "c")];

pub fn table_id(index: usize) -> TableId {
    TableId(Uuid::from_u128(index as u128 + 1))
}

/// A call on its way, or being worked on.
struct InFlight {
    call: Call,
    due: Instant,
    /// The incarnation of the target when the call was made.
    incarnation: u64,
    /// The target's metadata when it began the batch.
    began_under: Option<Arc<ClusterState>>,
}

pub struct Node {
    pub is_up: bool,
    /// The file `repair-progress`.
    pub file: Option<Vec<u8>>,
    pub received: ReceivedSets,
    incarnation: u64,
    state: Arc<ClusterState>,
    alive: BTreeSet<NodeId>,
    driver: Driver,
    calls: BTreeMap<(u64, NodeId), InFlight>,
    exchange: Exchange,
    confirmation: Option<Confirmation>,
}

pub struct World {
    pub random: Random,
    pub now: Instant,
    pub tick_us: u64,
    pub state: Arc<ClusterState>,
    pub nodes: BTreeMap<NodeId, Node>,
    pub has_quorum: bool,
    /// Whether answers get lost.
    pub is_lossy: bool,
    /// Differing rows.
    pub damage: BTreeMap<(TableId, Vnode), u64>,
    /// The time that a batch takes for each of its vnodes.
    pub vnode_us: u64,
    /// The part of that time for a vnode of which an incremental audit compares only the changes.
    pub changed_percent: u64,
    /// Differences that no audit may heal.
    pub undecidable: BTreeSet<(TableId, Vnode)>,
    /// Vnodes that make their whole batch fail.
    pub bad: BTreeSet<Vnode>,
    /// Whether such a batch never ends.
    pub hangs: bool,
    /// A node that does not catch up on missed writes.
    pub stuck: Option<NodeId>,
    /// Each completed comparison since the last job was started, with its placement version.
    pub audits: Vec<(TableId, Vnode, u64)>,
    /// When a full comparison last left the replicas equal.
    pub proofs: BTreeMap<(TableId, Vnode), Stamp>,
    /// The start of the last audit of either kind that left the replicas equal, as they record it.
    pub records: BTreeMap<(TableId, Vnode), Stamp>,
    /// The acknowledged writes, each with the number of the jobs that had been started before.
    writes: Vec<(Slice, MutationId, u64)>,
    started: u64,
}

pub fn first_state(level: Level, vnodes: u32) -> ClusterState {
    let member = |(region, zone): (&str, &str)| Member {
        zone: Zone { region: region.to_owned(), name: zone.to_owned() },
        peer_address: format!("{region}-{zone}:1"),
        client_address: format!("{region}-{zone}:2"),
    };
    let zones = ["us", "eu"].into_iter().flat_map(|region| ["a", "b", "c"].map(|zone| (region, zone)));
    let vnode_bits = VnodeBits::new(vnodes.ilog2() as u8).unwrap();
    let bootstrap = BootstrapRecord {
        cluster: Uuid::from_u128(1),
        name: "test".into(),
        vnode_bits,
        members: zones.map(member).collect(),
    };
    initial_state(&bootstrap, level).unwrap()
}

/// The entry that creates the table with [`table_id`] of `index`.
pub fn create_table(index: usize, (keyspace, name): (&str, &str)) -> Entry {
    let key = ColumnDefinition { name: "k".into(), ty: Type::Int, kind: ColumnKind::PartitionKey };
    let options = TableOptions { timestamps: Timestamps::Any, ..TableOptions::default() };
    let table =
        CreateTable { keyspace: keyspace.into(), name: name.into(), columns: vec![key], options, if_not_exists: false };
    Entry::CreateTable { id: table_id(index), table }
}

impl World {
    pub fn new(seed: u64, level: Level) -> World {
        let mut world = World {
            random: Random::new(seed),
            now: Instant(0),
            tick_us: SECOND,
            state: Arc::new(first_state(level, VNODES)),
            nodes: BTreeMap::new(),
            has_quorum: true,
            is_lossy: false,
            damage: BTreeMap::new(),
            vnode_us: 3 * SECOND,
            changed_percent: 1,
            undecidable: BTreeSet::new(),
            bad: BTreeSet::new(),
            hangs: false,
            stuck: None,
            audits: Vec::new(),
            proofs: BTreeMap::new(),
            records: BTreeMap::new(),
            writes: Vec::new(),
            started: 0,
        };
        for (name, copies) in [("whole", None), ("part", Some(("eu".to_owned(), 2)))] {
            let replication = copies.into_iter().collect();
            let keyspace = CreateKeyspace { name: name.into(), replication, if_not_exists: false };
            world.commit(Entry::from(keyspace)).unwrap();
        }
        for (index, table) in TABLES.into_iter().enumerate() {
            world.commit(create_table(index, table)).unwrap();
        }
        (1..=6).for_each(|id| world.start_node(NodeId(id)));
        let up = world.up();
        world.nodes.values_mut().for_each(|node| node.alive = up.clone());
        world
    }

    pub fn time(&self) -> Stamp {
        Stamp(MIDNIGHT + self.now.0 as i64)
    }

    fn up(&self) -> BTreeSet<NodeId> {
        self.nodes.iter().filter(|(_, node)| node.is_up).map(|(id, _)| *id).collect()
    }

    pub fn node(&mut self, id: NodeId) -> &mut Node {
        self.nodes.get_mut(&id).unwrap()
    }

    pub fn crash(&mut self, id: NodeId) {
        self.node(id).is_up = false;
        self.node(id).calls.clear();
    }

    /// Starts a node with only its files. At first it sees nobody alive.
    pub fn start_node(&mut self, id: NodeId) {
        let (file, received, before) =
            self.nodes.remove(&id).map(|old| (old.file, old.received, old.incarnation)).unwrap_or_default();
        let incarnation = before + 1;
        let node = Node {
            is_up: true,
            file,
            received,
            incarnation,
            state: self.state.clone(),
            alive: BTreeSet::from([id]),
            driver: Driver::new(self.now),
            calls: BTreeMap::new(),
            exchange: Exchange::new(id, incarnation, Stamp(0), 0),
            confirmation: None,
        };
        self.nodes.insert(id, node);
    }

    /// Appends an entry to the metadata log, and checks every proof that it records.
    pub fn commit(&mut self, entry: Entry) -> Verdict {
        let entry = Entry::decode(entry.encode().into()).unwrap();
        let before = self.state.clone();
        let (next, verdict) = apply(&before, Epoch { generation: 0, index: before.epoch().index + 1 }, &entry);
        self.state = Arc::new(next);
        match entry {
            _ if verdict != Ok(Applied::Changed) => {}
            Entry::Repair(RepairChange::Start {
                starter: RepairStarter::Schedule | RepairStarter::Operator, ..
            }) => self.started = self.state.repairs().jobs().last().unwrap().id,
            Entry::Repair(RepairChange::End { job, state, coverage: None, .. }) => {
                assert_eq!(ClusterState::decode(self.state.encode().into()).unwrap(), *self.state);
                self.check_end(&before, before.repairs().job(job).unwrap(), state);
            }
            Entry::Repair(RepairChange::End { .. }) => {
                assert_eq!(ClusterState::decode(self.state.encode().into()).unwrap(), *self.state);
                for table in self.state.schema().tables() {
                    let verified_at = self.state.repairs().verification(table.id).and_then(|record| record.verified_at);
                    assert!(verified_at <= self.oldest_proof(table.id), "{} counts as verified too early", table.name);
                }
            }
            _ => {}
        }
        verdict
    }

    /// `None` while one of the table's vnodes has never been proven.
    pub fn oldest_proof(&self, table: TableId) -> Option<Stamp> {
        (0..VNODES).map(|vnode| self.proofs.get(&(table, Vnode(vnode))).copied()).min().flatten()
    }

    pub fn start_job(&mut self, spec: RepairSpec) -> u64 {
        let (key, at) = (format!("job {}", self.started + 1), self.time());
        self.commit(Entry::Repair(RepairChange::Start { key, spec, starter: RepairStarter::Operator, at })).unwrap();
        self.audits.clear();
        self.started
    }

    fn replicas(state: &ClusterState, spec: &RepairSpec, (keyspace, vnode): Slice) -> Vec<NodeId> {
        let replicas = state.ring().replicas_of(state.schema().keyspace(keyspace).unwrap(), vnode).nodes.into_iter();
        let takes_part = |node: &NodeId| spec.includes(&state.ring().node(*node).unwrap().zone.region);
        replicas.map(|replica| replica.node).filter(takes_part).collect()
    }

    /// A table that the job calls proven, or whose time has moved, is really equal.
    fn check_end(&self, before: &ClusterState, job: &RepairJob, verdict: RepairState) {
        let is_partial = self.job(job.id).end.as_ref().is_some_and(|(_, it)| before.deferred_vnodes(it) > 0);
        for table in job.tables.iter().filter_map(|table| before.schema().table(*table)) {
            let time = |state: &ClusterState| {
                let record = state.repairs().verification(table.id).unwrap();
                match job.spec.mode {
                    RepairMode::Audit if before.repairs().is_incremental(job.id) => {
                        state.repairs().changes_verified_at(table.id)
                    }
                    RepairMode::Audit => record.verified_at,
                    RepairMode::Reconcile => record.reconciled_at,
                }
            };
            if time(before) != time(&self.state) {
                assert_eq!(time(&self.state), Some(job.started_at));
                let keyspace = before.schema().keyspace(table.keyspace).unwrap();
                let all = before.ring().replicas_of(keyspace, Vnode(0)).len();
                assert_eq!(
                    World::replicas(before, &job.spec, (keyspace.id, Vnode(0))).len(),
                    all,
                    "a region is left out"
                );
            } else if verdict != RepairState::Proven || is_partial || table.is_staged() {
                continue;
            }
            for vnode in (0..VNODES).map(Vnode) {
                let slice = (table.keyspace, vnode);
                if job.spec.mode == RepairMode::Audit {
                    let unit = (table.id, vnode, before.ring().placement(vnode));
                    assert!(self.audits.contains(&unit), "{unit:?} was not audited");
                    assert!(!self.damage.contains_key(&(table.id, vnode)), "{unit:?} differs");
                    continue;
                }
                assert!(before.ids_imply_data(slice), "{slice:?} was rebuilt");
                let replicas = World::replicas(before, &job.spec, slice);
                for (_, name, _) in self.writes.iter().filter(|(of, _, jobs)| *of == slice && *jobs < job.id) {
                    let has =
                        |node: &NodeId| self.nodes[node].received.get(&slice).is_some_and(|set| set.contains(*name));
                    assert!(!replicas.contains(&name.origin) || replicas.iter().all(has), "{name:?} is missing");
                }
            }
        }
    }

    /// Records an audit of every vnode, which an earlier release has run.
    pub fn assume_audited(&mut self) {
        for table in self.state.schema().tables() {
            for vnode in (0..VNODES).map(Vnode) {
                self.audits.push((table.id, vnode, self.state.ring().placement(vnode)));
            }
        }
    }

    /// Acknowledges a write that has reached only its coordinator.
    pub fn write(&mut self) {
        let keyspace = self.state.schema().keyspace_named(self.random.pick(&TABLES).0).unwrap().clone();
        let slice = (keyspace.id, Vnode(self.random.below(u64::from(VNODES)) as u32));
        let origin = self.random.pick(&self.state.ring().replicas_of(&keyspace, slice.1).nodes).node;
        let name = MutationId { origin, incarnation: 1, sequence: self.writes.len() as u64 + 1 };
        if self.nodes[&origin].is_up {
            self.node(origin).received.entry(slice).or_default().add(name);
            self.writes.push((slice, name, self.started));
        }
    }

    /// Some replicas catch up, and some reports arrive.
    fn replicate(&mut self) {
        let (up, now) = (self.up(), self.now);
        for (id, node) in self.nodes.iter_mut().filter(|(_, node)| node.is_up) {
            for (keyspace, vnode) in
                node.state.schema().keyspaces().flat_map(|it| (0..VNODES).map(move |at| (it, Vnode(at))))
            {
                let (slice, replicas) = ((keyspace.id, vnode), node.state.ring().replicas_of(keyspace, vnode));
                let nodes: Vec<NodeId> = replicas.nodes.iter().map(|replica| replica.node).collect();
                node.exchange.place(slice, replicas.placement, &nodes, now);
                let can_fetch = nodes.contains(id) && self.stuck != Some(*id) && self.random.one_in(3);
                for (_, name, _) in self.writes.iter().filter(|write| can_fetch && write.0 == slice) {
                    if up.contains(&name.origin) {
                        node.received.entry(slice).or_default().add(*name);
                    }
                }
                node.received.get(&slice).into_iter().for_each(|set| node.exchange.own_changed(slice, set, now));
            }
        }
        for (from, to) in up.iter().flat_map(|from| up.iter().map(move |to| (*from, *to))) {
            if from != to && self.random.one_in(2) {
                let report = self.node(from).exchange.report_for(to);
                self.node(to).exchange.on_report(from, report, now);
            }
        }
    }

    pub fn tick(&mut self) {
        self.now = self.now.plus_us(self.tick_us);
        if self.state.repairs().open_jobs().any(|job| job.spec.mode == RepairMode::Reconcile) {
            self.replicate();
        }
        let up = self.up();
        for id in up.iter().copied() {
            let node = self.nodes.get_mut(&id).unwrap();
            if !self.random.one_in(3) {
                node.state = self.state.clone();
            }
            if self.random.one_in(2) {
                node.alive = up.clone();
            }
            self.deliver(id);
            self.step(id);
        }
        self.check_load(&up);
    }

    /// Passes a node's driver and its view to `work`.
    pub fn with_driver<T>(&mut self, own: NodeId, work: impl FnOnce(&mut Driver, &View) -> T) -> T {
        let (now, time) = (self.now, self.time());
        let Node { driver, state, alive, .. } = self.node(own);
        work(driver, &View { own, state, alive, now, time })
    }

    fn step(&mut self, id: NodeId) {
        for action in self.with_driver(id, |driver, view| driver.step(view)) {
            match action {
                Action::Call(to, call) => {
                    let call = Call::decode(call.encode()).unwrap();
                    let (due, incarnation) = (self.now, self.nodes[&to].incarnation);
                    self.node(id).calls.insert((call.job, to), InFlight { call, due, incarnation, began_under: None });
                }
                Action::Propose(entry) if self.has_quorum => drop(self.commit(entry).unwrap()),
                Action::Propose(_) => {}
            }
        }
        let Node { calls, driver, .. } = self.node(id);
        calls.retain(|(job, to), _| driver.is_awaited(*job, *to));
    }

    fn deliver(&mut self, from: NodeId) {
        for ((job, to), mut flight) in std::mem::take(&mut self.node(from).calls) {
            let Some(answer) = self.serve(to, &mut flight).transpose() else {
                self.node(from).calls.insert((job, to), flight);
                continue;
            };
            let is_lost = self.is_lossy && self.random.one_in(8);
            let answer = if is_lost { Err("the connection broke".to_owned()) } else { answer };
            let answer = answer.map(|answer| Answer::decode(answer.encode()).unwrap());
            self.with_driver(from, |driver, view| driver.on_answer(view, job, to, answer));
        }
    }

    /// The worker's side of a call, as in the server; `None` while it lasts.
    fn serve(&mut self, id: NodeId, flight: &mut InFlight) -> Result<Option<Answer>, String> {
        let node = self.nodes.get_mut(&id).unwrap();
        if !node.is_up || node.incarnation != flight.incarnation {
            return Err(format!("node {} is unreachable", id.0));
        }
        let state = node.state.clone();
        if state.epoch() < flight.call.epoch {
            return Ok(None);
        }
        let job = state.repairs().open_jobs().find(|job| job.id == flight.call.job).ok_or("the job has ended")?;
        let mut ledgers = node.file.clone().map(|file| Ledgers::decode(file.into()).unwrap()).unwrap_or_default();
        let (driver, batch) = match &flight.call.request {
            Request::Audit { driver, batch } => (*driver, batch),
            Request::Reconcile => {
                let kept = node.confirmation.take().filter(|kept| kept.is_for(&state, job));
                let received = |slice: Slice| node.received.get(&slice).cloned().unwrap_or_default();
                let confirmation = kept.unwrap_or_else(|| Confirmation::new(&state, job, id, received));
                let confirmation = node.confirmation.insert(confirmation);
                confirmation.check(|| &node.exchange);
                return Ok(Some(confirmation.answer()));
            }
            _ => return Ok(Some(Answer::Audited { ledger: ledgers.of(job), gaps: Vec::new() })),
        };
        if !state.repairs().is_running(job) || driver_of(&state, &node.alive) != Some(driver) {
            return Err("the batch was stopped".to_owned());
        }
        let began_under = flight.began_under.get_or_insert_with(|| {
            let percent = |vnode| {
                let has_records = batch.tables.iter().all(|table| self.record(&state, job, (*table, vnode)).is_some());
                if has_records { self.changed_percent } else { 100 }
            };
            flight.due = self.now.plus_us(self.vnode_us * batch.vnodes.iter().map(percent).sum::<u64>() / 100);
            state.clone()
        });
        if self.now < flight.due || self.hangs && batch.vnodes.iter().any(|vnode| self.bad.contains(&vnode)) {
            return Ok(None);
        }
        let (outcome, extent) = self.audit(began_under, id, job, batch);
        let gaps = ledgers.record(&state, job, batch.keyspace, &outcome, &extent);
        self.node(id).file = Some(ledgers.encode());
        Ok(Some(Answer::Audited { ledger: ledgers.of(job), gaps }))
    }

    /// The earlier proof that a job builds on in one table and vnode. Without one, it compares everything there.
    fn record(&self, state: &ClusterState, job: &RepairJob, unit: (TableId, Vnode)) -> Option<Stamp> {
        self.records.get(&unit).copied().filter(|_| state.repairs().is_incremental(job.id))
    }

    /// The model of the comparison. It does not notice placement changes, which leaves them to the job.
    fn audit(
        &mut self,
        state: &ClusterState,
        worker: NodeId,
        job: &RepairJob,
        batch: &Batch,
    ) -> (AuditOutcome, Extent) {
        let is_bad = batch.vnodes.iter().any(|vnode| self.bad.contains(&vnode));
        let mut outcome = AuditOutcome::default();
        let mut extent = Extent::default();
        for (vnode, table) in batch.vnodes.iter().flat_map(|vnode| batch.tables.iter().map(move |it| (vnode, *it))) {
            let replicas = World::replicas(state, &job.spec, (batch.keyspace, vnode));
            assert!(replicas.contains(&worker));
            let absent = replicas.into_iter().find(|node| !self.nodes[node].is_up).or(is_bad.then_some(worker));
            let unproven = absent.map(|node| Unproven::Replica { node, reason: "cannot read".to_owned() });
            let unproven = unproven.or(self.undecidable.contains(&(table, vnode)).then_some(Unproven::MaybeDeleted));
            let placement = state.ring().placement(vnode);
            let (mut differing, mut healed) = (0, 0);
            if unproven.is_none() {
                extent.read_bytes += UNIT_BYTES;
                match self.record(state, job, (table, vnode)) {
                    Some(since) => extent.since = Some(since.min(extent.since.unwrap_or(since))),
                    None if state.repairs().is_incremental(job.id) => *extent.in_full.entry(table).or_default() += 1,
                    None => {}
                }

                self.audits.push((table, vnode, placement));
                differing = self.damage.get(&(table, vnode)).copied().unwrap_or(0);
                healed = if job.spec.dry_run { 0 } else { self.damage.remove(&(table, vnode)).unwrap_or(0) };
                let proof = (differing == healed).then_some(((table, vnode), self.time()));
                self.proofs.extend(proof.filter(|_| !state.repairs().is_incremental(job.id)));
                if proof.is_some() {
                    self.records.insert((table, vnode), job.started_at);
                }
            }
            let (partitions, compared, differing_partitions) = (10, 10, differing);
            let finding = Finding {
                table,
                vnode,
                placement,
                partitions,
                compared,
                differing,
                differing_partitions,
                healed,
                unproven,
            };
            outcome.findings.push(finding);
        }
        (outcome, extent)
    }

    /// No node is in two batches of one driver, nor of any once all nodes agree on who is alive.
    fn check_load(&self, up: &BTreeSet<NodeId>) {
        let is_agreed = up.iter().all(|id| self.nodes[id].alive == *up);
        let mut busy = BTreeSet::new();
        for (id, node) in &self.nodes {
            for flight in node.calls.values() {
                let Request::Audit { batch, .. } = &flight.call.request else { continue };
                let spec = &node.state.repairs().job(flight.call.job).unwrap().spec;
                for replica in World::replicas(&node.state, spec, (batch.keyspace, batch.vnodes.iter().next().unwrap()))
                {
                    assert!(busy.insert(((!is_agreed).then_some(id), replica)), "{replica} is in two batches");
                }
            }
        }
    }

    pub fn job(&self, id: u64) -> &RepairJob {
        self.state.repairs().job(id).unwrap()
    }

    pub fn run(&mut self, ticks: u64) {
        (0..ticks).for_each(|_| self.tick());
    }

    /// Runs until a job has ended, and returns it.
    pub fn finish(&mut self, id: u64) -> RepairJob {
        for _ in 0..20_000 {
            if !self.job(id).state.is_open() {
                return self.job(id).clone();
            }
            self.tick();
        }
        panic!("job {id} does not end: {:?}", self.with_driver(NodeId(1), |driver, view| driver.progress(view, id)));
    }
}
