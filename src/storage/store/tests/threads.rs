//! A store with the threads that a node has around it: one writes, others sync, flush, report and adopt meanwhile.
//!
//! What they meet depends on the machine, so each of these goes through many rounds.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{MutationId, NodeId, Stamp};

use super::{KEYSPACE, Node, identity};
use crate::commitlog::Position;
use crate::naive::{rows, value};
use crate::received::ReceivedSet;
use crate::store::Store;

/// Runs `others` again and again, each on a thread, for as long as `writer` takes.
fn beside(store: &Store, others: &[&(dyn Fn(&Store) + Sync)], writer: impl FnOnce(&Store)) {
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for other in others {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    other(store);
                }
            });
        }
        writer(store);
        is_done.store(true, Ordering::Relaxed);
    });
}

fn name(origin: u32, sequence: u64) -> MutationId {
    MutationId { origin: NodeId(origin), incarnation: 1, sequence }
}

/// The names of an origin from the first to `last`.
fn names(origin: u32, last: u64) -> ReceivedSet {
    let mut set = ReceivedSet::default();
    for sequence in 1..=last {
        set.add(name(origin, sequence));
    }
    set
}

fn lacks(wanted: &ReceivedSet, held: &ReceivedSet) -> bool {
    !wanted.difference(held).is_empty()
}

/// Whoever syncs, and whenever: what is told must hold every name up to where it is said to be all.
#[test]
fn sets_hold_all_that_is_closed_while_several_threads_sync() {
    const RECORDS: u64 = 3_000;
    let node = Node::new();
    let slice = (KEYSPACE, identity().vnode_bits.vnode(rows(1, []).key.token()));
    let begun = AtomicI64::new(0);
    let sync = |store: &Store| assert!(store.sync().unwrap() >= Position::default());
    let flush = |store: &Store| store.flush(None).unwrap();
    let report = |store: &Store| {
        let closed = store.close_through(Stamp(begun.load(Ordering::SeqCst)));
        let reported = store.received_of(slice);
        assert!(!lacks(&names(5, closed.0 as u64), &reported), "{closed:?}: {reported:?}");
    };
    beside(&node.store, &[&sync, &sync, &flush, &report], |store| {
        let mut ends = Vec::new();
        for sequence in 1..=RECORDS {
            let mutation = rows(1, [((sequence % 50) as i32, value("v", sequence as i64))]);
            let stamp = Stamp(sequence as i64);
            let record = CheckedRecord::encode(RecordKind::Named(name(5, sequence)), KEYSPACE, stamp, &mutation);
            assert!(store.begin_append(stamp) < stamp);
            begun.store(stamp.0, Ordering::SeqCst);
            ends.clear();
            store.append(std::slice::from_ref(&record), &mut ends).unwrap();
            // A sync that begins here covers what is not inserted.
            std::thread::yield_now();
            if sequence % 16 == 0 {
                store.sync().unwrap();
            }
            store.insert(&record, ends[0]).unwrap();
        }
    });
    node.store.sync().unwrap();
    let node = node.restart();
    assert_eq!(node.names(), names(5, RECORDS));
}

#[test]
fn names_that_are_adopted_during_a_flush_are_there_after_a_restart() {
    let mut node = Node::new();
    let slice = (KEYSPACE, identity().vnode_bits.vnode(rows(1, []).key.token()));
    for round in 1..=400 {
        node.write(&rows(1, [(0, value("v", round as i64))]));
        std::thread::scope(|scope| {
            scope.spawn(|| node.store.flush(None).unwrap());
            node.store.adopt(slice, &names(6, round)).unwrap();
        });
        node = node.restart();
        assert!(!lacks(&names(6, round), &node.names()), "round {round}");
    }
}
