//! A table with `timestamps = 'any'`, the entries that suspend and resume its purging, and the states between them.

use trefoil_meta::metadata::{Applied, ClusterState, Entry, Epoch, ReplicasMerged, apply};
use trefoil_model::{ColumnDefinition, ColumnKind, CreateTable, Stamp, TableId, TableOptions, Timestamps, Type, Vnode};
use uuid::Uuid;

use crate::kept::{golden, kept};

const TABLE: TableId = TableId(Uuid::from_u128(0x0190_0000_0000_7000_8000_0000_0000_00e1));
const UNTIL: Stamp = Stamp(1_700_000_000_000_000);

fn after(state: &ClusterState, entry: &Entry) -> ClusterState {
    let (next, verdict) = apply(state, Epoch { generation: 0, index: state.epoch().index + 1 }, entry);
    assert_eq!(verdict, Ok(Applied::Changed), "{entry:?}");
    next
}

fn merged(vnodes: std::ops::Range<u32>) -> Entry {
    let (at, vnodes) = (Stamp(UNTIL.0 + 700_000_000), vnodes.map(Vnode).collect());
    Entry::ReplicasMerged(ReplicasMerged { table: TABLE, until: UNTIL, at, vnodes })
}

#[test]
fn suspensions_are_kept() {
    let table = CreateTable {
        keyspace: "shop".into(),
        name: "imported".into(),
        columns: vec![ColumnDefinition { name: "k".into(), ty: Type::Int, kind: ColumnKind::PartitionKey }],
        options: TableOptions { timestamps: Timestamps::Any, ..TableOptions::default() },
        if_not_exists: false,
    };
    let mut suspended = ClusterState::decode(kept("v2/cluster-state-level", &[])).expect("a state");
    for (name, entry) in [
        ("v2/metadata-create-table-any-timestamps", Entry::CreateTable { id: TABLE, table }),
        ("v2/metadata-purge-suspended", Entry::PurgeSuspended { table: TABLE, until: UNTIL }),
        ("v2/metadata-replicas-merged", merged(0..3)),
    ] {
        assert_eq!(Entry::decode(golden(name, &entry.encode())).expect("an entry"), entry, "{name}");
        suspended = after(&suspended, &entry);
    }
    let resumed = after(&suspended, &merged(3..8));
    assert!(suspended.suspensions().suspended(TABLE).is_some() && resumed.suspensions().suspended(TABLE).is_none());
    for (name, state) in [("v2/cluster-state-purge-suspended", suspended), ("v2/cluster-state-purge-resumed", resumed)]
    {
        assert_eq!(ClusterState::decode(golden(name, &state.encode())).expect("a state"), state, "{name}");
    }
}
