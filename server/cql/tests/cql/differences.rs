//! Statements at the edges of what Cassandra accepts.

use bytes::Bytes;
use trefoil_cluster::requests::SerialLevel;
use trefoil_cql::execution::{BoundValue, Options};

use crate::bench::{Bench, lines};

const PETS: &str = "CREATE TABLE pets (k int, c text, v int, at timestamp, PRIMARY KEY (k, c))";

fn pets() -> Bench {
    let mut bench = Bench::new(PETS);
    bench.run("UPDATE pets SET v = 1 WHERE k IN (1, 3) AND c IN ('a', 'b', 'c')");
    bench
}

fn numbers(count: u32, quote: &str) -> String {
    (0..count).map(|number| format!("{quote}{number}{quote}")).collect::<Vec<_>>().join(", ")
}

#[test]
fn an_element_of_length_0_in_a_bound_list_matches_null() {
    let mut bench = pets();
    let list = BoundValue::Bytes(Bytes::from_static(&[0, 0, 0, 1, 0, 0, 0, 0]));
    for (c, expected) in [("a", "false, 1"), ("none", "true")] {
        let text = format!("UPDATE pets SET v = 2 WHERE k = 1 AND c = '{c}' IF v IN ?");
        assert_eq!(lines(&bench.execute(&text, bench.options(vec![list.clone()])).unwrap().unwrap()), [expected]);
    }
}

#[test]
fn a_serial_select_of_several_partitions_says_what_it_guarantees() {
    let (mut bench, serial_read) = (pets(), Some(SerialLevel::Serial));
    for (text, warning) in [
        ("SELECT k, c FROM pets WHERE k IN (0, 1, 2, 3, 4)", Some("separate serial read")),
        ("SELECT count(*) FROM pets WHERE k IN (1, 3)", Some("separate serial read")),
        ("SELECT k, c FROM pets WHERE k IN (1, 3) PER PARTITION LIMIT 2 LIMIT 3", Some("separate serial read")),
        ("SELECT k, c FROM pets WHERE k = 3", None),
    ] {
        let expected = bench.rows(text);
        bench.node.reads.clear();
        for size in [1, 2, 3, 100] {
            assert_eq!(bench.pages(text, size, serial_read).concat(), expected, "{text} in pages of {size}");
        }
        // Serial reads are not among these.
        assert!(bench.node.reads.is_empty(), "{text}");
        let warnings =
            bench.execute(text, Options { serial_read, ..bench.options(Vec::new()) }).unwrap().unwrap().warnings;
        assert!(warning.map_or(warnings.is_empty(), |words| warnings.concat().contains(words)), "{warnings:?}");
    }

    for text in ["SELECT k, c FROM pets", "SELECT k FROM pets WHERE token(k) > 0"] {
        let error = bench.execute(text, Options { serial_read, ..bench.options(Vec::new()) }).unwrap_err();
        assert!(error.message.contains("a scan cannot be read at SERIAL"), "{error}");
    }
}

#[test]
fn a_type_in_a_clustering_column_gains_a_field() {
    let mut bench =
        Bench::new("CREATE TYPE spot (aisle int); CREATE TABLE t (k int, at frozen<spot>, v int, PRIMARY KEY (k, at))");
    bench.run("UPDATE t SET v = 1 WHERE k = 1 AND at IN ({aisle: 1}, {aisle: 2})");
    bench.node.flush();
    bench.run("ALTER TYPE spot ADD level int");
    bench.run("UPDATE t SET v = 2 WHERE k = 1 AND at IN ({aisle: 1, level: -5}, {aisle: 2, level: null})");
    assert_eq!(bench.rows("SELECT at.aisle, at.level, v FROM t"), ["1, null, 1", "1, -5, 2", "2, null, 2"]);
}

