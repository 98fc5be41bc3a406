//! Inert options and declared indexes: their entries, and a state that holds them.

use std::collections::BTreeMap;

use bytes::Bytes;
use trefoil_meta::metadata::{Applied, ClusterState, Entry, Epoch, Level, RestoreBegun, apply};
use trefoil_model::{
    AlterTable, ColumnDefinition, ColumnKind, CreateIndex, CreateKeyspace, CreateTable, DropIndex, IndexKind,
    IndexTarget, InertOptions, InertValue, TableId, TableOptions, Type,
};
use uuid::Uuid;

use crate::kept::{golden, kept};

fn scalar(name: &str, value: &str) -> InertOptions {
    [(name.into(), InertValue::Scalar(value.into()))].into()
}

fn map(name: &str, key: &str, value: &str) -> InertOptions {
    [(name.into(), InertValue::Map([(key.into(), value.into())].into()))].into()
}

fn table() -> Entry {
    let column = |name: &str, kind| ColumnDefinition { name: name.into(), ty: Type::Text, kind };
    let table = CreateTable {
        keyspace: "shop".into(),
        name: "items".into(),
        columns: vec![column("id", ColumnKind::PartitionKey), column("name", ColumnKind::Regular)],
        options: TableOptions { inert: map("caching", "keys", "ALL"), ..TableOptions::default() },
        if_not_exists: false,
    };
    Entry::CreateTable { id: TableId(Uuid::from_u128(0xe1)), table }
}

fn index(name: Option<&str>, kind: IndexKind, options: &[(&str, &str)]) -> Entry {
    Entry::CreateIndex(CreateIndex {
        keyspace: "shop".into(),
        table: "items".into(),
        name: name.map(String::from),
        column: "name".into(),
        target: IndexTarget::Column,
        kind,
        options: options.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect(),
        if_not_exists: true,
    })
}

/// In an order in which each has its effect.
fn entries() -> [(&'static str, Entry); 8] {
    let keyspace = CreateKeyspace { name: "shop".into(), replication: BTreeMap::new(), if_not_exists: false };
    let alter = AlterTable { keyspace: "shop".into(), name: "items".into(), ..AlterTable::default() };
    let drop = DropIndex { keyspace: "shop".into(), name: "items_name_idx".into(), if_exists: false };
    let keyspaces = vec![("archive".into(), BTreeMap::new())];
    let begun =
        RestoreBegun { restore: Uuid::from_u128(0xe2), plan: Bytes::new(), keyspaces, types: vec![], tables: vec![] };
    let keyspace_options = [("archive".into(), scalar("durable_writes", "true"))].into();
    let inert = map("tablets", "enabled", "false");
    [
        ("create-keyspace-options", Entry::CreateKeyspace { keyspace, inert: scalar("durable_writes", "false") }),
        ("alter-keyspace", Entry::AlterKeyspace { name: "shop".into(), inert, if_exists: true }),
        ("create-table-options", table()),
        ("alter-table-options", Entry::AlterTable { alter, inert: scalar("gc_grace_seconds", "60") }),
        ("create-index", index(None, IndexKind::Local, &[])),
        ("create-index-sai", index(Some("by_name"), IndexKind::StorageAttached, &[("ascii", "true")])),
        ("drop-index", Entry::DropIndex(drop)),
        ("restore-begun-options", Entry::RestoreBegun { begun, keyspace_options }),
    ]
}

#[test]
fn entries_with_options_and_indexes_and_their_state_are_kept() {
    let newborn = ClusterState::decode(kept("cluster-state-newborn", &[])).expect("a state");
    let (mut state, _) = apply(&newborn, Epoch { generation: 0, index: 3 }, &Entry::LevelRaised(Level::TWO));
    for ((name, entry), index) in entries().into_iter().zip(4..) {
        assert_eq!(entry.level(), Level::TWO, "{name}");
        assert_eq!(Entry::decode(golden(&format!("v2/metadata-{name}"), &entry.encode())).expect("an entry"), entry);
        let verdict;
        (state, verdict) = apply(&state, Epoch { generation: 0, index }, &entry);
        assert_eq!(verdict, Ok(Applied::Changed), "{name}");
    }
    assert_eq!(ClusterState::decode(golden("v2/cluster-state-options", &state.encode())).expect("a state"), state);
}

#[test]
fn a_factor_that_was_asked_for_is_kept() {
    let keyspace = CreateKeyspace { name: "shop".into(), replication: [("us".into(), 1)].into(), if_not_exists: false };
    let entry = Entry::CreateKeyspace { keyspace, inert: map("asked_replication", "us", "3") };
    let entry = Entry::decode(golden("v7/metadata-create-keyspace-asked", &entry.encode())).expect("an entry");

    let one_zone = ClusterState::decode(kept("v7/cluster-state-witness", &[])).expect("a state");
    let (state, verdict) = apply(&one_zone, Epoch { generation: 0, index: 9 }, &entry);
    assert_eq!(verdict, Ok(Applied::Changed));
    let keyspace = state.schema().keyspace_named("shop").expect("a keyspace");
    assert_eq!(state.unmet_factors(keyspace), BTreeMap::from([("us".to_owned(), 3)]));
}
