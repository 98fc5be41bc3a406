//! Wrong wall clocks: they remove no data, raise an alarm, and leave a way to resume writes.

#![cfg(target_os = "linux")]

use std::time::{SystemTime, UNIX_EPOCH};

use tonic::Code;
use trefoil_client::Client;
use trefoil_model::catch_up::AHEAD_MAX_US;
use trefoil_proto::v1::Consistency::{All, One, Quorum};
use trefoil_proto::v1::repair_client::RepairClient;
use trefoil_proto::v1::restore_request::{What, When};
use trefoil_proto::v1::{
    ExecuteRequest, HintsAction, MutateRequest, NodeReport, Outcome, RepairState, SetRepairScheduleRequest, Snapshot,
    StartRepairRequest,
};
use uuid::Uuid;

use crate::cluster::Cluster;
use crate::door::{statement, write_request};
use crate::process::{Settings, get};
use crate::restore::{Past, empty, over, rows, text};
use crate::system_clock::SystemClock;
use crate::wait::until;

const HOUR_S: i64 = 3_600;
const DAY_S: i64 = 24 * HOUR_S;

/// Longer than hints and the snapshots of dropped tables are kept.
const MONTH_S: i64 = 30 * DAY_S;

/// A running cluster with a node in each zone, and the nodes' system clocks.
async fn start(zones: &[&str], replication: &str) -> (Cluster, Vec<SystemClock>) {
    let settings = Settings { replication: replication.to_owned(), ..Settings::default() };
    let mut cluster = Cluster::prepare_in(zones, settings);
    let clocks = cluster.ids().map(|id| SystemClock::install(cluster.node_mut(id))).collect();
    cluster.begin().await;
    (cluster, clocks)
}

fn now_us() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_micros() as i64
}

async fn client(cluster: &Cluster) -> Client {
    Client::builder(cluster.endpoints()).connect().await.unwrap()
}

/// Writes a row of `app.kv` through node `id`, as soon as the cluster accepts it; returns its timestamp.
async fn write(cluster: &Cluster, id: u32, request: MutateRequest) -> i64 {
    let door = cluster.door(id);
    until("the write is acknowledged", async || door.mutate(request.clone()).await.map_err(text)).await.timestamp_us
}

fn expiring(key: i64, ttl_s: u32) -> MutateRequest {
    let mut request = write_request(key, key, All);
    request.mutation.as_mut().unwrap().changes[0].ttl_s = Some(ttl_s);
    request
}

/// Rows 1 and 2 live for an hour, each in a file of its own on every node.
async fn write_two_files(cluster: &Cluster) {
    for key in [1, 2] {
        write(cluster, 1, expiring(key, 3_600)).await;
        client(cluster).await.flush(None).await.unwrap();
    }
}

async fn assert_both_rows_everywhere(cluster: &Cluster) {
    cluster.whole().await;
    for id in cluster.ids() {
        until(&format!("node {id} has both rows"), async || match cluster.door(id).scan(One).await {
            Ok(rows) if rows == [(1, 1), (2, 2)] => Ok(()),
            other => Err(text(other)),
        })
        .await;
    }
}

/// Waits until node `id` has at most so many files of a table.
async fn await_files(cluster: &Cluster, id: u32, table: &str, most: u64) {
    let client = client(cluster).await;
    until(&format!("node {id} has at most {most} files of {table}"), async || {
        let nodes = client.compaction().await.map_err(text)?;
        let node = nodes.iter().find(|node| node.node == id && node.error.is_empty()).ok_or("no answer")?;
        let files: u64 = node.tables.iter().filter(|of| of.table == table).map(|of| of.files).sum();
        if files <= most { Ok(()) } else { Err(format!("{files} files")) }
    })
    .await;
}

/// Compacts `app.kv`, and waits until node `id` has finished.
async fn compact(cluster: &Cluster, id: u32) {
    client(cluster).await.compact("app.kv").await.unwrap();
    await_files(cluster, id, "kv", 1).await;
}

