//! Replicas skip stale entries and read candidates together. The results stay those of a plain scan.

use trefoil_model::Direction;

use super::views::{Read, WHOLE, compare};
use super::world::World;
use super::{A, ALL, B, C, query};

/// Of 600 rows with `x = 1`, three are left once A and B are merged.
fn mostly_changed(seed: u64, flushed: &[usize]) -> World {
    let mut world = World::new(seed, false);
    (0..12).for_each(|k| world.set(ALL, (k, 0..50), "x", 1));
    flushed.iter().for_each(|node| world.flush(*node));
    (0..9).for_each(|k| world.set(ALL, (k, 0..50), "x", 2));
    world.delete(ALL, (9, 0..50), true);
    world.delete(ALL, (10, 0..49), false);

    // One replica has missed a change, and each has a failed write that changes a row back.
    world.set(&[B, C], (11, 0..50), "x", 2);
    world.set(&[A], (3, 20..21), "x", 1);
    world.set(&[B], (4, 30..31), "x", 1);
    // The replica without the matching cell has the rest of the row.
    world.set(&[B, C], (3, 20..21), "y", 7);
    world.script.stop(C);
    world
}

#[test]
fn an_index_finds_the_rows_that_only_one_replica_takes_for_stale() {
    for (seed, flushed) in [(1, &[A, B][..]), (3, &[A][..])] {
        let found = mostly_changed(seed, flushed).search(query(&[("x", 1)], true, 100));
        assert_eq!(found, [(3, Some(20)), (4, Some(30)), (10, Some(49))]);
    }
}

#[test]
fn a_view_finds_the_rows_that_only_one_replica_takes_for_stale() {
    for (seed, direction) in [(1, Direction::Forward), (3, Direction::Reverse)] {
        let world = &mut mostly_changed(seed, &[A]);
        // The first comparison repairs the replicas, so that the second meets hardly a live term.
        for page_rows in [2, 50] {
            assert_eq!(compare(world, Read { partition: Some(1), direction, page_rows, ..WHOLE }), 3);
        }
        assert_eq!(compare(world, Read { page_rows: 50, ..WHOLE }), 501);
    }
}

#[test]
fn only_partitions_that_differ_get_reads_of_their_own() {
    let world = &mut World::new(1, false);
    (0..40).for_each(|k| world.set(ALL, (k, 0..1), "x", 1));
    world.set(&[B, C], (7, 0..1), "x", 2);
    world.set(&[A, C], (8, 0..1), "y", 2);
    world.script.stop(C);

    assert_eq!(world.search(query(&[("x", 1)], true, 100)).len(), 39);
    assert!(world.commands < 10, "{} commands", world.commands);
}
