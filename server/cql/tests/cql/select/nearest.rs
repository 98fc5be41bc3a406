//! Vector search.

use trefoil_cql::ErrorKind;
use trefoil_model::Token;

use super::pages;
use crate::bench::Bench;

/// A table with an index on `tag`, and one on `e` with these options.
fn table(options: &str) -> Bench {
    let mut bench = Bench::new(&format!(
        "CREATE TABLE t (k int, c int, tag int, n int, e vector<float, 2>, f vector<float, 2>, PRIMARY KEY (k, c));
         CREATE INDEX ON t (tag) USING 'sai'; CREATE INDEX ON t (e) USING 'sai' WITH OPTIONS = {{{options}}}"
    ));
    bench.searches = true;
    bench
}

/// Row `n` lies at that distance from the origin. Rows are spread over 50 partitions, in no order of `n`.
fn line(rows: u32) -> Bench {
    line_with("exact", rows)
}

fn line_with(search: &str, rows: u32) -> Bench {
    let mut bench = table(&format!("'similarity_function': 'EUCLIDEAN', 'search': '{search}'"));
    for k in 0..50 {
        let inserts: String = (k..rows).step_by(50).map(|n| insert(n, n, "")).collect();
        bench.run(&format!("BEGIN UNLOGGED BATCH {inserts} APPLY BATCH"));
    }
    bench
}

fn insert(n: u32, distance: u32, using: &str) -> String {
    format!(
        "INSERT INTO t (k, c, tag, n, e) VALUES ({}, {}, 0, {n}, [{distance}, 0]) {using};",
        n % 50,
        n * 7_919 % 10_007
    )
}

fn nearest(conditions: &str, limit: u32) -> String {
    format!("SELECT n FROM t {conditions} ORDER BY e ANN OF [0, 0] LIMIT {limit} ALLOW FILTERING")
}

#[test]
fn the_index_chooses_the_similarity_and_vectors_without_a_score_are_skipped() {
    for (options, expected) in [
        ("", "0132"),
        ("'similarity_function': 'dot_product'", "10342"),
        ("'similarity_function': 'euclidean'", "43201"),
    ] {
        let mut bench = table(options);
        let vectors = ["[4, 0]", "[9, 1]", "[-1, 0]", "[1, 1.5]", "[0, 0]", "[NaN, 1]", "[Infinity, 0]", "null"];
        for (k, vector) in vectors.into_iter().enumerate() {
            bench.run(&format!("INSERT INTO t (k, c, e) VALUES ({k}, 0, {vector})"));
        }
        for searches in [true, false] {
            bench.searches = searches;
            assert_eq!(bench.rows("SELECT k FROM t ORDER BY e ANN OF [1, 0] LIMIT 9").concat(), expected, "{options}");
        }
    }
}

#[test]
fn ties_are_broken_by_key() {
    let (mut bench, mut keys) = (table(""), Vec::from_iter(0..40i32));
    keys.iter().for_each(|k| bench.run(&format!("UPDATE t SET e = [1, 1] WHERE k = {k} AND c IN (2, 1)")));
    keys.sort_by_key(|k| Token::of(&k.to_be_bytes()));
    let expected = [(keys[0], 1), (keys[0], 2), (keys[1], 1)].map(|(k, c)| format!("{k}, {c}"));
    assert_eq!(bench.rows("SELECT k, c FROM t ORDER BY e ANN OF [1, 0] LIMIT 3"), expected);
}

#[test]
fn the_nearest_thousand_are_deleted_expired_or_overwritten() {
    let mut bench = line(1_200);
    bench.node.flush();
    for n in 0..1_000 {
        bench.run(&match n % 3 {
            0 => format!("DELETE FROM t WHERE k = {} AND c = {}", n % 50, n * 7_919 % 10_007),
            1 => insert(n, n, "USING TTL 1"),
            _ => insert(n, n + 5_000, ""),
        });
    }
    bench.node.now_us += 5_000_000;
    assert_eq!(bench.rows(&nearest("", 3)), ["1000", "1001", "1002"]);
    assert_eq!(bench.rows(&nearest("WHERE k = 7", 2)), ["1007", "1057"]);
    assert_eq!(bench.rows(&nearest("WHERE k IN (9, 7)", 3)), ["1007", "1009", "1057"]);
    assert_eq!(bench.rows(&nearest("WHERE tag = 0 AND n > 1100", 2)), ["1101", "1102"]);
}

