//! A materialized view has the rows of a plain scan, in its own order, while replicas differ, crash and move.

use std::sync::Arc;

use bytes::Bytes;
use trefoil_cluster::coordinator::{Consistency, PagingState, ReadGuards, ResultRow};
use trefoil_cluster::requests::{ReadRequest, ReadTarget, ResultPage, TableView, ViewSource};
use trefoil_meta::metadata::{Entry, Level};
use trefoil_model::{
    Bound, Direction, Instant, Order, PartitionKey, Slice, Stamp, Target, TokenRange, Type, View, ViewAction,
    ViewChange, ViewCondition,
};

use super::world::{Query, TABLE, World, number};
use super::{A, B, C, PROBE, query, write_randomly};
use crate::host::Reader;
use crate::levels;
use crate::random::Random;
use crate::requests::TIMEOUT_US;
use crate::serial::script::SECOND_US;

/// The key columns of each view. The first is its partition key.
const BY_X: &[&str] = &["x", "c", "k"];
const VIEWS: [&[&str]; 3] = [BY_X, &["k", "x", "c"], &["c", "k"]];

/// A row's key in a view, and its column `y`.
type Shown = (PartitionKey, Vec<i64>, Option<i64>);

#[derive(Debug, Clone, Copy)]
pub struct Read {
    pub key: &'static [&'static str],
    /// `None` reads the whole view.
    pub partition: Option<i64>,
    /// The least value of the first clustering column.
    pub from: i64,
    pub direction: Direction,
    pub level: Consistency,
    pub page_rows: u32,
    /// Whether replicas leave out the vector and the other unused columns.
    pub is_projected: bool,
}

pub const WHOLE: Read = Read {
    key: BY_X,
    partition: None,
    from: 0,
    direction: Direction::Forward,
    level: Consistency::Quorum,
    page_rows: 1_000,
    is_projected: false,
};

fn view(key: &[&str]) -> View {
    let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
    let not_null = |name| ViewCondition { columns: vec![name], is_tuple: false, test: ViewCondition::NOT_NULL.into() };
    View {
        name: key.join("_"),
        columns: names(&["k", "c", "x", "y"]),
        conditions: names(key).into_iter().map(not_null).collect(),
        partition_key: names(&key[..1]),
        clustering: names(&key[1..]).into_iter().map(|name| (name, Order::Ascending)).collect(),
        ..View::default()
    }
}

pub fn entries() -> [Entry; 3] {
    VIEWS.map(|key| {
        let action = ViewAction::Create { table: "found".to_owned(), view: view(key), inherits_order: false };
        Entry::View(Box::new(ViewChange { keyspace: "whole".to_owned(), action, is_conditional: false }))
    })
}

/// One page. A failure is retried.
fn page(world: &mut World, read: Read, paging: Option<&PagingState>) -> ResultPage {
    let partition = read.partition.map(|value| PartitionKey::from_bytes(number(value)));
    let start = Bound::before(&[number(read.from)], &[(Type::BigInt, Order::Ascending)]).unwrap();
    let target = partition.map_or(Target::Scan(TokenRange::ALL), Target::Partition);
    let target = ReadTarget { target, slices: vec![Slice { start, end: Bound::top() }] };
    let used = [world.column("y")];
    for _ in 0..60 {
        let (node, sim) = (&mut world.script.cluster.nodes[0], &mut world.script.cluster.sim);
        let table = TableView::of(&node.state, TABLE).unwrap();
        let source = ViewSource::new(&table.table, &view(read.key), Vec::new(), vec![Slice::all()]);
        let source = Arc::new(if read.is_projected { source.selecting(&table.table, &used) } else { source });
        let request = ReadRequest {
            table,
            targets: vec![target.clone()],
            direction: read.direction,
            limit: None,
            per_partition_limit: None,
            page_rows: read.page_rows,
            page_bytes: 100_000,
            paging: paging.cloned().map(Box::new),
            guards: ReadGuards { tombstones_max: 100, row_bytes_warn: u64::MAX },
            level: read.level,
            deadline: Instant(sim.now_us + TIMEOUT_US),
            observed: Stamp(0),
        };
        let reader =
            Reader { call: PROBE, demand: sim.shape.demand(read.level, 0), began_us: sim.now_us, suspension: None };
        node.coordinate(sim, |coordinator| coordinator.searches().read_view(request, source, reader));
        world.script.run_until(|cluster| cluster.sim.probed.is_some());
        if let Some(Ok(page)) = world.script.cluster.sim.probed.take() {
            assert!(page.next.is_none() || page.next.as_ref() != paging, "a page does not advance: {read:?}");
            assert!(page.rows.len() <= read.page_rows as usize);
            return page;
        }
        world.script.run_for(SECOND_US);
    }
    panic!("{read:?} keeps failing");
}

fn rows(world: &mut World, read: Read) -> Vec<Shown> {
    let y = world.script.cluster.sim.metadata.latest().schema().table(TABLE).unwrap().column("y").unwrap().id;
    let types = vec![(Type::BigInt, Order::Ascending); read.key.len() - 1];
    let parse = |bytes: &Bytes| i64::from_be_bytes(bytes[..].try_into().unwrap());
    let show = |row: ResultRow| {
        let clustering: Vec<i64> = row.clustering.unwrap().decode(&types).unwrap().iter().map(parse).collect();
        (row.partition, clustering, row.row.cell(y).and_then(|cell| cell.value_at(0)).map(parse))
    };
    let (mut rows, mut paging) = (Vec::new(), None);
    loop {
        let page = page(world, read, paging.as_ref());
        rows.extend(page.rows.into_iter().map(show));
        paging = page.next;
        if paging.is_none() {
            return rows;
        }
    }
}

