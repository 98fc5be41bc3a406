//! Conditional writes and logged batches that meet the announcement of an undo whose old rows would override them.

use std::collections::BTreeMap;

use trefoil::metadata::{ClusterState, Entry, OldTimestamps, UndoNotice};
use trefoil::model::{Stamp, TableId, Timestamp};
use trefoil::unstable::adapt::OpenWrites;
use uuid::Uuid;

use super::calls::Request;
use super::removals::{commit, table_drop};
use super::script::{SECOND_US, Script};
use super::tables::{self, BATCHES};
use crate::linearizability::{Change, Condition, Write};
use crate::metadata::applied;

const UNDO: Uuid = Uuid::from_u128(7);
const NEVER: Stamp = Stamp(i64::MAX);

fn announce(script: &mut Script) {
    for others in [None, Some(Timestamp(i64::MAX))] {
        let old = OldTimestamps { others, ahead: BTreeMap::new() };
        let notice = UndoNotice { undo: UNDO, old_through: Some(Stamp(1)), old, until: NEVER };
        let notices = [0, BATCHES].map(|table| (tables::id(&script.cluster.nodes[0].state, table), notice.clone()));
        commit(script, &Entry::UndoAnnounced(notices.into()));
    }
}

fn send_batch(script: &mut Script) -> usize {
    script.send(script.leader, Request::Batch(vec![(BATCHES, 0), (BATCHES, 1)]))
}

/// The number of partitions for which the leader knows of open writes.
fn open_partitions(script: &mut Script) -> usize {
    let node = &mut script.cluster.nodes[script.leader];
    let state = node.state.clone();
    let open = OpenWrites { store: &node.running().store, state: &state, undo: UNDO, through: NEVER };
    let slices = state.keyspaces().flat_map(|keyspace| state.ring().vnodes().map(|vnode| (keyspace.id, vnode)));
    slices.map(|slice| open.find(slice, Stamp::default()).unwrap().len()).sum()
}

#[test]
fn a_coordinator_that_has_missed_the_announcement_acknowledges_nothing() {
    let mut script = Script::start_with(1, false, |_| {});
    script.cluster.nodes[script.leader].deaf_until_us = script.cluster.sim.now_us + 60 * SECOND_US;
    announce(&mut script);
    for number in [send_batch(&mut script), script.write(script.leader, Condition::Exists)] {
        let call = script.finish(number);
        assert!(call.result().is_none(), "{call:?}");
    }
}

#[test]
fn a_batch_in_flight_is_not_acknowledged_and_is_open_until_its_replay() {
    let mut script = Script::start_with(1, false, |_| {});
    let batch = send_batch(&mut script);
    announce(&mut script);
    assert!(script.finish(batch).is_unknown());
    assert_eq!(open_partitions(&mut script), 2);

    script.run_for(40 * SECOND_US);
    assert_eq!(open_partitions(&mut script), 0);
    assert_eq!(script.cluster.rows(BATCHES).unwrap().len(), 2);
}

#[test]
fn a_proposal_in_flight_is_not_acknowledged_and_is_open_until_its_commit() {
    for is_cut_off in [false, true] {
        let mut script = Script::start_with(1, false, |_| {});
        let write = script.propose();
        announce(&mut script);
        if is_cut_off {
            script.isolate(script.leader);
        }
        assert!(script.finish(write).is_unknown());
        script.run_for(SECOND_US);
        assert_eq!(open_partitions(&mut script), usize::from(is_cut_off));

        script.mend();
        script.read(script.leader);
        script.run_for(SECOND_US);
        assert_eq!(open_partitions(&mut script), 0);
    }
}

/// Gives the table of partition 1 a lateness of 200 seconds, which is enough for a plain write with an old timestamp.
fn with_longer_lateness(state: &mut ClusterState) {
    let mut table = tables::definition(1);
    table.options.lateness_s = 200;
    for entry in [table_drop(1), Entry::CreateTable { id: TableId(Uuid::from_u128(200)), table }] {
        *state = applied(state, &entry).0;
    }
}

/// Announces an undo of that table.
fn announce_old_rows(script: &mut Script, removed: Stamp, newest: Option<Timestamp>) {
    let old = OldTimestamps { others: newest, ahead: BTreeMap::new() };
    let notice = UndoNotice { undo: UNDO, old_through: Some(removed), old, until: NEVER };
    let table = tables::id(&script.cluster.nodes[0].state, 1);
    commit(script, &Entry::UndoAnnounced([(table, notice)].into()));
}

/// The plain write comes after the read of the conditional one, with the lowest timestamp that the undo accepts.
#[test]
fn a_conditional_write_deletes_the_old_row_and_no_write_that_the_undo_accepts() {
    for (age_s, is_surveyed) in [(120, true), (5, true), (5, false)] {
        let mut script = Script::start_with(1, false, with_longer_lateness);
        let now_us = script.cluster.nodes[0].wall_us(&script.cluster.sim);
        let newest = Timestamp(now_us - age_s * 1_000_000);
        let removed = Stamp(newest.0 + 1_000_000);
        announce_old_rows(&mut script, removed, None);
        if is_surveyed {
            announce_old_rows(&mut script, removed, Some(newest));
        }

        let change = Change::Update { set: [Some(1), None, None], append: None };
        let claim = Request::Write(1, Write { condition: Condition::NotExists, change });
        let number = script.retry(|script| script.send(0, claim.clone()));
        assert!(script.finish(number).result().unwrap().written.is_some());

        let change = Change::Update { set: [None, Some(2), None], append: None };
        let cluster = &mut script.cluster;
        let number = cluster.nodes[0].write_plainly(&mut cluster.sim, 1, &change, Some(Timestamp(newest.0 + 1)));
        assert!(script.finish(number).result().is_some());

        let number = script.retry(|script| script.send(0, Request::Read(1)));
        let row = tables::row_of(&script.finish(number).result().unwrap().page);
        assert_eq!(row.columns, [Some(1), Some(2), None], "{age_s} s, surveyed: {is_surveyed}");

        // A backdated deletion must not be purged before all replicas have it.
        let node = &script.cluster.nodes[0];
        let deletion = node.stored_row(1).unwrap().deletion.map(|deletion| deletion.timestamp);
        assert_eq!(deletion, is_surveyed.then_some(newest));
        assert_eq!(node.state.suspended(tables::id(&node.state, 1)).is_some(), age_s > 100);
    }
}
