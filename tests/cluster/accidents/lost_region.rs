//! Follows "Recover from a lost region" of docs/regions.md, with writes of every kind up to the loss.

use std::time::{Duration, SystemTime};

use trefoil_proto::v1::Consistency::{All, LocalQuorum};
use trefoil_proto::v1::ring_goal::Change;
use trefoil_proto::v1::{RemoveRegion, RingGoal};
use trefoil_s3::local::HttpFault;

use super::rows::{advised_time, create, execute, insert, keys, settings, succeeds};
use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::process::Settings;
use crate::regions::{EU, Regions, US};
use crate::topology::{connect, operate, refused, scripts, shell};
use crate::wait::until;

const TABLES: [&str; 3] = [
    "CREATE TABLE IF NOT EXISTS demo.lists (k bigint PRIMARY KEY, l list<int>)",
    "CREATE TABLE IF NOT EXISTS demo.counts (k bigint PRIMARY KEY, n counter)",
    "CREATE TABLE IF NOT EXISTS demo.claims (k bigint PRIMARY KEY, v bigint)",
];

/// Each runs in `eu` before the cut and during it. Written twice, they would have another effect.
const NOT_IDEMPOTENT: [&str; 2] =
    ["UPDATE demo.lists SET l = l + [7] WHERE k = 1", "UPDATE demo.counts SET n = n + 5 WHERE k = 1"];

const ONLY_IN_EU: [&str; 3] = [
    "DELETE FROM demo.flights WHERE k = 0",
    "UPDATE demo.flights SET v = -1 WHERE k = 1",
    "BEGIN BATCH INSERT INTO demo.claims (k, v) VALUES (1, 1); INSERT INTO demo.claims (k, v) VALUES (2, 2); \
     APPLY BATCH",
];

const LATER_IN_US: [&str; 3] = [
    "UPDATE demo.flights SET v = 100 WHERE k = 5",
    "DELETE FROM demo.flights WHERE k = 6",
    "DELETE FROM demo.flights WHERE k = 2",
];

/// Sends each statement once.
async fn run_in_eu(cluster: &Cluster, level: &str, statements: &[&str]) {
    for statement in statements {
        shell(cluster, &format!("trefoil cql '{statement}' --local-region eu --consistency {level}")).await;
    }
}

/// Waits until each node has uploaded a chunk that it began after now.
async fn await_upload(bucket: &Bucket, nodes: [u32; 3]) {
    let now = SystemTime::now();
    for node in nodes {
        until("the log is archived", async || {
            let chunks = bucket.objects(&format!("/log/{node:08x}/"));
            let later = chunks.iter().filter(|path| path.metadata().is_ok_and(|it| it.modified().unwrap() > now));
            if later.count() >= 2 { Ok(()) } else { Err(node) }
        })
        .await;
    }
}

/// Stops all nodes, and starts the `survivors` again as the only voters.
pub(super) async fn recover_metadata(cluster: &mut Cluster, survivors: [u32; 3]) {
    cluster.kill_all();
    let work = tempfile::tempdir().unwrap();
    let data = survivors.map(|id| cluster.node(id).data_directory().display().to_string()).join(" ");
    let recovery = format!(
        "cd {}; n=0
         for data in {data}; do n=$((n + 1)); trefoild recover inspect --data-dir $data --output $n.survivor; done
         trefoild recover plan *.survivor --output cluster.recovery
         for data in {data}; do trefoild recover apply cluster.recovery --data-dir $data --yes; done",
        work.path().display()
    );
    shell(cluster, &recovery).await;
    for id in survivors {
        cluster.node_mut(id).start();
    }
    for id in survivors {
        cluster.node_mut(id).ready().await;
    }
}

/// The rows of a table as JSON, sorted.
async fn rows(cluster: &Cluster, table: &str) -> Vec<String> {
    let printed = succeeds(cluster, &format!("scan {table} --consistency ALL")).await;
    let mut rows: Vec<String> = printed.lines().filter(|line| line.starts_with('{')).map(str::to_owned).collect();
    rows.sort();
    rows
}

