//! Each rule of the exchange by itself. What they are worth together is for `tests/received` to show.
#![allow(clippy::unwrap_used, reason = "tests")]

use super::*;
use crate::received::report::Report;
use crate::received::reported_state::IncarnationWatermarks;

const SLICE: Slice = (KeyspaceId(1), Vnode(7));
const START: Instant = Instant(1_000);

fn name(origin: u32, incarnation: u64, sequence: u64) -> MutationId {
    MutationId { origin: NodeId(origin), incarnation, sequence }
}

fn set(names: &[(u32, u64, u64)]) -> ReceivedSet {
    let mut set = ReceivedSet::default();
    names.iter().for_each(|(origin, incarnation, sequence)| {
        set.add(name(*origin, *incarnation, *sequence));
    });
    set
}

/// Nodes 1, 2, 3 with the slice placed under number 1; node n's run began at n.
fn three() -> Vec<Exchange> {
    let nodes = [1, 2, 3].map(NodeId);
    let mut all: Vec<_> =
        nodes.iter().map(|node| Exchange::new(*node, u64::from(node.0), Stamp(0), PURGE_AFTER_US)).collect();
    all.iter_mut().for_each(|exchange| exchange.place(SLICE, 1, &nodes, START));
    all
}

/// One report from a node to another, arrived.
fn send_report(all: &mut [Exchange], from: usize, to: usize) -> Taken {
    let report = all[from].report_for(NodeId(to as u32 + 1));
    let report = Report::decode(report.encode().into()).unwrap();
    all[to].on_report(NodeId(from as u32 + 1), report, START)
}

fn exchange_reports(all: &mut [Exchange]) {
    for from in 0..all.len() {
        (0..all.len()).filter(|to| *to != from).for_each(|to| {
            send_report(all, from, to);
        });
    }
}

fn close(all: &mut [Exchange], through: i64) {
    for exchange in all {
        exchange.publish(Stamp(through));
        exchange.close(Stamp(through));
    }
}

#[test]
fn equal_replicas_reconcile_with_the_slowest_promise_and_say_nothing_more() {
    let mut all = three();
    exchange_reports(&mut all);
    close(&mut all, 500);
    all[2].publish(Stamp(400));
    exchange_reports(&mut all);
    exchange_reports(&mut all);
    assert!(all.iter().all(|exchange| exchange.reconciled(SLICE) == Stamp(500)));
    let report = all[0].report_for(NodeId(2));
    assert!(report.slices.is_empty() && report.encode().len() <= 40, "{report:?}");
    // One replica is silent: it holds the others.
    close(&mut all[..2], 900);
    send_report(&mut all, 0, 1);
    send_report(&mut all, 1, 0);
    assert_eq!(all[0].reconciled(SLICE), Stamp(500));
}

#[test]
fn nobody_counts_who_was_not_heard() {
    let mut all = three();
    close(&mut all, 500);
    send_report(&mut all, 0, 1);
    assert_eq!(all[1].reconciled(SLICE), Stamp(0));
}

#[test]
fn a_name_holds_back_what_is_reconciled_until_all_have_it() {
    let mut all = three();
    exchange_reports(&mut all);
    close(&mut all, 500);
    exchange_reports(&mut all);
    let one = set(&[(1, 1, 1)]);
    all[0].own_changed(SLICE, &one, START);
    close(&mut all, 600);
    exchange_reports(&mut all);
    assert_eq!(all[1].reconciled(SLICE), Stamp(500), "what was equal before the name came");
    close(&mut all, 700);
    exchange_reports(&mut all);
    assert!(all[1].reconciled(SLICE) < Stamp(700));
    assert_eq!(all[1].missing_mutations(SLICE), [(NodeId(1), one.clone())]);
    assert_eq!(all[1].behind(0, START), [SLICE]);
    assert!(all[0].behind(0, START).is_empty() && all[0].missing_mutations(SLICE).is_empty());
    // The others get it, and the first has another meanwhile: all are never equal, yet what was told gets everywhere.
    let up_to = |last: u64| set(&(1..=last).map(|sequence| (1, 1, sequence)).collect::<Vec<_>>());
    for last in 2..5 {
        all[0].own_changed(SLICE, &up_to(last), START);
        all[1..].iter_mut().for_each(|exchange| exchange.own_changed(SLICE, &up_to(last - 1), START));
        close(&mut all, 1_000 * last as i64);
        exchange_reports(&mut all);
    }
    assert_eq!(all[1].reconciled(SLICE), Stamp(3_000));
}

