//! A query costs what it returns, however large its partitions and collections are.

use proptest::prelude::{ProptestConfig, proptest};
use trefoil_cql::execution::BoundValue;

use crate::bench::{Bench, lines};

const TABLE: &str = "CREATE TABLE t (k int, g int, c int, s int STATIC, v int, m map<int, int>, e set<int>, \
    sm map<int, int> STATIC, PRIMARY KEY (k, g, c))";

fn searching() -> Bench {
    Bench { searches: true, ..Bench::new(TABLE) }
}

/// Six partitions of `size` rows in two groups.
fn filled(size: u32) -> Bench {
    let mut bench = searching();
    for k in 0..6 {
        let insert = |c| format!("INSERT INTO t (k, g, c, s, v) VALUES ({k}, {}, {}, {k}, {});", c % 2, c / 2, c % 10);
        bench.run(&format!("BEGIN UNLOGGED BATCH {} APPLY BATCH", (0..size).map(insert).collect::<String>()));
    }
    bench
}

fn add_collections(bench: &mut Bench, size: u32) {
    let map = (0..size).map(|at| format!("{at}: {at}")).collect::<Vec<_>>().join(", ");
    let set = (0..size).map(|at| at.to_string()).collect::<Vec<_>>().join(", ");
    bench.run(&format!("UPDATE t SET m = {{{map}}}, sm = {{{map}}}, e = {{{set}}} WHERE k = 9 AND g = 0 AND c = 0"));
}

/// The rows of the result, the rows that the replica has read, and the bytes that it has returned.
fn cost(bench: &mut Bench, text: &str) -> (usize, u64, u64) {
    let (rows, bytes) = (bench.node.replica_rows(), bench.node.bytes_read);
    let returned = bench.rows(text).len();
    (returned, bench.node.replica_rows() - rows, bench.node.bytes_read - bytes)
}

#[test]
fn no_limit_reads_more_from_partitions_of_ten_times_the_size() {
    let mut benches = [200, 2_000].map(filled);
    // Each with the rows of its result, and the most that it may read.
    let queries = [
        ("SELECT v FROM t PER PARTITION LIMIT 1", 6, 60),
        ("SELECT * FROM t WHERE token(k) > -9223372036854775807 PER PARTITION LIMIT 2 LIMIT 5", 5, 36),
        ("SELECT DISTINCT k, s FROM t", 6, 60),
        ("SELECT DISTINCT k FROM t WHERE s = 3 ALLOW FILTERING", 1, 60),
        ("SELECT k, v FROM t GROUP BY k", 6, 60),
        ("SELECT c FROM t WHERE v = 4 PER PARTITION LIMIT 1 ALLOW FILTERING", 6, 120),
        ("SELECT c FROM t WHERE k = 1 AND v = 4 PER PARTITION LIMIT 2 ALLOW FILTERING", 2, 12),
        ("SELECT v FROM t WHERE k IN (0, 1, 2) PER PARTITION LIMIT 2", 6, 9),
        ("SELECT v FROM t WHERE k IN (0, 1, 2) ORDER BY g DESC LIMIT 2", 2, 9),
        ("SELECT DISTINCT k, s FROM t WHERE k IN (0, 1, 2)", 3, 6),
        ("SELECT g FROM t WHERE k = 1 GROUP BY g", 2, 70),
        ("SELECT v FROM t WHERE k = 1 ORDER BY g DESC LIMIT 3", 3, 4),
        ("SELECT v FROM t WHERE k = 1 AND g = 1 AND c IN (1, 5)", 2, 3),
        ("SELECT max(v) FROM t WHERE k = 1 AND g = 0 AND c >= 3 AND c < 6", 1, 4),
        ("SELECT JSON v FROM t LIMIT 3", 3, 4),
    ];
    for is_flushed in [false, true] {
        for (text, rows, read_max) in queries {
            let [small, large] = benches.each_mut().map(|bench| cost(bench, text));
            assert!(large.0 == rows && large.1 <= read_max, "{text}, flushed: {is_flushed}: {large:?}");
            assert!(large.1 == small.1 && large.2 <= small.2 * 5 / 4, "{text}: {small:?} and {large:?}");
        }
        benches.iter().for_each(|bench| bench.node.flush());
    }
}

