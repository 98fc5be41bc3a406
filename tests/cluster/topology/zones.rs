//! Zones that are added and removed, and a plan that is stuck and then reversed.

use trefoil_client::{ApplySchemaRequest, Client};

use super::{
    backdating, connect, has_events, no_alarms, operate, prints, refused, settings, states, status_where, traffic,
};
use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::restore::{Past, empty};
use crate::wait::until;

/// Waits until these zones hold data, according to the client of the load.
async fn zones_are(client: &Client, expected: &[&str]) {
    until(&format!("the zones are {expected:?}"), async || {
        let zones = client.ring().await.map_err(|error| error.to_string())?.zones;
        if zones.iter().map(|zone| &zone.zone).eq(expected) { Ok(()) } else { Err(format!("{zones:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_factor_that_one_node_was_asked_for_is_reached_as_zones_are_added() {
    let mut cluster = Cluster::prepare_in(&["a"], settings());
    cluster.start_all().await;
    let client = connect(&cluster).await;
    let text = "CREATE KEYSPACE three WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 3};
        CREATE KEYSPACE one WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1};
        CREATE TABLE three.t (k int PRIMARY KEY)";
    client.apply_cql(ApplySchemaRequest { text: text.to_owned(), ..ApplySchemaRequest::default() }).await.unwrap();
    client.query("INSERT INTO three.t (k) VALUES (1)").send().await.unwrap();
    prints(&cluster, "doctor --cluster-only", &["keyspaces with one replica: one, three;"]).await;

    for zone in ["b", "c"] {
        cluster.join(zone).await;
    }
    until("the advice names the spares", async || {
        let (_, printed) = crate::restore_refusals::trefoil(&cluster, "ring plan").await;
        if printed.contains("`trefoil ring apply --add 2,3`") { Ok(()) } else { Err(printed) }
    })
    .await;

    cluster.join("a").await;
    refused(&cluster, "ring plan --add 4", "keyspace three: it has asked for 3 replicas").await;
    operate(&cluster, "ring apply --add 2 --yes --wait").await;
    prints(&cluster, "ring", &["2 in local"]).await;
    operate(&cluster, "ring apply --add 3 --yes --wait").await;
    prints(&cluster, "schema show three", &["replication = {'local': 3};"]).await;
    prints(&cluster, "doctor --cluster-only", &["keyspaces with one replica: one;"]).await;

    cluster.kill(1);
    until("the new replicas have the row", async || {
        let rows = client.select("three.t").all().await.map_err(|error| error.to_string())?;
        if rows.len() == 1 { Ok(()) } else { Err(format!("{} rows", rows.len())) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_factor_that_one_node_was_asked_for_is_reached_by_a_restore_into_three_zones() {
    let bucket = Bucket::serve().await;
    let mut cluster = Cluster::prepare_in(&["a"], bucket.settings());
    cluster.start_all().await;
    let client = connect(&cluster).await;
    let text = "CREATE KEYSPACE three WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 3};
        CREATE TABLE three.t (k int PRIMARY KEY)";
    client.apply_cql(ApplySchemaRequest { text: text.to_owned(), ..ApplySchemaRequest::default() }).await.unwrap();
    client.query("INSERT INTO three.t (k) VALUES (1)").send().await.unwrap();
    let mut past = Past::of(bucket, cluster).await;
    past.back_up().await;
    past.cluster.kill_all();

    let mut fresh = empty(&past, &["a", "b", "c"], settings()).await;
    let restore = format!("restore run --all --yes --cluster {}", past.id);
    refused(&fresh, &format!("{restore} --region local=local:4"), "restore with --region OLD=NEW:COPIES").await;
    operate(&fresh, &restore).await;
    let schema = operate(&fresh, "schema show three").await;
    assert!(schema.contains("replication = {'local': 3};"), "{schema}");

    fresh.kill(1);
    let client = connect(&fresh).await;
    until("the other replicas have the row", async || {
        let rows = client.select("three.t").all().await.map_err(|error| error.to_string())?;
        if rows.len() == 1 { Ok(()) } else { Err(format!("{} rows", rows.len())) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs as a soak: .ci/run soak runbooks"]
async fn soak_only_a_stuck_plan_for_a_new_zone_is_reversed_and_then_zones_are_added_and_removed() {
    let mut cluster = Cluster::prepare_in(&["a", "b", "c", "c"], settings());
    cluster.begin().await;
    let client = connect(&cluster).await;
    let load = traffic::start_with(&cluster, &client).await;
    load.advance(200).await;
    cluster.join("d").await;

    // Only the vnodes of which node 4 is no replica can move.
    cluster.kill(4);
    cluster.settled().await;
    operate(&cluster, "ring apply --add 5 --yes").await;
    status_where(&client, "half of the vnodes have moved", |status| {
        status.running.as_ref().is_some_and(|plan| plan.vnodes_done == 8 && plan.vnodes_pending == 8)
    })
    .await;
    prints(&cluster, "status", &["ring_stuck", "node 4 has been dead for"]).await;
    assert!(operate(&cluster, "ring abort --yes --wait").await.contains("the last plan was aborted"));
    states(&cluster, "1 serving, 2 serving, 3 serving, 4 serving, 5 spare").await;
    zones_are(&client, &["a", "b", "c"]).await;
    cluster.start_one(4).await;
    no_alarms(&cluster).await;

    let backdated = backdating::start(&cluster).await;
    operate(&cluster, "ring apply --add 5 --yes --wait").await;
    zones_are(&client, &["a", "b", "c", "d"]).await;
    refused(&cluster, "ring plan --remove-zone local/e", "no zone of this name holds data").await;
    operate(&cluster, "ring apply --remove-zone local/c --yes --wait").await;
    states(&cluster, "1 serving, 2 serving, 5 serving").await;
    zones_are(&client, &["a", "b", "d"]).await;
    [3, 4].into_iter().for_each(|retired| cluster.kill(retired));
    backdating::check(&backdated, &cluster).await;
    let events = [
        ["started: add node 5", "an anonymous client"],
        ["moves its vnodes back", "trefoil ring abort"],
        ["was aborted", "trefoil ring abort"],
        ["node 5 is a spare", "plan "],
        ["finished", "all its vnodes have moved"],
        ["node 4 retired", "plan "],
    ];
    has_events(&cluster, &events).await;

    // The new zone is now needed for every quorum.
    cluster.kill(1);
    load.advance(100).await;
    cluster.start_one(1).await;
    traffic::check(&load, &cluster).await;
    no_alarms(&cluster).await;
}
