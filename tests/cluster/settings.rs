//! `trefoil settings`, the alarm about settings that must agree, and `trefoil doctor --bundle`.

use std::fs;
use std::path::Path;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use trefoil_proto::v1::Consistency::{All, One, Quorum};
use trefoil_proto::v1::change::Op;
use trefoil_proto::v1::cluster_client::ClusterClient;
use trefoil_proto::v1::value::Kind;
use trefoil_proto::v1::{CellWrite, Change, CompactRequest, MutateRequest, Mutation, RowWrite, TableRef};

use crate::bucket::{Bucket, SECRET_KEY};
use crate::cluster::Cluster;
use crate::door::{self, answer, options, timed};
use crate::events::recorded;
use crate::process::Settings;
use crate::replication::metric;
use crate::restore_refusals::{expect, trefoil};
use crate::wait::until;

/// The result that a command prints with `--json`, whatever its exit code.
async fn json_of(cluster: &Cluster, words: &str) -> Result<Value, String> {
    let (_, printed) = trefoil(cluster, &format!("{words} --json")).await;
    let parsed = serde_json::from_str(printed.lines().next().unwrap_or_default());
    parsed.map_err(|error| format!("{words}: {error}: {printed}"))
}

/// Runs a command until it has this exit code and prints all of `expected`.
async fn eventually(cluster: &Cluster, words: &str, code: i32, expected: &[&str]) {
    until(&format!("`{words}` prints {expected:?}"), async || {
        let (found, printed) = trefoil(cluster, words).await;
        if found == code && expected.iter().all(|text| printed.contains(text)) { Ok(()) } else { Err(printed) }
    })
    .await;
}

/// Waits until the setting `name` has these values.
async fn shows(cluster: &Cluster, name: &str, expected: Value) {
    until(&format!("{name} is {expected}"), async || {
        let report = json_of(cluster, &format!("settings {name}")).await?;
        if report["settings"][0]["values"] == expected { Ok(()) } else { Err(report.to_string()) }
    })
    .await;
}

fn value(value: &str, source: &str, origin: &str, nodes: &[u32]) -> Value {
    json!({ "value": value, "source": source, "origin": origin, "nodes": nodes })
}

/// Writes through `node` until a key of eight bytes gets a warning, or none.
async fn warns_of_keys(cluster: &Cluster, node: u32, is_expected: bool) {
    until(&format!("node {node} warns of keys: {is_expected}"), async || {
        let written = cluster.door(node).write(1, 1, Quorum).await.map_err(|error| error.message)?;
        let warnings = written.warnings.join("; ");
        if warnings.contains("guardrails.key_bytes_warn") == is_expected { Ok(()) } else { Err(warnings) }
    })
    .await;
}

async fn logs(cluster: &Cluster, node: u32, text: &str) {
    until(&format!("node {node} logs {text}"), async || {
        if cluster.node(node).log().contains(text) { Ok(()) } else { Err("not yet") }
    })
    .await;
}

async fn bad_changes_are_refused(cluster: &Cluster) {
    for (words, code, text) in [
        ("set scrub.mib_per_s=9 hints.mib_per_s=0", 1, "must be a whole number from 1 to 1048576"),
        ("set storage.cache_mib=64", 1, "cannot change while a node runs"),
        ("reset hints.typo", 1, "is not a live setting"),
        ("reset log.level log.level", 1, "is named twice"),
        ("set log.level", 2, "expected NAME=VALUE"),
        ("--node 9", 1, "there is no node 9"),
    ] {
        expect(cluster, &format!("settings {words}"), code, &[text]).await;
    }
    shows(cluster, "scrub.mib_per_s", json!([value("4", "default", "", &[1, 2, 3])])).await;

    eventually(cluster, "settings set topology.replace_after_s=299", 0, &["warning: ", "never return"]).await;
    eventually(cluster, "settings reset topology.replace_after_s", 0, &[]).await;
}

