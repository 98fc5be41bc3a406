//! LIKE, SASI indexes and analyzers.

use trefoil_cluster::requests::SerialLevel;
use trefoil_cql::ErrorKind;
use trefoil_cql::execution::Options;

use crate::bench::{Bench, lines};

const TABLE: &str = "CREATE TABLE t (k int, c text, v text, n bigint, tags set<text>, PRIMARY KEY (k, c))";
const TEXTS: [&str; 6] = ["apple", "Apricot", "pineapple", "a%b", "redXapple", "Éclair"];
const FOLDS: &str = "'analyzer_class': 'org.apache.cassandra.index.sasi.analyzer.NonTokenizingAnalyzer'";
const SPLITS: &str = "'analyzer_class': 'org.apache.cassandra.index.sasi.analyzer.DelimiterAnalyzer'";

fn sasi(column: &str, options: &str) -> String {
    let class = "org.apache.cassandra.index.sasi.SASIIndex";
    format!("CREATE CUSTOM INDEX ON t ({column}) USING '{class}' WITH OPTIONS = {{{options}}}")
}

/// Row `k` has the text at that index in `c` and `v`, and `k` in `n`. Half of the rows are flushed.
fn filled(index: &str) -> Bench {
    let mut bench = Bench::new(&format!("{TABLE}; {index}"));
    for (k, text) in TEXTS.into_iter().enumerate() {
        bench.run(&format!("INSERT INTO t (k, c, v, n) VALUES ({k}, '{text}', '{text}', {k})"));
        if k == 2 {
            bench.node.flush();
        }
    }
    bench
}

/// Each condition finds these keys, with and without the replica's help; `None` if it is invalid.
fn check(index: &str, cases: &[(&str, Option<&str>)]) {
    let mut bench = filled(index);
    for (searches, (condition, expected)) in cases.iter().flat_map(|case| [(false, case), (true, case)]) {
        bench.searches = searches;
        let text = format!("SELECT k FROM t WHERE {condition}");
        let Some(expected) = expected else {
            assert_eq!(bench.error(&text).kind, ErrorKind::Invalid, "{index}: {text}");
            continue;
        };
        let mut keys = bench.rows(&text);
        keys.sort();
        assert_eq!(keys.concat(), *expected, "{index}: {text}");
    }
}

#[test]
fn the_mode_decides_which_patterns_an_index_supports() {
    let both = [
        ("v LIKE 'a%'", Some("03")),
        ("v LIKE 'apple'", Some("0")),
        ("v LIKE 'a%b'", Some("3")),
        ("v LIKE 'a%e'", Some("")),
        ("v = 'apple'", Some("0")),
        ("k = 3 AND v LIKE 'a%'", Some("3")),
        ("v LIKE 'a%' AND n > 0 ALLOW FILTERING", Some("3")),
        ("v LIKE 'a%' AND n > 0", None),
        ("v LIKE 'a%' AND v LIKE 'ap%'", None),
        ("v > 'a'", None),
        ("v LIKE '%'", None),
        ("v LIKE '%%'", None),
        ("v LIKE null", None),
        ("c LIKE 'a%' ALLOW FILTERING", None),
    ];
    let prefix = [("v LIKE '%apple'", None), ("v LIKE '%pp%' ALLOW FILTERING", None)];
    let contains = [("v LIKE '%apple'", Some("024")), ("v LIKE '%i%'", Some("125"))];
    // Without an analyzer, the case counts.
    check(&sasi("v", "'case_sensitive': 'false'"), &[&both[..], &prefix[..]].concat());
    check(&sasi("v", "'mode': 'CONTAINS'"), &[&both[..], &contains[..]].concat());
}

#[test]
fn numbers_and_clustering_columns_are_indexed() {
    check(&sasi("n", "'mode': 'SPARSE'"), &[("n > 1 AND n <= 3", Some("23")), ("n LIKE 1", None)]);
    let index = sasi("c", "'mode': 'CONTAINS'");
    check(&index, &[("c LIKE '%apple'", Some("024")), ("k = 2 AND c LIKE 'pine%'", Some("2"))]);
    assert_eq!(filled(&index).error("DELETE FROM t WHERE k = 0 AND c LIKE 'a%'").kind, ErrorKind::Invalid);
}

#[test]
fn analyzers_fold_and_split_text() {
    let folded = [("v LIKE 'AP%'", Some("01")), ("v = 'éCLAIR'", Some("5"))];
    check(&sasi("v", &format!("{FOLDS}, 'case_sensitive': 'false'")), &folded);
    let pieces = [
        ("v LIKE 'apple'", Some("04")),
        ("v LIKE 'app%'", Some("04")),
        ("v = 'apple'", None),
        ("v = 'apple' ALLOW FILTERING", Some("0")),
    ];
    check(&sasi("v", &format!("{SPLITS}, 'delimiter': 'X'")), &pieces);
    let sai = |option: &str| format!("CREATE INDEX ON t (v) USING 'sai' WITH OPTIONS = {{'{option}': 'true'}}");
    check(&sai("normalize"), &[("v = 'E\u{301}clair'", Some("5")), ("v = 'Eclair'", Some(""))]);
    check(&sai("ascii"), &[("v = 'Eclair'", Some("5")), ("v = 'eclair'", Some("")), ("v LIKE 'E%'", None)]);
}

