//! What is copied, from which node, and at what cost.

use std::collections::BTreeSet;

use bytes::Bytes;
use trefoil_cluster::repair::Demand;
use trefoil_cluster::repair::stream::Limits;
use trefoil_cluster::repair::stream::reencode;
use trefoil_meta::metadata::{Entry, Level, TopologyChange};
use trefoil_model::{CellKind, CreateKeyspace, NodeId, Stamp, Vnode};
use trefoil_storage::compaction::Unpaced;

use crate::data::{KEYSPACE, Kind, ROWS};
use crate::kept::{golden, kept};
use crate::soak;
use crate::world::{GIVE, PAGE, PIECE, SPARE, SUM, VNODES, World, all_vnodes, some_vnodes};

/// Wide and narrow partitions, every kind of deletion, any vnodes, any batches and pieces.
#[test]
fn a_learner_gets_exactly_the_data_of_its_vnodes() {
    for seed in soak::seeds(12) {
        let mut world = World::new(seed);
        let partitions = *world.random.pick(&[3, 40, 2_000]);
        world.write_randomly(1_500, partitions, &[1, 2]);
        let mut vnodes: BTreeSet<Vnode> = all_vnodes().into_iter().filter(|_| world.random.one_in(2)).collect();
        vnodes.insert(Vnode(seed as u32 % VNODES));
        let (batch_vnodes, piece_bytes) = (*world.random.pick(&[1, 3, 99]), *world.random.pick(&[1, 4_000, 1 << 20]));
        world.limits = Limits { batch_vnodes, piece_bytes, ..world.limits };
        world.learn(&vnodes);
        assert_eq!(world.attempt(SPARE), [].into(), "seed {seed}");
        world.crash(SPARE);
        world.assert_filled(SPARE, &vnodes);
        let spare = world.node(SPARE);
        assert!(spare.store.has_newest_sstable() || spare.files().is_empty());
        assert!(world.node(SPARE).store.vnode_sizes().keys().all(|(_, vnode)| vnodes.contains(vnode)));
        assert!(world.answered_bytes(PIECE).keys().all(|node| *node == 1), "seed {seed}: not from its own zone");
        assert_eq!(world.node(1).sessions.count(), 0);
    }
}

/// Rows that do not compress, in three files on every founder.
fn loaded(rows: u16) -> World {
    let mut world = World::new(1);
    for key in 0..rows {
        let mut mutation = world.mutation(Kind::Put, key, 0);
        let value: Vec<u8> = (0..50).flat_map(|_| world.random.next().to_le_bytes()).collect();
        mutation.rows[0].1.cells[0].1.kind = CellKind::Live(Bytes::from(value));
        world.write(&mutation, &[1, 2, 3], true);
        if (key + 1) % (rows / 3) == 0 {
            (1..=3).for_each(|id| world.node(id).store.flush(None).unwrap());
        }
    }
    world
}

/// Each vnode has only two or three blocks in a file, so sending shared blocks whole would exceed the bound.
#[test]
fn a_move_sends_at_most_a_tenth_more_than_its_data_and_makes_few_files() {
    let mut world = loaded(3_000);
    let mutation = world.mutation(Kind::DeletePartition, 0, 0);
    world.write(&mutation, &[1], true);
    let (sizes, flushes) = (world.node(1).store.vnode_sizes(), world.node(1).store.status().flushes);
    world.learn(&some_vnodes());
    assert_eq!(world.attempt(SPARE), [].into());
    let minimum: u64 = some_vnodes().iter().map(|vnode| sizes[&(KEYSPACE, *vnode)]).sum();
    let sent: usize = world.calls.iter().map(|call| call.request.len() + call.answer.len()).sum();
    assert!(sent as u64 * 10 <= minimum * 11, "{sent} bytes were sent for {minimum}");
    let copy = world.node(SPARE).store.status();
    assert!(copy.sstables <= 4 && copy.sstable_bytes * 10 <= minimum * 11, "{copy:?} for {minimum}");
    assert_eq!((world.node(1).store.status().flushes - flushes, world.in_flight_max), (1, 8));
}