#[test]
fn two_that_wait_for_each_other_know_what_they_lack() {
    let mut all = three();
    // Each lacks what the other has, and has all of what it is waiting for the other to get.
    for (node, other, names) in [(0, 1, [(1, 1, 1)]), (1, 0, [(2, 2, 1)])] {
        all[node].own_changed(SLICE, &set(&names), START);
        send_report(&mut all, other, node);
        send_report(&mut all, 2, node);
    }
    exchange_reports(&mut all);
    let later = START.plus_us(10);
    assert_eq!(all[0].behind(10, later), [SLICE]);
    assert_eq!(all[1].behind(10, later), [SLICE]);
    assert!(all[1].behind(11, later).is_empty());
}

#[test]
fn a_lost_report_is_made_good_by_the_next() {
    let mut all = three();
    all[0].own_changed(SLICE, &set(&[(1, 1, 1)]), START);
    let lost = all[0].report_for(NodeId(2));
    assert_eq!(send_report(&mut all, 0, 1), Taken::In(vec![SLICE]));
    assert_eq!(all[1].on_report(NodeId(1), lost, START), Taken::Old);
    assert_eq!(all[1].missing_mutations(SLICE).len(), 1);
    // Node 2 starts again and has nothing: it does not take in what builds on what it had, and gets all again.
    send_report(&mut all, 1, 0);
    all[0].report_for(NodeId(2));
    all[1] = Exchange::new(NodeId(2), 20, Stamp(0), PURGE_AFTER_US);
    all[1].place(SLICE, 1, &[1, 2, 3].map(NodeId), START);
    assert_eq!(send_report(&mut all, 0, 1), Taken::Gap);
    send_report(&mut all, 1, 0);
    assert_eq!(send_report(&mut all, 0, 1), Taken::In(vec![SLICE]));
    assert_eq!(all[1].missing_mutations(SLICE).len(), 1);
}

#[test]
fn what_is_told_counts_under_its_own_placement_only() {
    let mut all = three();
    exchange_reports(&mut all);
    let replicas = [1, 2, 3].map(NodeId);
    all[0].place(SLICE, 2, &replicas, START);
    close(&mut all, 500);
    exchange_reports(&mut all);
    exchange_reports(&mut all);
    assert!(all.iter().all(|exchange| exchange.reconciled(SLICE) < Stamp(500)));
    all[1].place(SLICE, 2, &replicas, START);
    all[2].place(SLICE, 2, &replicas, START);
    // The first told under the new number before the others knew it, and need not do so again.
    send_report(&mut all, 1, 2);
    send_report(&mut all, 2, 1);
    assert_eq!(all[1].reconciled(SLICE), Stamp(500));
}

#[test]
fn a_replica_that_is_rebuilt_holds_back_the_others() {
    let mut all = three();
    exchange_reports(&mut all);
    close(&mut all, 500);
    all[2].withdraw(SLICE, START);
    exchange_reports(&mut all);
    exchange_reports(&mut all);
    assert!(all[0].reconciled(SLICE) < Stamp(500));
    assert_eq!(all[0].status().next().unwrap().lacking, [(NodeId(2), Some(0)), (NodeId(3), None)]);
    all[2].rebuilt(SLICE, ReportedState::default(), Stamp(0), START);
    exchange_reports(&mut all);
    assert_eq!(all[0].reconciled(SLICE), Stamp(500));
}

#[test]
fn a_promise_lets_pass_what_is_here_or_told_and_nothing_else() {
    let mut all = three();
    exchange_reports(&mut all);
    close(&mut all, 500);
    exchange_reports(&mut all);
    let late = |exchange: &Exchange| exchange.arrival(SLICE, name(1, 1, 1), Stamp(500));
    assert_eq!(late(&all[0]), Arrival::Closed);
    assert_eq!(all[0].arrival(SLICE, name(1, 1, 1), Stamp(501)), Arrival::Apply);
    all[1].own_changed(SLICE, &set(&[(1, 1, 1)]), START);
    assert_eq!(late(&all[1]), Arrival::Apply);
    send_report(&mut all, 1, 0);
    assert_eq!(late(&all[0]), Arrival::Apply);
    assert_eq!(late(&all[2]), Arrival::Closed);
}

