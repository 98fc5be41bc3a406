//! The manifest of a store that has gone through everything that a manifest tells of.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::codec::frame::{Framed, put_frame, read_frame};
use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{
    Cell, CellKind, ClusteringKey, ColumnId, CompactionOptions, Durability, Identity, KeyspaceId, Mutation, MutationId,
    NodeId, PartitionKey, Row, Stamp, TableId, Timestamp, Type, VnodeBits,
};
use trefoil_storage::received::ReceivedSet;
use trefoil_storage::received::reported_state::{IncarnationWatermarks, Reconciled, ReportedState};
use trefoil_storage::snapshot::TableLabel;
use trefoil_storage::store::{Adoption, BeforeDrop, Content, SnapshotOptions, Stopped, Store, StoreOptions, TableSpec};
use trefoil_storage::vfs::Vfs;
use trefoil_storage::vfs::memory::MemoryVfs;
use uuid::Uuid;

use super::targets::files;

const HEADER_BYTES: usize = 12;
const KEYSPACE: KeyspaceId = KeyspaceId(3);
const TABLE: TableId = TableId(Uuid::from_u128(7));
const IDENTITY: Identity = Identity { cluster: Uuid::from_u128(1), node: NodeId(2), vnode_bits: VnodeBits::DEFAULT };

fn open(vfs: &MemoryVfs) -> Store {
    let options = StoreOptions {
        directory: "node".into(),
        segment_bytes: 16 << 10,
        log_kept_bytes_max: 0,
        memtable_budget_bytes: 1 << 20,
        cache_bytes: 1 << 20,
        snapshots: SnapshotOptions { before_drop: BeforeDrop::Nothing, ..SnapshotOptions::default() },
        opening_threads: None,
    };
    Store::open(Arc::new(vfs.clone()), options, IDENTITY, &[spec()]).unwrap()
}

fn spec() -> TableSpec {
    TableSpec {
        id: TABLE,
        keyspace: KEYSPACE,
        durability: Durability::Commit,
        lateness_s: 3_600,
        compaction: CompactionOptions::default(),
        space: Default::default(),
        content: Default::default(),
        live: None,
        clustering: Vec::new(),
        columns: vec![(ColumnId(2), Type::Text)],
        label: TableLabel {
            keyspace: "demo".to_owned(),
            table: "airports".to_owned(),
            version: 2,
            definition: Bytes::from_static(b"columns"),
        },
    }
}

fn partition() -> PartitionKey {
    PartitionKey::from_bytes(Bytes::from_static(b"EWR"))
}

fn write(store: &Store) {
    let cell = Cell { timestamp: Timestamp(1), kind: CellKind::Live(Bytes::from_static(b"Newark")) };
    let row = Row { cells: vec![(ColumnId(2), cell)], ..Row::default() };
    let key = ClusteringKey::encode(&[], &[]).unwrap();
    let mutation = Mutation { rows: vec![(key, row)], ..Mutation::new(TABLE, partition()) };
    let name = MutationId { origin: NodeId(2), incarnation: 1, sequence: 1 };
    let record = CheckedRecord::encode(RecordKind::Named(name), KEYSPACE, Stamp(1), &mutation);
    let mut ends = Vec::new();
    store.append(std::slice::from_ref(&record), &mut ends).unwrap();
    store.sync().unwrap();
    store.insert(&record, ends[0]).unwrap();
    store.flush(None).unwrap();
}

/// Damages the one file there is, so that it is found out.
fn damage(vfs: &MemoryVfs, store: &Store) {
    let data = Path::new("node/data");
    let name = vfs.list(data).unwrap().remove(0);
    vfs.open(&data.join(&name)).unwrap().write_at(&[0xff; 8], 40).unwrap();
    let id: Uuid = name.strip_suffix(".sst").unwrap().parse().unwrap();
    assert_eq!(store.scrubber().scrub_file(id).unwrap(), Some(false));
}

/// The whole file, every edit by itself.
pub fn manifest() -> Vec<u8> {
    let vfs = MemoryVfs::new();
    let store = open(&vfs);
    let slice = (KEYSPACE, IDENTITY.vnode_bits.vnode(partition().token()));
    let mut watermarks = IncarnationWatermarks::default();
    watermarks.raise(NodeId(2), 1);
    write(&store);
    damage(&vfs, &store);
    store
        .replication_state()
        .save_reconciled(&[(slice, Reconciled { through: Stamp(1), watermarks: watermarks.clone() })])
        .unwrap();
    store.purge_rules().raise_purged_through(&[(slice.0, slice.1, Stamp(1))]).unwrap();
    store.ownership().withdraw(&BTreeMap::from([(slice, 1)])).unwrap();
    let refill = store.stream_receiver().begin_refill(slice.0, &[slice.1].into(), &store.withdrawn());
    let reported = ReportedState::new(ReceivedSet::default(), watermarks);
    store.stream_receiver().finish_refill(refill, &[Adoption { slice, reported, purged: Stamp(2) }]).unwrap();
    store.ownership().release(&[slice].into()).unwrap();
    store.ownership().acquire(&BTreeMap::from([(slice, 3)]), &BTreeMap::new()).unwrap();
    store.table_lifecycle().set_tables(&[TableSpec { content: Content::Loading, ..spec() }]).unwrap();
    store.table_lifecycle().record_loading_tables().unwrap();
    store.table_lifecycle().set_tables(&[]).unwrap();
    store.table_lifecycle().let_go(1).unwrap();
    store.table_lifecycle().forget_keyspaces(|_| true).unwrap();
    store.close().unwrap();
    let file = vfs.open(Path::new("node/MANIFEST")).unwrap();
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_at(&mut bytes, 0).unwrap();
    bytes
}

/// The first change of each kind, as an edit of its own.
pub fn of_each_kind() -> BTreeMap<u8, Vec<u8>> {
    let manifest = Bytes::from(manifest());
    let mut found = BTreeMap::new();
    let mut at = HEADER_BYTES;
    while let Framed::Whole(edit, taken) = read_frame(&manifest.slice(at..), at as u64) {
        let mut changes = Reader::new("edit", edit.clone());
        while changes.remaining() > 0 {
            let begin = changes.offset();
            let kind = changes.u8().unwrap();
            changes.bytes().unwrap();
            found.entry(kind).or_insert_with(|| edit[begin..changes.offset()].to_vec());
        }
        at += taken;
    }
    found
}

/// Whether this build knows a kind of change, by what it says of one without a body.
fn is_known(kind: u8) -> bool {
    let mut manifest = b"TRFLMAN1\x01\0\0\0".to_vec();
    put_frame(&mut manifest, HEADER_BYTES as u64, &[kind, 0]);
    let stopped = Stopped::open(files(&[("/node/MANIFEST", manifest.as_slice())]), Path::new("/node")).unwrap();
    match stopped.files() {
        // Kinds from here on are passed over by whoever does not know them.
        Ok(_) => kind < 0x80,
        Err(error) => !error.to_string().contains("a newer build is required"),
    }
}

/// A kind that is added needs a step that brings it about in [`manifest`].
#[test]
fn there_is_a_change_of_each_kind() {
    let known: Vec<u8> = (0..=u8::MAX).filter(|kind| is_known(*kind)).collect();
    assert_eq!(of_each_kind().into_keys().collect::<Vec<u8>>(), known);
}