#[test]
fn the_replica_returns_few_rows_and_an_indexed_filter_reads_few() {
    let mut bench = line_with("scan", 10_000);
    assert_eq!(bench.rows(&nearest("", 3)), ["0", "1", "2"]);
    assert!(bench.node.rows_read < 1_000, "{} rows were returned", bench.node.rows_read);
    bench.run(&format!("UPDATE t SET tag = 1 WHERE k = 0 AND c = {}", 9_000 * 7_919 % 10_007));
    let before = bench.node.replica_rows();
    assert_eq!(bench.rows(&nearest("WHERE tag = 1", 3)), ["9000"]);
    assert!(bench.node.replica_rows() - before < 20, "{} rows were read", bench.node.replica_rows() - before);
}

#[test]
fn the_rows_read_through_codes_do_not_grow_with_the_table() {
    for rows in [500, 5_000] {
        let mut bench = line(rows);
        bench.run(&format!("UPDATE t SET tag = 1 WHERE k = 0 AND c = {}", 400 * 7_919 % 10_007));
        for place in ["a memtable", "SSTables"] {
            for (conditions, expected, rows_max) in [
                ("", &["0", "1", "2"][..], 100),
                ("WHERE k = 7", &["7", "57", "107"][..], 60),
                ("WHERE n > 30", &["31", "32", "33"][..], 450),
                ("WHERE tag = 1", &["400"][..], 20),
                ("WHERE tag = 0", &["0", "1", "2"][..], 4_000),
            ] {
                let before = bench.node.replica_rows();
                assert_eq!(bench.rows(&nearest(conditions, 3)), expected);
                let read = bench.node.replica_rows() - before;
                assert!(read < rows_max, "{conditions}: {read} of {rows} rows in {place} were read");
            }
            bench.node.flush();
        }
    }
}

#[test]
fn a_condition_that_is_too_large_for_replicas_still_gets_its_rows() {
    let wanted: Vec<String> = (100..15_000).map(|n| n.to_string()).collect();
    assert_eq!(line(200).rows(&nearest(&format!("WHERE n IN ({})", wanted.join(", ")), 2)), ["100", "101"]);
}

#[test]
fn a_search_that_runs_late_or_exceeds_the_page_size_is_not_cut_short() {
    let mut bench = line(300);
    for searches in [true, false] {
        bench.searches = searches;
        assert_eq!(pages(&mut bench, &nearest("", 4), Some(2), 1_000, true), [["0", "1", "2", "3"]]);
    }
}

#[test]
fn invalid_searches_say_why() {
    let mut bench = table("");
    for (selectors, rest, reason) in [
        ("*", "ORDER BY e ANN OF [1, 0]", "needs a LIMIT"),
        ("*", "ORDER BY e ANN OF [1, 0] LIMIT 1001", "at most 1000"),
        ("*", "ORDER BY e ANN OF [0, 0] LIMIT 1", "not all zero"),
        ("*", "ORDER BY e ANN OF [NaN, 1] LIMIT 1", "finite"),
        ("*", "ORDER BY e ANN OF null LIMIT 1", "finite"),
        ("*", "ORDER BY e ANN OF [1, 0] DESC LIMIT 1", "DESC"),
        ("*", "WHERE k = 1 ORDER BY c, e ANN OF [1, 0] LIMIT 1", "another ordering"),
        ("*", "ORDER BY f ANN OF [1, 0] LIMIT 1", "needs an index"),
        ("*", "ORDER BY tag ANN OF 1 LIMIT 1", "a vector of floats"),
        ("*", "WHERE n = 1 ORDER BY e ANN OF [1, 0] LIMIT 1", "ALLOW FILTERING"),
        ("*", "ORDER BY e ANN OF [1, 0] PER PARTITION LIMIT 1 LIMIT 1", "PER PARTITION LIMIT"),
        ("count(*)", "ORDER BY e ANN OF [1, 0] LIMIT 1", "aggregates"),
    ] {
        let text = format!("SELECT {selectors} FROM t {rest}");
        let error = bench.error(&text);
        assert!(error.kind == ErrorKind::Invalid && error.message.contains(reason), "{text}: {error}");
    }
    assert_eq!(bench.error("SELECT * FROM t ORDER BY e ANN OF [1] LIMIT 1").kind, ErrorKind::Invalid);
}
