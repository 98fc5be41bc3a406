//! Conditional statements and their programs. The differential test compares many more results with Cassandra's.

use bytes::Bytes;
use trefoil_cluster::requests::changes::{CellOp, Change, ChangeOp, ClusteringRange, RowWrite};
use trefoil_cql::ErrorKind;
use trefoil_cql::conditional::{Condition, Guard, GuardTest, ListChange, ListEdit, Operator, Part, Program, Sum};
use trefoil_cql::execution::Options;
use trefoil_model::ColumnId;

use crate::bench::Bench;

const SCHEMA: &str = "
    CREATE TYPE point (x int, y int);
    CREATE TABLE t (k int, c int, s int STATIC, v int, d decimal, l list<int>, m map<int, int>, e set<int>, p point,
                    f frozen<list<int>>, u duration, PRIMARY KEY (k, c));
    CREATE TABLE locks (name text PRIMARY KEY, owner text);
    CREATE TABLE hits (k int PRIMARY KEY, n counter);";

const ROW: &str = "WHERE k = 1 AND c = 1";

#[test]
fn an_expired_row_can_be_inserted_again() {
    let mut bench = Bench::new(SCHEMA);
    let claim = |owner| format!("INSERT INTO locks (name, owner) VALUES ('l', '{owner}') IF NOT EXISTS USING TTL 10");
    assert_eq!(bench.rows(&claim("a")), ["true"]);
    assert_eq!(bench.rows(&claim("b")), [r#"false, "l", "a""#]);
    bench.node.now_us += 11_000_000;
    assert_eq!(bench.rows("DELETE FROM locks WHERE name = 'l' IF owner = 'a'"), ["false"]);
    assert_eq!(bench.rows(&claim("b")), ["true"]);
}

#[test]
fn each_operator_compares_columns_elements_and_fields() {
    let mut bench = Bench::new(SCHEMA);
    bench.run("INSERT INTO t (k, c, v, d, l, m, p, f) VALUES (1, 1, 5, 1.0, [7, 8], {1: 2}, {x: 3}, [])");
    let met = "v = 5; v != null; v < 6; v <= 5; v > 4; v >= 5; v IN (1, 5); d = 1.00; s = null; s != 1; s IN (null); \
               l = [7, 8]; l > [7]; l[1] = 8; l[2] = null; l CONTAINS 8; m[1] = 2; m CONTAINS 2; m CONTAINS KEY 1; \
               e = {}; e = null; p.x = 3; p.y = null; p = {x: 3}; f = []; v = 5 AND s = null";
    let unmet = "v = null; v != 5; v < 5; v > 5; v IN (); s < 1; s != null; l[0] = 8; l CONTAINS 9; m CONTAINS 1; \
                 m CONTAINS KEY 2; e CONTAINS 1; e != {}; p.y > 0; f = null; v = 5 AND s = 1";
    for (conditions, applied) in [(met, "true"), (unmet, "false")] {
        for condition in conditions.split("; ") {
            let rows = bench.rows(&format!("UPDATE t SET u = 1d {ROW} IF {condition}"));
            assert!(rows[0].starts_with(applied), "{condition}: {rows:?}");
        }
    }
}

#[test]
fn a_static_condition_is_evaluated_when_the_guarded_row_is_missing() {
    let mut bench = Bench::new(SCHEMA);
    assert_eq!(bench.rows("INSERT INTO t (k, s) VALUES (1, 9) IF NOT EXISTS"), ["true"]);
    assert_eq!(bench.rows(&format!("UPDATE t SET v = 1 {ROW} IF s = null AND v = null")), ["false, null, 9"]);
    assert_eq!(bench.rows(&format!("UPDATE t SET v = 1 {ROW} IF s = 9 AND v = null")), ["true"]);
    bench.run("INSERT INTO t (k, c) VALUES (1, 2)");
    assert_eq!(bench.rows("UPDATE t SET s = 2 WHERE k = 1 IF s = 1"), ["false, 9"]);
}

#[test]
fn a_batch_applies_all_statements_or_shows_the_guarded_rows() {
    let mut bench = Bench::new(SCHEMA);
    (1..=3).for_each(|c| bench.run(&format!("INSERT INTO t (k, c, v, l) VALUES (1, {c}, {c}, [1])")));
    let batch = |second| {
        format!(
            "BEGIN BATCH UPDATE t SET v = 10 {ROW} IF v = 1; DELETE FROM t WHERE k = 1 AND c = 2 IF v = {second};
             UPDATE t SET l[0] = 4 WHERE k = 1 AND c = 3; DELETE FROM t WHERE k = 1 AND c > 3 APPLY BATCH"
        )
    };
    assert_eq!(bench.rows(&batch(0)), ["false, 1, 1, 1", "false, 1, 2, 2"]);
    assert_eq!(bench.rows("SELECT v FROM t"), ["1", "2", "3"]);
    assert_eq!(bench.rows(&batch(2)), ["true"]);
    assert_eq!(bench.rows("SELECT v, l FROM t"), ["10, [1]", "3, [4]"]);
}

#[test]
fn the_leader_edits_lists() {
    let mut bench = Bench::new(SCHEMA);
    bench.run("INSERT INTO t (k, c, l) VALUES (1, 1, [1, 2, 1])");
    for (assignments, list) in [
        ("l = l + [3], l = l + [4]", "[1, 2, 1, 3, 4]"),
        ("l = [5, 6] + l, l = [7] + l", "[7, 5, 6, 1, 2, 1, 3, 4]"),
        ("l = l - [1, 7], l[0] = 9", "[9, 6, 2, 3, 4]"),
        ("l = [8]", "[8]"),
        ("l = l + [1, 2], l = [3] + l, l = l - [1], l[2] = 5", "[3, 8, 5]"),
    ] {
        assert_eq!(bench.rows(&format!("UPDATE t SET {assignments} {ROW} IF EXISTS")), ["true"]);
        assert_eq!(bench.rows("SELECT l FROM t"), [list], "{assignments}");
    }
    assert!(bench.error(&format!("DELETE l[3] FROM t {ROW} IF EXISTS")).message.contains("out of bounds"));
}

#[test]
fn only_a_conditional_write_adds_to_numbers_and_strings() {
    let mut bench = Bench::new(SCHEMA);
    bench.run("INSERT INTO t (k, c, v, s) VALUES (1, 1, 5, 1)");
    assert_eq!(bench.rows(&format!("UPDATE t SET v = v + 2, s += -3, d += 1 {ROW} IF s = 1")), ["true"]);
    assert_eq!(bench.rows("SELECT v, s, d FROM t"), ["7, -2, null"]);
    bench.run("INSERT INTO locks (name, owner) VALUES ('l', 'a')");
    bench.run("UPDATE locks SET owner = owner + 'b' WHERE name = 'l' IF EXISTS");
    assert_eq!(bench.rows("SELECT owner FROM locks"), [r#""ab""#]);
    assert!(bench.error(&format!("UPDATE t SET v = v + 2 {ROW}")).message.contains("with an IF clause"));
}

#[test]
fn refusals_name_their_cause() {
    let mut bench = Bench::new(SCHEMA);
    let update = format!("UPDATE t SET v = 1 {ROW}");
    for (text, cause) in [
        (format!("{update} IF c = 1"), "part of the primary key"),
        (format!("{update} IF v > null"), "only by =, != and IN"),
        (format!("{update} IF u < 1d"), "durations have no order"),
        (format!("{update} IF e[1] = 1"), "needs a list or a map"),
        (format!("{update} IF l[-1] = 1"), "cannot be negative"),
        (format!("{update} IF p.z = 1"), "has no field z"),
        (format!("UPDATE t USING TIMESTAMP 1 SET v = 1 {ROW} IF EXISTS"), "Cannot provide custom timestamp"),
        ("UPDATE hits SET n += 1 WHERE k = 1 IF EXISTS".into(), "take no conditions"),
        ("UPDATE t SET v = 1 WHERE k = 1 AND c IN (1, 2) IF EXISTS".into(), "by IN"),
        ("DELETE FROM t WHERE k = 1 IF EXISTS".into(), "the whole primary key"),
        (format!("BEGIN BATCH {update} IF EXISTS; DELETE FROM t WHERE k = 2 APPLY BATCH"), "one partition"),
        (format!("BEGIN BATCH {update} IF EXISTS; DELETE FROM locks WHERE name = 'a' APPLY BATCH"), "one table"),
        (format!("BEGIN BATCH {update} IF EXISTS; {update} IF v = 1 APPLY BATCH"), "only one of IF EXISTS"),
    ] {
        let error = bench.error(&text);
        assert!(error.kind == ErrorKind::Invalid && error.message.contains(cause), "{text}: {error:?}");
    }
    let (text, options) = (format!("{update} IF EXISTS"), Options { serial_write: None, ..bench.options(Vec::new()) });
    assert!(bench.execute(&text, options).unwrap_err().message.contains("SERIAL or LOCAL_SERIAL"));
    assert!(!bench.prepare(&text).unwrap().is_idempotent);
}

/// A program with every kind of guard, part, change and edit.
fn sample() -> Program {
    let (value, column) = (|| Bytes::from_static(b"v"), ColumnId(3));
    let condition = |part, operator| Condition { column, part, operator, operands: vec![Some(value())] };
    let conditions = vec![
        condition(Some(Part::Element(value())), Operator::In),
        condition(Some(Part::Field(2)), Operator::NotEqual),
    ];
    let tests = [GuardTest::Exists, GuardTest::NotExists, GuardTest::Columns(conditions)];
    let cells = [
        CellOp::Set(None),
        CellOp::Append(value()),
        CellOp::Prepend(value()),
        CellOp::Remove(value()),
        CellOp::SetElement(value(), None),
        CellOp::DeleteElement(value()),
    ];
    let ops = [
        ChangeOp::Insert(RowWrite { clustering: vec![value()], cells: Vec::new() }),
        ChangeOp::Update(RowWrite { clustering: Vec::new(), cells: cells.map(|op| (column, op)).into() }),
        ChangeOp::DeleteRow(vec![value()]),
        ChangeOp::DeleteRange(ClusteringRange { to: vec![value()], to_exclusive: true, ..ClusteringRange::default() }),
        ChangeOp::DeletePartition,
    ];
    let edits = vec![
        ListEdit::Remove(vec![value()]),
        ListEdit::SetAt(1, None),
        ListEdit::CheckIndex(-1),
        ListEdit::Append(Vec::new()),
        ListEdit::Prepend(Vec::new()),
    ];
    Program {
        guards: tests.map(|test| Guard { row: (test != GuardTest::Exists).then(Vec::new), test }).into(),
        changes: ops.map(|op| Change { timestamp: None, ttl_s: None, op }).into(),
        lists: vec![ListChange { row: Vec::new(), column, ttl_s: Some(9), edits }],
        sums: vec![Sum { row: Vec::new(), column, ttl_s: None, operand: value() }],
    }
}

#[test]
fn a_program_keeps_its_bytes() {
    let golden = "01 03 0000 010001 010002 02 03 01000176 06 01010176 03 010102 01 01010176 \
                  05 000000 010176 00 000001 00 06 030000 03010176 03020176 03030176 0304017600 03050176 \
                  000002 010176 000003 00 00 010176 01 000004 01 00 03 0109 05 00010176 010200 0201 0300 0400 \
                  01 00 03 00 0176";
    let bytes = sample().encode();
    assert_eq!(bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>(), golden.replace(' ', ""));
    assert_eq!(Program::decode(&bytes).unwrap(), sample());
}

#[test]
fn a_damaged_program_is_never_taken_for_the_original() {
    let bytes = sample().encode();
    for at in 0..bytes.len() {
        assert!(Program::decode(&bytes.slice(..at)).is_err(), "{at} bytes");
        for bit in 0..8 {
            let mut damaged = bytes.to_vec();
            damaged[at] ^= 1 << bit;
            assert_ne!(Program::decode(&damaged.into()).ok(), Some(sample()), "byte {at}, bit {bit}");
        }
    }
}

#[test]
fn a_batch_keeps_what_it_writes_into_a_range_that_it_deletes() {
    let mut bench = Bench::new(SCHEMA);
    for (c, range) in [(2, ""), (3, "AND c > 0")] {
        let insert = format!("INSERT INTO t (k, c) VALUES (1, {c}) IF NOT EXISTS");
        assert_eq!(
            bench.rows(&format!("BEGIN BATCH DELETE FROM t WHERE k = 1 {range}; {insert} APPLY BATCH")),
            ["true"]
        );
        assert_eq!(bench.rows("SELECT c FROM t"), [c.to_string()]);
    }
}

#[test]
fn a_condition_prefers_the_map_key_with_its_own_scale() {
    let mut bench = Bench::new("CREATE TABLE t (k int PRIMARY KEY, m map<decimal, int>, v int)");
    bench.run("UPDATE t SET m[1.0] = 1, m[1.00] = 2, m[3.0] = 3 WHERE k = 1");

    for (condition, applied) in
        [("m[1.0] = 1", "true"), ("m[1.00] = 2", "true"), ("m[1.00] = 1", "false"), ("m[3] = 3", "true")]
    {
        let rows = bench.rows(&format!("UPDATE t SET v = 1 WHERE k = 1 IF {condition}"));
        assert!(rows[0].starts_with(applied), "{condition}: {rows:?}");
    }
}

#[test]
fn all_additions_to_one_cell_count() {
    let mut bench = Bench::new(SCHEMA);
    bench.run("UPDATE t SET s = 100, v = 0 WHERE k = 1 AND c IN (1, 2)");

    bench.run(
        "BEGIN BATCH
         UPDATE t SET s += -5, v += 2, v += 3 WHERE k = 1 AND c = 1 IF EXISTS;
         UPDATE t SET s += -7, v += 7 WHERE k = 1 AND c = 2 IF EXISTS;
         APPLY BATCH",
    );
    assert_eq!(bench.rows("SELECT s, v FROM t"), ["88, 5", "88, 7"]);
}
