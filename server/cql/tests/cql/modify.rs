//! INSERT, UPDATE, DELETE and batches. The differential test compares their results with Cassandra's; these tests also
//! check what it cannot see: the requests, the reads, the limits and the passing of time.

use bytes::Bytes;
use proptest::prelude::{ProptestConfig, Strategy, prop_assert_eq, prop_oneof, proptest};
use trefoil_cql::execution::{BoundValue, Options};
use trefoil_cql::modify::{Step, Writes, start_batch};
use trefoil_cql::statement::Plan;
use trefoil_cql::syntax::BatchKind;
use trefoil_cql::{ErrorKind, WriteType};
use trefoil_model::Timestamp;

use crate::bench::Bench;

const SCHEMA: &str = "
    CREATE TYPE point (x int, y int);
    CREATE TABLE t (k int, c int, v text, s int STATIC, sl list<int> STATIC, l list<int>, m map<int, int>, e set<int>,
                    p point, f frozen<list<int>>, PRIMARY KEY (k, c));
    CREATE TABLE other (k int, c blob, v blob, PRIMARY KEY (k, c)) WITH default_time_to_live = 100;
    CREATE TABLE hits (k int, c int, n counter, total counter STATIC, PRIMARY KEY (k, c));";

const ROW: &str = "WHERE k = 1 AND c = 1";

fn int(value: i32) -> BoundValue {
    BoundValue::Bytes(Bytes::copy_from_slice(&value.to_be_bytes()))
}

/// The writes of a statement that needs no read.
fn writes(bench: &Bench, text: &str) -> Writes {
    let (state, options) = (&bench.node.state, bench.options(Vec::new()));
    let step = match bench.prepare(text).unwrap().plan {
        Plan::Modify(modification) => modification.start(state, &options, &[]),
        Plan::Batch(batch) => batch.start(state, &options, &[]),
        plan => panic!("{plan:?}"),
    };
    let Step::Write(writes) = step.unwrap() else { panic!("{text} reads") };
    writes
}

