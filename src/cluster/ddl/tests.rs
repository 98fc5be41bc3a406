//! Scripts against cluster states: what they create, what is said about them, and what is refused.

#![allow(clippy::unwrap_used, reason = "tests")]

mod replication;
mod storage_options;

use std::collections::BTreeMap;
use std::sync::Arc;

use proptest::prelude::*;
use trefoil_meta::cql::{SCRIPT_MAX_BYTES, Script, Settings, describe};
use trefoil_meta::metadata::{
    BootstrapRecord, ClusterState, Entry, Epoch, Level, Member, Reason, RestoreBegun, RestoredTable, apply,
    initial_state,
};
use trefoil_meta::ring::Zone;
use trefoil_model::{NodeId, Order, Table, TableId, VnodeBits};
use uuid::Uuid;

use super::*;

const CASSANDRA: &str = include_str!("../../../tests/data/cassandra.cql");

const SETUP: &str = "CREATE KEYSPACE k; CREATE TYPE k.u (a int);
    CREATE TABLE k.t (p int, c int, v text, s set<int>, f frozen<set<int>>, u u, d duration, e vector<float, 2>,
        PRIMARY KEY (p, c));
    CREATE TABLE k.hits (p int, c int, n counter, PRIMARY KEY (p, c)); CREATE INDEX by_v ON k.t (v)";

/// Nodes as `region/zone`.
fn cluster_at(level: Level, nodes: &[&str]) -> ClusterState {
    let member = |(number, place): (usize, &&str)| {
        let (region, name) = place.split_once('/').unwrap();
        let zone = Zone { region: region.into(), name: name.into() };
        Member { zone, peer_address: format!("{number}:1"), client_address: format!("{number}:2") }
    };
    let members = nodes.iter().enumerate().map(member).collect();
    let bootstrap =
        BootstrapRecord { cluster: Uuid::nil(), name: "test".into(), vnode_bits: VnodeBits::new(2).unwrap(), members };
    initial_state(&bootstrap, level).unwrap()
}

fn cluster_of(nodes: &[&str]) -> ClusterState {
    cluster_at(Level::RELEASED, nodes)
}

fn cluster() -> ClusterState {
    cluster_of(&["local/a", "local/b", "local/c"])
}

fn run_with(state: &ClusterState, text: &str, settings: &Settings) -> DryRun {
    let regions = RegionMap::from([("dc1".into(), "local".into()), ("dc2".into(), "local".into())]);
    let mut ids = (1..).map(|id| TableId(Uuid::from_u128(id)));
    let new_id = || ids.find(|id| state.schema().table(*id).is_none() && !state.is_dropped(*id)).unwrap();
    let guard = |entry: &Entry, _: &ClusterState| {
        assert_eq!(Entry::decode(entry.encode().into()).unwrap(), *entry);
        Ok(())
    };
    let run = dry_run(&Script::parse(text, settings), state, &regions, new_id, guard);
    assert_eq!(ClusterState::decode(run.state.encode().into()).unwrap(), run.state);
    run
}

fn applied(state: &ClusterState, text: &str) -> DryRun {
    let run = run_with(state, text, &Settings::default());
    assert_eq!(run.problems, [], "{text}");
    run
}

fn problems(state: &ClusterState, text: &str) -> Vec<String> {
    run_with(state, text, &Settings::default()).problems.iter().map(ToString::to_string).collect()
}

#[track_caller]
fn assert_refused(state: &ClusterState, text: &str, words: &str) {
    let problems = problems(state, text);
    assert!(problems.len() == 1 && problems[0].contains(words), "{text}\n{problems:?}");
}

fn shown(state: &ClusterState) -> String {
    let mut keyspaces: Vec<_> = state.schema().keyspaces().collect();
    keyspaces.sort_by_key(|keyspace| &keyspace.name);
    let texts = keyspaces.into_iter().map(|keyspace| {
        let inert = state.schema().keyspace_options(keyspace.id).cloned().unwrap_or_default();
        let types = state.schema().types().filter(|known| known.keyspace == keyspace.name).map(|known| &**known);
        describe(keyspace, &inert, types, state.schema().tables_in(keyspace).map(|table| &**table))
    });
    texts.collect()
}

