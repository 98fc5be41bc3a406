//! Data that a release has stored opens in this build. `tests/releases/make.sh` describes the fixtures.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::UNIX_EPOCH;

use serde_json::Value;
use tempfile::TempDir;

use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::dev::Dev;
use crate::loss::copy;
use crate::ports::lock_fixed;
use crate::process::get;
use crate::wait::{SOAK_PATIENCE, until};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/releases");
const RELEASES: [&str; 4] = ["0ae2ea8", "24c24626", "48f3a47e", "fe99cf10"];
const TABLES: [&str; 3] = ["events", "users", "hits"];

/// The first port of the fixtures' clusters; a node keeps its addresses.
pub const PORT: u16 = 11_440;

/// The names of all fixtures.
fn releases() -> Vec<String> {
    let name = |path: PathBuf| Some(path.file_name()?.to_str()?.strip_suffix(".tar.gz")?.to_owned());
    let names: Vec<String> = entries(Path::new(FIXTURES)).into_iter().filter_map(name).collect();
    assert!(RELEASES.iter().all(|release| names.iter().any(|name| name == release)), "{names:?}");
    names
}

pub fn unpack(release: &str) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let archive = format!("{FIXTURES}/{release}.tar.gz");
    assert!(Command::new("tar").args(["-xzf", &archive, "-C"]).arg(directory.path()).status().unwrap().success());
    directory
}

fn expected(fixture: &TempDir, when: &str, table: &str) -> String {
    std::fs::read_to_string(fixture.path().join(format!("expected/{when}/{table}.jsonl"))).unwrap()
}

/// The entries of a directory.
pub fn entries(directory: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect()
}

