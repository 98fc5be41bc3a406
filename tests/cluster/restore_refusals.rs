//! Restores that would mislead are refused: of nothing, and of values whose type has changed.

use std::path::Path;
use std::process::Stdio;
use std::time::UNIX_EPOCH;

use tokio::process::Command;
use tokio::time::timeout;

use crate::bucket::{ACCESS_KEY, SECRET_KEY};
use crate::cluster::Cluster;
use crate::process::Settings;
use crate::restore::Past;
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
    past.back_up().await;
    for (name, _) in tables {
        apply(&format!("DROP TABLE app.{name}")).await;
    }
    for statement in ["DROP TYPE app.nest", "DROP TYPE app.pair", "CREATE TYPE app.pair (b int, a int)"] {
        apply(statement).await;
    }
    for (name, _) in tables {
        let refusal = ["type app.pair: field a is at position 1 in the backup and at 2 here"];
        expect(cluster, &format!("restore run --table app.{name} --yes"), 1, &refusal).await;
    }
    apply("DROP TYPE app.pair").await;
    apply("CREATE TYPE app.pair (a int, renamed int, added int)").await;
    expect(cluster, "restore plan --table app.plain", 0, &["loaded after about", "open after about"]).await;
    expect(cluster, "restore run --table app.plain --yes", 0, &["field b of the backup is restored as renamed"]).await;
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
