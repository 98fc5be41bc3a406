//! The parser: ambiguous forms, errors and limits.

use trefoil_cql::ErrorKind;
use trefoil_cql::syntax::{
    Action, Condition, DescribeTarget, MARKERS_MAX, Modification, NESTING_MAX, Name, Operation, Permission, Resource,
    RoleStatement, Select, Statement, Subject, TEXT_MAX_BYTES, TOKENS_MAX, parse,
};

use crate::bench::Bench;
use crate::targets::SCHEMA;

#[track_caller]
fn statement(text: &str) -> Statement {
    parse(text).unwrap_or_else(|error| panic!("{text}: {error}")).statement
}

#[track_caller]
fn select(text: &str) -> Select {
    let Statement::Select(select) = statement(text) else { panic!("{text} is no SELECT") };
    *select
}

#[track_caller]
fn modification(text: &str) -> Modification {
    let Statement::Modify(modification) = statement(text) else { panic!("{text} is no modification") };
    *modification
}

#[track_caller]
fn assert_refused(text: &str, kind: ErrorKind, words: &str) {
    let Err(error) = parse(text) else { panic!("accepted: {text:.100}") };
    assert!(error.kind == kind && error.message.contains(words), "{text:.100}: {error:?}");
}

#[test]
fn json_and_distinct_are_also_column_names() {
    for (selection, json, distinct, first) in [
        ("json", false, false, "json"),
        ("json, a", false, false, "json"),
        ("json AS j", false, false, "json"),
        ("JSON json", true, false, "json"),
        ("json distinct", true, false, "distinct"),
        ("json distinct distinct", true, true, "distinct"),
        ("distinct.a", false, false, "distinct.a"),
    ] {
        let select = select(&format!("SELECT {selection} FROM t"));
        assert_eq!((select.json, select.distinct, &*select.selectors[0].expr.to_string()), (json, distinct, first));
    }
}

#[test]
fn the_longest_token_wins() {
    for (written, printed) in [
        ("m[1..2]", "m[1..2]"),
        ("m[1...2.]", "m[1...2.]"),
        ("\"A\"\"b\" /* c */ + 'it''s' -- d\n + $$'$$", "A\"b + 'it's' + '''"),
        ("P1D + P1Dx + p1d", "P1D + p1dx + p1d"),
        ("- nan - -INFINITY", "-NaN - -Infinity"),
        ("(a) - b", "(a) - b"),
        ("(list<frozen<a>>) []", "(list<frozen<a>>)[]"),
        ("COUNT(1) + count(a) + TTL(a.b)", "count + system.count(a) + ttl(a.b)"),
    ] {
        assert_eq!(select(&format!("SELECT {written} FROM t;;")).selectors[0].expr.to_string(), printed);
    }
}

#[test]
fn assignments_are_told_apart() {
    let update =
        modification("UPDATE t SET a = a + 1, a = a -1, a -= 1, a = [1] + a, b = 1 + f(2), a[1] = 2 WHERE k = 1");
    let Action::Update(assignments) = update.action else { panic!("{update:?}") };
    let printed = assignments.iter().map(|assignment| match &assignment.operation {
        Operation::Add(value) => format!("add {value}"),
        Operation::Subtract(value) => format!("subtract {value}"),
        Operation::Prepend(value) => format!("prepend {value}"),
        Operation::Set(value) => format!("set {value}"),
        Operation::SetElement(key, value) => format!("{key}: {value}"),
        Operation::SetField(field, value) => format!("{field}: {value}"),
    });
    assert_eq!(
        printed.collect::<Vec<_>>(),
        ["add 1", "add -1", "subtract 1", "prepend [1]", "set 1 + system.f(2)", "1: 2"]
    );
}

#[test]
fn relations_conditions_and_markers() {
    let subjects = select("SELECT * FROM t WHERE ((a = 1)) AND (b) > (1) AND ((b, c) IN (?, ?))").relations;
    let tuple = |names: &[&str]| Subject::Tuple(names.iter().map(ToString::to_string).collect());
    let subjects: Vec<_> = subjects.into_iter().map(|relation| relation.subject).collect();
    assert_eq!(subjects, [Subject::Column("a".into()), tuple(&["b"]), tuple(&["b", "c"])]);

    assert_eq!(modification("DELETE FROM t WHERE k = 1 IF EXISTS").condition, Some(Condition::Exists));
    let condition = modification("DELETE FROM t WHERE k = 1 IF exists = 1 AND a.b IN ?").condition;
    assert!(matches!(condition, Some(Condition::Relations(relations)) if relations.len() == 2));

    let markers = parse("UPDATE t USING TTL :Ttl SET m = {1: ?} WHERE k = :\"K\"").unwrap().markers;
    assert_eq!(markers, [Some("ttl".into()), None, Some("K".into())]);
}

