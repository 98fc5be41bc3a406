//! Bugs that Cassandra and ScyllaDB have had in conditional writes and logged batches, each as a scripted scenario.
//! Besides its own assertions, every run must have a linearizable history.

use trefoil_cluster::topology::Driver;
use trefoil_meta::metadata::Entry;
use trefoil_model::{TableId, TruncateTable};
use trefoil_storage::compaction::Unpaced;
use uuid::Uuid;

use super::calls::Request;
use super::script::{SECOND_US, Script, each_timing};
use super::tables::{BATCHES, TABLES};
use crate::linearizability::{Condition, Row};
use crate::scheduler::EPOCH_US;

/// Leaves a proposal that only the leader has accepted. The leader stays cut off.
fn strand_proposal(script: &mut Script) -> usize {
    // Until the first write is settled, the next leader would propose it again, which also supersedes this one.
    script.run_for(20 * SECOND_US);
    let number = script.propose();
    script.isolate(script.leader);
    assert!(script.finish(number).is_unknown());
    number
}

/// Reads from the leader and one other replica.
fn read_with_leader(script: &mut Script) -> Row {
    script.isolate(script.others[1]);
    script.read(script.leader)
}

/// CASSANDRA-12126, scylladb#6299.
#[test]
fn a_write_that_a_serial_read_missed_never_appears() {
    each_timing(4, false, |script| {
        strand_proposal(script);
        assert_eq!(script.read(script.others[0]).list, [0]);
        assert_eq!(read_with_leader(script).list, [0]);
    });
}

/// The same bug, with a failed condition in place of the read.
#[test]
fn a_write_that_a_failed_condition_missed_never_appears() {
    each_timing(4, false, |script| {
        let stranded = Some(strand_proposal(script) as u64);
        let rejected = script.retry(|script| script.write(script.others[0], Condition::Equals(0, stranded)));
        assert!(script.finish(rejected).result().unwrap().written.is_none());
        assert_eq!(read_with_leader(script).list, [0]);
    });
}

/// CASSANDRA-6013. One follower may have accepted the proposal, and finishes it while the leader still tries.
#[test]
fn a_write_that_another_leader_finished_is_not_reported_as_not_applied() {
    each_timing(16, false, |script| {
        let first = script.propose();
        script.run_briefly();
        script.isolate(script.leader);
        script.run_for(5_000);
        let second = script.write(script.others[0], Condition::Exists);
        script.finish(second);
        script.mend();
        let call = script.finish(first);
        let may_appear = call.is_unknown() || call.result().is_some_and(|result| result.written.is_some());
        let times = script.read(script.leader).list.iter().filter(|value| **value == first as u64).count();
        assert!(times <= usize::from(may_appear), "the write appears {times} times");
    });
}

/// CASSANDRA-15350, scylladb#7258, scylladb#5598.
#[test]
fn losing_the_quorum_after_the_proposal_gives_an_unknown_outcome() {
    each_timing(16, false, |script| {
        let number = script.propose();
        script.run_briefly();
        script.others.into_iter().for_each(|node| script.stop(node));
        let call = script.finish(number);
        assert!(call.is_unknown() || call.result().is_some_and(|result| result.written.is_some()), "{call:?}");
        script.others.into_iter().for_each(|node| script.resume(node));
        assert_eq!(script.read(script.others[0]), read_with_leader(script));
    });
}

/// CASSANDRA-11991.
#[test]
fn a_leader_an_hour_ahead_does_not_advance_other_clocks() {
    each_timing(2, false, |script| {
        script.cluster.nodes[script.leader].skew_us = 3_600 * SECOND_US as i64;
        script.run_for(SECOND_US);
        let number = script.write(script.leader, Condition::Exists);
        assert!(script.finish(number).result().is_none());
        // The simulated host does not detect wrong clocks, so the test fences the node.
        script.stop(script.leader);
        let number = script.retry(|script| script.write(script.others[0], Condition::Exists));
        let limit_us = EPOCH_US + (script.cluster.sim.now_us + SECOND_US) as i64;
        assert!(script.finish(number).result().unwrap().written.as_ref().unwrap().timestamp.0 < limit_us);
        for node in script.others {
            assert!(script.cluster.nodes[node].running().stamper.seen().0 < limit_us);
        }
    });
}

/// CASSANDRA-9649. Simulated time stands still while the writes start.
#[test]
fn a_hundred_writes_in_one_microsecond_have_one_winner() {
    each_timing(2, false, |script| {
        let claim = |_| script.write(script.leader, Condition::Equals(0, Some(0)));
        let claims: Vec<usize> = (0..100).map(claim).collect();
        let is_winner = |number: &usize| script.finish(*number).result().is_some_and(|result| result.written.is_some());
        let winners: Vec<usize> = claims.into_iter().filter(is_winner).collect();
        assert_eq!(winners.len(), 1);
        assert_eq!(script.read(script.others[0]).list, [0, winners[0] as u64]);
    });
}

