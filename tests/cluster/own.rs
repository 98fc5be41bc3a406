//! What a node that does not run has of `app.kv`, by its own files and its log.
//!
//! A node that runs cannot be asked for that: where it is late, or still lacks what the others have, one of them answers a
//! read at ONE in its place.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use trefoil_model::codec::entry::{Trust, read_entry};
use trefoil_model::codec::varint::Reader;
use trefoil_model::{
    CompactionOptions, Direction, Durability, Fragment, Identity, KeyspaceId, NodeId, PageEnd, PartitionKey,
    ReadCommand, TableId, Target, TokenRange, Type, Value, VnodeBits,
};
use trefoil_storage::store::{Access, Store, StoreOptions, TableSpec};
use trefoil_storage::vfs::Vfs;
use trefoil_storage::vfs::memory::MemoryVfs;
use uuid::Uuid;

use crate::cluster::Cluster;

/// Where copies of the files are put, in memory.
const COPY: &str = "/node";

/// The table as a store knows it.
pub struct OwnRows {
    cluster: Uuid,
    vnode_bits: VnodeBits,
    table: TableSpec,
}

impl OwnRows {
    /// Of the nodes of a cluster that runs.
    pub async fn of(cluster: &Cluster) -> OwnRows {
        let topology = cluster.door(1).ring().await.unwrap();
        let tables = cluster.door(1).describe().await.unwrap().tables;
        let table = tables.into_iter().find(|table| (&*table.keyspace, &*table.name) == ("app", "kv")).unwrap();
        let table = TableSpec {
            id: TableId(Uuid::from_slice(&table.id).unwrap()),
            keyspace: KeyspaceId(table.keyspace_id),
            durability: Durability::default(),
            lateness_s: 0,
            compaction: CompactionOptions::default(),
            space: Default::default(),
            content: Default::default(),
            clustering: Vec::new(),
            columns: Vec::new(),
            live: None,
            label: Default::default(),
        };
        let vnode_bits = VnodeBits::new(topology.vnode_bits as u8).unwrap();
        OwnRows { cluster: Uuid::from_slice(&topology.cluster_id).unwrap(), vnode_bits, table }
    }

    /// Those of node `id`, by key. Its files stay as they are: a copy is opened as the node would open them.
    pub fn read(&self, cluster: &Cluster, id: u32) -> BTreeMap<i64, i64> {
        let node = cluster.node(id);
        assert!(!node.is_running(), "node {id} would write to what is read");
        let vfs = MemoryVfs::new();
        copy(&node.data_directory().join("store"), &vfs, Path::new(COPY));
        let options = StoreOptions {
            directory: COPY.into(),
            segment_bytes: 1 << 20,
            log_kept_bytes_max: 0,
            memtable_budget_bytes: 1 << 30,
            cache_bytes: 1 << 20,
            snapshots: Default::default(),
            opening_threads: None,
        };
        let identity = Identity { cluster: self.cluster, node: NodeId(id), vnode_bits: self.vnode_bits };
        let store = Store::open(Arc::new(vfs), options, identity, std::slice::from_ref(&self.table)).unwrap();
        rows(&store, self.table.id)
    }
}

fn copy(from: &Path, vfs: &MemoryVfs, to: &Path) {
    vfs.create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let (path, name) = entry.map(|entry| (entry.path(), entry.file_name())).unwrap();
        if path.is_dir() {
            copy(&path, vfs, &to.join(name));
        } else if path.extension().is_none_or(|kind| kind != "spare") {
            let file = vfs.create(&to.join(name)).unwrap();
            file.write_at(&fs::read(path).unwrap(), 0).unwrap();
            file.sync().unwrap();
        }
    }
}

fn rows(store: &Store, table: TableId) -> BTreeMap<i64, i64> {
    let command = ReadCommand {
        table,
        target: Target::Scan(TokenRange::ALL),
        slices: Vec::new(),
        direction: Direction::Forward,
        after: None,
        now_s: 0,
        limit_rows: u32::MAX,
        limit_bytes: u32::MAX,
    };
    let page = store.read(&command, Access::Disk).unwrap();
    assert_eq!(page.end, PageEnd::Complete);
    let (mut entries, mut rows) = (Reader::new("page", page.entries), BTreeMap::new());
    let mut key = None;
    while entries.remaining() > 0 {
        match read_entry(&mut entries, Trust::Checked).unwrap() {
            Fragment::Partition(header) => key = Some(key_of(&header.key)),
            Fragment::Row(_, row) => {
                let row = row.decode().unwrap();
                let value = row.cells.first().and_then(|cell| cell.1.value_at(0)).unwrap();
                rows.insert(key.unwrap(), integer(value));
            }
            Fragment::Change(..) => {}
        }
    }
    rows
}

fn key_of(key: &PartitionKey) -> i64 {
    integer(&key.decode(&[Type::BigInt]).unwrap()[0])
}

fn integer(bytes: &bytes::Bytes) -> i64 {
    match Value::decode(&Type::BigInt, bytes) {
        Ok(Some(Value::Integer(value))) => value,
        other => panic!("a bigint is stored: {other:?}"),
    }
}
