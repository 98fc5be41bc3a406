//! Scripted scenarios for the read that runs beside a prepare. They delay or drop single requests between nodes.

use trefoil_cluster::coordinator::Consistency;
use trefoil_cluster::requests::ReadRequest;
use trefoil_model::Stamp;
use trefoil_model::codec::CheckedRecord;

use super::calls::Request;
use super::script::{SECOND_US, Script, each_timing};
use super::tables;
use crate::event::{Event, Message, Work};
use crate::linearizability::{Change, Condition, Write};
use crate::scheduler::EPOCH_US;

/// Longer than any one step of a round, with its sync.
const STEP_US: u64 = SECOND_US / 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Prepare,
    Read,
    Accept,
    Commit,
}

/// The receiver and the kind of a request. The tests send their calls to the leader, so none is forwarded.
fn request_of(event: &Event) -> Option<(usize, Kind)> {
    let Event::Deliver { to, message: Message::Request { work, .. }, .. } = event else { return None };
    let kind = match work {
        Work::Serial(_) => Kind::Prepare,
        Work::Read(..) => Kind::Read,
        Work::Write(record) if CheckedRecord::trusted(record.clone()).unwrap().table().is_internal() => Kind::Accept,
        Work::Write(_) => Kind::Commit,
        _ => return None,
    };
    Some((*to, kind))
}

/// Runs for a time, and returns the requests that `selects` picks instead of delivering them.
fn hold(script: &mut Script, duration_us: u64, selects: impl Fn(usize, Kind) -> bool) -> Vec<Event> {
    let (until_us, mut held) = (script.cluster.sim.now_us + duration_us, Vec::new());
    // This event does nothing here, but stops the clock at the right time.
    script.cluster.sim.at(until_us, Event::Trouble);
    while script.cluster.sim.now_us < until_us {
        let event = script.cluster.sim.next().unwrap();
        match request_of(&event) {
            Some((to, kind)) if selects(to, kind) => held.push(event),
            _ => script.cluster.happen(event),
        }
    }
    held
}

fn deliver(script: &mut Script, held: Vec<Event>) {
    held.into_iter().for_each(|event| script.cluster.happen(event));
}

/// Runs a call to its successful end. Returns the requests of each of its round trips.
fn round_trips(script: &mut Script, call: usize) -> Vec<Vec<Kind>> {
    let mut trips = Vec::new();
    loop {
        let held = hold(script, STEP_US, |_, _| true);
        if held.is_empty() {
            assert!(script.finish(call).result().is_some());
            return trips;
        }
        trips.push(held.iter().filter_map(request_of).map(|(_, kind)| kind).collect());
        deliver(script, held);
    }
}

/// Leaves one follower, so that no read can speculate, and lets one page hold the row.
fn keep_one_follower(script: &mut Script) {
    script.cluster.sim.shape.page_bytes_max = 100_000;
    script.isolate(script.others[1]);
    script.run_for(5_000);
}

fn list_of(script: &mut Script, read: usize) -> Vec<u64> {
    tables::row_of(&script.finish(read).result().unwrap().page).list
}

#[test]
fn a_write_takes_three_round_trips_and_any_other_operation_two() {
    each_timing(4, false, |script| {
        keep_one_follower(script);
        let all = [vec![Kind::Prepare, Kind::Read], vec![Kind::Accept], vec![Kind::Commit]];
        let call = script.write(script.leader, Condition::Exists);
        assert_eq!(round_trips(script, call), all);
        let call = script.send(script.leader, Request::Read(0));
        assert_eq!(round_trips(script, call), all[..2]);
        let call = script.write(script.leader, Condition::NotExists);
        assert_eq!(round_trips(script, call), all[..2], "a failed condition");
        let call = script.write(script.leader, Condition::Exists);
        assert_eq!(round_trips(script, call), all, "after an empty proposal");
    });
}

#[test]
fn a_new_leader_reads_early_once_the_last_proposal_is_reconciled() {
    each_timing(2, false, |script| {
        script.run_for(30 * SECOND_US);
        script.cluster.sim.shape.page_bytes_max = 100_000;
        script.isolate(script.leader);
        script.run_for(5_000);
        let call = script.send(script.others[0], Request::Read(0));
        assert_eq!(round_trips(script, call), [vec![Kind::Prepare, Kind::Read], vec![Kind::Accept]]);
    });
}

