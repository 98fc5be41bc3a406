//! Statements about materialized views, and views in the system tables, in DESCRIBE and in restores.

use trefoil_cql::ErrorKind;
use trefoil_cql::system::{schema_changes, schema_version};
use trefoil_meta::metadata::{ClusterState, Entry, RestoreBegun, RestoredTable, Rewind, RewoundTable};
use trefoil_model::{Stamp, Table, TableId};
use uuid::Uuid;

use super::describe::describe;
use super::{Sight, World};

const TABLES: &str = "CREATE TYPE point (x int);
    CREATE TABLE t (k int, c int, v text, w int, p frozen<point>, tags set<int>, PRIMARY KEY (k, c))
        WITH CLUSTERING ORDER BY (c DESC);
    CREATE TABLE wide (k int, c int, s int STATIC, PRIMARY KEY (k, c));
    CREATE TABLE hits (k int, c int, n counter, PRIMARY KEY (k, c))";

const VIEW: &str = "CREATE MATERIALIZED VIEW mv AS SELECT k, c, v, w FROM t
    WHERE v IS NOT NULL AND k is not null AND c>=-1 /* all */ PRIMARY KEY (v, c, k)";

fn with_view() -> World {
    World::with_schema(&format!("{TABLES}; {VIEW}"))
}

#[test]
fn mistakes_get_cassandras_codes() {
    let mut world = with_view();
    world.run(
        "CREATE MATERIALIZED VIEW by_p AS SELECT * FROM t
        WHERE p IS NOT NULL AND k = 1 AND c = 1 PRIMARY KEY (p, k, c)",
    );
    let (invalid, exists) =
        (ErrorKind::Invalid, ErrorKind::AlreadyExists { keyspace: "ks".into(), table: "mv".into() });
    let mut check = |text: &str, kind: &ErrorKind, words: &str| {
        let error = world.execute(text).unwrap_err();
        assert!(error.kind == *kind && error.message.contains(words), "{text}: {error:?}");
    };
    for (rest, kind, words) in [
        ("* FROM t # PRIMARY KEY (c)", &invalid, "must include k"),
        ("* FROM t # PRIMARY KEY (c, k, c)", &invalid, "twice"),
        ("* FROM t # PRIMARY KEY (v, c, k)", &invalid, "add v IS NOT NULL"),
        ("* FROM t # AND v IS NOT NULL AND w IS NOT NULL PRIMARY KEY (v, w, c, k)", &invalid, "only one column"),
        ("* FROM t # AND tags IS NOT NULL PRIMARY KEY (tags, c, k)", &invalid, "frozen"),
        ("k FROM t # PRIMARY KEY (c, k)", &invalid, "not selected"),
        ("k, c, x FROM t # PRIMARY KEY (c, k)", &invalid, "no column x"),
        ("k, c, ttl(v) FROM t # PRIMARY KEY (c, k)", &invalid, "only columns"),
        ("* FROM t # AND w = 1 PRIMARY KEY (c, k)", &invalid, "not a key column"),
        ("* FROM t # AND c = 'a' PRIMARY KEY (c, k)", &invalid, "int"),
        ("* FROM t # AND c = ? PRIMARY KEY (c, k)", &invalid, "bind markers"),
        ("* FROM t # AND token(k) > 0 PRIMARY KEY (c, k)", &invalid, "token()"),
        ("* FROM t # AND c = 1 LIMIT 1 PRIMARY KEY (c, k)", &ErrorKind::Syntax, "PRIMARY KEY"),
        ("* FROM t #", &ErrorKind::Syntax, "PRIMARY"),
        ("* FROM t # PRIMARY KEY (c, k) WITH CLUSTERING ORDER BY (c ASC)", &invalid, "all clustering columns"),
        ("* FROM t # PRIMARY KEY (c, k) WITH default_time_to_live = 5", &invalid, "expire with"),
        ("* FROM t # PRIMARY KEY (c, k) WITH crc_check_chance = 2", &ErrorKind::Config, "crc_check_chance"),
        ("* FROM wide # PRIMARY KEY (c, k)", &invalid, "static column s"),
        ("* FROM hits # PRIMARY KEY (c, k)", &invalid, "counter"),
        ("* FROM mv # PRIMARY KEY (c, k, v)", &invalid, "is a materialized view"),
        ("* FROM other.t # PRIMARY KEY (c, k)", &invalid, "keyspace of its table"),
    ] {
        let rest = rest.replace('#', "WHERE k IS NOT NULL AND c IS NOT NULL");
        check(&format!("CREATE MATERIALIZED VIEW new AS SELECT {rest}"), kind, words);
    }
    for (text, kind, words) in [
        (VIEW, &exists, "already exists"),
        (VIEW.replace("mv", "wide").as_str(), &invalid, "a table has this name"),
        ("CREATE TABLE mv (k int PRIMARY KEY)", &exists, "already exists"),
        ("DROP TABLE t", &invalid, "drop by_p first"),
        ("ALTER TABLE t DROP w", &invalid, "drop by_p first"),
        ("ALTER TYPE point ADD y int", &invalid, "primary key column p"),
        ("DROP TABLE IF EXISTS mv", &invalid, "is a materialized view"),
        ("ALTER TABLE mv ADD x int", &invalid, "is a materialized view"),
        ("TRUNCATE mv", &invalid, "is a materialized view"),
        ("CREATE INDEX ON mv (w)", &invalid, "is a materialized view"),
        ("ALTER MATERIALIZED VIEW t WITH comment = ''", &invalid, "Materialized view 'ks.t' doesn't exist"),
        ("DROP MATERIALIZED VIEW t", &invalid, "Materialized view 'ks.t' doesn't exist"),
    ] {
        check(text, kind, words);
    }
}

