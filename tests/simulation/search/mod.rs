//! Indexed and filtered queries return what a plain scan returns, while replicas differ, crash and move.
//!
//! In the ordinary seeds, replicas also filter some of the clients' reads, under every kind of fault.

use trefoil_cluster::coordinator::Consistency;
use trefoil_cluster::requests::admission::{self, NOT_WHOLE};
use trefoil_cluster::requests::{Filter, Refusal, SearchJob};
use trefoil_model::{Page, ReadCost, Target, Token, Vnode};
use trefoil_storage::store::Access;

use crate::levels;
use crate::node::Node;
use crate::random::Random;
use crate::scheduler::Sim;
use crate::serial::script::SECOND_US;
use world::{Query, World};

mod builds;
mod narrowed;
mod nearest;
mod stale;
mod views;
mod world;

/// The number of a call whose result goes to the test instead of a client.
pub const PROBE: u64 = u64::MAX;

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;
const ALL: &[usize] = &[A, B, C];

impl Node {
    /// Refuses a search if it would refuse a read of any of its vnodes.
    pub fn check_search(&self, job: &SearchJob) -> Result<(), Refusal> {
        let exchange = &self.process.as_ref().unwrap().exchange;
        let (keyspace, bits) =
            (self.state.schema().table(job.table()).unwrap().keyspace, self.state.ring().vnode_bits());
        let mut vnodes = job.reads().flat_map(|read| match read.target {
            Target::Partition(key) => bits.vnode(key.token()).0..=bits.vnode(key.token()).0,
            Target::Scan(range) => {
                let first = range.after.map_or(i64::MIN, |after| after.0 + 1);
                bits.vnode(Token(first)).0..=bits.vnode(range.up_to.unwrap_or(Token(i64::MAX))).0
            }
        });
        match vnodes.all(|vnode| exchange.may_answer((keyspace, Vnode(vnode)))) {
            true => Ok(()),
            false => Err((trefoil_cluster::coordinator::FailureReason::Stale, NOT_WHOLE.to_owned())),
        }
    }

    pub fn search_store(&self, sim: &mut Sim, job: &SearchJob) -> Result<(Page, ReadCost), Refusal> {
        let store = &self.process.as_ref().unwrap().store;
        sim.count(if job.is_lookup() { "lookups on replicas" } else { "filters on replicas" });
        job.run(store, Access::Disk).map_err(|error| admission::refusal(&error))
    }
}

