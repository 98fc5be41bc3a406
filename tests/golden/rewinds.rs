//! The entry that begins a rewind, and the states in which it is loading, complete and cancelled.

use bytes::Bytes;
use trefoil_meta::metadata::{Applied, ClusterState, Entry, Epoch, Level, Rewind, RewoundTable, apply};
use trefoil_model::{ColumnDefinition, ColumnKind, CreateTable, Stamp, TableId, TableOptions, Type};
use uuid::Uuid;

use crate::kept::{golden, kept};

pub const REWIND: Uuid = Uuid::from_u128(0x0190_0000_0000_7000_8000_0000_0000_00f0);
const OLD: TableId = TableId(Uuid::from_u128(0x0190_0000_0000_7000_8000_0000_0000_00f1));
const NEW: TableId = TableId(Uuid::from_u128(0x0190_0000_0000_7000_8000_0000_0000_00f2));

pub fn after(state: &ClusterState, entry: &Entry) -> ClusterState {
    let (next, verdict) = apply(state, Epoch { generation: 0, index: state.epoch().index + 1 }, entry);
    assert_eq!(verdict, Ok(Applied::Changed), "{entry:?}");
    next
}

pub fn with_table() -> ClusterState {
    let table = CreateTable {
        keyspace: "shop".into(),
        name: "ledger".into(),
        columns: vec![ColumnDefinition { name: "k".into(), ty: Type::Int, kind: ColumnKind::PartitionKey }],
        options: TableOptions::default(),
        if_not_exists: false,
    };
    let second = ClusterState::decode(kept("v2/cluster-state-level", &[])).expect("a state");
    after(&after(&second, &Entry::LevelRaised(Level::THREE)), &Entry::CreateTable { id: OLD, table })
}

pub fn kept_rewind() -> Entry {
    let table = RewoundTable {
        keyspace: with_table().schema().keyspace_named("shop").expect("the keyspace").id,
        keyspace_name: "shop".into(),
        name: "ledger".into(),
        old: OLD,
        version: 1,
        new: NEW,
        next_column: 3,
    };
    let rewind = Rewind {
        id: REWIND,
        began_at: Stamp(1_700_000_900_000_000),
        at: Stamp(1_700_000_000_000_000),
        undoes: Some(Uuid::from_u128(0xf3)),
        undo_backup: Some(Uuid::from_u128(0xf4)),
        tables: vec![table],
    };
    Entry::RewindBegun { rewind, plan: Bytes::from_static(b"a plan") }
}

#[test]
fn rewinds_are_kept() {
    let entry = kept_rewind();
    assert_eq!(Entry::decode(golden("v3/metadata-rewind-begun", &entry.encode())).expect("an entry"), entry);
    let loading = after(&with_table(), &entry);
    for (name, state, live) in [
        ("v3/cluster-state-rewind-complete", after(&loading, &Entry::Restored(REWIND)), NEW),
        ("v3/cluster-state-rewind-cancelled", after(&loading, &Entry::RestoreGivenUp(REWIND)), OLD),
        ("v3/cluster-state-rewind-loading", loading.clone(), OLD),
    ] {
        assert_eq!(ClusterState::decode(golden(name, &state.encode())).expect("a state"), state, "{name}");
        assert_eq!(state.schema().table_named("shop", "ledger").expect("the table").id, live, "{name}");
    }
}
