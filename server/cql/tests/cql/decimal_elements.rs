//! Set elements and map keys with decimals, which statements name by number: 2.5 finds 2.50.

use crate::bench::Bench;

const SCHEMA: &str = "CREATE TYPE price (amount decimal, unit int);
    CREATE TABLE t (k int, c int, v int, m map<decimal, int>, s set<decimal>, f frozen<map<decimal, int>>,
        p map<frozen<price>, int>, n frozen<set<frozen<tuple<decimal, int>>>>, st set<decimal> STATIC,
        PRIMARY KEY (k, c))";

fn filled() -> Bench {
    let mut bench = Bench::new(SCHEMA);
    bench.run(
        "INSERT INTO t (k, c, m, s, f, p, n, st) VALUES (1, 1, {2.50: 77, 3: 78}, {2.50, 3}, {2.50: 77},
            {{amount: 2.50, unit: 1}: 77}, {(1.0, 2), (1.00, 1)}, {2.50, 3}) USING TIMESTAMP 1767225600000000",
    );
    bench
}

#[test]
fn elements_and_slices_are_selected_by_number() {
    for searches in [false, true] {
        let mut bench = Bench { searches, ..filled() };
        for (selector, expected) in [
            ("m[2.5]", "77"),
            ("m[2.500]", "77"),
            ("m[2.51]", "null"),
            ("m[1 .. 2.5]", r#"{"2.50": 77}"#),
            ("m[2.500 .. 2.500]", r#"{"2.50": 77}"#),
            ("m[3.0 ..]", r#"{"3": 78}"#),
            ("s[2.5]", "2.50"),
            ("s[2.500 .. 3.0]", "[2.50, 3]"),
            ("st[2.5]", "2.50"),
            ("f[2.5]", "77"),
            ("f[.. 2.5]", r#"{"2.50": 77}"#),
            ("p[{amount: 2.5, unit: 1}]", "77"),
            ("p[{amount: 2.5, unit: 2}]", "null"),
            ("n[(1, 2)]", "[1.0, 2]"),
            ("n[(1, 2) ..]", "[[1.0, 2]]"),
            ("writetime(m[2.5])", "1767225600000000"),
            ("writetime(m[.. 2.5])", "[1767225600000000]"),
        ] {
            for clause in ["WHERE k = 1", ""] {
                let text = format!("SELECT {selector} FROM t {clause}");
                assert_eq!(bench.rows(&text), [expected], "{text}, searches: {searches}");
            }
        }
    }
}

#[test]
fn sets_are_equal_whichever_order_their_scales_give_them() {
    let mut bench = filled();
    assert_eq!(bench.rows("SELECT c FROM t WHERE n = {(1, 1), (1, 2)} ALLOW FILTERING"), ["1"]);
    assert_eq!(bench.rows("UPDATE t SET v = 1 WHERE k = 1 AND c = 1 IF n = {(1, 1), (1, 2)}"), ["true"]);
    assert_eq!(bench.rows("UPDATE t SET v = 1 WHERE k = 1 AND c = 1 IF s = {2.5, 2.50, 3}"), ["true"]);
}

#[test]
fn writes_change_the_element_with_an_equal_key() {
    for (statement, column, expected) in [
        ("UPDATE t SET m[2.5] = 1", "m", r#"{"2.50": 1, "3": 78}"#),
        ("UPDATE t SET m[2.5] = null", "m", r#"{"3": 78}"#),
        ("UPDATE t SET m[2.5] = 1, m[3.0] = 2", "m", r#"{"2.50": 1, "3": 2}"#),
        ("UPDATE t SET m = m + {2.5: 1, 4.0: 2}", "m", r#"{"2.50": 1, "3": 78, "4.0": 2}"#),
        ("UPDATE t SET m = m - {2.5, 4}", "m", r#"{"3": 78}"#),
        ("DELETE m[2.500] FROM t", "m", r#"{"3": 78}"#),
        ("UPDATE t SET s = s + {2.5, 1.0}", "s", "[1.0, 2.50, 3]"),
        ("UPDATE t SET s = s - {3.0}", "s", "[2.50]"),
        ("DELETE s[2.5] FROM t", "s", "[3]"),
        ("UPDATE t SET v = 1, st = st - {2.5}", "st", "[3]"),
        ("DELETE p[{amount: 2.5, unit: 1}] FROM t", "p", "null"),
    ] {
        let plain = format!("{statement} WHERE k = 1 AND c = 1");
        let conditional = format!("{plain} IF m[2.5] = 77");
        let beside_condition =
            format!("BEGIN BATCH INSERT INTO t (k, c) VALUES (1, 2) IF NOT EXISTS; {plain} APPLY BATCH");

        for text in [plain, conditional, beside_condition] {
            let mut bench = filled();
            bench.node.now_us += 1;
            bench.run(&text);
            assert_eq!(bench.rows(&format!("SELECT {column} FROM t LIMIT 1")), [expected], "{text}");
        }
    }
}

#[test]
fn a_condition_on_static_columns_holds_beside_a_write_to_an_absent_row() {
    let mut bench = filled();
    let update = "UPDATE t SET m[2.5] = 1 WHERE k = 1 AND c = 9 IF st";
    assert_eq!(bench.rows(&format!("{update} = {{4}}")), ["false, [2.50, 3]"]);
    assert_eq!(bench.rows(&format!("{update} = {{2.5, 3}}")), ["true"]);
}

#[test]
fn each_row_of_a_write_keeps_its_own_scale() {
    let mut bench = filled();
    bench.node.now_us += 1;
    bench.run("UPDATE t SET m[2.500] = 0 WHERE k = 1 AND c = 2");
    bench.run("UPDATE t SET m[2.5] = 1 WHERE k = 1 AND c IN (1, 2, 3)");
    assert_eq!(bench.rows("SELECT m[..2.9] FROM t"), [r#"{"2.50": 1}"#, r#"{"2.500": 1}"#, r#"{"2.5": 1}"#]);
}

#[test]
fn of_two_equal_keys_reads_prefer_the_exact_one_and_writes_change_both() {
    let mut bench = Bench::new(SCHEMA);
    bench.run("UPDATE t USING TTL 100 SET m[1.0] = 1, m[1.00] = 2, m[2.0] = 3, m[2.00] = 4 WHERE k = 1 AND c = 1");
    assert_eq!(bench.rows("SELECT m[1.0], m[1.00], m[1] FROM t"), ["1, 2, 1"]);

    bench.run("UPDATE t SET m[1] = 5 WHERE k = 1 AND c = 1");
    bench.run("DELETE m[2.0] FROM t WHERE k = 1 AND c = 1");
    assert_eq!(bench.rows("SELECT m FROM t"), [r#"{"1.0": 5, "1.00": 5}"#]);

    // Neither statement of the batch sees the other's element.
    bench.run(
        "BEGIN BATCH UPDATE t USING TTL 100 SET m[7.0] = 1 WHERE k = 1 AND c = 1;
            UPDATE t USING TTL 200 SET m[7.00] = 2 WHERE k = 1 AND c = 1 APPLY BATCH",
    );
    assert_eq!(bench.rows("SELECT ttl(m[7.0]), ttl(m[7.00]), ttl(m[7]) FROM t"), ["100, 200, 100"]);
}

#[test]
fn a_map_with_too_many_tombstones_to_read_can_be_written() {
    let mut bench = filled();
    bench.run("UPDATE t SET m = m - {10, 11, 12, 13} WHERE k = 1 AND c = 1");

    for (text, is_accepted) in [("SELECT m FROM t", false), ("DELETE m[2.5] FROM t", true)] {
        let mut options = bench.options(Vec::new());
        options.guards.tombstones_max = 2;
        assert_eq!(bench.execute(&format!("{text} WHERE k = 1 AND c = 1"), options).is_ok(), is_accepted, "{text}");
    }
    assert_eq!(bench.rows("SELECT m FROM t"), [r#"{"3": 78}"#]);
}

#[test]
fn writes_of_other_elements_and_of_whole_values_read_nothing() {
    let mut bench = Bench::new("CREATE TABLE t (k int PRIMARY KEY, m map<decimal, int>, n map<int, decimal>)");
    bench.run("UPDATE t SET m = {1.0: 1}, n[1] = 1.0 WHERE k = 1");
    bench.run("DELETE m, n[1] FROM t WHERE k = 1");
    assert!(bench.node.reads.is_empty());
}

#[test]
fn the_first_of_equal_extremes_wins() {
    let mut bench = Bench::new("CREATE TABLE t (k int PRIMARY KEY, l list<decimal>)");
    bench.run("INSERT INTO t (k, l) VALUES (1, [1.00, 1.0, 2.0, 2.00])");
    assert_eq!(bench.rows("SELECT collection_min(l), collection_max(l) FROM t"), ["1.00, 2.0"]);
}

#[test]
fn other_keys_with_several_encodings_are_found() {
    for (ty, stored, named, is_found) in [
        ("varint", "1", "blob_as_varint(0x0001)", true),
        ("double", "NaN", "blob_as_double(0xfff8000000000001)", true),
        ("double", "0.0", "-0.0", false),
        ("boolean", "true", "blob_as_boolean(0x02)", true),
        ("frozen<tuple<int, int>>", "(1, null)", "(1)", true),
        ("frozen<set<int>>", "{1, 2}", "{2, 1}", true),
    ] {
        let mut bench = Bench::new(&format!("CREATE TABLE t (k int PRIMARY KEY, m map<{ty}, int>)"));
        bench.searches = true;
        bench.run(&format!("INSERT INTO t (k, m) VALUES (1, {{{stored}: 7}})"));
        let expected = if is_found { "7" } else { "null" };
        assert_eq!(bench.rows(&format!("SELECT m[{named}] FROM t WHERE k = 1")), [expected], "{named}");
        let filtered = bench.rows(&format!("SELECT k FROM t WHERE m[{named}] = 7 ALLOW FILTERING"));
        assert_eq!(filtered.len(), usize::from(is_found), "{named}");

        bench.run(&format!("DELETE m[{named}] FROM t WHERE k = 1"));
        assert_eq!(bench.rows("SELECT m FROM t") == ["null"], is_found, "{named}");
    }
}

#[test]
fn one_value_has_one_element_for_each_number() {
    let mut bench = Bench::new(
        "CREATE TABLE t (k int PRIMARY KEY, s set<decimal>, m map<decimal, int>, f frozen<set<decimal>>,
            l list<frozen<set<decimal>>>, n map<int, frozen<set<decimal>>>, p set<frozen<tuple<decimal, int>>>)",
    );
    for (k, (change, column, expected)) in [
        ("s = {2.50, 2.5, 3}", "s", "[2.5, 3]"),
        ("s = s + {2.50, 2.5}", "s", "[2.5]"),
        ("m = m + {2.50: 1, 2.5: 1}", "m", r#"{"2.5": 1}"#),
        ("f = {2.50, 2.5}", "f", "[2.5]"),
        ("l = l + [{2.50, 2.5}]", "l", "[[2.5]]"),
        ("n[1] = {2.50, 2.5}", "n", r#"{"1": [2.5]}"#),
        ("p = {(1.0, 2), (1.00, 1), (1.00, 2)}", "p", "[[1.0, 2], [1.00, 1]]"),
    ]
    .into_iter()
    .enumerate()
    {
        bench.run(&format!("UPDATE t SET {change} WHERE k = {k}"));
        assert_eq!(bench.rows(&format!("SELECT {column} FROM t WHERE k = {k}")), [expected], "{change}");
    }

    let error = bench.error("INSERT INTO t (k, m) VALUES (9, {2.5: 1, 2.50: 2})");
    assert!(error.message.contains("two keys are the same number"), "{error}");
}
