//! Data moves between Cassandra and Trefoil unchanged. `tests/cassandra` holds the schema, the rows, and the files that
//! real cqlsh and DSBulk wrote of them. The soak `cassandra` repeats the whole trip with those tools.

use std::fs;
use std::path::{Path, PathBuf};

use tokio::process::Command;

use crate::cluster::Cluster;
use crate::soak;
use crate::types::run_trefoil;

const TABLES: [&str; 5] = ["scalars", "notes", "nested", "spans", "hits"];
const CQLSH: [&str; 4] = ["--dialect", "cqlsh", "--null", "NULL"];
const DSBULK: [&str; 2] = ["--dialect", "dsbulk"];

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/cassandra")
}

fn name(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// The tables of `schema.cql` in another keyspace.
fn schema(keyspace: &str) -> String {
    fs::read_to_string(folder().join("schema.cql")).unwrap().replace("moved.", &format!("{keyspace}."))
}

/// Imports one file per table from a directory into a new keyspace, and returns all its rows.
async fn imported(cluster: &Cluster, keyspace: &str, directory: &Path, extension: &str, options: &[&str]) -> String {
    let statements = tempfile::NamedTempFile::new().unwrap();
    fs::write(&statements, format!("CREATE KEYSPACE {keyspace};\n{}", schema(keyspace))).unwrap();
    run_trefoil(cluster, &["schema", "apply", name(statements.path())]).await;
    let mut rows = String::new();
    for table in TABLES {
        let (file, table) = (directory.join(table).with_extension(extension), format!("{keyspace}.{table}"));
        run_trefoil(cluster, &[&["import", &table, name(&file), "--missing-times=now"], options].concat()).await;
        rows += &run_trefoil(cluster, &["scan", &table]).await;
    }
    rows
}

async fn export(cluster: &Cluster, keyspace: &str, directory: &Path, options: &[&str]) {
    for table in TABLES {
        let file = directory.join(table).with_extension("csv");
        run_trefoil(cluster, &[&["export", &format!("{keyspace}.{table}"), name(&file)], options].concat()).await;
    }
}

async fn expected(cluster: &Cluster) -> String {
    let rows = imported(cluster, "expected", &folder().join("expected"), "jsonl", &[]).await;
    assert_eq!(rows.lines().count(), 30);
    rows
}

#[tokio::test(flavor = "multi_thread")]
async fn files_of_cqlsh_and_dsbulk_import_equal() {
    let cluster = Cluster::start(1).await;
    let expected = expected(&cluster).await;
    for (tool, options) in [("cqlsh", &CQLSH[..]), ("dsbulk", &DSBULK)] {
        assert_eq!(imported(&cluster, tool, &folder().join(tool), "csv", options).await, expected, "{tool}");
    }
    let directory = tempfile::tempdir().unwrap();
    export(&cluster, "expected", directory.path(), &CQLSH).await;
    assert_eq!(imported(&cluster, "again", directory.path(), "csv", &CQLSH).await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn imported_counters_are_added_and_a_static_one_once_per_partition() {
    let cluster = Cluster::start(1).await;
    let create = "CREATE TABLE app.tally (k int, c int, total counter STATIC, n counter, PRIMARY KEY (k, c))";
    cluster.door(1).apply(create).await.unwrap();
    let file = tempfile::NamedTempFile::with_suffix(".csv").unwrap();
    fs::write(&file, "k,c,total,n\n1,1,10,3\n2,,5,\n1,2,10,-4\n").unwrap();
    let rows_after = async |options: &[&str]| {
        run_trefoil(&cluster, &[&["import", "app.tally", name(file.path())], options].concat()).await;
        let exported = run_trefoil(&cluster, &["export", "app.tally"]).await;
        let mut rows: Vec<String> = exported.lines().skip(1).map(str::to_owned).collect();
        rows.sort();
        rows
    };
    assert_eq!(rows_after(&[]).await, ["1,1,10,3", "1,2,10,-4", "2,,5,"]);
    assert_eq!(rows_after(&[]).await, ["1,1,20,6", "1,2,20,-8", "2,,10,"]);
    assert_eq!(rows_after(&["--skip-lines", "3"]).await, ["1,1,20,6", "1,2,20,-12", "2,,10,"]);
}

/// One Cassandra node and its tools, through `tools.sh`.
struct Cassandra {
    data: tempfile::TempDir,
    _node: tokio::process::Child,
}

impl Cassandra {
    fn command(arguments: &[&str]) -> Command {
        let mut command = Command::new(folder().join("tools.sh"));
        command.args(arguments).kill_on_drop(true);
        command
    }

    async fn run(arguments: &[&str]) -> String {
        let limit = std::time::Duration::from_secs(900);
        let output = tokio::time::timeout(limit, Cassandra::command(arguments).output()).await.unwrap().unwrap();
        let [out, error] = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        assert!(output.status.success(), "{arguments:?}: {out}{error}");
        out
    }

    async fn start() -> Cassandra {
        Cassandra::run(&["install"]).await;
        let data = tempfile::tempdir().unwrap();
        let node = Cassandra::command(&["serve", name(data.path())]).spawn().unwrap();
        Cassandra::run(&["wait", name(data.path())]).await;
        Cassandra { data, _node: node }
    }

    async fn cql(&self, statements: &str) -> String {
        let file = self.data.path().join("statements.cql");
        fs::write(&file, statements).unwrap();
        Cassandra::run(&["cqlsh", "-f", name(&file)]).await
    }

    async fn create(&self, keyspace: &str) {
        let replication = "{'class': 'SimpleStrategy', 'replication_factor': 1}";
        self.cql(&format!("CREATE KEYSPACE {keyspace} WITH replication = {replication};\n{}", schema(keyspace))).await;
    }

    /// The rows as the server prints them.
    async fn rows(&self, keyspace: &str) -> String {
        self.cql(&TABLES.map(|table| format!("SELECT JSON * FROM {keyspace}.{table};\n")).concat()).await
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Java, Maven and Python; run `.ci/run soak cassandra`"]
async fn real_cassandra_gets_its_rows_back() {
    let (cassandra, cluster) = (Cassandra::start().await, Cluster::start(1).await);
    cassandra.create("moved").await;
    cassandra.cql(&fs::read_to_string(folder().join("rows.cql")).unwrap()).await;
    let (original, expected) = (cassandra.rows("moved").await, expected(&cluster).await);
    for (tool, options) in [("cqlsh", &CQLSH[..]), ("dsbulk", &DSBULK)] {
        let [theirs, ours] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let theirs = if soak::is_set("write") { folder().join(tool) } else { theirs.path().to_owned() };
        let each_table = async |verb: &str, keyspace: &str, directory: &Path| {
            for table in TABLES {
                let file = directory.join(table).with_extension("csv");
                Cassandra::run(&[&format!("{tool}-{verb}"), keyspace, table, name(&file)]).await;
            }
        };
        each_table("unload", "moved", &theirs).await;
        assert_eq!(imported(&cluster, tool, &theirs, "csv", options).await, expected, "from {tool}");
        export(&cluster, tool, ours.path(), options).await;
        cassandra.create(tool).await;
        each_table("load", tool, ours.path()).await;
        assert_eq!(cassandra.rows(tool).await, original, "back through {tool}");
    }
}