fn table<'a>(state: &'a ClusterState, name: &str) -> &'a Table {
    let (keyspace, name) = name.split_once('.').unwrap();
    state.schema().table_named(keyspace, name).unwrap()
}

#[test]
fn a_cassandra_schema_applies_is_echoed_and_applies_again() {
    let run = applied(&cluster(), CASSANDRA);
    let text = shown(&run.state);
    for expected in [
        "CREATE KEYSPACE annex WITH replication = {'local': 1} AND durable_writes = false;",
        "CREATE KEYSPACE library WITH replication = {'local': 3} AND durable_writes = true AND tablets = {'enabled'",
        "labels frozen<set<text>>,\n    tall int\n",
        "\"default\" boolean",
        "comment = 'a reader''s books; -- all of them'",
        "bloom_filter_fp_chance = 7.5E-4",
        "compaction = {'max_sstables_to_compact': '64', 'scaling': 'T8, L10', 'target_size_mib': '1024'}",
        "CREATE INDEX books_topics_idx ON library.books (values(topics));",
        "CREATE INDEX books_keys_idx ON library.books (keys);",
        "CREATE INDEX by_fee ON library.loans ((reader), fee);",
        "INDEX by_title ON library.books (title) USING 'org.apache.cassandra.index.sai.StorageAttachedIndex'",
        "Index' WITH OPTIONS = {'case_sensitive': 'false'};",
        "CLUSTERING ORDER BY (day DESC, isbn ASC)",
        "key blob,\n    name text,\n    value blob,\n    owner text,\n    PRIMARY",
        "caching = 'KEYS_ONLY'",
        "gc_grace_seconds = 0",
    ] {
        assert!(text.contains(expected), "{expected}\n{text}");
    }
    let again = applied(&cluster(), &text).state;
    assert_eq!(shown(&again), text);
    assert_eq!(table(&again, "library.books").options, table(&run.state, "library.books").options);

    let inert: Vec<_> = run.notices.iter().filter(|notice| notice.contains("no effect")).collect();
    assert_eq!(inert.len(), 1, "{:?}", run.notices);
    for name in ["durable_writes", "cdc", "compaction.tombstone_threshold", "gc_grace_seconds", "tombstone_gc"] {
        assert!(inert[0].contains(name), "{name}: {}", inert[0]);
    }
    assert!(!inert[0].contains("comment") && !inert[0].contains("window"), "{}", inert[0]);
    for words in ["WITH ID is ignored", "USING TIMESTAMP is ignored", "are frozen"] {
        assert_eq!(run.notices.iter().filter(|notice| notice.contains(words)).count(), 1, "{words}");
    }
}

#[test]
fn line_ends_and_byte_order_marks_change_nothing() {
    let expected = shown(&applied(&cluster(), CASSANDRA).state);
    for end in ["\r", "\r\n"] {
        let text = format!("\u{feff}{}", CASSANDRA.replace('\n', end));
        assert_eq!(shown(&applied(&cluster(), &text).state), expected);
        assert_refused(&cluster(), &format!("-- one{end}{end}DROP KEYSPACE k;{end}"), "line 3, column 1");
    }
}

#[test]
fn compaction_classes_are_mapped() {
    let state = applied(&cluster_of(&["local/a"]), "CREATE KEYSPACE k").state;
    for (class, rest, scaling, mib, window_s) in [
        ("SizeTiered", "", "T4", 256, 0),
        ("SizeTiered", "'min_threshold': 2", "N", 256, 0),
        ("Incremental", "'min_threshold': '999', 'sstable_size_in_mb': 1000", "T64", 1000, 0),
        ("Leveled", "", "L10", 256, 0),
        ("Leveled", "'fanout_size': 5, 'sstable_size_in_mb': 160, 'target_size_mib': 64", "L5", 64, 0),
        ("TimeWindow", "", "T4", 256, 86_400),
        ("TimeWindow", "'compaction_window_unit': 'minutes', 'compaction_window_size': 30", "T4", 256, 1_800),
        ("DateTiered", "'max_window_size_seconds': 600", "T4", 256, 600),
        ("Unified", "'scaling_parameters': '2, 0, -8, T2', 'target_sstable_size': '100MB'", "T4, N, L10, N", 96, 0),
    ] {
        let option = format!("compaction = {{'class': '{class}CompactionStrategy', {rest}}}");
        let run = applied(&state, &format!("CREATE TABLE k.t (a int PRIMARY KEY) WITH {option}"));
        let options = &table(&run.state, "k.t").options.compaction;
        let found = (options.target_size_mib(), options.window_s().map_or(0, u32::from));
        assert_eq!((options.to_map()["scaling"].as_str(), found), (scaling, (mib, window_s)), "{option}");
    }
}