#[test]
fn set_elements_and_map_keys_may_be_long() {
    let mut bench =
        Bench::new("CREATE TABLE t (k int PRIMARY KEY, s set<text>, f frozen<set<text>>, m map<text, int>)");
    let long = "x".repeat(70_000);
    bench.run(&format!("UPDATE t SET s = {{'{long}', 'a'}}, f = {{'{long}'}}, m['{long}'] = 1 WHERE k = 1"));
    bench.node.flush();
    let expected = format!(r#"["a", "{long}"], ["{long}"], {{"{long}": 1}}"#);
    assert!(bench.rows("SELECT s, f, m FROM t") == [expected]);
    bench.run(&format!("UPDATE t SET s = s - {{'{long}'}} WHERE k = 1"));
    assert!(bench.rows("SELECT s FROM t") == [r#"["a"]"#]);
}

#[test]
fn a_full_last_page_is_followed_by_an_empty_one() {
    let mut bench = pets();
    bench.run("CREATE INDEX ON pets (v)");
    for searches in [false, true] {
        bench.searches = searches;
        let mut sizes = |text: &str| bench.pages(text, 3, None).iter().map(Vec::len).collect::<Vec<_>>();
        assert_eq!(sizes("SELECT k FROM pets WHERE v = 1"), [3, 3, 0]);
        assert_eq!(sizes("SELECT k FROM pets WHERE v > 0 ALLOW FILTERING"), [3, 3, 0]);
        assert_eq!(sizes("SELECT k FROM pets WHERE v = 1 LIMIT 6"), [3, 3]);
    }
}

#[test]
fn no_row_has_a_clustering_key_that_is_too_long() {
    let (mut bench, long) = (pets(), "x".repeat(70_000));
    assert!(bench.rows(&format!("SELECT c FROM pets WHERE k = 1 AND c = '{long}'")).is_empty());
    assert_eq!(bench.rows(&format!("SELECT c FROM pets WHERE k = 1 AND c IN ('{long}', 'b')")), ["\"b\""]);
    assert!(bench.error(&format!("UPDATE pets SET v = 1 WHERE k = 1 AND c = '{long}'")).message.contains("Key length"));
}

#[test]
fn in_takes_more_than_a_thousand_keys() {
    let (mut bench, keys, rows) = (Bench::new(PETS), numbers(1_001, ""), numbers(1_001, "'"));
    bench.run(&format!("UPDATE pets SET v = 1 WHERE k IN ({keys}) AND c = 'a'"));
    bench.run(&format!("UPDATE pets SET v = 1 WHERE k = -1 AND c IN ({rows})"));
    assert_eq!(bench.rows(&format!("SELECT count(*) FROM pets WHERE k IN ({keys})")), ["1001"]);
    assert_eq!(bench.rows(&format!("SELECT count(*) FROM pets WHERE k = -1 AND c IN ({rows})")), ["1001"]);
}

#[test]
fn in_cannot_multiply_a_long_key() {
    let mut bench = Bench::new("CREATE TABLE t (k int, a int, b text, PRIMARY KEY (k, a, b))");
    let (keys, long) = (numbers(2_000, ""), "x".repeat(60_000));
    for operator in ["=", ">"] {
        let error = bench.error(&format!("SELECT * FROM t WHERE k = 1 AND a IN ({keys}) AND b {operator} '{long}'"));
        assert!(error.message.contains("64 MiB of keys"), "{operator}");
    }
}

#[test]
fn in_cannot_multiply_the_ranges_of_mixed_orders() {
    let mut bench = Bench::new(
        "CREATE TABLE t (k int, a int, b text, c int, PRIMARY KEY (k, a, b, c))
            WITH CLUSTERING ORDER BY (a ASC, b ASC, c DESC)",
    );
    let (keys, long) = (numbers(1_000, ""), "x".repeat(40_000));
    let error = bench.error(&format!("SELECT * FROM t WHERE k = 1 AND a IN ({keys}) AND (b, c) > ('{long}', 1)"));
    assert!(error.message.contains("64 MiB of keys"), "{error}");
}

#[test]
fn the_keys_of_statements_that_wait_for_a_read_count() {
    let mut bench = Bench::new("CREATE TABLE t (a int, b text, l list<int>, PRIMARY KEY ((a, b)))");
    let (keys, long) = (numbers(600, ""), "x".repeat(60_000));
    let update = format!("UPDATE t SET l = l - [1] WHERE a IN ({keys}) AND b = '{long}'");
    let error = bench.error(&format!("BEGIN UNLOGGED BATCH {update} {update} APPLY BATCH"));
    assert!(error.message.contains("more than 64 MiB"), "{error}");
    assert!(bench.node.reads.is_empty());
}

#[test]
fn a_timestamp_may_end_in_a_small_z() {
    let mut bench = pets();
    bench.run("UPDATE pets SET at = '1970-01-02z' WHERE k = 1 AND c = 'a'");
    assert_eq!(bench.rows("SELECT to_unix_timestamp(at) FROM pets WHERE k = 1 AND c = 'a'"), ["86400000"]);
}

#[test]
fn a_condition_on_an_indexed_vector_is_warned_of() {
    let mut bench =
        Bench::new("CREATE TABLE t (k int PRIMARY KEY, e vector<float, 2>); CREATE INDEX ON t (e) USING 'sai'");
    let rows = bench.execute("SELECT k FROM t WHERE e = [1.0, 2.0]", bench.options(Vec::new())).unwrap().unwrap();
    assert!(rows.warnings.concat().contains("serves only ANN OF"), "{:?}", rows.warnings);
}

#[test]
fn a_field_of_negative_length_is_null_and_so_is_an_empty_one_without_an_empty_value() {
    let mut bench = Bench::new(
        "CREATE TYPE stop (at timestamp, name text);
         CREATE TABLE t (k int PRIMARY KEY, u stop, f frozen<stop>, p tuple<timestamp, text>, l list<frozen<stop>>,
            i list<int>)",
    );
    let bound = |parts: &[&[u8]]| vec![BoundValue::Bytes(parts.concat().into())];

    for length in [-1, -2, i32::MIN, 0].map(i32::to_be_bytes) {
        let stop = [&length[..], b"\0\0\0\x01a"].concat();
        for (assignment, values, selector) in [
            ("u = ?", bound(&[&stop]), "u.at, u.name"),
            ("f = ?", bound(&[&stop]), "f.at, f.name"),
            ("l = ?", bound(&[b"\0\0\0\x01\0\0\0\x09", &stop]), "collection_count(l)"),
            ("p = ?", bound(&[&stop]), "p"),
            ("f = {at: ?, name: 'a'}", bound(&[]), "f.at, f.name"),
            ("u.at = ?, u.name = 'a'", bound(&[]), "u.at, u.name"),
        ] {
            bench.run("DELETE FROM t WHERE k = 1");
            bench.execute(&format!("UPDATE t SET {assignment} WHERE k = 1"), bench.options(values)).unwrap();
            let expected = match selector {
                "p" => r#"[null, "a"]"#,
                "collection_count(l)" => "1",
                _ => r#"null, "a""#,
            };
            assert_eq!(bench.rows(&format!("SELECT {selector} FROM t")), [expected], "{assignment}, {length:?}");
        }

        let list = bench.options(bound(&[b"\0\0\0\x01", &length]));
        assert!(bench.execute("UPDATE t SET i = ? WHERE k = 1", list).is_err(), "{length:?}");
    }
}
