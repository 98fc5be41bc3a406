//! A replica under a seeded workload: late and repeated deliveries, read repairs, TTLs, purging and a dropped column.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use trefoil_meta::metadata::{BootstrapRecord, ClusterState, Entry, Epoch, Level, Member, apply, initial_state};
use trefoil_meta::ring::Zone;
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{
    Cell, CellKind, ColumnDefinition, ColumnId, ColumnKind, CompactionOptions, Complex, CreateKeyspace, CreateTable,
    Durability, Identity, KeyspaceId, LiveColumns, Mutation, MutationId, NodeId, Row, Stamp, TableId, TableOptions,
    Timestamp, Timestamps, TruncateTable, Type, VnodeBits,
};
use trefoil_storage::compaction::Unpaced;
use trefoil_storage::store::{Content, Store, StoreOptions, TableSpec};
use trefoil_storage::vfs::memory::MemoryVfs;
use uuid::Uuid;

use crate::naive::{CLUSTERING, TABLE, delete_rows, deletion, partition_key, rows, static_value, value};

pub(super) const NODE: NodeId = NodeId(1);

/// The time between two steps.
const STEP_US: i64 = 100_000;

/// How long a record may be on its way, and how far its timestamps may lie behind its HLC timestamp.
const DELAY_US: i64 = 2_000_000;
const LATENESS_S: u32 = 1;

pub(super) struct History {
    pub(super) vfs: Arc<MemoryVfs>,
    pub(super) store: Arc<Store>,
    pub(super) state: ClusterState,
    /// Every mutation so far, whether or not the replica has it yet.
    pub(super) records: Vec<CheckedRecord>,
    pub(super) live: Option<LiveColumns>,
    keyspace: KeyspaceId,
    /// The table's present ID. The workload keeps writing to the first one.
    table: TableId,
    /// Records with the times of their deliveries.
    in_flight: Vec<(i64, CheckedRecord)>,
    now_us: i64,
    random: u64,
}

/// The state after an entry that must be accepted.
pub(super) fn applied(state: &ClusterState, entry: &Entry) -> ClusterState {
    let (next, verdict) = apply(state, Epoch { generation: 0, index: state.epoch().index + 1 }, entry);
    verdict.unwrap();
    next
}

/// One node in each of these regions and zones, and the table `ks.t`.
pub(super) fn cluster(zones: &[(&str, &str)]) -> ClusterState {
    let member = |&(region, name): &(&str, &str)| Member {
        zone: Zone { region: region.to_owned(), name: name.to_owned() },
        peer_address: format!("{region}-{name}:1"),
        client_address: format!("{region}-{name}:2"),
    };
    let members = zones.iter().map(member).collect();
    let vnode_bits = VnodeBits::new(2).unwrap();
    let bootstrap = BootstrapRecord { cluster: Uuid::from_u128(1), name: "c".to_owned(), vnode_bits, members };
    let keyspace = CreateKeyspace { name: "ks".to_owned(), replication: BTreeMap::new(), if_not_exists: false };
    let table = CreateTable {
        keyspace: "ks".to_owned(),
        name: "t".to_owned(),
        columns: vec![ColumnDefinition { name: "k".to_owned(), ty: Type::Blob, kind: ColumnKind::PartitionKey }],
        options: TableOptions { timestamps: Timestamps::Any, ..TableOptions::default() },
        if_not_exists: false,
    };
    let entries = [Entry::from(keyspace), Entry::CreateTable { id: TABLE, table }];
    entries.iter().fold(initial_state(&bootstrap, Level::NEWEST).unwrap(), |state, entry| applied(&state, entry))
}

fn spec(id: TableId, keyspace: KeyspaceId, live: Option<LiveColumns>) -> TableSpec {
    TableSpec {
        id,
        keyspace,
        durability: Durability::Commit,
        lateness_s: LATENESS_S,
        compaction: CompactionOptions::default(),
        space: Default::default(),
        content: Content::Whole,
        live,
        clustering: CLUSTERING.to_vec(),
        columns: vec![(ColumnId(1), Type::Blob)],
        label: Default::default(),
    }
}

impl History {
    pub(super) fn new(seed: u64) -> History {
        let (vfs, state) = (Arc::new(MemoryVfs::new()), cluster(&[("eu", "a")]));
        let keyspace = state.schema().table(TABLE).unwrap().keyspace;
        let identity = Identity { cluster: state.cluster(), node: NODE, vnode_bits: state.ring().vnode_bits() };
        let options = StoreOptions {
            directory: "/node".into(),
            segment_bytes: 16 << 10,
            log_kept_bytes_max: 1 << 20,
            memtable_budget_bytes: 64 << 20,
            cache_bytes: 1 << 20,
            snapshots: Default::default(),
            opening_threads: None,
        };
        let store = Arc::new(Store::open(vfs.clone(), options, identity, &[spec(TABLE, keyspace, None)]).unwrap());
        // No other replica needs the log, so only a drill retains it.
        store.replication_log().held_everywhere(BTreeMap::new()).unwrap();
        let (records, in_flight) = (Vec::new(), Vec::new());
        History {
            vfs,
            store,
            state,
            records,
            live: None,
            keyspace,
            table: TABLE,
            in_flight,
            now_us: 1_000_000_000,
            random: seed,
        }
    }

    pub(super) fn now(&self) -> Stamp {
        Stamp(self.now_us)
    }

