//! Decimals in the keys of tables and views, where 1.0 and 1.00 are the same row but different partitions.

use trefoil_model::Token;

use crate::bench::Bench;

const PRICES: &str = "CREATE TABLE t (k int, d decimal, c int, v int, l list<int>, PRIMARY KEY (k, d, c))";

#[test]
fn rows_are_found_and_ordered_by_number() {
    for order in ["ASC", "DESC"] {
        let mut bench = Bench::new(&format!("{PRICES} WITH CLUSTERING ORDER BY (d {order})"));
        for (v, d) in
            ["1e2000000000", "-1e2000000000", "1.0", "100.00", "0.00", "-2.50", "1e-2000000000", "9.99", "1.00"]
                .into_iter()
                .enumerate()
        {
            bench.run(&format!("INSERT INTO t (k, d, c, v) VALUES (1, {d}, 0, {v})"));
            if v == 4 {
                bench.node.flush();
            }
        }
        assert_eq!(bench.rows("SELECT v FROM t WHERE k = 1 ORDER BY d ASC"), ["1", "5", "4", "6", "8", "7", "3", "0"]);
        let between = "SELECT d FROM t WHERE k = 1 AND d >= 1.000 AND d <= 1e2 ORDER BY d ASC";
        assert_eq!(bench.rows(between), ["1", "9.99", "100"]);
        assert_eq!(bench.rows("SELECT d, v FROM t WHERE k = 1 AND d IN (-2.5, -2.500)"), ["-2.5, 5"]);
        bench.run("DELETE FROM t WHERE k = 1 AND d = 1 AND c = 0");
        bench.run("DELETE FROM t WHERE k = 1 AND d > 9.990");
        assert_eq!(bench.rows("SELECT v FROM t WHERE k = 1 AND d > 0 ORDER BY d ASC"), ["6", "7"]);
    }
}

#[test]
fn every_spelling_of_a_row_is_one_row_to_a_write() {
    let mut bench = Bench::new(&format!("{PRICES}; CREATE TABLE n (k int, d decimal, n counter, PRIMARY KEY (k, d))"));
    assert_eq!(bench.rows("INSERT INTO t (k, d, c, v) VALUES (1, 2.50, 0, 7) IF NOT EXISTS"), ["true"]);
    let again = "INSERT INTO t (k, d, c, v) VALUES (1, 2.500, 0, 8) IF NOT EXISTS";
    assert_eq!(bench.rows(again), ["false, 1, 2.5, 0, null, 7"]);
    assert_eq!(bench.rows("UPDATE t SET v = 9 WHERE k = 1 AND d = 2.50 AND c = 0 IF v = 0"), ["false, 7"]);
    bench.run("UPDATE t SET l = l + [1] WHERE k = 1 AND d IN (2.5, 2.50) AND c = 0");
    assert_eq!(bench.rows("SELECT l FROM t"), ["[1]"]);
    bench.run("UPDATE n SET n = n + 1 WHERE k = 1 AND d IN (1.0, 1.00)");
    assert_eq!(bench.rows("SELECT d, n FROM n"), ["1, 1"]);
}

#[test]
fn a_partition_key_keeps_its_scale_and_has_the_token_of_its_bytes() {
    let mut bench = Bench::new("CREATE TABLE t (d decimal PRIMARY KEY, v int)");
    bench.run("INSERT INTO t (d, v) VALUES (1.0, 1)");
    bench.run("INSERT INTO t (d, v) VALUES (1.00, 2)");
    for (d, v, bytes) in [("1.0", 1, [0, 0, 0, 1, 10]), ("1.00", 2, [0, 0, 0, 2, 100])] {
        let found = bench.rows(&format!("SELECT d, v, token(d) FROM t WHERE d = {d}"));
        assert_eq!(found, [format!("{d}, {v}, {}", Token::of(&bytes))]);
    }
}

#[test]
fn filters_and_indexes_compare_numbers_also_inside_other_values() {
    let mut bench = Bench::new(
        "CREATE TABLE t (k int, a int, p tuple<decimal, int>, d decimal, s frozen<set<decimal>>,
            PRIMARY KEY (k, a, p, d, s));
         CREATE INDEX ON t (d) USING 'sai'",
    );
    bench.run("INSERT INTO t (k, a, p, d, s) VALUES (1, 1, (1.50, 2), 3.10, {2.0, 1.0, 1.00})");
    bench.run("INSERT INTO t (k, a, p, d, s) VALUES (1, 1, (1.5, 3), 30, {})");
    assert_eq!(bench.rows("SELECT p, s FROM t"), ["[1.5, 2], [1, 2]", "[1.5, 3], []"]);
    for searches in [false, true] {
        bench.searches = searches;
        for condition in ["p = (1.500, 2)", "p < (1.500, 3)", "d = 3.100", "d <= 3.10", "s = {1.0, 2.00}"] {
            assert_eq!(
                bench.rows(&format!("SELECT d FROM t WHERE {condition} ALLOW FILTERING")),
                ["3.1"],
                "{condition}"
            );
        }
    }
}

#[test]
fn a_view_can_swap_the_partition_key_and_a_clustering_column() {
    let mut bench = Bench::new(
        "CREATE TABLE t (k decimal, d decimal, v decimal, PRIMARY KEY (k, d));
         CREATE MATERIALIZED VIEW by_d AS SELECT * FROM t WHERE k IS NOT NULL AND d IS NOT NULL PRIMARY KEY (d, k);
         CREATE MATERIALIZED VIEW by_v AS SELECT * FROM t WHERE k IS NOT NULL AND d IS NOT NULL AND v IS NOT NULL
            PRIMARY KEY (k, v, d)",
    );
    bench.searches = true;
    for (k, d, v) in [("1.0", "12.50", "7.0"), ("1.00", "12.5", "8"), ("0.50", "12.500", "9"), ("1.0", "3", "10.0")] {
        bench.run(&format!("INSERT INTO t (k, d, v) VALUES ({k}, {d}, {v})"));
    }
    for _ in 0..2 {
        for clause in ["d = 12.50", "d IN (12.5, 12.500)"] {
            let found = bench.rows(&format!("SELECT k, v FROM by_d WHERE {clause}"));
            assert_eq!(found, ["0.50, 9", "1.0, 7.0", "1.00, 8"], "{clause}");
        }
        let by_page = bench.pages("SELECT k FROM by_d WHERE d = 12.5 AND k = 1 ORDER BY k DESC", 1, None);
        assert_eq!(by_page.concat(), ["1.00", "1.0"]);
        assert_eq!(bench.rows("SELECT v, d FROM by_v WHERE k = 1.0 AND v >= 7.00"), ["7, 12.5", "10, 3"]);
        bench.node.flush();
    }
}
