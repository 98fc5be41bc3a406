//! An index file: its name, its bytes, the terms of each kind of value, and its place in a backup.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use trefoil_backup::objects::Part;
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{
    Cell, CellKind, ClusteringKey, Column, ColumnId, ColumnKind, CompactionOptions, Durability, Identity, Index,
    IndexKind, IndexTarget, KeyspaceId, Mutation, MutationId, NodeId, PartitionKey, Row, Stamp, Table, TableId,
    TableOptions, Target, Timestamp, TokenRange, Type, Value, VnodeBits,
};
use trefoil_storage::index::{Analyzer, NominateCommand, Predicate, Test};
use trefoil_storage::store::{Access, Store, StoreOptions, TableSpec};
use trefoil_storage::vfs::memory::MemoryVfs;
use trefoil_storage::vfs::{Vfs, read_if_present};
use uuid::Uuid;

use crate::kept::{golden, kept};
use crate::sstable::fragments_of;

const TABLE: TableId = TableId(Uuid::from_u128(7));
const COLUMN: ColumnId = ColumnId(2);

fn ty() -> Type {
    Type::Tuple(Arc::from([Type::Text, Type::Int, Type::Double, Type::Decimal]))
}

fn value(number: u8) -> Bytes {
    let decimal = Value::Decimal { scale: 2, unscaled: (-150).into() };
    let parts = [Value::Text("a\0b".to_owned()), Value::Integer(number.into()), Value::Double(-0.5), decimal];
    Value::Tuple(parts.map(Some).into()).encode(&ty()).expect("a tuple")
}

fn open(vfs: &MemoryVfs) -> Store {
    open_with(vfs, ty(), IndexKind::Plain, BTreeMap::new())
}

fn open_with(vfs: &MemoryVfs, ty: Type, kind: IndexKind, index_options: BTreeMap<String, String>) -> Store {
    let options = StoreOptions {
        directory: "node".into(),
        segment_bytes: 16 << 10,
        log_kept_bytes_max: 0,
        memtable_budget_bytes: 1 << 20,
        cache_bytes: 1 << 20,
        snapshots: Default::default(),
        opening_threads: None,
    };
    let spec = TableSpec {
        id: TABLE,
        keyspace: KeyspaceId(3),
        durability: Durability::Commit,
        lateness_s: 3_600,
        compaction: CompactionOptions::default(),
        space: Default::default(),
        content: Default::default(),
        live: None,
        clustering: Vec::new(),
        columns: vec![(ColumnId(1), Type::Blob), (COLUMN, ty.clone())],
        label: Default::default(),
    };
    let identity = Identity { cluster: Uuid::from_u128(1), node: NodeId(2), vnode_bits: VnodeBits::DEFAULT };
    let store = Store::open(Arc::new(vfs.clone()), options, identity, &[spec]).expect("a store that opens");
    let columns = vec![
        Column { id: ColumnId(1), name: "k".to_owned(), ty: Type::Blob, kind: ColumnKind::PartitionKey },
        Column { id: COLUMN, name: "v".to_owned(), ty, kind: ColumnKind::Regular },
    ];
    let index =
        Index { name: "by_v".to_owned(), column: COLUMN, target: IndexTarget::Column, kind, options: index_options };
    let options = TableOptions { indexes: vec![index], ..TableOptions::default() };
    let table = Table { id: TABLE, keyspace: KeyspaceId(3), name: "t".to_owned(), version: 1, columns, options };
    store.indexer().set_indexes([&Arc::new(table)]);
    store
}

fn write(store: &Store, number: u8, value: Bytes) {
    let cell = Cell { timestamp: Timestamp(1), kind: CellKind::Live(value) };
    let key = ClusteringKey::encode(&[], &[]).expect("a key without components");
    let rows = vec![(key, Row { cells: vec![(COLUMN, cell)], ..Row::default() })];
    let mutation = Mutation { rows, ..Mutation::new(TABLE, PartitionKey::from_bytes(vec![number].into())) };
    let name = MutationId { origin: NodeId(2), incarnation: 1, sequence: number.into() };
    let record = CheckedRecord::encode(RecordKind::Named(name), KeyspaceId(3), Stamp(1), &mutation);
    let mut ends = Vec::new();
    store.append(std::slice::from_ref(&record), &mut ends).expect("appended");
    store.sync().expect("synced");
    store.insert(&record, ends[0]).expect("inserted");
}

