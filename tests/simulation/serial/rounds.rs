//! Scripted scenarios for operations that share a round, and for acceptor state across restarts and moves.

use trefoil_cluster::coordinator::Consistency;
use trefoil_cluster::requests::{Effect, Failure, ReadRequest};
use trefoil_model::codec::varint::{put_varint, put_zigzag};
use trefoil_model::{Instant, Stamp};

use super::calls::Request;
use super::script::{SECOND_US, Script, each_timing};
use super::tables;
use crate::event::{Return, Work};
use crate::faults::Fault;
use crate::linearizability::{Change, Condition, Write};

fn count(script: &Script, event: &str) -> u64 {
    script.cluster.sim.tally.get(event).copied().unwrap_or(0)
}

fn next_number(script: &Script) -> u64 {
    script.cluster.sim.serial.calls.all.len() as u64
}

/// Starts a write on the leader that applies if the row exists.
fn write_with(script: &mut Script, adjust: impl FnOnce(ReadRequest) -> ReadRequest) -> usize {
    let number = Some(next_number(script));
    let write =
        Write { condition: Condition::Exists, change: Change::Update { set: [number, None, None], append: number } };
    let cluster = &mut script.cluster;
    cluster.nodes[script.leader].call_with(&mut cluster.sim, Request::Write(0, write), Consistency::Quorum, adjust)
}

/// The list that a serial read returns.
fn list_of(script: &mut Script, read: usize) -> Vec<usize> {
    tables::row_of(&script.finish(read).result().unwrap().page).list.into_iter().map(|value| value as usize).collect()
}

#[test]
fn a_read_does_not_overtake_a_queued_write() {
    each_timing(2, false, |script| {
        let running = script.write(script.leader, Condition::Exists);
        script.send(script.leader, Request::Read(0));
        let queued = script.write(script.leader, Condition::Exists);
        let read = script.send(script.leader, Request::Read(0));
        assert_eq!(list_of(script, read), [0, running, queued]);
    });
}

/// A round evaluates only one write whose read has a limit, and postpones the others.
#[test]
fn postponed_writes_do_not_overtake_an_older_operation() {
    each_timing(2, false, |script| {
        let limited = |script: &mut Script| write_with(script, |read| ReadRequest { limit: Some(1), ..read });
        let [running, queued] = [limited(script), limited(script)];
        let read = script.send(script.leader, Request::Read(0));
        let later = [limited(script), limited(script)];
        assert_eq!(list_of(script, read), [0, running, queued]);
        assert!(later.into_iter().all(|call| script.finish(call).result().unwrap().written.is_some()));
    });
}

#[test]
fn a_write_follows_its_observed_timestamp_although_another_of_its_round_is_not_credible() {
    each_timing(2, false, |script| {
        let ahead = Stamp(crate::scheduler::EPOCH_US + (script.cluster.sim.now_us + SECOND_US / 5) as i64);
        let calls = [Stamp(0), Stamp(i64::MAX), ahead]
            .map(|observed| write_with(script, |read| ReadRequest { observed, ..read }));
        assert!(script.finish(calls[2]).result().unwrap().written.as_ref().unwrap().timestamp.0 > ahead.0);
    });
}

#[test]
fn queued_writes_share_a_round_and_see_their_predecessors() {
    each_timing(4, false, |script| {
        let first = next_number(script);
        script.write(script.leader, Condition::Exists);
        // Each write expects the value of the one before.
        (first..first + 99).for_each(|before| _ = script.write(script.leader, Condition::Equals(0, Some(before))));
        let stamps: Vec<_> = (first..first + 100)
            .map(|number| script.finish(number as usize).result().unwrap().written.clone().unwrap())
            .collect();
        assert!(stamps.is_sorted_by(|a, b| a.timestamp < b.timestamp));
        assert!(stamps[1..].iter().all(|written| written.stamp == stamps[1].stamp), "one commit has all but the first");
        assert_eq!(script.read(script.others[0]).list[1..], (first..first + 100).collect::<Vec<_>>());
    });
}

#[test]
fn a_round_can_delete_a_row_and_insert_it_again() {
    each_timing(2, false, |script| {
        script.write(script.leader, Condition::Exists);
        script.send(script.leader, Request::Write(0, Write { condition: Condition::Exists, change: Change::Delete }));
        let calls = [Condition::Exists, Condition::NotExists, Condition::NotExists]
            .map(|condition| script.write(script.leader, condition));
        assert_eq!(calls.map(|call| script.finish(call).result().unwrap().written.is_some()), [false, true, false]);
        assert_eq!(script.read(script.others[0]).list, [calls[1] as u64]);
    });
}