/// Waits until the status of node `id` meets a condition.
async fn await_report(cluster: &Cluster, id: u32, what: &str, holds: impl Fn(&NodeReport) -> bool) {
    let client = client(cluster).await;
    until(&format!("node {id} reports {what}"), async || {
        let mut nodes = client.status().await.map_err(text)?.nodes;
        let report = nodes.remove(id as usize - 1).report.ok_or("no report")?;
        if holds(&report) { Ok(()) } else { Err(text((report.alarms, report.clock_off_us))) }
    })
    .await;
}

async fn await_clock_off(cluster: &Cluster, id: u32, ahead_s: i64) {
    let is_off = |report: &NodeReport| (report.clock_off_us.unwrap_or(0) / 1_000_000).abs_diff(ahead_s) <= 1;
    await_report(cluster, id, &format!("a clock that is {ahead_s} s ahead"), is_off).await;
}

/// Waits until every node has this alarm, with this cause in `status` and in `/healthz`.
async fn await_alarm(cluster: &Cluster, name: &str, cause: &str) {
    for id in cluster.ids() {
        let is_raised =
            |report: &NodeReport| report.alarms.iter().any(|alarm| alarm.name == name && alarm.message.contains(cause));
        await_report(cluster, id, name, is_raised).await;
        let health = get(cluster.node(id).place.http, "/healthz").await.unwrap();
        assert!(health.starts_with("HTTP/1.1 200") && health.contains(cause), "{health}");
    }
}

async fn await_no_alarm(cluster: &Cluster) {
    for id in cluster.ids() {
        await_report(cluster, id, "no alarm", |report| report.alarms.is_empty() && report.clock_off_us.is_none()).await;
    }
}

/// Creates, fills and drops a table; returns the snapshot that node `id` keeps of it.
async fn drop_table(cluster: &Cluster, id: u32, name: &str) -> Snapshot {
    cluster.door(1).apply(&format!("CREATE TABLE app.{name} (k bigint PRIMARY KEY, v bigint)")).await.unwrap();
    let mut request = write_request(1, 1, All);
    request.mutation.as_mut().unwrap().table.as_mut().unwrap().name = name.to_owned();
    write(cluster, 1, request).await;
    cluster.door(1).apply(&format!("DROP TABLE app.{name}")).await.unwrap();
    until(&format!("node {id} keeps {name}"), async || snapshot(cluster, id, name).await.ok_or("no snapshot")).await
}

