//! Data that a release has stored opens in this build. `tests/releases/make.sh` describes the fixtures.

mod full_stop;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::UNIX_EPOCH;

use serde_json::Value;
use tempfile::TempDir;
use trefoil_backup::objects::formats::log_summary::LogSummary;
use trefoil_meta::metadata::Level;
use trefoil_proto::v1::RestoreRequest;
use trefoil_proto::v1::restore_request::When;

use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::dev::Dev;
use crate::loss::copy;
use crate::ports::lock_fixed;
use crate::process::get;
use crate::wait::{SOAK_PATIENCE, until};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/releases");
const RELEASES: [&str; 6] = ["0ae2ea8", "24c24626", "48f3a47e", "fe99cf10", "c34918fb", "711ec61f"];
const TABLES: [&str; 3] = ["events", "users", "hits"];

/// The first port of the fixtures' clusters; a node keeps its addresses.
const PORT: u16 = 11_440;

/// The names of all fixtures.
fn releases() -> Vec<String> {
    let name = |path: PathBuf| Some(path.file_name()?.to_str()?.strip_suffix(".tar.gz")?.to_owned());
    let names: Vec<String> = entries(Path::new(FIXTURES)).into_iter().filter_map(name).collect();
    assert!(RELEASES.iter().all(|release| names.iter().any(|name| name == release)), "{names:?}");
    names
}

fn unpack(release: &str) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let archive = format!("{FIXTURES}/{release}.tar.gz");
    assert!(Command::new("tar").args(["-xzf", &archive, "-C"]).arg(directory.path()).status().unwrap().success());
    directory
}

/// The fixtures for which `is_wanted` holds.
fn fixtures_with(is_wanted: fn(&TempDir) -> bool) -> Vec<TempDir> {
    let fixtures: Vec<TempDir> = releases().iter().map(|release| unpack(release)).filter(is_wanted).collect();
    assert!(!fixtures.is_empty());
    fixtures
}

/// A file of the fixture's directory `expected`.
fn recorded(fixture: &TempDir, name: &str) -> String {
    std::fs::read_to_string(fixture.path().join("expected").join(name)).unwrap()
}

fn expected(fixture: &TempDir, when: &str, table: &str) -> String {
    recorded(fixture, &format!("{when}/{table}.jsonl"))
}

