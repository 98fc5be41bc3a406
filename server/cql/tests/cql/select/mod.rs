//! SELECT and prepared statements. The differential test compares the same features with Cassandra.

mod costs;
mod cpu;
mod growth;
mod like;
mod model;
mod nearest;
mod paging;
mod plain;
mod prepared;
mod read_ahead;
mod results;
mod rules;
mod scans;
mod searches;
mod view_keys;
mod views;

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use trefoil_cql::execution::{BoundValue, Options, Rows};
use trefoil_cql::meter::STEP_CPU;
use trefoil_cql::statement::Plan;

use crate::bench::{Bench, lines};

const GRID: &str = "CREATE TABLE t (k int, g int, c int, s int STATIC, v int, PRIMARY KEY (k, g, c))";

fn int(value: i32) -> BoundValue {
    BoundValue::Bytes(Bytes::copy_from_slice(&value.to_be_bytes()))
}

/// One page. A late one is told to hurry after every read.
fn page(bench: &mut Bench, text: &str, options: Options, is_late: bool) -> Rows {
    let statement = bench.prepare(text).unwrap_or_else(|error| panic!("{text}: {error}"));
    let Plan::Select(select) = statement.plan else { panic!("{text} is no SELECT") };
    bench.select(select, options, is_late).unwrap_or_else(|error| panic!("{text}: {error}"))
}

/// A CPU clock that advances by the time of one step whenever it is read.
fn fast_clock() -> Duration {
    thread_local!(static NOW: Cell<Duration> = const { Cell::new(Duration::ZERO) });
    NOW.replace(NOW.get() + STEP_CPU)
}

/// All pages of a query.
fn pages(bench: &mut Bench, text: &str, page_size: Option<u32>, page_bytes: u32, is_late: bool) -> Vec<Vec<String>> {
    let (mut pages, mut paging_state) = (Vec::new(), None);
    while pages.is_empty() || paging_state.is_some() {
        assert!(pages.len() < 1_000, "{text} does not end");
        let options = Options { page_size, paging_state, page_bytes, ..bench.options(Vec::new()) };
        let rows = page(bench, text, options, is_late);
        pages.push(lines(&rows));
        paging_state = rows.paging_state;
    }
    pages
}

/// The table `t` with `partitions` of `rows` rows each. In each row, `v` is `c` modulo 10.
fn grid(partitions: u32, rows: u32) -> Bench {
    let mut bench = Bench::new(GRID);
    for k in 0..partitions {
        let insert = |c| format!("INSERT INTO t (k, g, c, s, v) VALUES ({k}, {}, {c}, {k}, {});", c / 500, c % 10);
        bench.run(&format!("BEGIN UNLOGGED BATCH {} APPLY BATCH", (0..rows).map(insert).collect::<String>()));
    }
    bench
}
