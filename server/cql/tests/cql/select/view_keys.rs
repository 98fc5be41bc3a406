//! Rows whose keys in a materialized view are empty, or too long for a table.

use trefoil_cql::ErrorKind;
use trefoil_meta::metadata::Level;

use super::pages;
use crate::bench::{Bench, Node};

fn view(key: &str) -> String {
    format!(
        "CREATE MATERIALIZED VIEW mv AS SELECT * FROM t WHERE k IS NOT NULL AND c IS NOT NULL {} PRIMARY KEY ({key})",
        if key.contains('v') { "AND v IS NOT NULL" } else { "" }
    )
}

fn bench_with(ty: &str, level: Level) -> Bench {
    let table = format!("CREATE TABLE t (k int, c {ty}, v {ty}, n int, PRIMARY KEY (k, c))");
    Bench { node: Node::at_level(level, &table), searches: true, ..Bench::new("") }
}

/// The rows of a query, which must be the same in pages of one row.
fn paged(bench: &mut Bench, query: &str) -> Vec<String> {
    let rows = bench.rows(query);
    assert_eq!(pages(bench, query, Some(1), 1 << 20, false).concat(), rows);
    rows
}

#[test]
fn a_row_with_an_empty_key_is_listed() {
    let types = [("text", "''", "'a'"), ("blob", "0x", "0x01"), ("int", "blob_as_int(0x)", "1")];
    for ((ty, empty, other), (column, key)) in
        types.into_iter().flat_map(|it| [(it, ("v", "v, k, c")), (it, ("c", "c, k"))])
    {
        let bench = &mut bench_with(ty, Level::NEWEST);
        let insert = |bench: &mut Bench, k: i32, value: &str| {
            bench.run(&format!("INSERT INTO t (k, c, v) VALUES ({k}, {value}, {value})"));
        };
        insert(bench, 1, empty);
        bench.node.flush();
        bench.run(&view(key));
        insert(bench, 2, empty);
        insert(bench, 3, other);
        bench.node.flush();
        insert(bench, 4, empty);

        for (clause, expected) in [
            (String::new(), &["1", "2", "4", "3"][..]),
            (format!("WHERE {column} = {empty}"), &["1", "2", "4"]),
            (format!("WHERE {column} IN ({other}, {empty}) AND k > 1"), &["2", "4", "3"]),
            (format!("WHERE {column} = {empty} ORDER BY k DESC"), &["4", "2", "1"]),
            (format!("WHERE token({column}) >= token({empty})"), &["1", "2", "4", "3"]),
            (format!("WHERE token({column}) >= token({other})"), &["3"]),
            ("PER PARTITION LIMIT 1".to_owned(), &["1", "3"]),
        ] {
            assert_eq!(paged(bench, &format!("SELECT k FROM mv {clause}")), expected, "{ty}, {key}: {clause}");
        }
        bench.run("DELETE FROM t WHERE k = 2");
        assert_eq!(bench.rows("SELECT count(*) FROM mv"), ["3"]);
    }
}

#[test]
fn below_level_7_replicas_send_no_empty_key() {
    let bench = &mut bench_with("text", Level::SIX);
    bench.run(&view("v, k, c"));
    bench.run("INSERT INTO t (k, c, v) VALUES (1, 'a', '')");
    bench.run("INSERT INTO t (k, c, v) VALUES (2, 'a', 'a')");

    assert_eq!(bench.rows("SELECT k FROM mv"), ["2"]);
    assert_eq!(bench.rows("SELECT k FROM mv WHERE v = 'a' ORDER BY k DESC"), ["2"]);
    assert!(bench.error("SELECT k FROM mv WHERE v = ''").message.contains("needs cluster level 7"));
}

#[test]
fn an_oversized_key_is_listed_if_it_is_older_than_the_view_and_otherwise_refused() {
    for bytes in [65_535, 70_000, 2 << 20] {
        for key in ["v, k, c", "(v, k), c", "k, v, c"] {
            let bench = &mut bench_with("text", Level::NEWEST);
            let long = "x".repeat(bytes + usize::from(key == "v, k, c"));
            let write = |c: &str, v: &str| format!("UPDATE t SET v = '{v}' WHERE k = 1 AND c = '{c}'");
            bench.run(&write("a", &long));
            bench.run(&write("b", &long));
            bench.run(&write("c", "y"));
            bench.run(&view(key));
            bench.node.flush();

            let mut found = paged(bench, "SELECT c, v FROM mv");
            found.sort();
            let expected = [("a", &long[..]), ("b", &long), ("c", "y")].map(|(c, v)| format!("{c:?}, {v:?}"));
            assert!(found == expected, "{key}, {bytes} bytes: {} rows", found.len());

            let lookup = format!("SELECT c FROM mv WHERE k = 1 AND v = '{long}'");
            if key == "k, v, c" {
                assert_eq!(bench.rows("SELECT c FROM mv WHERE k = 1 AND v > 'x' AND v < 'y'").len(), 2);
                assert_eq!(bench.rows("SELECT c FROM mv WHERE k = 1 GROUP BY v").len(), 2);
                assert!(bytes == 65_535 || bench.error(&lookup).message.contains("exceeds the limit"));
            } else {
                assert_eq!(bench.rows(&lookup).len(), 2);
            }

            let error = bench.error(&write("d", &long));
            assert!(error.kind == ErrorKind::Invalid && error.message.contains("key of view mv"), "{error}");
            bench.run("UPDATE t SET n = 1 WHERE k = 1 AND c = 'a'");
            bench.run("DELETE v FROM t WHERE k = 1 AND c = 'a'");
            assert_eq!(bench.rows("SELECT count(*) FROM mv"), ["2"]);
        }
    }
}

#[test]
fn a_decimal_that_a_view_cannot_order_is_refused() {
    let bench = &mut bench_with("decimal", Level::NEWEST);
    bench.run(&view("k, v, c"));
    let write = |digits: usize| format!("INSERT INTO t (k, c, v) VALUES (1, 1, {})", "7".repeat(digits));

    bench.run(&write(2_400));
    assert!(bench.error(&write(2_500)).message.contains("key of view mv"));
    assert_eq!(bench.rows("SELECT count(*) FROM mv"), ["1"]);
}
