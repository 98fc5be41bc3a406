//! Materialized views: they answer as a table with their key and their table's rows would.

use trefoil_cql::ErrorKind;
use trefoil_cql::execution::Options;

use super::{page, pages};
use crate::bench::{Bench, lines};

const TABLE: &str = "CREATE TABLE t (k int, c int, v int, w text, PRIMARY KEY (k, c))";
const BY_V: &str = "CREATE MATERIALIZED VIEW mv AS SELECT * FROM t
    WHERE v IS NOT NULL AND k IS NOT NULL AND c IS NOT NULL PRIMARY KEY (v, c, k)
    WITH CLUSTERING ORDER BY (c DESC, k ASC)";

fn bench_with(ddl: &str) -> Bench {
    let mut bench = Bench::new(&format!("{TABLE}; {ddl}"));
    bench.searches = true;
    bench
}

#[test]
fn every_kind_of_query_answers_as_on_a_table_with_the_same_key() {
    let copy =
        "CREATE TABLE copy (k int, c int, v int, w text, PRIMARY KEY (v, c, k)) WITH CLUSTERING ORDER BY (c DESC)";
    let bench = &mut bench_with(&format!("{BY_V}; {copy}"));
    // The first file has no index, the second has one, and the memtable has the rest. Most terms are stale.
    for round in 0..3 {
        for (k, c) in (0..48).map(|row| (row / 8, row % 8)).filter(|(k, c)| (k + c) % 3 >= round) {
            let values = format!("({k}, {c}, {}, 'w{}')", (k * c + round) % 4, c % 2);
            let tables = if (k + c) % 3 == round && k != 5 { &["t", "copy"][..] } else { &["t"][..] };
            for table in tables {
                bench.run(&format!("INSERT INTO {table} (k, c, v, w) VALUES {values} USING TIMESTAMP {round}"));
            }
        }
        match round {
            0 => bench.node.flush_unindexed(),
            1 => bench.node.flush(),
            _ => {}
        }
    }
    bench.run("DELETE FROM t WHERE k = 5");
    for query in [
        "SELECT * FROM #",
        "SELECT k, w, writetime(w), token(v) FROM # WHERE v = 1",
        "SELECT * FROM # WHERE v = 2 ORDER BY c ASC LIMIT 7",
        "SELECT * FROM # WHERE v = 0 AND c > 1 AND c <= 6 ORDER BY c",
        "SELECT * FROM # WHERE v IN (3, 9, 0) AND c IN (1, 4, 5)",
        "SELECT * FROM # WHERE v = 0 AND c IN (0, 4, 6) ORDER BY c",
        "SELECT * FROM # WHERE v = 1 AND (c, k) >= (3, 2)",
        "SELECT * FROM # WHERE v IN (1, 2) PER PARTITION LIMIT 2",
        "SELECT * FROM # WHERE token(v) > token(0) LIMIT 11",
        "SELECT * FROM # WHERE c = 2 AND w = 'w0' ALLOW FILTERING",
        "SELECT DISTINCT v FROM #",
        "SELECT count(*), max(k) FROM #",
        "SELECT v, c, sum(k) FROM # GROUP BY v, c",
        "SELECT JSON v, c FROM # WHERE v = 2 GROUP BY v, c",
    ] {
        let expected = bench.rows(&query.replace('#', "copy"));
        assert!(!expected.is_empty(), "{query}");
        for (page_size, page_bytes) in [(None, 1 << 20), (Some(1), 1 << 20), (Some(5), 50)] {
            let found = pages(bench, &query.replace('#', "mv"), page_size, page_bytes, page_bytes == 50).concat();
            assert_eq!(found, expected, "{query} in pages of {page_size:?}");
        }
    }
}

#[test]
fn a_row_has_one_key_whatever_the_timestamps_of_its_changes() {
    let bench = &mut bench_with(BY_V);
    for (v, timestamp, expected) in [(1, 10, 1), (2, 20, 2), (1, 30, 1), (2, 30, 2), (1, 30, 2), (3, 5, 2)] {
        bench.run(&format!("UPDATE t USING TIMESTAMP {timestamp} SET v = {v} WHERE k = 0 AND c = 0"));
        assert_eq!(bench.rows("SELECT v FROM mv"), [expected.to_string()]);
        assert_eq!(bench.rows("SELECT v FROM mv WHERE v IN (1, 2, 3)"), [expected.to_string()]);
        bench.node.flush();
    }
}

