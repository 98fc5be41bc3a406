//! The entries that start and confirm a change stream, and a state with every part of its section.

use trefoil_meta::metadata::{Applied, ClusterState, Entry, Epoch, Level, RepairChange, apply};
use trefoil_model::{
    AlterTable, ColumnDefinition, ColumnKind, CreateTable, InertOptions, InertValue, KeyspaceId, NodeId, Stamp,
    TableId, TableOptions, Type, Vnode,
};
use uuid::Uuid;

use crate::kept::{golden, kept};

pub fn kept_confirmation() -> Entry {
    let epoch = Epoch { generation: 1, index: 300 };
    Entry::ChangeStreamsConfirmed { node: NodeId(1), epoch, at: Stamp(1_700_000_000_000_000) }
}

pub fn kept_healing() -> Entry {
    healing(Some(Epoch { generation: 1, index: 300 }))
}

pub fn kept_loss() -> Entry {
    Entry::Repair(RepairChange::Lost { vnodes: [Vnode(1), Vnode(300)].into() })
}

fn healing(ended: Option<Epoch>) -> Entry {
    let vnodes = [(TableId(Uuid::from_u128(0x6601)), Vnode(1))].into();
    Entry::Repair(RepairChange::Healing { node: NodeId(1), vnodes, ended })
}

fn option(kept_s: u32) -> InertOptions {
    [("changes_kept_s".to_owned(), InertValue::Scalar(kept_s.to_string()))].into()
}

fn create(id: u128, name: &str) -> Entry {
    let table = CreateTable {
        keyspace: "shop".into(),
        name: name.into(),
        columns: vec![ColumnDefinition { name: "k".into(), ty: Type::Int, kind: ColumnKind::PartitionKey }],
        options: TableOptions { inert: option(60), ..TableOptions::default() },
        if_not_exists: false,
    };
    Entry::CreateTable { id: TableId(Uuid::from_u128(id)), table }
}

fn keep(name: &str, kept_s: u32) -> Entry {
    let alter = AlterTable { keyspace: "shop".into(), name: name.into(), ..AlterTable::default() };
    Entry::AlterTable { alter, inert: option(kept_s) }
}

#[test]
fn change_streams_are_kept() {
    let entry = kept_confirmation();
    let sample = golden("v4/metadata-change-streams-confirmed", &entry.encode());
    assert_eq!(Entry::decode(sample).expect("an entry"), entry);
    let sample = golden("v4/metadata-change-streams-healed", &kept_healing().encode());
    assert_eq!(Entry::decode(sample).expect("an entry"), kept_healing());
    let sample = golden("v4/metadata-change-streams-lost", &kept_loss().encode());
    assert_eq!(Entry::decode(sample).expect("an entry"), kept_loss());

    let mut state = ClusterState::decode(kept("v2/cluster-state-level", &[])).expect("a state");
    let vnodes = state.ring().vnodes().map(|vnode| (vnode, state.ring().placement(vnode))).collect();
    for entry in [
        Entry::LevelRaised(Level::FOUR),
        create(0x6601, "followed"),
        create(0x6602, "unfollowed"),
        keep("followed", 600),
        keep("unfollowed", 0),
        healing(None),
        kept_healing(),
        healing(None),
        Entry::Withdrawn { node: NodeId(1), vnodes },
    ] {
        let (next, verdict) = apply(&state, Epoch { generation: 0, index: state.epoch().index + 1 }, &entry);
        assert_eq!(verdict, Ok(Applied::Changed), "{entry:?}");
        state = next;
    }

    let sample = golden("v4/cluster-state-change-streams", &state.encode());
    assert_eq!(ClusterState::decode(sample).expect("a state"), state);
    assert_eq!(TableId::change_log(KeyspaceId(9), 0x1234_5678).to_string(), "74726566-6f69-8031-8234-567800000009");
}

#[test]
fn the_losses_of_change_streams_are_kept() {
    let mut state = ClusterState::decode(kept("v4/cluster-state-change-streams", &[])).expect("a state");
    let vnodes = [(Vnode(1), state.ring().placement(Vnode(1)))].into();
    for entry in [Entry::LevelRaised(Level::FIVE), Entry::Withdrawn { node: NodeId(1), vnodes }] {
        let (next, verdict) = apply(&state, Epoch { generation: 0, index: state.epoch().index + 1 }, &entry);
        assert_eq!(verdict, Ok(Applied::Changed), "{entry:?}");
        state = next;
    }

    let sample = golden("v5/cluster-state-stream-losses", &state.encode());
    assert_eq!(ClusterState::decode(sample).expect("a state"), state);
}
