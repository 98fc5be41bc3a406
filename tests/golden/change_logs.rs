//! The bytes of a change log's rows, and of pulls.

use std::sync::Arc;

use bytes::Bytes;
use trefoil_cluster::feed::pull::{Change, Mark, Pull, Pulled, Rest, VnodeChanges, VnodePull};
use trefoil_meta::metadata::Epoch;
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{
    Deletion, Direction, Identity, KeyspaceId, Mutation, MutationId, NodeId, PartitionKey, ReadCommand, Stamp, TableId,
    Target, Timestamp, TokenRange, Vnode, VnodeBits,
};
use trefoil_storage::received::ReceivedSet;
use trefoil_storage::received::reported_state::{IncarnationWatermarks, ReportedState};
use trefoil_storage::snapshot::TableLabel;
use trefoil_storage::store::{Access, Store, StoreOptions, TableSpec};
use trefoil_storage::vfs::memory::MemoryVfs;
use uuid::Uuid;

use crate::kept::golden;

const KEYSPACE: KeyspaceId = KeyspaceId(3);
const ID: MutationId = MutationId { origin: NodeId(2), incarnation: 1_700, sequence: 5 };

#[test]
fn a_change_row_keeps_its_bytes() {
    golden("v4/change-log-page", &page_of(RecordKind::Named(ID)));
}

#[test]
fn a_note_keeps_its_bytes() {
    golden("v5/change-log-note", &page_of(RecordKind::Nameless { composer: NodeId(2), known_through: Stamp(0) }));
}

/// The change log after one record.
fn page_of(kind: RecordKind) -> Bytes {
    let table = TableId(Uuid::from_u128(7));
    let log = TableId::change_log(KEYSPACE, 1);
    let spec = |id: TableId, name: String| TableSpec {
        id,
        keyspace: KEYSPACE,
        durability: Default::default(),
        lateness_s: 3_600,
        compaction: Default::default(),
        space: Default::default(),
        content: Default::default(),
        clustering: Vec::new(),
        columns: Vec::new(),
        live: None,
        label: TableLabel { table: name, ..TableLabel::default() },
    };
    let options = StoreOptions {
        directory: "/node".into(),
        segment_bytes: 16 << 10,
        log_kept_bytes_max: 0,
        memtable_budget_bytes: 1 << 20,
        cache_bytes: 1 << 20,
        snapshots: Default::default(),
        opening_threads: None,
    };
    let identity = Identity { cluster: Uuid::from_u128(1), node: NodeId(1), vnode_bits: VnodeBits::DEFAULT };
    let specs = [spec(table, "t".to_owned()), spec(log, format!("t$changes${table}"))];
    let store = Store::open(Arc::new(MemoryVfs::new()), options, identity, &specs).expect("an empty store");

    let mut mutation = Mutation::new(table, PartitionKey::from_bytes(Bytes::from_static(b"key")));
    mutation.deletion = Some(Deletion { timestamp: Timestamp(1_900), ldt_s: 1 });
    let records = [CheckedRecord::encode(kind, KEYSPACE, Stamp(2_000), &mutation)];
    let mut ends = Vec::new();
    store.append(&records, &mut ends).expect("logged");
    assert!(store.insert_all(&records, &ends).is_empty());

    let scan = ReadCommand {
        table: log,
        target: Target::Scan(TokenRange::ALL),
        slices: Vec::new(),
        direction: Direction::Forward,
        after: None,
        now_s: 0,
        limit_rows: 10,
        limit_bytes: 1 << 10,
    };
    let page = store.read(&scan, Access::Disk).expect("a page");
    assert!(page.entries.windows(3).any(|bytes| bytes == b"key"));
    page.entries
}

#[test]
fn pulls_keep_their_bytes() {
    let mut set = ReceivedSet::default();
    set.add(ID);
    let mut watermarks = IncarnationWatermarks::default();
    watermarks.raise(ID.origin, 1_600);
    let reported = ReportedState::new(set, watermarks);
    let epoch = Epoch { generation: 1, index: 7 };
    let mark = Mark { incarnation: 1_800, count: 9 };

    let vnodes = vec![VnodePull { vnode: Vnode(4), placement: 2, reported: reported.clone(), settled: Stamp(1_900) }];
    let log = TableId::change_log(KEYSPACE, 1);
    let pull = Pull { epoch, log, sets_only: false, bytes_max: 1 << 20, since: Some(mark), vnodes, notes: [].into() };
    assert_eq!(Pull::decode(golden("v4/change-pull", &pull.encode())).expect("valid"), pull);

    let note = MutationId { origin: NodeId(u32::MAX), incarnation: 1_850, sequence: 3 };
    let pull = Pull { notes: [(Vnode(4), note)].into(), ..pull };
    assert_eq!(Pull::decode(golden("v5/change-pull-notes", &pull.encode())).expect("valid"), pull);

    let change = Change { id: ID, stamp: Stamp(2_000), mutation: Bytes::from_static(b"mutation") };
    let found = |changes, rest| VnodeChanges { changes, reported: reported.clone(), rest, reconciled: Stamp(1_950) };
    let vnodes = vec![
        (Vnode(4), Ok(found(vec![change], Rest::From { stamp: Stamp(2_001) }))),
        (Vnode(5), Ok(found(Vec::new(), Rest::Nothing))),
        (Vnode(6), Ok(found(Vec::new(), Rest::Unread))),
        (Vnode(7), Err("it is catching up".to_owned())),
    ];
    let pulled = Pulled { epoch, wall: Stamp(2_100), mark, changed: Some(vec![Vnode(4)]), vnodes };
    assert_eq!(Pulled::decode(golden("v4/change-pulled", &pulled.encode())).expect("valid"), pulled);
}
