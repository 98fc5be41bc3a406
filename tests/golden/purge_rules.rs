//! A table that purges by deletion time, the entries that change and confirm its rule, and the states between them.

use trefoil_meta::metadata::{Applied, ClusterState, Entry, Epoch, Level, apply};
use trefoil_model::{
    AlterTable, ColumnDefinition, ColumnKind, CreateTable, NodeId, OptionChanges, PurgeBy, Stamp, TableId,
    TableOptions, Timestamps, Type,
};
use uuid::Uuid;

use crate::kept::{golden, kept};

const TABLE: TableId = TableId(Uuid::from_u128(0x0190_0000_0000_7000_8000_0000_0000_00e2));
const AT: Stamp = Stamp(1_700_000_000_000_000);

pub fn kept_confirmation() -> Entry {
    Entry::PurgeRuleConfirmed { node: NodeId(1), epoch: Epoch { generation: 1, index: 300 }, at: AT }
}

fn after(state: &ClusterState, entry: &Entry) -> ClusterState {
    let (next, verdict) = apply(state, Epoch { generation: 0, index: state.epoch().index + 1 }, entry);
    assert_eq!(verdict, Ok(Applied::Changed), "{entry:?}");
    next
}

#[test]
fn changes_of_purge_rules_are_kept() {
    let table = CreateTable {
        keyspace: "shop".into(),
        name: "queue".into(),
        columns: vec![ColumnDefinition { name: "k".into(), ty: Type::Int, kind: ColumnKind::PartitionKey }],
        options: TableOptions { purge_by: PurgeBy::DeletionTime, ..TableOptions::default() },
        if_not_exists: false,
    };
    let set = OptionChanges {
        lateness_s: Some(60),
        timestamps: Some(Timestamps::Any),
        purge_by: Some(PurgeBy::Timestamp),
        ..OptionChanges::default()
    };
    let alter = AlterTable { keyspace: "shop".into(), name: "queue".into(), set, ..AlterTable::default() };
    let second = ClusterState::decode(kept("v2/cluster-state-level", &[])).expect("a state");
    let mut pending = after(&second, &Entry::LevelRaised(Level::THREE));
    for (name, entry) in [
        ("v3/metadata-create-table-deletion-time", Entry::CreateTable { id: TABLE, table }),
        ("v3/metadata-alter-table-purge-rule", Entry::from(alter)),
    ] {
        assert_eq!(Entry::decode(golden(name, &entry.encode())).expect("an entry"), entry, "{name}");
        pending = after(&pending, &entry);
    }
    let confirmation = |node| Entry::PurgeRuleConfirmed { node, epoch: pending.epoch(), at: AT };
    let entry = kept_confirmation();
    assert_eq!(Entry::decode(golden("v3/metadata-purge-rule-confirmed", &entry.encode())).expect("an entry"), entry);
    let confirmed = pending.ring().members().fold(pending.clone(), |state, node| after(&state, &confirmation(node.id)));
    assert_eq!((pending.purge_gate(TABLE), confirmed.purge_gate(TABLE)), (Stamp(i64::MAX), AT));
    for (name, state) in
        [("v3/cluster-state-purge-rule-pending", pending), ("v3/cluster-state-purge-rule-confirmed", confirmed)]
    {
        assert_eq!(ClusterState::decode(golden(name, &state.encode())).expect("a state"), state, "{name}");
    }
}