#[test]
fn deletions_may_go_ten_minutes_after_the_manifest_knows() {
    let mut all = three();
    exchange_reports(&mut all);
    close(&mut all, 500);
    exchange_reports(&mut all);
    let exchange = &mut all[0];
    let raised = exchange.raised();
    assert_eq!(raised, [(SLICE, Reconciled { through: Stamp(500), watermarks: IncarnationWatermarks::default() })]);
    exchange.saved(&raised, START);
    assert!(exchange.raised().is_empty());
    let ripe = START.plus_us(PURGE_AFTER_US);
    assert!(exchange.purgeable(&BTreeSet::new(), &BTreeSet::new(), Instant(ripe.0 - 1)).is_empty());
    exchange.pin(SLICE);
    assert!(exchange.purgeable(&BTreeSet::new(), &BTreeSet::new(), ripe).is_empty());
    exchange.unpin(SLICE);
    assert_eq!(exchange.purgeable(&BTreeSet::new(), &BTreeSet::new(), ripe), [(SLICE, Stamp(500))]);
    assert!(exchange.purgeable(&BTreeSet::new(), &BTreeSet::new(), ripe).is_empty());
    assert_eq!(exchange.arrival(SLICE, name(1, 1, 1), Stamp(500)), Arrival::Purged);
    exchange.own_changed(SLICE, &set(&[(1, 1, 1)]), START);
    assert_eq!(exchange.arrival(SLICE, name(1, 1, 1), Stamp(500)), Arrival::Received);
}

#[test]
fn a_keyspace_with_proposals_purges_only_once_all_replicas_have_the_late_commits() {
    let mut all = three();
    let step = |all: &mut [Exchange], number: u64| {
        exchange_reports(all);
        close(all, 500 * number as i64);
        exchange_reports(all);
        let (raised, now) = (all[0].raised(), START.plus_us(number * PURGE_AFTER_US));
        all[0].saved(&raised, now);
        all[0].purgeable(&BTreeSet::new(), &BTreeSet::from([SLICE.0]), now)
    };
    assert!(step(&mut all, 1).is_empty());

    let commit = set(&[(2, 2, 1)]);
    all[1].own_changed(SLICE, &commit, START);
    for number in 2..5 {
        assert!(step(&mut all, number).is_empty());
    }

    all.iter_mut().for_each(|exchange| exchange.own_changed(SLICE, &commit, START));
    assert_eq!(step(&mut all, 5), [(SLICE, Stamp(500))]);
}

#[test]
fn a_run_is_forgotten_by_one_after_the_other_and_nobody_misses_it() {
    let mut all = three();
    let both = set(&[(1, 1, 1), (1, 1, 3), (1, 90, 1)]);
    all.iter_mut().for_each(|exchange| exchange.own_changed(SLICE, &both, START));
    exchange_reports(&mut all);
    close(&mut all, 89);
    exchange_reports(&mut all);
    assert!(all[0].raised()[0].1.watermarks.is_empty(), "what is reconciled ends before the later run");
    close(&mut all, 500);
    exchange_reports(&mut all);
    let raised = all[0].raised();
    assert_eq!(raised[0].1.watermarks.of(NodeId(1)), 90);
    all[0].saved(&raised, START);
    all[0].own_changed(SLICE, &both, START);
    assert_eq!(all[0].report_for(NodeId(2)).slices[0].1.reported.as_ref().unwrap().set(), &set(&[(1, 90, 1)]));
    close(&mut all, 600);
    exchange_reports(&mut all);
    exchange_reports(&mut all);
    for exchange in &all {
        assert_eq!(exchange.reconciled(SLICE), Stamp(600));
        assert!(exchange.missing_mutations(SLICE).is_empty());
        assert_eq!(exchange.arrival(SLICE, name(1, 1, 2), Stamp(50)), Arrival::Closed);
    }
    assert_eq!(all[1].raised()[0].1.watermarks.of(NodeId(1)), 90);
}