#[test]
fn alter_table_keeps_inert_options_but_replaces_all_of_compaction() {
    let text = "CREATE KEYSPACE k; CREATE TABLE k.t (a int PRIMARY KEY) WITH cdc = 0 AND memtable = 'trie'
            AND compaction = {'class': 'SizeTieredCompactionStrategy', 'bucket_low': 0.5};
        ALTER TABLE k.t WITH cdc = false; ALTER TABLE k.t WITH compaction = {'scaling': 'T4'}; TRUNCATE k.t";
    let shown = shown(&applied(&cluster(), text).state);
    assert!(shown.ends_with("'commit'\n    AND cdc = false\n    AND memtable = 'trie';\n"), "{shown}");
}

#[test]
fn altering_gc_grace_seconds_sets_the_lateness() {
    let setup = "CREATE KEYSPACE k; CREATE TABLE k.t (a int PRIMARY KEY) WITH timestamps = 'any'";
    let state = applied(&cluster(), setup).state;
    for (options, lateness_s, notice) in [
        ("gc_grace_seconds = 60", 60, None),
        ("gc_grace_seconds = 0", 60, Some("to 60 s; set `lateness` for less")),
        ("gc_grace_seconds = 90 AND timestamps = 'bounded'", 90, Some("older writes are refused")),
        ("gc_grace_seconds = 90 AND lateness = 5", 5, Some("no effect: gc_grace_seconds")),
        ("purge_by = 'deletion_time'", 864_000, None),
    ] {
        let run = applied(&state, &format!("ALTER TABLE k.t WITH {options}"));
        assert_eq!(table(&run.state, "k.t").options.lateness_s, lateness_s, "{options}");
        assert_eq!((run.changes[0], run.notices.len()), (true, usize::from(notice.is_some())), "{options}");
        assert!(notice.is_none_or(|words| run.notices[0].contains(words)), "{:?}", run.notices);
        let again = applied(&cluster(), &shown(&run.state)).state;
        assert_eq!(table(&again, "k.t").options, table(&run.state, "k.t").options);
    }
}

#[test]
fn any_timestamps_take_their_lateness_from_gc_grace_seconds() {
    let state = applied(&cluster(), "CREATE KEYSPACE k").state;
    for (any_timestamps, options, lateness_s, is_inert) in [
        (false, "timestamps = 'any'", 864_000, false),
        (false, "gc_grace_seconds = 7200 AND timestamps = 'any'", 7_200, false),
        (true, "gc_grace_seconds = 0", 3_600, false),
        (true, "gc_grace_seconds = 7200 AND lateness = 60", 60, true),
        (false, "gc_grace_seconds = 7200", 3_600, true),
    ] {
        let settings = Settings { keyspace: Some("k".into()), any_timestamps, ..Settings::default() };
        let run = run_with(&state, &format!("CREATE TABLE t (a int PRIMARY KEY) WITH {options}"), &settings);
        assert_eq!(table(&run.state, "k.t").options.lateness_s, lateness_s, "{options}");
        assert_eq!(shown(&run.state).contains("'any'"), any_timestamps || options.contains("'any'"), "{options}");
        assert_eq!(run.notices.len(), usize::from(is_inert), "{options}");
    }
}

