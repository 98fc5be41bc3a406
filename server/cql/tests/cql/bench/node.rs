//! A cluster of one node in the test's thread: the core's coordinator, store and metadata.

use std::sync::Arc;

use trefoil_cluster::coordinator::PlainRows;
use trefoil_cluster::ddl::{RegionMap, dry_run};
use trefoil_cluster::requests::{
    Cause, Context, Coordinator, CounterLocks, Failure, Filter, InFlight, ReadRequest, Reply, ResultPage,
    SerialPartitions, SerialRequest, SerialResult, Stamper, TableView, ViewSource, WriteRequest,
};
use trefoil_cql::{Error, Result};
use trefoil_meta::cql::{Script, Settings};
use trefoil_meta::metadata::{BootstrapRecord, ClusterState, Level, Member, apply, encode_table, initial_state};
use trefoil_meta::ring::Zone;
use trefoil_model::{Identity, Stamp, Table, TableId, VnodeBits};
use trefoil_storage::received::id_allocator::{HybridClock, MutationIdAllocator};
use trefoil_storage::snapshot::TableLabel;
use trefoil_storage::store::{Content, Store, StoreOptions, TableSpec};
use trefoil_storage::vfs::memory::MemoryVfs;
use uuid::Uuid;

use super::host::{MemoryHost, NODE, OneCaller, Output};

/// The keyspace that exists from the start.
pub const KEYSPACE: &str = "ks";

/// 2026-01-01, in microseconds since 1970.
const START_US: i64 = 1_767_225_600_000_000;

const DAY_US: i64 = 86_400_000_000;

pub struct Node {
    pub state: Arc<ClusterState>,
    /// The clock. Each write advances it by a microsecond.
    pub now_us: i64,
    /// The replica ends its pages after this many bytes.
    pub replica_page_bytes: u32,
    /// Every read so far.
    pub reads: Vec<ReadRequest>,
    /// The rows that those reads returned.
    pub rows_read: usize,
    /// Their size.
    pub bytes_read: u64,
    /// Whether SELECT takes plain rows where it can, as on the native port, and the pages that it has made of them.
    pub offers_plain_rows: bool,
    pub encoded_pages: usize,
    /// The metadata by which SELECT plans its reads, if it differs from `state`: see [`Node::pretend_three_nodes`].
    pub pretended: Option<Arc<ClusterState>>,
    store: Store,
    stamper: Stamper,
    in_flight: InFlight<OneCaller>,
    counters: CounterLocks<OneCaller>,
    partitions: SerialPartitions<OneCaller>,
    output: Output,
    table_ids: u128,
}

impl Node {
    /// A node with the keyspace `ks` and the schema of `ddl`.
    pub fn new(ddl: &str) -> Node {
        Node::at_level(Level::NEWEST, ddl)
    }

    /// The same in a cluster at this level.
    pub fn at_level(level: Level, ddl: &str) -> Node {
        Node::first_of(1, 4, level, ddl)
    }

    /// Lets SELECT plan for a ring of `2^vnode_bits` vnodes in which neighbours have different replicas. This node
    /// still answers all reads. `ddl` is that of [`Node::new`].
    pub fn pretend_three_nodes(&mut self, vnode_bits: u8, ddl: &str) {
        self.pretended = Some(Node::first_of(3, vnode_bits, Level::NEWEST, ddl).state);
    }

    fn first_of(nodes: u8, vnode_bits: u8, level: Level, ddl: &str) -> Node {
        let member = |number| Member {
            zone: Zone { region: "datacenter1".into(), name: char::from(b'a' + number - 1).into() },
            peer_address: format!("127.0.0.{number}:1"),
            client_address: format!("127.0.0.{number}:2"),
        };
        let (cluster, vnode_bits) = (Uuid::from_u128(1), VnodeBits::new(vnode_bits).unwrap());
        let bootstrap =
            BootstrapRecord { cluster, name: "bench".into(), vnode_bits, members: (1..=nodes).map(member).collect() };
        let options = StoreOptions {
            directory: "/store".into(),
            segment_bytes: 32 << 20,
            log_kept_bytes_max: 0,
            memtable_budget_bytes: 256 << 20,
            cache_bytes: 1 << 20,
            snapshots: Default::default(),
            opening_threads: None,
        };
        let identity = Identity { cluster, node: NODE, vnode_bits };
        let mut clock = HybridClock::new(Stamp(0), Stamp(0));
        clock.raised(Stamp(i64::MAX / 2));
        let mut node = Node {
            state: Arc::new(initial_state(&bootstrap, level).unwrap()),
            now_us: START_US,
            replica_page_bytes: 1 << 20,
            reads: Vec::new(),
            rows_read: 0,
            bytes_read: 0,
            offers_plain_rows: true,
            encoded_pages: 0,
            pretended: None,
            store: Store::open(Arc::new(MemoryVfs::new()), options, identity, &[]).unwrap(),
            stamper: Stamper::new(clock, MutationIdAllocator::new(NODE, Stamp(START_US)).unwrap()),
            in_flight: InFlight::default(),
            counters: CounterLocks::default(),
            partitions: SerialPartitions::default(),
            output: Output::default(),
            table_ids: 0,
        };
        let replication = "{'class': 'SimpleStrategy', 'replication_factor': 1}";
        node.change_schema(&format!("CREATE KEYSPACE {KEYSPACE} WITH replication = {replication}; {ddl}")).unwrap();
        node
    }

