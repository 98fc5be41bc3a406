//! Three founders and a spare in the first one's zone, a model that gets every write, and the loop that runs an
//! attempt.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use trefoil_cluster::repair::stream::{
    Action, Call, Fill, FillAction, Limits, Local, Receiver, Request, Sessions, Standing, Task, answer,
};
use trefoil_cluster::repair::{Demand, to_renumber};
use trefoil_cluster::topology::Duties;
use trefoil_meta::metadata::{
    Applied, BootstrapRecord, ClusterState, Entry, Epoch, Level, Member, Plan, PlanStart, Target, TopologyChange,
    apply, initial_state,
};
use trefoil_meta::ring::{Phase, Zone};
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{Identity, Instant, KeyspaceId, Mutation, MutationId, NodeId, Stamp, Table, Vnode, VnodeBits};
use trefoil_storage::received::exchange::Exchange;
use trefoil_storage::received::reported_state::Reconciled;
use trefoil_storage::store::digest::{DigestRange, PartitionDigest};
use trefoil_storage::store::{Adoption, Store, StoreOptions, TableSpec};
use trefoil_storage::vfs::Vfs;
use trefoil_storage::vfs::faulty::FaultyVfs;
use trefoil_storage::vfs::memory::MemoryVfs;
use uuid::Uuid;

use crate::data::{self, KEYSPACE, Kind};
use crate::random::Random;

pub const VNODES: u32 = 16;

/// The founders are 1 to 3.
pub const SPARE: u32 = 4;

const START: Stamp = Stamp(1_700_000_000_000_000);

/// The kinds of request, as they are encoded.
pub const PAGE: u8 = 1;
pub const GIVE: u8 = 2;
pub const OPEN: u8 = 3;
pub const PIECE: u8 = 4;
pub const SURVEY: u8 = 6;
pub const MEASURE: u8 = 7;
pub const COMPARE: u8 = 8;
pub const SUM: u8 = 9;

pub fn applied(state: &ClusterState, entry: &Entry) -> (ClusterState, Applied) {
    let (next, verdict) = apply(state, Epoch { index: state.epoch().index + 1, ..state.epoch() }, entry);
    (next, verdict.unwrap())
}

pub struct Node {
    id: NodeId,
    pub disk: MemoryVfs,
    pub faults: FaultyVfs,
    pub store: Store,
    pub exchange: Exchange,
    pub sessions: Sessions,
    pub is_down: bool,
    pub free_bytes: u64,
    wall: Stamp,
}

impl Node {
    fn open(id: u32, disk: MemoryVfs, state: &ClusterState, incarnation: u64, has_tiny_blocks: bool) -> Node {
        let options = StoreOptions {
            directory: "/node".into(),
            segment_bytes: 1 << 20,
            memtable_budget_bytes: 256 << 20,
            cache_bytes: 1 << 20,
            log_kept_bytes_max: 0,
            snapshots: Default::default(),
            opening_threads: None,
        };
        let (id, faults) = (NodeId(id), FaultyVfs::new(Arc::new(disk.clone())));
        let identity = Identity { cluster: state.cluster(), node: id, vnode_bits: state.ring().vnode_bits() };
        let store = Store::open(Arc::new(faults.clone()), options, identity, &specs(state)).unwrap();
        if has_tiny_blocks {
            store.use_tiny_blocks();
        }
        let mut exchange = Exchange::new(id, incarnation, Stamp(0), 0);
        store.withdrawn().keys().for_each(|slice| exchange.withdraw(*slice, Instant(0)));
        let sessions = Sessions::default();
        Node { id, disk, faults, store, exchange, sessions, is_down: false, free_bytes: u64::MAX, wall: START }
    }

    fn follow(&mut self, state: &ClusterState) {
        self.store.table_lifecycle().set_tables(&specs(state)).unwrap();
        let duties = Duties::of(state, self.id, &self.store.marks());
        duties.take_up(&self.store, || &mut self.exchange, Instant(0), START).unwrap();
        duties.let_go(&self.store).unwrap();
    }

    fn log(&self, record: &CheckedRecord) -> trefoil_model::Result<()> {
        let mut ends = Vec::new();
        self.store.append(&[record], &mut ends)?;
        self.store.sync()?;
        self.store.insert(record, ends[0])
    }