#[test]
fn indexes_follow_their_columns_and_tables() {
    let state = applied(&cluster(), SETUP).state;
    let same = "CREATE INDEX IF NOT EXISTS by_v ON k.t (c); CREATE INDEX IF NOT EXISTS ON k.t (v)";
    assert_eq!(applied(&state, same).changes, [false; 2]);
    let text = "CREATE INDEX ON k.t (c); CREATE INDEX ON k.t (c) USING 'sai'; ALTER TABLE k.t RENAME c TO \"C\";
        DROP INDEX k.by_v; ALTER TABLE k.t DROP v; TRUNCATE k.t";
    let expected =
        "\nCREATE INDEX t_c_idx ON k.t (\"C\");\n\nCREATE CUSTOM INDEX t_c_idx_1 ON k.t (\"C\") USING 'sai';\n";
    let text = shown(&applied(&state, text).state);
    assert!(text.ends_with(&format!("'commit';\n{expected}")), "{text}");
    applied(&state, "DROP TABLE k.t; CREATE TABLE k.t (a int PRIMARY KEY, v int); CREATE INDEX by_v ON k.t (v)");
}

#[test]
fn a_restore_keeps_options_and_renames_an_index_whose_name_is_taken() {
    let source = applied(&cluster(), &format!("{SETUP}; ALTER KEYSPACE k WITH durable_writes = false")).state;
    let restore = |name: &str| {
        let copy = Table { id: TableId(Uuid::max()), name: name.into(), ..table(&source, "k.t").clone() };
        let tables = vec![RestoredTable { keyspace: "k".into(), table: copy, next_column: 9 }];
        let types = source.schema().types().map(|known| (**known).clone()).collect();
        let keyspaces = vec![("k".into(), BTreeMap::new())];
        let begun = RestoreBegun { restore: Uuid::max(), plan: Default::default(), keyspaces, types, tables };
        let inert = source.schema().keyspace_options(source.schema().keyspace_named("k").unwrap().id).unwrap().clone();
        Entry::RestoreBegun { begun, keyspace_options: [("k".into(), inert)].into() }
    };
    let beside = shown(&apply(&source, source.epoch(), &restore("copy")).0);
    assert!(beside.contains("INDEX by_v_1 ON k.copy (v)") && beside.contains("INDEX by_v ON k.t (v)"), "{beside}");
    let elsewhere = shown(&apply(&cluster(), source.epoch(), &restore("t")).0);
    assert_eq!(elsewhere, shown(&applied(&source, "DROP TABLE k.hits").state));
}