#[test]
fn the_base_row_alone_decides_whether_a_row_is_in_a_view() {
    let keys =
        "CREATE MATERIALIZED VIEW by_c AS SELECT k, c FROM t WHERE k IS NOT NULL AND c IS NOT NULL PRIMARY KEY (c, k)";
    let bench = &mut bench_with(&format!("{BY_V}; {keys}"));
    let counts = |bench: &mut Bench| ["mv", "by_c"].map(|view| bench.rows(&format!("SELECT * FROM {view}")).len());
    bench.run("UPDATE t USING TIMESTAMP 10 SET w = 'a' WHERE k = 0 AND c = 0");
    assert_eq!(counts(bench), [0, 1]);
    bench.run("UPDATE t USING TTL 5 SET v = 1 WHERE k = 0 AND c = 0");
    assert_eq!(counts(bench), [1, 1]);
    bench.node.now_us += 6_000_000;
    assert_eq!(counts(bench), [0, 1]);
    bench.run("DELETE w FROM t USING TIMESTAMP 30 WHERE k = 0 AND c = 0");
    assert_eq!(counts(bench), [0, 0]);
    bench.run("INSERT INTO t (k, c, w) VALUES (0, 0, 'b') USING TIMESTAMP 20");
    assert_eq!(counts(bench), [0, 1]);
}

#[test]
fn a_row_whose_key_changes_between_pages_appears_twice_or_never() {
    let bench = &mut bench_with(
        "CREATE MATERIALIZED VIEW mv AS SELECT * FROM t WHERE k = 0 AND v IS NOT NULL AND c >= 0 PRIMARY KEY (k, v, c)",
    );
    (1..=3).for_each(|c| bench.run(&format!("UPDATE t SET v = {c} WHERE k = 0 AND c = {c}")));
    let (text, options) = ("SELECT c FROM mv WHERE k = 0", bench.options(Vec::new()));
    let first = page(bench, text, Options { page_size: Some(1), ..options.clone() }, false);
    bench.run("UPDATE t SET v = 9 WHERE k = 0 AND c = 1");
    bench.run("UPDATE t SET v = 0 WHERE k = 0 AND c = 3");
    let rest = page(bench, text, Options { paging_state: first.paging_state.clone(), ..options }, false);
    assert_eq!([lines(&first), lines(&rest)].concat(), ["1", "2", "1"]);
}

#[test]
fn the_where_clause_filters_by_the_key_of_the_table() {
    for (clause, expected) in [
        ("k = 1 AND c IS NOT NULL", &["1, 0", "1, 1", "1, 2"][..]),
        ("k IN (0, 2) AND c >= 1 AND c < 1 + 1", &["0, 1", "2, 1"][..]),
        ("k > 1 AND (c) > (0) AND w IS NOT NULL", &["2, 1", "2, 2"][..]),
        ("k IS NOT NULL AND c IN ()", &[][..]),
    ] {
        let view = format!(
            "CREATE MATERIALIZED VIEW mv AS SELECT * FROM t WHERE v IS NOT NULL AND {clause} PRIMARY KEY (v, k, c)"
        );
        let bench = &mut bench_with(&view);
        bench.run("UPDATE t SET v = 7 WHERE k IN (0, 1, 2) AND c IN (0, 1, 2)");
        bench.run("ALTER TABLE t RENAME k TO \"K\"");
        assert_eq!(bench.rows("SELECT \"K\", c FROM mv WHERE v = 7"), expected, "{clause}");
    }
}