#[test]
fn a_result_names_the_change_that_events_report() {
    let mut world = World::with_schema(TABLES);
    for (text, expected) in [
        (VIEW, Some("Created Table(\"mv\")")),
        (VIEW.replace("VIEW", "VIEW IF NOT EXISTS").as_str(), None),
        ("ALTER MATERIALIZED VIEW mv WITH comment = 'a' AND gc_grace_seconds = 5", Some("Updated Table(\"mv\")")),
        ("ALTER TABLE t ADD more int", Some("Updated Table(\"t\")")),
        ("DROP MATERIALIZED VIEW mv", Some("Dropped Table(\"mv\")")),
        ("DROP MATERIALIZED VIEW IF EXISTS mv", None),
    ] {
        let before = world.state.clone();
        let change = world.execute(text).unwrap().0;
        assert_eq!(change.as_ref().map(|it| format!("{:?} {:?}", it.kind, it.object)).as_deref(), expected, "{text}");
        assert_eq!(schema_version(&before) != schema_version(&world.state), change.is_some(), "{text}");
        assert_eq!(schema_changes(&before, &world.state), Vec::from_iter(change), "{text}");
    }
}

#[test]
fn drivers_and_cqlsh_see_a_view_if_they_see_its_table() {
    let mut world = with_view();
    world.run(
        "ALTER MATERIALIZED VIEW mv WITH comment = 'it''s' AND gc_grace_seconds = 5; ALTER TABLE t RENAME c TO \"C\"",
    );
    let shown = ["view_name", "base_table_name", "include_all_columns", "where_clause", "gc_grace_seconds"];
    assert_eq!(
        world.lines("system_schema.views", &shown),
        ["mv | t | false | v IS NOT NULL AND k IS NOT NULL AND \"C\" >=-1 | 5"]
    );
    let mut columns = world.lines("system_schema.columns", &["table_name", "column_name", "kind", "clustering_order"]);
    columns.retain(|line| line.starts_with("mv"));
    assert_eq!(
        columns,
        [
            "mv | C | clustering | desc",
            "mv | k | clustering | asc",
            "mv | v | partition_key | none",
            "mv | w | regular | none"
        ]
    );
    assert_eq!(world.lines("system_schema.tables", &["table_name"]), ["hits", "t", "wide"]);
    let expected = r#"CREATE MATERIALIZED VIEW ks.mv AS
    SELECT k, "C", v, w
    FROM ks.t
    WHERE v IS NOT NULL AND k IS NOT NULL AND "C" >=-1
    PRIMARY KEY (v, "C", k)
 WITH CLUSTERING ORDER BY ("C" DESC, k ASC)
    AND comment = 'it''s'
    AND gc_grace_seconds = 5;"#;
    for target in ["MATERIALIZED VIEW ks.mv", "ks.mv", "TABLE ks.t"] {
        assert_eq!(describe(&world, None, target).unwrap().last().unwrap(), expected, "{target}");
    }
    let mut copy = World::new(&["eu/a", "eu/b", "eu/c"]);
    copy.run(&describe(&world, None, "SCHEMA").unwrap().concat());
    let views = |world: &World| world.state.schema().table_named("ks", "t").unwrap().options.views.clone();
    assert_eq!(views(&copy), views(&world));
    world.sight = Sight(Some("wide"));
    assert!(world.lines("system_schema.views", &shown).is_empty() && describe(&world, None, "ks.mv").is_err());
}