const REFUSED: &[(&str, &str)] = &[
    ("INSERT INTO k.t (p) VALUES (1b2c3d4e-0000-4000-8000-00000000000a)", "INSERT is not supported"),
    ("BEGIN BATCH UPDATE k.t SET v = 'a'; DELETE FROM k.t; APPLY BATCH", "BATCH is not supported"),
    ("CREATE OR REPLACE FUNCTION k.f () LANGUAGE java AS $$ int a; return a; $$", "functions are not supported"),
    ("DROP AGGREGATE k.a", "aggregates are not supported"),
    ("CREATE TRIGGER x ON k.t USING 'a.B'", "triggers are not supported"),
    ("CREATE ROLE ada", "use `trefoil role`"),
    ("GRANT ALL ON k.t TO ada", "use `trefoil role`"),
    ("SOURCE 'other.cql'", "the cqlsh command SOURCE"),
    ("CREATE CUSTOM INDEX ON k.t (v) USING 'SASIIndex' WITH OPTIONS = {'target': 'c'}", "target cannot be given"),
    ("CREATE CUSTOM INDEX ON k.t () USING 'com.example.Lucene'", "class com.example.Lucene is not supported"),
    ("ATTACH SERVICE_LEVEL fast TO ada", "service levels"),
    ("ALTER TABLE k.x_scylla_cdc_log WITH comment = ''", "no such table"),
    ("ALTER TABLE k.t_scylla_cdc_log ADD w int", "no such table"),
    ("CREATE INDEX ON k.t (KEYS(e)) USING 'sai'", "only for collections"),
    ("ALTER TABLE k.t ALTER v MASKED WITH hide((1, 2)", "expected ')'"),
    ("CREATE INDEX ON k.t (c) USING 'sai' WITH OPTIONS = {'speed': 1}", "unknown index option 'speed'"),
    ("CREATE INDEX ON k.t (e) USING 'sai' WITH OPTIONS = {'similarity_function': 'l1'}", "similarity function 'l1'"),
    ("CREATE INDEX ON k.t (c, v)", "exactly one column"),
    ("CREATE INDEX ON k.t ((c), v)", "must begin with the partition key, (p)"),
    ("CREATE INDEX ON k.t (v)", "the equal index k.by_v: already exists"),
    ("CREATE INDEX by_v ON k.hits (c)", "index k.by_v: already exists"),
    ("CREATE INDEX \"a\tb\" ON k.t (c)", "index name must consist of"),
    ("CREATE TABLE k.\"m-12\" (p int PRIMARY KEY)", "this one contains '-'"),
    ("CREATE INDEX ON k.t (x)", "column x does not exist"),
    ("CREATE INDEX ON k.t (p)", "the whole partition key"),
    ("CREATE INDEX ON k.t (f)", "FULL(column)"),
    ("CREATE INDEX ON k.t (FULL(s))", "only for frozen"),
    ("CREATE INDEX ON k.t (KEYS(s))", "only for maps"),
    ("CREATE INDEX ON k.t (VALUES(c))", "only for collections"),
    ("CREATE INDEX ON k.t (u)", "must be frozen"),
    ("CREATE INDEX ON k.t (d)", "durations"),
    ("CREATE INDEX ON k.hits (c)", "counter tables"),
    ("DROP INDEX k.other", "no such index"),
    ("ALTER TABLE k.t DROP v", "column v has the index by_v"),
    ("ALTER TABLE k.t ALTER v TYPE blob", "changing the type of a column"),
    ("ALTER TYPE k.u ALTER a TYPE blob", "changing the type of a field"),
    ("ALTER TABLE k.t ALTER v MASKED WITH DEFAULT", "column masks"),
    ("ALTER TABLE k.t ADD w text MASKED WITH mask_inner(1, 1)", "column masks"),
    ("ALTER TABLE k.t DROP COMPACT STORAGE", "COMPACT STORAGE is not supported"),
    ("CREATE TABLE k.x (a int PRIMARY KEY) WITH COMPACT STORAGE AND cdc = false", "COMPACT STORAGE is not supported"),
    ("CREATE TABLE k.x (a 'com.example.Money' PRIMARY KEY)", "custom type 'com.example.Money'"),
    ("CREATE TABLE k.x (a int PRIMARY KEY) WITH id = 7", "must be a UUID"),
    ("ALTER TABLE k.t WITH gc_grace = 1", "unknown option gc_grace"),
    ("ALTER TABLE k.t WITH gc_grace_seconds = -1", "must be a whole number"),
    ("ALTER TABLE k.t WITH bloom_filter_fp_chance = 2", "from 0 to 1"),
    ("ALTER TABLE k.t WITH compression = 'lz4'", "must be a map"),
    ("ALTER TABLE k.t WITH caching = {'key': 'ALL'}", "'key' is not a known key"),
    ("ALTER TABLE k.t WITH compaction = {'scalling': 'T4'}", "'scalling' is not a known key"),
    ("ALTER TABLE k.t WITH compaction = {'class': 'Fast'}", "compaction class Fast is not supported"),
    ("ALTER KEYSPACE k WITH graph_engine = 'Core'", "unknown option graph_engine"),
    ("ALTER TABLE k.t DROP \"\u{1b}[2J\n\"", "column \\u{1b}[2J\\n was not found"),
];

#[test]
fn what_is_not_supported_is_refused_by_name() {
    let state = applied(&cluster(), SETUP).state;
    for (text, words) in REFUSED {
        assert_refused(&state, text, words);
    }
}

#[test]
fn masks_are_dropped_only_on_request_and_each_is_named() {
    let state = applied(&cluster(), SETUP).state;
    let text =
        "CREATE TABLE k.m (a int MASKED WITH DEFAULT PRIMARY KEY, b text MASKED WITH system.mask_inner(1, null));
        ALTER TABLE k.t ALTER v MASKED WITH mask_replace((text) ';)'); ALTER TABLE k.t ALTER c DROP MASKED";
    let dropped = run_with(&state, text, &Settings { drop_masks: true, ..Settings::default() });
    assert_eq!((dropped.problems.len(), table(&dropped.state, "k.m").columns.len()), (0, 2));
    assert!(!shown(&dropped.state).contains("MASKED"));
    for messages in [problems(&state, text), dropped.notices] {
        assert_eq!(messages.len(), 3, "{messages:?}");
        for (message, (table, column)) in messages.iter().zip([("m", "a"), ("m", "b"), ("t", "v")]) {
            assert!(message.contains(&format!("read k.{table} sees the values of {column}")), "{message}");
        }
    }
}