    /// Applies schema statements. Tables accept any timestamp, like those that are created through the CQL port.
    pub fn change_schema(&mut self, ddl: &str) -> Result<()> {
        let settings = Settings { keyspace: Some(KEYSPACE.to_owned()), any_timestamps: true, ..Settings::default() };
        let new_id = || {
            self.table_ids += 1;
            TableId(Uuid::from_u128(self.table_ids))
        };
        let run = dry_run(&Script::parse(ddl, &settings), &self.state, &RegionMap::new(), new_id, |_, _| Ok(()));
        if let Some(problem) = run.problems.first() {
            return Err(Error::invalid(&problem.message));
        }
        self.state = Arc::new(run.state);
        let specs: Vec<TableSpec> = self.state.schema().stored_tables().map(|table| spec(&self.state, table)).collect();
        self.store.table_lifecycle().set_tables(&specs)?;
        self.store.indexer().set_indexes(self.state.schema().tables());
        Ok(())
    }

    /// The rows that the replica has read.
    pub fn replica_rows(&self) -> u64 {
        self.output.replica_rows
    }

    /// The sizes of the groups of read commands since the last call. Each group would take one round trip.
    pub fn command_groups(&self) -> Vec<usize> {
        self.output.command_groups.take()
    }

    /// Moves all data from memtables to SSTables.
    pub fn flush(&self) {
        self.store.flush(None).unwrap();
    }

    /// Moves all data to SSTables without index files, as if the indexes and views were declared later.
    pub fn flush_unindexed(&self) {
        let unindexed = |table: &Arc<Table>| Arc::new(Table { options: Default::default(), ..Table::clone(table) });
        let tables: Vec<Arc<Table>> = self.state.schema().tables().map(unindexed).collect();
        self.store.indexer().set_indexes(&tables);
        self.flush();
        self.store.indexer().set_indexes(self.state.schema().tables());
    }

    pub fn read_view(&mut self, request: ReadRequest, source: Arc<ViewSource>) -> Result<ResultPage> {
        self.coordinator().searches().read_view(request, source, ());
        self.settle();
        self.output.read.take().unwrap().map_err(error)
    }

    pub fn write(&mut self, request: WriteRequest) -> Result<()> {
        self.now_us += 1;
        self.coordinator().writes().write(request, ());
        if let Some((table, stamp)) = self.output.backdated.take()
            && let Some(entry) = self.state.suspensions().suspension_needed(table, stamp, DAY_US)
        {
            self.state = Arc::new(apply(&self.state, self.state.epoch(), &entry).0);
            // The write is retried after a pause.
            self.now_us += 100_000;
            self.coordinator().sweep();
        }
        self.settle();
        self.output.written.take().unwrap().map(drop).map_err(error)
    }

    pub fn read(&mut self, request: ReadRequest) -> Result<ResultPage> {
        self.search(request, None)
    }

    /// A read whose rows may come separately.
    pub fn read_plain(&mut self, request: ReadRequest) -> Result<(ResultPage, Option<PlainRows>)> {
        self.output.takes_plain_rows = true;
        let page = self.read(request);
        self.output.takes_plain_rows = false;
        let rows = self.output.plain_rows.take();
        self.rows_read += rows.as_ref().map_or(0, |rows| rows.count() as usize);
        Ok((page?, rows))
    }

    /// Without a filter it is a plain read.
    pub fn search(&mut self, mut request: ReadRequest, filter: Option<Arc<Filter>>) -> Result<ResultPage> {
        if self.pretended.is_some() {
            request.table = TableView::of(&self.state, request.table.table.id).unwrap();
        }
        self.reads.push(request.clone());
        match filter {
            Some(filter) => self.coordinator().searches().search(request, filter, ()),
            None => self.coordinator().reads().read([(request, ())]),
        }
        self.settle();
        let page = self.output.read.take().unwrap().map_err(error)?;
        self.rows_read += page.rows.len();
        self.bytes_read += page.bytes;
        Ok(page)
    }

    pub fn serial(&mut self, request: SerialRequest) -> Result<SerialResult> {
        self.now_us += 10;
        self.coordinator().serial_ops().serial(request, ());
        self.settle();
        self.output.serial.take().unwrap().map_err(error)
    }

    /// Runs the coordinator until it waits for nothing.
    fn settle(&mut self) {
        loop {
            if let Some(id) = self.output.logged.pop() {
                self.coordinator().on_replies(NODE, [(id, Reply::Acknowledged)]);
            } else if let Some(work) = self.output.deferred.pop() {
                self.coordinator().resume(work);
            } else {
                return;
            }
        }
    }

    fn coordinator(&mut self) -> Coordinator<'_, MemoryHost<'_>> {
        let (now_us, page_bytes_max) = (self.now_us, self.replica_page_bytes);
        let host = MemoryHost { store: &self.store, now_us, page_bytes_max, output: &mut self.output };
        let node = Context { host, state: &self.state, stamper: &self.stamper };
        Coordinator { node, in_flight: &mut self.in_flight, counters: &self.counters, partitions: &self.partitions }
    }
}

fn error(failure: Failure) -> Error {
    match *failure.cause {
        Cause::Invalid(invalid) => Error::invalid(invalid.reason),
        cause => Error::server(format!("{cause:?}")),
    }
}

fn spec(state: &ClusterState, table: &Arc<Table>) -> TableSpec {
    TableSpec {
        id: table.id,
        keyspace: table.keyspace,
        durability: table.options.durability,
        lateness_s: table.options.lateness_s,
        compaction: table.options.compaction.clone(),
        space: Default::default(),
        clustering: table.clustering_types(),
        columns: table.columns.iter().map(|column| (column.id, column.ty.clone())).collect(),
        content: Content::Whole,
        live: state.schema().live_columns(table.id),
        label: TableLabel {
            keyspace: state.schema().keyspace(table.keyspace).unwrap().name.clone(),
            table: table.name.clone(),
            version: table.version,
            definition: encode_table(table),
        },
    }
}
