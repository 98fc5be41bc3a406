//! Fills of an intact replica that has missed writes: what they move, what they read, and what they must not skip.

use bytes::Bytes;
use trefoil_cluster::repair::stream::Fill;
use trefoil_meta::metadata::{Entry, Level};
use trefoil_model::codec::mutation::encode_mutation;
use trefoil_model::{CellKind, Mutation, Vnode};
use trefoil_storage::compaction::Unpaced;
use trefoil_storage::vfs::faulty::Operation;

use crate::data::{COUNTERS, KEYSPACE, Kind, TABLES, facts, partition};
use crate::kept::{golden, kept};
use crate::random::Random;
use crate::soak;
use crate::world::{COMPARE, MEASURE, SURVEY, World, all_vnodes};

const ALL: &[u32] = &[1, 2, 3];

fn flush(world: &World, nodes: &[u32]) {
    nodes.iter().for_each(|id| world.node(*id).store.flush(None).unwrap());
}

fn compact(world: &World, id: u32, now_s: i64) {
    flush(world, &[id]);
    TABLES.into_iter().for_each(|table| world.node(id).store.merger().compact_table(table, now_s, &Unpaced).unwrap());
}

fn vnode_of(world: &World, key: u16) -> Vnode {
    world.state.ring().vnode_bits().vnode(partition(key).token())
}

/// Writes a mutation whose values do not compress, and returns its size without the header of a record.
fn write(world: &mut World, mut mutation: Mutation, value_bytes: usize, nodes: &[u32]) -> usize {
    for (_, cell) in mutation.rows.iter_mut().flat_map(|(_, row)| &mut row.cells) {
        if let CellKind::Live(value) | CellKind::Expiring { value, .. } = &mut cell.kind {
            *value = (0..value_bytes).map(|_| world.random.next() as u8).collect();
        }
    }
    world.write(&mutation, nodes, true);
    let mut encoded = Vec::new();
    encode_mutation(&mutation, &mut encoded);
    encoded.len()
}

/// Writes of every kind, scattered over all vnodes. Returns their size.
fn write_scattered(world: &mut World, count: usize, nodes: &[u32]) -> usize {
    let one = |_: usize| {
        let (kind, key, row) = (Kind::draw(&mut world.random), world.random.below(300), world.random.below(50));
        let mutation = world.mutation(kind, key as u16, row as u16);
        write(world, mutation, 100, nodes)
    };
    (0..count).map(one).sum()
}

/// Fills all vnodes of a node, checks the result, and returns the size of all messages.
#[track_caller]
fn fill_all(world: &mut World, id: u32, source: u32, chunk_bytes: u64) -> usize {
    world.calls.clear();
    for vnode in all_vnodes() {
        assert_eq!(world.fill(id, source, vnode, chunk_bytes, |_, _| ()), Ok(()), "{vnode:?}");
    }
    world.calls.iter().map(|call| call.request.len() + call.answer.len()).sum()
}

/// Node 2 fills before its source has compacted, and node 3 after the source has mixed old and new rows in one file.
#[test]
fn bytes_follow_what_was_missed_and_old_files_are_not_read() {
    let reads = |world: &World, id: u32| world.node(id).faults.calls(Operation::Read);
    let [small, large] = [1_000, 10_000].map(|old| {
        let mut world = World::new(1);
        write_scattered(&mut world, old, ALL);
        flush(&world, ALL);
        world.reconcile();
        world.random = Random::new(2);
        let missed = write_scattered(&mut world, 500, &[1]);
        flush(&world, &[1]);

        let before = [1, 2].map(|id| reads(&world, id));
        let moved = fill_all(&mut world, 2, 1, Fill::CHUNK_BYTES);
        let [source_reads, own_reads] = [reads(&world, 1) - before[0], reads(&world, 2) - before[1]];
        assert!((missed / 3..=3 * missed / 2).contains(&moved), "{moved} bytes for {missed}, beside {old} old writes");
        assert_eq!(own_reads, 0, "the receiver has read an old file");
        world.assert_filled(2, &all_vnodes());

        compact(&world, 1, 0);
        let moved = fill_all(&mut world, 3, 1, Fill::CHUNK_BYTES);
        assert!((missed / 3..=3 * missed).contains(&moved), "{moved} bytes for {missed}, among {old} old writes");
        world.crash(3);
        world.assert_filled(3, &all_vnodes());
        source_reads
    });
    assert!(small > 0 && large <= small + small / 4, "the source made {small} and {large} reads");
}