#[test]
fn create_warns_if_a_lookup_asks_several_sets_of_replicas() {
    let local = VIEW.replace("(v, c, k)", "((v, k), c)");
    for (nodes, text, warnings) in [(3, VIEW, 0), (6, VIEW, 1), (6, local.as_str(), 0)] {
        let mut world = World::new(&["eu/a", "eu/b", "eu/c", "eu/a", "eu/b", "eu/c"][..nodes]);
        world.run(&format!("CREATE KEYSPACE ks; {TABLES}"));
        let (_, found) = world.execute(text).unwrap();
        assert!(found.len() == warnings && found.iter().all(|it| it.contains("sets of replicas")), "{found:?}");
    }
}

#[test]
fn truncation_rewinds_and_restores_keep_views() {
    let mut world = with_view();
    world.run("TRUNCATE t");
    let live = world.state.schema().table_named("ks", "t").unwrap().clone();
    let (keyspace_name, name, new) = ("ks".to_owned(), "t".to_owned(), TableId(Uuid::from_u128(900)));
    let rewound = RewoundTable {
        keyspace: live.keyspace,
        keyspace_name,
        name,
        old: live.id,
        version: live.version,
        new,
        next_column: 9,
    };
    let id = Uuid::from_u128(901);
    let rewind =
        Rewind { id, began_at: Stamp(2), at: Stamp(1), undoes: None, undo_backup: None, tables: vec![rewound] };
    world.apply(&Entry::RewindBegun { rewind, plan: Default::default() }).unwrap();
    assert!(world.execute("DROP MATERIALIZED VIEW mv").unwrap_err().message.contains("being rewound"));
    world.apply(&Entry::Restored(id)).unwrap();
    assert_eq!(world.state.schema().view_named("ks", "mv").unwrap().0.id, new);

    let restore = |world: &mut World, name: &str, id: u128| {
        let table = Table { id: TableId(Uuid::from_u128(id)), name: name.to_owned(), ..Table::clone(&live) };
        let tables = vec![RestoredTable { keyspace: "ks".to_owned(), table, next_column: 9 }];
        let (restore, plan) = (Uuid::from_u128(id), Default::default());
        let entry = Entry::from(RestoreBegun { restore, plan, keyspaces: Vec::new(), types: Vec::new(), tables });
        world.apply(&Entry::decode(entry.encode().into()).unwrap())
    };
    assert!(restore(&mut world, "mv", 902).is_err());
    restore(&mut world, "copy", 903).unwrap();
    world.run("DROP MATERIALIZED VIEW mv; DROP TABLE t");
    restore(&mut world, "t", 904).unwrap();
    assert_eq!(world.lines("system_schema.views", &["view_name", "base_table_name"]), ["mv | t", "mv_1 | copy"]);
    assert_eq!(ClusterState::decode(world.state.encode().into()).unwrap(), world.state);
}
