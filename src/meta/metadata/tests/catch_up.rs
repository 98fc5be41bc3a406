//! Restores that finish on a quorum. Nodes 1 and 5 share zone eu/a, 2 is eu/b, 3 is eu/c, and 4 is in another region.

use super::restore::{after, begun};
use super::*;

const T: TableId = TableId(Uuid::from_u128(0x51));
const U: TableId = TableId(Uuid::from_u128(0x52));

fn nodes(ids: &[u32]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

fn task(node: u32) -> Entry {
    Entry::task_restored(begun().restore, NodeId(node))
}

/// A restore into a keyspace with these copies, once these nodes have loaded.
fn loaded(replication: &[(&str, u32)], by: &[u32]) -> ClusterState {
    let state = after(&initial_state(&seed(), Level::ONE).unwrap(), 1, &create_keyspace("old", replication));
    let state = after(&state, 2, &Entry::from(begun()));
    by.iter().fold(state, |state, node| after(&state, 2 + u64::from(*node), &task(*node)))
}

#[test]
fn tables_open_with_a_quorum_of_every_vnode_and_the_last_node_ends_the_restore() {
    let restore = begun().restore;
    let short = loaded(&[("eu", 3)], &[1, 2]);
    assert_eq!(short.loads().restore_of(T), Some(restore), "the vnodes of node 5 have one copy");
    assert!(short.loads().has_loaded(restore, NodeId(1)) && !short.loads().has_loaded(restore, NodeId(5)));
    assert_eq!(short.loads().catch_ups().count(), 0);
    let open = after(&short, 10, &task(5));
    assert_eq!((open.loads().restore_of(T), &open.loads().catch_up(restore).unwrap().pending), (None, &nodes(&[3, 4])));
    assert!(open.loads().is_catching_up(NodeId(3), T) && !open.loads().is_catching_up(NodeId(2), T));
    for late in [task(5), Entry::RestoreGivenUp(restore)] {
        assert_eq!(apply(&open, at(10), &late), (open.clone(), Ok(Applied::AlreadySo)));
    }
    let done = after(&after(&open, 11, &task(3)), 12, &task(4));
    assert_eq!(done, after(&short, 12, &Entry::Restored(restore)));
    assert_eq!(apply(&done, at(12), &task(1)), (done.clone(), Ok(Applied::AlreadySo)));
}

#[test]
fn a_quorum_is_needed_in_every_region() {
    let needed = |replication: &[(&str, u32)], absent: &[u32]| {
        loaded(replication, &[]).needed_for_quorum(&BTreeSet::from([T]), &nodes(absent))
    };
    assert_eq!(needed(&[("eu", 3)], &[1, 5, 4]), nodes(&[]), "one zone, and a region without copies");
    assert_eq!(needed(&[("eu", 3)], &[2, 3, 4]), nodes(&[2, 3]));
    assert_eq!(needed(&[("eu", 3), ("us", 1)], &[3, 4]), nodes(&[4]));
    assert_eq!(needed(&[("eu", 2)], &[2]), nodes(&[2]));
}

#[test]
fn dropped_and_truncated_tables_need_no_catching_up() {
    let open = loaded(&[("eu", 3)], &[1, 2, 5]);
    let drop = DropTable { keyspace: "old".into(), name: "t".into(), if_exists: false };
    let dropped = after(&open, 10, &Entry::DropTable(drop));
    assert_eq!(dropped.loads().tables_to_catch_up(NodeId(3)).collect::<Vec<_>>(), [U]);
    let table = TruncateTable { keyspace: "old".into(), name: "u".into() };
    let truncated = after(&dropped, 11, &Entry::TruncateTable { id: TableId(Uuid::from_u128(0x99)), table });
    assert_eq!(truncated.loads().catch_ups().count(), 0);
    let cancelled = after(&loaded(&[("eu", 3)], &[1]), 10, &Entry::RestoreGivenUp(begun().restore));
    assert!(cancelled.loads.is_empty() && cancelled.is_dropped(T));
}

#[test]
fn in_an_outage_half_of_a_region_suffices_and_other_regions_may_be_down() {
    let restore = begun().restore;
    let needed = |replication: &[(&str, u32)], down: &[u32], failing: &[u32]| {
        let state = after(&loaded(replication, &[]), 3, &Entry::LevelRaised(Level::RELEASED));
        let outage = Outage::of(&state, restore, &[], |node| !down.contains(&node.0));
        outage.needed(&state, &BTreeSet::from([T]), &nodes(&[down, failing].concat()))
    };
    let both = [("eu", 3), ("us", 1)];

    assert_eq!(needed(&both, &[3, 4], &[]), nodes(&[]));
    assert_eq!(needed(&both, &[2, 3], &[]), nodes(&[]));
    assert_eq!(needed(&both, &[], &[4]), nodes(&[4]), "a live node is waited for");
    assert_eq!(needed(&both, &[2, 3, 4], &[]), nodes(&[2, 3, 4]), "no region has the data");
    assert_eq!(needed(&[("eu", 2)], &[2], &[]), nodes(&[]));
    assert_eq!(needed(&[("eu", 2)], &[], &[2]), nodes(&[2]));
}

#[test]
fn a_restore_opens_in_an_outage_only_if_some_region_has_loaded_it() {
    let (restore, both) = (begun().restore, [("eu", 3), ("us", 1)]);
    let open = |by: &[u32]| {
        let state = after(&loaded(&both, by), 10, &Entry::LevelRaised(Level::FIVE));
        apply(&state, at(11), &Entry::RestoreOpenedInOutage(restore))
    };
    assert_eq!(open(&[1, 2]).1.unwrap_err().reason, Reason::InUse);

    let (state, verdict) = open(&[1, 2, 5]);
    assert_eq!((verdict, state.loads().restore_of(T)), (Ok(Applied::Changed), None));
    assert!(state.loads().is_catching_up(NodeId(4), T) && !state.loads().may_read(NodeId(4), T));
}