/// Between the leader's read and its prepare, a rival with lower ballots commits a write. If the rival then reads, the
/// prepare finds only an empty proposal, which is settled.
#[test]
fn a_commit_between_the_read_and_the_prepare_is_not_missed() {
    for is_hidden in [false, true] {
        each_timing(4, false, |script| {
            let (leader, rival) = (script.leader, script.others[0]);
            script.run_for(20 * SECOND_US);
            script.cluster.isolate(leader, &[rival]);
            script.run_for(5_000);
            let unclaimed = Condition::Equals(0, Some(0));
            let number = Some(script.cluster.sim.serial.calls.all.len() as u64);
            let change = Change::Update { set: [number, None, None], append: number };
            let claim = Request::Write(0, Write { condition: unclaimed, change });
            let observed = Stamp(EPOCH_US + (script.cluster.sim.now_us + 4 * STEP_US) as i64);
            let cluster = &mut script.cluster;
            let ahead = |read: ReadRequest| ReadRequest { observed, ..read };
            let late = cluster.nodes[leader].call_with(&mut cluster.sim, claim, Consistency::Quorum, ahead);
            let prepares = hold(script, STEP_US / 2, |_, kind| kind == Kind::Prepare);
            assert_eq!(prepares.len(), 1);

            let first = script.write(rival, unclaimed);
            assert!(script.finish(first).result().unwrap().written.is_some());
            if is_hidden {
                script.read(rival);
            }
            deliver(script, prepares);
            assert!(script.finish(late).result().unwrap().written.is_none());
            assert_eq!(script.read(leader).list, [0, first as u64]);
        });
    }
}

/// The write is chosen, but only its leader has the commit, and the next leader has not even the proposal. That one's
/// early read ends either before the promises, or after its round has gone on.
#[test]
fn an_unfinished_proposal_voids_the_early_read() {
    for is_slow in [false, true] {
        each_timing(2, false, |script| {
            let next = script.others[0];
            script.run_for(30 * SECOND_US);
            let write = script.write(script.leader, Condition::Exists);
            hold(script, 2 * STEP_US, |to, kind| kind == Kind::Commit || (kind == Kind::Accept && to == next));
            script.isolate(script.leader);
            script.run_for(5_000);
            let read = script.send(next, Request::Read(0));
            let delayed = if is_slow { Kind::Read } else { Kind::Prepare };
            let held = hold(script, 2 * STEP_US, |_, kind| kind == delayed);
            assert_eq!(held.len(), 1 + usize::from(is_slow), "each ballot has an early read");
            deliver(script, held);
            assert_eq!(list_of(script, read), [0, write as u64]);
        });
    }
}

#[test]
fn replicas_that_differ_are_repaired_only_after_the_promises() {
    let repairs = |script: &Script| script.cluster.sim.tally.get("read repairs").copied().unwrap_or(0);
    for delayed in [Kind::Prepare, Kind::Read] {
        each_timing(2, false, |script| {
            let [current, stale] = script.others;
            let write = script.write(script.leader, Condition::Exists);
            hold(script, 2 * STEP_US, |to, kind| kind == Kind::Commit && to == stale);
            assert!(script.finish(write).result().is_some());
            script.isolate(current);
            script.run_for(5_000);
            let (before, read) = (repairs(script), script.send(script.leader, Request::Read(0)));
            let held = hold(script, STEP_US, |_, kind| kind == delayed);
            assert_eq!(repairs(script), before);
            deliver(script, held);
            assert_eq!(list_of(script, read), [0, write as u64]);
            assert!(repairs(script) > before);
        });
    }
}

/// In that time, a proposal that the read has missed might be committed, reconciled and purged.
#[test]
fn late_promises_void_the_early_read() {
    each_timing(2, false, |script| {
        keep_one_follower(script);
        let call = script.send(script.leader, Request::Read(0));
        let prepares = hold(script, 6 * STEP_US, |_, kind| kind == Kind::Prepare);
        deliver(script, prepares);
        assert_eq!(round_trips(script, call), [[Kind::Read], [Kind::Accept]]);
    });
}