#[test]
fn a_selection_returns_no_more_from_collections_of_a_hundred_times_the_size() {
    let mut benches = [20, 2_000].map(|size| {
        let mut bench = searching();
        add_collections(&mut bench, size);
        bench
    });
    for selectors in ["m[7]", "m[3..5], e[7]", "sm[..2], c", "WRITETIME(m[7])", "max(m[7]) + 1", "m[1], m[2], v"] {
        for place in ["WHERE k = 9 AND g = 0 AND c = 0", "WHERE k = 9", ""] {
            let text = format!("SELECT {selectors} FROM t {place}");
            let [small, large] = benches.each_mut().map(|bench| cost(bench, &text));
            assert!(small == large && large.0 == 1 && large.2 < 150, "{text}: {small:?} and {large:?}");
        }
    }
}

#[test]
fn every_nan_selects_the_same_element() {
    let mut bench = Bench { searches: true, ..Bench::new("CREATE TABLE f (k int PRIMARY KEY, m map<double, int>)") };
    bench.run("INSERT INTO f (k, m) VALUES (1, {NaN: 7, 1: 8})");

    let nan = BoundValue::Bytes(0xfff8_0000_0000_0001_u64.to_be_bytes().to_vec().into());
    let rows = bench.execute("SELECT m[?] FROM f WHERE k = 1", bench.options(vec![nan])).unwrap().unwrap();
    assert_eq!(lines(&rows), ["7"]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    /// Rows have no markers, so other elements decide whether they are visible.
    #[test]
    fn selected_elements_are_those_of_whole_collections(
        writes in proptest::collection::vec((0..9usize, 0..2i32, 0..3i32, -2..3i32), 1..40),
        key in -2..3i32,
    ) {
        let mut benches = [Bench::new(TABLE), searching()];
        for bench in &mut benches {
            for (kind, k, c, at) in &writes {
                let row = format!("WHERE k = {k} AND g = 0 AND c = {c}");
                bench.run(&[
                    format!("UPDATE t SET m[{at}] = {c} {row}"),
                    format!("UPDATE t USING TTL 1 SET m[{at}] = 7 {row}"),
                    format!("UPDATE t SET m = {{{at}: 8}} {row}"),
                    format!("UPDATE t SET e = e + {{{at}}} {row}"),
                    format!("UPDATE t SET v = {at} {row}"),
                    format!("UPDATE t SET sm[{at}] = {c} WHERE k = {k}"),
                    format!("DELETE m[{at}], v FROM t {row}"),
                    format!("DELETE sm[{at}] FROM t WHERE k = {k}"),
                    format!("DELETE FROM t {row}"),
                ][*kind]);
            }
            bench.node.now_us += 2_000_000;
        }

        let lists = ["k, c, m[#]", "m[#..], e[..#]", "sm[#], c", "m[#], m", "WRITETIME(m[#]), TTL(e[#..1])", "count(m[#])"];
        for selectors in lists.map(|list| list.replace('#', &key.to_string())) {
            for place in ["", "WHERE k = 1", "PER PARTITION LIMIT 1", "WHERE m CONTAINS 8 ALLOW FILTERING"] {
                let text = format!("SELECT {selectors} FROM t {place}");
                let [whole, narrowed] = benches.each_mut().map(|bench| {
                    bench.execute(&text, bench.options(Vec::new())).map(|rows| rows.unwrap().values).map_err(|it| it.message)
                });
                assert_eq!(narrowed, whole, "{text}");
            }
        }
    }
}