#[test]
fn reports_do_not_grow_with_the_nodes_that_have_retired() {
    let report_bytes = [10, 100].map(|retired: u32| {
        let mut all = three();
        let names = set(&Vec::from_iter((4..4 + retired).map(|origin| (origin, 5, 1))));
        for exchange in &mut all {
            exchange.own_changed(SLICE, &names, START);
            (4..4 + retired).for_each(|node| exchange.retire(NodeId(node), Stamp(100)));
        }
        exchange_reports(&mut all);
        close(&mut all, 99);
        exchange_reports(&mut all);
        assert!(all[0].raised()[0].1.watermarks.is_empty(), "they may still have writes in flight");

        close(&mut all, 500);
        exchange_reports(&mut all);
        let raised = all[0].raised();
        all[0].saved(&raised, START);
        all[0].own_changed(SLICE, &names, START);
        let bytes = all[0].report_for(NodeId(2)).encode().len();

        exchange_reports(&mut all);
        assert!(all.iter().all(|exchange| exchange.missing_mutations(SLICE).is_empty()));
        assert_eq!(
            [3, 4, 3 + retired, 4 + retired].map(|id| raised[0].1.watermarks.of(NodeId(id)) > 0),
            [false, true, true, false]
        );
        bytes
    });
    assert_eq!(report_bytes[0], report_bytes[1]);
}

/// A keyspace that is gone here, and of which another replica told once more, would be looked after for ever.
#[test]
fn nothing_is_missing_of_what_is_not_placed() {
    let mut all = three();
    all[1].remove(SLICE);
    all[0].own_changed(SLICE, &set(&[(1, 1, 1)]), START);
    send_report(&mut all, 0, 1);
    assert!(all[1].behind(0, START).is_empty());
    assert_eq!(all[1].slices().collect::<Vec<_>>(), [SLICE]);
    // What was told before the keyspace was heard of counts from then on.
    all[1].place(SLICE, 1, &[1, 2, 3].map(NodeId), START);
    assert_eq!(all[1].behind(0, START), [SLICE]);
}

#[test]
fn a_directory_that_is_older_than_what_was_told_is_noticed() {
    let clock_bound = Stamp(2_000_000);
    let mut all = three();
    all[0].own_changed(SLICE, &set(&[(1, 1, 1), (1, 1, 2)]), START);
    close(&mut all, 500);
    exchange_reports(&mut all);
    let remembered = all[1].answer_handshake(NodeId(1), Stamp(0), None).remembered.unwrap();
    let clock = all[1].clock_of(NodeId(1)).unwrap();
    assert_eq!(clock, Stamp(500));
    let begin = |names: &[(u32, u64, u64)]| {
        let mut exchange = Exchange::new(NodeId(1), 10, Stamp(0), PURGE_AFTER_US);
        exchange.restore(SLICE, set(names), Reconciled::default(), Stamp(0), START);
        exchange.place(SLICE, 1, &[1, 2, 3].map(NodeId), START);
        exchange
    };
    let whole = begin(&[(1, 1, 1), (1, 1, 2), (1, 1, 3)]);
    assert!(whole.lost(NodeId(2), Some(&remembered), clock_bound, clock_bound).is_empty());
    assert_eq!(whole.lost(NodeId(2), None, Stamp(clock_bound.0 + 1), clock_bound), [SLICE]);
    assert_eq!(begin(&[(1, 1, 1)]).lost(NodeId(2), Some(&remembered), clock_bound, clock_bound), [SLICE]);
    // What was told under an earlier placement counts no more, and what is withdrawn is lost already.
    let mut renumbered = begin(&[]);
    renumbered.place(SLICE, 2, &[1, 2, 3].map(NodeId), START);
    assert!(renumbered.lost(NodeId(2), Some(&remembered), clock_bound, clock_bound).is_empty());
    let mut withdrawn = begin(&[]);
    withdrawn.withdraw(SLICE, START);
    assert!(withdrawn.lost(NodeId(2), Some(&remembered), clock_bound, clock_bound).is_empty());
}

/// One answer ends the greeting: that of a node which shares nothing with this one left the rest as it was, though it
/// knew the clock.
#[test]
fn of_an_older_directory_everything_is_lost_whoever_says_so() {
    let clock_bound = Stamp(2_000_000);
    let replied = |ahead_us| HandshakeReply { clock: Stamp(clock_bound.0 + ahead_us), ..HandshakeReply::default() };
    let own_alone = (SLICE.0, Vnode(SLICE.1.0 + 1));
    let mut older = three().remove(0);
    older.place(own_alone, 1, &[NodeId(1)], START);
    assert_eq!(older.take_handshake_reply(NodeId(4), replied(0), clock_bound, START), BTreeMap::new());
    assert_eq!(older.take_handshake_reply(NodeId(4), replied(1), clock_bound, START), BTreeMap::from([(SLICE, 1)]));
}