    /// Every record up to this time has arrived, with all its duplicates.
    pub(super) fn reconciled(&self) -> Stamp {
        Stamp(self.now_us - DELAY_US - STEP_US)
    }

    fn below(&mut self, end: i64) -> i64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) as i64 % end
    }

    /// Gives a mutation its ID, without delivering it.
    pub(super) fn name(&mut self, mutation: &Mutation) -> CheckedRecord {
        self.now_us += 1;
        let name = MutationId { origin: NODE, incarnation: 1, sequence: self.records.len() as u64 + 1 };
        let record = CheckedRecord::encode(RecordKind::Named(name), self.keyspace, self.now(), mutation);
        self.records.push(record.clone());
        record
    }

    /// Writes a mutation that arrives at once.
    pub(super) fn write(&mut self, mutation: &Mutation) -> CheckedRecord {
        let record = self.name(mutation);
        self.deliver(&record);
        record
    }

    fn deliver(&self, record: &CheckedRecord) {
        let mut ends = Vec::new();
        self.store.append(std::slice::from_ref(record), &mut ends).unwrap();
        self.store.sync().unwrap();
        self.store.insert(record, ends[0]).unwrap();
    }

    pub(super) fn run(&mut self, steps: u32) {
        (0..steps).for_each(|_| self.step());
    }

    fn step(&mut self) {
        self.now_us += STEP_US;
        let mutation = self.mutation();
        let record = self.name(&mutation);
        let arrival_us = self.now_us + self.below(DELAY_US);
        self.in_flight.push((arrival_us, record.clone()));
        let again_us = self.now_us + self.below(DELAY_US);
        match self.below(8) {
            0 => self.in_flight.push((again_us, record)),
            1 => {
                // A fill dates its records by a clock that may be behind.
                let kind = RecordKind::Nameless { composer: NODE, known_through: Stamp::default() };
                let stamp = Stamp(self.now_us - 400_000);
                self.in_flight.push((again_us, CheckedRecord::encode(kind, self.keyspace, stamp, &mutation)));
            }
            _ => {}
        }
        let now_us = self.now_us;
        let due: Vec<_> = self.in_flight.extract_if(.., |(at_us, _)| *at_us <= now_us).collect();
        due.iter().for_each(|(_, record)| self.deliver(record));
        match self.below(200) {
            0..8 => self.store.flush(None).unwrap(),
            8..16 => self.purge(),
            16 => {
                self.live = Some([1, 2, 4, 9].map(ColumnId).into_iter().collect());
                self.store.table_lifecycle().set_tables(&[spec(self.table, self.keyspace, self.live.clone())]).unwrap();
            }
            _ => {}
        }
    }

    pub(super) fn change(&mut self, entry: &Entry) {
        self.state = applied(&self.state, entry);
    }

    pub(super) fn truncate(&mut self) {
        self.table = TableId(Uuid::from_u128(0x7c));
        let table = TruncateTable { keyspace: "ks".to_owned(), name: "t".to_owned() };
        self.change(&Entry::TruncateTable { id: self.table, table });
        self.store.table_lifecycle().set_tables(&[spec(self.table, self.keyspace, self.live.clone())]).unwrap();
        self.store.table_lifecycle().let_go(self.now_us).unwrap();
    }

    pub(super) fn purge(&self) {
        let raised: Vec<_> =
            self.state.ring().vnodes().map(|vnode| (self.keyspace, vnode, self.reconciled())).collect();
        self.store.purge_rules().raise_purged_through(&raised).unwrap();
        self.store.flush(None).unwrap();
        self.store.merger().compact_table(self.table, self.now().seconds(), &Unpaced).unwrap();
    }

    fn mutation(&mut self) -> Mutation {
        let (partition, row) = (self.below(16) as u8, self.below(4) as i32);
        let at = self.now_us - self.below(i64::from(LATENESS_S) * 1_000_000);
        let (text, now_s, ttl_s) = (at.to_string(), self.now().seconds(), 1 + self.below(30));
        let bytes = Bytes::from(text.clone());
        let cell = |kind| Cell { timestamp: Timestamp(at), kind };
        let one_cell = |column, kind| {
            rows(partition, [(row, Row { cells: vec![(ColumnId(column), cell(kind))], ..Row::default() })])
        };
        let empty = Mutation::new(TABLE, partition_key(partition));
        match self.below(16) {
            0 => Mutation { deletion: Some(deletion(at)), ..empty },
            1 => delete_rows(partition, row, row + 1, at),
            2 => rows(partition, [(row, Row { deletion: Some(deletion(at)), ..Row::default() })]),
            3 => one_cell(1, CellKind::Tombstone { ldt_s: now_s }),
            4 => Mutation { static_row: Some(static_value(&text, at)), ..empty },
            5..9 => one_cell(2, CellKind::Expiring { value: bytes, ttl_s: ttl_s as u32, expiry_s: now_s + ttl_s }),
            9 => one_cell(3, CellKind::Live(bytes)),
            10 => {
                let map = Complex::replaced(Timestamp(at), now_s, [(bytes.clone(), cell(CellKind::Live(bytes)))]);
                rows(partition, [(row, Row { complex: vec![(ColumnId(4), map.unwrap())], ..Row::default() })])
            }
            _ => rows(partition, [(row, value(&text, at))]),
        }
    }
}
