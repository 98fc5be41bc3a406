//! Instant restores: their tables open with every node pending.

use std::collections::BTreeSet;

use bytes::Bytes;
use trefoil_model::{NodeId, Stamp};

use super::restore::{after, begun};
use super::{at, seed};
use crate::metadata::{Applied, Entry, Level, apply, initial_state};

#[test]
fn the_tables_open_at_once_and_count_as_loading_until_a_quorum_has_them() {
    let restore = begun().restore;
    let closed = after(&initial_state(&seed(), Level::THREE).unwrap(), 1, &Entry::from(begun()));
    let tables = closed.loads().closed()[&restore].tables.clone();
    let switch = Entry::RestoreSwitched { restore, plan: Bytes::from_static(b"a mirror") };
    assert!(apply(&closed, at(2), &switch).1.is_err(), "a closed restore is cancelled instead");
    assert_eq!((switch.level(), Entry::RestoreOpened(restore).level()), (Level::THREE, Level::THREE));

    let mut state = after(&closed, 2, &Entry::RestoreOpened(restore));
    let nodes: BTreeSet<NodeId> = state.ring().data_nodes().map(|node| node.id).collect();
    assert_eq!(state.loads().catch_up(restore).unwrap().pending, nodes);
    assert!(
        tables.iter().all(|table| state.loads().restore_of(*table).is_none() && state.loads().is_hydrating(*table))
    );
    assert_eq!(state.loading_tables(), tables);
    for late in [Entry::RestoreOpened(restore), Entry::RestoreGivenUp(restore)] {
        assert_eq!(apply(&state, at(3), &late).1, Ok(Applied::AlreadySo));
    }
    state = after(&state, 3, &switch);
    assert_eq!(state.loads().catch_up(restore).unwrap().plan, &b"a mirror"[..]);

    // Node 4 is in a region without a replica.
    for (node, index) in [1, 2, 3, 5].into_iter().zip(4..) {
        state = after(&state, index, &Entry::task_restored(restore, NodeId(node)));
    }
    assert!(state.loads().is_instant(restore) && state.loading_tables().is_empty());
    let table = *tables.first().unwrap();
    assert_eq!(state.purge_rule(table).0, Stamp(i64::MAX), "the last node may need a restored tombstone");
    state = after(&state, 8, &Entry::task_restored(restore, NodeId(4)));
    assert!(!state.loads().is_instant(restore) && state.loads().catch_up(restore).is_none());
    assert_eq!(state.purge_rule(table).0, Stamp::default());
}
