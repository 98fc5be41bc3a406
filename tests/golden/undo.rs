//! The entry that begins an undo, and the state while one runs.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use bytes::Bytes;
use trefoil_backup::restore::adapter::Adaptation;
use trefoil_meta::metadata::{
    Applied, ClusterState, Entry, Epoch, Grant, Level, OldTimestamps, Quota, RestoreBegun, Right, RoleAction,
    RoleChange, Scope, Subject, UndoBegun, UndoNotice, apply,
};
use trefoil_model::{ColumnDefinition, ColumnKind, CreateTable, Stamp, TableId, TableOptions, Timestamp, Token, Type};
use uuid::Uuid;

use crate::kept::{golden, kept};

const TABLE: TableId = TableId(Uuid::from_u128(0x0190_0000_0000_7000_8000_0000_0000_00e7));
const UNDO: Uuid = Uuid::from_u128(0x0190_0000_0000_7000_8000_0000_0000_00e8);

pub fn kept_undo() -> Entry {
    let plan = Bytes::from_static(b"a plan");
    let grant = Grant { right: Right::Read, scope: Scope::Table("shop".into(), "undone".into()) };
    let quota = Quota { rate: NonZeroU32::new(100), concurrency: None };
    Entry::UndoBegun(Box::new(UndoBegun {
        restore: RestoreBegun { restore: UNDO, plan, keyspaces: Vec::new(), types: Vec::new(), tables: Vec::new() },
        keyspace_options: BTreeMap::new(),
        merges: BTreeMap::from([(TABLE, 1)]),
        until: Stamp(1_700_000_000_000_000),
        grants: vec![RoleChange { role: "reader".into(), action: RoleAction::Grant(vec![grant.into()]) }],
        quotas: BTreeMap::from([(Subject::Table("shop".into(), "undone".into()), quota)]),
    }))
}

#[test]
fn an_undo_is_kept_and_no_prefix_of_its_entry_is_one() {
    let bytes = golden("v3/metadata-undo-begun", &kept_undo().encode());
    assert_eq!(Entry::decode(bytes.clone()).expect("an entry"), kept_undo());
    assert!((0..bytes.len()).all(|length| Entry::decode(bytes.slice(..length)).is_err()));

    let table = CreateTable {
        keyspace: "shop".into(),
        name: "undone".into(),
        columns: vec![ColumnDefinition { name: "k".into(), ty: Type::Int, kind: ColumnKind::PartitionKey }],
        options: TableOptions::default(),
        if_not_exists: false,
    };
    let action = RoleAction::Create { password: None, if_not_exists: false, login: None };
    let entries = [
        Entry::LevelRaised(Level::THREE),
        Entry::CreateTable { id: TABLE, table },
        Entry::Role(RoleChange { role: "reader".into(), action }),
        kept_undo(),
        Entry::RestoreGivenUp(UNDO),
    ];
    let second = ClusterState::decode(kept("v2/cluster-state-level", &[])).expect("a state");
    let state = entries.iter().fold(second, |state, entry| {
        let (next, verdict) = apply(&state, Epoch { generation: 0, index: state.epoch().index + 1 }, entry);
        assert_eq!(verdict, Ok(Applied::Changed), "{entry:?}");
        next
    });
    assert!(state.loads().is_undo_cancelled(UNDO));
    assert_eq!(ClusterState::decode(golden("v3/cluster-state-undo", &state.encode())).expect("a state"), state);
}

#[test]
fn an_announcement_is_kept() {
    let old = OldTimestamps { others: Some(Timestamp(7)), ahead: BTreeMap::from([(Token(5), Timestamp(i64::MAX))]) };
    let old_through = Some(Stamp(1_700_000_000_000_000));
    let notice = UndoNotice { undo: UNDO, old_through, old, until: Stamp(1_700_000_120_000_000) };
    let unbounded = UndoNotice { old: OldTimestamps::default(), ..notice };
    let entry = Entry::UndoAnnounced(BTreeMap::from([(TABLE, notice)]));
    assert_eq!(Entry::decode(golden("v4/metadata-undo-announced", &entry.encode())).expect("an entry"), entry);

    let mut state = ClusterState::decode(kept("v3/cluster-state-undo", &[])).expect("a state");
    assert!(apply(&state, state.epoch(), &entry).1.is_err());
    let first = Entry::UndoAnnounced(BTreeMap::from([(TABLE, unbounded)]));
    let epoch = Epoch { generation: 0, index: state.epoch().index + 2 };
    for entry in [Entry::LevelRaised(Level::FOUR), first, entry] {
        state = apply(&state, epoch, &entry).0;
    }
    let bytes = golden("v4/cluster-state-undo-announced", &state.encode());
    assert_eq!(ClusterState::decode(bytes).expect("a state"), state);
}

/// The sample swaps two columns, and withholds the static row, the deletion and a list element of one partition.
#[test]
fn the_adaptations_of_a_plan_are_kept() {
    let bytes = kept("v4/metadata-plan-adaptations", &[]);
    let all = Adaptation::decode_all(&bytes).expect("adaptations");
    assert!(all.contains_key(&TABLE));
    assert_eq!(Adaptation::encode_all(all), bytes);
    assert!((1..bytes.len()).all(|length| Adaptation::decode_all(&bytes.slice(..length)).is_err()));
}
