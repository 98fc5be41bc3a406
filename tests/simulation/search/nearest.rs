//! Vector searches return the nearest rows of a plain scan.

use bytes::Bytes;
use trefoil_cluster::coordinator::Consistency;
use trefoil_storage::index::{Ranking, Similarity};

use super::world::{Query, World};
use super::{A, ALL, B, C, both_ways, query, write_randomly};
use crate::random::Random;
use crate::serial::script::SECOND_US;

/// The bits of the vector `[x, 0]`.
fn point(x: i64) -> i64 {
    i64::from((x as f32).to_bits() as i32) << 32
}

/// From now on, searches use codes. Existing memtables and SSTables have none.
fn index_vectors(world: &mut World) {
    world.create_index("e");
}

/// Searches for the `count` rows nearest to `[x, 0]`, checks them against a plain scan, and returns their keys.
fn nearest(world: &mut World, query: Query<'_>, x: i64, count: usize) -> Vec<(i64, Option<i64>)> {
    let vector = Bytes::copy_from_slice(&point(x).to_be_bytes());
    let mut ranking = Ranking::new(world.column("e"), Similarity::Euclidean, vector, count);
    let (filter, mut paging) = (world.filter(query), None);
    loop {
        let page = world.page(query, Some(&filter.with(ranking.final_predicate())), paging.as_ref());
        for row in page.rows.iter().map(|row| world.show(row)) {
            if let Some(score) = row.value("e").and_then(|bits| ranking.admit(&bits.to_be_bytes())) {
                ranking.insert(score, row);
            }
        }
        paging = page.next;
        if paging.is_none() {
            break;
        }
    }
    let mut expected = world.scan(query);
    expected.retain(|row| row.value("e").is_some());
    expected.sort_by_key(|row| row.value("e").map(|bits| (f32::from_bits((bits >> 32) as u32) as i64 - x).abs()));
    expected.truncate(count);
    assert_eq!(ranking.into_rows().collect::<Vec<_>>(), expected, "{count} near {x}: {query:?}");
    expected.iter().map(|row| row.key).collect()
}

#[test]
fn stale_vectors_displace_no_row() {
    both_ways(search_stale_vectors);
    both_ways(|world, is_indexed| {
        index_vectors(world);
        search_stale_vectors(world, is_indexed);
    });
}

fn search_stale_vectors(world: &mut World, is_indexed: bool) {
    for first in (0..1_000).step_by(50) {
        world.set(ALL, (1, first..first + 50), "x", 1);
        world.set(ALL, (1, first..first + 50), "e", point(0));
    }
    world.delete(&[B, C], (1, 0..900), true);
    world.set(&[B, C], (1, 900..950), "e", point(9));
    world.set(&[B, C], (1, 950..1_000), "x", 2);
    // Only the merged row has both the tag and the vector.
    world.set(&[A, C], (2, 0..1), "x", 1);
    world.set(&[B, C], (2, 0..1), "e", point(5));
    world.script.stop(C);
    let found = nearest(world, query(&[("x", 1)], is_indexed, 8), 0, 3);
    assert_eq!(found, [(2, Some(0)), (1, Some(900)), (1, Some(901))]);
}

#[test]
fn one_page_finds_the_first_of_many_equal_vectors_after_stale_ones() {
    let world = &mut World::new(1, false);
    index_vectors(world);
    for first in (0..500).step_by(50) {
        world.set(ALL, (1, first..first + 50), "e", point(1));
    }
    world.flush(A);
    world.delete(&[B, C], (1, 0..30), true);
    world.set(&[B, C], (2, 0..1), "e", point(0));
    world.script.stop(C);

    let query = query(&[], false, 8);
    let ranking = Ranking::<()>::new(world.column("e"), Similarity::Euclidean, Bytes::from_static(&[0; 8]), 3);
    let filter = world.filter(query).with(ranking.final_predicate());
    let mut found: Vec<_> = world.rows(query, Some(&filter), None).iter().map(|row| row.key).collect();
    found.sort_unstable();
    assert_eq!(found, [(1, Some(30)), (1, Some(31)), (2, Some(0))]);
    assert_eq!(world.pages, 1);
}

#[test]
fn former_holders_add_no_vector() {
    search_after_a_move(&mut World::new(3, true));

    let world = &mut World::new(3, true);
    index_vectors(world);
    search_after_a_move(world);
}

fn search_after_a_move(world: &mut World) {
    (0..24).for_each(|k| world.set(ALL, (k, 0..1), "e", point(0)));
    world.grow();
    world.script.run_until(|cluster| !trefoil_cluster::topology::Driver::has_work(cluster.sim.metadata.latest()));
    world.script.run_for(10 * SECOND_US);
    for k in 0..24 {
        let replicas = world.replicas(k);
        world.set(&replicas, (k, 0..1), "e", point(k + 1));
    }
    let found = nearest(world, Query { level: Consistency::One, ..query(&[], false, 4) }, 0, 3);
    assert_eq!(found, [0, 1, 2].map(|k| (k, Some(0))));
}

fn search_randomly(world: &mut World, random: &mut Random, levels: &[Consistency]) {
    let conditions: Vec<_> =
        (0..random.below(2)).map(|_| (*random.pick(&["s", "x", "tags"]), random.between(0, 2))).collect();
    let (is_indexed, page_rows) = (!conditions.is_empty() && random.one_in(2), *random.pick(&[1, 3, 1_000, 1_000]));
    let query = Query { conditions: &conditions, is_indexed, level: *random.pick(levels), page_rows };
    nearest(world, query, random.between(0, 20), *random.pick(&[1, 4, 100]));
}

#[test]
fn random_vector_searches_agree_with_scans_through_crashes_and_a_move() {
    for seed in 1..=3 {
        let (world, random) = (&mut World::new(seed, true), &mut Random::new(seed));
        for round in 0..8 {
            if round == 2 * (seed - 1) {
                index_vectors(world);
            }
            for _ in 0..6 {
                write_randomly(world, random);
                let (k, c) = (random.between(0, 9), random.between(0, 5));
                let mut replicas = world.replicas(k);
                replicas.remove(random.below(3) as usize);
                world.set(&replicas, (k, c..c + 1), "e", point(random.between(0, 20)));
            }
            let victim = world.replicas(0).into_iter().find(|node| *node != A && random.one_in(4));
            victim.into_iter().for_each(|node| world.script.stop(node));
            search_randomly(world, random, &[Consistency::Quorum, Consistency::Two, Consistency::LocalQuorum]);
            victim.into_iter().for_each(|node| world.script.resume(node));
            search_randomly(world, random, &[Consistency::Quorum, Consistency::All]);
            if round != 3 {
                continue;
            }
            // A move copies from one replica, and cannot know that it lacks records without an ID.
            world.scan(Query { level: Consistency::All, ..query(&[], false, 1_000) });
            world.grow();
            for _ in 0..2_000 {
                if !world.is_moving() {
                    break;
                }
                search_randomly(world, random, &[Consistency::One, Consistency::Quorum]);
                world.script.run_for(SECOND_US / 2);
            }
            assert!(!world.is_moving(), "the move does not end");
            world.script.run_for(10 * SECOND_US);
        }
    }
}
