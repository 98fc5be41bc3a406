//! What the command line and the metrics report about repair jobs and nights.

use serde_json::{Value as Json, json};
use trefoil_model::CellKind;
use trefoil_proto::v1::Consistency::All;

use crate::cluster::Cluster;
use crate::nightly_audit::{json, load, start_a_night};
use crate::plant::{Planter, bigint, now};
use crate::process::Settings;
use crate::restore_refusals::expect;
use crate::wait::until;

/// The value of the metric `trefoil_repair_NAME` on node 1.
async fn metric(cluster: &Cluster, name: &str) -> u64 {
    let page = cluster.node(1).get("/metrics").await.unwrap();
    let prefix = format!("trefoil_repair_{name} ");
    page.lines().find_map(|line| line.strip_prefix(&prefix)).unwrap_or_else(|| panic!("{page}")).parse().unwrap()
}

async fn await_metric(cluster: &Cluster, name: &str, expected: u64) {
    until(&format!("{name} is {expected}"), async || match metric(cluster, name).await {
        value if value == expected => Ok(()),
        value => Err(value),
    })
    .await;
}

/// Runs a night to its end, which must be a success, and returns its jobs.
async fn night(cluster: &mut Cluster) -> Vec<Json> {
    // A driver starts at most one night a minute, unless it restarts.
    cluster.kill(1);
    cluster.start_one(1).await;
    cluster.whole().await;

    let before = json(cluster, "repair list").await["jobs"].as_array().unwrap().len();
    start_a_night(cluster).await;
    json(cluster, &format!("repair status {}", before + 1)).await;
    expect(cluster, "repair watch", 0, &["nightly repair of "]).await;

    // A change returns when all nodes have applied it, and so the end of the jobs.
    json(cluster, "repair schedule --alarm-after 3d").await;
    let status = json(cluster, "repair status").await;
    assert_eq!(status["night"]["proven"], true, "{status}");
    status["night"]["jobs"].as_array().unwrap().clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_state_their_extent_and_metrics_count_healed_rows_and_failed_jobs() {
    let mut cluster = Cluster::start(1).await;
    for key in 0..50 {
        cluster.door(1).write(key, 1, All).await.unwrap();
    }

    let first = json(&cluster, "repair start --incremental --wait").await;
    let extent = &first["extent"];
    assert_eq!(extent["in_full"], json!([{ "table": "app.kv", "vnodes": 64 }]), "{first}");
    assert!(extent["since_us"].is_null() && extent["tables_in_full"] == 1, "{first}");
    assert!(extent["read_bytes"].as_u64().unwrap() > 0, "{first}");
    expect(&cluster, "repair status 1", 0, &["in full     app.kv: 64 vnodes", "\n  read   "]).await;

    let planter = Planter::new(&cluster, "app.kv").await;
    planter.plant(2, &[planter.cell(7, &[], "v", CellKind::Live(bigint(2)))]).await;
    let second = json(&cluster, "repair start --incremental --wait").await;
    assert_eq!(second["extent"]["since_us"], first["started_at_us"], "{second}");
    assert!(second["extent"]["tables_in_full"] == 0 && second["healed"] == 1, "{second}");
    await_metric(&cluster, "healed_rows_total", 1).await;
    assert_eq!(metric(&cluster, "failed_jobs_total").await, 0);

    cluster.door(1).apply("CREATE TABLE app.newer (k int PRIMARY KEY)").await.unwrap();
    until("the report names the newer table", async || {
        let report = json(&cluster, "repair status 2").await;
        if report["note"].as_str().unwrap().ends_with("after its start: app.newer") { Ok(()) } else { Err(report) }
    })
    .await;
    cluster.door(1).apply("DROP TABLE app.newer").await.unwrap();

    // A full proof counts as a proof of the changes too.
    let age = async || metric(&cluster, "changes_age_seconds").await;
    until("the incremental proof ages", async || if age().await >= 3 { Ok(()) } else { Err("it is new") }).await;
    let started_us = json(&cluster, "repair start --wait").await["started_at_us"].as_i64().unwrap();
    expect(&cluster, "repair status 3", 0, &["covered     all rows"]).await;
    until("the age counts from the full proof", async || {
        let age_s = age().await as i64;
        let full_age_s = (now().timestamp.0 - started_us) / 1_000_000;
        if age_s <= full_age_s + 1 { Ok(()) } else { Err(format!("{age_s} s, not {full_age_s} s")) }
    })
    .await;

    cluster.kill(3);
    expect(&cluster, "repair start --give-up-after 1s --wait", 1, &["not proven"]).await;
    await_metric(&cluster, "failed_jobs_total", 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proven_audit_does_not_hide_an_earlier_job_of_its_night() {
    let mut cluster = Cluster::start(1).await;

    // The reconcile job waits for node 3, and the night's audit is queued behind job 1, which does too.
    cluster.kill(3);
    cluster.settled().await;
    json(&cluster, "repair start --give-up-after 1h").await;
    start_a_night(&cluster).await;
    json(&cluster, "repair status 3").await;
    json(&cluster, "repair cancel 2").await;
    cluster.start_one(3).await;

    expect(&cluster, "repair watch", 1, &["job 2 cancelled, job 3 proven", "error: repair job 2: cancelled"]).await;
    expect(&cluster, "repair watch 3", 0, &[]).await;
    json(&cluster, "repair schedule --alarm-after 3d").await;
    expect(&cluster, "repair status", 0, &["repair job 2: reconcile", "repair job 3: audit"]).await;

    let mut status = json(&cluster, "repair status").await;
    let night = status.as_object_mut().unwrap().remove("night").unwrap();
    assert_eq!(status, json(&cluster, "repair status 3").await);
    assert_eq!(night["jobs"], json!([json(&cluster, "repair status 2").await, status]));
    assert!(status["proven"] == true && night["proven"] == false, "{night}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_nightly_incremental_audit_runs_when_due_and_can_be_turned_off() {
    let cluster = &mut load(Cluster::prepare(1, Settings::default()), 6).await;

    // The first night measures the pace of the full audit.
    assert_eq!(metric(cluster, "incremental_due").await, 0);
    assert_eq!(night(cluster).await.len(), 2);
    await_metric(cluster, "incremental_due", 1).await;
    let jobs = night(cluster).await;
    assert!(jobs[1]["proven"] == true && jobs[1]["vnodes_deferred"].as_u64() > Some(0), "{jobs:?}");
    let limits = ["since the last proof, in the ", "that fit into the window", "and in those only the rows written"];
    expect(cluster, &format!("repair status {}", jobs[1]["id"]), 0, &limits).await;

    expect(cluster, "repair schedule", 0, &["incremental audit: auto"]).await;
    expect(cluster, "repair schedule --incremental off", 0, &["incremental audit: off", "window: 1s"]).await;
    await_metric(cluster, "incremental_due", 0).await;
    assert_eq!(night(cluster).await.len(), 2);

    assert_eq!(json(cluster, "repair schedule --incremental auto").await["incremental"], "auto");
    await_metric(cluster, "incremental_due", 1).await;
}