    fn with_local<T>(&self, state: &Arc<ClusterState>, now: Instant, work: impl FnOnce(&Local<'_>) -> T) -> T {
        work(&Local {
            node: self.id,
            state: &|| state.clone(),
            store: &self.store,
            standing: &|slice| Standing::of(&self.exchange, slice),
            free_bytes: &|| self.free_bytes,
            now,
            wall: self.wall,
        })
    }

    /// The names of the SSTables on its disk.
    pub fn files(&self) -> Vec<String> {
        self.disk.list(Path::new("/node/data")).unwrap()
    }

    pub fn withdrawn(&self) -> BTreeSet<Vnode> {
        self.store.withdrawn().keys().map(|(_, vnode)| *vnode).collect()
    }
}

fn specs(state: &ClusterState) -> Vec<TableSpec> {
    let spec = |table: &Arc<Table>| TableSpec {
        id: table.id,
        keyspace: table.keyspace,
        durability: table.options.durability,
        lateness_s: table.options.lateness_s,
        compaction: table.options.compaction.clone(),
        space: Default::default(),
        clustering: table.clustering_types(),
        columns: table.columns.iter().map(|column| (column.id, column.ty.clone())).collect(),
        content: Default::default(),
        live: None,
        label: Default::default(),
    };
    state.schema().stored_tables().map(spec).collect()
}

/// One call that was answered.
pub struct Exchanged {
    pub to: u32,
    pub kind: u8,
    pub request: Bytes,
    pub answer: Bytes,
}

pub struct World {
    pub random: Random,
    pub state: Arc<ClusterState>,
    /// The keyspace that attempts fill.
    pub keyspace: KeyspaceId,
    pub limits: Limits,
    pub demand: Demand,
    pub now: Instant,
    /// The calls of the last attempt.
    pub calls: Vec<Exchanged>,
    /// The most calls that the last attempt had in flight.
    pub in_flight_max: usize,
    /// The answer with this position in `calls` gets a bit flipped.
    pub damaged_answer: Option<usize>,
    /// The calls to this node arrive together, once no other call is in flight.
    pub far_node: Option<u32>,
    /// How often the last attempt has waited for that.
    pub far_round_trips: u32,
    nodes: Vec<Node>,
    /// Has every write.
    model: Node,
    /// The IDs that were assigned in each vnode.
    sequences: BTreeMap<Vnode, u64>,
    clock: Stamp,
    /// Whether files have many blocks and leaves: in the even seeds.
    has_tiny_blocks: bool,
}

impl World {
    pub fn new(seed: u64) -> World {
        World::at(crate::levels::of_seed(seed), seed)
    }

    pub fn at(level: Level, seed: u64) -> World {
        let zone = |id: u32| Zone { region: "eu".to_owned(), name: format!("z{id}") };
        let member =
            |id| Member { zone: zone(id), peer_address: format!("n{id}:1"), client_address: format!("n{id}:2") };
        let (members, vnode_bits) = ((1..SPARE).map(member).collect(), VnodeBits::new(VNODES.ilog2() as u8).unwrap());
        let bootstrap =
            BootstrapRecord { cluster: Uuid::from_u128(1), name: "streaming".to_owned(), vnode_bits, members };
        let mut state = data::create_tables(initial_state(&bootstrap, level).unwrap());
        state.add_node(zone(1), "spare:1".to_owned(), "spare:2".to_owned());
        let has_tiny_blocks = seed.is_multiple_of(2);
        let mut nodes: Vec<Node> =
            (1..=SPARE).map(|id| Node::open(id, MemoryVfs::new(), &state, 1, has_tiny_blocks)).collect();
        nodes.iter_mut().for_each(|node| node.follow(&state));
        World {
            random: Random::new(seed),
            model: Node::open(99, MemoryVfs::new(), &state, 1, false),
            state: Arc::new(state),
            keyspace: KEYSPACE,
            limits: Limits { piece_bytes: 1, ..Limits::default() },
            demand: Demand::Quorum,
            now: Instant(0),
            calls: Vec::new(),
            in_flight_max: 0,
            damaged_answer: None,
            far_node: None,
            far_round_trips: 0,
            nodes,
            sequences: BTreeMap::new(),
            clock: START,
            has_tiny_blocks,
        }
    }

