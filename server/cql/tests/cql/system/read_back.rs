//! What DESCRIBE and `system_schema` show of earlier statements, and the warnings about meaningless ones.

use trefoil_cql::ErrorKind;
use trefoil_meta::metadata::Entry;
use trefoil_model::AlterTable;

use super::World;
use super::describe::describe;

const PACKAGE: &str = "class: org.apache.cassandra";

/// Drops columns as the server does, at the time 5 s.
fn drop_columns(world: &mut World, names: &[&str]) {
    let drop = names.iter().map(ToString::to_string).collect();
    let alter = AlterTable { keyspace: "ks".into(), name: "t".into(), drop, ..AlterTable::default() };
    let entry = Entry::from(alter).with_drop_time(5_000_000);
    world.apply(&entry).unwrap();
}

#[test]
fn the_class_of_an_index_reads_back_as_it_was_written() {
    let sai = "org.apache.cassandra.index.sai.StorageAttachedIndex";
    for class in ["sai", "SAI", "StorageAttachedIndex", sai, "SASIIndex"] {
        let again = if class == "SASIIndex" { "org.apache.cassandra.index.sasi.SASIIndex" } else { "sai" };
        let world = World::with_schema(&format!(
            "CREATE TABLE t (k int PRIMARY KEY, v int); CREATE CUSTOM INDEX i ON t (v) USING '{class}';
             CREATE CUSTOM INDEX IF NOT EXISTS ON t (v) USING '{again}'"
        ));
        assert_eq!(world.lines("system_schema.indexes", &["options"]), [format!("class_name: {class}, target: v")]);

        let index = &world.state.schema().tables().next().unwrap().options.indexes[0];
        assert_eq!(trefoil_meta::cql::spelling::index_class(index), format!("USING '{class}'"));
    }
}

#[test]
fn classes_are_shown_as_they_were_last_given() {
    let mut world = World::with_schema(
        "CREATE TABLE t (k int PRIMARY KEY) WITH compression = {'class': 'SnappyCompressor'}
            AND compaction = {'class': 'LeveledCompactionStrategy', 'sstable_size_in_mb': 160, 'scaling': 'L8'}",
    );
    let shown = |world: &World, column: &str| world.lines("system_schema.tables", &[column]).concat();
    assert_eq!(
        shown(&world, "compaction"),
        format!(
            "{PACKAGE}.db.compaction.LeveledCompactionStrategy, max_threshold: 32, min_threshold: 4, scaling: L8, \
             sstable_size_in_mb: 160"
        )
    );
    assert_eq!(shown(&world, "compression"), format!("chunk_length_in_kb: 16, {PACKAGE}.io.compress.SnappyCompressor"));

    // `trefoil schema show` keeps to Trefoil's own terms.
    let state = &world.state;
    let keyspace = world.state.schema().keyspace_named("ks").unwrap();
    let (inert, tables) =
        (state.schema().keyspace_options(keyspace.id).unwrap(), state.schema().tables().map(|table| &**table));
    let own = trefoil_meta::cql::describe(keyspace, inert, [], tables);
    assert!(
        own.contains("compaction = {'scaling': 'L8', 'target_size_mib': '160'}") && !own.contains("Strategy"),
        "{own}"
    );

    world.run("ALTER TABLE t WITH compaction = {'scaling': 'T8'}");
    assert!(shown(&world, "compaction").contains("UnifiedCompactionStrategy, scaling_parameters: T8"));
    for (given, expected) in [
        ("{'eu': 3}", "NetworkTopologyStrategy, eu: 3"),
        ("{'class': 'SimpleStrategy', 'replication_factor': 3}", "SimpleStrategy, replication_factor: 3"),
    ] {
        world.run(&format!("ALTER KEYSPACE ks WITH replication = {given}"));
        assert_eq!(world.lines("system_schema.keyspaces", &["replication"]), [format!("{PACKAGE}.locator.{expected}")]);
    }
}