/// scylladb#7611, scylladb#7975.
#[test]
fn a_leader_with_a_slower_clock_writes_after_its_predecessor() {
    each_timing(4, false, |script| {
        script.cluster.nodes[script.leader].skew_us = 200_000;
        script.others.into_iter().for_each(|node| script.cluster.nodes[node].skew_us = -200_000);
        let first = script.retry(|script| script.write(script.leader, Condition::Exists)) as u64;
        script.stop(script.leader);
        script.run_for(5_000);
        let second = script.retry(|script| script.write(script.others[0], Condition::Exists)) as u64;
        assert_eq!(
            script.read(script.others[1]),
            Row { columns: [Some(second), None, None], list: vec![0, first, second] }
        );
    });
}

/// CASSANDRA-12043. The leader is away while the others compact, and all purge at different times afterwards.
#[test]
fn purging_proposals_at_different_times_changes_no_read() {
    each_timing(2, false, |script| {
        script.propose();
        script.run_briefly();
        script.stop(script.leader);
        script.run_for(90 * SECOND_US);
        script.others.into_iter().for_each(|node| compact(script, node));
        let seen = script.read(script.others[0]);
        script.resume(script.leader);
        for node in 0..3 {
            assert_eq!(read_with_leader(script), seen);
            script.mend();
            script.run_for(70 * SECOND_US);
            compact(script, node);
        }
        script.run_for(130 * SECOND_US);
        script.cluster.check_purged();
        assert_eq!(script.read(script.leader), seen);
    });
}

pub(super) fn compact(script: &mut Script, at: usize) {
    let (sim, node) = (&mut script.cluster.sim, &script.cluster.nodes[at]);
    let store = &node.process.as_ref().unwrap().store;
    store.flush(None).unwrap();
    sim.synced(at);
    for table in node.state.schema().stored_tables() {
        store.merger().compact_table(table.id, node.wall_us(sim) / 1_000_000, &Unpaced).unwrap();
    }
}

/// scylladb#5251, scylladb#7243. Every replica is replaced, while leaders are cut off within their rounds.
#[test]
fn proposals_move_with_their_partition() {
    each_timing(4, true, |script| {
        script.replace_all_replicas();
        for round in 0.. {
            assert!(round < 300, "the plan does not finish");
            if !Driver::has_work(script.cluster.sim.metadata.latest()) {
                break;
            }
            let number = script.write(round % 6, Condition::Exists);
            script.run_until(|cluster| {
                let call = &cluster.sim.serial.calls.all[number];
                call.leader.is_some() || call.end.is_some()
            });
            script.run_briefly();
            script.cluster.sim.serial.calls.all[number].leader.into_iter().for_each(|leader| script.isolate(leader));
            script.send((round + 1) % 6, Request::Read(0));
            script.run_for(SECOND_US / 10);
            script.mend();
            script.run_for(2 * SECOND_US);
        }
        assert!(script.read(3).list.len() > 1);
    });
}

/// CASSANDRA-6999, CASSANDRA-7538. A node that was down brings a proposal and a batch from before the truncation.
#[test]
fn truncated_rows_do_not_return() {
    each_timing(6, false, |script| {
        script.propose();
        script.send(script.leader, Request::Batch(vec![(BATCHES, 0), (BATCHES, 1), (BATCHES, 2)]));
        script.run_briefly();
        script.stop(script.leader);
        for (number, (keyspace, name, ..)) in [(200, TABLES[0]), (201, TABLES[BATCHES])] {
            let table = TruncateTable { keyspace: keyspace.to_owned(), name: name.to_owned() };
            script.cluster.sim.propose(&Entry::TruncateTable { id: TableId(Uuid::from_u128(number)), table });
        }
        script.run_for(6 * SECOND_US);
        script.resume(script.leader);
        script.run_for(30 * SECOND_US);
        // The model knows no truncation.
        script.cluster.sim.serial.calls.all.clear();
        assert_eq!(read_with_leader(script), Row::default());
        assert_eq!([script.cluster.rows(0), script.cluster.rows(BATCHES)], [Ok(Vec::new()), Ok(Vec::new())]);
    });
}

#[test]
fn a_batch_whose_coordinator_dies_is_applied_whole_or_not_at_all() {
    each_timing(12, false, |script| {
        script
            .send(script.leader, Request::Batch(vec![(BATCHES, 0), (BATCHES + 1, 1), (BATCHES, 2), (BATCHES + 1, 3)]));
        script.run_briefly();
        script.stop(script.leader);
        script.run_for(10 * SECOND_US);
        script.resume(script.leader);
        script.run_for(30 * SECOND_US);
        assert_eq!(script.cluster.check_batches(), Ok(()));
    });
}
