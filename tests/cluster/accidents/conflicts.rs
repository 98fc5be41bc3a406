//! `trefoil undo` where keys were written both before and after the TRUNCATE.

use serde_json::{Value as Json, json};
use tonic::Code;
use trefoil_proto::v1::Consistency::All;
use trefoil_proto::v1::{Outcome, TableRef};
use uuid::Uuid;

use super::gate::Gate;
use super::ledger::now_us;
use super::operator::{Operator, persist};
use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::door::statement;
use crate::process::Settings;
use crate::restore::{Past, app_kv, text};
use crate::verify::become_equal;
use crate::wait::until;

/// A cluster whose bucket is behind a gate.
pub struct Stage {
    pub past: Past,
    pub operator: Operator,
    pub gate: Gate,
}

impl Stage {
    pub async fn begin() -> Stage {
        Stage::with_replication("closed_behind_s = 2\n").await
    }

    pub async fn with_replication(settings: &str) -> Stage {
        let bucket = Bucket::serve().await;
        let endpoint = bucket.place().endpoint;
        let gate = Gate::open(endpoint.trim_start_matches("http://").parse().unwrap()).await;
        let replication = format!("report_ms = 200\n{settings}");
        let backup = bucket.settings().backup.replace(&endpoint, &gate.endpoint);
        let cluster = Cluster::start_with(1, Settings { vnodes: 16, replication, backup, ..bucket.settings() }).await;
        Stage { operator: Operator::new(&cluster), past: Past::of(bucket, cluster).await, gate }
    }

    /// Runs statements that are separated by semicolons.
    pub async fn execute(&self, script: &str) {
        for cql in script.split(';').filter(|cql| !cql.trim().is_empty()) {
            self.past.cluster.door(1).execute(statement(cql, All)).await.expect(cql);
        }
    }

    /// Returns the backup's ID.
    pub async fn back_up(&self) -> Uuid {
        Uuid::from_slice(&self.past.back_up().await.backup).unwrap()
    }

    /// The ID of the last event whose text has `part`.
    pub async fn event(&self, part: &str) -> String {
        persist(&format!("the event \"{part}\" is listed"), async || {
            let listed = self.operator.run("events --topic command --limit 0").await?.remove(0);
            let found = listed["events"].as_array().unwrap().iter().rfind(|it| it["text"].to_string().contains(part));
            found.map(|event| event["id"].as_str().unwrap().to_owned()).ok_or_else(|| listed.to_string())
        })
        .await
    }

    /// The rows of a table by `k` and `c`, without nulls.
    pub async fn rows(&self, table: &str) -> Json {
        let scan = format!("scan {table} --consistency all");
        let mut rows = persist("the table can be read", async || self.operator.run(&scan).await).await;
        rows.iter_mut().for_each(|row| row.as_object_mut().unwrap().retain(|_, value| !value.is_null()));
        rows.sort_by_key(|row| (row["k"].as_i64(), row["c"].as_i64()));
        rows.into()
    }

    /// The present rows of `app.t`, as a restore gives them from a backup that is older than the last load.
    pub async fn through_origins(&self, backup: Uuid, name: &str) -> Json {
        let at = now_us();
        self.operator.repeat(&format!("restore run --table app.t --as {name} --backup {backup} --at {at} --yes")).await;
        self.rows(&format!("app.{name}")).await
    }
}

const IN_FILES: &str = "
    CREATE TABLE app.t (k int, c int, a int, b int, m set<int>, s int STATIC, z int STATIC, PRIMARY KEY (k, c));
    INSERT INTO app.t (k, c, a, b) VALUES (1, 1, 1, 1) IF NOT EXISTS;
    INSERT INTO app.t (k, c, a, b) VALUES (1, 2, 1, 1);
    INSERT INTO app.t (k, c, a, b, m, s, z) VALUES (2, 1, 1, 1, {1}, 1, 1);
    INSERT INTO app.t (k, c, a) VALUES (3, 1, 1) AHEAD;
    INSERT INTO app.t (k, c, a) VALUES (4, 2, 1);
    INSERT INTO app.t (k, c, a) VALUES (5, 2, 1);
    INSERT INTO app.t (k, c, a) VALUES (5, 9, 1);
    INSERT INTO app.t (k, s, z) VALUES (10, 1, 1) IF NOT EXISTS;
    INSERT INTO app.t (k, c, a, b) VALUES (12, 1, 1, 1);
    INSERT INTO app.t (k, s, z) VALUES (13, 1, 1);
    UPDATE app.t SET s = 1, z = 1 WHERE k IN (16, 17, 18);
    INSERT INTO app.t (k, c, a) VALUES (14, 1, 1) AHEAD";