#[test]
fn a_view_follows_its_table_and_takes_no_writes() {
    let by_w = "CREATE MATERIALIZED VIEW by_w AS SELECT k, c, w FROM t
        WHERE w IS NOT NULL AND k IS NOT NULL AND c IS NOT NULL PRIMARY KEY (w, k, c)";
    let bench = &mut bench_with(&format!("{BY_V}; {by_w}"));
    let statement = bench.prepare("SELECT * FROM mv WHERE c = ? AND v = ?").unwrap();
    assert_eq!((&statement.partition_key_indexes[..], &*statement.variables[0].table), (&[1][..], "mv"));
    assert!(statement.is_current(&bench.node.state));
    bench.run("ALTER TABLE t ADD (more int, s int STATIC)");
    assert!(!statement.is_current(&bench.node.state));
    bench.run("INSERT INTO t (k, c, v, w, more, s) VALUES (1, 2, 3, 'a', 4, 5)");
    bench.run("INSERT INTO t (k, c, w) VALUES (1, 3, '')");
    assert_eq!(bench.rows("SELECT * FROM mv"), ["3, 2, 1, 4, \"a\""]);
    assert_eq!(bench.rows("SELECT * FROM by_w"), ["\"\", 1, 3", "\"a\", 1, 2"]);
    for text in [
        "INSERT INTO mv (v, c, k) VALUES (1, 1, 1)",
        "DELETE FROM mv WHERE v = 1",
        "SELECT v FROM by_w",
        "SELECT writetime(v) FROM mv",
        "SELECT * FROM mv WHERE k = 1",
    ] {
        assert_eq!(bench.error(text).kind, ErrorKind::Invalid, "{text}");
    }
    let serial =
        Options { serial_read: Some(trefoil_cluster::requests::SerialLevel::Serial), ..bench.options(Vec::new()) };
    assert_eq!(bench.execute("SELECT * FROM mv WHERE v = 3", serial).unwrap_err().kind, ErrorKind::Invalid);
    bench.run("TRUNCATE t");
    bench.run("INSERT INTO t (k, c, v) VALUES (6, 7, 8)");
    assert_eq!(bench.rows("SELECT v FROM mv"), ["8"]);
}

#[test]
fn a_lookup_costs_the_same_in_ten_times_the_rows_and_paging_is_linear() {
    let [small, large] = [3, 30].map(|partitions| {
        let bench = &mut bench_with(BY_V);
        let rows = (0..100).map(|c| c.to_string()).collect::<Vec<_>>().join(", ");
        (0..partitions).for_each(|k| bench.run(&format!("UPDATE t SET v = 0 WHERE k = {k} AND c IN ({rows})")));
        bench.run("UPDATE t SET v = 77 WHERE k = 1 AND c = 100");
        bench.node.flush();
        [("v = 77", 1), ("v = 0", partitions * 100), ("v = 0 ORDER BY c", partitions * 100)].map(|(clause, count)| {
            let before = bench.node.replica_rows();
            let found = pages(bench, &format!("SELECT k FROM mv WHERE {clause}"), Some(50), 1 << 20, false).concat();
            assert_eq!(found.len(), count, "{clause}");
            bench.node.replica_rows() - before
        })
    });
    assert!(large[0] <= small[0] && large[1].max(large[2]) <= 12 * small[1], "{small:?} and {large:?}");
}

#[test]
fn the_last_unchanged_row_costs_about_the_rows_of_one_scan() {
    let rows = (0..100).map(|c| c.to_string()).collect::<Vec<_>>().join(", ");
    for (partitions, flushes) in [15, 150].into_iter().flat_map(|count| [(count, 0), (count, 1), (count, 2)]) {
        let bench = &mut bench_with(&format!("{BY_V}; CREATE INDEX ON t (v)"));
        bench.run("UPDATE t SET v = 0, w = 'last' WHERE k = 7 AND c = -1");
        for v in 0..2 {
            (0..partitions).for_each(|k| bench.run(&format!("UPDATE t SET v = {v} WHERE k = {k} AND c IN ({rows})")));
            if v < flushes {
                bench.node.flush();
            }
        }

        let queries = ["t WHERE w = 'last' ALLOW FILTERING", "t WHERE v = 0", "mv WHERE v = 0"];
        let [scan, index, view] = queries.map(|query| {
            let before = bench.node.replica_rows();
            let found = pages(bench, &format!("SELECT k, c FROM {query}"), Some(5_000), 1 << 20, false).concat();
            assert_eq!(found, ["7, -1"], "{query}");
            bench.node.replica_rows() - before
        });

        // The surplus is the work of finding out that the entries are stale.
        let case = format!("{partitions} partitions, {flushes} flushes: scan {scan}, index {index}, view {view}");
        assert!(index <= scan + 1_200 && view <= scan + scan / 4 + 1_200, "{case}");
    }
}

