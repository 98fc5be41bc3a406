//! A query on a system table computes only the rows that its page needs.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use trefoil_cql::Result;
use trefoil_cql::execution::Options;
use trefoil_cql::statement::{Plan, prepare};
use trefoil_cql::system::Facts;
use trefoil_model::{NodeId, Vnode};
use trefoil_storage::store::VnodeEstimate;
use uuid::Uuid;

use super::World;
use crate::bench::lines;

thread_local! {
    /// How often the estimates of a table were computed.
    static COMPUTED: Cell<u32> = const { Cell::new(0) };
}

/// One node with 16 vnodes.
fn with_tables(count: usize) -> World {
    let mut world = World::new(&["eu/a"]);
    world.run("CREATE KEYSPACE ks; CREATE KEYSPACE other; CREATE TABLE other.t (k int PRIMARY KEY)");
    (0..count).for_each(|at| world.run(&format!("CREATE TABLE t{at} (k int PRIMARY KEY, v int)")));
    world
}

fn paged(size: u32) -> Options {
    Options { page_size: Some(size), ..Options::new(Vec::new(), 0) }
}

/// All rows, and the most estimates that one page has computed.
fn query(world: &World, text: &str, mut options: Options) -> Result<(Vec<String>, u32)> {
    let Plan::Select(select) = prepare(&world.state, None, text)?.plan else { panic!("{text} is no SELECT") };
    let estimates = |_| {
        COMPUTED.set(COMPUTED.get() + 1);
        [(Vnode(0), VnodeEstimate::default())].into()
    };
    let (state, viewer, schema_version) = (&world.state, &world.sight, Uuid::nil());
    let facts = Facts { state, schema_version, own: NodeId(1), members: &[], viewer, estimates: &estimates };
    let (mut rows, mut most) = (Vec::new(), 0);
    loop {
        COMPUTED.set(0);
        let page = select.run_on_parts(&select.system_table().unwrap().parts(&facts, &BTreeSet::new)?, &options)?;
        rows.extend(lines(&page));
        (most, options.paging_state) = (most.max(COMPUTED.get()), page.paging_state);
        if options.paging_state.is_none() {
            return Ok((rows, most));
        }
    }
}

#[test]
fn ten_times_the_tables_add_no_estimates_to_a_page() {
    let one = "WHERE keyspace_name = 'ks' AND table_name = 't7'";
    for tables in [10, 100] {
        let world = with_tables(tables);
        for (text, expected) in [
            (format!("* FROM system.size_estimates {one}"), (16, 1)),
            (format!("* FROM system.table_estimates {one} AND range_type = 'primary'"), (16, 1)),
            ("* FROM system.size_estimates WHERE table_name = 't7' ALLOW FILTERING".into(), (16, 1)),
            ("* FROM system.table_estimates LIMIT 1".into(), (1, 1)),
            ("DISTINCT keyspace_name FROM system.size_estimates".into(), (2, 2)),
            ("* FROM system.table_estimates".into(), (32 * (tables + 1), 4)),
        ] {
            let (rows, computed) = query(&world, &format!("SELECT {text}"), paged(40)).unwrap();
            assert_eq!((rows.len(), computed), expected, "{text}");
        }
    }
}

#[test]
fn pages_of_any_size_add_up_to_the_result() {
    let world = with_tables(11);
    for (text, count) in [
        ("* FROM system_schema.keyspaces", 7),
        ("* FROM system_schema.tables WHERE keyspace_name IN ('other', 'ks')", 12),
        ("* FROM system_schema.columns WHERE keyspace_name = 'ks' ORDER BY table_name DESC", 22),
        ("* FROM system_schema.columns WHERE keyspace_name = 'ks' AND (table_name, column_name) > ('t1', 'k')", 19),
        ("table_name, count(*) FROM system.table_estimates GROUP BY keyspace_name, table_name", 12),
        ("* FROM system.size_estimates PER PARTITION LIMIT 20", 36),
    ] {
        let rows = |size| query(&world, &format!("SELECT {text}"), paged(size)).unwrap().0;
        assert_eq!(rows(0).len(), count, "{text}");
        (1..4).for_each(|size| assert_eq!(rows(size), rows(0), "{text}"));
    }
}

#[test]
fn a_slow_filter_ends_its_pages_early_and_a_slow_aggregate_fails() {
    let (world, from) = (with_tables(30), "FROM system.size_estimates");
    let slow = Options { cpu_clock: Some(|| Duration::from_millis(400) * COMPUTED.get()), ..paged(100) };
    let text = format!("SELECT * {from} WHERE range_end = '{}' ALLOW FILTERING", i64::MAX);
    let (rows, computed) = query(&world, &text, slow.clone()).unwrap();
    assert_eq!((rows.len(), computed), (31, 3));
    assert!(query(&world, &format!("SELECT count(*) {from}"), slow).unwrap_err().message.contains("restrict its key"));
}