#[tokio::test(flavor = "multi_thread")]
async fn the_runbook_brings_back_what_only_a_lost_region_had() {
    let bucket = Bucket::serve().await;
    // As by default, the logs of a region that is cut off close long after they are uploaded.
    let replication = "report_ms = 200\nclosed_behind_s = 30\n".to_owned();
    let settings = Settings { replication, ..settings(&bucket) };
    let mut regions = Regions::prepare(Regions::places(), Duration::ZERO, settings);
    regions.cluster.start_all().await;
    for (table, replication) in [("demo.flights", "{'us': 3, 'eu': 3}"), ("orders.t", "{'eu': 3}")] {
        create(&regions.cluster, table, replication).await;
        insert(&regions.cluster, (4, All), table, 0..5).await;
    }
    for table in TABLES {
        execute(&regions.cluster, (4, All), table).await;
    }
    operate(&regions.cluster, "backup create --wait").await;
    run_in_eu(&regions.cluster, "ALL", &NOT_IDEMPOTENT).await;

    // These writes reach the bucket, but never the other region.
    regions.cut_off("eu").await;
    let cluster = &mut regions.cluster;
    insert(cluster, (4, LocalQuorum), "demo.flights", 5..10).await;
    run_in_eu(cluster, "LOCAL_QUORUM", &[&NOT_IDEMPOTENT[..], &ONLY_IN_EU].concat()).await;
    insert(cluster, (4, LocalQuorum), "orders.t", 5..10).await;
    await_upload(&bucket, EU).await;
    EU.into_iter().for_each(|id| cluster.kill(id));
    for statement in LATER_IN_US {
        execute(cluster, (1, LocalQuorum), statement).await;
    }

    refused(cluster, "region remove eu --accept-loss --salvage --yes", "pass --drop-keyspaces").await;
    let runbook = scripts("regions.md", "Recover from a lost region");

    // The API does not give the archived writes up by default.
    let client = connect(cluster).await;
    let name = "eu".to_owned();
    let remove = RemoveRegion { name, accept_loss: true, drop_keyspaces: true, ..RemoveRegion::default() };
    let goal = RingGoal { change: Some(Change::RemoveRegion(remove)), ..RingGoal::default() };
    let planned = client.plan_ring(goal.clone()).await.map(drop);
    let applied = client.apply_ring(goal, "").await.map(drop);
    for answer in [planned, applied] {
        let refusal = answer.unwrap_err().to_string();
        assert!(refusal.contains("call RegionSalvage.Run on every surviving node"), "{refusal}");
    }

    // A salvage that fails on one log leaves the region in the ring. Repeating it writes the others again.
    bucket.fail(|request| request.path.contains("/log/00000006/").then_some(HttpFault::Answers(403, "AccessDenied")));
    refused(cluster, runbook[0].trim_start_matches("trefoil "), "the region was not removed").await;
    bucket.fail(|_| None);

    let printed = shell(cluster, &runbook[0]).await;
    assert!(printed.contains(runbook[1].lines().next().unwrap().trim_end_matches(" --yes")), "{printed}");
    let flights = [(1, -1), (3, 3), (4, 4), (5, 100), (7, 7), (8, 8), (9, 9)];
    assert_eq!(rows(cluster, "demo.flights").await, flights.map(|(k, v)| format!(r#"{{"k":{k},"v":{v}}}"#)));
    assert_eq!(rows(cluster, "demo.lists").await, [r#"{"k":1,"l":[7,7]}"#]);
    assert_eq!(rows(cluster, "demo.counts").await, [r#"{"k":1,"n":10}"#]);
    assert_eq!(keys(cluster, "demo.claims").await, [1, 2]);

    let consistent = succeeds(cluster, "restore plan --keyspace orders --latest --region eu=us").await;
    assert!(consistent.contains("a restore with --salvage adds the later ones"), "{consistent}");
    shell(cluster, &runbook[1]).await;
    assert_eq!(keys(cluster, "orders.t").await, Vec::from_iter(0..10));

    // The latest restorable time passes the loss only with the backup that follows the change of the ring.
    let latest = until("the plan warns of the loss", async || {
        let plan = succeeds(cluster, "restore plan --table demo.flights --as latest --latest").await;
        if plan.contains("region eu was removed with --accept-loss") { Ok(plan) } else { Err(plan) }
    })
    .await;
    succeeds(cluster, &format!("restore plan --table demo.flights --as before --at {}", advised_time(&latest))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_with_most_voters_is_salvaged_after_the_recovery_and_what_is_left_out_stops_the_removal() {
    let bucket = Bucket::serve().await;
    let mut regions = Regions::prepare(Regions::places(), Duration::ZERO, settings(&bucket));
    regions.cluster.start_all().await;
    create(&regions.cluster, "demo.flights", "{'us': 3, 'eu': 3}").await;
    insert(&regions.cluster, (1, All), "demo.flights", 0..5).await;
    operate(&regions.cluster, "backup create --wait").await;

    // Only `us` has five rows, a table and a column.
    regions.cut_off("us").await;
    let cluster = &mut regions.cluster;
    insert(cluster, (1, LocalQuorum), "demo.flights", 5..10).await;
    execute(cluster, (1, LocalQuorum), TABLES[2]).await;
    insert(cluster, (1, LocalQuorum), "demo.claims", 0..1).await;
    execute(cluster, (1, LocalQuorum), "ALTER TABLE demo.flights ADD miles bigint").await;
    execute(cluster, (1, LocalQuorum), "INSERT INTO demo.flights (k, miles) VALUES (0, 7)").await;
    await_upload(&bucket, US).await;
    recover_metadata(cluster, EU).await;

    // This column gets the ID that `miles` had in `us`.
    execute(cluster, (4, LocalQuorum), "ALTER TABLE demo.flights ADD price bigint").await;
    for left_out in ["which only the lost region knew", "columns that only the lost region knew"] {
        refused(cluster, "region remove us --accept-loss --yes", left_out).await;
    }
    operate(cluster, "region remove us --accept-loss --no-salvage --yes").await;
    assert_eq!(keys(cluster, "demo.flights").await, Vec::from_iter(0..10));
    assert!(!rows(cluster, "demo.flights").await.concat().contains(r#""price":7"#));
}