fn query<'a>(conditions: &'a [(&'static str, i64)], is_indexed: bool, page_rows: u32) -> Query<'a> {
    Query { conditions, is_indexed, level: Consistency::Quorum, page_rows }
}

/// Runs a test with an index and with a filter, each on a cluster of its own.
fn both_ways(test: impl Fn(&mut World, bool)) {
    for (seed, is_indexed) in [(3, true), (1, true), (2, false)] {
        test(&mut World::new(seed, false), is_indexed);
    }
}

#[test]
fn a_row_matches_although_no_replica_or_file_has_all_matching_cells() {
    both_ways(|world, is_indexed| {
        for (k, first, second) in [(1, [A, C], [B, C]), (2, [A, B], [A, B])] {
            for (nodes, column, value) in [(first, "x", 1), (second, "y", 2)] {
                world.set(&nodes, (k, 0..1), column, value);
                world.set(&nodes, (k, 1..2), "tags", value);
                world.flush(A);
            }
        }
        world.script.stop(C);
        let found = world.search(query(&[("x", 1), ("y", 2)], is_indexed, 10));
        assert_eq!(found, [(1, Some(0)), (2, Some(0))]);
        // The scan has repaired those sets.
        world.set(&[A], (3, 1..2), "tags", 1);
        world.set(&[B], (3, 1..2), "tags", 2);
        let found = world.search(query(&[("tags", 1), ("tags", 2)], is_indexed, 10));
        assert_eq!(found, [(1, Some(1)), (2, Some(1)), (3, Some(1))]);
    });
}

#[test]
fn a_match_that_another_replica_has_overwritten_or_deleted_is_not_returned() {
    both_ways(|world, is_indexed| {
        world.set(ALL, (1, 0..6), "x", 1);
        world.set(&[B, C], (1, 0..2), "x", 2);
        world.delete(&[B, C], (1, 2..5), true);
        world.script.stop(C);
        assert_eq!(world.search(query(&[("x", 1)], is_indexed, 10)), [(1, Some(5))]);
    });
}

#[test]
fn empty_pages_advance_past_stale_candidates() {
    both_ways(|world, is_indexed| {
        for first in (0..1_000).step_by(50) {
            world.set(ALL, (1, first..first + 50), "x", 1);
            world.delete(&[B, C], (1, first..first + 50), false);
        }
        world.set(ALL, (1, 1_000..1_001), "x", 1);
        world.script.stop(C);
        assert_eq!(world.search(query(&[("x", 1)], is_indexed, 1)), [(1, Some(1_000))]);
        assert!(!is_indexed || world.pages > 2, "tombstones end pages early");
    });
}

#[test]
fn candidates_count_only_up_to_the_shortest_answer() {
    both_ways(|world, is_indexed| {
        for (nodes, rows, matching) in [([A, C], 0..40, 30..31), ([B, C], 90..130, 90..91)] {
            world.set(&nodes, (1, rows), "x", 1);
            world.set(&nodes, (1, matching), "y", 2);
        }
        world.script.stop(C);
        assert_eq!(world.search(query(&[("x", 1), ("y", 2)], is_indexed, 5)), [(1, Some(30)), (1, Some(90))]);
    });
}

#[test]
fn static_and_key_columns_match_across_pages() {
    both_ways(|world, is_indexed| {
        for (k, s) in [(1, 7), (2, 7), (3, 8)] {
            world.set(&[A, C], (k, 0..0), "s", s);
        }
        world.set(&[B, C], (1, 0..9), "y", 0);
        world.set(&[B, C], (3, 0..9), "y", 0);
        world.script.stop(C);
        let first: Vec<_> = (0..9).map(|c| (1, Some(c))).collect();
        assert_eq!(world.search(query(&[("s", 7)], is_indexed, 3)), [&first[..], &[(2, None)]].concat());
        assert_eq!(world.search(query(&[("k", 1)], is_indexed, 3)), first);
        assert_eq!(world.search(query(&[("c", 4)], is_indexed, 1)), [(1, Some(4)), (3, Some(4))]);
    });
}

#[test]
fn vnodes_move_between_pages_and_former_holders_add_nothing() {
    let world = &mut World::new(3, true);
    (0..24).for_each(|k| world.set(ALL, (k, 0..1), "x", 1));
    let lookup = query(&[("x", 1)], true, 5);
    let (filter, expected) = (world.filter(lookup), world.scan(lookup));
    let first = world.page(lookup, Some(&filter), None);
    world.grow();
    world.script.run_until(|cluster| !trefoil_cluster::topology::Driver::has_work(cluster.sim.metadata.latest()));
    world.script.run_for(10 * SECOND_US);
    let mut found: Vec<_> = first.rows.iter().map(|row| world.show(row)).collect();
    found.extend(world.rows(lookup, Some(&filter), first.next));
    assert_eq!(found, expected);
    for k in 0..24 {
        let replicas = world.replicas(k);
        world.set(&replicas, (k, 0..1), "x", 2);
    }
    for is_indexed in [true, false] {
        assert!(world.search(Query { level: Consistency::One, is_indexed, ..lookup }).is_empty());
    }
}

#[test]
fn a_lookup_that_matches_most_rows_becomes_a_filter() {
    let world = &mut World::new(3, false);
    (0..320).for_each(|k| world.set(ALL, (k, 0..1), "x", 1));
    assert_eq!(world.search(query(&[("x", 1)], true, 150)).len(), 320);
    assert!(world.commands < 100, "{} commands: each row was read by itself", world.commands);
}

#[test]
fn equal_replicas_get_one_request_each_and_return_only_the_wanted_columns() {
    let world = &mut World::new(1, false);
    for k in 0..12 {
        world.set(ALL, (k, 0..2), "x", k % 4);
        world.set(ALL, (k, 0..2), "y", 9);
    }
    let scan = query(&[("x", 1)], false, 100);
    let mut filter = world.filter(scan);
    filter = Filter { columns: Some(vec![filter.predicates[0].column]), ..filter };
    let rows = world.rows(scan, Some(&filter), None);
    assert!(rows.len() == 6 && rows.iter().all(|row| row.has("x", 1) && !row.has("y", 9)), "{rows:?}");
    assert_eq!((world.commands, world.count("filters on replicas")), (1, 2));
    assert!(world.search(query(&[("x", 5)], true, 100)).is_empty());
    assert_eq!((world.commands, world.count("lookups on replicas")), (1, 2));
}

#[test]
fn a_lookup_returns_only_the_wanted_columns_of_a_table_with_a_vector() {
    let world = &mut World::new(1, false);
    for k in 0..12 {
        world.set(ALL, (k, 0..0), "s", k % 4);
        world.set(ALL, (k, 0..2), "x", k % 4);
        world.set(ALL, (k, 0..2), "y", 9);
    }
    let look_up = |world: &mut World, column: &'static str| {
        let conditions = [(column, 1)];
        let lookup = query(&conditions, true, 4);
        let filter = Filter { columns: Some(vec![world.column(column)]), ..world.filter(lookup) };
        world.rows(lookup, Some(&filter), None)
    };
    for column in ["x", "s"] {
        let rows = look_up(world, column);
        assert!(rows.len() == 6 && rows.iter().all(|row| row.has(column, 1) && !row.has("y", 9)), "{rows:?}");
    }
    // Where replicas differ, ordinary reads decide.
    world.set(&[B, C], (1, 0..1), "x", 2);
    world.script.stop(C);
    assert_eq!(look_up(world, "x").len(), 5);
}

/// Writes to two or all of the replicas, so that every quorum has the same result.
fn write_randomly(world: &mut World, random: &mut Random) {
    let (k, first) = (random.between(0, 9), random.between(0, 5));
    let (mut replicas, rows) = (world.replicas(k), (k, first..first + random.between(1, 3)));
    if !random.one_in(3) {
        replicas.remove(random.below(3) as usize);
    }
    match random.below(12) {
        0 | 1 => world.delete(&replicas, rows, random.one_in(2)),
        2 => world.flush(replicas[0]),
        _ => {
            let column = *random.pick(&["s", "x", "x", "y", "tags"]);
            world.set(&replicas, rows, column, random.between(0, 2));
        }
    }
}

fn search_randomly(world: &mut World, random: &mut Random, levels: &[Consistency]) {
    let count = random.below(3);
    let conditions: Vec<_> =
        (0..count).map(|_| (*random.pick(&["c", "s", "x", "x", "y", "tags"]), random.between(0, 2))).collect();
    let (is_indexed, page_rows) = (count > 0 && !random.one_in(3), *random.pick(&[1, 3, 1_000]));
    world.script.cluster.sim.shape.page_bytes_max = *random.pick(&[200, 100_000]);
    world.search(Query { conditions: &conditions, is_indexed, level: *random.pick(levels), page_rows });
}

#[test]
fn random_searches_agree_with_scans_through_crashes_and_a_move() {
    for seed in 1..=6 {
        let level = levels::of_seed(seed);
        let (world, random) = (&mut World::at(level, seed, true), &mut Random::new(seed));
        for round in 0..12 {
            (0..10).for_each(|_| write_randomly(world, random));
            let victim = world.replicas(0).into_iter().find(|node| *node != A && random.one_in(4));
            victim.into_iter().for_each(|node| world.script.stop(node));
            search_randomly(world, random, &[Consistency::Quorum, Consistency::Two, Consistency::LocalQuorum]);
            victim.into_iter().for_each(|node| world.script.resume(node));
            search_randomly(world, random, &[Consistency::Quorum, Consistency::All]);
            if round != 5 {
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
