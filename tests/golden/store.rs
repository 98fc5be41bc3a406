//! The files of a data directory that are the store's own: its identity and its manifest.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{
    Cell, CellKind, ClusteringKey, ColumnId, CompactionOptions, Durability, Identity, KeyspaceId, Mutation, MutationId,
    NodeId, PartitionKey, Row, Stamp, TableId, Timestamp, Type, Vnode, VnodeBits,
};
use trefoil_storage::snapshot::TableLabel;
use trefoil_storage::store::{SnapshotScope, Store, StoreOptions, TableSpec};
use trefoil_storage::vfs::Vfs;
use trefoil_storage::vfs::memory::MemoryVfs;
use uuid::Uuid;

use crate::kept::{golden, kept};

const TABLE: TableId = TableId(Uuid::from_u128(0x0f0e0d0c_0b0a_0908_0706_050403020100));
const NEW_YEAR_US: i64 = 1_767_225_600_000_000;

/// The offsets in `manifest-sstable-3` of the checksum of the flush, and of the length of its SSTable.
const CRC_AT: usize = 103;
const LENGTH_AT: usize = 167;

fn open(vfs: &MemoryVfs) -> Store {
    let options = StoreOptions {
        directory: "node".into(),
        segment_bytes: 16 << 10,
        log_kept_bytes_max: 0,
        memtable_budget_bytes: 1 << 20,
        cache_bytes: 1 << 20,
        snapshots: Default::default(),
        opening_threads: None,
    };
    let cluster = Uuid::from_u128(0x0190_0000_0000_7000_8000_0000_0000_00c1);
    let identity = Identity { cluster, node: NodeId(2), vnode_bits: VnodeBits::DEFAULT };
    let columns = vec![(ColumnId(2), Type::Text)];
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
        columns,
        label: TableLabel {
            keyspace: "demo".to_owned(),
            table: "airports".to_owned(),
            version: 2,
            definition: Bytes::from_static(b"columns"),
        },
    };
    Store::open(Arc::new(vfs.clone()), options, identity, &[spec]).expect("a store that opens")
}

/// A directory in which one row was written and flushed.
fn flushed() -> MemoryVfs {
    let vfs = MemoryVfs::new();
    let store = open(&vfs);
    let cell = Cell { timestamp: Timestamp(NEW_YEAR_US), kind: CellKind::Live(Bytes::from_static(b"Newark")) };
    let row = Row { cells: vec![(ColumnId(2), cell)], ..Row::default() };
    let key = ClusteringKey::encode(&[], &[]).expect("a key without components");
    let partition = PartitionKey::from_bytes(Bytes::from_static(b"EWR"));
    let mutation = Mutation { rows: vec![(key, row)], ..Mutation::new(TABLE, partition) };
    let name = MutationId { origin: NodeId(2), incarnation: NEW_YEAR_US as u64 - 1, sequence: 1 };
    let record = CheckedRecord::encode(RecordKind::Named(name), KeyspaceId(3), Stamp(NEW_YEAR_US), &mutation);
    let mut ends = Vec::new();
    store.append(std::slice::from_ref(&record), &mut ends).expect("appended");
    store.sync().expect("synced");
    store.insert(&record, ends[0]).expect("inserted");
    store.flush(None).expect("flushed");
    store.close().expect("closed");
    vfs
}

/// The same directory as the first release left it, with an SSTable of format 3. The samples list that file.
fn written() -> MemoryVfs {
    let vfs = flushed();
    replace(&vfs, &the_file(&vfs), &kept("sstable-3-one-row", &[]));
    replace(&vfs, "node/MANIFEST", &kept("manifest-sstable-3", &[]));
    vfs
}

fn read(vfs: &MemoryVfs, path: &str) -> Vec<u8> {
    let file = vfs.open(Path::new(path)).expect("it was written");
    let mut bytes = vec![0; file.len().expect("a length") as usize];
    file.read_at(&mut bytes, 0).expect("all of it");
    bytes
}

fn replace(vfs: &MemoryVfs, path: &str, bytes: &[u8]) {
    vfs.remove(Path::new(path)).expect("it is there");
    vfs.create(Path::new(path)).and_then(|file| file.write_at(bytes, 0)).expect("written");
}

#[test]
fn a_directory_is_written_and_opened_as_it_always_was() {
    let vfs = flushed();
    golden("identity", &read(&vfs, "node/IDENTITY"));
    check(&vfs);

    // The manifests differ only in the length and the hash of the SSTable, and in the checksum of that edit.
    let mut manifest = read(&flushed(), "node/MANIFEST");
    let sample = kept("manifest-sstable-3", &[]);
    for range in [CRC_AT..CRC_AT + 4, LENGTH_AT..LENGTH_AT + 2 + 32] {
        manifest[range.clone()].copy_from_slice(&sample[range]);
    }
    golden("manifest-sstable-3", &manifest);

    let vfs = written();
    check(&vfs);
}