    pub fn node(&self, id: u32) -> &Node {
        &self.nodes[id as usize - 1]
    }

    pub fn node_mut(&mut self, id: u32) -> &mut Node {
        &mut self.nodes[id as usize - 1]
    }

    pub fn commit(&mut self, entry: &Entry) {
        self.state = Arc::new(applied(&self.state, entry).0);
        self.nodes.iter_mut().for_each(|node| node.follow(&self.state));
        self.model.store.table_lifecycle().set_tables(&specs(&self.state)).unwrap();
    }

    /// Takes the power away from a node, and starts it again.
    pub fn crash(&mut self, id: u32) {
        let disk = self.nodes.remove(id as usize - 1).disk;
        disk.crash(self.random.next());
        self.clock.0 += 1;
        let mut node = Node::open(id, disk, &self.state, self.clock.0 as u64, self.has_tiny_blocks);
        node.follow(&self.state);
        self.nodes.insert(id as usize - 1, node);
    }

    /// Starts a plan that moves `vnodes` from node 1 to the spare, and lets them enter Learn.
    pub fn learn(&mut self, vnodes: &BTreeSet<Vnode>) {
        let mut owners = self.state.ring().owners().clone();
        let zone = owners.values_mut().next().unwrap();
        vnodes.iter().for_each(|vnode| zone[vnode.0 as usize] = NodeId(SPARE));
        let (plan, target) =
            (Plan { id: Uuid::from_u128(7), ..Plan::default() }, Target { owners, ..Target::default() });
        let start = PlanStart { plan, target, ring_version: self.state.ring().version() };
        self.commit(&Entry::Topology(TopologyChange::Start(Box::new(start))));
        self.advance(Phase::Learn, vnodes);
    }

    pub fn advance(&mut self, phase: Phase, vnodes: &BTreeSet<Vnode>) {
        let vnodes = vnodes.iter().map(|vnode| (*vnode, self.state.ring().placement(*vnode))).collect();
        self.commit(&Entry::Topology(TopologyChange::Advance { phase, vnodes }));
    }

    /// A node finds that it has lost data of `vnodes`.
    pub fn lose(&mut self, id: u32, vnodes: &BTreeSet<Vnode>) {
        let lost: BTreeMap<_, _> =
            vnodes.iter().map(|vnode| ((KEYSPACE, *vnode), self.state.ring().placement(*vnode))).collect();
        let node = self.node_mut(id);
        lost.keys().for_each(|slice| node.exchange.withdraw(*slice, Instant(0)));
        node.store.ownership().withdraw(&lost).unwrap();
        self.commit(&Entry::Withdrawn { node: NodeId(id), vnodes: to_renumber(self.state.ring(), &lost) });
    }

    pub fn mutation(&mut self, kind: Kind, key: u16, row: u16) -> Mutation {
        self.clock.0 += 7;
        kind.at(key, row, self.clock)
    }

    /// Writes to the model and to `nodes`, under a new ID or as a read repair.
    pub fn write(&mut self, mutation: &Mutation, nodes: &[u32], has_id: bool) -> Option<MutationId> {
        let vnode = self.state.ring().vnode_bits().vnode(mutation.key.token());
        let sequence = self.sequences.entry(vnode).or_default();
        *sequence += u64::from(has_id);
        let name = has_id.then_some(MutationId { origin: NodeId(2), incarnation: 1, sequence: *sequence });
        let repair = RecordKind::Nameless { composer: NodeId(2), known_through: Stamp(0) };
        let record = CheckedRecord::encode(name.map_or(repair, RecordKind::Named), KEYSPACE, self.clock, mutation);
        nodes.iter().map(|id| self.node(*id)).chain([&self.model]).for_each(|node| node.log(&record).unwrap());
        name
    }

    /// Changes a node's data, but not its mutation IDs or the model.
    pub fn corrupt(&self, id: u32, mutation: &Mutation) {
        let kind = RecordKind::Nameless { composer: NodeId(id), known_through: Stamp(0) };
        self.node(id).log(&CheckedRecord::encode(kind, KEYSPACE, self.clock, mutation)).unwrap();
    }

