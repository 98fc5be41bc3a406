//! At level 5, most gaps ask consumers of rows for rereads instead of a snapshot.

use super::*;
use crate::metadata::change_streams::REREAD;

fn is_in_doubt(state: &ClusterState) -> bool {
    stream(state).vnodes_in_doubt(state, TABLE).contains(&Vnode(0))
}

/// Returns the rise of the gap counter of vnode 0.
fn lose(state: &mut ClusterState, node: u32) -> u64 {
    rise_at(state, &|vnodes| Entry::Withdrawn { node: NodeId(node), vnodes })[2]
}

fn audit(state: &mut ClusterState) -> u64 {
    rise_at(state, &|vnodes| Entry::Compared { keyspace: KEYSPACE, vnodes })[2]
}

#[test]
fn the_loss_of_one_replica_asks_for_rereads_after_its_audit() {
    let mut state = ready_at(Level::FIVE);
    let first = stream(&state).resets(&state, Vnode(0));

    for node in [2, 3] {
        assert_eq!((lose(&mut state, node), lose(&mut state, node), is_in_doubt(&state)), (0, 0, true));
        assert_eq!(ClusterState::decode(state.encode().into()).unwrap(), state);
        assert_eq!((audit(&mut state), is_in_doubt(&state)), (REREAD, false));
    }
    assert!(first.allows_rereads(stream(&state).resets(&state, Vnode(0))));
    assert_eq!(stream(&state).resets(&state, Vnode(1)), first);
}

#[test]
fn the_loss_of_a_second_zone_before_the_audit_resets_at_once() {
    let mut state = ready_at(Level::FIVE);
    let first = stream(&state).resets(&state, Vnode(0));

    assert_eq!([lose(&mut state, 2), lose(&mut state, 3), audit(&mut state)], [0, 1, REREAD]);
    assert!(!first.allows_rereads(stream(&state).resets(&state, Vnode(0))));
}

#[test]
fn a_loss_in_a_region_without_a_replica_changes_nothing() {
    let mut state = ready_at(Level::FIVE);
    assert_eq!((lose(&mut state, 4), is_in_doubt(&state)), (0, false));
}

#[test]
fn the_end_of_healing_asks_for_rereads() {
    let mut state = ready_at(Level::FIVE);
    commit(&mut state, &healing(2, 0, None));
    assert!(is_in_doubt(&state));

    let end = healing(2, 0, Some(state.epoch()));
    assert_eq!((rise(&mut state, &end), is_in_doubt(&state)), ([0, 0, REREAD], false));
}

#[test]
fn an_upgrade_resets_only_what_is_in_doubt() {
    let raise = Entry::LevelRaised(Level::FIVE);
    assert_eq!(rise(&mut ready(), &raise), [0; 3]);

    let mut lost = ready();
    lose(&mut lost, 2);
    let mut healed = ready();
    commit(&mut healed, &healing(2, 0, None));
    for mut state in [lost, healed] {
        assert_eq!((rise(&mut state, &raise), is_in_doubt(&state)), ([0, 0, 1], true));
    }
}

#[test]
fn the_losses_of_a_keyspace_end_with_its_last_stream() {
    let mut state = ready_at(Level::FIVE);
    lose(&mut state, 2);
    commit(&mut state, &keep(0));
    assert_eq!(state.stream_losses, Arc::default());

    commit(&mut state, &keep(60));
    assert!(is_in_doubt(&state));
}
