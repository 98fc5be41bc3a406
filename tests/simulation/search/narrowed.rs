//! Replicas apply limits per partition and select elements, although they differ.

use trefoil_cluster::requests::{ElementRange, Filter, Narrowing};

use super::world::{Shown, World, number};
use super::{A, ALL, B, C, query, write_randomly};
use crate::random::Random;

/// The keys of the first rows of each partition, each with whether its set has the element 1.
fn first(rows: &[Shown], limit: u32) -> Vec<((i64, Option<i64>), bool)> {
    let partitions = rows.chunk_by(|left, right| left.key.0 == right.key.0);
    partitions.flat_map(|rows| rows.iter().take(limit as usize)).map(|row| (row.key, row.has("tags", 1))).collect()
}

/// Selects that element, and checks the result against a plain scan. The search may return more than it must.
fn search(world: &mut World, conditions: &[(&'static str, i64)], limit: u32, page_rows: u32) -> Vec<Shown> {
    let query = query(conditions, false, page_rows);
    let element = ElementRange { column: world.column("tags"), first: Some(number(1)), last: Some(number(1)) };
    let narrowing = Narrowing { rows_per_partition: Some(limit), elements: vec![element] };
    let columns = Some(["s", "x", "tags"].map(|name| world.column(name)).to_vec());

    let found = world.rows(query, Some(&Filter { columns, narrowing, ..world.filter(query) }), None);
    assert_eq!(first(&found, limit), first(&world.scan(query), limit), "{query:?}, limit {limit}");
    found
}

#[test]
fn equal_replicas_return_only_the_first_rows_and_the_selected_elements() {
    let world = &mut World::new(1, false);
    for k in 0..6 {
        (1..4).for_each(|element| world.set(ALL, (k, 0..40), "tags", element));
    }

    let rows = search(world, &[], 2, 100);
    assert!(rows.len() == 12 && rows.iter().all(|row| row.has("tags", 1) && !row.has("tags", 2)), "{rows:?}");
    assert_eq!(world.count("filters on replicas"), 2);
}

#[test]
fn a_first_row_is_not_returned_if_another_replica_has_deleted_it_or_its_only_cell() {
    let world = &mut World::new(1, false);
    for k in 1..=2 {
        world.set(ALL, (k, 0..30), "y", 1);
    }
    world.delete(&[B, C], (1, 0..20), true);
    world.unset(&[B, C], (2, 0));
    world.script.stop(C);

    let mut found = first(&search(world, &[], 1, 100), 1);
    found.sort_unstable();
    assert_eq!(found, [((1, Some(20)), false), ((2, Some(1)), false)]);
}

#[test]
fn a_row_that_a_search_has_omitted_does_not_return_with_another_quorum() {
    let world = &mut World::new(1, false);
    world.set(&[A, C], (1, 0..1), "y", 1);
    world.unset(&[A], (1, 0));

    let element = ElementRange { column: world.column("tags"), first: None, last: None };
    let narrowing = Narrowing { rows_per_partition: None, elements: vec![element] };
    let filter = Filter { columns: Some(vec![world.column("tags")]), narrowing, ..Filter::default() };
    world.script.stop(C);
    assert_eq!(world.rows(query(&[], false, 10), Some(&filter), None), []);
    assert!(world.count("filters on replicas") == 2 && world.commands > 1, "the tombstone was not repaired");
}

#[test]
fn random_narrowed_searches_agree_with_scans() {
    for seed in 1..=4 {
        let (world, random) = (&mut World::new(seed, false), &mut Random::new(seed));
        for _ in 0..15 {
            (0..6).for_each(|_| write_randomly(world, random));
            // The first search meets differences, which its scan repairs.
            for _ in 0..2 {
                let conditions = [(*random.pick(&["c", "s", "x"]), random.between(0, 2))];
                let (count, limit) = (random.below(2) as usize, random.between(1, 3) as u32);
                world.script.cluster.sim.shape.page_bytes_max = *random.pick(&[200, 100_000]);
                search(world, &conditions[..count], limit, *random.pick(&[1, 3, 1_000]));
            }
        }
    }
}