    /// Writes of every kind to `nodes`, which flush now and then.
    pub fn write_randomly(&mut self, count: u64, partitions: u64, nodes: &[u32]) {
        for _ in 0..count {
            let kind = Kind::draw(&mut self.random);
            let (key, row) = (self.random.below(partitions) as u16, self.random.below(400) as u16);
            let mutation = self.mutation(kind, key, row);
            self.write(&mutation, nodes, true);
            if self.random.one_in(count / 4 + 1) {
                let id = *self.random.pick(nodes);
                self.node(id).store.flush(None).unwrap();
            }
        }
    }

    /// Gives the founders a watermark that covers all writes so far.
    pub fn reconcile(&mut self) {
        self.set_watermarks(Stamp(0));
    }

    /// The same, and it is also their purge watermark.
    pub fn reconcile_for_purging(&mut self) {
        self.set_watermarks(self.clock);
    }

    fn set_watermarks(&mut self, purged: Stamp) {
        for node in &mut self.nodes[..SPARE as usize - 1] {
            node.store.close_through(self.clock);
            for vnode in all_vnodes() {
                let (slice, set) = ((KEYSPACE, vnode), node.store.received_of((KEYSPACE, vnode)));
                let reconciled = Reconciled { through: self.clock, ..Reconciled::default() };
                node.exchange.restore(slice, set, reconciled, purged, Instant(0));
            }
            node.follow(&self.state);
        }
    }

    /// Advances the nodes' wall clocks, which otherwise stand still. Returns their time in seconds.
    pub fn pass_seconds(&mut self, seconds: i64) -> i64 {
        self.clock.0 += seconds * 1_000_000;
        self.nodes.iter_mut().for_each(|node| node.wall = self.clock);
        self.clock.seconds()
    }

    /// Fills one vnode of a node, and appends to `calls`. `hook` gets the kind of each call before it arrives.
    pub fn fill(
        &mut self,
        id: u32,
        source: u32,
        vnode: Vnode,
        chunk_bytes: u64,
        mut hook: impl FnMut(&mut World, u8),
    ) -> Result<(), String> {
        let mut fill = Fill::new((KEYSPACE, vnode), NodeId(source), chunk_bytes).accepting_ties(false);
        let mut reply = Bytes::new();
        loop {
            let input = std::mem::take(&mut reply);
            match self.node(id).with_local(&self.state, self.now, |local| fill.step(local, input))? {
                FillAction::Call(body) => {
                    let call = Call { id: 0, to: NodeId(source), body };
                    hook(self, kind(&call));
                    reply = self.deliver(&call)?;
                }
                FillAction::AwaitMetadata(epoch) => assert_eq!(epoch, self.state.epoch()),
                FillAction::Log(records) => records.iter().for_each(|record| self.node(id).log(record).unwrap()),
                FillAction::Done => return Ok(()),
            }
        }
    }

    pub fn attempt(&mut self, id: u32) -> BTreeMap<Vnode, String> {
        self.attempt_with(id, |_, _, _| ())
    }

    /// Runs one attempt of a node, and returns why vnodes failed. `hook` gets the target and the kind of each call
    /// before it arrives. Calls arrive in random order.
    pub fn attempt_with(&mut self, id: u32, mut hook: impl FnMut(&mut World, u32, u8)) -> BTreeMap<Vnode, String> {
        let vnodes = self.node(id).withdrawn().into_iter().map(|vnode| (vnode, self.demand)).collect();
        let task = Task {
            keyspace: self.keyspace,
            vnodes,
            quarantined: BTreeSet::new(),
            now_us: START.0,
            limits: self.limits,
        };
        let (mut receiver, mut in_flight, mut failed) = (Receiver::new(NodeId(id), task), Vec::new(), BTreeMap::new());
        (self.calls, self.in_flight_max, self.far_round_trips) = (Vec::new(), 0, 0);
        loop {
            match self.node(id).with_local(&self.state, self.now, |local| receiver.step(local)) {
                Action::Call(calls) => in_flight.extend(calls),
                Action::Await => {
                    assert!(!in_flight.is_empty(), "the receiver waits for nothing");
                    self.in_flight_max = self.in_flight_max.max(in_flight.len());
                    for call in self.next_arrivals(&mut in_flight) {
                        hook(self, call.to.0, kind(&call));
                        receiver.reply(call.id, self.deliver(&call));
                    }
                }
                Action::Sleep(micros) => self.now = self.now.plus_us(micros),
                Action::Failed(all) => failed.extend(all.into_iter().map(|(slice, why)| (slice.1, why.to_string()))),
                Action::Commit(copied) => {
                    let node = self.node_mut(id);
                    let Ok(adoptions) = copied.commit(&node.store) else { break };
                    for Adoption { slice, reported, purged } in adoptions {
                        node.exchange.rebuilt(slice, reported, purged, Instant(0));
                    }
                }
                Action::Done => break,
            }
        }
        in_flight.iter().for_each(|call| drop(self.deliver(call)));
        failed
    }