/// The metadata of a disk image that is put back are as old as its data.
#[test]
fn a_loss_is_of_the_placement_under_which_others_were_told() {
    let clock_bound = Stamp(2_000_000);
    let mut all = three();
    all[0].own_changed(SLICE, &set(&[(1, 1, 1)]), START);
    all.iter_mut().for_each(|exchange| exchange.place(SLICE, 5, &[1, 2, 3].map(NodeId), START));
    close(&mut all, 500);
    exchange_reports(&mut all);
    for is_ahead in [0, 1] {
        let mut older = Exchange::new(NodeId(1), 10, Stamp(0), PURGE_AFTER_US);
        older.place(SLICE, 1, &[1, 2, 3].map(NodeId), START);
        let replied = all[1].answer_handshake(NodeId(1), Stamp(clock_bound.0 + is_ahead), None);
        assert_eq!(older.take_handshake_reply(NodeId(2), replied, clock_bound, START), BTreeMap::from([(SLICE, 5)]));
    }
}

#[test]
fn nothing_is_answered_before_what_the_greeted_held_is_here() {
    let mut all = three();
    all[0].own_changed(SLICE, &set(&[(1, 1, 1)]), START);
    send_report(&mut all, 0, 1);
    assert!(all[1].may_answer(SLICE));
    all[1].want(NodeId(1));
    assert!(!all[1].may_answer(SLICE));
    all[1].own_changed(SLICE, &set(&[(1, 1, 1)]), START);
    assert!(all[1].may_answer(SLICE));
    all[1].withdraw(SLICE, START);
    assert!(!all[1].may_answer(SLICE));
}

/// What decides whether a hint is of any use.
#[test]
fn whoever_missed_a_mutation_has_it_by_now_or_gets_it_from_others_or_nobody_has_it() {
    let mut all = three();
    let (missed, nobodys) = (name(1, 1, 1), name(1, 1, 2));
    let there = |all: &[Exchange], name| all[0].whereabouts(SLICE, name, NodeId(3));
    assert_eq!(there(&all, missed), Whereabouts::Nowhere);
    all[1].own_changed(SLICE, &set(&[(1, 1, 1)]), START);
    exchange_reports(&mut all);
    assert_eq!(there(&all, missed), Whereabouts::Elsewhere, "another one has told it");
    all[0].own_changed(SLICE, &set(&[(1, 1, 1)]), START);
    assert_eq!(there(&all, missed), Whereabouts::Elsewhere, "this one has it");
    assert_eq!(all[0].whereabouts(SLICE, missed, NodeId(1)), Whereabouts::There);
    all[2].own_changed(SLICE, &set(&[(1, 1, 1)]), START);
    exchange_reports(&mut all);
    assert_eq!(there(&all, missed), Whereabouts::There);
    assert_eq!(there(&all, nobodys), Whereabouts::Nowhere);
    // What was told under another placement does not count.
    all[0].place(SLICE, 2, &[1, 2, 3].map(NodeId), START);
    assert_eq!(there(&all, missed), Whereabouts::Elsewhere);
    // A run that is settled is everywhere, or void.
    let watermarks = {
        let mut watermarks = IncarnationWatermarks::default();
        watermarks.raise(NodeId(1), 5);
        watermarks
    };
    all[0].saved(&[(SLICE, Reconciled { through: Stamp(6), watermarks })], START);
    assert_eq!(there(&all, nobodys), Whereabouts::There);
}

/// Slices of a second vnode beside [`SLICE`], with which three replicas have more to tell than a report takes.
fn two_vnodes() -> [Slice; 2] {
    [SLICE, (SLICE.0, Vnode(SLICE.1.0 + 1))]
}

