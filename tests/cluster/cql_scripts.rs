//! `trefoil schema apply` with the files of Cassandra users, on real nodes.

use std::path::Path;
use std::process::Stdio;

use futures_util::future::join_all;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use trefoil_client::{ApplySchemaRequest, Client};

use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::process::Settings;
use crate::restore_refusals::newest_backup;
use crate::types::run_trefoil;

const CASSANDRA: &str = include_str!("../data/cassandra.cql");

/// Whether the command succeeded, and its standard output followed by its standard error.
async fn apply(cluster: &Cluster, text: impl AsRef<[u8]>, options: &[&str]) -> (bool, String) {
    let mut command = Command::new(Path::new(env!("CARGO_BIN_EXE_trefoild")).with_file_name("trefoil"));
    command.args(["schema", "apply", "-"]).args(options).env("TREFOIL_ENDPOINT", cluster.endpoints().join(","));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().unwrap();
    child.stdin.take().unwrap().write_all(text.as_ref()).await.unwrap();
    let output = child.wait_with_output().await.unwrap();
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

async fn shown(cluster: &Cluster, name: &str) -> String {
    run_trefoil(cluster, &["schema", "show", name]).await
}

/// A file, words of its output, and words of the schema afterwards.
const EVERYDAY: [(&str, &str, &str); 11] = [
    (
        "CREATE KEYSPACE a WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 3}",
        "notice: keyspace a has replication factor 1 in region local (lowered from 3",
        "CREATE KEYSPACE a WITH replication = {'class': 'NetworkTopologyStrategy', 'local': 3};",
    ),
    (
        "CREATE KEYSPACE b WITH replication = {'class': 'NetworkTopologyStrategy', 'local': '1'} \
         AND durable_writes = true",
        "notice: keyspace b has replication factor 1 in region local;",
        "CREATE KEYSPACE b WITH replication = {'local': 1} AND durable_writes = true;",
    ),
    (
        "CREATE TABLE a.c (k int PRIMARY KEY, v text) WITH gc_grace_seconds = 60 AND caching = {'keys': 'NONE'}",
        "notice: these options are stored but have no effect: caching, gc_grace_seconds\n",
        "AND caching = {'keys': 'NONE'}\n    AND gc_grace_seconds = 60;",
    ),
    (
        "CREATE TABLE a.d (k int PRIMARY KEY) WITH compaction = {'class': 'LeveledCompactionStrategy'}",
        "LeveledCompactionStrategy becomes compaction = {'scaling': 'L10'}",
        "'scaling': 'L10'",
    ),
    ("CREATE TYPE a.e (x int,); CREATE TABLE a.e (k int PRIMARY KEY,)", "CREATE TABLE a.e: done", "x int\n);"),
    (
        "CREATE TABLE a.f (k int, x int, y int, PRIMARY KEY (k, x, y)) WITH CLUSTERING ORDER BY (x DESC)",
        "CREATE TABLE a.f: done",
        "(x DESC, y ASC)",
    ),
    (
        "CREATE TYPE a.g (tags set<text>); CREATE TABLE a.g (k int PRIMARY KEY, v frozen<g>)",
        "CREATE TABLE a.g: done",
        "tags frozen<set<text>>",
    ),
    ("CREATE INDEX h ON a.c (v)", "CREATE INDEX a.h: done", "CREATE INDEX h ON a.c (v);"),
    ("-- note\rCREATE TABLE a.i (k int PRIMARY KEY);\r", "CREATE TABLE a.i: done", "CREATE TABLE a.i ("),
    ("ALTER TABLE a.i WITH comment = '\u{1b}[1m'", "ALTER TABLE a.i: done", "comment = '\u{1b}[1m'"),
    ("/* nothing */ ;", "contains no schema statements", ""),
];

#[tokio::test(flavor = "multi_thread")]
async fn everyday_files_apply_and_a_file_with_mistakes_changes_nothing() {
    let mut cluster = Cluster::prepare_in(&["a"], Settings::default());
    cluster.start_all().await;
    for (text, printed, schema) in EVERYDAY {
        let (succeeded, output) = apply(&cluster, text, &[]).await;
        assert!(succeeded && output.contains(printed), "{text}\n{output}");
        let shown = run_trefoil(&cluster, &["schema", "show"]).await;
        assert!(shown.contains(schema), "{text}\n{shown}");
    }
    let before = shown(&cluster, "a").await;
    let columns: Vec<String> = (0..600).map(|number| format!("c{number} int")).collect();
    let mistakes = format!(
        "DROP TABLE a.d;\nINSERT INTO a.c (k) VALUES (0f0e0d0c-0000-4000-8000-000000000001);\nALTER TABLE a.c DROP v;\n\
         ALTER TABLE a.c ADD ({})",
        columns.join(", ")
    );
    let (succeeded, output) = apply(&cluster, mistakes, &[]).await;
    let expected =
        ["line 2, column 1: INSERT", "line 3, column 1: table a.c", "columns_max", "no statement was applied"];
    assert!(!succeeded && output.lines().count() == expected.len(), "{output}");
    assert!(output.lines().zip(expected).all(|(line, words)| line.contains(words)), "{output}");
    let utf16: Vec<u8> = "\u{feff}DROP TABLE d".encode_utf16().flat_map(u16::to_le_bytes).collect();
    let tried = apply(&cluster, utf16, &["--dry-run", "--keyspace", "a"]).await;
    assert_eq!(tried, (true, "DROP TABLE a.d: would be applied\n".to_owned()));
    let (succeeded, output) = apply(&cluster, b"DROP TABLE a.d;\n-- caf\xe9", &[]).await;
    assert!(!succeeded && output.contains("line 2 is not valid UTF-8"), "{output}");
    assert_eq!(shown(&cluster, "a").await, before);

    assert!(apply(&cluster, "CREATE TABLE b.t (k int PRIMARY KEY)", &["--any-timestamps"]).await.0);
    assert!(shown(&cluster, "b").await.contains("lateness = 864000\n    AND timestamps = 'any'"));
}

#[tokio::test(flavor = "multi_thread")]
async fn options_and_indexes_survive_restarts_truncation_and_a_restore() {
    let bucket = Bucket::serve().await;
    let mut cluster = Cluster::start_with(1, bucket.settings()).await;
    let (succeeded, output) = apply(&cluster, CASSANDRA, &[]).await;
    assert!(!succeeded && output.contains("only local;") && output.contains("--map-region dc1=local"), "{output}");
    let (succeeded, output) = apply(&cluster, CASSANDRA, &["--map-region", "dc1=local"]).await;
    assert!(succeeded, "{output}");
    let schema = shown(&cluster, "library").await;
    for words in ["durable_writes = true", "gc_grace_seconds = 7200", "((reader), fee)", "'case_sensitive'"] {
        assert!(schema.contains(words), "{words}\n{schema}");
    }
    assert!(apply(&cluster, format!("DROP KEYSPACE library; {schema} TRUNCATE library.books"), &[]).await.0);
    cluster.kill_all();
    cluster.start_all().await;
    assert_eq!(shown(&cluster, "library").await, schema);

    run_trefoil(&cluster, &["backup", "create", "--wait"]).await;
    assert!(apply(&cluster, "DROP KEYSPACE library", &[]).await.0);
    let backup = newest_backup(&cluster).await;
    run_trefoil(&cluster, &["restore", "run", "--keyspace", "library", "--backup", &backup, "--yes"]).await;
    assert_eq!(shown(&cluster, "library").await, schema);
}

/// Instances of an application run the same migration when they start.
#[tokio::test(flavor = "multi_thread")]
async fn concurrent_conditional_statements_all_succeed_and_each_applies_once() {
    let cluster = Cluster::start(1).await;
    let text: String = (0..10).map(|number| format!("ALTER TABLE app.kv ADD IF NOT EXISTS c{number} int;")).collect();
    let client = Client::builder(cluster.endpoints()).connect().await.unwrap();
    let migrate = |_| client.apply_cql(ApplySchemaRequest { text: text.clone(), ..ApplySchemaRequest::default() });
    let mut applied = 0;
    for response in join_all((0..4).map(migrate)).await {
        let response = response.unwrap();
        assert_eq!((response.failure, response.results.len()), (None, 10), "{:?}", response.problems);
        applied += response.results.iter().filter(|result| result.applied).count();
    }
    assert_eq!(applied, 10);
}