/// Reads the view, and then a plain scan, which repairs the replicas. Returns the number of rows.
pub fn compare(world: &mut World, read: Read) -> usize {
    let found = rows(world, read);
    let mut expected = Vec::<Shown>::new();
    for row in world.scan(Query { level: read.level, ..query(&[], false, 1_000) }) {
        let Some(key) = read.key.iter().map(|column| row.value(column)).collect::<Option<Vec<i64>>>() else { continue };
        if read.partition.is_none_or(|value| value == key[0]) && key[1] >= read.from {
            expected.push((PartitionKey::from_bytes(number(key[0])), key[1..].to_vec(), row.value("y")));
        }
    }
    expected.sort();
    if read.direction == Direction::Reverse {
        expected.reverse();
    }
    assert_eq!(found, expected, "{read:?}");
    found.len()
}

fn finish_move(world: &mut World) {
    world.script.run_until(|cluster| !trefoil_cluster::topology::Driver::has_work(cluster.sim.metadata.latest()));
    world.script.run_for(10 * SECOND_US);
}

#[test]
fn a_view_has_what_the_replicas_hold_together() {
    for (seed, direction) in [(1, Direction::Forward), (3, Direction::Reverse)] {
        let world = &mut World::new(seed, false);
        // Each replica's answer ends at another term, and most of A's are stale.
        world.set(&[A, C], (1, 0..40), "x", 1);
        world.set(&[B, C], (1, 0..15), "x", 2);
        world.delete(&[B, C], (1, 20..40), true);
        world.set(&[B, C], (2, 10..50), "x", 1);
        world.flush(A);
        world.script.stop(C);
        assert_eq!(compare(world, Read { partition: Some(1), direction, page_rows: 7, ..WHOLE }), 45);
    }
}

#[test]
fn a_row_is_verified_on_the_replica_that_nominated_it() {
    for level in [Level::RELEASED, Level::NEWEST] {
        verify_on_nominators(&mut World::at(level, 3, true));
    }
}

fn verify_on_nominators(world: &mut World) {
    world.grow();
    finish_move(world);
    for k in 0..24 {
        for node in world.replicas(k) {
            world.set(&[node], (k, 0..1), "x", (node as i64 + k) % 6);
        }
    }
    // For half of the rows, the coordinator now has two equally near replicas, and each gives the row another key.
    world.script.stop(3);
    world.script.run_for(10 * SECOND_US);
    for is_projected in [false, true] {
        let mut keys: Vec<i64> =
            rows(world, Read { level: Consistency::One, is_projected, ..WHOLE }).iter().map(|row| row.1[1]).collect();
        keys.sort_unstable();
        assert_eq!(keys, Vec::from_iter(0..24));
    }
}

#[test]
fn a_lookup_asks_one_set_of_replicas_if_the_view_has_the_partition_key() {
    let world = &mut World::new(3, true);
    world.grow();
    finish_move(world);
    let mut lookups = |key| {
        let before = world.count("lookups on replicas");
        assert!(rows(world, Read { key, partition: Some(1), level: Consistency::All, ..WHOLE }).is_empty());
        world.count("lookups on replicas") - before
    };
    assert_eq!(lookups(VIEWS[1]), 3);
    assert!(lookups(BY_X) >= 6);
}

fn compare_randomly(world: &mut World, random: &mut Random, levels: &[Consistency]) -> usize {
    let partition = (!random.one_in(3)).then(|| random.between(0, 2));
    let direction = if partition.is_some() && random.one_in(2) { Direction::Reverse } else { Direction::Forward };
    let (key, from, page_rows) = (*random.pick(&VIEWS), *random.pick(&[0, 0, 2]), *random.pick(&[1, 3, 1_000]));
    world.script.cluster.sim.shape.page_bytes_max = *random.pick(&[200, 100_000]);
    compare(
        world,
        Read {
            key,
            partition,
            from,
            direction,
            level: *random.pick(levels),
            page_rows,
            is_projected: page_rows == 3 || from > 0,
        },
    )
}

#[test]
fn random_reads_of_views_agree_with_scans_through_crashes_and_a_move() {
    let mut compared = 0;
    for seed in [1, 3, 6] {
        let level = levels::of_seed(seed);
        let (world, random) = (&mut World::at(level, seed, true), &mut Random::new(seed));
        for round in 0..10 {
            (0..10).for_each(|_| write_randomly(world, random));
            let victim = world.replicas(0).into_iter().find(|node| *node != A && random.one_in(4));
            victim.into_iter().for_each(|node| world.script.stop(node));
            compared +=
                compare_randomly(world, random, &[Consistency::Quorum, Consistency::Two, Consistency::LocalQuorum]);
            victim.into_iter().for_each(|node| world.script.resume(node));
            compared +=
                compare_randomly(world, random, &[Consistency::EachQuorum, Consistency::Three, Consistency::All]);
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
                compare_randomly(world, random, &[Consistency::One, Consistency::LocalOne, Consistency::Quorum]);
                world.script.run_for(SECOND_US / 2);
            }
            finish_move(world);
        }
    }
    assert!(compared > 50, "only {compared} rows were compared");
}
