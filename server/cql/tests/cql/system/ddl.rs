//! The results, errors and warnings of schema statements.

use trefoil_cql::ErrorKind;
use trefoil_cql::system::{schema_changes, schema_version};
use trefoil_model::Timestamps;

use super::World;

const TABLE: &str = "CREATE TABLE t (k int PRIMARY KEY, v int)";

#[test]
fn a_result_names_the_change_that_events_report() {
    let mut world = World::with_schema("");
    for (text, expected) in [
        ("CREATE KEYSPACE other", "Created other Keyspace"),
        ("ALTER KEYSPACE other WITH durable_writes = false", "Updated other Keyspace"),
        (TABLE, "Created ks Table(\"t\")"),
        ("ALTER TABLE t ADD w text", "Updated ks Table(\"t\")"),
        ("CREATE INDEX i ON t (v)", "Updated ks Table(\"t\")"),
        ("DROP INDEX i", "Updated ks Table(\"t\")"),
        ("DROP TABLE t", "Dropped ks Table(\"t\")"),
        ("CREATE TYPE other.u (a int)", "Created other Type(\"u\")"),
        ("ALTER TYPE other.u ADD b int", "Updated other Type(\"u\")"),
        ("DROP KEYSPACE other", "Dropped other Keyspace"),
    ] {
        let before = world.state.clone();
        let change = world.execute(text).unwrap().0.unwrap();
        assert_eq!(format!("{:?} {} {:?}", change.kind, change.keyspace, change.object), expected);
        assert_eq!(schema_changes(&before, &world.state), [change], "{text}");
        assert_ne!(schema_version(&before), schema_version(&world.state), "{text}");
    }
}

#[test]
fn truncating_and_statements_without_effect_are_no_schema_changes() {
    let mut world = World::with_schema(TABLE);
    let before = world.state.clone();
    for text in ["TRUNCATE t", "DROP TABLE IF EXISTS u", "CREATE TABLE IF NOT EXISTS t (x int PRIMARY KEY)"] {
        assert_eq!(world.execute(text).unwrap().0, None, "{text}");
    }
    assert_eq!(schema_changes(&before, &world.state), []);
}

#[test]
fn mistakes_get_cassandras_codes() {
    let mut world = World::with_schema(&format!("{TABLE}; CREATE TYPE u (a int)"));
    let exists = |table: &str| ErrorKind::AlreadyExists { keyspace: "ks".into(), table: table.into() };
    for (text, kind) in [
        (TABLE, exists("t")),
        ("CREATE KEYSPACE ks", exists("")),
        ("CREATE TYPE u (a int)", ErrorKind::Invalid),
        ("CREATE TABLE x (k int PRIMARY KEY", ErrorKind::Syntax),
        ("CREATE TABLE x (k int PRIMARY KEY) WITH colour = 'red'", ErrorKind::Syntax),
        ("DROP TABLE t; DROP TYPE u", ErrorKind::Syntax),
        ("CREATE TABLE x (k int PRIMARY KEY) WITH default_time_to_live = -1", ErrorKind::Config),
        ("DROP FUNCTION f", ErrorKind::Invalid),
        ("DROP FUNCTION IF EXISTS f (int", ErrorKind::Syntax),
        ("CREATE TABLE x (k int PRIMARY KEY) WITH crc_check_chance = 2", ErrorKind::Config),
        ("CREATE TABLE x (k int PRIMARY KEY) WITH compaction = {'class': 'Tidy'}", ErrorKind::Config),
        ("CREATE KEYSPACE x WITH replication = {'class': 'Tidy'}", ErrorKind::Config),
        ("CREATE KEYSPACE x WITH replication = {'class': 'NetworkTopologyStrategy', 'mars': 1}", ErrorKind::Config),
        ("CREATE TABLE x (k int, v int)", ErrorKind::Invalid),
        ("CREATE TABLE nowhere.x (k int PRIMARY KEY)", ErrorKind::Invalid),
        ("ALTER TABLE t ADD v int", ErrorKind::Invalid),
        ("TRUNCATE x", ErrorKind::Invalid),
        ("DROP TABLE system.local", ErrorKind::Unauthorized),
        ("CREATE KEYSPACE system_schema", ErrorKind::Unauthorized),
    ] {
        assert_eq!(world.execute(text).unwrap_err().kind, kind, "{text}");
    }
}