async fn logging_changes(cluster: &Cluster) {
    eventually(cluster, "settings set log.level=error scrub.mib_per_s=77", 0, &[]).await;
    eventually(cluster, "settings reset log.level", 0, &[]).await;
    // A node logs each set of cluster settings after it has applied them, at level info.
    logs(cluster, 1, "\"scrub.mib_per_s\": \"77\"").await;
    assert!(!cluster.node(1).log().contains("\"log.level\": \"error\""));

    eventually(cluster, "settings set log.slow_ms=1", 0, &[]).await;
    let count = || cluster.node(1).log().matches("slow operation").count();
    let before = count();
    until("writes are logged as slow", async || {
        cluster.door(1).write(2, 2, Quorum).await.map_err(|error| error.message)?;
        if count() >= before + 3 { Ok(()) } else { Err("too few are".to_owned()) }
    })
    .await;
    eventually(cluster, "settings reset log.slow_ms", 0, &[]).await;
}

/// Writes 100 MiB that do not compress to a table with one replica.
async fn write_large_table(cluster: &Cluster) -> Option<TableRef> {
    let first = cluster.door(1);
    for statement in [
        "CREATE KEYSPACE IF NOT EXISTS single WITH replication = {'local': 1}",
        "CREATE TABLE IF NOT EXISTS single.big (p int, c int, b blob, PRIMARY KEY (p, c))",
    ] {
        until("the schema changes", async || first.apply(statement).await.map_err(|error| error.message)).await;
    }
    let table = Some(TableRef { keyspace: "single".to_owned(), name: "big".to_owned(), ..TableRef::default() });
    let mut random = StdRng::seed_from_u64(1);
    let noise = Bytes::from((0..1 << 17).flat_map(|_| random.random::<u64>().to_le_bytes()).collect::<Vec<u8>>());
    for mib in 0..100 {
        let change = |row: usize| {
            let cells = vec![CellWrite::set("b", door::value(Kind::Blob(noise.slice((row << 16)..((row + 1) << 16)))))];
            let insert = RowWrite { clustering: vec![door::value(Kind::Integer(mib * 16 + row as i64))], cells };
            Change { op: Some(Op::Insert(insert)), ..Change::default() }
        };
        let (partition, changes) = (vec![door::value(Kind::Integer(1))], (0..16).map(change).collect());
        let mutation = Some(Mutation { table: table.clone(), partition, changes });
        let request = MutateRequest { options: options(One), mutation };
        until("a MiB is written", async || first.mutate(request.clone()).await.map_err(|error| error.message)).await;
    }
    table
}

/// The sum of a metric over the founding nodes.
async fn total(cluster: &Cluster, name: &str) -> f64 {
    metric(cluster, 1, name).await + metric(cluster, 2, name).await + metric(cluster, 3, name).await
}