#[test]
fn a_view_over_large_rows_reads_about_as_many_rows_as_an_index() {
    const ROWS: u64 = 400;
    // As many fit into a read as rows of 80 kB do by default.
    const PAGE_BYTES: u32 = 64 << 10;
    let values = [("text", format!("'{}'", "w".repeat(5_000))), ("blob", format!("0x{}", "77".repeat(5_000)))];

    for ((ty, value), partitions) in values.iter().flat_map(|value| [(value, ROWS), (value, 4)]) {
        let bench = &mut Bench::new(&format!("{}; {BY_V}; CREATE INDEX ON t (v)", TABLE.replace("text", ty)));
        bench.searches = true;
        for c in 0..ROWS {
            let k = c % partitions;
            bench.run(&format!("UPDATE t SET v = 1, w = {value} WHERE k = {k} AND c = {}", 3 * c));
            // Most rows do not match, so that the index is used.
            bench.run(&format!("UPDATE t SET v = 0 WHERE k = {k} AND c IN ({}, {})", 3 * c + 1, 3 * c + 2));
            if c % 100 == 99 {
                bench.node.flush();
            }
        }

        for (columns, reads_per_row) in [("k, c", 4), ("k, c, w", 8)] {
            let [(of_view, view_rows), (of_index, index_rows)] = ["mv", "t"].map(|table| {
                let before = bench.node.replica_rows();
                let query = format!("SELECT {columns} FROM {table} WHERE v = 1");
                let mut found = pages(bench, &query, Some(5_000), PAGE_BYTES, false).concat();
                found.sort();
                (found, bench.node.replica_rows() - before)
            });
            let case = format!("{columns} of {ty} in {partitions} partitions: view {view_rows}, index {index_rows}");
            assert!(of_view.len() as u64 == ROWS && of_view == of_index, "{case}");
            assert!(view_rows <= 2 * index_rows && view_rows.max(index_rows) <= reads_per_row * ROWS, "{case}");
        }
    }
}

#[test]
fn a_field_cannot_be_renamed_while_a_view_filters_by_its_type() {
    let bench = &mut bench_with(
        "CREATE TYPE point (x int, y int);
         CREATE TABLE places (k int, p frozen<point>, PRIMARY KEY (k, p));
         CREATE MATERIALIZED VIEW here AS SELECT * FROM places
             WHERE k IS NOT NULL AND p = {x: 1, y: 2} PRIMARY KEY (p, k);
         CREATE MATERIALIZED VIEW anywhere AS SELECT * FROM places
             WHERE k = 7 AND p IS NOT NULL PRIMARY KEY (p, k)",
    );
    bench.run("INSERT INTO places (k, p) VALUES (7, {x: 1, y: 2})");

    let error = bench.error("ALTER TYPE point RENAME x TO z");
    assert!(error.message.contains("view ks.here filters column p"), "{error}");
    assert_eq!(bench.rows("SELECT k FROM here"), ["7"]);

    bench.run("DROP MATERIALIZED VIEW here");
    bench.run("ALTER TYPE point RENAME x TO z");
    assert_eq!(bench.rows("SELECT p.z FROM anywhere"), ["1"]);
}

#[test]
fn a_paging_state_is_refused_once_its_view_has_another_key() {
    const QUERY: &str = "SELECT c FROM mv WHERE v = 1";
    let bench = &mut bench_with(BY_V);
    bench.run("UPDATE t SET v = 1 WHERE k = 1 AND c IN (1, 2, 3, 4)");
    let options = Options { page_size: Some(2), ..bench.options(Vec::new()) };
    let first = page(bench, QUERY, options, false);

    let mut resume_in = |view: &str| {
        bench.run("DROP MATERIALIZED VIEW mv");
        bench.run(view);
        let options =
            Options { page_size: Some(2), paging_state: first.paging_state.clone(), ..bench.options(Vec::new()) };
        bench.execute(QUERY, options)
    };
    assert_eq!(lines(&resume_in(BY_V).unwrap().unwrap()), ["2", "1"]);
    let error = resume_in(&BY_V.replace("DESC", "ASC")).unwrap_err();
    assert!(error.message.contains("another request"), "{error}");
}

#[test]
fn a_type_cannot_be_dropped_while_the_filter_of_a_view_names_it() {
    let bench = &mut bench_with(
        "CREATE TYPE point (x int, y int);
         CREATE TABLE places (k int, p text, PRIMARY KEY (k, p));
         CREATE MATERIALIZED VIEW here AS SELECT * FROM places
             WHERE k IS NOT NULL AND p = to_json((frozen<point>) {x: 1, y: 2}) PRIMARY KEY (p, k)",
    );

    for statement in ["DROP TYPE point", "ALTER TYPE point RENAME x TO z"] {
        let error = bench.error(statement);
        assert!(error.message.contains("view ks.here names it"), "{error}");
    }
    assert!(bench.rows("SELECT k FROM here").is_empty());
    bench.run("DROP MATERIALIZED VIEW here");
    bench.run("DROP TYPE point");
}