/// A table with `key` as its primary key, and a row with each of the two spellings in the indexed column `name`.
fn with_spellings(key: &str, index: &str, spellings: [&str; 2]) -> Bench {
    let mut bench =
        Bench::new(&format!("CREATE TABLE t (k int, name text, c int, n int, PRIMARY KEY ({key})); {index}"));
    for (n, name) in spellings.into_iter().chain(["bob"]).enumerate() {
        bench.node.flush();
        bench.run(&format!("INSERT INTO t (k, name, c, n) VALUES (0, '{name}', {n}, {n})"));
    }
    bench
}

fn sai_on_name(option: &str) -> String {
    format!("CREATE INDEX ON t (name) USING 'sai' WITH OPTIONS = {{{option}}}")
}

fn numbers(bench: &mut Bench, condition: &str) -> String {
    let mut found = bench.pages(&format!("SELECT n FROM t WHERE {condition}"), 1, None).concat();
    found.sort();
    found.concat()
}

#[test]
fn analyzers_apply_to_columns_that_would_name_keys() {
    let sasi_folding = sasi("name", &format!("{FOLDS}, 'case_sensitive': 'false'"));
    let mut cases = vec![("k, name, c", sasi_folding, ["ann", "Ann"])];
    for key in ["k, name", "k, name, c", "(k, name), c"] {
        cases.push((key, sai_on_name("'case_sensitive': 'false'"), ["ann", "Ann"]));
        cases.push((key, sai_on_name("'normalize': 'true'"), ["\u{e9}", "e\u{301}"]));
        cases.push((key, sai_on_name("'ascii': 'true'"), ["e", "\u{e9}"]));
    }

    for (key, index, spellings) in cases {
        let bench = &mut with_spellings(key, &index, spellings);
        let name = spellings[0];
        for searches in [false, true] {
            bench.searches = searches;
            for (condition, expected) in [
                (format!("name = '{name}'"), "01"),
                (format!("k = 0 AND name = '{name}'"), "01"),
                (format!("k IN (0, 1) AND name = '{name}'"), "01"),
                (format!("k = 1 AND name = '{name}'"), ""),
                (format!("k = 0 AND name = '{name}' AND c > 0 ALLOW FILTERING"), "1"),
                (format!("k = 0 AND name IN ('{name}')"), "0"),
            ] {
                assert_eq!(numbers(bench, &condition), expected, "{key}; {index}: {condition}");
            }
        }

        bench.run(&format!("DELETE FROM t WHERE k = 0 AND name = '{name}'"));
        assert_eq!(numbers(bench, &format!("k = 0 AND name = '{name}'")), "1", "a write takes the exact key");
    }
}

#[test]
fn an_analyzed_key_does_not_count_as_one_value() {
    let index = sai_on_name("'case_sensitive': 'false'");
    let select = "SELECT n FROM t WHERE k = 0 AND name = 'ann'";
    let bench = &mut with_spellings("k, name, c", &index, ["ann", "Ann"]);
    assert_eq!(bench.rows(&format!("{select} ORDER BY name DESC")), ["0", "1"]);
    assert_eq!(numbers(bench, "k = 0 AND (name, c) = ('ANN', 1)"), "1");

    let bench = &mut with_spellings("(k, name), c", &index, ["ann", "Ann"]);
    assert_eq!(bench.rows("SELECT n FROM t WHERE k = 0 AND name IN ('ann') ORDER BY c"), ["0"]);
    let serial = Options { serial_read: Some(SerialLevel::Serial), ..bench.options(Vec::new()) };
    let error = bench.execute(select, serial.clone()).unwrap_err();
    assert!(error.message.contains("write IN instead of ="), "{error}");
    let rows = bench.execute(&select.replace("= 'ann'", "IN ('ann')"), serial).unwrap().unwrap();
    assert_eq!(lines(&rows), ["0"]);
}

#[test]
fn a_statement_that_needs_one_spelling_must_name_it_by_in() {
    let index = sai_on_name("'case_sensitive': 'false'");
    for (key, selected, rest, is_exact) in [
        ("k, name, c", "n", "ORDER BY c DESC", true),
        ("k, name, c", "n", "GROUP BY c", true),
        ("k, name, c", "n", "AND (c) >= (0)", true),
        ("k, name, c, n", "n", "AND (c, n) IN ((0, 0), (1, 1))", true),
        ("(k, name), c", "n", "ORDER BY c", true),
        ("(k, name), c", "n", "GROUP BY c", true),
        ("(k, name), c", "DISTINCT k", "", true),
        ("k, name, c", "n", "ORDER BY name, c", false),
        ("k, name, c", "n", "GROUP BY name, c", false),
        ("(k, name), c", "n", "AND (c) >= (0)", false),
        ("(k, name), c", "DISTINCT k, name", "", false),
    ] {
        let bench = &mut with_spellings(key, &index, ["ann", "Ann"]);
        let select = format!("SELECT {selected} FROM t WHERE k = 0 AND name = 'ann' {rest}");
        if is_exact {
            assert!(bench.error(&select).message.contains("write IN instead of ="), "{key}: {select}");
            assert_eq!(bench.rows(&select.replace("= 'ann'", "IN ('ann')")), ["0"], "{key}: {select}");
        } else {
            assert_eq!(bench.rows(&select).len(), 2, "{key}: {select}");
        }
    }
}
