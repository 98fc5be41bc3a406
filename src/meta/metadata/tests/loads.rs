//! What each kind of load allows in each phase. Nodes 1, 2 and 5 are a quorum of every vnode.

use std::collections::BTreeMap;

use bytes::Bytes;
use trefoil_model::{KeyspaceId, NodeId, Stamp, Table, TableId};
use uuid::Uuid;

use super::roles::run;
use super::{create_keyspace, create_table, seed, simple_table};
use crate::metadata::loads::{Kind, Phase};
use crate::metadata::{
    ClusterState, Entry, Level, RestoreBegun, RestoredTable, Rewind, RewoundTable, UndoBegun, initial_state,
};

const ID: Uuid = Uuid::from_u128(0xbeef);
const LIVE: TableId = TableId(Uuid::from_u128(1));
const OTHER: TableId = TableId(Uuid::from_u128(2));
const NEW: TableId = TableId(ID);

/// The tables `ks.a` and `ks.b`.
pub(super) fn cluster(level: Level) -> ClusterState {
    let state = run(initial_state(&seed(), level).unwrap(), &[create_keyspace("ks", &[("eu", 3)])]);
    run(state, &[create_table(1, simple_table("ks", "a")), create_table(2, simple_table("ks", "b"))])
}

fn plan(id: Uuid) -> Bytes {
    id.to_string().into()
}

/// Restores a copy of a table, which gets the ID of the restore.
pub(super) fn restore(id: Uuid, like: &Table) -> RestoreBegun {
    let table = Table { id: TableId(id), keyspace: KeyspaceId(0), name: format!("r{}", id.as_u128()), ..like.clone() };
    let tables = vec![RestoredTable { keyspace: "ks".into(), table, next_column: 5 }];
    RestoreBegun { restore: id, plan: plan(id), keyspaces: Vec::new(), types: Vec::new(), tables }
}

/// The staged table gets the ID of the rewind.
pub(super) fn rewind(id: Uuid, live: &Table) -> Entry {
    let tables = vec![RewoundTable {
        keyspace: live.keyspace,
        keyspace_name: "ks".into(),
        name: live.name.clone(),
        old: live.id,
        version: live.version,
        new: TableId(id),
        next_column: 5,
    }];
    let rewind = Rewind { id, began_at: Stamp(20), at: Stamp(10), undoes: None, undo_backup: None, tables };
    Entry::RewindBegun { rewind, plan: plan(id) }
}

/// Creates the tables of `restore`, and merges into `live`.
pub(super) fn undo(restore: RestoreBegun, live: Option<&Table>) -> Entry {
    Entry::UndoBegun(Box::new(UndoBegun {
        restore,
        keyspace_options: BTreeMap::new(),
        merges: live.iter().map(|table| (table.id, table.version)).collect(),
        until: Stamp(30),
        grants: Vec::new(),
        quotas: BTreeMap::new(),
    }))
}

fn allowed(state: &ClusterState, node: u32, table: TableId) -> String {
    let (loads, node) = (state.loads(), NodeId(node));
    let answers = [
        ("read", loads.may_read(node, table)),
        ("write", loads.may_write(table)),
        ("purge", loads.may_purge(table)),
        ("move", loads.may_move()),
        ("backup", loads.may_back_up(node, table)),
        ("merge", loads.may_merge(node, table)),
        ("fill", loads.is_filling(node, table)),
    ];
    answers.iter().filter(|(_, is_allowed)| *is_allowed).map(|(name, _)| *name).collect::<Vec<_>>().join(" ")
}

#[test]
fn every_kind_and_phase_answers_every_question() {
    let start = cluster(Level::THREE);
    let live = start.schema().table(LIVE).unwrap();
    let task = |node| Entry::task_restored(ID, NodeId(node));
    let restoring = Entry::from(restore(ID, live));
    let rewinding = rewind(ID, live);
    let undoing = undo(restore(ID, live), Some(live));
    let recreating = undo(restore(ID, live), None);
    let quorum = || vec![task(2), task(5)];
    let opened = || vec![Entry::RestoreOpened(ID)];
    let cancelled = vec![Entry::RestoreGivenUp(ID)];

    // The last two columns: what a pending node may do, and one that has finished.
    let cases = [
        (&restoring, vec![], Kind::Restore, "closed", "fill", "backup fill"),
        (&restoring, quorum(), Kind::Restore, "open", "write fill", "read write backup merge"),
        (&restoring, opened(), Kind::Instant, "open", "read write fill", "read write backup merge"),
        (&rewinding, vec![], Kind::Rewind, "closed", "fill", "backup fill"),
        (&rewinding, quorum(), Kind::Restore, "open", "write fill", "read write backup merge"),
        (&rewinding, opened(), Kind::Instant, "open", "read write fill", "read write backup merge"),
        (&undoing, vec![], Kind::Undo, "open", "read write backup", "read write backup"),
        (&undoing, quorum(), Kind::Undo, "open", "read write backup", "read write backup"),
        (&undoing, cancelled, Kind::Undo, "cancelled", "read write backup", "read write backup"),
        (&recreating, vec![], Kind::Restore, "closed", "fill", "backup fill"),
    ];
    for (case, (begin, later, kind, phase, pending, finished)) in cases.into_iter().enumerate() {
        let state = run(run(start.clone(), &[begin.clone(), task(1)]), &later);
        let load = state.loads().get(ID).unwrap();
        let found = match load.phase {
            Phase::Closed { .. } => "closed",
            Phase::Open(_) => "open",
            Phase::Cancelled(_) => "cancelled",
        };

        assert_eq!((load.kind, found), (kind, phase), "case {case}");
        assert_eq!([allowed(&state, 3, NEW), allowed(&state, 1, NEW)], [pending, finished], "case {case}");
        assert_eq!(allowed(&state, 3, OTHER), "read write purge backup merge", "case {case}");
        match kind {
            Kind::Undo => assert_eq!(allowed(&state, 3, LIVE), pending),
            Kind::Rewind => assert_eq!(allowed(&state, 3, LIVE), allowed(&state, 3, OTHER)),
            Kind::Restore | Kind::Instant => {}
        }

        let ended = run(state, &[Entry::Restored(ID)]);
        assert_eq!(allowed(&ended, 3, NEW), "read write purge move backup merge", "case {case}");
    }
}