#[test]
fn a_rebuild_from_equal_sources_takes_blocks_from_one_and_digests_from_both() {
    let mut world = loaded(3_000);
    let stored = world.node(1).store.status().sstable_bytes as usize;
    // Each sum covers two pieces.
    world.limits.piece_bytes = 16 << 10;
    world.lose(3, &all_vnodes());
    assert_eq!(world.attempt(3), [].into());
    world.assert_filled(3, &all_vnodes());
    assert_eq!((world.answered_bytes(PIECE).len(), world.answered_bytes(SUM).len()), (1, 2));
    let sent: usize = world.calls.iter().map(|call| call.request.len() + call.answer.len()).sum();
    assert!(sent * 10 <= stored * 11, "{sent} bytes were sent for {stored}");
}

/// CASSANDRA-2434, ScyllaDB 4864: a replacement streamed from one replica, which had missed a QUORUM write.
#[test]
fn b055_an_heir_gets_the_writes_that_only_one_source_has() {
    for seed in soak::seeds(6) {
        let mut world = World::new(seed);
        let partitions = *world.random.pick(&[2, 300]);
        for nodes in [&[1, 2, 3][..], &[1, 2], &[1, 3]] {
            world.write_randomly(400, partitions, nodes);
        }
        for (key, node) in [(7_000, 2), (7_001, 3)] {
            let read_repair = world.mutation(Kind::Put, key, 0);
            world.write(&read_repair, &[node], false);
        }
        world.limits.batch_vnodes = *world.random.pick(&[1, 5, 99]);
        world.commit(&Entry::Topology(TopologyChange::Remove { node: NodeId(1), spare: Some(NodeId(SPARE)) }));
        assert_eq!(world.attempt(SPARE), [].into(), "seed {seed}");
        world.assert_filled(SPARE, &all_vnodes());
        [2, 3].into_iter().for_each(|source| world.assert_data(source, &all_vnodes()));
    }
}

/// One vnode of several pages, with one differing row in the middle.
#[test]
fn only_differing_pages_are_transferred() {
    let mut world = World::new(1);
    for row in 0..400 {
        let mut mutation = world.mutation(Kind::Put, 5, row);
        mutation.rows[0].1.cells[0].1.kind = CellKind::Live(Bytes::from(vec![row as u8; 10_000]));
        world.write(&mutation, &[1, 2, 3], true);
    }
    let newer = world.mutation(Kind::Update, 5, 200);
    world.write(&newer, &[2], true);
    world.lose(3, &all_vnodes());
    assert_eq!(world.attempt(3), [].into());
    world.assert_filled(3, &all_vnodes());
    let pages = world.answered_bytes(PAGE);
    assert!(pages.values().all(|bytes| (200_000..600_000).contains(bytes)), "{pages:?}");
    assert_eq!(world.answered_bytes(GIVE), [(1, 0)].into());
}

#[test]
fn a_learner_adopts_no_id_of_a_write_that_its_source_lacked() {
    let (mut world, mut late) = (World::new(1), Vec::new());
    world.write_randomly(300, 50, &[1, 2]);
    world.learn(&all_vnodes());
    let mut write = |world: &mut World, node: u32| {
        let mutation = world.mutation(Kind::Put, 900 + late.len() as u16, 0);
        let vnode = world.state.ring().vnode_bits().vnode(mutation.key.token());
        late.push((vnode, world.write(&mutation, &[node], true).unwrap()));
    };
    write(&mut world, 2);
    let failed = world.attempt_with(SPARE, |world, _, kind| {
        if kind == PIECE {
            write(world, 1);
        }
    });
    assert!(failed.is_empty() && late.len() > 1 && world.node(SPARE).withdrawn().is_empty());
    assert!(late.iter().all(|(vnode, name)| !world.node(SPARE).store.has_name((KEYSPACE, *vnode), *name)));
}

/// ScyllaDB 20788: a tombstone was purged between two streamed files, and the row under it came back.
#[test]
fn a_compaction_that_purges_during_the_copy_changes_nothing() {
    let mut world = World::new(1);
    for kind in [Kind::Put, Kind::DeletePartition] {
        for key in 0..2_000 {
            let mutation = world.mutation(kind, key, 0);
            world.write(&mutation, &[1], true);
        }
        world.node(1).store.flush(None).unwrap();
    }
    world.learn(&all_vnodes());
    let failed = world.attempt_with(SPARE, |world, _, kind| {
        if kind == PIECE {
            let all: Vec<_> = all_vnodes().into_iter().map(|vnode| (KEYSPACE, vnode, Stamp(i64::MAX))).collect();
            world.node(1).store.purge_rules().raise_purged_through(&all).unwrap();
            world.node(1).store.merger().compact_table(ROWS, 0, &Unpaced).unwrap();
        }
    });
    assert!(failed.is_empty() && world.node(1).store.status().sstables == 0, "{failed:?}");
    world.assert_filled(SPARE, &all_vnodes());
}