/// A rejection may rest on a write that is never chosen, so it must not be answered.
#[test]
fn a_round_that_loses_its_quorum_fails_its_writes_as_unknown_and_its_rejections_as_not_applied() {
    each_timing(4, false, |script| {
        let first = script.write(script.leader, Condition::Exists) as u64;
        let [winner, loser] = [(); 2].map(|()| script.write(script.leader, Condition::Equals(0, Some(first))));
        script.run_until(|cluster| cluster.sim.serial.calls.all[winner].leader.is_some());
        script.isolate(script.leader);
        assert!(script.finish(winner).is_unknown());
        assert!(matches!(script.finish(loser).end, Some((_, Err(Failure { effect: Effect::NotApplied, .. })))));
    });
}

#[test]
fn an_early_deadline_ends_only_its_own_operation() {
    each_timing(4, false, |script| {
        script.write(script.leader, Condition::Exists);
        let [patient, hasty] = [SECOND_US, SECOND_US / 4].map(|timeout_us| {
            let deadline = Instant(script.cluster.sim.now_us + timeout_us);
            write_with(script, |read| ReadRequest { deadline, ..read })
        });
        script.run_until(|cluster| cluster.sim.serial.calls.all[hasty].leader.is_some());
        for node in script.others {
            script.cluster.nodes[node].running().log.hangs_until_us = script.cluster.sim.now_us + SECOND_US / 2;
        }
        let call = script.finish(hasty);
        assert!(call.is_unknown() && call.end.as_ref().unwrap().0 < call.began_us + SECOND_US / 3, "{call:?}");
        assert!(script.finish(patient).result().unwrap().written.is_some());
    });
}

/// The replica may have promised a later ballot than this one, and has kept no record of it.
#[test]
fn a_restarted_replica_refuses_a_ballot_from_before_its_restart() {
    each_timing(2, false, |script| {
        let (replica, written) = (script.others[0], script.finish(0).result().unwrap().written.clone().unwrap());
        script.stop(replica);
        script.resume(replica);
        script.run_for(5 * SECOND_US);
        let (before, state) = (count(script, "prepares preempted"), script.cluster.nodes[replica].state.clone());
        // A prepare of partition 0, as docs/formats.md has it.
        let mut message = Vec::new();
        put_varint(&mut message, state.epoch().generation.into());
        put_varint(&mut message, state.epoch().index);
        message.extend([&[1], &tables::id(&state, 0).0.as_bytes()[..], &[1, 0]].concat());
        put_zigzag(&mut message, written.stamp.0);
        let placement = state.ring().placement(state.ring().vnode_bits().vnode(tables::key(0).token()));
        let peer = (script.leader, Return { run: u64::MAX, id: 0 });
        let cluster = &mut script.cluster;
        cluster.nodes[replica].serve(&mut cluster.sim, peer, placement, SECOND_US, Work::Serial(message.into()));
        assert_eq!(count(script, "prepares preempted"), before + 1);
    });
}

#[test]
fn a_write_to_a_periodic_table_survives_a_power_loss_on_the_followers() {
    each_timing(8, false, |script| {
        let change = Change::Update { set: [Some(1), None, None], append: None };
        let number = script.send(0, Request::Write(1, Write { condition: Condition::NotExists, change }));
        let leader = script.finish(number).leader.unwrap();
        // Without the leader, the others cannot fetch what they have lost.
        script.stop(leader);
        let others = [1, 2].map(|step| (leader + step) % 3);
        others.into_iter().for_each(|node| script.cluster.on_fault(Fault::PowerLoss(node)));
        script.run_until(|cluster| others.iter().all(|node| cluster.nodes[*node].process.is_some()));
        let table = tables::id(script.cluster.sim.metadata.latest(), 1);
        let has_row = |node: usize| {
            let store = &script.cluster.nodes[node].process.as_ref().unwrap().store;
            store.flush(None).unwrap();
            store.live_files().iter().any(|(file, _)| file.table == table)
        };
        assert!(others.into_iter().any(has_row));
    });
}

#[test]
fn new_replicas_receive_the_proposals_of_their_vnodes() {
    each_timing(2, true, |script| {
        script.replace_all_replicas();
        script.run_until(|cluster| !trefoil_cluster::topology::Driver::has_work(cluster.sim.metadata.latest()));
        let holders = (3..6).filter(|node| !script.cluster.proposals(*node).is_empty());
        assert_eq!(holders.count(), 3);
    });
}