#[test]
fn refusals_have_the_phrases_that_migration_tools_match() {
    let mut world = World::with_schema(&format!("{TABLE}; CREATE TYPE u (a int); CREATE INDEX i ON t (v)"));
    for (text, phrase) in [
        ("CREATE KEYSPACE ks", "Cannot add existing keyspace \"ks\""),
        (TABLE, "Cannot add already existing table \"t\""),
        ("CREATE INDEX j ON t (v)", "is a duplicate of existing index ks.i"),
        ("ALTER TABLE t ADD v int", "column v already exists; the new one conflicts with an existing column"),
        ("ALTER TABLE t RENAME k TO v", "column v already exists"),
        ("ALTER TYPE u ADD a int", "field a already exists"),
        ("ALTER TABLE t DROP x", "column x was not found in table ks.t"),
        ("CREATE INDEX ON t (x)", "Undefined column name"),
        ("ALTER TABLE t ADD w x", "Unknown type"),
        ("ALTER TABLE t WITH colour = 1", "Unknown property 'colour' at line 1"),
        ("CREATE KEYSPACE x WITH colour = 1", "Unknown property 'colour'"),
        ("DROP KEYSPACE x", "Keyspace 'x' doesn't exist"),
        ("DROP TABLE x", "Table 'ks.x' doesn't exist"),
        ("DROP TYPE x", "Type 'ks.x' doesn't exist"),
        ("DROP INDEX x", "Index 'ks.x' doesn't exist"),
        ("TRUNCATE x", "unconfigured table x"),
        ("TRUNCATE x.t", "keyspace x does not exist"),
    ] {
        let error = world.execute(text).unwrap_err();
        assert!(error.message.contains(phrase), "{text}: {error}");
    }
}

#[test]
fn tables_accept_any_timestamp_unless_they_say_otherwise() {
    let world = World::with_schema(&format!("{TABLE}; CREATE TABLE b (k int PRIMARY KEY) WITH timestamps = 'bounded'"));
    let options = |name| &world.state.schema().table_named("ks", name).unwrap().options;
    assert_eq!((options("t").timestamps, options("t").lateness_s), (Timestamps::Any, 864_000));
    assert_eq!((options("b").timestamps, options("b").lateness_s), (Timestamps::Bounded, 3_600));
}

#[test]
fn only_a_surprising_replication_factor_is_warned_of() {
    let mut world = World::with_schema("");
    for (factor, expected) in [(1, Some("losing a node loses data")), (2, None), (3, None), (5, Some("lowered from 5"))]
    {
        let replication = format!("{{'class': 'SimpleStrategy', 'replication_factor': {factor}}}");
        let (_, warnings) =
            world.execute(&format!("CREATE KEYSPACE k{factor} WITH replication = {replication}")).unwrap();
        assert_eq!(warnings.len(), usize::from(expected.is_some()), "{warnings:?}");
        assert!(expected.is_none_or(|words| warnings[0].contains(words)), "{warnings:?}");
    }
}

#[test]
fn dropping_an_object_that_cannot_exist_does_nothing() {
    for text in [
        "DROP FUNCTION IF EXISTS f (int, map<int, text>);",
        "DROP AGGREGATE IF EXISTS a",
        "DROP TRIGGER IF EXISTS x ON ks.t",
    ] {
        assert_eq!(trefoil_cql::ddl::parse(text, None).unwrap(), None, "{text}");
    }
}
