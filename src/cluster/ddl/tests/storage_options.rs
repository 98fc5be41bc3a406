//! The table options `compression`, `space_goal` and `changes_kept_s`.

use trefoil_meta::metadata::{ClusterState, Level, apply};
use trefoil_model::storage_options::Compression;
use trefoil_model::{AlterTable, DdlStatement, OptionChanges};

use super::{applied, assert_refused, cluster_of, shown, table};

fn with_table() -> ClusterState {
    applied(&cluster_of(&["local/a"]), "CREATE KEYSPACE k; CREATE TABLE k.t (p int PRIMARY KEY)").state
}

#[test]
fn any_compression_is_accepted_and_a_known_one_has_an_effect() {
    for (value, expected) in [
        ("{'class': 'org.apache.cassandra.io.compress.LZ4Compressor'}", Some(Compression::Lz4)),
        ("{'class': 'ZstdCompressor', 'compression_level': 3}", Some(Compression::Zstd)),
        ("{'sstable_compression': 'DeflateCompressor'}", Some(Compression::Zstd)),
        ("{'sstable_compression': ''}", Some(Compression::Off)),
        ("{'enabled': false}", Some(Compression::Off)),
        ("{'enabled': true}", None),
        ("{'class': 'com.example.Own'}", None),
    ] {
        let run = applied(&with_table(), &format!("ALTER TABLE k.t WITH compression = {value}"));
        assert_eq!(table(&run.state, "k.t").options.compression(), expected, "{value}");

        let is_inert = value.contains("example");
        assert_eq!(run.notices.concat().contains("no effect"), is_inert, "{value}");
    }
}

#[test]
fn a_space_goal_is_checked_and_described() {
    let state = with_table();
    assert_eq!(table(&state, "k.t").options.space_goal_percent(), Some(150));

    for (value, expected) in [("1.15", Some(115)), ("2", Some(200)), ("'off'", None)] {
        let run = applied(&state, &format!("ALTER TABLE k.t WITH space_goal = {value}"));
        assert!(run.notices.is_empty(), "{:?}", run.notices);
        let copy = applied(&cluster_of(&["local/a"]), &shown(&run.state)).state;
        assert_eq!(table(&copy, "k.t").options.space_goal_percent(), expected);
    }

    for value in ["1", "150", "'NaN'", "{'a': 'b'}"] {
        assert_refused(&state, &format!("ALTER TABLE k.t WITH space_goal = {value}"), "from 1.1 to 10, or 'off'");
    }
}

#[test]
fn a_change_stream_is_checked_and_described() {
    let state = applied(&with_table(), "ALTER TABLE k.t WITH cdc = false").state;
    assert_eq!(state.change_streams().iter().count(), 0);

    for kept_s in [0, 5, 2_592_000] {
        let run = applied(&state, &format!("ALTER TABLE k.t WITH changes_kept_s = {kept_s}"));
        assert!(run.notices.is_empty(), "{:?}", run.notices);

        let copy = applied(&cluster_of(&["local/a"]), &shown(&run.state)).state;
        let stream = copy.change_streams().get(table(&copy, "k.t").id);
        assert_eq!(stream.map(|it| (it.kept_s(), it.is_ready())), (kept_s > 0).then_some((kept_s, true)));
    }

    for value in ["4", "2592001", "1.5", "'on'", "{'a': 'b'}"] {
        assert_refused(&state, &format!("ALTER TABLE k.t WITH changes_kept_s = {value}"), "from 5 to 2592000");
    }
    assert_refused(&state, "ALTER MATERIALIZED VIEW k.v WITH changes_kept_s = 5", "a view has no change stream");
}

#[test]
fn a_change_stream_excludes_periodic_durability() {
    let refusal = "a change stream needs durability = 'commit'";
    let [stream, periodic] = ["changes_kept_s = 60", "durability = 'periodic'"];
    let state = with_table();
    assert_refused(&state, &format!("CREATE TABLE k.u (p int PRIMARY KEY) WITH {stream} AND {periodic}"), refusal);

    for [first, second, undo] in [[stream, periodic, "changes_kept_s = 0"], [periodic, stream, "durability = 'commit'"]]
    {
        let state = applied(&state, &format!("ALTER TABLE k.t WITH {first}")).state;
        assert_refused(&state, &format!("ALTER TABLE k.t WITH {second}"), refusal);

        let state = applied(&state, &format!("ALTER TABLE k.t WITH {second} AND {undo}")).state;
        assert_eq!(state.change_streams().iter().count(), usize::from(second == stream));
    }
}

#[test]
fn a_typed_alteration_sets_the_retention() {
    let state = with_table();
    let id = table(&state, "k.t").id;
    let set = OptionChanges { changes_kept_s: Some(60), ..OptionChanges::default() };
    let alter = AlterTable { keyspace: "k".into(), name: "t".into(), set, ..AlterTable::default() };

    let entry = crate::ddl::entry(DdlStatement::AlterTable(alter), id);
    assert_eq!(entry.level(), Level::FOUR);
    assert_eq!(table(&apply(&state, state.epoch(), &entry).0, "k.t").options.changes_kept_s(), 60);
}

#[test]
fn options_that_promise_a_service_are_met_or_refused() {
    let state = with_table();
    for (text, words) in [
        ("CREATE TABLE k.u (a int PRIMARY KEY) WITH cdc = true", "set changes_kept_s"),
        ("ALTER TABLE k.t WITH cdc = {'enabled': 'True', 'ttl': 60}", "set changes_kept_s"),
        ("ALTER TABLE k.t WITH cdc = true AND changes_kept_s = 0", "set changes_kept_s"),
        ("ALTER TABLE k.t WITH compression = {'class': 'EncryptingLZ4Compressor'}", "no compression class encrypts"),
        ("ALTER TABLE k.t WITH compression = {'sstable_compression': 'Encryptor'}", "no compression class encrypts"),
        ("CREATE KEYSPACE l WITH storage = {'type': 'S3', 'bucket': 'b'}", "remove the option storage"),
        ("TRUNCATE k.t USING TIMEOUT 5s", "USING TIMEOUT is not supported"),
        ("ALTER TABLE k.t ADD e vector<int, 2>; CREATE INDEX ON k.t (e) USING 'sai'", "needs a vector of floats"),
    ] {
        assert_refused(&state, text, words);
    }

    for text in [
        "CREATE TABLE k.u (a int PRIMARY KEY) WITH cdc = true AND changes_kept_s = 60",
        "ALTER TABLE k.t WITH changes_kept_s = 60; ALTER TABLE k.t WITH cdc = true",
        "ALTER TABLE k.t WITH cdc = {'enabled': 'false', 'ttl': 60}",
        "CREATE KEYSPACE l WITH storage = {'type': 'LOCAL'}",
    ] {
        assert!(applied(&state, text).changes.iter().all(|is_changed| *is_changed), "{text}");
    }
    assert_eq!(applied(&state, "CREATE TABLE IF NOT EXISTS k.t (a int PRIMARY KEY) WITH cdc = true").changes, [false]);
}