#[test]
fn vector_indexes_and_the_extras_of_a_scylla_dump_apply() {
    let text = "CREATE INDEX \"by c\" ON k.t ((p), c) WITH scylla_tags = {'a': 'b'} AND synchronous_updates = true;
        CREATE INDEX near ON k.t (e) USING 'sai' WITH OPTIONS = {'similarity_function': 'DOT_PRODUCT'};
        CREATE CUSTOM INDEX nearer ON k.t (e) USING 'vector_index'
        ALTER TABLE k.t_scylla_cdc_log WITH gc_grace_seconds = 0";
    let run = applied(&applied(&cluster(), SETUP).state, text);
    assert_eq!(run.changes, [true, true, true, false]);
    for model in ["m".repeat(501), "\u{1b}".to_owned()] {
        let text = format!("CREATE INDEX ON k.t (e) USING 'sai' WITH OPTIONS = {{'source_model': '{model}'}}");
        assert_refused(&run.state, &text, "index options must have at most 512 bytes");
    }
    assert_eq!(
        run.notices.last().unwrap(),
        "the CDC log k.t_scylla_cdc_log is skipped: for a change stream, set changes_kept_s on its base table"
    );
    let text = shown(&run.state);
    assert!(text.contains("(e) USING 'sai' WITH OPTIONS = {'similarity_function': 'dot_product'};"), "{text}");
    assert_eq!(shown(&applied(&cluster(), &text).state), text);
}

#[test]
fn only_vector_indexes_that_are_created_at_level_4_have_codes() {
    let plain = "CREATE INDEX IF NOT EXISTS ON k.t (e) USING 'sai'";
    let with = |search: &str| format!("{plain} WITH OPTIONS = {{'search': '{search}'}}");
    let has_codes = |state: &ClusterState| {
        let table = state.schema().table_named("k", "t").unwrap();
        table.options.indexes.iter().any(|index| index.has_codes(table))
    };
    let setup = "CREATE KEYSPACE k; CREATE TABLE k.t (p int PRIMARY KEY, n int, e vector<float, 2>)";
    let state = applied(&cluster(), setup).state;

    assert_refused(&state, &with("approximate"), "expected exact or scan");
    assert_refused(&state, &with("exact").replace("(e)", "(n)"), "needs a vector of floats");

    for (text, is_exact) in [(plain.to_owned(), true), (with("EXACT"), true), (with("scan"), false)] {
        let state = applied(&state, &text).state;
        assert_eq!(has_codes(&state), is_exact, "{text}");
        assert_eq!(shown(&state).contains("'search'"), !is_exact, "{text}");
        assert_eq!(applied(&state, plain).changes, [false], "{text}");
    }
}