/// At 1 MiB/s this compaction takes 90 seconds, which is longer than `until` waits. So it ends only at the new rate.
async fn a_running_compaction_follows_its_rate(cluster: &Cluster) {
    eventually(cluster, "settings set compaction.mib_per_s=1", 0, &[]).await;
    shows(cluster, "compaction.mib_per_s", json!([value("1", "cluster", "", &[1, 2, 3, 4])])).await;
    let table = write_large_table(cluster).await;
    for node in 1..=3 {
        let own = cluster.door(node);
        own.flush(node).await;
        let request = timed(CompactRequest { table: table.clone(), nodes: vec![node] });
        answer(ClusterClient::new(own.channel()).compact(request).await).unwrap();
    }
    until("the compaction has read 1 MiB", async || {
        let read = total(cluster, "compaction_running_bytes_read").await;
        if read >= 1_048_576.0 { Ok(()) } else { Err(read) }
    })
    .await;
    eventually(cluster, "settings set compaction.mib_per_s=1048576", 0, &[]).await;
    until("the compaction has ended", async || {
        let left = total(cluster, "compaction_backlog_bytes").await + total(cluster, "compactions_running").await;
        if left < 1.0 { Ok(()) } else { Err(left) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_live_setting_reaches_every_node_survives_restarts_and_is_reset() {
    const NAME: &str = "guardrails.key_bytes_warn";
    let settings = Settings { guardrails: "key_bytes_warn = 100\n".to_owned(), ..Settings::default() };
    let mut cluster = Cluster::prepare(1, settings);
    cluster.node(1).add_settings("[auth]\naudit_dir = \"audit\"\n");
    cluster.node_mut(2).set_variable("TREFOIL_GUARDRAILS_KEY_BYTES_WARN", "200");
    cluster.begin().await;
    let own = value("200", "environment", "TREFOIL_GUARDRAILS_KEY_BYTES_WARN", &[2]);
    shows(&cluster, NAME, json!([value("100", "file", "", &[1, 3]), own])).await;
    eventually(&cluster, "settings --diff", 0, &[NAME, "1,3", "differs, live"]).await;
    assert!(!trefoil(&cluster, "settings --diff").await.1.contains("node.peer_address"));
    eventually(&cluster, "settings --diff scrub", 0, &["no setting with \"scrub\" in its name differs"]).await;
    bad_changes_are_refused(&cluster).await;
    logging_changes(&cluster).await;

    cluster.kill(3);
    let set = format!("settings set {NAME}=4 --coordinator 1");
    eventually(&cluster, &set, 0, &["= 4 on all nodes", "not confirmed by node 3"]).await;
    warns_of_keys(&cluster, 2, true).await;
    eventually(&cluster, "settings log.level", 0, &["the settings of node 3 are missing"]).await;
    eventually(&cluster, "settings --diff --node 3", 1, &["node 3 are missing", "failed on 1 of 1 node"]).await;
    recorded(&cluster, 2, &["Settings/ChangeSettings: guardrails.key_bytes_warn = 4", "a client at"]).await;
    recorded(&cluster, 2, &["the setting guardrails.key_bytes_warn is 4 on all nodes"]).await;
    let audit = cluster.node(1).settings_file().with_file_name("audit").join("admin.jsonl");
    until("the change is audited", async || {
        let records = fs::read_to_string(&audit).unwrap_or_default();
        if records.contains("guardrails.key_bytes_warn = 4") { Ok(()) } else { Err(records) }
    })
    .await;

    cluster.kill_all();
    cluster.start_all().await;
    for node in cluster.ids() {
        warns_of_keys(&cluster, node, true).await;
    }
    let spare = cluster.join("a").await;
    logs(&cluster, spare, "\"guardrails.key_bytes_warn\": \"4\"").await;
    shows(&cluster, NAME, json!([value("4", "cluster", "", &[1, 2, 3, 4])])).await;

    eventually(&cluster, &format!("settings reset {NAME}"), 0, &["each node uses its own value"]).await;
    warns_of_keys(&cluster, 2, false).await;
    shows(&cluster, &format!("{NAME} --node 2"), json!([own])).await;
    a_running_compaction_follows_its_rate(&cluster).await;
}

/// Writes a bundle, and returns its text.
async fn bundle(cluster: &Cluster, file: &Path, options: &str) -> String {
    expect(cluster, &format!("doctor --cluster-only --bundle {}{options}", file.display()), 1, &["lacks the"]).await;
    fs::read_to_string(file).unwrap()
}

/// The data of the lines of one part.
fn parts(bundle: &str, name: &str) -> Vec<Value> {
    let lines = bundle.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    lines.filter(|line| line["part"] == name).map(|line| line["data"].clone()).collect()
}

/// What a bundle says that it lacks, as "part node".
fn missing(bundle: &str) -> Vec<String> {
    let describe = |missing: &Value| format!("{} {}", missing["part"].as_str().unwrap(), missing["node"]);
    parts(bundle, "missing")[0].as_array().unwrap().iter().map(describe).collect()
}

/// Makes node 1 log the key `private-key`, under `partition_rows_warn = 1`.
async fn write_large_partition(cluster: &Cluster) {
    let door = cluster.door(1);
    door.apply("CREATE TABLE app.wide (k text, c int, PRIMARY KEY (k, c))").await.unwrap();
    for row in 0..2 {
        let insert = format!("INSERT INTO app.wide (k, c) VALUES ('private-key', {row})");
        door.execute(door::statement(&insert, All)).await.unwrap();
    }
    door.flush(1).await;
    logs(cluster, 1, "private-key").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_differing_prefix_is_an_alarm_and_a_bundle_names_what_it_lacks() {
    const CONFLICT: &str = "backup.prefix is unset on nodes 1, 2 and other on node 3";
    let bucket = Bucket::serve().await;
    let settings = Settings { guardrails: "partition_rows_warn = 1\n".to_owned(), ..bucket.settings() };
    let mut cluster = Cluster::prepare(1, settings);
    cluster.node_mut(3).set_variable("TREFOILD_BACKUP_PREFIX", "other");
    cluster.ids().for_each(|id| cluster.node(id).add_settings("[auth]\nsuperusers = [\"quiet-admin\"]\n"));
    cluster.begin().await;
    write_large_partition(&cluster).await;
    eventually(&cluster, "status", 0, &[format!("ALARM settings_mismatch: {CONFLICT}").as_str()]).await;
    eventually(&cluster, "doctor --cluster-only", 1, &[format!("{CONFLICT}; use one value").as_str()]).await;

    cluster.kill(3);
    cluster.node_mut(3).set_variable("TREFOILD_BACKUP_PREFIX", "");
    cluster.start_one(3).await;
    until("the settings agree", async || {
        let findings = json_of(&cluster, "doctor --cluster-only").await?["findings"].clone();
        let is_passed = |finding: &Value| finding["check"] == "settings" && finding["result"] == "ok";
        let (has_passed, text) = (findings.as_array().unwrap().iter().any(is_passed), findings.to_string());
        if has_passed && !text.contains("settings_mismatch") { Ok(()) } else { Err(text) }
    })
    .await;

    cluster.door(1).write(7_312_894_650_123, 9_081_726_354_987, Quorum).await.unwrap();
    recorded(&cluster, 1, &["node 1 started"]).await;
    cluster.kill(3);
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("bundle.jsonl");
    let text = until("only node 3 is missing", async || {
        let text = bundle(&cluster, &file, "").await;
        let lacks = missing(&text);
        if lacks == ["status 3", "settings 3", "events 3", "metrics 3"] { Ok(text) } else { Err(lacks.join(", ")) }
    })
    .await;
    assert_eq!(parts(&text, "status")[0]["nodes"].as_array().unwrap().len(), 3);
    assert_eq!(parts(&text, "settings")[0]["nodes"], json!([1, 2]));
    assert!(parts(&text, "events")[0].to_string().contains("node 1 started"));
    let metrics = parts(&text, "metrics");
    assert_eq!(metrics.iter().map(|of| of["node"].as_u64().unwrap()).collect::<Vec<_>>(), [1, 2]);
    assert!(metrics.iter().all(|of| of["text"].as_str().unwrap().contains("trefoil_memtable_bytes")));
    for secret in [SECRET_KEY, "quiet-admin", "private-key", "7312894650123", "9081726354987"] {
        assert!(!text.contains(secret), "{secret}");
    }

    // The only endpoint is the stopped node, and the error repeats its URL.
    let text =
        bundle(&cluster, &file, &format!(" --endpoint http://ada:hunter2@{}", cluster.node(3).place.client)).await;
    assert_eq!(missing(&text), ["status null", "settings null", "events null", "metrics null"]);
    assert!(text.contains("http://<removed>@127.0.0.1") && !text.contains("hunter2"), "{text}");
}
