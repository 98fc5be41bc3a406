//! A rebuild lets the sources compare the sums of stretches before any page.

use std::collections::BTreeSet;

use bytes::Bytes;
use trefoil_meta::metadata::{Entry, Level, TopologyChange};
use trefoil_model::{CellKind, NodeId, Stamp, Vnode};
use trefoil_storage::compaction::Unpaced;

use crate::data::{KEYSPACE, Kind, ROWS, partition};
use crate::kept::golden;
use crate::soak;
use crate::world::{PAGE, PIECE, SPARE, SUM, World, all_vnodes};

/// Writes rows of 50 kB to one partition, which node 3 then loses. Returns its vnode.
fn lose_partition(world: &mut World, rows: u16) -> BTreeSet<Vnode> {
    for row in 0..rows {
        let mut mutation = world.mutation(Kind::Put, 5, row);
        mutation.rows[0].1.cells[0].1.kind = CellKind::Live(Bytes::from(vec![row as u8; 50_000]));
        world.write(&mutation, &[1, 2], true);
    }

    let vnodes = BTreeSet::from([world.state.ring().vnode_bits().vnode(partition(5).token())]);
    world.limits.piece_bytes = 128 << 10;
    world.lose(3, &vnodes);
    vnodes
}

fn far_round_trips(mut world: World, rows: u16) -> u32 {
    let vnodes = lose_partition(&mut world, rows);
    assert_eq!(world.attempt(3), [].into());
    let nearest = *world.answered_bytes(PIECE).keys().next().unwrap();

    world.lose(3, &vnodes);
    world.far_node = Some(3 - nearest);
    assert_eq!(world.attempt(3), [].into());
    assert_eq!(Vec::from_iter(world.answered_bytes(PIECE).into_keys()), [nearest]);
    world.assert_filled(3, &vnodes);
    world.far_round_trips
}

#[test]
fn ten_times_the_data_takes_no_more_round_trips_to_a_far_source() {
    assert_eq!([40, 400].map(|rows| far_round_trips(World::new(1), rows)), [2, 2], "its status, and the sums");
}

#[test]
fn one_differing_row_costs_the_same_pages_at_ten_times_the_data() {
    for rows in [40, 400] {
        let mut world = World::new(1);
        let newer = world.mutation(Kind::Update, 5, rows / 2);
        world.write(&newer, &[2], true);
        let vnodes = lose_partition(&mut world, rows);

        assert_eq!(world.attempt(3), [].into());
        [1, 2, 3].into_iter().for_each(|id| world.assert_data(id, &vnodes));
        let pages = world.calls.iter().filter(|call| call.kind == PAGE).count();
        assert!((4..=10).contains(&pages), "{pages} pages of {rows} rows");
    }
}

/// Stretches end anywhere in wide and narrow partitions, also inside range tombstones.
#[test]
fn an_heir_gets_every_write_that_only_one_source_has() {
    for seed in soak::seeds(24) {
        let mut world = World::new(seed);
        let (partitions, differences) = (*world.random.pick(&[2, 30, 300]), *world.random.pick(&[1, 5, 200]));
        for (nodes, count) in [(&[1, 2, 3][..], 400), (&[1, 2], differences), (&[1, 3], differences), (&[2, 3], 50)] {
            world.write_randomly(count, partitions, nodes);
        }
        world.limits.batch_vnodes = *world.random.pick(&[1, 5, 99]);
        world.limits.piece_bytes = *world.random.pick(&[1, 2_000, 1 << 20]);

        world.commit(&Entry::Topology(TopologyChange::Remove { node: NodeId(1), spare: Some(NodeId(SPARE)) }));
        assert_eq!(world.attempt(SPARE), [].into(), "seed {seed}");
        world.assert_filled(SPARE, &all_vnodes());
        [2, 3].into_iter().for_each(|source| world.assert_data(source, &all_vnodes()));
    }
}

#[test]
fn sources_that_have_purged_and_expired_differently_exchange_no_page() {
    let mut world = World::new(1);
    for kind in [Kind::Put, Kind::DeleteRow, Kind::Expiring] {
        for key in (0..300).filter(|key| kind == Kind::Put || key % 3 == u16::from(kind == Kind::Expiring)) {
            let mutation = world.mutation(kind, key, 0);
            world.write(&mutation, &[1, 2, 3], true);
        }
    }
    let now_s = world.pass_seconds(100);
    world.reconcile_for_purging();

    let store = &world.node(1).store;
    let purged = all_vnodes().into_iter().map(|vnode| (KEYSPACE, vnode, Stamp(now_s * 1_000_000)));
    store.purge_rules().raise_purged_through(&purged.collect::<Vec<_>>()).unwrap();
    store.flush(None).unwrap();
    let before = store.status().sstable_bytes;
    store.merger().compact_table(ROWS, now_s, &Unpaced).unwrap();
    assert!(store.status().sstable_bytes < before);

    world.lose(3, &all_vnodes());
    assert_eq!(world.attempt(3), [].into());
    assert_eq!((world.answered_bytes(SUM).len(), world.answered_bytes(PAGE).len()), (2, 0));
}

#[test]
fn a_source_that_fails_at_any_sum_loses_no_write() {
    for failing_at in 0.. {
        let mut world = World::new(1);
        for nodes in [&[1, 2, 3][..], &[1, 3], &[2, 3]] {
            world.write_randomly(20, 3, nodes);
        }
        world.lose(3, &all_vnodes());

        let mut sums = 0;
        let failed = world.attempt_with(3, |world, to, kind| {
            world.node_mut(to).is_down |= kind == SUM && sums == failing_at;
            sums += u32::from(kind == SUM);
        });
        assert_eq!(failed.is_empty(), sums <= failing_at);
        world.assert_filled(3, &(&all_vnodes() - &world.node(3).withdrawn()));
        if failed.is_empty() {
            break;
        }

        (1..=2).for_each(|id| world.node_mut(id).is_down = false);
        assert_eq!(world.attempt(3), [].into());
        world.assert_filled(3, &all_vnodes());
    }
}

/// The call and the answer in the middle of a partition.
#[test]
fn messages_have_their_golden_bytes() {
    let mut world = World::at(Level::TWO, 1);
    // The golden messages have the epoch that follows three entries.
    for level in [Level::THREE, Level::FOUR, Level::RELEASED] {
        world.commit(&Entry::LevelRaised(level));
    }
    for row in 0..20 {
        let mutation = world.mutation(Kind::Put, 1, row);
        world.write(&mutation, &[1, 2], true);
    }
    world.lose(3, &all_vnodes());
    assert_eq!(world.attempt(3), [].into());

    let sums = || world.calls.iter().filter(|call| call.kind == SUM);
    golden("v5/stream-request-sum", sums().map(|call| (call.request.len(), &call.request)).max().unwrap().1);
    golden("v5/stream-answer-sum", sums().map(|call| (call.answer.len(), &call.answer)).max().unwrap().1);
}
