//! Clustering keys with decimals, and the record of dropped columns.

use trefoil_meta::metadata::{Applied, ClusterState, Entry, Epoch, Level, apply};
use trefoil_model::{
    AlterTable, ClusteringKey, ColumnDefinition, ColumnKind, CreateTable, Order, TableId, TableOptions, Type, Value,
};
use uuid::Uuid;

use crate::kept::{golden, kept};

const TABLE: TableId = TableId(Uuid::from_u128(0x0190_0000_0000_7000_8000_0000_0000_00e7));

fn after(state: &ClusterState, entry: &Entry) -> ClusterState {
    let (next, verdict) = apply(state, Epoch { generation: 0, index: state.epoch().index + 1 }, entry);
    assert_eq!(verdict, Ok(Applied::Changed), "{entry:?}");
    next
}

#[test]
fn decimals_in_clustering_keys_are_kept() {
    let numbers: [(i64, i32); 6] = [(125, 1), (-5, 2), (0, 0), (100, 0), (7, i32::MIN), (-7, i32::MAX)];
    let encode =
        |(unscaled, scale): (i64, i32)| Value::Decimal { scale, unscaled: unscaled.into() }.encode(&Type::Decimal);
    let values = numbers.map(|number| encode(number).expect("a decimal"));
    for (name, order) in
        [("v3/key-decimals-ascending", Order::Ascending), ("v3/key-decimals-descending", Order::Descending)]
    {
        let types = vec![(Type::Decimal, order); values.len()];
        let bytes = golden(name, ClusteringKey::encode(&values, &types).expect("a key").bytes());
        assert_eq!(ClusteringKey::from_bytes(bytes).and_then(|key| key.decode(&types)).expect("a key"), values);
    }
}

#[test]
fn dropped_columns_are_kept() {
    let column = |name: &str, ty, kind| ColumnDefinition { name: name.into(), ty, kind };
    let columns = vec![
        column("k", Type::Int, ColumnKind::PartitionKey),
        column("c", Type::Int, ColumnKind::Clustering(Order::Ascending)),
        column("s", Type::Text, ColumnKind::Static),
        column("v", Type::Tuple([Type::Int, Type::Blob].into()), ColumnKind::Regular),
    ];
    let (keyspace, name) = ("shop".to_owned(), "shelves".to_owned());
    let drop = vec!["s".into(), "v".into()];
    let alter =
        Entry::from(AlterTable { keyspace: keyspace.clone(), name: name.clone(), drop, ..AlterTable::default() });
    let table = CreateTable { keyspace, name, columns, options: TableOptions::default(), if_not_exists: false };
    let second = ClusterState::decode(kept("v2/cluster-state-level", &[])).expect("a state");
    let second = after(&second, &Entry::CreateTable { id: TABLE, table });

    let third = after(&second, &Entry::LevelRaised(Level::THREE));
    let entry = alter.with_drop_time(1_700_000_000_000_000);
    assert_eq!(entry.level(), Level::THREE);
    assert_eq!(Entry::decode(golden("v3/metadata-alter-table-dropped-at", &entry.encode())).expect("an entry"), entry);
    let state = after(&third, &entry);
    let bytes = golden("v3/cluster-state-dropped-columns", &state.encode());
    assert_eq!(ClusterState::decode(bytes.clone()).expect("a state"), state);
    assert_eq!(state.schema().dropped_columns(state.schema().table(TABLE).expect("the table")).len(), 2);

    // The section is the last one, and has fewer than 48 bytes.
    for at in bytes.len() - 48..bytes.len() {
        let mut damaged = bytes.to_vec();
        damaged[at] ^= 1;
        assert_ne!(ClusterState::decode(damaged.into()).ok().as_ref(), Some(&state), "byte {at}");
    }
}