    fn next_arrivals(&mut self, in_flight: &mut Vec<Call>) -> Vec<Call> {
        let near: Vec<usize> = (0..in_flight.len()).filter(|at| Some(in_flight[*at].to.0) != self.far_node).collect();
        if near.is_empty() {
            self.far_round_trips += 1;
            return std::mem::take(in_flight);
        }
        vec![in_flight.remove(*self.random.pick(&near))]
    }

    fn deliver(&mut self, call: &Call) -> Result<Bytes, String> {
        let (node, request) = (self.node(call.to.0), Request::decode(call.body.clone()).unwrap());
        if node.is_down {
            return Err("it is down".to_owned());
        }
        let reply = node.with_local(&self.state, self.now, |local| answer(local, &node.sessions, request))?;
        reply.records.iter().try_for_each(|record| node.log(record)).map_err(|error| error.to_string())?;
        let mut body = reply.body.to_vec();
        if self.damaged_answer == Some(self.calls.len()) && !body.is_empty() {
            let at = self.random.below(body.len() as u64) as usize;
            body[at] ^= 1;
        }
        self.calls.push(Exchanged { to: call.to.0, kind: kind(call), request: call.body.clone(), answer: reply.body });
        Ok(body.into())
    }

    /// The size of the last attempt's answers of one kind, by node.
    pub fn answered_bytes(&self, kind: u8) -> BTreeMap<u32, usize> {
        let mut bytes = BTreeMap::new();
        for call in self.calls.iter().filter(|call| call.kind == kind) {
            *bytes.entry(call.to).or_default() += call.answer.len();
        }
        bytes
    }

    fn contents(&self, node: &Node, vnode: Vnode) -> Vec<Vec<PartitionDigest>> {
        let tokens = self.state.ring().vnode_bits().range(vnode);
        let range =
            |table: &Arc<Table>| DigestRange { table: table.id, tokens, after: None, now_s: 0, purged_before: None };
        self.state
            .schema()
            .tables()
            .map(|table| node.store.reader().partition_digests(&range(table), usize::MAX).unwrap().partitions)
            .collect()
    }

    /// Fails unless the node has exactly the model's data of these vnodes.
    #[track_caller]
    pub fn assert_data(&self, id: u32, vnodes: &BTreeSet<Vnode>) {
        for vnode in vnodes {
            assert!(self.contents(self.node(id), *vnode) == self.contents(&self.model, *vnode), "node {id}, {vnode:?}");
        }
    }

    /// The same for the data and the mutation IDs. The node's disk must hold no unlisted file.
    #[track_caller]
    pub fn assert_filled(&self, id: u32, vnodes: &BTreeSet<Vnode>) {
        self.assert_data(id, vnodes);
        let node = self.node(id);
        for slice in vnodes.iter().map(|vnode| (KEYSPACE, *vnode)) {
            assert_eq!(node.store.received_of(slice), self.model.store.received_of(slice), "node {id}, {slice:?}");
        }
        assert_eq!(node.files().len() as u64, node.store.status().sstables, "node {id} has unlisted files");
    }
}

/// The kind follows four one-byte numbers in these small clusters.
fn kind(call: &Call) -> u8 {
    call.body[4]
}

pub fn all_vnodes() -> BTreeSet<Vnode> {
    (0..VNODES).map(Vnode).collect()
}

/// Half of the vnodes, alone and in runs.
pub fn some_vnodes() -> BTreeSet<Vnode> {
    [0, 2, 3, 4, 7, 10, 11, 15].map(Vnode).into()
}