/// Runs the command line; an error is its standard error.
pub async fn trefoil(endpoint: &str, arguments: &[&str]) -> Result<String, String> {
    let program = Path::new(env!("CARGO_BIN_EXE_trefoild")).with_file_name("trefoil");
    let mut command = tokio::process::Command::new(program);
    let output = command.args(arguments).env("TREFOIL_ENDPOINT", endpoint).kill_on_drop(true).output().await.unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

async fn scan(endpoint: &str, table: &str) -> String {
    let arguments = ["scan", table, "--consistency", "ALL"];
    until("all replicas answer", async || trefoil(endpoint, &arguments).await).await
}

fn is_level_2(fixture: &TempDir) -> bool {
    fixture.path().join("expected/level-2").exists()
}

/// Checks the tables that a fixture has from level 2 on.
async fn check_level_2_table(fixture: &TempDir, endpoint: &str) {
    assert_eq!(scan(endpoint, "app.history").await, expected(fixture, "level-2", "history"));
    let schema = trefoil(endpoint, &["schema", "show"]).await.unwrap();
    for part in ["timestamps = 'any'", "bloom_filter_fp_chance = 0.125", "history_by_v"] {
        assert!(schema.contains(part), "{part}: {schema}");
    }
    if has_cql(fixture) {
        assert_eq!(scan(endpoint, "app.accounts").await, expected(fixture, "cql", "accounts"));
        for key in [1, 2] {
            let update = format!("UPDATE app.accounts SET balance = 30 WHERE k = {key} IF balance = 20");
            until("the condition is decided", async || trefoil(endpoint, &["cql", &update]).await).await;
        }
        let updated = expected(fixture, "cql", "accounts").replace("\"balance\":20", "\"balance\":30");
        assert_eq!(scan(endpoint, "app.accounts").await, updated);
    }
}

/// Repeats the queries that the release has answered in `expected/{level}`.
async fn check_queries(fixture: &TempDir, level: &str, endpoint: &str) {
    let queries = fixture.path().join(format!("expected/{level}/queries.cql"));
    let arguments = ["cql", "-f", queries.to_str().unwrap(), "--json", "--consistency", "ALL"];
    let answers = until("all replicas answer", async || trefoil(endpoint, &arguments).await).await;
    assert_eq!(answers, expected(fixture, level, "answers"));
}

fn is_level_3(fixture: &TempDir) -> bool {
    fixture.path().join("expected/level-3").exists()
}

/// Checks the view, the index, the recovered tables and the live setting that a fixture has from level 3 on.
async fn check_level_3(fixture: &TempDir, endpoint: &str) {
    check_queries(fixture, "level-3", endpoint).await;

    let settings = trefoil(endpoint, &["settings"]).await.unwrap();
    assert!(settings.lines().any(|line| line.contains("log.slow_ms") && line.contains("777")), "{settings}");
}

fn is_level_4(fixture: &TempDir) -> bool {
    fixture.path().join("expected/level-4").exists()
}

/// Checks the vector index and the table options that a fixture has from level 4 on.
async fn check_level_4(fixture: &TempDir, endpoint: &str) {
    check_queries(fixture, "level-4", endpoint).await;

    let schema = trefoil(endpoint, &["schema", "show"]).await.unwrap();
    for part in ["changes_kept_s = 2592000", "space_goal = 2", "ZstdCompressor"] {
        assert!(schema.contains(part), "{part}: {schema}");
    }
}

/// Starts the fixture's cluster. The caller holds the lock of [`PORT`].
async fn start(fixture: &TempDir, variables: &[(&str, &str)]) -> Dev {
    std::fs::rename(fixture.path().join("cluster"), fixture.path().join("dev")).unwrap();
    let dev = Dev::start_with(fixture.path(), PORT, &[], variables);
    dev.says("ready").await;
    dev
}

async fn end(dev: Dev) {
    drop(dev);
    until("the ports are free for the next fixture", async || {
        (PORT..PORT + 23).try_for_each(|port| std::net::TcpListener::bind(("127.0.0.1", port)).map(drop))
    })
    .await;
}

/// Raises the cluster level, and compacts the release's SSTables into the newest format.
async fn finish_upgrade_and_rewrite(fixture: &TempDir, endpoint: &str) {
    until("the upgrade is finished", async || trefoil(endpoint, &["upgrade", "finish"]).await).await;
    trefoil(endpoint, &["flush"]).await.unwrap();
    for table in ["events", "users"] {
        let name = format!("app.{table}");
        trefoil(endpoint, &["compaction", "run", &name]).await.unwrap();
        assert_eq!(scan(endpoint, &name).await, expected(fixture, "live", table));
    }
}

fn has_cql(fixture: &TempDir) -> bool {
    fixture.path().join("expected/cql").exists()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_files_and_snapshots_of_each_release_are_read_offline() {
    for release in &releases() {
        let fixture = unpack(release);
        for node in 1..=3 {
            let data = fixture.path().join(format!("cluster/node-{node}/data"));
            let report = trefoil("", &["check", "--json", "--dir", data.to_str().unwrap()]).await.unwrap();
            let report: Value = serde_json::from_str(&report).unwrap();
            let count = |key: &str| report[key].as_u64().unwrap();
            assert_eq!(report["findings"], serde_json::json!([]));
            assert!(count("sstables") > 0 && count("log_records") > 0 && count("snapshots") == 1, "{report}");
            assert_eq!(count("hints") > 0, node != 3, "{report}");
            let snapshot = entries(&data.join("store/snapshots")).remove(0);
            for table in TABLES {
                let (name, snapshot) = (format!("app.{table}"), snapshot.to_str().unwrap());
                let rows = trefoil("", &["snapshot", "export", "--format", "jsonl", "--table", &name, snapshot]).await;
                assert_eq!(rows.unwrap(), expected(&fixture, "backup", table), "{release}, node {node}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_killed_cluster_of_each_release_starts_with_all_its_rows() {
    let _ports = lock_fixed(PORT).await;
    for release in &releases() {
        let fixture = unpack(release);
        let dev = start(&fixture, &[]).await;
        let endpoint = format!("127.0.0.1:{PORT}");
        for http in [PORT + 2, PORT + 12] {
            // They are delivered for a year after the fixture was written, and expire later.
            until("the hints are read and done with", async || {
                let metrics = get(([127, 0, 0, 1], http).into(), "/metrics").await.unwrap();
                let ended = metrics.lines().filter(|line| line.starts_with("trefoil_hints_ended_total{"));
                let ended: Vec<&str> = ended.filter(|line| !line.ends_with(" 0")).collect();
                assert!(!ended.concat().contains("unacceptable"), "{ended:?}");
                if !ended.is_empty() && metrics.contains("\ntrefoil_hint_bytes 0\n") { Ok(()) } else { Err(metrics) }
            })
            .await;
        }
        for table in TABLES {
            assert_eq!(scan(&endpoint, &format!("app.{table}")).await, expected(&fixture, "live", table), "{release}");
        }
        if is_level_2(&fixture) {
            check_level_2_table(&fixture, &endpoint).await;
            let roles = std::fs::read_to_string(fixture.path().join("expected/level-2/roles.json")).unwrap();
            assert_eq!(trefoil(&endpoint, &["role", "list", "--json"]).await.unwrap(), roles);
        }
        if has_cql(&fixture) {
            assert!(trefoil(&endpoint, &["limits"]).await.unwrap().contains("app.accounts"));
        }
        if is_level_4(&fixture) {
            check_level_4(&fixture, &endpoint).await;
        }
        if is_level_3(&fixture) {
            check_level_3(&fixture, &endpoint).await;
        } else if has_cql(&fixture) {
            crate::below_level_3::check(&endpoint, &fixture.path().join("dev")).await;
        }
        assert!(trefoil(&endpoint, &["snapshot", "list"]).await.unwrap().contains("released"));
        let increment = ["increment", "app.hits", r#"{"page":"home"}"#, "count=90", "--consistency", "ALL"];
        trefoil(&endpoint, &increment).await.unwrap();
        assert_eq!(scan(&endpoint, "app.hits").await, "{\"page\":\"home\",\"count\":100}\n");
        let statement = fixture.path().join("upgrade.cql");
        std::fs::write(&statement, "CREATE KEYSPACE IF NOT EXISTS upgraded;").unwrap();
        let apply = ["schema", "apply", statement.to_str().unwrap()];
        until("the schema changes", async || trefoil(&endpoint, &apply).await).await;
        finish_upgrade_and_rewrite(&fixture, &endpoint).await;
        end(dev).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_change_cursors_of_each_release_resume_without_a_reset() {
    let _ports = lock_fixed(PORT).await;
    let endpoint = format!("127.0.0.1:{PORT}");
    let fixtures: Vec<TempDir> = releases().iter().map(|release| unpack(release)).filter(is_level_4).collect();
    assert!(!fixtures.is_empty());

    for fixture in &fixtures {
        let read = |name: &str| std::fs::read_to_string(fixture.path().join("expected").join(name)).unwrap();

        // A cursor lasts for 30 days at most, so the nodes' clocks continue a minute after the kill.
        let killed_at_ms: i64 = read("killed-at-ms").trim().parse().unwrap();
        let offset_ms = killed_at_ms + 60_000 - UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
        let dev = start(fixture, &[("TREFOIL_CLOCK_OFFSET_MS", &offset_ms.to_string())]).await;

        for view in ["rows", "mutations"] {
            let cursor = fixture.path().join(format!("expected/level-4/{view}.cursor"));
            let cursor = cursor.to_str().unwrap();
            let arguments = ["changes", "app.places", "--view", view, "--cursor", cursor, "--until-caught-up"];
            let events = tokio::time::timeout(SOAK_PATIENCE, trefoil(&endpoint, &arguments)).await.unwrap().unwrap();

            // Partitions have no order, and an event may repeat.
            let released = read(&format!("level-4/{view}.txt"));
            let released: BTreeSet<&str> = released.lines().collect();
            assert_eq!(released.len(), 3, "{released:?}");
            assert_eq!(events.lines().collect::<BTreeSet<_>>(), released, "{view}");
        }
        end(dev).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backup_of_each_release_is_restored_at_its_cut_and_from_its_logs() {
    for release in &releases() {
        let (fixture, bucket) = (unpack(release), Bucket::serve().await);
        copy(&fixture.path().join("cluster/s3"), bucket.root());
        let folders = entries(&bucket.root().join("backups"));
        let mut names = folders.iter().map(|folder| folder.file_name().unwrap().to_str().unwrap());
        let source = names.find(|name| name.parse::<uuid::Uuid>().is_ok()).unwrap();
        let mut cluster = Cluster::prepare(1, bucket.settings());
        cluster.start_all().await;
        let endpoint = cluster.endpoints().join(",");
        let restore = ["restore", "run", "--yes", "--cluster", source];
        trefoil(&endpoint, &[&restore[..], &["--all", "--latest", "--with-roles", "--with-settings"]].concat())
            .await
            .unwrap();
        if is_level_2(&fixture) {
            check_level_2_table(&fixture, &endpoint).await;
            let roles = std::fs::read_to_string(fixture.path().join("expected/level-2/roles.json")).unwrap();
            assert_eq!(trefoil(&endpoint, &["role", "list", "--json"]).await.unwrap(), roles);
        }
        if is_level_4(&fixture) {
            check_level_4(&fixture, &endpoint).await;
        }
        if is_level_3(&fixture) {
            check_level_3(&fixture, &endpoint).await;
        }
        assert_eq!(trefoil(&endpoint, &["limits"]).await.unwrap().contains("app.accounts"), has_cql(&fixture));
        for table in TABLES {
            let (name, at_cut) = (format!("app.{table}"), format!("{table}_at_cut"));
            assert_eq!(scan(&endpoint, &name).await, expected(&fixture, "latest", table), "{release}");
            trefoil(&endpoint, &[&restore[..], &["--table", &name, "--as", &at_cut]].concat()).await.unwrap();
            assert_eq!(scan(&endpoint, &format!("app.{at_cut}")).await, expected(&fixture, "backup", table));
        }
    }
}
