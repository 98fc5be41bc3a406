//! ALTER KEYSPACE changes the number of copies, and plans wait, abort and survive crashes as the commands say.

use std::process::Stdio;

use tokio::time::timeout;
use trefoil_client::Consistency;
use trefoil_proto::v1::RingStatus;

use super::{PLAN_PATIENCE, command, connect, operate, refused, runbook, settings, shell, status_where, traffic};
use crate::cluster::Cluster;
use crate::load::KV;
use crate::upgrade::apply_when_possible;
use crate::wait::until;

pub async fn alter(cluster: &Cluster, keyspace: &str, copies: u32) -> String {
    let statement = format!("ALTER KEYSPACE {keyspace} WITH replication = {{'local': {copies}}};");
    shell(cluster, &format!("until echo \"{statement}\" | trefoil schema apply - 2>&1; do :; done")).await
}

/// Waits until every running node reports this replication factor.
async fn has_copies(cluster: &Cluster, keyspace: &str, copies: u32) {
    for door in cluster.running().into_iter().map(|id| cluster.door(id)) {
        until("the keyspace has its replication", async || {
            let keyspaces = door.describe().await.map_err(|error| error.message)?.keyspaces;
            let found = keyspaces.iter().find(|it| it.name == keyspace).and_then(|it| it.replication.get("local"));
            if found == Some(&copies) { Ok(()) } else { Err(format!("{found:?}")) }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs as a soak: .ci/run soak runbooks"]
async fn soak_only_copies_go_from_one_to_three_to_two_under_load() {
    let mut cluster = Cluster::prepare(1, settings());
    cluster.start_all().await;
    apply_when_possible(&cluster, 1, "CREATE KEYSPACE IF NOT EXISTS app WITH replication = {'local': 1}").await;
    apply_when_possible(&cluster, 1, "CREATE TABLE IF NOT EXISTS app.kv (k bigint PRIMARY KEY, v bigint)").await;
    let load = traffic::start(&cluster).await;
    for copies in [3, 2] {
        load.advance(200).await;
        let printed = alter(&cluster, "app", copies).await;
        assert!(printed.contains("`trefoil ring status --wait`"), "{printed}");
        operate(&cluster, "ring status --wait").await;
        has_copies(&cluster, "app", copies).await;
    }
    apply_when_possible(&cluster, 1, "CREATE KEYSPACE IF NOT EXISTS demo").await;
    runbook(&cluster, "Change replication", 0).await;
    has_copies(&cluster, "demo", 2).await;
    load.advance(100).await;
    traffic::check(&load, &cluster).await;

    // With two equal copies, the loss of any node loses no row.
    cluster.kill(1);
    let client = connect(&cluster).await;
    let rows = until("a scan", async || client.select("app.kv").consistency(Consistency::One).all().await).await;
    load.ledger(KV).compare(rows.iter().map(|row| (row.get("k").unwrap(), row.get("v").unwrap()))).unwrap();
}

/// B058: two changes that were computed without each other left ranges without data. A second plan is refused.
#[tokio::test(flavor = "multi_thread")]
async fn b058_a_plan_names_the_node_that_it_waits_for_and_excludes_others() {
    let mut cluster = Cluster::start_with(1, settings()).await;
    apply_when_possible(&cluster, 1, "CREATE KEYSPACE IF NOT EXISTS demo WITH replication = {'local': 1}").await;
    cluster.kill(3);
    cluster.settled().await;
    apply_when_possible(&cluster, 1, "CREATE TABLE IF NOT EXISTS demo.t (k int PRIMARY KEY)").await;
    let client = connect(&cluster).await;
    let waits_for_3 = |status: &RingStatus| status.waiting.as_ref().is_some_and(|waiting| waiting.node == 3);

    alter(&cluster, "demo", 3).await;
    status_where(&client, "the plan waits for node 3", waits_for_3).await;
    until("the status names node 3", async || match operate(&cluster, "status").await {
        printed if printed.contains("running plan") && printed.contains("waiting: node 3 is unreachable") => Ok(()),
        printed => Err(printed),
    })
    .await;
    refused(&cluster, "ring plan --remove 2", "a plan is running").await;
    assert!(operate(&cluster, "ring abort --yes --wait").await.contains("the last plan was aborted"));
    has_copies(&cluster, "demo", 1).await;

    // The command's only endpoint dies while it waits.
    alter(&cluster, "demo", 2).await;
    let mut waiting = command(&cluster, &format!("ring status --wait --endpoint {}", cluster.node(1).place.client));
    let log = tempfile::NamedTempFile::new().unwrap();
    let waiting = waiting.stdout(Stdio::piped()).stderr(log.reopen().unwrap()).spawn().unwrap();
    until("the command shows progress", async || match std::fs::read_to_string(log.path()).unwrap() {
        printed if printed.contains("running plan") => Ok(()),
        printed => Err(printed),
    })
    .await;
    cluster.kill(1);
    cluster.start_all().await;
    let output = timeout(PLAN_PATIENCE, waiting.wait_with_output()).await.unwrap().unwrap();
    assert!(output.status.success(), "{output:?}: {}", std::fs::read_to_string(log.path()).unwrap());
    has_copies(&cluster, "demo", 2).await;
    assert!(runbook(&cluster, "Change replication", 0).await.contains("nothing to do"));
}
