//! Queries that replicas filter or look up in an index.

use trefoil_model::Token;

use super::{GRID, grid};
use crate::bench::Bench;

/// The rows of a query, and the rows that the replica has read for it.
fn cost(bench: &mut Bench, text: &str) -> (Vec<String>, u64) {
    let before = bench.node.replica_rows();
    (bench.rows(text), bench.node.replica_rows() - before)
}

#[test]
fn a_lookup_costs_the_same_in_ten_times_the_rows() {
    let [small, large] = [3, 30].map(|partitions| {
        let mut bench = Bench::new(&format!("{GRID}; CREATE INDEX ON t (v) USING 'sai'"));
        bench.searches = true;
        let rows = (0..100).map(|c| c.to_string()).collect::<Vec<_>>().join(", ");
        (0..partitions)
            .for_each(|k| bench.run(&format!("UPDATE t SET v = 0 WHERE k = {k} AND g = 0 AND c IN ({rows})")));
        bench.run("UPDATE t SET v = 77 WHERE k = 1 AND g = 0 AND c = 5");
        ["v = 77", "v > 70 AND v < 80", "k = 1 AND v = 77"].map(|condition| {
            let (rows, read) = cost(&mut bench, &format!("SELECT k, c FROM t WHERE {condition}"));
            assert_eq!(rows, ["1, 5"], "{condition}");
            read
        })
    });
    assert!(small == large && large.iter().all(|read| *read < 20), "{small:?} and {large:?}");
}

#[test]
fn a_hundred_thousand_stale_candidates_precede_the_only_match() {
    let mut bench = Bench::new(&format!("{GRID}; CREATE INDEX ON t (v)"));
    bench.searches = true;
    let rows = (0..1_000).map(|c| c.to_string()).collect::<Vec<_>>().join(", ");
    (0..100).for_each(|k| bench.run(&format!("UPDATE t SET v = 1 WHERE k = {k} AND g = 0 AND c IN ({rows})")));
    bench.node.flush();
    (0..100).for_each(|k| bench.run(&format!("DELETE FROM t WHERE k = {k}")));
    let last = (0..100).max_by_key(|k: &i32| Token::of(&k.to_be_bytes())).unwrap();
    bench.run(&format!("UPDATE t SET v = 1 WHERE k = {last} AND g = 1 AND c = 0"));
    assert_eq!(bench.rows("SELECT k, g FROM t WHERE v = 1 LIMIT 1"), [format!("{last}, 1")]);
}

#[test]
fn a_filter_returns_only_matches_and_stops_at_its_limit() {
    let bench = &mut grid(4, 1_000);
    bench.searches = true;
    bench.node.rows_read = 0;
    assert_eq!(bench.rows("SELECT count(*) FROM t WHERE v = 3 ALLOW FILTERING"), ["400"]);
    assert_eq!(bench.node.rows_read, 400);
    let (rows, read) = cost(bench, "SELECT c FROM t WHERE v = 9 LIMIT 2 ALLOW FILTERING");
    assert!(rows == ["9", "19"] && read < 100, "{rows:?} after {read} rows");
}

#[test]
fn a_lookup_reads_few_candidates_beyond_a_page_of_large_rows() {
    let mut bench = Bench::new(&format!("{GRID}; CREATE INDEX ON t (v)"));
    bench.searches = true;
    (0..60).for_each(|k| bench.run(&format!("UPDATE t SET v = 1 WHERE k = {k} AND g = 0 AND c = 0")));
    let (mut options, before) = (bench.options(Vec::new()), bench.node.replica_rows());
    (options.page_size, options.page_bytes, options.full_page_bytes) = (Some(100), 1, 1);
    let page = bench.execute("SELECT k FROM t WHERE v = 1", options).unwrap().unwrap();
    // The index lists all 60 rows.
    let read = bench.node.replica_rows() - before;
    assert!(page.iter().count() == 1 && read < 100, "{read} rows were read");
}

#[test]
fn an_equal_tuple_of_clustering_columns_is_looked_up() {
    let bench = &mut grid(2, 200);
    bench.run("CREATE INDEX ON t (c)");
    let text = "SELECT k FROM t WHERE (g, c) = (0, 5) ALLOW FILTERING";
    let scanned = bench.rows(text);
    bench.searches = true;
    let rows = bench.execute(text, bench.options(Vec::new())).unwrap().unwrap();
    assert!(rows.warnings.is_empty(), "{:?}", rows.warnings);
    assert!(scanned.len() == 2 && bench.rows(text) == scanned, "{scanned:?}");
}
