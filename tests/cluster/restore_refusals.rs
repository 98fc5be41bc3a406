//! Restores that would mislead are refused: of nothing, and of values whose type has changed. Others say what they
//! leave out.

use std::path::Path;
use std::process::Stdio;
use std::time::UNIX_EPOCH;

use serde_json::Value as Json;
use tokio::process::Command;
use tokio::time::timeout;
use trefoil_proto::v1::RestoreRequest;
use trefoil_proto::v1::restore_request::{What, When};

use crate::backup_damage::back_up;
use crate::bucket::{ACCESS_KEY, SECRET_KEY};
use crate::cluster::Cluster;
use crate::process::Settings;
use crate::restore::{Past, empty, restore, rows};
use crate::wait::{PATIENCE, until};

/// Runs `trefoil` with these words against the running nodes: its exit code, and stdout followed by stderr.
pub async fn trefoil(cluster: &Cluster, words: &str) -> (i32, String) {
    let program = Path::new(env!("CARGO_BIN_EXE_trefoild")).with_file_name("trefoil");
    let endpoints: Vec<String> =
        cluster.running().iter().map(|id| cluster.node(*id).place.client.to_string()).collect();
    let mut command = Command::new(program);
    command.args(words.split(' ')).env("TREFOIL_ENDPOINT", endpoints.join(",")).kill_on_drop(true);
    command.stdin(Stdio::null()).envs(cluster.tls_variable());
    command.envs([("AWS_ACCESS_KEY_ID", ACCESS_KEY), ("AWS_SECRET_ACCESS_KEY", SECRET_KEY)]);
    let output = timeout(PATIENCE, command.output()).await.unwrap_or_else(|_| panic!("{words}: it hangs")).unwrap();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

/// The same, which must exit with `code` and print each of `expected`.
pub async fn expect(cluster: &Cluster, words: &str, code: i32, expected: &[&str]) {
    let (found, printed) = trefoil(cluster, words).await;
    assert!(found == code && expected.iter().all(|text| printed.contains(text)), "{words}: exit {found}: {printed}");
}

/// The ID of the cluster's newest backup.
pub async fn newest_backup(cluster: &Cluster) -> String {
    let client = cluster.client().await;
    let mut backups = until("the backups are listed", async || client.backups_complete().await).await;
    uuid::Uuid::from_slice(&backups.pop().unwrap().backup).unwrap().to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_type_whose_fields_have_moved_is_refused_wherever_it_is_used() {
    let past = Past::begin().await;
    let cluster = &past.cluster;
    let apply = async |statement: &str| drop(cluster.door(1).apply(statement).await.unwrap());
    apply("CREATE TYPE app.pair (a int, b int)").await;
    apply("CREATE TYPE app.nest (p frozen<pair>)").await;
    let tables = [
        ("plain", "k int PRIMARY KEY, v pair"),
        ("in_key", "k frozen<pair> PRIMARY KEY, v int"),
        ("in_map", "k int PRIMARY KEY, v map<frozen<pair>, int>"),
        ("in_tuple", "k int PRIMARY KEY, v list<frozen<tuple<int, frozen<pair>>>>"),
        ("nested", "k int PRIMARY KEY, v frozen<nest>"),
    ];
    for (name, columns) in tables {
        apply(&format!("CREATE TABLE app.{name} ({columns})")).await;
    }
    expect(cluster, r#"put app.plain {"k":1,"v":{"a":1,"b":2}}"#, 0, &[]).await;
    let backup = back_up(&past).await;
    for (name, _) in tables {
        apply(&format!("DROP TABLE app.{name}")).await;
    }
    for statement in ["DROP TYPE app.nest", "DROP TYPE app.pair", "CREATE TYPE app.pair (b int, a int)"] {
        apply(statement).await;
    }
    for (name, _) in tables {
        let refusal = ["type app.pair: field a is at position 1 in the backup and at 2 here"];
        expect(cluster, &format!("restore run --table app.{name} --backup {backup} --yes"), 1, &refusal).await;
    }
    apply("DROP TYPE app.pair").await;
    apply("CREATE TYPE app.pair (a int, renamed int, added int)").await;
    let plain = format!("--table app.plain --backup {backup}");
    expect(cluster, &format!("restore plan {plain}"), 0, &["loaded after about", "open after about"]).await;
    expect(cluster, &format!("restore run {plain} --yes"), 0, &["field b of the backup is restored as renamed"]).await;
    expect(cluster, r#"get app.plain {"k":1}"#, 0, &[r#""a":1"#, r#""renamed":2"#]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_replacement_cluster_schedules_no_backup_and_refuses_to_restore_itself() {
    let mut past = Past::begin().await;
    past.back_up().await;
    past.cluster.kill_all();
    let settings = past.bucket.settings();
    let backup = settings.backup.replace("every_h = 0", "every_h = 1");
    let mut fresh = Cluster::prepare_in(&["a"], Settings { cluster_name: "again".to_owned(), backup, ..settings });
    fresh.start_all().await;
    let own = |part: &str| {
        let objects = past.bucket.objects(part).into_iter();
        objects.filter(|path| !path.to_string_lossy().contains(&past.id.to_string())).count()
    };
    // Log chunks are as far apart as the looks for due backups, of which the second would begin one.
    until("three log chunks are archived", async || if own("/log/") >= 3 { Ok(()) } else { Err("fewer") }).await;
    assert_eq!(own("/intent/"), 0);
    let lost = format!("--cluster {}", past.id);
    expect(&fresh, "restore run --all --latest --yes", 1, &["nothing to restore", "no complete backup", &lost]).await;
    expect(&fresh, "backup create --wait", 0, &[]).await;
    expect(&fresh, "restore run --all --latest --yes", 1, &["nothing to restore", "no keyspaces", &lost]).await;
    // Whether it has a keyspace by then is not known until the archive reaches that time.
    let soon_us = UNIX_EPOCH.elapsed().unwrap().as_micros() + 10_000_000;
    expect(&fresh, &format!("restore run --all --at {soon_us} --yes"), 1, &["waiting for the archive", "no keyspaces"])
        .await;
    expect(&fresh, &format!("restore run --all --latest --yes {lost}"), 0, &["1 table restored"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_without_a_time_has_every_archived_write_and_that_of_a_backup_names_the_rest() {
    let mut past = Past::begin().await;
    let backup = back_up(&past).await;
    let later_writes = async |cluster: &Cluster, words: &str| {
        let (_, printed) = trefoil(cluster, &format!("restore {words} --json")).await;
        let line = printed.lines().next().unwrap_or_default();
        let result: Json = line.parse().unwrap_or_else(|_| panic!("{words}: {printed}"));
        result.get("later_writes").unwrap_or_else(|| panic!("{words}: {printed}")).clone()
    };
    assert_eq!(later_writes(&past.cluster, "plan --table app.kv --as copy").await, Json::Null);

    past.live(40).await;
    past.archived(past.moment().0).await;
    let said = ["the archive has later writes", &format!("from cluster {}", past.id)];
    for read in ["backup export app.kv", r#"backup get app.kv {"k":1}"#] {
        expect(&past.cluster, &format!("{read} --backup {backup}"), 0, &said).await;
    }

    past.cluster.kill_all();
    let fresh = empty(&past, &["a", "b", "c"], Settings::default()).await;
    let all = format!("--all --cluster {}", past.id);
    let drop_keyspace = async || drop(fresh.door(1).apply("DROP KEYSPACE app").await.unwrap());

    expect(&fresh, &format!("restore run {all} --yes"), 0, &["1 table restored"]).await;
    assert_eq!(rows(&fresh).await, past.model);

    // The same holds for a request that does not come from the command line.
    let request = RestoreRequest { when: None, ..past.request(What::All(true), When::Cut(true)) };
    drop_keyspace().await;
    restore(&fresh, request).await;
    assert_eq!(rows(&fresh).await, past.model);

    drop_keyspace().await;
    let all = format!("{all} --backup {backup}");
    let later = ["the archive has later writes, up to ", "in keyspace app; --latest includes them"];
    expect(&fresh, &format!("restore plan {all}"), 0, &later).await;
    let source = format!("1 table restored from cluster {} as of ", past.id);
    expect(&fresh, &format!("restore run {all} --yes"), 0, &[&source, later[0], later[1]]).await;
    assert!(rows(&fresh).await.is_empty());

    drop_keyspace().await;
    let later = later_writes(&fresh, &format!("run {all} --yes")).await;
    assert_eq!(later["keyspaces"][0], "app");

    drop_keyspace().await;
    let option = later["option"].as_str().unwrap();
    assert_eq!(later_writes(&fresh, &format!("run {all} {option} --yes")).await, Json::Null);
    assert_eq!(rows(&fresh).await, past.model);
}

#[tokio::test(flavor = "multi_thread")]
async fn later_writes_are_found_before_a_newer_backup_and_get_no_option_after_a_drop() {
    let mut past = Past::begin().await;
    let first = uuid::Uuid::from_slice(&past.back_up().await.backup).unwrap();
    past.live(10).await;
    past.archived(past.moment().0).await;
    past.back_up().await;

    let plan = format!("restore plan --table app.kv --as copy --backup {first}");
    expect(&past.cluster, &plan, 0, &["the archive has later writes", "--latest includes them"]).await;

    past.cluster.door(1).apply("DROP TABLE app.kv").await.unwrap();
    until("the archive has the DROP", async || {
        let (_, printed) = trefoil(&past.cluster, &plan).await;
        if printed.contains("the data was removed or replaced since") { Ok(()) } else { Err(printed) }
    })
    .await;
}