#[test]
fn dropped_columns_are_described_with_the_internals() {
    let mut world = World::with_schema(
        "CREATE TYPE u (a int); CREATE TABLE t (k int, c int, s int STATIC, p frozen<u>, v int, PRIMARY KEY (k, c))",
    );
    drop_columns(&mut world, &["s", "p", "v"]);
    world.run("DROP TYPE u; ALTER TABLE t ADD v text; TRUNCATE t");
    let text = describe(&world, Some("ks"), "TABLE t WITH INTERNALS").unwrap().concat();
    assert!(text.contains("    s int static,\n    p frozen<tuple<int>>,\n    v text,\n"), "{text}");
    let drops = ["s", "p", "v"].map(|name| format!("\nALTER TABLE ks.t DROP {name} USING TIMESTAMP 5000000;")).concat();
    assert!(text.ends_with(&format!(";{drops}\nALTER TABLE ks.t ADD v text;")), "{text}");
    assert_eq!(describe(&World::with_schema(&text), None, "ks.t"), describe(&world, None, "ks.t"));
    assert_eq!(
        world.lines("system_schema.dropped_columns", &["column_name", "kind", "type", "dropped_time"]),
        ["p | regular | frozen<tuple<int>> | 5000", "s | static | int | 5000", "v | regular | int | 5000"]
    );

    for number in 0..40 {
        let name = format!("c{number}");
        world.run(&format!("ALTER TABLE t ADD {name} int"));
        drop_columns(&mut world, &[name.as_str()]);
    }
    assert_eq!(world.lines("system_schema.dropped_columns", &["column_name"]).len(), 32);
    world.run("DROP TABLE t; CREATE TABLE t (k int PRIMARY KEY)");
    assert!(world.lines("system_schema.dropped_columns", &["column_name"]).is_empty());
}

#[test]
fn a_type_may_have_any_quoted_name() {
    let world = World::with_schema(
        r#"CREATE TYPE "order-""line" (n int); CREATE TABLE t (k int PRIMARY KEY, v list<frozen<"order-""line">>)"#,
    );
    assert_eq!(world.lines("system_schema.columns", &["type"]), ["int", r#"list<frozen<"order-""line">>"#]);
    let mut copy = World::new(&["eu/a", "eu/b", "eu/c"]);
    copy.run(&describe(&world, None, "SCHEMA").unwrap().concat());
    assert!(copy.state.schema().types().eq(world.state.schema().types()));
}

#[test]
fn nonsense_is_accepted_with_a_warning() {
    let mut world = World::with_schema("CREATE TABLE t (k int PRIMARY KEY, w vector<int, 2>, e vector<float, 2>)");
    for (text, words, is_nonsense) in [
        ("ALTER TABLE t WITH speculative_retry = 'banana'", "makes no sense", true),
        ("ALTER TABLE t WITH speculative_retry = 'MIN(99p,50ms)'", "makes no sense", false),
        ("ALTER TABLE t WITH speculative_retry = '99.9PERCENTILE'", "makes no sense", false),
        ("ALTER TABLE t WITH bloom_filter_fp_chance = 0", "makes no sense", true),
        ("ALTER TABLE t WITH compression = {'chunk_length_in_kb': 'many'}", "makes no sense", true),
        ("ALTER TABLE t WITH compression = {'chunk_length_in_kb': 64}", "makes no sense", false),
        ("ALTER TABLE t ADD f frozen<int>", "is the same as int", true),
    ] {
        let (_, warnings) = world.execute(text).unwrap();
        assert_eq!(warnings.concat().contains(words), is_nonsense, "{text}: {warnings:?}");
    }
    let error = world.execute("CREATE INDEX ON t (w) USING 'sai'").unwrap_err();
    assert!(error.kind == ErrorKind::Invalid && error.message.contains("needs a vector of floats"), "{error}");
    assert!(world.execute("CREATE INDEX ON t (e) USING 'sai'").unwrap().1.is_empty());
    let error = world.execute("ALTER TABLE t ADD x vector<float, -1>").unwrap_err();
    assert!(error.kind == ErrorKind::Invalid && error.message.contains("1 to 8192"), "{error}");
}
