//! `trefoil undo` and the writes that its comparison cannot see: purged, interrupted, or made after a cancellation.

use std::time::Duration;

use futures_util::future::{join_all, select_all};
use serde_json::json;
use trefoil_proto::v1::Consistency::{All, Quorum};
use trefoil_server::dev::Wan;

use super::conflicts::Stage;
use super::ledger::now_us;
use crate::before_backup::truncate;
use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::door::statement;
use crate::process::Settings;
use crate::restore::text;
use crate::restore_refusals::trefoil;
use crate::topology::{operate, operate_json};
use crate::wait::until;

/// Truncates a table whose row has this timestamp, and returns the command that undoes it.
async fn truncated(stage: &Stage, timestamp: i64) -> String {
    stage.execute("CREATE TABLE app.t (k int PRIMARY KEY) WITH lateness = 3600").await;
    stage.execute(&format!("INSERT INTO app.t (k) VALUES (1) USING TIMESTAMP {timestamp}")).await;
    stage.back_up().await;
    stage.execute("TRUNCATE app.t").await;
    format!("undo {}", stage.event("app.t was truncated").await)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backdated_deletion_that_may_be_purged_needs_consent() {
    let stage = Stage::with_replication("closed_behind_s = 2\npurge_after_s = 1\n").await;
    let undo = truncated(&stage, now_us()).await;
    stage.execute("DELETE FROM app.t WHERE k = 2").await;
    assert_eq!(stage.operator.repeat(&format!("{undo} --plan")).await["purged_tables"], json!([]));

    // Just within the lateness, so purging is not suspended.
    stage.execute(&format!("DELETE FROM app.t USING TIMESTAMP {} WHERE k = 3", now_us() - 3_590_000_000)).await;
    let refusal = stage.operator.run(&format!("{undo} --yes")).await.unwrap_err();
    assert!(refusal.contains("--accept-purged-deletes"), "{refusal}");
    assert_eq!(stage.rows("app.t").await, json!([]));
    stage.operator.repeat(&format!("{undo} --yes --accept-purged-deletes")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_undo_refuses_low_timestamps_while_a_node_may_be_loading() {
    let mut stage = Stage::begin().await;
    let old = now_us();
    let undo = truncated(&stage, old).await + " --yes --no-wait";
    let client = stage.past.cluster.client().await;
    let is_loading = async || client.restore_report(None).await.is_ok_and(|report| !report.catching_up.is_empty());
    let hold = stage.gate.hold_from(("GET", "/obj/"), "the undo has begun", is_loading);
    let ((), began) = tokio::join!(hold, stage.operator.repeat(&undo));

    stage.past.cluster.kill(3);
    let cancel = format!("restore cancel {}", began["restore"].as_str().unwrap());
    stage.operator.repeat(&cancel).await;
    stage.gate.release();
    let door = stage.past.cluster.door(1);
    let low = statement(&format!("DELETE FROM app.t USING TIMESTAMP {} WHERE k = 1", old - 1), Quorum);
    let refusal = door.execute(low.clone()).await.unwrap_err();
    assert!(refusal.message.contains("--accept-lost-writes"), "{refusal:?}");

    stage.operator.repeat(&format!("{cancel} --accept-lost-writes")).await;
    until("the write is accepted", async || door.execute(low.clone()).await.map_err(text)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_claims_are_not_mixed_with_old_rows() {
    const KEYS: u64 = 32;
    let bucket = Bucket::serve().await;
    let mut cluster = Cluster::prepare(1, Settings { vnodes: 8, ..bucket.settings() });
    let nodes: Vec<_> = cluster.places().iter().map(|place| (place.peer.to_string(), place.peer)).collect();
    let wan = Wan::start(&nodes, Duration::from_millis(100), false).unwrap();
    for id in cluster.ids() {
        let (name, routes) = wan.routes(id);
        cluster.node_mut(id).set_variable(&name, &routes);
    }
    cluster.begin().await;

    let door = cluster.door(1);
    let execute = async |cql: String, level| {
        until(&cql, async || door.execute(statement(&cql, level)).await.map_err(text)).await;
    };
    let on_all_keys = async |cql: &str, level| {
        join_all((0..KEYS).map(|key| Box::pin(execute(cql.replace('#', &key.to_string()), level)))).await;
    };
    execute("ALTER TABLE app.kv ADD IF NOT EXISTS admin boolean".to_owned(), All).await;
    on_all_keys("INSERT INTO app.kv (k, v, admin) VALUES (#, 1, true)", All).await;
    operate(&cluster, "backup create --wait").await;
    let undo = format!("undo {} --yes", truncate(&cluster).await);

    // When the first claim ends, the others are in every phase. Without node 3, no watermark settles them.
    cluster.kill(3);
    let settle = "DELETE FROM app.kv WHERE k = # IF v = 3";
    on_all_keys(settle, Quorum).await;
    let claim = async |key: u64| {
        tokio::time::sleep(Duration::from_millis(15 * key)).await;
        execute(format!("INSERT INTO app.kv (k, v) VALUES ({key}, 2) IF NOT EXISTS"), Quorum).await;
    };
    select_all((0..KEYS).map(|key| Box::pin(claim(key)))).await;
    for id in [1, 2] {
        cluster.kill(id);
    }
    for id in [1, 2] {
        cluster.node_mut(id).start();
    }
    for id in [1, 2] {
        cluster.node_mut(id).ready().await;
    }
    cluster.settled().await;

    // On a busy machine, no claim may have been between its proposal and its commit.
    let (code, printed) = trefoil(&cluster, &undo).await;
    println!("{printed}");
    on_all_keys(settle, Quorum).await;
    if code != 0 {
        assert!(printed.contains("an interrupted batch or conditional write"), "{printed}");
        operate(&cluster, &undo).await;
    }

    let rows = operate_json(&cluster, "scan app.kv --consistency quorum").await;
    assert_eq!(rows.len(), KEYS as usize);
    assert!(rows.iter().all(|row| (row["v"] == 1) == (row["admin"] == true)), "{rows:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lateness_that_was_lowered_under_another_table_id_needs_consent() {
    let stage = Stage::with_replication("closed_behind_s = 2\npurge_after_s = 1\n").await;
    let undo = truncated(&stage, now_us()).await;
    stage.execute("DELETE FROM app.t WHERE k = 1; ALTER TABLE app.t WITH lateness = 1").await;
    stage.execute("ALTER TABLE app.t WITH lateness = 3600; TRUNCATE app.t").await;

    assert_eq!(stage.operator.repeat(&format!("{undo} --plan")).await["purged_tables"], json!(["app.t"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_later_removal_of_deletions_must_be_undone_first() {
    let stage = Stage::begin().await;
    let undo = truncated(&stage, now_us()).await;
    let truncate_again = async |known: &str| {
        stage.execute("TRUNCATE app.t").await;
        until("the event is listed", async || {
            let newest = format!("undo {}", stage.event("app.t was truncated").await);
            if newest == known { Err("it is not") } else { Ok(newest) }
        })
        .await
    };

    let of_nothing = truncate_again(&undo).await;
    let plan = stage.operator.repeat(&format!("{undo} --plan")).await;
    assert_eq!(plan["purged_tables"], json!([]));
    assert!(plan["warnings"].to_string().contains("TRUNCATE app.t followed"), "{plan}");

    stage.execute("DELETE FROM app.t WHERE k = 1; INSERT INTO app.t (k) VALUES (2)").await;
    let of_deletion = truncate_again(&of_nothing).await;
    let refusal = stage.operator.run(&format!("{undo} --yes")).await.unwrap_err();
    assert!(refusal.contains(&format!("run `trefoil {of_deletion}` first")), "{refusal}");

    for undo in [of_deletion, of_nothing, undo] {
        stage.operator.repeat(&format!("{undo} --yes")).await;
    }
    assert_eq!(stage.rows("app.t").await, json!([{"k": 2}]));
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_that_were_rewound_since_the_removal_need_consent() {
    let stage = Stage::begin().await;
    let undo = truncated(&stage, now_us()).await + " --yes";
    let at = now_us();
    stage.execute("INSERT INTO app.t (k) VALUES (1)").await;
    stage.operator.repeat(&format!(r#"rewind partitions app.t {{"k":1}} --at {at} --no-undo --yes"#)).await;
    stage.event("partitions of table app.t").await;

    let refusal = stage.operator.run(&undo).await.unwrap_err();
    assert!(refusal.contains("pass --skip-rewound"), "{refusal}");
    let result = stage.operator.repeat(&format!("{undo} --skip-rewound")).await;
    assert!(result["warnings"].to_string().contains("get no old rows"), "{result}");
}

#[tokio::test(flavor = "multi_thread")]
async fn list_elements_that_were_removed_by_value_do_not_return() {
    let stage = Stage::begin().await;
    stage.execute("CREATE TABLE app.t (k int, c int, l list<int>, s list<int> STATIC, PRIMARY KEY (k, c))").await;
    stage.execute("INSERT INTO app.t (k, c, l, s) VALUES (1, 1, [1, 2, 1], [1, 2])").await;
    let backup = stage.back_up().await;
    stage.execute("UPDATE app.t SET l = l + [1, 3] WHERE k IN (1, 2) AND c = 1; TRUNCATE app.t").await;
    stage.execute("UPDATE app.t SET l = l - [1], s = s - [2] WHERE k = 1 AND c = 1").await;
    stage.execute("UPDATE app.t SET l = l + [1] WHERE k = 1 AND c = 1").await;

    // Until the old rows are loaded, such a removal would miss them.
    let client = stage.past.cluster.client().await;
    let is_loading = async || client.restore_report(None).await.is_ok_and(|report| !report.catching_up.is_empty());
    let hold = stage.gate.hold_from(("GET", "/obj/"), "the undo has begun", is_loading);
    let undo = format!("undo {} --yes --no-wait", stage.event("app.t was truncated").await);
    tokio::join!(hold, stage.operator.repeat(&undo));
    let (door, removal) =
        (stage.past.cluster.door(1), statement("UPDATE app.t SET l = l - [3] WHERE k = 2 AND c = 1", All));
    let refusal = door.execute(removal.clone()).await.unwrap_err();
    assert!(refusal.message.contains("cannot be removed by value yet"), "{refusal:?}");

    stage.gate.release();
    until("the undo ends", async || if is_loading().await { Err("it is loading") } else { Ok(()) }).await;
    until("the removal is accepted", async || door.execute(removal.clone()).await.map_err(text)).await;
    let expected = json!([{"k": 1, "c": 1, "l": [2, 3, 1], "s": [1]}, {"k": 2, "c": 1, "l": [1]}]);
    assert_eq!(stage.rows("app.t").await, expected);
    assert_eq!(stage.through_origins(backup, "again").await, expected);
}
