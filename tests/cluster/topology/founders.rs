//! A cluster outlives its founders: replaced one by one, or by forced recovery after most of them are lost at once.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use tokio::process::Command;
use trefoil_client::certs::ISSUER_FILE;
use trefoil_proto::v1::Consistency::{All, One};
use trefoil_proto::v1::RebuildAction;

use super::backups::{History, recovery_point_advances, restored};
use super::{connect, has_events, no_alarms, operate, prints, settings, shell, states, traffic};
use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::process::Place;
use crate::regions::backups::scan;
use crate::voters::apply;
use crate::wait::until;

/// Waits until the status names these voters, and they agree.
async fn voters_are(cluster: &Cluster, expected: &[u32]) {
    let client = connect(cluster).await;
    until(&format!("the voters are {expected:?}"), async || {
        let status = client.status().await.map_err(|error| error.to_string())?;
        let voting = status.nodes.iter().filter(|node| node.report.as_ref().is_some_and(|report| report.voter));
        let voting: Vec<u32> = voting.filter_map(|node| Some(node.node.as_ref()?.id)).collect();
        if status.voters == expected && voting == expected { Ok(()) } else { Err(format!("{voting:?}")) }
    })
    .await;
}

/// Starts a node that the others must turn away.
async fn is_turned_away(cluster: &mut Cluster, node: u32, reason: &str) {
    let before = cluster.node(node).log().len();
    cluster.node_mut(node).start();
    let (code, log) = (cluster.node_mut(node).ended().await.code(), cluster.node(node).log());
    assert!(code == Some(1) && log[before..].contains(reason), "exit {code:?}: {}", &log[before..]);
}

/// Node 1, which founded the log and leads it, hands over alive. The others are dead when they are replaced.
#[tokio::test(flavor = "multi_thread")]
async fn all_three_founders_are_replaced_in_turn_under_load() {
    let mut cluster = Cluster::start_with(1, settings()).await;
    let load = traffic::start(&cluster).await;
    load.advance(100).await;
    for (founder, zone, voters) in [(1, "a", [2, 3, 4]), (2, "b", [3, 4, 5]), (3, "c", [4, 5, 6])] {
        cluster.join(zone).await;
        if founder > 1 {
            cluster.kill(founder);
            cluster.settled().await;
        }
        operate(&cluster, &format!("node replace {founder} --yes --wait")).await;
        if founder == 1 {
            assert!(cluster.node_mut(1).ended().await.success());
            assert!(cluster.node(1).log().contains("stopping: node 1 has been removed from the cluster"));
        }
        voters_are(&cluster, &voters).await;
        load.advance(50).await;
    }
    load.stop().await;
    states(&cluster, "4 serving, 5 serving, 6 serving").await;
    is_turned_away(&mut cluster, 2, "node 2 has been removed from the cluster").await;
    cluster.kill_all();
    (4..=6).for_each(|node| cluster.node_mut(node).start());
    for node in 4..=6 {
        cluster.node_mut(node).ready().await;
    }
    apply(&cluster, 5, "CREATE KEYSPACE IF NOT EXISTS later").await;
    traffic::check(&load, &cluster).await;
    no_alarms(&cluster).await;
}

/// The scripts of the runbook, in their order.
fn runbook() -> Vec<String> {
    super::scripts("recovery.md", "Most voters are lost")
}

/// Runs `trefoild recover` in `directory`, expecting it to fail with `reason`.
async fn refuses(directory: &Path, words: &str, reason: &str) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_trefoild"));
    command.arg("recover").args(words.split(' ')).current_dir(directory).stdin(std::process::Stdio::null());
    let output = command.output().await.unwrap();
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && printed.contains(reason), "{words}: {printed}");
}

/// Steps 2 to 4 of the runbook for the survivor 1, and the mistakes that are possible on the way.
async fn recover_node_1(cluster: &mut Cluster, scripts: &[String]) {
    let directory = tempfile::tempdir().unwrap();
    let (work, data) = (directory.path(), [1, 2].map(|node| cluster.node(node).data_directory().display().to_string()));
    let inspect = format!("inspect --data-dir {}", data[0]);
    refuses(work, &inspect, "is in use by another process").await;
    // Restarted, it waits for its peers before it opens its store.
    cluster.kill(1);
    cluster.node_mut(1).start();
    until("it waits", async || cluster.node(1).log().contains("no other node answers").then_some(()).ok_or("no")).await;
    refuses(work, &inspect, "is in use by another process").await;
    cluster.kill(1);
    refuses(work, "inspect --data-dir .", "it has no metadata/state").await;
    let step = async |number: usize| {
        shell(cluster, &format!("cd {}; NODE=one DATA_DIR={}\n{}", work.display(), data[0], scripts[number])).await
    };
    assert!(step(0).await.contains("voters:    1 (local/a), 2 (local/b), 3 (local/c)"));
    assert!(step(1).await.contains("lost:      2 (local/b), 3 (local/c)"));
    for (words, reason) in [
        ("plan one.survivor --output cluster.recovery".to_owned(), "exists"),
        (format!("apply one.survivor --data-dir {} --yes", data[0]), "not a file written by `trefoild recover plan`"),
        (format!("apply cluster.recovery --data-dir {} --yes", data[1]), "node 2: it is not among the survivors"),
        (format!("apply cluster.recovery --data-dir {}", data[0]), "pass --yes"),
    ] {
        refuses(work, &words, reason).await;
    }
    let printed = step(2).await;
    assert!(printed.contains("node 1 can apply this recovery") && printed.contains("recovered node 1"));
    assert!(step(2).await.ends_with("node 1 has already applied this recovery\n"));
}

