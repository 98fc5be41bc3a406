//! DESCRIBE.

use trefoil_cql::describe::Describer;
use trefoil_cql::syntax::{self, Statement};
use trefoil_cql::{ErrorKind, Result};
use trefoil_meta::cql::spelling::without_classes;
use trefoil_model::{Table, TableOptions};

use super::{Sight, World};

const SCHEMA: &str = r#"
    CREATE TYPE z (a int);
    CREATE TYPE "text" (z frozen<z>, pair tuple<int, list<text>>);
    CREATE TABLE "Odd" (a int, "select" text, c int, s int STATIC, t frozen<"text">, m map<int, text>, v text,
        PRIMARY KEY ((a, "select"), c)) WITH CLUSTERING ORDER BY (c DESC) AND comment = 'it''s' AND gc_grace_seconds = 0
        AND compaction = {'class': 'LeveledCompactionStrategy', 'tombstone_threshold': '0.1'};
    CREATE INDEX ON "Odd" (m);
    CREATE INDEX near ON "Odd" ((a, "select"), s);
    CREATE INDEX words ON "Odd" (v) USING 'sai' WITH OPTIONS = {'case_sensitive': 'false'};
    CREATE TABLE own (k int PRIMARY KEY) WITH timestamps = 'bounded' AND lateness = 60 AND durability = 'periodic'
        AND purge_by = 'deletion_time'
        AND compaction = {'window_s': '90', 'scaling': 'L8', 'target_size_mib': '7'};
    CREATE TABLE series (k int, at timestamp, PRIMARY KEY (k, at)) WITH default_time_to_live = 600
        AND caching = {'keys': 'NONE'} AND compaction = {'class': 'TimeWindowCompactionStrategy',
        'compaction_window_unit': 'HOURS', 'compaction_window_size': 2}"#;

/// The last column of each row.
pub(super) fn describe(world: &World, keyspace: Option<&str>, target: &str) -> Result<Vec<String>> {
    let Statement::Describe(statement) = syntax::parse(&format!("DESCRIBE {target}"))?.statement else { panic!() };
    let describer = Describer { state: &world.state, keyspace, viewer: &world.sight, members: &world.members() };
    let rows = describer.describe(&statement)?;
    Ok(rows.iter().map(|row| String::from_utf8_lossy(row.last().unwrap().as_ref().unwrap()).into_owned()).collect())
}

#[test]
fn the_output_creates_the_same_schema_again() {
    let original = World::with_schema(SCHEMA);
    for target in ["SCHEMA", "KEYSPACE ks WITH INTERNALS"] {
        let mut copy = World::new(&["eu/a", "eu/b", "eu/c"]);
        copy.run(&describe(&original, None, target).unwrap().concat());
        assert_eq!(describe(&copy, None, "SCHEMA"), describe(&original, None, "SCHEMA"));
        assert!(copy.state.schema().types().eq(original.state.schema().types()));
        // Indexes name their columns by ID, which depends on the declared order.
        // The copy also stores the compaction class that was printed for a table without one.
        let options = |table: &Table| TableOptions {
            indexes: Vec::new(),
            inert: without_classes(&table.options.inert),
            ..table.options.clone()
        };
        for table in original.state.schema().tables() {
            assert_eq!(options(copy.state.schema().table_named("ks", &table.name).unwrap()), options(table));
        }
    }
}

#[test]
fn a_table_is_printed_in_cassandras_layout() {
    let world = World::with_schema(SCHEMA);
    let expected = r#"CREATE TABLE ks."Odd" (
    a int,
    "select" text,
    c int,
    s int static,
    t frozen<"text">,
    v text,
    m map<int, text>,
    PRIMARY KEY ((a, "select"), c)
) WITH CLUSTERING ORDER BY (c DESC)
    AND comment = 'it''s'
    AND compaction = {'class': 'org.apache.cassandra.db.compaction.LeveledCompactionStrategy', 'tombstone_threshold': '0.1'}
    AND default_time_to_live = 0
    AND gc_grace_seconds = 0;
