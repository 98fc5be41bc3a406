//! `trefoil rewind partitions` under an application that sets its own timestamps.

use super::ledger::now_us;
use super::partition_contents::{begin, execute, rewind};
use crate::cluster::Cluster;
use crate::restore_refusals::{expect, trefoil};

const MILLISECONDS: i64 = 1;
const VERSIONS: i64 = 2;
/// Written in milliseconds, and by mistake in microseconds.
const MIXED: i64 = 3;
/// Dated a day back.
const LAGGING: i64 = 4;
/// Created by mistake, in microseconds.
const STRAY: i64 = 5;

async fn write(cluster: &Cluster, key: i64, value: &str, timestamp: i64) {
    execute(cluster, &[&format!("INSERT INTO app.t (k, v) VALUES ({key}, '{value}') USING TIMESTAMP {timestamp}")])
        .await;
}

/// A table that takes other units cannot be rewound by partition, but one may have them from its earlier options.
async fn accept_other_units(cluster: &Cluster, accepts: bool) {
    let rule = if accepts { "deletion_time" } else { "timestamp" };
    cluster.door(1).apply(&format!("ALTER TABLE app.t WITH purge_by = '{rule}'")).await.unwrap();
}

async fn holds(cluster: &Cluster, key: i64, value: &str) {
    expect(cluster, &format!(r#"get app.t {{"k":{key}}} --consistency ALL"#), 0, &[value]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_after_a_rewind_take_effect_or_the_partition_is_refused() {
    let past = begin().await;
    let cluster = &past.cluster;
    cluster.door(1).apply("CREATE TABLE app.t (k bigint PRIMARY KEY, v text) WITH timestamps = 'any'").await.unwrap();
    accept_other_units(cluster, true).await;
    let (start_ms, yesterday) = (now_us() / 1_000, now_us() - 86_400_000_000);
    for (key, timestamp) in [(MILLISECONDS, start_ms), (VERSIONS, 1), (MIXED, start_ms), (LAGGING, yesterday)] {
        write(cluster, key, "right", timestamp).await;
    }
    past.back_up().await;
    let (at, _) = past.moment();
    for (key, timestamp) in [(MILLISECONDS, at / 1_000), (VERSIONS, 2), (MIXED, at + 1), (LAGGING, yesterday + 1)] {
        write(cluster, key, "wrong", timestamp).await;
    }
    accept_other_units(cluster, false).await;
    past.archived(at).await;

    let run = format!("--at {at} --yes");
    rewind(cluster, &[MILLISECONDS], &run, 0).await;
    holds(cluster, MILLISECONDS, "right").await;
    accept_other_units(cluster, true).await;
    write(cluster, MILLISECONDS, "later", now_us() / 1_000).await;
    holds(cluster, MILLISECONDS, "later").await;
    let deletion = format!("DELETE FROM app.t USING TIMESTAMP {} WHERE k = {MILLISECONDS}", now_us() / 1_000);
    execute(cluster, &[&deletion]).await;
    accept_other_units(cluster, false).await;
    let (code, rows) = trefoil(cluster, "scan app.t --consistency ALL").await;
    assert_eq!((code, rows.matches(r#""k":"#).count()), (0, 3), "{rows}");

    write(cluster, STRAY, "wrong", now_us()).await;
    let result = rewind(cluster, &[VERSIONS, MIXED, LAGGING, STRAY, 77], &run, 1).await;
    assert_eq!(result["refused"].to_string().matches("--accept-lost-writes").count(), 4, "{result}");
    assert_eq!(result["empty"], serde_json::json!([{ "k": 77 }]));
    for key in [VERSIONS, MIXED, LAGGING, STRAY] {
        holds(cluster, key, "wrong").await;
    }
    let plan = format!(r#"rewind partitions app.t {{"k":77}} --at {at} --plan"#);
    expect(cluster, &plan, 0, &[r#"matched nothing: {"k":77}"#]).await;

    rewind(cluster, &[VERSIONS], &format!("{run} --accept-lost-writes"), 0).await;
    holds(cluster, VERSIONS, "right").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lagging_writer_is_recognized_under_a_mistake_that_is_dated_now() {
    let past = begin().await;
    let cluster = &past.cluster;
    cluster.door(1).apply("CREATE TABLE app.t (k bigint PRIMARY KEY, v text) WITH timestamps = 'any'").await.unwrap();
    past.back_up().await;

    // Within the lateness, so purging is not suspended.
    write(cluster, LAGGING, "right", now_us() - 1_200_000_000).await;
    let (at, _) = past.moment();
    write(cluster, LAGGING, "wrong", now_us()).await;
    past.archived(at).await;

    let result = rewind(cluster, &[LAGGING], &format!("--at {at} --yes"), 1).await;
    assert!(result["refused"].to_string().contains("the table gets backdated writes"), "{result}");
    holds(cluster, LAGGING, "wrong").await;
}