#[test]
fn describe_and_role_statements() {
    let name = |keyspace: Option<&str>, name: &str| Name { keyspace: keyspace.map(Into::into), name: name.into() };
    for (text, target) in [
        ("DESC FULL SCHEMA", DescribeTarget::Schema { full: true }),
        ("DESCRIBE KEYSPACE WITH INTERNALS", DescribeTarget::Keyspace { name: None, only: false }),
        ("DESCRIBE type", DescribeTarget::Any(name(None, "type"))),
        ("DESCRIBE TYPE type", DescribeTarget::Type(name(None, "type"))),
        ("DESCRIBE cluster.\"T\"", DescribeTarget::Any(name(Some("cluster"), "T"))),
    ] {
        assert!(matches!(statement(text), Statement::Describe(describe) if describe.target == target), "{text}");
    }
    let user = statement("CREATE USER Ann WITH PASSWORD 'hunter2' SUPERUSER");
    assert_eq!(user, statement("CREATE ROLE \"Ann\" WITH LOGIN = true AND SUPERUSER = TRUE AND PASSWORD = 'hunter2'"));
    assert!(!format!("{user:?}").contains("hunter2"));
    assert!(matches!(statement("GRANT all TO r"), Statement::Role(RoleStatement::GrantRole { .. })));
    let Statement::Role(RoleStatement::Revoke(grant)) = statement("REVOKE SELECT ON role FROM r") else { panic!() };
    assert_eq!((grant.permissions, grant.resource), (vec![Permission::Select], Resource::Table(name(None, "role"))));
    assert_eq!(statement("/* x */ truncate t"), Statement::Schema);
}

#[test]
fn errors_say_where_and_why() {
    for (text, words) in [
        ("", "line 1:0 found the end of the statement"),
        ("SELECT a\n  FORM t", "line 2:2 found FORM, expected FROM"),
        ("SELECT a FROM t WHERE k = %s", "a marker is ? or :name, not %s"),
        ("INSERT INTO t (k) VALUES (%(k)s)", "a marker is ? or :name"),
        ("SELECT a FROM table", "a reserved word needs double quotes"),
        ("SELECT a FROM t WHERE k = 'x", "has no closing '"),
        ("SELECT a FROM t WHERE k = x", "text needs single quotes"),
        ("SELECT a FROM t WHERE k = 1 OR k = 2", "CQL has no OR"),
        ("SELECT a FROM t; SELECT a FROM t", "expected the end of the statement"),
        ("SELECT \u{7} FROM t", "found '\\u{7}'"),
        ("UPDATE t SET a = b + 1 WHERE k = 1", "cannot read other columns"),
        ("DELETE FROM t USING TTL 1 WHERE k = 1", "expected TIMESTAMP"),
    ] {
        assert_refused(text, ErrorKind::Syntax, words);
    }
    assert_refused("SELECT a FROM t ORDER BY v ANN [1]", ErrorKind::Syntax, "expected OF");
    for text in ["ALTER ROLE r WITH PASSWORD = hunter2", "ALTER ROLE r WITH PASSWORD 'hunter2'"] {
        assert!(!parse(text).unwrap_err().message.contains("hunter2"));
    }
}

#[test]
fn sizes_are_limited() {
    let values = |value: &str, count: usize| format!("SELECT a FROM t WHERE k IN ({})", vec![value; count].join(","));
    assert_eq!(parse(&values("?", MARKERS_MAX)).unwrap().markers.len(), MARKERS_MAX);
    assert_refused(&values("?", MARKERS_MAX + 1), ErrorKind::Invalid, "bind markers");
    assert_refused(&format!("USE k{}", ";".repeat(TOKENS_MAX)), ErrorKind::Invalid, "tokens");
    assert_refused(&" ".repeat(TEXT_MAX_BYTES + 1), ErrorKind::Invalid, "bytes");
}

/// The deepest expressions must also be typed and evaluated, in little time and on a thread's default stack.
#[test]
fn nesting_is_limited_with_operator_chains_counted() {
    let mut bench = Bench::new(SCHEMA);
    for (open, close) in [("(", ")"), ("abs(", ")"), ("- ", ""), ("", " + 1"), ("(int) ", ""), ("CAST(", " AS int)")] {
        let nested = |depth: usize| format!("{}(int) 1{}", open.repeat(depth - 1), close.repeat(depth - 1));
        let insert = |depth| format!("INSERT INTO t (k, c, d2, i) VALUES (1, 1, 1, {})", nested(depth));
        let select = |depth: usize| format!("SELECT (int) ({}) FROM t", nested(depth - 2));
        if open != "- " && open != "CAST(" {
            bench.run(&insert(NESTING_MAX));
        }
        assert_eq!(bench.rows(&select(NESTING_MAX)).len(), 1);
        assert_refused(&select(NESTING_MAX + 1), ErrorKind::Syntax, "levels");
        assert_refused(&select(10_000), ErrorKind::Syntax, "levels");
    }
    let chains = (0..40).fold("a".to_owned(), |inner, _| format!("({inner}{})", " + a".repeat(20)));
    assert_refused(&format!("SELECT {chains} FROM t"), ErrorKind::Syntax, "levels");
    assert_refused(&format!("SELECT a{} FROM t", ".b".repeat(65)), ErrorKind::Syntax, "levels");
    assert_refused(&format!("SELECT a FROM t WHERE {}", "(".repeat(10_000)), ErrorKind::Syntax, "levels");
}