const IN_LOGS: &str = "
    DELETE FROM app.t AHEAD WHERE k = 4;
    DELETE FROM app.t AHEAD WHERE k = 5 AND c < 5;
    DELETE FROM app.t AHEAD WHERE k = 6 AND c = 1;
    DELETE a FROM app.t AHEAD WHERE k = 7 AND c = 1;
    UPDATE app.t AHEAD SET m = {1} WHERE k = 8 AND c = 1;
    UPDATE app.t AHEAD SET s = 1 WHERE k = 9;
    INSERT INTO app.t (k, c, a) VALUES (11, 1, 1) AHEAD;
    DELETE FROM app.t AHEAD WHERE k = 15";

const SINCE: &str = "
    TRUNCATE app.t;
    INSERT INTO app.t (k, c, a) VALUES (1, 1, 2) IF NOT EXISTS;
    INSERT INTO app.t (k, c, a, s) VALUES (2, 1, 2, 2);
    UPDATE app.t SET m = m + {2} WHERE k IN (2, 8) AND c = 1;
    UPDATE app.t SET a = 2 WHERE k IN (3, 4, 5, 6, 7) AND c = 1;
    UPDATE app.t SET s = 2 WHERE k = 9;
    INSERT INTO app.t (k, s) VALUES (10, 2) IF NOT EXISTS;
    UPDATE app.t SET s = 2, a = 2 WHERE k = 16 AND c = 1 IF s = null;
    DELETE FROM app.t WHERE k = 11";

/// After the comparison, and before the old rows are loaded.
const DURING: &str = "
    UPDATE app.t SET s = 3 WHERE k = 18;
    UPDATE app.t SET s = 2 WHERE k = 18 IF s = 3";

/// At the same time. They find no row, and the undo cannot know yet whether one returns.
const CLAIMS: [&str; 4] = [
    "INSERT INTO app.t (k, c, a) VALUES (12, 1, 2) IF NOT EXISTS",
    "INSERT INTO app.t (k, s) VALUES (13, 2) IF NOT EXISTS",
    "UPDATE app.t SET s = 2, a = 2 WHERE k = 17 AND c = 1 IF s = null",
    "INSERT INTO app.t (k, c, a) VALUES (19, 1, 2) IF NOT EXISTS",
];

/// At the same time. Old values and deletions, in files and in logs, would override these.
const OVERRIDDEN: [&str; 5] = [
    "INSERT INTO app.t (k, c, a) VALUES (15, 1, 2) IF NOT EXISTS",
    "UPDATE app.t SET a = 2 WHERE k = 14 AND c = 1",
    "DELETE FROM app.t WHERE k = 14",
    "BEGIN BATCH DELETE FROM app.t WHERE k = 1 DELETE FROM app.t WHERE k = 14 APPLY BATCH",
    "UPDATE app.t USING TIMESTAMP EARLY SET a = 2 WHERE k = 1 AND c = 2",
];

/// The partitions of the rows that a result lists with this reason.
fn listed(result: &Json, reason: Option<&str>) -> Vec<i64> {
    let rows = result["overlaps"][0]["listed"].as_array().unwrap().iter();
    let rows = rows.filter(|row| row["reason"].as_str() == reason);
    let mut keys: Vec<i64> = rows.map(|row| row["key"]["k"].as_i64().unwrap()).collect();
    keys.sort_unstable();
    keys
}