/// The missed writes are far smaller than the data that they change, and old values have expired on one side only.
#[test]
fn small_changes_to_large_data_move_little() {
    let mut world = World::new(1);
    for (key, row) in (0..20).flat_map(|key| (0..100).map(move |row| (key, row))) {
        let mutation = world.mutation(if row % 2 == 0 { Kind::Put } else { Kind::Expiring }, key, row);
        write(&mut world, mutation, 500, ALL);
    }
    flush(&world, ALL);
    world.reconcile();
    let mut missed = 0;
    let updates = (0..10).flat_map(|key| (0..20).map(move |row| (Kind::Update, key, 4 * row)));
    for (kind, key, row) in updates.chain((10..20).map(|key| (Kind::DeletePartition, key, 0))) {
        let mutation = world.mutation(kind, key, row);
        missed += write(&mut world, mutation, 50, &[1]);
    }
    let now_s = world.pass_seconds(60);
    compact(&world, 1, now_s);
    let moved = fill_all(&mut world, 3, 1, Fill::CHUNK_BYTES);
    assert!(moved <= 3 * missed, "{moved} bytes for {missed}");
    assert!(facts(&world.node(3).store, now_s) == facts(&world.node(1).store, now_s));
}

/// Wide and narrow partitions, chunks of any size, timestamps from before the outage, and writes that the receiver has.
#[test]
fn a_fill_leaves_exactly_the_data_of_all_writes() {
    for seed in soak::seeds(8) {
        let mut world = World::new(seed);
        let partitions = *world.random.pick(&[2, 30]);
        world.write_randomly(200, partitions, ALL);
        let mut late = Vec::new();
        for row in 0..10 * (seed % 2) as u16 {
            let kind = Kind::draw(&mut world.random);
            late.push(world.mutation(kind, row % 2, row));
        }
        world.write_randomly(100, partitions, ALL);
        world.reconcile();
        world.write_randomly(100, partitions, &[1]);
        late.iter().for_each(|mutation| _ = world.write(mutation, &[1], true));
        world.write_randomly(50, partitions, &[1, 3]);
        if world.random.one_in(2) {
            compact(&world, 1, 0);
        }
        fill_all(&mut world, 3, 1, [1, 700, 5_000, Fill::CHUNK_BYTES][seed as usize / 2 % 4]);
        world.crash(3);
        world.assert_filled(3, &all_vnodes());
    }
}

/// Node 2 gets the rows in repair records, and its clock gives these timestamps below the watermark.
#[test]
fn rows_that_the_source_has_itself_copied_are_not_skipped() {
    for has_restarted in [false, true] {
        let mut world = World::new(1);
        write_scattered(&mut world, 50, ALL);
        world.reconcile();
        write_scattered(&mut world, 50, &[1]);
        fill_all(&mut world, 2, 1, Fill::CHUNK_BYTES);
        flush(&world, &[2]);
        if has_restarted {
            world.crash(2);
        }
        fill_all(&mut world, 3, 2, Fill::CHUNK_BYTES);
        world.assert_filled(3, &all_vnodes());
    }
}

/// A tombstone covers a counter whatever their timestamps, so it counts although its file is below the floor.
#[test]
fn a_counter_under_an_old_tombstone_is_not_copied() {
    let mut world = World::new(1);
    let deletion = world.mutation(Kind::DeletePartition, 1, 0).deletion;
    // A read repair has left it on the source only.
    world.write(&Mutation { deletion, ..Mutation::new(COUNTERS, partition(1)) }, &[1], false);
    flush(&world, &[1]);
    world.reconcile();
    for key in [1, 2] {
        let increment = world.mutation(Kind::Increment, key, 0);
        world.write(&increment, &[1], true);
    }
    fill_all(&mut world, 3, 1, Fill::CHUNK_BYTES);
    let partitions: Vec<_> = facts(&world.node(3).store, 0).into_keys().map(|fact| fact.partition).collect();
    assert_eq!(partitions, [partition(2)]);
}

/// An adopted conditional deletion keeps its timestamp, here 10 s below the watermark. The lateness is 1 s.
#[test]
fn a_deletion_that_is_committed_below_the_horizon_is_copied() {
    let mut world = World::new(1);
    let row = world.mutation(Kind::Put, 1, 0);
    world.write(&row, ALL, true);
    let deletion = world.mutation(Kind::DeleteRow, 1, 0);
    world.pass_seconds(10);
    world.reconcile_for_purging();
    world.pass_seconds(1);
    world.write(&deletion, &[1, 2], true);
    fill_all(&mut world, 3, 1, Fill::CHUNK_BYTES);
    world.assert_filled(3, &all_vnodes());
}