/// Steps 6 and 7 of the runbook.
async fn replace_lost_nodes(cluster: &mut Cluster, scripts: &[String]) {
    prints(cluster, "status", &["ring_stuck", "run `trefoil node replace 2`"]).await;
    has_events(cluster, &[["a forced recovery declared all nodes lost except 1", "trefoild recover apply"]]).await;
    // The harness numbers them 4 and 5.
    for zone in ["b", "c"] {
        let new = cluster.prepare_join(Place::new(zone)).await;
        cluster.node_mut(new).start();
        cluster.node_mut(new).ready().await;
    }
    cluster.sees_alive(1, &BTreeSet::from([1, 1004, 1005])).await;
    shell(cluster, &scripts[3]).await;
    let client = connect(cluster).await;
    until("both new nodes list all their vnodes", async || {
        let nodes = client.rebuild(RebuildAction::Unspecified, &[1004, 1005], "").await.map_err(|e| e.to_string())?;
        let runs = nodes.iter().flat_map(|node| &node.waiting).flat_map(|waiting| &waiting.vnodes);
        let listed = runs.map(|run| run.last - run.first + 1).sum::<u32>();
        if listed == 2 * 16 { Ok(()) } else { Err(format!("{nodes:?}")) }
    })
    .await;
    shell(cluster, &scripts[4]).await;
    states(cluster, "1 serving, 1004 serving, 1005 serving").await;
    voters_are(cluster, &[1, 1004, 1005]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_runbook_recovers_from_the_loss_of_two_voters_of_three() {
    let (mut cluster, scripts) = (Cluster::start_with(1, settings()).await, runbook());
    for key in 0..50 {
        until("a write succeeds", async || cluster.door(1).write(key, -key, All).await.map_err(|e| e.message)).await;
    }
    let early_client = connect(&cluster).await;
    cluster.kill(2);
    cluster.kill(3);
    recover_node_1(&mut cluster, &scripts).await;
    cluster.node_mut(1).start();
    cluster.node_mut(1).ready().await;
    apply(&cluster, 1, "CREATE TABLE IF NOT EXISTS app.later (k bigint PRIMARY KEY)").await;
    until("a write at ONE succeeds", async || cluster.door(1).write(50, -50, One).await.map_err(|e| e.message)).await;
    is_turned_away(&mut cluster, 2, "node 2 was declared lost in a forced recovery").await;

    replace_lost_nodes(&mut cluster, &scripts).await;
    no_alarms(&cluster).await;

    // The new nodes alone have all data and a quorum, also for a client from before the recovery.
    until("the client knows the new nodes", async || early_client.ring().await).await;
    cluster.kill(1);
    apply(&cluster, 4, "CREATE KEYSPACE IF NOT EXISTS last").await;
    let rows = until("a scan succeeds", async || early_client.select("app.kv").all().await).await;
    let rows: BTreeSet<(i64, i64)> = rows.iter().map(|row| (row.get("k").unwrap(), row.get("v").unwrap())).collect();
    assert_eq!(rows, (0..=50).map(|key| (key, -key)).collect());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs as a soak: .ci/run soak ring-backups"]
async fn soak_only_certificates_and_backups_outlast_a_forced_recovery() {
    let (bucket, scripts) = (Bucket::serve().await, runbook());
    let mut cluster = Cluster::prepare(1, super::backups::settings(&bucket));
    let authority = cluster.use_tls();
    // Only a node that will be lost is given the issuing key.
    fs::copy(authority.add_issuer().unwrap(), authority.node_path(2).join(ISSUER_FILE)).unwrap();
    cluster.begin().await;
    let issuer = cluster.node(1).data_directory().join("tls").join(ISSUER_FILE);
    until("node 1 has the issuing key", async || issuer.exists().then_some(()).ok_or("not yet")).await;
    operate(&cluster, "backup create --wait").await;
    let mut history = History::new(&cluster).await;
    let (before, rows_before) = (history.live("before the loss").await, history.rows.clone());
    assert_eq!(restored(&cluster, "archived", &format!("--at {before}")).await, rows_before);
    // Reading at ALL puts every row on the survivor.
    assert_eq!(scan(&cluster, "app.kv --consistency ALL").await, rows_before);

    cluster.kill(2);
    cluster.kill(3);
    recover_node_1(&mut cluster, &scripts).await;
    cluster.node_mut(1).start();
    cluster.node_mut(1).ready().await;
    is_turned_away(&mut cluster, 2, "node 2 ").await;
    replace_lost_nodes(&mut cluster, &scripts).await;

    // Step 8.
    operate(&cluster, "backup create --wait").await;
    let after = history.live("after the recovery").await;
    assert_eq!(restored(&cluster, "after", &format!("--at {after}")).await, history.rows);
    assert_eq!(restored(&cluster, "before", &format!("--at {before}")).await, rows_before);
    recovery_point_advances(&cluster, 1).await;
    no_alarms(&cluster).await;
    // The new voters issue certificates by themselves.
    for node in [4, 5] {
        let issuer = cluster.node(node).data_directory().join("tls").join(ISSUER_FILE);
        until("a new voter has the issuing key", async || issuer.exists().then_some(()).ok_or("not yet")).await;
    }
    cluster.kill(1);
    let spare = cluster.prepare_join(Place::new("a")).await;
    cluster.node_mut(spare).start();
    cluster.node_mut(spare).ready().await;
    assert_eq!(scan(&cluster, "app.kv --consistency QUORUM").await, history.rows);
}