/// The ID of the fixture's cluster, which names its directory in the bucket.
fn cluster_id(fixture: &TempDir) -> String {
    let folders = entries(&fixture.path().join("cluster/s3/backups"));
    let mut names = folders.iter().map(|folder| folder.file_name().unwrap().to_str().unwrap());
    names.find(|name| name.parse::<uuid::Uuid>().is_ok()).unwrap().to_owned()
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

fn is_level_5(fixture: &TempDir) -> bool {
    fixture.path().join("expected/level-5").exists()
}

/// Checks the rows, the recorded loss, the repair jobs and the counter shards that a fixture has from level 5 on.
async fn check_level_5(fixture: &TempDir, endpoint: &str) {
    check_queries(fixture, "level-5", endpoint).await;

    until("the status names the loss", async || {
        let status = trefoil(endpoint, &["status"]).await?;
        if status.contains("data_lost: keyspace single has lost writes") { Ok(()) } else { Err(status) }
    })
    .await;

    // An incremental proof of 0.1.2 may be false, so the outcomes are not compared.
    let jobs = |list: &str| {
        let list: Value = serde_json::from_str(list).unwrap();
        let describe = |job: &Value| ["id", "key", "mode", "incremental", "started_at_us"].map(|key| job[key].clone());
        list["jobs"].as_array().unwrap().iter().map(describe).collect::<Vec<_>>()
    };
    let released = jobs(&recorded(fixture, "level-5/jobs.json"));
    let listed = jobs(&trefoil(endpoint, &["repair", "list", "--json"]).await.unwrap());
    assert!(listed.starts_with(&released), "{listed:?} lacks some of {released:?}");
    assert!(released.iter().any(|[_, _, _, incremental, _]| incremental == true), "{released:?}");

    // Node 3 has stopped cleanly, and the others were killed.
    for node in ["1", "2", "3"] {
        let key = r#"{"page":"home"}"#;
        let increment = ["increment", "app.visits", key, "count=100", "--consistency", "ALL", "--coordinator", node];
        trefoil(endpoint, &increment).await.unwrap();
    }
    assert_eq!(scan(endpoint, "app.visits").await, "{\"page\":\"home\",\"count\":312}\n");
}

fn is_level_6(fixture: &TempDir) -> bool {
    fixture.path().join("expected/level-6").exists()
}

/// The command's last line of JSON.
async fn json_of(endpoint: &str, command: &str) -> Value {
    let arguments: Vec<&str> = command.split(' ').chain(["--json"]).collect();
    serde_json::from_str(trefoil(endpoint, &arguments).await.unwrap().lines().last().unwrap()).unwrap()
}

/// Checks the rows in small blocks, the ring's target, the standing token, the switch of the nightly incremental audit
/// and the results of repair jobs that a fixture has from level 6 on.
async fn check_level_6(fixture: &TempDir, endpoint: &str) {
    check_queries(fixture, "level-6", endpoint).await;

    let released = |name: &str| serde_json::from_str::<Value>(&recorded(fixture, &format!("level-6/{name}.json")));
    assert_eq!(json_of(endpoint, "ring target").await["zones"], released("target").unwrap()["zones"]);
    assert_eq!(json_of(endpoint, "repair schedule").await["incremental"], "off");

    // The token's state depends on the date.
    let token = |list: &Value| ["id", "standing", "uses", "expires"].map(|key| list["tokens"][0][key].clone());
    assert_eq!(token(&json_of(endpoint, "token list").await), token(&released("tokens").unwrap()));

    let last = released("jobs").unwrap()["jobs"].as_array_mut().unwrap().pop().unwrap();
    let listed = json_of(endpoint, "repair list").await;
    let job = listed["jobs"].as_array().unwrap().iter().find(|job| job["id"] == last["id"]).unwrap();
    assert_eq!([&job["state"], &job["extent"]], [&last["state"], &last["extent"]]);
}

/// Starts the fixture's cluster. The caller holds the lock of [`PORT`].
async fn start(fixture: &TempDir, variables: &[(&str, &str)]) -> Dev {
    std::fs::rename(fixture.path().join("cluster"), fixture.path().join("dev")).unwrap();
    let shape: &[&str] = if is_level_5(fixture) { &["--vnodes", "16"] } else { &[] };
    let dev = Dev::start_with(fixture.path(), PORT, shape, variables);
    dev.says("ready").await;
    dev
}

/// Like [`start`], but the nodes' clocks continue a minute after the kill. Cursors and the chance to undo expire.
async fn start_in_its_time(fixture: &TempDir) -> Dev {
    let killed_at_ms: i64 = recorded(fixture, "killed-at-ms").trim().parse().unwrap();
    let offset_ms = killed_at_ms + 60_000 - UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    start(fixture, &[("TREFOIL_CLOCK_OFFSET_MS", &offset_ms.to_string())]).await
}

/// The events that follow a saved cursor, which advances. Partitions have no order, and an event may repeat.
async fn follow(fixture: &TempDir, endpoint: &str, table: &str, view: &str, cursor: &str) -> BTreeSet<String> {
    let cursor = fixture.path().join("expected").join(cursor);
    let arguments = ["changes", table, "--view", view, "--cursor", cursor.to_str().unwrap(), "--until-caught-up"];
    let events = tokio::time::timeout(SOAK_PATIENCE, trefoil(endpoint, &arguments)).await.unwrap().unwrap();
    events.lines().map(str::to_owned).collect()
}

fn recorded_events(fixture: &TempDir, name: &str) -> BTreeSet<String> {
    recorded(fixture, name).lines().map(str::to_owned).collect()
}

async fn end(dev: Dev) {
    drop(dev);
    until("the ports are free for the next fixture", async || {
        (PORT..PORT + 34).try_for_each(|port| std::net::TcpListener::bind(("127.0.0.1", port)).map(drop))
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
                let export = ["snapshot", "export", "--format=jsonl", "--expiry=drop", "--accept-incomplete"];
                let rows = trefoil("", &[&export[..], &["--table", &name, snapshot]].concat()).await;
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
        if is_level_6(&fixture) {
            check_level_6(&fixture, &endpoint).await;
        }
        if is_level_5(&fixture) {
            check_level_5(&fixture, &endpoint).await;
        }
        if is_level_4(&fixture) {
            check_level_4(&fixture, &endpoint).await;
        }
        if is_level_3(&fixture) {
            check_level_3(&fixture, &endpoint).await;
        }
        assert_eq!(json_of(&endpoint, "upgrade status").await["level"], Level::RELEASED.0, "{release}");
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

    for fixture in &fixtures_with(is_level_4) {
        let dev = start_in_its_time(fixture).await;
        for view in ["rows", "mutations"] {
            let released = recorded_events(fixture, &format!("level-4/{view}.txt"));
            assert_eq!(released.len(), 3, "{released:?}");
            let events = follow(fixture, &endpoint, "app.places", view, &format!("level-4/{view}.cursor")).await;
            assert_eq!(events, released, "{view}");
        }

        // This cursor has had all writes. Its event comes from a note, for which catching up does not wait.
        if is_level_5(fixture) {
            let events = until("the noted row is sent again", async || {
                let events = follow(fixture, &endpoint, "app.carts", "rows", "level-5/carts.cursor").await;
                if events.is_empty() { Err("no event") } else { Ok(events) }
            });
            assert_eq!(events.await, recorded_events(fixture, "level-5/carts.txt"));
        }
        end(dev).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_truncate_and_the_revert_of_each_release_are_undone() {
    let _ports = lock_fixed(PORT).await;
    let endpoint = format!("127.0.0.1:{PORT}");

    for fixture in &fixtures_with(is_level_5) {
        // Without the event log, only the history in the metadata has the TRUNCATE.
        for node in 1..=3 {
            std::fs::remove_file(fixture.path().join(format!("cluster/node-{node}/data/events"))).unwrap();
        }
        let dev = start_in_its_time(fixture).await;
        assert_eq!(scan(&endpoint, "app.drafts").await, "");

        trefoil(&endpoint, &["undo", "app.drafts", "--yes"]).await.unwrap();
        assert_eq!(scan(&endpoint, "app.drafts").await, expected(fixture, "level-5", "truncated"));

        let window = recorded(fixture, "level-5/window");
        let (since, through) = window.trim().split_once(' ').unwrap();
        let undo = ["revert", "app.orders", "--since", since, "--until", through, "--undo", "--yes"];
        trefoil(&endpoint, &undo).await.unwrap();
        assert_eq!(scan(&endpoint, "app.orders").await, expected(fixture, "level-5", "before-revert"));
        end(dev).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_proofs_of_each_release_are_built_on_and_its_revert_of_a_column_is_undone() {
    let _ports = lock_fixed(PORT).await;
    let endpoint = format!("127.0.0.1:{PORT}");

    for fixture in &fixtures_with(is_level_6) {
        let dev = start_in_its_time(fixture).await;
        check_queries(fixture, "level-6", &endpoint).await;

        let audit = json_of(&endpoint, "repair start --table app.pairs --incremental --wait").await;
        assert!(audit["proven"] == true && audit["compared"] == 1, "one of three rows has changed: {audit}");

        let window = recorded(fixture, "level-6/window");
        let (since, through) = window.trim().split_once(' ').unwrap();
        let undo = ["revert", "app.pairs", "--since", since, "--until", through, "--only-columns=v", "--undo", "--yes"];
        trefoil(&endpoint, &undo).await.unwrap();
        assert_eq!(scan(&endpoint, "app.pairs").await, expected(fixture, "level-6", "before-revert"));
        end(dev).await;
    }
}

/// The other tests would also pass if a compaction had replaced these files while the fixture was written.
#[test]
fn each_fixture_from_level_6_on_has_an_sstable_with_a_dictionary() {
    // The footer has 112 bytes. Its second section is the summary, which begins with the dictionary's length.
    let has_dictionary = |file: Vec<u8>| {
        let summary = u64::from_le_bytes(file[file.len() - 92..][..8].try_into().unwrap());
        file[8] >= 6 && file[summary as usize] != 0
    };

    for fixture in &fixtures_with(is_level_6) {
        let files = entries(&fixture.path().join("cluster/node-1/data/store/data"));
        let mut sstables = files.iter().filter(|path| path.extension().is_some_and(|it| it == "sst"));
        assert!(sstables.any(|path| has_dictionary(std::fs::read(path).unwrap())));
    }
}

/// A restore would not notice an unreadable summary, because it reads the chunks instead.
#[test]
fn the_log_summaries_of_each_release_are_read() {
    for fixture in &fixtures_with(is_level_5) {
        let root = fixture.path().join("cluster/s3/backups").join(cluster_id(fixture));
        let paths: Vec<PathBuf> = entries(&root.join("summary")).iter().flat_map(|node| entries(node)).collect();
        assert!(!paths.is_empty());

        for path in paths {
            let key = path.strip_prefix(&root).unwrap().to_str().unwrap();
            let summary = LogSummary::decode(key, &std::fs::read(&path).unwrap().into()).unwrap();
            assert_eq!(summary.key().text(), key);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backup_of_each_release_is_restored_at_its_cut_and_from_its_logs() {
    for release in &releases() {
        let (fixture, bucket) = (unpack(release), Bucket::serve().await);
        copy(&fixture.path().join("cluster/s3"), bucket.root());
        let source = cluster_id(&fixture);
        let mut cluster = Cluster::prepare(1, bucket.settings());
        cluster.start_all().await;
        let endpoint = cluster.endpoints().join(",");
        let restore = ["restore", "run", "--yes", "--cluster", &source];
        trefoil(&endpoint, &[&restore[..], &["--all", "--latest", "--with-roles", "--with-settings"]].concat())
            .await
            .unwrap();
        if is_level_2(&fixture) {
            check_level_2_table(&fixture, &endpoint).await;
            let roles = std::fs::read_to_string(fixture.path().join("expected/level-2/roles.json")).unwrap();
            assert_eq!(trefoil(&endpoint, &["role", "list", "--json"]).await.unwrap(), roles);
        }
        if is_level_6(&fixture) {
            check_queries(&fixture, "level-6", &endpoint).await;
        }
        if is_level_5(&fixture) {
            check_queries(&fixture, "level-5", &endpoint).await;
        }
        if is_level_4(&fixture) {
            check_level_4(&fixture, &endpoint).await;
        }
        if is_level_3(&fixture) {
            check_level_3(&fixture, &endpoint).await;
        }
        assert_eq!(trefoil(&endpoint, &["limits"]).await.unwrap().contains("app.accounts"), has_cql(&fixture));

        let at_cut = RestoreRequest {
            cluster: uuid::Uuid::parse_str(&source).unwrap().as_bytes().to_vec().into(),
            when: Some(When::Cut(true)),
            with_roles: true,
            ..RestoreRequest::default()
        };
        let backup = cluster.client().await.plan_restore(at_cut).await.unwrap().backup;
        let backup = uuid::Uuid::from_slice(&backup).unwrap().to_string();
        for table in TABLES {
            let (name, at_cut) = (format!("app.{table}"), format!("{table}_at_cut"));
            assert_eq!(scan(&endpoint, &name).await, expected(&fixture, "latest", table), "{release}");
            let copy = ["--table", &name, "--as", &at_cut, "--backup", &backup];
            trefoil(&endpoint, &[&restore[..], &copy[..]].concat()).await.unwrap();
            assert_eq!(scan(&endpoint, &format!("app.{at_cut}")).await, expected(&fixture, "backup", table));
        }
    }
}