#[test]
fn only_an_insert_keeps_a_row_without_values() {
    let mut bench = Bench::new(SCHEMA);
    bench.run("INSERT INTO t (k, c, v) VALUES (1, 1, 'a')");
    bench.run("UPDATE t SET v = 'b' WHERE k = 1 AND c IN (2, 3)");
    bench.run("DELETE v FROM t WHERE k = 1 AND c IN (1, 2)");
    assert_eq!(bench.rows("SELECT c, v FROM t"), ["1, null", r#"3, "b""#]);
}

#[test]
fn only_deleting_the_partition_removes_static_columns() {
    let mut bench = Bench::new(SCHEMA);
    bench.run("INSERT INTO t (k, s) VALUES (1, 7)");
    bench.run("UPDATE t SET v = 'a' WHERE k = 1 AND c IN (1, 2, 3, 4)");
    bench.run("DELETE FROM t WHERE k = 1 AND c > 1 AND c <= 3");
    bench.run("DELETE FROM t WHERE k = 1 AND c > 4 AND c < 1");
    assert_eq!(bench.rows("SELECT c, s FROM t"), ["1, 7", "4, 7"]);
    bench.run("DELETE FROM t WHERE k = 1 AND c >= 0");
    assert_eq!(bench.rows("SELECT c, s FROM t"), ["null, 7"]);
    bench.run("DELETE FROM t WHERE k = 1");
    assert!(bench.rows("SELECT * FROM t").is_empty());
}

#[test]
fn unset_values_change_nothing_and_nulls_delete() {
    let mut bench = Bench::new(SCHEMA);
    bench.run("INSERT INTO t (k, c, s, l, m, p) VALUES (1, 1, 1, [1], {1: 1}, {x: 1, y: 1})");
    let text = format!("UPDATE t USING TTL ? SET s = ?, l = ?, m[1] = ?, p = ? {ROW}");
    bench.execute(&text, bench.options(vec![BoundValue::Unset; 5])).unwrap();
    assert_eq!(bench.rows("SELECT s, l, m, p.x FROM t"), [r#"1, [1], {"1": 1}, 1"#]);
    bench.execute(&text, bench.options(vec![BoundValue::Null; 5])).unwrap();
    assert_eq!(bench.rows("SELECT s, l, m, p FROM t"), ["null, null, null, null"]);
}

#[test]
fn a_user_defined_value_is_returned_with_its_null_fields() {
    let mut bench = Bench::new(SCHEMA);
    bench.run("INSERT INTO t (k, c, p) VALUES (1, 1, {x: 7})");
    let rows = bench.execute("SELECT p FROM t", bench.options(Vec::new())).unwrap().unwrap();
    assert_eq!(rows.values, [Some(Bytes::from_static(b"\0\0\0\x04\0\0\0\x07\xff\xff\xff\xff"))]);
}

#[test]
fn json_deletes_omitted_columns_unless_they_are_unset() {
    let mut bench = Bench::new(SCHEMA);
    bench.run(r#"INSERT INTO t JSON '{"k": 1, "c": 1, "v": "a", "e": [2, 1]}'"#);
    bench.run(r#"INSERT INTO t JSON '{"k": 1, "c": 1, "v": "b"}' DEFAULT UNSET"#);
    assert_eq!(bench.rows("SELECT v, e FROM t"), [r#""b", [1, 2]"#]);
    bench.run(r#"INSERT INTO t JSON '{"k": 1, "c": 1, "v": "c"}'"#);
    assert_eq!(bench.rows("SELECT v, e FROM t"), [r#""c", null"#]);
}

#[test]
fn values_expire_by_their_own_ttl_or_the_tables() {
    let mut bench = Bench::new(SCHEMA);
    for (k, using) in [(1, ""), (2, "USING TTL 10"), (3, "USING TTL 0")] {
        bench.run(&format!("INSERT INTO other (k, c, v) VALUES ({k}, 0x, 0x) {using}"));
    }
    for (seconds, left) in [(9, &["1", "2", "3"][..]), (1, &["1", "3"]), (90, &["3"])] {
        bench.node.now_us += seconds * 1_000_000;
        assert_eq!(bench.rows("SELECT k FROM other WHERE k IN (1, 2, 3)"), left);
    }
}

#[test]
fn the_statement_overrides_the_batch_and_the_batch_overrides_the_driver() {
    let mut bench = Bench::new(SCHEMA);
    let update = |c: i32, using: &str| format!("UPDATE t {using} SET v = '' WHERE k = 1 AND c = {c}");
    let batch = format!("BEGIN BATCH USING TIMESTAMP -2 {} APPLY BATCH", update(2, ""));
    for text in [update(1, "USING TIMESTAMP 1"), batch, update(3, "")] {
        bench.execute(&text, Options { default_timestamp: Some(Timestamp(3)), ..bench.options(Vec::new()) }).unwrap();
    }
    assert_eq!(bench.rows("SELECT writetime(v) FROM t"), ["1", "-2", "3"]);
}

#[test]
fn list_elements_are_in_the_order_of_arrival_whatever_their_timestamps() {
    let mut bench = Bench::new(SCHEMA);
    bench.run(&format!("UPDATE t USING TIMESTAMP 9 SET l = l + [3] {ROW}"));
    bench.run(&format!("UPDATE t USING TIMESTAMP -9 SET l = l + [4], l = [2] + l, l = [0, 1] + l, l = l + [5] {ROW}"));
    assert_eq!(bench.rows("SELECT l FROM t"), ["[0, 1, 2, 3, 4, 5]"]);
}

#[test]
fn a_request_that_is_applied_twice_appends_once() {
    let mut bench = Bench::new(SCHEMA);
    let request = writes(&bench, &format!("UPDATE t SET l = l + [1, 2] {ROW}")).requests.remove(0);
    bench.node.write(request.clone()).unwrap();
    bench.node.write(request).unwrap();
    assert_eq!(bench.rows("SELECT l FROM t"), ["[1, 2]"]);
}

#[test]
fn list_operations_read_only_their_rows_over_any_number_of_pages() {
    let mut bench = Bench::new(SCHEMA);
    bench.run("UPDATE t SET l = [1, 2, 1] WHERE k IN (1, 2) AND c IN (1, 2, 3)");
    bench.run("UPDATE t SET sl = [1, 2] WHERE k = 1");
    let text = "UPDATE t SET l = l - [1] WHERE k IN (1, 2) AND c IN (3, 1, 9)";
    bench.execute(text, Options { page_bytes: 1, ..bench.options(Vec::new()) }).unwrap();
    assert!(bench.node.reads.len() >= 4);
    assert_eq!(bench.node.rows_read, 4);
    // The static list is found although the row does not exist.
    bench.run("UPDATE t SET sl[1] = 7, v = '' WHERE k = 1 AND c = 4");
    assert_eq!(bench.rows("SELECT l FROM t WHERE k = 1"), ["[2]", "[1, 2, 1]", "[2]", "null"]);
    assert_eq!(bench.rows("SELECT DISTINCT sl FROM t WHERE k = 1"), ["[1, 7]"]);
}

#[test]
fn counters_add_up_and_a_deletion_with_a_slow_clock_still_removes_them() {
    let mut bench = Bench::new(SCHEMA);
    let add = format!("UPDATE hits SET n = n + 5, n -= 1, total += 1 {ROW};");
    let batch = format!("BEGIN COUNTER BATCH {add} {add} UPDATE hits SET total += 10 WHERE k = 1 APPLY BATCH");
    let planned = writes(&bench, &batch);
    assert_eq!((planned.requests.len(), planned.write_type), (2, WriteType::Counter));
    bench.run(&batch);
    assert_eq!(bench.rows("SELECT n, total FROM hits"), ["8, 12"]);
    let options =
        Options { default_timestamp: Some(Timestamp(bench.node.now_us - 1_000)), ..bench.options(Vec::new()) };
    bench.execute(&format!("DELETE FROM hits {ROW}"), options).unwrap();
    assert_eq!(bench.rows("SELECT n, total FROM hits"), ["null, 12"]);
}

#[test]
fn a_batch_cannot_delete_a_counter_that_it_increments() {
    let cases = [
        ("DELETE FROM hits WHERE k = 1", true),
        ("DELETE FROM hits WHERE k = 2", false),
        ("DELETE FROM hits WHERE k = 1 AND c = 1", true),
        ("DELETE FROM hits WHERE k = 1 AND c = 2", false),
        ("DELETE FROM hits WHERE k = 1 AND c >= 1", true),
        ("DELETE FROM hits WHERE k = 1 AND c > 1", false),
        ("DELETE n FROM hits WHERE k = 1 AND c = 1", true),
        ("DELETE total FROM hits WHERE k = 1", false),
    ];
    for (deletion, is_refused) in cases {
        let batch = format!("BEGIN COUNTER BATCH {deletion}; UPDATE hits SET n += 1 WHERE k = 1 AND c = 1 APPLY BATCH");
        let mut bench = Bench::new(SCHEMA);
        let refusal = bench.execute(&batch, bench.options(Vec::new())).err();
        let has_reason = refusal.map(|error| error.to_string().contains("deletes and increments the same counter"));
        assert_eq!(has_reason, is_refused.then_some(true), "{deletion}");
    }
}

#[test]
fn a_batch_has_one_request_for_each_partition() {
    let bench = Bench::new(SCHEMA);
    let own = "INSERT INTO t (k, c) VALUES (1, 1); DELETE FROM t WHERE k = 1 AND c > 5;";
    let others = "DELETE FROM t WHERE k IN (1, 2); DELETE FROM other WHERE k = 1; DELETE FROM t WHERE k = 2;";
    let shape = |text: String| {
        let Writes { requests, write_type } = writes(&bench, &text);
        (requests.len(), write_type)
    };
    assert_eq!(shape(format!("BEGIN BATCH {own} APPLY BATCH")), (1, WriteType::Batch));
    for (kind, statements, needs_log) in [("", own, false), ("", others, true), ("UNLOGGED", others, false)] {
        assert_eq!(writes(&bench, &format!("BEGIN {kind} BATCH {statements} APPLY BATCH")).needs_log(), needs_log);
    }
    assert_eq!(shape(format!("BEGIN UNLOGGED BATCH {own} {others} APPLY BATCH")), (3, WriteType::UnloggedBatch));
    assert_eq!(shape("BEGIN BATCH DELETE FROM t WHERE k IN () APPLY BATCH".to_owned()), (0, WriteType::Batch));
}

#[test]
fn each_statement_of_a_batch_message_has_its_own_values() {
    let mut bench = Bench::new(SCHEMA);
    let Plan::Modify(insert) = bench.prepare("INSERT INTO t (k, c) VALUES (1, ?)").unwrap().plan else { panic!() };
    let (first, second) = ([int(1)], [int(2)]);
    let statements = [(&*insert, &first[..]), (&*insert, &second[..])];
    let (state, options) = (bench.node.state.clone(), bench.options(Vec::new()));
    assert!(start_batch(BatchKind::Counter, &statements, &state, &options, &[]).is_err());
    bench.write(start_batch(BatchKind::Logged, &statements, &state, &options, &[]).unwrap()).unwrap();
    assert_eq!(bench.rows("SELECT c FROM t"), ["1", "2"]);
}

#[test]
fn an_invalid_statement_stops_its_whole_batch() {
    let mut bench = Bench::new(SCHEMA);
    let long_key = format!("INSERT INTO other (k, c) VALUES (2, 0x{})", "00".repeat(70_000));
    for invalid in [&long_key, "DELETE l[0] FROM t WHERE k = 2 AND c = 1"] {
        let error =
            bench.error(&format!("BEGIN UNLOGGED BATCH INSERT INTO t (k, c) VALUES (1, 1) {invalid} APPLY BATCH"));
        assert_eq!(error.kind, ErrorKind::Invalid);
    }
    assert!(bench.rows("SELECT * FROM t").is_empty());
}

#[test]
fn in_cannot_multiply_a_write_beyond_the_limit() {
    let mut bench = Bench::new(SCHEMA);
    let keys = (0..1_000).map(|key| key.to_string()).collect::<Vec<_>>().join(", ");
    let large = format!("UPDATE t SET v = '{}' WHERE k IN ({keys}) AND c = 1", "a".repeat(100_000));
    for text in [large, format!("UPDATE t SET v = '', f = [] WHERE k IN ({keys}) AND c IN ({keys})")] {
        assert!(bench.error(&text).message.contains("more than 64 MiB"));
    }
}

#[test]
fn refusals_name_their_cause() {
    let mut bench = Bench::new(SCHEMA);
    let cases = [
        ("BEGIN BATCH DELETE FROM hits WHERE k = 1 APPLY BATCH", "use a counter batch"),
        ("BEGIN BATCH USING TTL 1 DELETE FROM t WHERE k = 1 APPLY BATCH", "cannot have a TTL"),
        ("INSERT INTO t (k, v) VALUES (1, '')", "needs a value for c"),
        ("INSERT INTO t (k, c, c) VALUES (1, 1, 1)", "column c twice"),
        ("INSERT INTO t (k, c) VALUES (1, 1) USING TTL -1", "between 0 and 630720000"),
        ("INSERT INTO hits (k, c) VALUES (1, 1)", "use UPDATE"),
        ("UPDATE hits SET n = 1 WHERE k = 1 AND c = 1", "n = n + 1"),
        ("UPDATE t SET c = 2 WHERE k = 1 AND c = 1", "PRIMARY KEY part c found in SET part"),
        ("UPDATE t SET f = f + [1] WHERE k = 1 AND c = 1", "not frozen"),
        ("UPDATE t SET l = [], l = l + [1] WHERE k = 1 AND c = 1", "l is set more than once"),
        ("UPDATE t SET p.z = 1 WHERE k = 1 AND c = 1", "no field z"),
        ("UPDATE t SET l[0] = 1 WHERE k = 1 AND c = 1", "list l has 0 elements"),
        ("DELETE v FROM t WHERE k = 1 AND c > 1", "every clustering column"),
        ("DELETE FROM system.local WHERE key = 'local'", "read-only"),
    ];
    for (text, cause) in cases {
        let error = bench.error(text);
        assert!(error.message.contains(cause), "{text}: {error}");
    }
}

#[derive(Debug, Clone)]
enum ListOp {
    Replace(Vec<u8>),
    Append(Vec<u8>),
    Prepend(Vec<u8>),
    Remove(Vec<u8>),
    Set(usize, u8),
    Delete(usize),
}

fn list_op() -> impl Strategy<Value = ListOp> {
    let values = || proptest::collection::vec(0..4u8, 0..4);
    prop_oneof![
        values().prop_map(ListOp::Replace),
        values().prop_map(ListOp::Append),
        values().prop_map(ListOp::Prepend),
        values().prop_map(ListOp::Remove),
        (0..4usize, 0..4u8).prop_map(|(index, value)| ListOp::Set(index, value)),
        (0..4usize).prop_map(ListOp::Delete),
    ]
}

/// Applies `op` to `model`. Returns its statement without the WHERE clause, and whether that succeeds.
fn apply(op: ListOp, model: &mut Vec<u8>) -> (String, bool) {
    let update = |assignment: String| format!("UPDATE t SET {assignment}");
    match op {
        ListOp::Replace(values) => {
            model.clone_from(&values);
            (update(format!("l = {values:?}")), true)
        }
        ListOp::Append(values) => {
            model.extend(&values);
            (update(format!("l = l + {values:?}")), true)
        }
        ListOp::Prepend(values) => {
            model.splice(..0, values.iter().copied());
            (update(format!("l = {values:?} + l")), true)
        }
        ListOp::Remove(values) => {
            model.retain(|value| !values.contains(value));
            (update(format!("l = l - {values:?}")), true)
        }
        ListOp::Set(index, value) => {
            (update(format!("l[{index}] = {value}")), model.get_mut(index).map(|old| *old = value).is_some())
        }
        ListOp::Delete(index) => {
            (format!("DELETE l[{index}] FROM t"), (index < model.len()).then(|| model.remove(index)).is_some())
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn a_list_behaves_like_a_vector(ops in proptest::collection::vec(list_op(), 1..20)) {
        let (mut bench, mut model) = (Bench::new(SCHEMA), Vec::new());
        bench.run("INSERT INTO t (k, c) VALUES (1, 1)");
        for op in ops {
            let (text, succeeds) = apply(op, &mut model);
            bench.node.now_us += 2;
            prop_assert_eq!(bench.execute(&format!("{text} {ROW}"), bench.options(Vec::new())).is_ok(), succeeds);
            let expected = if model.is_empty() { "null".to_owned() } else { format!("{model:?}") };
            prop_assert_eq!(bench.rows("SELECT l FROM t"), [expected]);
        }
    }
}
