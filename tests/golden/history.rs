//! The entries that add to the history of removals, and a state with every kind of record and loss.

use std::collections::BTreeMap;

use bytes::Bytes;
use trefoil_meta::metadata::{
    Applied, ClusterState, Entry, Epoch, HistoryChange, Level, Loss, LossCause, RecordedEntry, Removed, RestoreBegun,
    Rewind, RewoundTable, UndoOf, apply,
};
use trefoil_model::{
    ColumnDefinition, ColumnKind, CreateKeyspace, CreateTable, DropKeyspace, KeyspaceId, NodeId, Stamp, TableId,
    TableOptions, TruncateTable, Type,
};
use uuid::Uuid;

use crate::kept::{golden, kept};

const AT: Stamp = Stamp(1_700_000_000_000_000);
const UNDO: Uuid = Uuid::from_u128(0x70ff);

fn table(number: u128) -> TableId {
    TableId(Uuid::from_u128(0x7000 + number))
}

fn after(state: &ClusterState, entry: &Entry) -> ClusterState {
    let (next, verdict) = apply(state, Epoch { generation: 0, index: state.epoch().index + 1 }, entry);
    assert_eq!(verdict, Ok(Applied::Changed), "{entry:?}");
    next
}

fn at_level_5() -> ClusterState {
    let state = ClusterState::decode(kept("v2/cluster-state-level", &[])).expect("a state");
    after(&state, &Entry::LevelRaised(Level::FIVE))
}

fn lost(cause: LossCause) -> Entry {
    let loss = Loss { at: AT, cause, keyspaces: [(KeyspaceId(1), "shop".to_owned())].into(), is_accepted: false };
    Entry::History(HistoryChange::Lost { loss })
}

pub fn kept_entries() -> Vec<(&'static str, Entry)> {
    let truncate =
        Entry::TruncateTable { id: table(2), table: TruncateTable { keyspace: "shop".into(), name: "past".into() } };
    let plan = Bytes::from_static(b"a plan");
    let begun = RestoreBegun { restore: UNDO, plan, keyspaces: Vec::new(), types: Vec::new(), tables: Vec::new() };
    let undo = UndoOf { undo: UNDO, removed: Removed::Table(table(1)), keyspace: "shop".into(), table: "past".into() };
    let to = Epoch { generation: 0, index: 300 };

    vec![
        ("recorded-truncate", RecordedEntry::of_statement(truncate, AT)),
        ("recorded-undo", RecordedEntry::of_undo(Entry::from(begun), undo, AT)),
        ("partitions-rewound", Entry::History(HistoryChange::PartitionsRewound { at: AT, table: table(2), to })),
        ("lost", lost(LossCause::OldDirectory { node: NodeId(1), last_heard: Some(Stamp(AT.0 - 1)) })),
        ("losses-accepted", Entry::History(HistoryChange::LossesAccepted { times: [AT].into() })),
        ("restore-opened-in-outage", Entry::RestoreOpenedInOutage(UNDO)),
    ]
}

#[test]
fn the_entries_of_the_history_are_kept_and_no_prefix_of_one_is_an_entry() {
    for (name, entry) in kept_entries() {
        let bytes = golden(&format!("v5/metadata-{name}"), &entry.encode());
        assert_eq!(Entry::decode(bytes.clone()).expect("an entry"), entry);
        assert!((0..bytes.len()).all(|length| Entry::decode(bytes.slice(..length)).is_err()), "{name}");
    }
}

#[test]
fn a_state_with_a_history_is_kept() {
    let columns = vec![ColumnDefinition { name: "k".into(), ty: Type::Int, kind: ColumnKind::PartitionKey }];
    let (keyspace, name, options) = ("shop".to_owned(), "past".to_owned(), TableOptions::default());
    let create = CreateTable { keyspace: keyspace.clone(), name: name.clone(), columns, options, if_not_exists: false };
    let mut state = after(&at_level_5(), &Entry::CreateTable { id: table(1), table: create });
    for (_, entry) in kept_entries() {
        state = after(&state, &entry);
    }

    let live = state.schema().table(table(2)).expect("the table");
    let (old, new, version) = (live.id, table(3), live.version);
    let tables = vec![RewoundTable {
        keyspace: live.keyspace,
        keyspace_name: keyspace,
        name,
        old,
        version,
        new,
        next_column: 2,
    }];
    let rewind = Rewind { id: Uuid::from_u128(0x70fe), began_at: AT, at: AT, undoes: None, undo_backup: None, tables };
    let gone = CreateKeyspace { name: "gone".into(), replication: BTreeMap::new(), if_not_exists: false };
    for entry in [
        Entry::RewindBegun { rewind: rewind.clone(), plan: Bytes::new() },
        Entry::Restored(rewind.id),
        Entry::from(gone),
        Entry::DropKeyspace(DropKeyspace { name: "gone".into(), if_exists: false }),
        lost(LossCause::Rebuild),
        lost(LossCause::Region { name: "eu".into() }),
    ] {
        state = after(&state, &entry);
    }

    assert_eq!(ClusterState::decode(golden("v5/cluster-state-history", &state.encode())).expect("a state"), state);
}