CREATE INDEX "Odd_m_idx" ON ks."Odd" (values(m));
CREATE INDEX near ON ks."Odd" ((a, "select"), s);
CREATE CUSTOM INDEX words ON ks."Odd" (v) USING 'sai' WITH OPTIONS = {'case_sensitive': 'false'};"#;
    assert_eq!(describe(&world, Some("ks"), "TABLE \"Odd\"").unwrap().join("\n"), expected);
}

#[test]
fn names_are_looked_up_as_in_cassandra() {
    let world = World::with_schema(SCHEMA);
    let first = |keyspace, target| describe(&world, keyspace, target).unwrap()[0].clone();
    assert!(first(None, "ks").starts_with("CREATE KEYSPACE ks WITH replication = {'class': 'SimpleStrategy'"));
    assert!(first(None, "ks.own").starts_with("CREATE TABLE ks.own (\n    k int PRIMARY KEY\n)"));
    assert!(first(Some("ks"), "near").starts_with("CREATE INDEX near"));
    assert!(first(None, "system.local").starts_with("CREATE TABLE system.local"));
    assert_eq!(first(Some("ks"), "TYPE z"), "CREATE TYPE ks.z (\n    a int\n);");
    assert_eq!(describe(&world, Some("ks"), "TABLES").unwrap(), ["\"Odd\"", "own", "series"]);
    assert_eq!(describe(&world, Some("ks"), "ONLY KEYSPACE").unwrap().len(), 1);
    assert_eq!(describe(&world, None, "KEYSPACES").unwrap()[..2], ["ks", "system"]);
    assert!(describe(&world, None, "FUNCTIONS").unwrap().is_empty());
    assert!(first(Some("ks"), "CLUSTER").contains("10.0.0.3:9042"));
    for target in ["KEYSPACE", "own", "TABLE own", "ks.nothing", "INDEX ks.own", "MATERIALIZED VIEW ks.own"] {
        assert_eq!(describe(&world, None, target).unwrap_err().kind, ErrorKind::Invalid, "{target}");
    }
}

#[test]
fn names_are_ordered_without_regard_to_case() {
    let world = World::with_schema("CREATE TABLE \"B\" (k int PRIMARY KEY); CREATE TABLE a (k int PRIMARY KEY)");
    assert_eq!(describe(&world, Some("ks"), "TABLES").unwrap(), ["a", "\"B\""]);
}

#[test]
fn a_hidden_table_is_reported_as_missing() {
    let mut world = World::with_schema(SCHEMA);
    world.sight = Sight(Some("own"));
    assert_eq!(describe(&world, None, "SCHEMA").unwrap().len(), 2);
    let error = describe(&world, None, "TABLE ks.series").unwrap_err();
    assert_eq!(error.message, "Table 'series' not found in keyspace 'ks'");
}

#[test]
fn names_that_would_be_read_as_something_else_are_quoted() {
    for word in ["true", "false", "null", "nan", "infinity", "select", "unset", "P1D", "1h", "1e3", "0x", "_a", "a b"] {
        let world = World::with_schema(&format!("CREATE TABLE t (p1d int PRIMARY KEY, \"{word}\" int, truer int)"));
        let text = describe(&world, None, "TABLE ks.t").unwrap().concat();
        assert!(text.contains(&format!(" \"{word}\" int")), "{text}");
        assert!(text.contains(" p1d int") && text.contains(" truer int"), "{text}");
    }
    for word in ["true", "enum", "json"] {
        let world = World::with_schema(&format!("CREATE TYPE \"{word}\" (json int)"));
        let text = describe(&world, None, "KEYSPACE ks").unwrap().concat();
        assert!(text.contains(&format!("CREATE TYPE ks.\"{word}\" (\n    json int")), "{text}");
    }
}