#[test]
fn a_learner_takes_the_purge_watermark_and_waits_for_the_closed_timestamp() {
    let (mut world, slice) = (World::new(1), (KEYSPACE, Vnode(0)));
    world.write_randomly(100, 50, &[1]);
    world.learn(&some_vnodes());
    world.node_mut(1).exchange.rebuilt(slice, Default::default(), Stamp(40), Default::default());
    (1..=3).for_each(|id| assert_eq!(world.node_mut(id).exchange.publish(Stamp(50)), Stamp(50)));
    let failed = world.attempt(SPARE);
    assert!(failed.len() == 8 && failed[&Vnode(0)].contains("closed timestamp"), "{failed:?}");
    assert!(world.node(SPARE).files().is_empty());
    world.node_mut(SPARE).exchange.publish(Stamp(50));
    assert_eq!(world.attempt(SPARE), [].into());
    assert_eq!(world.node(SPARE).store.saved_purged_through()[&slice], Stamp(40));
}

#[test]
fn too_few_sources_keep_the_remaining_data_until_the_loss_is_accepted() {
    let mut world = World::new(1);
    world.write_randomly(200, 50, &[1, 2, 3]);
    world.node(3).store.flush(None).unwrap();
    world.lose(3, &some_vnodes());
    world.node_mut(1).is_down = true;
    let (files, failed) = (world.node(3).files(), world.attempt(3));
    assert!(failed.len() == 8 && failed[&Vnode(0)].contains("1 available, 2 needed (n1: it is down)"), "{failed:?}");
    assert_eq!(world.node(3).files(), files);
    world.demand = Demand::WhatIsLeft;
    assert_eq!(world.attempt(3), [].into());
    world.assert_filled(3, &all_vnodes());
}

#[test]
fn the_heir_of_a_single_copy_starts_empty_once_the_loss_is_accepted() {
    let (mut world, replication) = (World::new(1), [("eu".to_owned(), 1)].into());
    world.commit(&Entry::from(CreateKeyspace { name: "single".into(), replication, if_not_exists: false }));
    world.keyspace = world.state.schema().keyspace_named("single").unwrap().id;
    world.commit(&Entry::Topology(TopologyChange::Remove { node: NodeId(1), spare: Some(NodeId(SPARE)) }));
    let failed = world.attempt(SPARE);
    assert!(!failed.is_empty() && failed.values().all(|reason| reason.contains("its only replica")), "{failed:?}");
    world.demand = Demand::WhatIsLeft;
    assert_eq!(world.attempt(SPARE), [].into());
    assert!(world.node(SPARE).store.withdrawn().keys().all(|(keyspace, _)| *keyspace == KEYSPACE));
}

/// One call of each kind but pages, and the largest status.
#[test]
fn messages_have_their_golden_bytes() {
    let mut world = World::at(Level::RELEASED, 1);
    for (kind, key, nodes) in [(Kind::Put, 1, &[1, 2][..]), (Kind::DeleteRow, 1, &[1][..]), (Kind::Static, 2, &[2][..])]
    {
        let mutation = world.mutation(kind, key, key);
        world.write(&mutation, nodes, true);
    }
    world.lose(3, &all_vnodes());
    assert_eq!(world.attempt(3), [].into());

    for (kind, name) in (0..).zip(["status", "page", "give", "open", "piece", "close"]) {
        let calls = || world.calls.iter().filter(|call| call.kind == kind);
        if kind != PAGE {
            golden(&format!("v2/stream-request-{name}"), calls().map(|call| &call.request).min().unwrap());
        }
        if name == "status" {
            golden("v2/stream-answer-status", calls().map(|call| (call.answer.len(), &call.answer)).max().unwrap().1);
        }
    }
}

/// These messages come from a comparison of whole vnodes, and from SSTables of an older format.
#[test]
fn golden_pages_and_offers_are_encoded_as_they_were_read() {
    for name in ["request-page", "answer-page", "answer-digest", "answer-open"] {
        let message = kept(&format!("v2/stream-{name}"), &[]);
        assert!(reencode(&message).contains(&message.to_vec()), "{name}");
    }
}
