//! Conditional writes and logged batches that meet the announcement of an undo whose old rows would override them.

use std::collections::BTreeMap;

use trefoil_backup::restore::overlap::OpenWrites;
use trefoil_meta::metadata::{Entry, OldTimestamps, UndoNotice};
use trefoil_model::{Row, Stamp, Timestamp};
use uuid::Uuid;

use super::calls::Request;
use super::removals::commit;
use super::script::{SECOND_US, Script};
use super::tables::{self, BATCHES};
use crate::linearizability::{Change, Condition, Write};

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
    let slices =
        state.schema().keyspaces().flat_map(|keyspace| state.ring().vnodes().map(|vnode| (keyspace.id, vnode)));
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

/// Before the old rows are surveyed, the comparison is yet to come, and finds the claim.
#[test]
fn a_claim_is_refused_once_an_undo_may_have_compared_its_key() {
    for is_surveyed in [true, false] {
        let mut script = Script::start_with(1, false, |_| {});
        let removed = Stamp(script.cluster.nodes[0].wall_us(&script.cluster.sim) - 5_000_000);
        let table = tables::id(&script.cluster.nodes[0].state, 1);
        for others in [None, is_surveyed.then_some(removed.timestamp())] {
            let old = OldTimestamps { others, ahead: BTreeMap::new() };
            let notice = UndoNotice { undo: UNDO, old_through: Some(removed), old, until: NEVER };
            commit(&mut script, &Entry::UndoAnnounced([(table, notice)].into()));
        }
        script.retry(|script| script.send(0, Request::Read(1)));

        let change = Change::Update { set: [Some(1), None, None], append: None };
        let number = script.send(0, Request::Write(1, Write { condition: Condition::NotExists, change }));
        let call = script.finish(number);
        assert!(!call.is_unknown() && call.result().is_none() == is_surveyed, "{call:?}");

        script.run_for(SECOND_US);
        assert_eq!(script.cluster.nodes[0].stored_row(1).unwrap() == Row::default(), is_surveyed);
    }
}