async fn snapshot(cluster: &Cluster, id: u32, table: &str) -> Option<Snapshot> {
    let nodes = client(cluster).await.snapshots().await.unwrap();
    let mut snapshots = nodes.into_iter().filter(|node| node.node == id).flat_map(|node| node.snapshots);
    snapshots.find(|snapshot| snapshot.name.starts_with(&format!("dropped-app.{table}-")))
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_with_a_ttl_survive_a_clock_step_a_compaction_and_a_quorum_read() {
    let (cluster, clocks) = start(&["a", "b", "c"], "").await;
    write_two_files(&cluster).await;
    clocks[2].set_ahead(2 * HOUR_S);
    // Before any heartbeat can have shown the step.
    assert_eq!(cluster.door(3).scan(Quorum).await.unwrap(), [(1, 1), (2, 2)]);
    compact(&cluster, 3).await;
    await_clock_off(&cluster, 3, 2 * HOUR_S).await;
    compact(&cluster, 3).await;
    assert_eq!(cluster.door(3).scan(Quorum).await.unwrap(), [(1, 1), (2, 2)]);
    let timestamp_us = write(&cluster, 3, expiring(2, 3_600)).await;
    assert!(timestamp_us < now_us() + 1_000_000, "a write through the node has the right time");
    clocks[2].set_ahead(0);
    await_no_alarm(&cluster).await;
    assert_both_rows_everywhere(&cluster).await;
}

/// Files of `app.short` really expire: their removal shows that the node has looked for expired files.
#[tokio::test(flavor = "multi_thread")]
async fn a_clock_step_drops_no_file_as_expired() {
    let (cluster, clocks) = start(&["a", "b", "c"], "report_ms = 100\nclosed_behind_s = 1\npurge_after_s = 1\n").await;
    cluster.door(1).apply("DROP TABLE app.kv").await.unwrap();
    for table in ["kv", "short"] {
        let statement = format!("CREATE TABLE app.{table} (k bigint PRIMARY KEY, v bigint) WITH lateness = 1");
        cluster.door(1).apply(&statement).await.unwrap();
    }
    write_two_files(&cluster).await;
    for ahead_s in [0, 2 * HOUR_S] {
        let mut request = expiring(1, 1);
        request.mutation.as_mut().unwrap().table.as_mut().unwrap().name = "short".to_owned();
        write(&cluster, 1, request).await;
        cluster.door(3).flush(3).await;
        clocks[2].set_ahead(ahead_s);
        await_files(&cluster, 3, "short", 0).await;
    }
    clocks[2].set_ahead(0);
    await_no_alarm(&cluster).await;
    assert_both_rows_everywhere(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clock_step_expires_no_hint() {
    // Reports are so rare that only hints bring what a node has missed.
    let (mut cluster, clocks) = start(&["a", "b", "c"], "report_ms = 60000\n").await;
    cluster.kill(3);
    cluster.settled().await;
    let client = client(&cluster).await;
    let await_hints = async |count: u64| {
        until(&format!("node 1 has written {count} hints"), async || {
            let nodes = client.hints(HintsAction::Unspecified, &[1], 3).await.map_err(text)?;
            let hints = nodes[0].targets.first().copied().unwrap_or_default();
            if hints.written == count { Ok(hints) } else { Err(text(hints)) }
        })
        .await
    };
    write(&cluster, 1, write_request(1, 1, Quorum)).await;
    let before = await_hints(1).await;
    clocks[0].set_ahead(MONTH_S);
    let seen = until("node 1 holds the step, or has expired the hint", async || {
        let health = get(cluster.node(1).place.http, "/healthz").await.map_err(text)?;
        let hints = await_hints(1).await;
        if health.contains("has stepped") || hints.expired > 0 { Ok(hints) } else { Err(health) }
    })
    .await;
    assert_eq!((seen.expired, seen.pending_bytes), (0, before.pending_bytes));
    cluster.start_one(3).await;
    until("the hint is delivered", async || match await_hints(1).await {
        hints if (hints.delivered, hints.expired) == (1, 0) => Ok(()),
        hints => Err(text(hints)),
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clock_step_removes_no_snapshot() {
    let (cluster, clocks) = start(&["a", "b", "c"], "").await;
    drop_table(&cluster, 3, "first").await;
    clocks[2].set_ahead(MONTH_S);
    await_clock_off(&cluster, 3, MONTH_S).await;
    // Old snapshots are removed after each new one is made.
    drop_table(&cluster, 3, "second").await;
    drop_table(&cluster, 3, "third").await;
    assert!(snapshot(&cluster, 3, "first").await.is_some());
}

/// The snapshot of a dropped table would otherwise be a month old as soon as the clock is corrected.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_starts_with_a_clock_behind_dates_snapshots_right_and_follows_the_correction() {
    let (mut cluster, clocks) = start(&["a", "b", "c"], "").await;
    cluster.door(1).apply("CREATE TABLE app.old (k bigint PRIMARY KEY, v bigint)").await.unwrap();
    client(&cluster).await.insert("app.old").value("k", 1_i64).consistency(All).send().await.unwrap();
    cluster.kill(3);
    clocks[2].set_ahead(-MONTH_S);
    cluster.start_one(3).await;
    await_clock_off(&cluster, 3, -MONTH_S).await;
    let refused = client(&cluster).await.resume_writes().await.unwrap_err();
    assert!(refused.to_string().contains("the clock of node 3 is off"), "{refused}");
    cluster.door(1).apply("DROP TABLE app.old").await.unwrap();
    let kept = until("node 3 keeps the table", async || snapshot(&cluster, 3, "old").await.ok_or("no snapshot")).await;
    assert!(kept.made_at_us.abs_diff(now_us()) < 600_000_000, "{kept:?}");
    clocks[2].set_ahead(0);
    let timestamp_us = write(&cluster, 3, write_request(1, 1, All)).await;
    assert!(timestamp_us.abs_diff(now_us()) < 60_000_000, "{timestamp_us}");
    await_no_alarm(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_clock_ahead_waits_also_when_the_whole_cluster_starts() {
    let (mut cluster, clocks) = start(&["a", "b", "c"], "").await;
    write_two_files(&cluster).await;
    cluster.kill_all();
    clocks[2].set_ahead(2 * HOUR_S);
    cluster.node_mut(3).start();
    cluster.node_mut(1).start();
    until("node 3 waits for its clock", async || {
        cluster.node(3).log().contains("this node's clock is ahead of the others'").then_some(()).ok_or("it does not")
    })
    .await;
    clocks[2].set_ahead(0);
    cluster.start_all().await;
    assert_both_rows_everywhere(&cluster).await;
    write(&cluster, 3, write_request(3, 3, All)).await;
    await_no_alarm(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_short_step_of_all_clocks_raises_an_alarm_and_leaves_no_trace() {
    let (mut cluster, clocks) = start(&["a", "b", "c"], "").await;
    write_two_files(&cluster).await;
    let stepped = std::time::Instant::now();
    clocks.iter().for_each(|clock| clock.set_ahead(DAY_S));
    await_alarm(&cluster, "clock_stepped", "the system clock has stepped 86400 s ahead").await;
    let refused = cluster.door(1).write(3, 3, Quorum).await.unwrap_err();
    assert_eq!((refused.status_code(), refused.outcome()), (Code::Unavailable, Outcome::NotApplied));
    assert!(refused.message.contains("has stepped"), "{refused:?}");
    compact(&cluster, 1).await;
    until("reads have worked for six seconds", async || {
        assert_eq!(cluster.door(2).scan(Quorum).await.unwrap(), [(1, 1), (2, 2)]);
        (stepped.elapsed().as_secs() >= 6).then_some(()).ok_or("not yet")
    })
    .await;
    clocks.iter().for_each(|clock| clock.set_ahead(0));
    cluster.kill(3);
    cluster.start_one(3).await;
    await_no_alarm(&cluster).await;
    assert_both_rows_everywhere(&cluster).await;
    for id in cluster.ids() {
        assert!(write(&cluster, id, write_request(3, 3, All)).await < now_us() + 1_000_000);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_follows_a_lasting_step_but_keeps_the_rows_until_it_is_corrected() {
    let (cluster, clocks) = start(&["a"], "").await;
    write_two_files(&cluster).await;
    clocks[0].set_ahead(2 * HOUR_S);
    await_alarm(&cluster, "clock_stepped", "has followed its system clock, which stepped 7200 s ahead").await;
    assert!(write(&cluster, 1, expiring(3, 1)).await > now_us() + HOUR_S * 1_000_000);
    assert_eq!(cluster.door(1).read(1, One).await.unwrap(), None);
    compact(&cluster, 1).await;
    clocks[0].set_ahead(0);
    await_alarm(&cluster, "clock_behind", "trefoil clock --resume").await;
    for key in [1, 2] {
        assert_eq!(cluster.door(1).read(key, One).await.unwrap(), Some(key));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_that_starts_with_a_clock_ahead_loses_nothing_and_resumes() {
    let (mut cluster, clocks) = start(&["a"], "").await;
    drop_table(&cluster, 1, "first").await;
    write_two_files(&cluster).await;
    clocks[0].set_ahead(MONTH_S);
    // The second start finds a clock bound that the first one has raised by the wrong clock.
    for table in ["second", "third"] {
        cluster.kill_all();
        cluster.start_all().await;
        compact(&cluster, 1).await;
        drop_table(&cluster, 1, table).await;
    }
    assert!(snapshot(&cluster, 1, "first").await.is_some());
    cluster.kill_all();
    clocks[0].set_ahead(0);
    cluster.start_all().await;
    assert_both_rows_everywhere(&cluster).await;
    await_alarm(&cluster, "clock_behind", "trefoil clock --resume").await;
    let end_us = client(&cluster).await.resume_writes().await.unwrap().catch_up_end_us.unwrap();
    assert!((end_us - now_us()).abs_diff(2 * MONTH_S * 1_000_000) < 600_000_000, "{end_us}");
    let file = cluster.node(1).data_directory().join("clock-catch-up");
    until("the catch-up is on disk", async || file.exists().then_some(()).ok_or("it is not")).await;
    cluster.kill_all();
    cluster.start_all().await;
    let written_us = write(&cluster, 1, write_request(1, 7, One)).await;
    assert_eq!(cluster.door(1).read(1, One).await.unwrap(), Some(7));
    // Just after a crash, a node's own timestamps start at its persisted bound, ahead of any client's.
    let ahead_us = || written_us - (now_us() + end_us) / 2;
    assert!(ahead_us() <= AHEAD_MAX_US, "{}", ahead_us());
    until("the clock has passed that write", async || (ahead_us() < 0).then_some(()).ok_or(ahead_us())).await;
    let update = statement("UPDATE app.kv SET v = 6 WHERE k IN (1, 2)", One);
    cluster.door(1).execute(ExecuteRequest { default_timestamp_us: Some(now_us()), ..update }).await.unwrap();
    assert_eq!(cluster.door(1).scan(One).await.unwrap(), [(1, 6), (2, 6)]);
    await_no_alarm(&cluster).await;
}

async fn restart_all(cluster: &mut Cluster, ahead_s: i64) {
    cluster.kill_all();
    for id in cluster.ids() {
        cluster.node_mut(id).set_variable("TREFOIL_CLOCK_OFFSET_MS", &(ahead_s * 1_000).to_string());
    }
    cluster.start_all().await;
}

/// A run with all clocks a day ahead leaves its time in clock bounds, closed timestamps, incarnations and rows.
#[tokio::test(flavor = "multi_thread")]
async fn writes_resume_after_all_nodes_ran_a_day_ahead() {
    let mut past = Past::begin().await;
    let cluster = &mut past.cluster;
    write_two_files(cluster).await;
    restart_all(cluster, DAY_S).await;
    compact(cluster, 1).await;
    // Node 3 misses writes that are later than its clock bound.
    cluster.kill(3);
    let later_us = now_us() + (DAY_S + 4) * 1_000_000;
    until("a write is late enough", async || {
        (write(cluster, 1, write_request(10, 0, Quorum)).await > later_us).then_some(()).ok_or("not yet")
    })
    .await;
    for key in 11..14 {
        write(cluster, 1, write_request(key, 0, Quorum)).await;
    }
    restart_all(cluster, 0).await;
    await_alarm(cluster, "clock_behind", "s behind timestamps that this node has issued").await;
    let refused = cluster.door(1).write(10, 1, Quorum).await.unwrap_err();
    assert_eq!((refused.status_code(), refused.outcome()), (Code::Unavailable, Outcome::NotApplied));
    cluster.kill(3);
    cluster.start_one(3).await;
    assert_eq!(cluster.door(3).scan(All).await.unwrap(), [(1, 1), (2, 2), (10, 0), (11, 0), (12, 0), (13, 0)]);

    // Node 2 misses the command, and learns of it from heartbeats.
    cluster.kill(2);
    let connected = client(cluster).await;
    let status = connected.resume_writes().await.unwrap();
    assert_eq!((status.stalled.len(), status.unreachable), (0, vec![2]));
    cluster.start_one(2).await;
    await_no_alarm(cluster).await;
    write(cluster, 2, write_request(10, 1, All)).await;
    for (key, client) in [(11_i64, connected), (12, client(cluster).await)] {
        client.insert("app.kv").value("k", key).value("v", 1_i64).consistency(All).send().await.unwrap();
    }
    let mut by_wall_clock = write_request(13, 1, All);
    by_wall_clock.options.as_mut().unwrap().default_timestamp_us = Some(now_us());
    cluster.door(1).mutate(by_wall_clock).await.unwrap();
    let mut explicit = write_request(13, 2, All);
    explicit.mutation.as_mut().unwrap().changes[0].timestamp_us = Some(now_us());
    let refused = cluster.door(1).mutate(explicit).await.unwrap_err();
    assert!(refused.message.contains("would lose against earlier writes"), "{refused:?}");
    write(cluster, 1, expiring(14, 1)).await;
    let expected = [(1, 1), (2, 2), (10, 1), (11, 1), (12, 1), (13, 1)];
    until("a TTL counts by the clock", async || match cluster.door(2).scan(All).await {
        Ok(rows) if rows == expected => Ok(()),
        other => Err(text(other)),
    })
    .await;

    past.back_up().await;
    let restored = empty(&past, &["a"], Settings::default()).await;
    let client = client(&restored).await;
    let began = client.run_restore(past.request(What::All(true), When::Latest(true))).await.unwrap();
    over(&client, Some(Uuid::from_slice(&began.restore).unwrap())).await;
    assert_eq!(rows(&restored).await, expected.into());
    await_alarm(&restored, "clock_behind", "trefoil clock --resume").await;
    client.resume_writes().await.unwrap();
    write(&restored, 1, write_request(10, 2, One)).await;
    assert_eq!(restored.door(1).read(10, One).await.unwrap(), Some(2));
}

/// Audits all tables through node `id`, and checks the job's dates against a clock that is `ahead_s` ahead.
async fn audit_and_check_its_dates(cluster: &Cluster, id: u32, ahead_s: i64) {
    let client = client(cluster).await;
    let node = cluster.node(id).place.client;
    let repairs = RepairClient::connect(format!("http://{node}")).await.unwrap();
    let request = StartRepairRequest { key: Uuid::new_v4().to_string(), ..StartRepairRequest::default() };
    let earliest_us = now_us() + (ahead_s - 5) * 1_000_000;
    let started = until("the audit starts", async || repairs.clone().start(request.clone()).await.map_err(text)).await;

    let id = started.into_inner().job.unwrap().id;
    let job = until("the audit ends", async || {
        let job = client.repair_status(id).await.map_err(text)?;
        if job.ended_at_us.is_some() { Ok(job) } else { Err(text(job)) }
    })
    .await;

    let expected = earliest_us..now_us() + (ahead_s + 5) * 1_000_000;
    assert_eq!(job.state(), RepairState::Proven);
    assert!(expected.contains(&job.started_at_us) && expected.contains(&job.ended_at_us()), "{expected:?}: {job:?}");
}

/// To the nodes, a restart with all clocks two hours ahead is an outage of two hours.
#[tokio::test(flavor = "multi_thread")]
async fn proofs_are_dated_and_aged_by_the_present_after_an_outage() {
    let (mut cluster, clocks) = start(&["a", "b", "c"], "").await;
    let alarm =
        SetRepairScheduleRequest { enabled: Some(false), alarm_after_s: Some(HOUR_S as u32), ..Default::default() };
    client(&cluster).await.set_repair_schedule(alarm).await.unwrap();
    audit_and_check_its_dates(&cluster, 1, 0).await;

    cluster.kill_all();
    clocks.iter().for_each(|clock| clock.set_ahead(2 * HOUR_S));
    cluster.start_all().await;
    await_alarm(&cluster, "repair_overdue", "not been verified for over 1 h").await;

    audit_and_check_its_dates(&cluster, 3, 2 * HOUR_S).await;
    await_no_alarm(&cluster).await;
}

/// Node 1 drives the jobs, and so dates their ends.
#[tokio::test(flavor = "multi_thread")]
async fn one_wrong_clock_dates_no_proof() {
    let (mut cluster, clocks) = start(&["a", "b", "c"], "").await;
    clocks[0].set_ahead(MONTH_S);
    await_clock_off(&cluster, 1, MONTH_S).await;
    audit_and_check_its_dates(&cluster, 1, 0).await;

    cluster.kill(1);
    clocks[0].set_ahead(-MONTH_S);
    cluster.start_one(1).await;
    await_clock_off(&cluster, 1, -MONTH_S).await;
    audit_and_check_its_dates(&cluster, 1, 0).await;
}
