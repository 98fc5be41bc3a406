//! A backup of three nodes, of which the last is late to load a restored table.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;

use trefoil_meta::metadata::{
    Applied, BootstrapRecord, Entry, Epoch, Member, RestoreBegun, RestoredTable, apply, initial_state,
};
use trefoil_meta::ring::Zone;
use trefoil_model::{
    ColumnDefinition, ColumnKind, CreateKeyspace, CreateTable, NodeId, Table, TableId, TableOptions, Type, VnodeBits,
};
use uuid::Uuid;

use super::*;
use crate::objects::StateAt;

const RESTORE: Uuid = Uuid::from_u128(0xdd);
const T: TableId = TableId(Uuid::from_u128(0x51));

fn after(state: &ClusterState, entries: &[Entry]) -> ClusterState {
    entries.iter().fold(state.clone(), |state, entry| {
        let (next, verdict) = apply(&state, Epoch { generation: 0, index: state.epoch().index + 1 }, entry);
        assert_eq!(verdict, Ok(Applied::Changed), "{entry:?}");
        next
    })
}

/// A cluster that has begun to restore the table [`T`].
fn restoring() -> ClusterState {
    let member = |name: &str| Member {
        zone: Zone { region: "r".into(), name: name.into() },
        peer_address: format!("{name}:1"),
        client_address: format!("{name}:2"),
    };
    let members = ["a", "b", "c"].map(member).into();
    let record =
        BootstrapRecord { cluster: Uuid::nil(), name: "c".into(), vnode_bits: VnodeBits::new(0).unwrap(), members };
    let empty = initial_state(&record, Level::TWO).unwrap();

    let keyspace = CreateKeyspace { name: "ks".into(), replication: BTreeMap::new(), if_not_exists: false };
    let columns = vec![ColumnDefinition { name: "k".into(), ty: Type::Int, kind: ColumnKind::PartitionKey }];
    let options = TableOptions::default();
    let table = CreateTable { keyspace: "ks".into(), name: "t".into(), columns, options, if_not_exists: false };
    let source = after(&empty, &[Entry::from(keyspace), Entry::CreateTable { id: T, table }]);

    let table = Table::clone(source.schema().table(T).unwrap());
    let next_column = source.schema().next_column(T).unwrap().0;
    let begun = RestoreBegun {
        restore: RESTORE,
        plan: Default::default(),
        keyspaces: vec![("ks".to_owned(), BTreeMap::new())],
        types: Vec::new(),
        tables: vec![RestoredTable { keyspace: "ks".into(), table, next_column }],
    };
    after(&empty, &[Entry::from(begun)])
}

fn loaded(node: u32) -> Entry {
    Entry::task_restored(RESTORE, NodeId(node))
}

/// The node took its snapshot before it had loaded, and had caught up by the time that its part was written.
#[test]
fn the_part_of_a_node_that_caught_up_during_a_backup_does_not_count() {
    const SECOND: i64 = 1_000_000;
    let pending = after(&restoring(), &[loaded(1), loaded(2)]);
    let done = after(&pending, &[loaded(3)]);
    let lacks = |node: u32, scope: Scope, began_s: i64| {
        let part = Part {
            cluster: done.cluster(),
            backup: Uuid::nil(),
            node: NodeId(node),
            vnode_bits: done.ring().vnode_bits(),
            made_at: Stamp(60 * SECOND),
            position: Default::default(),
            first_chunk: 1,
            highest: Stamp(0),
            tables: Vec::new(),
            files: Vec::new(),
            received: Default::default(),
            state: done.encode().into(),
            sections: Default::default(),
        };
        let known =
            |state: &ClusterState, at_s| StateAt { applied_at: Stamp(at_s * SECOND), state: state.encode().into() };
        let head = LogChunkHead {
            cluster: part.cluster,
            node: part.node,
            number: 1,
            from: part.position,
            to: part.position,
            reported: part.made_at,
            made_at: part.made_at,
            records: 0,
            stamps: None,
            names: Default::default(),
            states: vec![known(&pending, 10), known(&done, 30)],
        };
        lacks_restored_data(&part, &[head], &done, scope, Stamp(began_s * SECOND)).unwrap()
    };
    assert!(lacks(3, Scope::All, 20) && lacks(3, Scope::Table(T), 5));
    assert!(!lacks(3, Scope::All, 40), "it had caught up before");
    assert!(!lacks(2, Scope::All, 20), "it had loaded");
    assert!(!lacks(3, Scope::Table(TableId(Uuid::from_u128(1))), 20), "another table");
}
