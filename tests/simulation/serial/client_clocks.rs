//! Plain writes from clocks that are off, beside conditional writes that some replicas have missed.

use std::cell::Cell;

use trefoil_model::Timestamp;

use super::purging::with_lateness;
use super::script::{SECOND_US, Script};
use crate::faults::Fault;
use crate::linearizability::{Change, Condition, Row};
use crate::scheduler::EPOCH_US;

fn each_timing(test: impl Fn(&mut Script)) {
    for seed in 1..=6 {
        let mut script = with_lateness(seed, 0, 600);
        test(&mut script);
        assert_eq!(script.cluster.sim.failure, None);
    }
}

fn clock(script: &Script, offset_us: i64) -> Timestamp {
    Timestamp(EPOCH_US + script.cluster.sim.now_us as i64 + offset_us)
}

/// Returns the timestamp of a conditional write that must be applied.
fn apply(script: &mut Script, condition: Condition) -> Timestamp {
    let number = script.retry(|script| script.write(script.leader, condition));
    script.finish(number).result().unwrap().written.as_ref().expect("the condition holds").timestamp
}

/// Returns whether the deletion is acknowledged.
fn delete(script: &mut Script, node: usize, clock: Timestamp) -> bool {
    let number = script.cluster.nodes[node].delete_by_clock(&mut script.cluster.sim, clock);
    script.finish(number).result().is_some()
}

#[test]
fn a_lagging_deletion_wins_through_a_replica_that_has_missed_the_commit() {
    let acknowledged = Cell::new(0);
    each_timing(|script| {
        let absent = script.others[1];
        // Its links stay open, so that it can coordinate at once.
        for peer in [script.leader, script.others[0]] {
            script.cluster.sim.network.cut(peer, absent);
        }
        let applied = apply(script, Condition::Exists);
        script.mend();

        // On a slow network the deletion is too late to be raised, but no acknowledged one is lost.
        if delete(script, absent, Timestamp(applied.0 - 1)) {
            assert_eq!(script.read(script.leader), Row::default());
            acknowledged.update(|count| count + 1);
        }
    });
    assert_ne!(acknowledged.get(), 0);
}

#[test]
fn a_lagging_deletion_is_raised_and_its_retry_is_not() {
    each_timing(|script| {
        let released = Timestamp(apply(script, Condition::Exists).0 - 1);
        assert!(delete(script, script.others[0], released));
        apply(script, Condition::NotExists);

        assert!(!delete(script, script.others[1], released));
        // The batch is replayed, which must not raise it either.
        script.run_for(30 * SECOND_US);
        assert_eq!(script.read(script.leader).list.len(), 1);
    });
}

#[test]
fn restarted_replicas_acknowledge_no_deletion_under_a_commit_that_they_have_forgotten() {
    each_timing(|script| {
        let applied = apply(script, Condition::Exists);
        (0..3).for_each(|node| script.stop(node));
        (0..3).for_each(|node| script.cluster.on_fault(Fault::Return(node)));
        script.run_until(|cluster| cluster.nodes.iter().all(|node| node.process.is_some()));
        script.read(script.leader);

        assert!(!delete(script, script.leader, Timestamp(applied.0 - 1)));
        // A node starts up to half a second before its persisted clock bound, which stands in for its marks.
        script.run_for(SECOND_US);
        assert!(delete(script, script.leader, clock(script, 0)));
    });
}

#[test]
fn a_claim_takes_effect_after_a_deletion_from_a_clock_that_is_ahead() {
    each_timing(|script| {
        assert!(delete(script, script.others[0], clock(script, 600_000)));
        apply(script, Condition::NotExists);
        assert_eq!(script.read(script.leader).list.len(), 1);
    });
}

#[test]
fn a_leader_learns_of_a_future_deletion_that_it_has_missed() {
    each_timing(|script| {
        script.isolate(script.leader);
        let node = script.others[0];
        let future = clock(script, 3_600 * SECOND_US as i64);
        let future_deletion = |script: &mut Script| {
            script.cluster.nodes[node].write_plainly(&mut script.cluster.sim, 0, &Change::Delete, Some(future))
        };
        script.retry(future_deletion);
        script.mend();

        for _ in 0..5 {
            let number = script.write(script.leader, Condition::NotExists);
            assert!(script.finish(number).result().is_none());
            script.run_for(SECOND_US / 5);
        }
    });
}
