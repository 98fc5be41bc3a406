//! The tables of these tests and their rows. Every table is `(p bigint, c bigint, v blob, PRIMARY KEY (p, c))`.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use trefoil_cluster::ddl::{RegionMap, dry_run};
use trefoil_meta::cql::{Script, Settings};
use trefoil_meta::metadata::{BootstrapRecord, ClusterState, Level, Member, encode_table, initial_state};
use trefoil_meta::ring::Zone;
use trefoil_model::{
    Cell, CellKind, ClusteringKey, Identity, Liveness, LivenessKind, Mutation, MutationBuilder, PartitionKey, Row,
    Table, TableId, Timestamp, Timestamps, VnodeBits,
};
use trefoil_storage::snapshot::TableLabel;
use trefoil_storage::store::{Content, Store, StoreOptions, TableSpec};
use trefoil_storage::vfs::Vfs;
use uuid::Uuid;

pub const KEYSPACE: &str = "app";

pub const SECOND_US: i64 = 1_000_000;
pub const HOUR_US: i64 = 3_600 * SECOND_US;
pub const DAY_US: i64 = 24 * HOUR_US;

/// Where simulated clocks start: 2026-01-01 at midnight.
pub const START_US: i64 = 1_767_225_600 * SECOND_US;

/// The option for time windows of a day, as a user of Cassandra writes it.
pub const DAILY_WINDOWS: &str = "compaction = {'class': 'TimeWindowCompactionStrategy'}";

pub fn create_keyspace() -> String {
    format!("CREATE KEYSPACE {KEYSPACE};")
}

/// `options` is empty or starts with WITH.
pub fn create_table(name: &str, options: &str) -> String {
    format!("CREATE TABLE {KEYSPACE}.{name} (p bigint, c bigint, v blob, PRIMARY KEY (p, c)) {options};")
}

/// A new cluster with one node in each of `zones`, after `statements` have run with the defaults of the CQL port.
pub fn cluster_state(zones: &[&str], vnode_bits: VnodeBits, statements: &[String]) -> ClusterState {
    let member = |zone: &str| Member {
        zone: Zone { region: "local".to_owned(), name: zone.to_owned() },
        peer_address: format!("{zone}:9441"),
        client_address: format!("{zone}:9440"),
    };
    let members = zones.iter().copied().map(member).collect();
    let bootstrap = BootstrapRecord { cluster: Uuid::from_u128(1), name: "size".to_owned(), vnode_bits, members };
    let state = initial_state(&bootstrap, Level::NEWEST).unwrap();
    let settings = Settings { default_timestamps: Timestamps::Any, ..Settings::default() };
    let mut last_id = 0;
    let new_id = || {
        last_id += 1;
        TableId(Uuid::from_u128(last_id))
    };
    let run =
        dry_run(&Script::parse(&statements.concat(), &settings), &state, &RegionMap::new(), new_id, |_, _| Ok(()));
    assert!(run.problems.is_empty(), "{:?}", run.problems);
    run.state
}

pub fn named<'a>(tables: &'a [Table], name: &str) -> &'a Table {
    tables.iter().find(|table| table.name == name).unwrap()
}

pub fn spec(table: &Table) -> TableSpec {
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
        live: None,
        label: TableLabel {
            keyspace: KEYSPACE.to_owned(),
            table: table.name.clone(),
            version: table.version,
            definition: encode_table(&Arc::new(table.clone())),
        },
    }
}

pub fn open(vfs: Arc<dyn Vfs>, directory: PathBuf, segment_bytes: u64, identity: Identity, tables: &[Table]) -> Store {
    let options = StoreOptions {
        directory,
        segment_bytes,
        log_kept_bytes_max: 10 << 30,
        memtable_budget_bytes: 256 << 20,
        cache_bytes: 8 << 20,
        snapshots: Default::default(),
        opening_threads: None,
    };
    let specs: Vec<TableSpec> = tables.iter().map(spec).collect();
    Store::open(vfs, options, identity, &specs).unwrap()
}

/// Bytes that do not compress, from Steele and Vigna's splitmix64.
pub fn noise(seed: i64, len: usize) -> Bytes {
    let (mut state, mut bytes) = (seed as u64, Vec::with_capacity(len + 8));
    while bytes.len() < len {
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        bytes.extend_from_slice(&(mixed ^ (mixed >> 31)).to_le_bytes());
    }
    bytes.truncate(len);
    bytes.into()
}

fn bigint(number: i64) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

pub fn partition_key(p: i64) -> PartitionKey {
    PartitionKey::from_bytes(bigint(p))
}

pub fn clustering_key(table: &Table, c: i64) -> ClusteringKey {
    ClusteringKey::encode(&[bigint(c)], &table.clustering_types()).unwrap()
}

/// The row of an INSERT, with the table's default TTL.
pub fn inserted(table: &Table, value: Bytes, at_us: i64) -> Row {
    let (timestamp, ttl_s) = (Timestamp(at_us), table.options.default_ttl_s);
    let expiry_s = at_us / SECOND_US + i64::from(ttl_s);
    let (marker, kind) = match ttl_s {
        0 => (LivenessKind::Live, CellKind::Live(value)),
        _ => (LivenessKind::Expiring { ttl_s, expiry_s }, CellKind::Expiring { value, ttl_s, expiry_s }),
    };
    let cells = vec![(table.column("v").unwrap().id, Cell { timestamp, kind })];
    Row { marker: Some(Liveness { timestamp, kind: marker }), cells, ..Row::default() }
}

/// Changes rows of partition `p`, each given with its `c`.
pub fn mutation(table: &Table, p: i64, rows: impl IntoIterator<Item = (i64, Row)>) -> Mutation {
    let mut builder = MutationBuilder::new(table.id, partition_key(p));
    for (c, row) in rows {
        builder.add_row(clustering_key(table, c), row);
    }
    builder.finish()
}
