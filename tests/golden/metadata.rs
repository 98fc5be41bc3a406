//! Entries of the metadata log, and the state of a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::num::{NonZeroU32, NonZeroU64};
use std::sync::Arc;

use bytes::Bytes;
use trefoil_meta::metadata::{
    Applied, ClusterState, Entry, Epoch, RestoreBegun, RestoredTable, apply, decode_definition, encode_table,
};
use trefoil_model::{
    AlterTable, AlterType, Column, ColumnDefinition, ColumnId, ColumnKind, CompactionOptions, CreateKeyspace,
    CreateTable, CreateType, DropKeyspace, DropTable, DropType, Durability, Field, KeyspaceId, NodeId, OptionChanges,
    Order, Scaling, Table, TableId, TableOptions, TruncateTable, Type, UserType, Vnode,
};
use uuid::Uuid;

use crate::kept::{golden, kept};

const RESTORE: Uuid = Uuid::from_u128(0x0190_0000_0000_7000_8000_0000_0000_00d1);

#[test]
fn the_definition_of_a_table_with_its_replicas() {
    let sample = kept("v7/table-definition", &[]);
    let (table, replicas) = decode_definition(sample.clone()).expect("a definition");
    assert_eq!((table.name.as_str(), table.columns.len(), replicas), ("kv", 2, Some(3)));

    let earlier = encode_table(&Arc::new(table));
    assert_eq!([&earlier[..], &[3]].concat(), sample);
    assert_eq!(decode_definition(earlier).expect("a definition").1, None);
}

fn table(id: u128, name: &str) -> Entry {
    let column = |name: &str, ty, kind| ColumnDefinition { name: name.into(), ty, kind };
    let table = CreateTable {
        keyspace: "shop".into(),
        name: name.into(),
        columns: vec![
            column("customer", Type::Uuid, ColumnKind::PartitionKey),
            column("year", Type::SmallInt, ColumnKind::PartitionKey),
            column("placed", Type::Timestamp, ColumnKind::Clustering(Order::Descending)),
            column("line", Type::Int, ColumnKind::Clustering(Order::Ascending)),
            column("name", Type::Text, ColumnKind::Static),
            column("price", Type::Decimal, ColumnKind::Regular),
        ],
        options: TableOptions {
            default_ttl_s: 86_400,
            lateness_s: 3_600,
            durability: Durability::Periodic,
            comment: "what was bought".into(),
            ..TableOptions::default()
        },
        if_not_exists: true,
    };
    Entry::CreateTable { id: TableId(Uuid::from_u128(id)), table }
}

fn alter_table() -> AlterTable {
    AlterTable {
        keyspace: "shop".into(),
        name: "orders".into(),
        expected_version: NonZeroU64::new(1),
        rename: vec![("placed".into(), "at".into())],
        drop: vec!["name".into(), "price".into()],
        add: vec![ColumnDefinition { name: "price".into(), ty: Type::VarInt, kind: ColumnKind::Regular }],
        set: OptionChanges {
            default_ttl_s: Some(3_600),
            durability: Some(Durability::Commit),
            comment: Some("what was paid".into()),
            compaction: Some(CompactionOptions::default()),
            ..OptionChanges::default()
        },
        if_exists: true,
    }
}

fn address() -> UserType {
    let field = |name: &str, ty| Field { name: name.into(), ty };
    let lines = Type::List { element: Arc::new(Type::Text), frozen: true };
    UserType { fields: vec![field("lines", lines), field("zip", Type::Ascii)], ..UserType::named("shop", "address") }
}

fn alter_type() -> AlterType {
    let planet = Field { name: "planet".into(), ty: Type::Text };
    let rename = vec![("zip".into(), "code".into())];
    AlterType { keyspace: "shop".into(), name: "address".into(), rename, add: vec![planet] }
}

/// Tables that come back, with a column that was dropped between the two that are left, and a type.
fn restore() -> RestoreBegun {
    let column = |id, name: &str, ty, kind| Column { id: ColumnId(id), name: name.into(), ty, kind };
    let archived = Type::User { definition: Arc::new(UserType::named("archive", "address")), frozen: true };
    let table = Table {
        id: TableId(Uuid::from_u128(0x0190_0000_0000_7000_8000_0000_0000_00d2)),
        keyspace: KeyspaceId(0),
        name: "orders".into(),
        version: 3,
        columns: vec![
            column(1, "customer", Type::Uuid, ColumnKind::PartitionKey),
            column(4, "to", archived, ColumnKind::Regular),
        ],
        options: TableOptions::default(),
    };
    RestoreBegun {
        restore: RESTORE,
        plan: Bytes::from_static(b"a plan"),
        keyspaces: vec![("archive".into(), BTreeMap::from([("eu".into(), 2)]))],
        types: vec![UserType { keyspace: "archive".into(), ..address() }],
        tables: vec![RestoredTable { keyspace: "archive".into(), table, next_column: 5 }],
    }
}