/// Written when files were of format 1; the first before the manifest knew more of a table than its id.
#[test]
fn older_manifests_are_read() {
    for name in ["manifest", "manifest-table-known"] {
        let vfs = written();
        replace(&vfs, &the_file(&vfs), &kept("sstable-one-row", &[]));
        replace(&vfs, "node/MANIFEST", &kept(name, &[]));
        check(&vfs);
    }
    // A file of format 2 is as long as today's, and its hash is not looked at before a scrub.
    let vfs = written();
    replace(&vfs, "node/MANIFEST", &kept("manifest-sstable-2", &[]));
    check(&vfs);
}

#[test]
fn foreign_and_acquired_vnodes_are_recorded_as_they_always_were() {
    let vfs = written();
    let (store, slice) = (open(&vfs), |vnode: u32| (KeyspaceId(3), Vnode(vnode)));
    store.ownership().release(&[slice(1), slice(2), slice(3), slice(7)].into()).expect("released");
    store.ownership().acquire(&[(slice(3), 5)].into(), &[].into()).expect("acquired");
    drop(store);
    replace(&vfs, "node/MANIFEST", &golden("v2/manifest-ownership", &read(&vfs, "node/MANIFEST")));
    // Opening rewrites the manifest, so the second round reads that form.
    for _ in 0..2 {
        let store = open(&vfs);
        assert_eq!((0..9).filter(|vnode| store.marks().is_foreign(slice(*vnode))).collect::<Vec<_>>(), [1, 2, 7]);
        assert_eq!((store.marks().acquired(slice(3)), store.withdrawn().get(&slice(3))), (Some(5), Some(&4)));
    }
}

/// The path of the one SSTable.
fn the_file(vfs: &MemoryVfs) -> String {
    let names = vfs.list(Path::new("node/data")).expect("a directory");
    format!("node/data/{}", names.first().expect("a file"))
}

#[test]
fn a_snapshot_is_written_and_found_as_it_always_was() {
    let vfs = written();
    let store = open(&vfs);
    let others = (0..VnodeBits::DEFAULT.count()).filter(|vnode| *vnode != 303);
    store.ownership().release(&others.map(|vnode| (KeyspaceId(3), Vnode(vnode))).collect()).expect("released");
    let made = store.snapshotter().create_snapshot("new year", SnapshotScope::All, NEW_YEAR_US).expect("made");
    drop(store);

    let path = format!("node/snapshots/{}/SNAPSHOT", made.id);
    let manifest = golden("snapshot-sstable-3", &read(&vfs, &path));
    replace(&vfs, &path, &manifest);
    let list = open(&vfs).snapshots();
    assert_eq!(list.whole.get(&made.id), Some(&made));
    assert!(list.damaged.is_empty() && made.files.len() == 1 && made.received.len() == 1);
    // Those of files of formats 1 and 2.
    for name in ["snapshot", "snapshot-sstable-2"] {
        replace(&vfs, &path, &kept(name, &[]));
        let list = open(&vfs).snapshots();
        let older = &list.whole[&made.id];
        assert_eq!((&older.name, older.position, &older.tables), (&made.name, made.position, &made.tables));
        assert!(list.damaged.is_empty() && older.files.len() == 1 && older.received == made.received);
    }
}

#[test]
fn a_snapshot_of_a_backup_is_found_as_it_always_was() {
    let vfs = written();
    let backup = Uuid::from_u128(0x0190_0000_0000_7000_8000_0000_0000_00ba);
    let made =
        open(&vfs).snapshotter().create_backup_snapshot(backup, SnapshotScope::All, NEW_YEAR_US, None).expect("made");
    let path = format!("node/snapshots/{}/SNAPSHOT", made.id);
    let manifest = golden("snapshot-backup-sstable-3", &read(&vfs, &path));
    replace(&vfs, &path, &manifest);
    let store = open(&vfs);
    assert_eq!(
        store.snapshotter().create_backup_snapshot(backup, SnapshotScope::All, 0, None).expect("the same"),
        made
    );
    drop(store);
    // One of a file of format 2.
    replace(&vfs, &path, &kept("snapshot-backup", &[]));
    assert_eq!(
        open(&vfs).snapshotter().create_backup_snapshot(backup, SnapshotScope::All, 0, None).expect("the same").id,
        made.id
    );
}

/// The directory is that of the one row.
fn check(vfs: &MemoryVfs) {
    let store = open(vfs);
    assert_eq!((store.status().sstables, store.last_stamp()), (1, Stamp(NEW_YEAR_US)));
    let sets = store.received();
    let ((keyspace, _), set) = sets.first_key_value().expect("one name");
    let name = MutationId { origin: NodeId(2), incarnation: NEW_YEAR_US as u64 - 1, sequence: 1 };
    assert!(*keyspace == KeyspaceId(3) && set.contains(name) && sets.len() == 1);
}