/// Each fault comes just before the last rows are read.
#[test]
fn no_id_is_adopted_after_a_restart_or_a_new_placement_version() {
    let faults: [fn(&mut World); 3] =
        [|world| world.crash(1), |world| world.lose(1, &all_vnodes()), |world| world.lose(2, &all_vnodes())];
    for fault in faults {
        let mut world = World::new(1);
        let mutation = world.mutation(Kind::Put, 1, 0);
        let (name, vnode) = (world.write(&mutation, &[1], true).unwrap(), vnode_of(&world, 1));
        let filled = world.fill(3, 1, vnode, Fill::CHUNK_BYTES, |world, kind| {
            if kind == COMPARE {
                fault(world);
            }
        });
        assert!(filled.is_err() && !world.node(3).store.has_name((KEYSPACE, vnode), name), "{filled:?}");
    }
}

/// The missed row is superseded after the survey, by a tombstone whose place the fill has passed.
#[test]
fn a_partition_that_is_deleted_during_the_fill_is_deleted_at_the_receiver() {
    let mut world = World::new(1);
    for row in 0..10 {
        let mutation = world.mutation(Kind::Put, 1, row);
        world.write(&mutation, &[1], true);
    }
    let (vnode, mut chunks) = (vnode_of(&world, 1), 0);
    let filled = world.fill(3, 1, vnode, 200, |world, kind| {
        chunks += u32::from(kind == MEASURE);
        if kind == COMPARE && chunks == 3 {
            let deletion = world.mutation(Kind::DeletePartition, 1, 0);
            world.write(&deletion, &[1], true);
        }
    });
    assert!(filled.is_ok() && chunks > 3, "{filled:?} in {chunks} chunks");
    world.assert_data(3, &[vnode].into());
}

/// Otherwise one call would read a deleted partition of any size, and time out in every attempt.
#[test]
fn a_chunk_ends_within_a_long_run_of_deleted_rows() {
    let mut world = World::new(1);
    for first in (0..5_000).step_by(500) {
        let mut mutation = world.mutation(Kind::Put, 1, first);
        for row in first + 1..first + 500 {
            mutation.rows.extend(world.mutation(Kind::Put, 1, row).rows);
        }
        world.write(&mutation, &[1], true);
    }
    flush(&world, &[1]);
    let deletion = world.mutation(Kind::DeletePartition, 1, 0);
    world.write(&deletion, &[1], true);
    let last = world.mutation(Kind::Put, 1, 5_000);
    world.write(&last, &[1], true);
    let vnode = vnode_of(&world, 1);
    let mut chunks = |id: u32, chunk_bytes: u64| {
        world.calls.clear();
        assert_eq!(world.fill(id, 1, vnode, chunk_bytes, |_, _| ()), Ok(()));
        world.assert_data(id, &[vnode].into());
        world.calls.iter().filter(|call| call.kind == MEASURE).count()
    };
    assert_eq!(chunks(2, 1), 2);
    assert_eq!(chunks(3, 10_000), 2, "the deleted rows count against the limit");
}

/// The largest call and answer of each kind, for a partition in two chunks.
#[test]
fn fill_messages_have_their_golden_bytes() {
    let mut world = World::at(Level::TWO, 1);
    // The golden messages have the epoch that follows this entry.
    world.commit(&Entry::LevelRaised(Level::RELEASED));
    for row in 0..40 {
        let mutation = world.mutation(Kind::Put, 1, row);
        world.write(&mutation, ALL, true);
    }
    world.reconcile();
    for kind in [Kind::DeleteRange, Kind::Static, Kind::Update] {
        let mutation = world.mutation(kind, 1, 2 * kind as u16);
        world.write(&mutation, &[1], true);
    }
    let vnode = vnode_of(&world, 1);
    assert_eq!(world.fill(3, 1, vnode, 4_000, |_, _| ()), Ok(()));
    for (kind, name) in [(SURVEY, "survey"), (MEASURE, "measure"), (COMPARE, "compare")] {
        let calls = || world.calls.iter().filter(|call| call.kind == kind);
        let largest = |all: Vec<&Bytes>| all.into_iter().max_by_key(|bytes| bytes.len()).unwrap().clone();
        golden(&format!("v3/stream-request-{name}"), &largest(calls().map(|call| &call.request).collect()));
        // Compression is not canonical. The fuzz suite reads the kept answers.
        let check = if kind == SURVEY { golden } else { kept };
        check(&format!("v3/stream-answer-{name}"), &largest(calls().map(|call| &call.answer).collect()));
    }
}