/// What did not fit in a message was told never, and nothing was reconciled from then on.
#[test]
fn what_takes_more_than_a_report_comes_in_several_that_promise_nothing_before_the_last() {
    let [first, second] = two_vnodes();
    let nodes = [1, 2, 3].map(NodeId);
    let mut all: Vec<_> = three().into_iter().map(|exchange| exchange.in_parts_of(1)).collect();
    all.iter_mut().for_each(|exchange| exchange.place(second, 1, &nodes, START));
    for slice in [first, second] {
        all[0].own_changed(slice, &set(&[(1, 1, 1)]), START);
    }
    close(&mut all, 500);
    let report = all[0].report_for(NodeId(2));
    assert_eq!((report.slices.len(), report.closed_through), (1, Stamp(0)));
    exchange_reports(&mut all);
    assert_eq!(all[1].missing_mutations(second), [], "it comes once the first is known to be there");
    (0..3).for_each(|_| exchange_reports(&mut all));
    for slice in [first, second] {
        assert_eq!(all[1].missing_mutations(slice), [(NodeId(1), set(&[(1, 1, 1)]))]);
        all[1..].iter_mut().for_each(|exchange| exchange.own_changed(slice, &set(&[(1, 1, 1)]), START));
    }
    (0..4).for_each(|_| exchange_reports(&mut all));
    close(&mut all, 600);
    (0..2).for_each(|_| exchange_reports(&mut all));
    for (exchange, slice) in all.iter().flat_map(|exchange| [(exchange, first), (exchange, second)]) {
        assert_eq!(exchange.reconciled(slice), Stamp(600));
    }
}

/// A peer that was greeted knows all, and says so only after the first part of a listing that begins again is on its way to it: what
/// that part does not have it still knows.
#[test]
fn a_listing_that_begins_again_takes_nothing_back() {
    let [first, second] = two_vnodes();
    let mut all: Vec<_> = three().into_iter().map(|exchange| exchange.in_parts_of(1)).collect();
    all.iter_mut().for_each(|exchange| exchange.place(second, 1, &[1, 2, 3].map(NodeId), START));
    for slice in [first, second] {
        all[0].own_changed(slice, &set(&[(1, 1, 1)]), START);
    }
    (0..4).for_each(|_| drop(send_report(&mut all, 0, 1)));
    (0..4).for_each(|_| exchange_reports(&mut all));
    let begins_again = Report { base: 0, slices: Vec::new(), ..all[0].report_for(NodeId(2)) };
    assert!(matches!(all[1].on_report(NodeId(1), begins_again, START), Taken::In(_)));
    assert_eq!([first, second].map(|slice| all[1].missing_mutations(slice).len()), [1, 1]);
}

/// An answer that fitted in no message counted as none, and the node never started.
#[test]
fn a_greeting_is_answered_in_parts_that_make_a_whole() {
    let [first, second] = two_vnodes();
    let mut all = three();
    all.iter_mut().for_each(|exchange| exchange.place(second, 1, &[1, 2, 3].map(NodeId), START));
    for slice in [first, second] {
        all[0].own_changed(slice, &set(&[(1, 1, 1)]), START);
    }
    close(&mut all, 500);
    exchange_reports(&mut all);
    let mut peer = all[1].clone().in_parts_of(1);
    let whole = all[1].answer_handshake(NodeId(1), Stamp(7), None);
    let mut replied = peer.answer_handshake(NodeId(1), Stamp(7), None);
    assert_eq!(replied.rest, Some(second));
    let from_another_run = HandshakeReply { report: None, rest: None, ..replied.clone() };
    assert!(!replied.clone().join(from_another_run));
    assert!(replied.join(peer.answer_handshake(NodeId(1), Stamp(7), replied.rest)));
    assert_eq!(replied, whole);
}

#[test]
fn frequent_checks_visit_only_incomplete_vnodes() {
    for vnodes in [100, 1_000] {
        let mut all = three();
        let slices = || (0..vnodes).map(|vnode| (KeyspaceId(2), Vnode(vnode)));
        for exchange in &mut all {
            slices().for_each(|slice| exchange.place(slice, 1, &[1, 2, 3].map(NodeId), START));
        }
        let (written, lost) = (set(&[(2, 2, 1)]), (KeyspaceId(2), Vnode(5)));
        all[1].own_changed(SLICE, &written, START);
        all[0].withdraw(lost, START);
        exchange_reports(&mut all);
        let own = &mut all[0];
        assert_eq!(own.incomplete.len(), 2);
        assert_eq!((own.behind(0, START), own.withheld(), own.withdrawn().count()), (vec![SLICE], vec![lost], 1));
        own.own_changed(SLICE, &written, START);
        own.remove(lost);
        assert!(own.incomplete.is_empty());
        let rest: Vec<Slice> = own.status_after(Some(lost)).map(|status| status.slice).collect();
        assert_eq!(rest, slices().skip(6).collect::<Vec<_>>());
    }
}