#[test]
fn all_mistakes_are_reported_once_and_their_consequences_are_not() {
    let text = "CREATE KEYSPACE k WITH replication = {'class': 'NetworkTopologyStrategy', 'west': 3};
USE k;
CREATE TYPE u (a int b int);
CREATE TABLE t (a int PRIMARY KEY, v frozen<u>);
CREATE INDEX i ON t (v); DROP INDEX i;
CREATE TABLE good (a int PRIMARY KEY) WITH speed = 1 AND size = 2
CREATE TABLE bad (a int PRIMARY KEY, v itn);
CREATE TABLE open (a int PRIMARY KEY
CREATE TABLE good (a int PRIMARY KEY);
ALTER TABLE bad ADD w int; ALTER TABLE never ADD w int";
    let expected = [
        (1, "no region (datacenter) 'west'"),
        (3, "found b"),
        (6, "speed"),
        (6, "size"),
        (7, "expected ';'"),
        (7, "type k.itn does not exist"),
        (9, "expected ',' or ')'"),
        (9, "already exists"),
        (10, "k.never: no such table"),
    ];
    let found = problems(&cluster(), text);
    assert_eq!(found.len(), expected.len(), "{found:#?}");
    for (problem, (line, words)) in found.iter().zip(expected) {
        assert!(problem.starts_with(&format!("line {line},")) && problem.contains(words), "{problem}");
    }
}

#[test]
fn alter_keyspace_starts_one_plan_and_drops_no_region_by_omission() {
    let nodes = ["eu/a", "eu/b", "us/a"];
    let state = applied(&cluster_of(&nodes), "CREATE KEYSPACE k; CREATE KEYSPACE l").state;
    let alter = |keyspace: &str, factors: &str| format!("ALTER KEYSPACE {keyspace} WITH replication = {{{factors}}}");
    for (factors, words) in [
        ("'eu': 1", "omits region us, which has replicas; add 'us': 1 to keep them, or 'us': 0"),
        ("'class': 'NetworkTopologyStrategy', 'us': 1", "omits region eu"),
        ("'eu': 0, 'us': 0", "0 in every region"),
        ("'eu': 3, 'us': 1", "zone"),
    ] {
        assert_refused(&state, &alter("k", factors), words);
    }
    let text = alter("k", "'eu': 1, 'us': 0");
    let run = applied(&state, &format!("{text} AND durable_writes = true; {text}"));
    assert_eq!(run.changes, [true, false]);
    let keyspace = run.state.schema().keyspace_named("k").unwrap();
    assert_eq!(*run.state.ring().target_replication(keyspace), BTreeMap::from([("eu".into(), 1)]));
    assert!(keyspace.replication.is_empty() && run.state.schema().keyspace_options(keyspace.id).is_some());
    assert_refused(&run.state, &alter("l", "'eu': 1, 'us': 1"), "a plan is running");
}

#[test]
fn omitted_clustering_orders_are_ascending() {
    let plain = "CREATE KEYSPACE k WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1};
        CREATE TABLE k.t (p int, c int, d int, PRIMARY KEY (p, c, d),) WITH CLUSTERING ORDER BY (c DESC);
        ALTER TABLE k.t ADD IF NOT EXISTS v int; CREATE TYPE k.u (a list<int>)";
    let state = applied(&cluster_of(&["local/a"]), plain).state;
    let orders: Vec<Order> = table(&state, "k.t").clustering().map(|(_, order)| order).collect();
    assert_eq!(orders, [Order::Descending, Order::Ascending]);
}

#[test]
fn old_entries_with_decimal_keys_or_quoted_type_names_apply_only_from_level_3() {
    let setup = "CREATE KEYSPACE k; CREATE TYPE k.money (amount decimal); CREATE TYPE k.spot (aisle int);
        CREATE TABLE k.t (p int, c frozen<spot>, PRIMARY KEY (p, c))";
    let [old, new] = [Level::TWO, Level::THREE].map(|level| applied(&cluster_at(level, &["local/a"]), setup).state);
    let restore = |from: &ClusterState, name: &str| {
        let copy = Table { id: TableId(Uuid::max()), name: "copy".into(), ..table(from, name).clone() };
        let tables = vec![RestoredTable { keyspace: "k".into(), table: copy, next_column: 9 }];
        let types = from.schema().types().map(|known| (**known).clone()).collect();
        let keyspaces = vec![("k".into(), BTreeMap::new())];
        Entry::from(RestoreBegun { restore: Uuid::max(), plan: Default::default(), keyspaces, types, tables })
    };
    for (text, restored) in [
        ("CREATE TABLE k.u (p decimal PRIMARY KEY)", Some("k.u")),
        ("CREATE TABLE k.u (p int, c frozen<list<money>>, PRIMARY KEY (p, c))", Some("k.u")),
        ("CREATE TYPE k.\"order-line\" (n int)", Some("k.t")),
        ("ALTER TYPE k.spot ADD level int", None),
    ] {
        assert_refused(&old, text, "needs cluster level 3");
        let source = applied(&new, text).state;
        if let Some(entry) = restored.map(|name| restore(&source, name)) {
            assert_eq!(apply(&old, old.epoch(), &entry).1.unwrap_err().reason, Reason::Level, "{text}");
            apply(&new, new.epoch(), &entry).1.unwrap();
        }
    }
    let grown = applied(&new, "ALTER TYPE k.spot ADD level int").state;
    apply(&grown, grown.epoch(), &restore(&new, "k.t")).1.unwrap();
    grown.check_rewound_columns((table(&new, "k.t"), &new), table(&grown, "k.t"), false).unwrap();
}

#[test]
fn classes_are_stored_on_request() {
    let text = "CREATE KEYSPACE k WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1};
        CREATE TABLE k.t (a int PRIMARY KEY) WITH compaction = {'class': 'LeveledCompactionStrategy'};
        ALTER TABLE k.t WITH compaction = {'class': 'SizeTieredCompactionStrategy', 'min_threshold': 8}";
    for keeps_classes in [false, true] {
        let settings = Settings { keeps_classes, ..Settings::default() };
        let DryRun { problems, state, .. } = run_with(&cluster(), text, &settings);
        assert_eq!(problems, []);
        let table = table(&state, "k.t");
        assert_eq!(
            [state.schema().keyspace_options(table.keyspace).is_some(), !table.options.inert.is_empty()],
            [keeps_classes; 2]
        );
    }
}

#[test]
fn limits_are_named() {
    let state = applied(&cluster(), SETUP).state;
    let nested = format!("CREATE TYPE k.x (a {})", "list<".repeat(100_000));
    for (text, words) in [
        (" ".repeat(SCRIPT_MAX_BYTES + 1), "longer than 4 MiB"),
        ("DROP TYPE IF EXISTS k.x;".repeat(10_001), "more than 10000 statements"),
        (format!("ALTER TABLE k.t DROP {} a; USE k", "a,".repeat(100_000)), "more than 20000 tokens"),
        (nested, "nested more than 8 deep"),
        (format!("ALTER TABLE k.t WITH memtable = '{}'", "x".repeat(5_000)), "the limit is 4096"),
        (format!("DROP TABLE k.{}", "x".repeat(100_000)), "xxx..."),
    ] {
        let found = problems(&state, &text);
        assert!(found.len() == 1 && found[0].contains(words) && found[0].len() < 700, "{words}: {found:?}");
    }
    assert_eq!(problems(&state, &"x;".repeat(1_000)).len(), 100);
}

proptest! {
    #[test]
    fn any_inert_value_is_echoed_exactly(value in "[-0-9.eE]{1,6}|true|TRUE|[ -~é\\r\\n\\x1b]{0,12}") {
        let value = format!("'{}'", value.replace('\'', "''"));
        let options = format!("memtable = {value} AND extensions = {{{value}: {value}}}");
        let text = format!("CREATE KEYSPACE k; CREATE TABLE k.t (a int PRIMARY KEY) WITH {options}");
        let first = applied(&cluster(), &text);
        prop_assert_eq!(applied(&cluster(), &shown(&first.state)).state, first.state);
    }

    /// A script with a piece cut out is refused, or yields a schema that its description recreates.
    #[test]
    fn a_damaged_script_never_breaks_the_state(start in 0..CASSANDRA.len(), length in 1..200usize) {
        let text = [&CASSANDRA[..start], CASSANDRA.get(start + length..).unwrap_or_default()].concat();
        let run = run_with(&cluster(), &text, &Settings::default());
        if run.problems.is_empty() {
            let text = shown(&run.state);
            prop_assert_eq!(shown(&applied(&cluster(), &text).state), text);
        }
    }
}

#[test]
fn a_drop_from_before_a_restart_needs_only_the_nodes_that_may_have_missed_it() {
    let dropped = applied(&cluster(), "CREATE KEYSPACE k; DROP KEYSPACE k").state;
    let at = |index| Epoch { generation: 0, index };
    let mut history = RemovalHistory::default();
    for index in [100, 101] {
        history.observe(&Arc::new(apply(&dropped, at(index), &Entry::NodeStarted(NodeId(1))).0));
    }

    // The first `silent` nodes were last heard of at this index.
    for (silent, index, awaited) in [(1, 99, 1), (2, 100, 0)] {
        let mut fence = RemovalFence::default();
        history.cover_dropped(&mut fence, "k", |node, epoch| node.0 > silent || epoch <= at(index));
        assert_eq!(fence.gap(|node| node.0 > silent).len(), awaited);
    }
}