#[tokio::test(flavor = "multi_thread")]
async fn claims_and_later_writes_stay_and_are_listed_while_plain_updates_merge() {
    let stage = Stage::begin().await;
    let Stage { past, operator, gate } = &stage;
    let overridden = OVERRIDDEN.map(|cql| cql.replace("EARLY", &now_us().to_string()));
    let ahead = format!("USING TIMESTAMP {}", now_us() + 3_600_000_000);
    stage.execute(&IN_FILES.replace("AHEAD", &ahead)).await;
    let backup = stage.back_up().await;
    stage.execute(&IN_LOGS.replace("AHEAD", &ahead)).await;
    // It is above the old rows, but before the TRUNCATE.
    let lagging = format!("UPDATE app.t USING TIMESTAMP {} SET m = m + {{3}} WHERE k = 12 AND c = 1", now_us());
    stage.execute(SINCE).await;

    let undo = format!("undo {}", stage.event("app.t was truncated").await);
    let (client, run) = (past.cluster.client().await, format!("{undo} --yes"));
    let is_loading = async || client.restore_report(None).await.is_ok_and(|report| !report.catching_up.is_empty());
    let claim = async {
        gate.hold_from(("GET", "/obj/"), "the undo has begun", is_loading).await;
        stage.execute(DURING).await;
        for cql in overridden.iter().map(String::as_str).chain(CLAIMS) {
            let refusal = past.cluster.door(1).execute(statement(cql, All)).await.expect_err(cql);
            assert!(refusal.message.contains("retry after the undo"), "{cql}: {refusal:?}");
            assert_eq!((refusal.status_code(), refusal.outcome()), (Code::Unavailable, Outcome::NotApplied), "{cql}");
        }
        stage.execute(&lagging).await;
        gate.release();
    };
    let ((), result) = tokio::join!(claim, operator.repeat(&run));
    until("all nodes have loaded", async || {
        let report = client.restore_report(None).await.map_err(text)?;
        if report.catching_up.is_empty() { Ok(()) } else { Err(text(report)) }
    })
    .await;
    become_equal(&past.cluster.door(1), Some(TableRef { name: "t".to_owned(), ..app_kv() })).await;

    let updated = |k: i64| json!({"k": k, "c": 1, "a": 2});
    let expected = json!([
        updated(1), {"k": 1, "c": 2, "a": 1, "b": 1}, {"k": 2, "c": 1, "a": 2, "b": 1, "m": [1, 2], "s": 2, "z": 1},
        updated(3), updated(4), updated(5), {"k": 5, "c": 9, "a": 1}, updated(6), updated(7),
        {"k": 8, "c": 1, "m": [2]}, {"k": 9, "s": 2}, {"k": 10, "s": 2}, {"k": 12, "c": 1, "a": 1, "b": 1, "m": [3]},
        {"k": 13, "s": 1, "z": 1}, {"k": 14, "c": 1, "a": 1}, {"k": 16, "c": 1, "a": 2, "s": 2},
        {"k": 17, "s": 1, "z": 1}, {"k": 18, "s": 2, "z": 1},
    ]);
    assert_eq!(stage.rows("app.t").await, expected);
    assert_eq!(listed(&result, Some("timestamps")), [3, 4, 5, 6, 7, 8, 9, 11]);
    assert_eq!(listed(&result, Some("conditional")), [1, 10, 16]);
    assert_eq!(listed(&result, None), [2, 2]);
    assert_eq!(stage.through_origins(backup, "again").await, expected);
    stage.execute(&overridden[1]).await;
    stage.execute(CLAIMS[3]).await;

    assert_eq!(listed(&operator.repeat(&format!("{undo} --plan --merge none")).await, Some("requested")), [1, 10, 16]);
    assert_eq!(listed(&operator.repeat(&format!("{undo} --plan --merge conditional")).await, None), [1, 10, 16]);
    operator.repeat(&format!("{run} --merge all")).await;
    assert_eq!(stage.rows("app.t").await[3], json!({"k": 3, "c": 1, "a": 1}));
}

#[tokio::test(flavor = "multi_thread")]
async fn too_many_conflicts_are_refused_with_a_command_that_keeps_both_sides() {
    let stage = Stage::begin().await;
    let (long, now) = ("x".repeat(30_000), now_us());
    let write = async |value: i64, timestamp: i64| {
        for k in 0..20 {
            let key = format!("k = {k} AND c = '{long}'");
            stage.execute(&format!("UPDATE app.t USING TIMESTAMP {timestamp} SET a = {value} WHERE {key}")).await;
        }
    };
    stage.execute("CREATE TABLE app.t (k int, c text, a int, PRIMARY KEY (k, c))").await;
    write(1, now).await;
    stage.back_up().await;
    stage.execute("TRUNCATE app.t").await;
    write(2, now - 2).await;

    let undo = format!("undo {} --yes", stage.event("app.t was truncated").await);
    let refusal = stage.operator.run(&undo).await.unwrap_err();
    let advice = refusal.split('`').find_map(|part| part.strip_prefix("trefoil ")).expect(&refusal);
    stage.operator.run(&format!("{} --yes", advice.replace("NAME", "old"))).await.unwrap();
    // The failed undo has withdrawn its announcement.
    write(3, now - 1).await;
    for (table, value) in [("app.old", 1), ("app.t", 3)] {
        assert_eq!(stage.rows(table).await.as_array().unwrap().iter().filter(|row| row["a"] == value).count(), 20);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_undo_that_would_block_all_writes_needs_consent() {
    let stage = Stage::begin().await;
    stage.execute("CREATE TABLE app.t (k int PRIMARY KEY); INSERT INTO app.t (k) VALUES (-1)").await;
    let ahead = now_us() + 3_600_000_000;
    for first in (0..4_100).step_by(20) {
        let keys: Vec<String> = (first..first + 20).map(|key: i32| key.to_string()).collect();
        stage.execute(&format!("DELETE FROM app.t USING TIMESTAMP {ahead} WHERE k IN ({})", keys.join(", "))).await;
    }
    stage.back_up().await;
    stage.execute("TRUNCATE app.t").await;

    let undo = format!("undo {} --yes", stage.event("app.t was truncated").await);
    let refusal = stage.operator.run(&undo).await.unwrap_err();
    assert!(refusal.contains("--block-writes"), "{refusal}");
    stage.execute("INSERT INTO app.t (k) VALUES (-2)").await;

    stage.operator.run(&format!("{undo} --block-writes")).await.unwrap();
    assert_eq!(stage.rows("app.t").await, json!([{"k": -2}, {"k": -1}]));
}