/// One entry of every kind; those of the schema in an order in which each has its effect.
fn entries() -> [(&'static str, Entry); 15] {
    let replication = BTreeMap::from([("eu".to_string(), 2), ("us".to_string(), 1)]);
    let create_keyspace = CreateKeyspace { name: "shop".into(), replication, if_not_exists: false };
    let (keyspace, name) = ("shop".to_owned(), "address".to_owned());
    let truncate = TruncateTable { keyspace: "shop".into(), name: "orders".into() };
    let id = TableId(Uuid::from_u128(0x0190_0000_0000_7000_8000_0000_0000_00b1));
    let drop_table = DropTable { keyspace: "shop".into(), name: "orders".into(), if_exists: false };
    [
        ("metadata-node-started", Entry::NodeStarted(NodeId(2))),
        ("metadata-create-keyspace", Entry::from(create_keyspace)),
        ("metadata-create-table", table(0x0190_0000_0000_7000_8000_0000_0000_00a1, "orders")),
        ("metadata-alter-table", Entry::from(alter_table())),
        ("metadata-truncate-table", Entry::TruncateTable { id, table: truncate }),
        ("metadata-create-type", Entry::CreateType(CreateType { definition: address(), if_not_exists: false })),
        ("metadata-alter-type", Entry::AlterType(alter_type())),
        ("metadata-drop-type", Entry::DropType(DropType { keyspace, name, if_exists: true })),
        ("metadata-drop-table", Entry::DropTable(drop_table)),
        ("metadata-drop-keyspace", Entry::DropKeyspace(DropKeyspace { name: "shop".into(), if_exists: true })),
        (
            "metadata-withdrawn",
            Entry::Withdrawn { node: NodeId(2), vnodes: [(Vnode(0), 1), (Vnode(7), 300), (Vnode(1023), 1)].into() },
        ),
        (
            "metadata-compared",
            Entry::Compared { keyspace: KeyspaceId(3), vnodes: [(Vnode(0), 2), (Vnode(7), 301)].into() },
        ),
        ("metadata-restore-begun", Entry::from(restore())),
        ("metadata-restored", Entry::Restored(RESTORE)),
        ("metadata-restore-given-up", Entry::RestoreGivenUp(RESTORE)),
    ]
}

/// The cluster `demo` of eight vnodes: nodes 1 and 4 in eu/a, 2 in eu/b, 3 in us/x.
fn newborn() -> ClusterState {
    ClusterState::decode(kept("cluster-state-newborn", &[])).expect("a state")
}

fn after(state: &ClusterState, index: u64, entry: &Entry) -> ClusterState {
    let (next, verdict) = apply(state, Epoch { generation: 0, index }, entry);
    assert_eq!(verdict, Ok(Applied::Changed), "{entry:?}");
    next
}

#[test]
fn entries_are_kept() {
    for (name, entry) in entries() {
        assert_eq!(Entry::decode(golden(name, &entry.encode())).expect("an entry"), entry, "{name}");
    }
}

/// A kind that is added has no sample yet, and fails this. The fuzz targets begin with these samples too.
#[test]
fn there_is_an_entry_of_every_kind() {
    let mut kept: BTreeSet<u8> = entries().iter().map(|(_, entry)| entry.encode()[1]).collect();
    kept.extend(crate::kept::level_2("metadata-").iter().map(|entry| entry[1]));
    kept.extend(crate::repairs::audit_cycle().0.iter().map(|(_, entry)| entry.encode()[1]));
    kept.insert(crate::rewinds::kept_rewind().encode()[1]);
    kept.extend(crate::instant::kept_entries().iter().map(|(_, entry)| entry.encode()[1]));
    kept.insert(crate::purge_rules::kept_confirmation().encode()[1]);
    kept.insert(crate::change_streams::kept_confirmation().encode()[1]);
    kept.insert(crate::change_streams::kept_healing().encode()[1]);
    kept.insert(crate::change_streams::kept_loss().encode()[1]);
    kept.extend(crate::history::kept_entries().iter().map(|(_, entry)| entry.encode()[1]));
    kept.insert(crate::service::kept_entry().encode()[1]);
    kept.extend(crate::access::entries().iter().map(|(_, entry)| entry.encode()[1]));
    kept.insert(crate::undo::kept_undo().encode()[1]);
    kept.insert(Entry::UndoAnnounced(Default::default()).encode()[1]);
    kept.insert(crate::kept::kept("v3/metadata-view-create", &[])[1]);
    kept.insert(crate::kept::kept("v3/metadata-settings", &[])[1]);
    kept.insert(crate::kept::kept("v4/metadata-repair-conflicts", &[])[1]);
    kept.insert(crate::kept::kept("v4/metadata-created-by", &[])[1]);
    kept.insert(crate::kept::kept("v5/metadata-repair-incremental", &[])[1]);
    kept.insert(crate::kept::kept("v6/metadata-repair-end-audit", &[])[1]);
    kept.insert(crate::kept::kept("v6/metadata-repair-nightly-incremental", &[])[1]);
    kept.insert(crate::kept::kept("v5/metadata-counters-claimed", &[])[1]);
    kept.insert(crate::kept::kept("v6/metadata-sizing-declare", &[])[1]);
    // Whoever knows a kind complains of what it lacks.
    let is_known = |kind: &u8| match Entry::decode(Bytes::from(vec![1, *kind])) {
        Ok(_) => true,
        Err(error) => !error.to_string().contains("unknown entry kind"),
    };
    let known: BTreeSet<u8> = (0..=u8::MAX).filter(is_known).collect();
    assert_eq!(kept, known);
}

/// Options of compaction that are not the default ones, which a table made before they existed does not have.
#[test]
fn options_of_compaction_are_kept() {
    let Entry::CreateTable { id, mut table } = table(0x0190_0000_0000_7000_8000_0000_0000_00a3, "carts") else {
        panic!("an entry that makes a table");
    };
    let scaling = vec![Scaling::Tiered(4), Scaling::Neutral, Scaling::Leveled(10)];
    table.options.compaction = CompactionOptions::new(scaling, 512, NonZeroU32::new(86_400)).expect("possible");
    let entry = Entry::CreateTable { id, table };
    let kept = golden("metadata-create-table-compaction", &entry.encode());
    assert_eq!(Entry::decode(kept).expect("an entry"), entry);
}

/// Owners are a part of it: a cluster keeps them, however a later build would share its vnodes out.
#[test]
fn a_state_is_kept() {
    let [started, keyspace, orders, _, _, _, _, _, drop, ..] = entries().map(|(_, entry)| entry);
    let mut state = newborn();
    let again = table(0x0190_0000_0000_7000_8000_0000_0000_00a2, "orders");
    for (entry, index) in [started, keyspace, orders, drop, again].iter().zip(3..) {
        state = after(&state, index, entry);
    }
    let kept = golden("cluster-state", &state.encode());
    assert_eq!(ClusterState::decode(kept).expect("a state"), state);
}

/// A state with types is of another version.
#[test]
fn a_state_with_types_is_kept() {
    let [_, keyspace, _, _, _, create, alter, ..] = entries().map(|(_, entry)| entry);
    let mut state = newborn();
    for (entry, index) in [keyspace, create, alter].iter().zip(3..) {
        state = after(&state, index, entry);
    }
    let kept = golden("cluster-state-types", &state.encode());
    assert_eq!(ClusterState::decode(kept).expect("a state"), state);
}

/// So is one where something was lost and compared.
#[test]
fn a_state_with_compared_vnodes_is_kept() {
    let [_, keyspace, ..] = entries().map(|(_, entry)| entry);
    let lost = Entry::Withdrawn { node: NodeId(2), vnodes: (0..8).map(|vnode| (Vnode(vnode), 1)).collect() };
    let compared = Entry::Compared { keyspace: KeyspaceId(1), vnodes: (0..8).map(|vnode| (Vnode(vnode), 2)).collect() };
    let mut state = newborn();
    for (entry, index) in [keyspace, lost, compared].iter().zip(3..) {
        state = after(&state, index, entry);
    }
    let kept = golden("cluster-state-compared", &state.encode());
    assert_eq!(ClusterState::decode(kept).expect("a state"), state);
}

/// And one with a restore under way.
#[test]
fn a_state_under_restore_is_kept() {
    let state = after(&newborn(), 3, &Entry::from(restore()));
    let kept = golden("cluster-state-restore", &state.encode());
    assert_eq!(ClusterState::decode(kept).expect("a state"), state);
}

/// And one whose restored table is open while node 3 catches up.
#[test]
fn a_state_with_a_catch_up_is_kept() {
    let entry = Entry::task_restored(RESTORE, NodeId(1));
    assert_eq!(Entry::decode(golden("metadata-task-restored", &entry.encode())).expect("an entry"), entry);
    let mut state = after(&after(&newborn(), 3, &Entry::from(restore())), 4, &entry);
    for node in [2, 4] {
        state = after(&state, 3 + u64::from(node), &Entry::task_restored(RESTORE, NodeId(node)));
    }
    assert_eq!(state.loads().catch_ups().count(), 1);
    let kept = golden("cluster-state-catch-up", &state.encode());
    assert_eq!(ClusterState::decode(kept).expect("a state"), state);
}
