//! Proposals and batches that stay open for longer than their table's lateness.

use trefoil_cluster::repair::BatchHold;
use trefoil_meta::metadata::Entry;
use trefoil_model::{AlterTable, Instant, OptionChanges, PurgeBy, Stamp};

use super::calls::Request;
use super::known_bugs::compact;
use super::script::{SECOND_US, Script};
use super::tables::{self, BATCHES, TABLES};
use crate::linearizability::{Change, Condition, Row, Write};
use crate::scheduler::EPOCH_US;
use crate::shape::node_id;

/// Odd seeds purge the table by timestamp, and even ones by deletion time.
pub fn with_lateness(seed: u64, table: usize, lateness_s: u32) -> Script {
    let mut script = Script::start_with(seed, false, |_| {});
    let purge_by = seed.is_multiple_of(2).then_some(PurgeBy::DeletionTime);
    let set = OptionChanges { lateness_s: Some(lateness_s), purge_by, ..OptionChanges::default() };
    let (keyspace, name) = (TABLES[table].0.to_owned(), TABLES[table].1.to_owned());
    script.cluster.sim.propose(&Entry::from(AlterTable { keyspace, name, set, ..AlterTable::default() }));
    script.run_for(10 * SECOND_US);

    let sim = &mut script.cluster.sim;
    let (epoch, at) = (sim.metadata.latest().epoch(), Stamp(EPOCH_US + sim.now_us as i64));
    (0..3).for_each(|node| sim.propose(&Entry::PurgeRuleConfirmed { node: node_id(node), epoch, at }));
    script.run_for(10 * SECOND_US);
    script
}

#[test]
fn a_late_conditional_deletion_is_kept_until_every_replica_has_it() {
    for seed in 1..=4 {
        let mut script = with_lateness(seed, 0, 1);
        let (leader, [second, absent]) = (script.leader, script.others);
        let number =
            script.send(leader, Request::Write(0, Write { condition: Condition::Exists, change: Change::Delete }));
        script.run_until(|cluster| cluster.sim.serial.calls.all[number].leader.is_some());
        let proposed_us = script.cluster.sim.now_us;
        script.isolate(leader);
        assert!(script.finish(number).is_unknown());
        script.mend();

        // The watermark passes the deletion's timestamp, and stops before the proposal is settled.
        script.run_for(proposed_us + 12 * SECOND_US - script.cluster.sim.now_us);
        script.stop(absent);
        assert_eq!(script.read(leader), Row::default());
        script.run_for(30 * SECOND_US);
        for node in [leader, second] {
            compact(&mut script, node);
            let deletion = script.stored(node).and_then(|row| row.deletion).expect("the tombstone is purged");
            let view = tables::view(&script.cluster.nodes[node], 0);
            let slice = (view.keyspace.id, view.state.ring().vnode_bits().vnode(tables::key(0).token()));
            let purged = script.cluster.nodes[node].running().exchange.purged(slice);
            assert!(purged.0 - deletion.timestamp.0 > SECOND_US as i64, "the lateness alone has kept it");
        }

        script.resume(absent);
        script.run_for(100 * SECOND_US);
        for node in 0..3 {
            compact(&mut script, node);
            assert_eq!(script.stored(node), None);
        }
    }
}

#[test]
fn a_write_is_not_committed_again_after_its_deletion_was_purged() {
    let mut script = with_lateness(1, 0, 60);
    let (leader, [second, absent]) = (script.leader, script.others);
    script.stop(absent);
    script.retry(|script| script.write(leader, Condition::Exists));
    script.retry(|script| script.cluster.nodes[leader].delete(&mut script.cluster.sim));
    // The leader forgets that it has committed the write.
    script.stop(leader);
    script.resume(leader);
    script.run_for(90 * SECOND_US);

    // It proposes the write again, and fails.
    let adopted = script.cluster.sim.tally.get("proposals adopted").copied();
    let number = script.send(leader, Request::Read(0));
    script.run_until(|cluster| cluster.sim.tally.get("proposals adopted").copied() > adopted);
    let adopted_us = script.cluster.sim.now_us;
    script.isolate(leader);
    assert!(script.finish(number).result().is_none());
    script.mend();

    // The watermark passes the deletion, and stops before the second ballot is settled.
    script.resume(absent);
    script.run_for(2 * SECOND_US);
    // Another keyspace has only two replicas, so its batches would hold back purging.
    script.cluster.nodes.iter_mut().for_each(|node| node.running().batch_hold = BatchHold::default());
    script.run_for(adopted_us + 12_900_000 - script.cluster.sim.now_us);
    script.stop(absent);
    script.run_for(3 * SECOND_US);
    for node in [leader, second] {
        compact(&mut script, node);
        assert_eq!(script.stored(node), None, "the deletion is not purged");
    }

    let number = script.send(leader, Request::Read(0));
    let end = format!("{:?}", script.finish(number).end);
    assert_eq!(script.stored(leader), None);
    assert!(end.contains("might undo a purged deletion"), "{end}");

    script.resume(absent);
    assert_eq!(script.read(leader), Row::default());
}

#[test]
fn a_batch_is_completed_after_an_outage_that_outlasts_the_lateness() {
    for seed in 1..=4 {
        let mut script = with_lateness(seed, BATCHES, 60);
        let before = script.cluster.sim.tally["internal writes"];
        script.send(script.leader, Request::Batch(vec![(BATCHES, 0), (BATCHES + 1, 1), (BATCHES, 2)]));
        // The entry is on a quorum. The parts wait for both replicas of its copy in the other keyspace.
        script.run_until(|cluster| cluster.sim.tally["internal writes"] > before + 2);
        script.isolate(script.leader);
        script.stop(script.leader);
        script.stop(script.others[0]);
        script.run_for(100 * SECOND_US);

        script.mend();
        script.resume(script.leader);
        script.resume(script.others[0]);
        script.run_for(60 * SECOND_US);
        assert_eq!(script.cluster.sim.tally.get("parts of batches dropped"), None);
        assert_eq!(script.cluster.rows(BATCHES).unwrap().len(), 2);
        assert_eq!(script.cluster.check_batches(), Ok(()));
        script.run_until(|cluster| cluster.sim.metadata.latest().suspensions().suspended_tables().next().is_none());
    }
}

#[test]
fn a_missing_quorum_holds_back_purging_until_batches_could_be_replayed() {
    let script = Script::start_with(1, true, |_| {});
    let (state, mut hold) = (script.cluster.sim.metadata.latest(), BatchHold::default());
    // Node 3 is a spare.
    let (spare, quorum): (&[usize], &[usize]) = (&[3], &[0, 1]);
    for (second, down, is_held) in [
        (0, spare, false),
        (10, quorum, true),
        (40, quorum, true),
        (70, spare, true),
        (71, spare, false),
        (100, quorum, true),
        (9_000, quorum, true),
        (9_601, spare, false),
    ] {
        let held = hold.held(state, |node| down.iter().all(|at| node_id(*at) != node), Instant(second * SECOND_US));
        assert_eq!(held.len(), if is_held { state.schema().keyspaces().count() } else { 0 }, "at second {second}");
    }
}
