//! The event log names what happened and its cause, and outlives the nodes that recorded it.

use serde_json::Value;

use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::restore_refusals::newest_backup;
use crate::types::run_trefoil;
use crate::wait::until;

/// The events that a node lists, as lines of topic, text and cause.
async fn events(cluster: &Cluster, node: u32) -> Result<Vec<String>, String> {
    let mut client = trefoil_proto::v1::events_client::EventsClient::new(cluster.door(node).channel());
    let list = client.list_events(trefoil_proto::v1::ListEventsRequest::default()).await;
    let events = list.map_err(|status| status.to_string())?.into_inner().events;
    Ok(events.iter().map(|event| format!("{}: {}; {}", event.topic, event.text, event.cause)).collect())
}

/// Waits until a node lists an event that contains all of `parts`, and returns how many do.
pub async fn recorded(cluster: &Cluster, node: u32, parts: &[&str]) -> usize {
    until(&format!("node {node} lists an event with {parts:?}"), async || {
        let events = events(cluster, node).await?;
        let found = events.iter().filter(|event| parts.iter().all(|part| event.contains(part))).count();
        if found > 0 { Ok(found) } else { Err(events.join("\n")) }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn failures_jobs_and_commands_are_listed_with_their_causes() {
    let bucket = Bucket::serve().await;
    let mut cluster = Cluster::start_with(1, bucket.settings()).await;
    run_trefoil(&cluster, &["backup", "create", "--wait"]).await;
    recorded(&cluster, 3, &["command: Backup/CreateBackup", "a client at 127.0.0.1"]).await;
    recorded(&cluster, 3, &["backup: backup ", " is complete"]).await;
    run_trefoil(&cluster, &["repair", "start", "--wait"]).await;
    recorded(&cluster, 3, &["repair: ", "proved all copies equal"]).await;
    cluster.door(2).apply("DROP TABLE app.kv").await.unwrap();
    let backup = newest_backup(&cluster).await;
    run_trefoil(&cluster, &["restore", "run", "--table", "app.kv", "--backup", &backup, "--yes"]).await;
    assert_eq!(recorded(&cluster, 3, &["restore: ", " is complete"]).await, 1, "three nodes saw it");

    // Without a quorum of the metadata log.
    cluster.kill(2);
    cluster.kill(3);
    recorded(&cluster, 1, &["node: node 3 is down; node 1 does not hear it"]).await;
    cluster.start_all().await;
    recorded(&cluster, 1, &["node: node 3 is up"]).await;

    let listed = run_trefoil(&cluster, &["events", "--topic", "repair", "--limit", "1", "--json"]).await;
    let listed: Value = serde_json::from_str(&listed).unwrap();
    assert_eq!(listed["events"].as_array().unwrap().len(), 1, "{listed}");
    assert_eq!(listed["events"][0]["topic"], "repair");

    cluster.kill_all();
    std::fs::write(cluster.node(1).data_directory().join("events"), "damaged").unwrap();
    cluster.start_all().await;
    recorded(&cluster, 1, &["repair: ", "proved all copies equal"]).await;
}