/// The released sample has other bytes than `current`, because its lz4 encoder chose other matches. That also changed the
/// hash of the SSTable, from which the file's IDs derive.
fn check_index_file(vfs: &MemoryVfs, released: &str, current: &str) {
    let names = vfs.list(Path::new("node/data")).expect("a directory");
    let name = names.iter().find(|name| name.ends_with(".idx")).expect("an index file");
    golden(&format!("{released}-name"), name.as_bytes());
    let bytes = read_if_present(vfs, &Path::new("node/data").join(name)).expect("readable").expect("listed");
    golden(current, &bytes);
    assert_eq!(fragments_of(&kept(released, &[])), fragments_of(&bytes));
}

#[test]
fn a_file_of_vector_codes_keeps_its_bytes() {
    let vfs = MemoryVfs::new();
    let ty = Type::Vector { element: Type::Float.into(), dimension: 2 };
    let store = open_with(&vfs, ty, IndexKind::StorageAttached, [("search".to_owned(), "exact".to_owned())].into());
    for (number, vector) in (1..).zip([[1.0, -0.3], [0.0, 0.0], [f32::MAX, 1.0]]) {
        write(&store, number, vector.into_iter().flat_map(f32::to_be_bytes).collect());
    }
    store.flush(None).expect("flushed");
    check_index_file(&vfs, "v4/vector-codes", "v6/vector-codes");
}

#[test]
fn an_index_file_is_written_and_read_as_it_always_was() {
    let vfs = MemoryVfs::new();
    let store = open(&vfs);
    (1..=5).for_each(|number| write(&store, number, value(number % 2)));
    store.flush(None).expect("flushed");
    drop(store);
    check_index_file(&vfs, "v3/index-file", "v6/index-file");

    let command = NominateCommand {
        table: TABLE,
        target: Target::Scan(TokenRange::ALL),
        vnodes: (0..VnodeBits::DEFAULT.count()).map(trefoil_model::Vnode).collect(),
        vnode_bits: VnodeBits::DEFAULT,
        slices: Vec::new(),
        predicate: Predicate { column: COLUMN, test: Test::OneOf(vec![value(1)]), analyzer: Analyzer::default() },
        after: None,
        now_s: 0,
        limit_keys: 100,
        limit_work: 100,
    };
    let (found, cost) = open(&vfs).nominate(&command, Access::Disk).expect("answered");
    let mut keys: Vec<u8> = found.candidates.iter().map(|candidate| candidate.partition.bytes()[0]).collect();
    keys.sort_unstable();
    assert_eq!((keys, cost.rows), (vec![1, 3, 5], 3));
}

#[test]
fn a_part_that_lists_an_index_file() {
    let mut part = crate::backup::part();
    let mut index = part.files[0].clone();
    (index.meta.id, index.meta.table) = (Uuid::from_u128(0xf0), TableId(Uuid::from_u128(0xb1)));
    let (key, id) = (part.key(), index.meta.id);
    part.files.push(index);
    assert!(Part::decode(&key, &part.encode()).is_err(), "the file belongs to no table");
    for no_sstable in [id, Uuid::from_u128(0xee)] {
        part.sections.index_files.insert(id, no_sstable);
        assert!(Part::decode(&key, &part.encode()).is_err());
    }

    part.sections.index_files.insert(id, part.files[0].meta.id);
    let file = golden("v4/backup-part-index-files", &part.encode());
    assert_eq!(Part::decode(&key, &file).expect("a part"), part);
    for at in 0..file.len() {
        let mut flipped = file.to_vec();
        flipped[at] ^= 1;
        assert!(Part::decode(&key, &Bytes::from(flipped)).is_err(), "flipped at {at}");
        assert!(Part::decode(&key, &file.slice(..at)).is_err(), "cut at {at}");
    }
}
