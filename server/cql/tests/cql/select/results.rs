//! Selectors and restrictions that the model does not cover.

use super::grid;
use crate::bench::Bench;

#[test]
fn token_ranges_divide_a_scan() {
    let mut bench = grid(5, 1);
    let mut keys = |rest: &str| bench.rows(&format!("SELECT k FROM t WHERE {rest}")).join(" ");
    assert_eq!(keys("token(k) > -9223372036854775808 AND token(k) <= -9223372036854775808"), "1 0 2 4 3");
    assert_eq!(keys("token(k) > token(0) AND token(k) <= token(4)"), "2 4");
    assert_eq!(keys("token(k) >= token(0) AND token(k) < token(4)"), "0 2");
    assert_eq!(keys("token(k) = token(2)"), "2");
    assert_eq!(keys("token(k) > token(2) AND token(k) < token(0)"), "");
    assert_eq!(keys("token(k) > 9223372036854775807"), "");
    assert_eq!(keys("k IN (0, 1, 3) AND token(k) > token(1)"), "0 3");
    assert_eq!(keys("k > 1 AND token(k) <= token(4) ALLOW FILTERING"), "2 4");
}

#[test]
fn filters_look_into_collections_and_compare_by_value() {
    let mut bench = Bench::new(
        "CREATE TABLE t (k int PRIMARY KEY, m map<text, int>, l frozen<list<int>>, d decimal, name text, city text);
         CREATE INDEX ON t (name) USING 'sai' WITH OPTIONS = {'case_sensitive': 'false'};
         CREATE INDEX ON t (city) USING 'sai' WITH OPTIONS = {'normalize': 'true'}",
    );
    bench.run("INSERT INTO t (k, m, l, d, name) VALUES (1, {'a': 1, 'b': 2}, [1, 2], 1.50, 'Ada')");
    bench.run("INSERT INTO t (k, m, l, d, name) VALUES (2, {'a': 2}, [3], 15, 'Bob')");
    bench.run("INSERT INTO t (k) VALUES (3)");
    let mut keys = |rest: &str| bench.rows(&format!("SELECT k FROM t WHERE {rest} ALLOW FILTERING")).join(" ");
    assert_eq!(keys("m CONTAINS 2"), "1 2");
    assert_eq!(keys("m CONTAINS 2 AND m CONTAINS KEY 'b'"), "1");
    assert_eq!(keys("m['a'] = 2"), "2");
    assert_eq!(keys("l CONTAINS 2"), "1");
    assert_eq!(keys("l > [1, 2]"), "2");
    assert_eq!(keys("d = 1.5"), "1");
    assert_eq!(keys("d > 1.5"), "2");
    assert_eq!(keys("d = 1e-2000000000"), "");
    assert_eq!(keys("name = 'aDA'"), "1");
    bench.run("INSERT INTO t (k, city) VALUES (3, 'Zu\u{308}rich')");
    for searches in [false, true] {
        bench.searches = searches;
        assert_eq!(bench.rows("SELECT k FROM t WHERE city = 'Z\u{fc}rich'"), ["3"]);
        assert_eq!(bench.rows("SELECT k FROM t WHERE name = 'aDA'"), ["1"]);
    }
}

#[test]
fn writetime_and_ttl_address_cells() {
    let mut bench = Bench::new(
        "CREATE TYPE point (x int, y int);
         CREATE TABLE t (k int PRIMARY KEY, v int, m map<int, int>, f frozen<set<int>>, p point)",
    );
    bench.run("INSERT INTO t (k, v, m, f, p) VALUES (1, 1, {1: 1, 2: 2}, {1}, {x: 1, y: 1}) USING TIMESTAMP 10");
    bench.run("UPDATE t USING TIMESTAMP 20 AND TTL 100 SET v = 2, m[-1] = 0, p.y = 2 WHERE k = 1");
    bench.node.now_us += 30_000_000;
    let mut select = |list: &str| bench.rows(&format!("SELECT {list} FROM t")).concat();
    assert_eq!(select("writetime(v), ttl(v), writetime(f), ttl(f)"), "20, 70, 10, null");
    assert_eq!(select("writetime(m), maxwritetime(m), writetime(p)"), "[20, 10, 10], 20, [10, 20]");
    assert_eq!(select("writetime(m[2]), ttl(m[-1]), writetime(m[5]), writetime(m[..1])"), "10, 70, null, [20, 10]");
    assert_eq!(
        select("writetime(p.x), ttl(p.y), writetime(f[1]), writetime(f[2]), writetime(f[2..])"),
        "10, 70, 10, null, null"
    );
    assert_eq!(select("max(writetime(v)) + 1"), "21");
    let list = bench.execute("SELECT ttl(m) FROM t", bench.options(Vec::new())).unwrap().unwrap().values.remove(0);
    assert_eq!(format!("{:x}", list.unwrap()), "000000030000000400000046ffffffffffffffff");
}

#[test]
fn groups_follow_a_function_of_time() {
    let mut bench = Bench::new("CREATE TABLE t (k int, at timestamp, v int, PRIMARY KEY (k, at))");
    for (minute, v) in [(1, 1), (4, 3), (5, 10), (20, 7), (21, 8)] {
        bench.run(&format!("INSERT INTO t (k, at, v) VALUES (1, '2026-01-01 00:{minute:02}:00+0000', {v})"));
    }
    let text = "SELECT count(*), avg(v), max(v) - min(v) FROM t WHERE k = 1 GROUP BY floor(at, 5m)";
    assert_eq!(super::pages(&mut bench, text, Some(2), 1, false), [&["2, 2, 2", "1, 10, 0"][..], &["2, 7, 1"]]);
}

#[test]
fn json_has_the_selected_columns_only() {
    let mut bench = grid(2, 2);
    let text = r#"SELECT JSON k, v + 1 AS "Next" FROM t WHERE k IN (0, 1) ORDER BY g DESC, c DESC LIMIT 1"#;
    let rows = bench.execute(text, bench.options(Vec::new())).unwrap().unwrap();
    assert_eq!(rows.values, [Some(r#"{"k": 0, "\"Next\"": 2}"#.into())]);
}

#[test]
fn costly_queries_warn() {
    let mut bench = grid(1, 1);
    bench.run("CREATE INDEX ON t (v)");
    let mut warnings = |text| bench.execute(text, bench.options(Vec::new())).unwrap().unwrap().warnings.concat();
    assert!(warnings("SELECT * FROM t WHERE v = 1").contains("scans the table"));
    assert!(warnings("SELECT count(*) FROM t").contains("whole table"));
    assert_eq!(warnings("SELECT count(*) FROM t WHERE k = 0 AND v = 1"), "");
    bench.searches = true;
    for range in ["", "AND token(k) > 5 AND token(k) < 3", "AND g > 5 AND g < 3 ALLOW FILTERING"] {
        let text = format!("SELECT * FROM t WHERE v = 1 {range}");
        let rows = bench.execute(&text, bench.options(Vec::new())).unwrap().unwrap();
        assert!(rows.warnings.is_empty(), "{text}: {:?}", rows.warnings);
    }
}