/// Node 1 saves at the time `now`. Returns its incarnation watermark for itself, and its purge watermark much later.
fn save_at(all: &mut [Exchange], closed: i64, now: i64) -> (u64, Stamp) {
    close(all, closed);
    exchange_reports(all);

    let exchange = &mut all[0];
    exchange.raise_stable(Stamp(now));
    exchange.saved(&exchange.raised(), START);
    exchange.purgeable(&BTreeSet::new(), &BTreeSet::new(), START.plus_us(PURGE_AFTER_US));
    (exchange.slices[&SLICE].own.watermarks().of(NodeId(1)), exchange.purged(SLICE))
}

fn three_with_two_incarnations() -> Vec<Exchange> {
    let mut all: Vec<_> = three().into_iter().map(Exchange::awaiting_stable).collect();
    all.iter_mut().for_each(|exchange| exchange.own_changed(SLICE, &set(&[(1, 1, 1), (1, 90, 1)]), START));
    all
}

#[test]
fn nothing_is_dropped_or_purged_until_a_rollback_would_be_detected() {
    let mut all = three_with_two_incarnations();
    let due = 60_000_000 + ROLLBACK_MARGIN_US;

    assert_eq!(save_at(&mut all, 500, 60_000_000), (0, Stamp(0)));
    for closed in [due, due, due + 1] {
        assert_eq!(save_at(&mut all, closed, 9 * due), (0, Stamp(0)));
    }
    assert_eq!(save_at(&mut all, due + 1, 9 * due), (90, Stamp(500)));

    all[0].awaits_stable = false;
    assert_eq!(save_at(&mut all, due + 1, 9 * due), (90, Stamp(due + 1)));
}

#[test]
fn an_incarnation_stays_listed_for_as_long_as_a_cursor_may_have_it() {
    let mut all = three_with_two_incarnations();
    all[0].awaits_stable = false;
    all[0].keep_incarnations(BTreeMap::from([(SLICE.0, 1)]));

    assert_eq!([1_000_089, 1_000_090].map(|time| save_at(&mut all, time, time).0), [0, 90]);
}

#[test]
fn a_floor_of_a_peer_is_adopted_only_once_it_is_stable_here() {
    let mut all: Vec<_> = three().into_iter().map(Exchange::awaiting_stable).collect();
    let mut watermarks = IncarnationWatermarks::default();
    watermarks.raise(NodeId(1), 90);
    all[1].saved(&[(SLICE, Reconciled { through: Stamp(100), watermarks })], START);
    let later = 2 * ROLLBACK_MARGIN_US;

    let adopted = [500, later, later].map(|time| save_at(&mut all, time, time).0);
    assert_eq!(adopted, [0, 0, 90]);
}

#[test]
fn a_clock_that_was_ahead_does_not_hold_back_the_stable_watermark() {
    let mut all = three_with_two_incarnations();
    let later = 2 * ROLLBACK_MARGIN_US;

    for (closed, now) in [(500, i64::MAX), (500, 600), (later, later)] {
        assert_eq!(save_at(&mut all, closed, now), (0, Stamp(0)));
    }
    assert_eq!(save_at(&mut all, later, later), (90, Stamp(500)));
}

#[test]
fn purging_waits_until_late_commits_are_stable() {
    let mut all = three_with_two_incarnations();
    let (period, with_proposals) = (2 * ROLLBACK_MARGIN_US, BTreeSet::from([SLICE.0]));

    // The first value is stable from step 3 on, and a later one from step 5 on.
    for (step, purged) in [(1, 0), (2, 0), (3, 0), (4, 0), (5, period)] {
        close(&mut all, step * period);
        exchange_reports(&mut all);

        let exchange = &mut all[0];
        exchange.raise_stable(Stamp(step * period));
        exchange.saved(&exchange.raised(), START);
        exchange.purgeable(&BTreeSet::new(), &with_proposals, START.plus_us(PURGE_AFTER_US));
        assert_eq!(exchange.purged(SLICE), Stamp(purged), "step {step}");
    }
}
