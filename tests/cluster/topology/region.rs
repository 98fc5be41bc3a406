//! Regions that are added from a backup or across the WAN, and removed alive or dead.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde_json::Value as Json;
use trefoil_client::{Client, Consistency};
use trefoil_model::Stamp;
use trefoil_proto::v1::Consistency::{All, LocalOne, One};
use trefoil_s3::local::HttpFault;
use trefoil_server::dev::Wan;

use super::{
    PLAN_PATIENCE, command, connect, operate, operate_json, refused, runbook_in, states, status_where, traffic,
};
use crate::bucket::Bucket;
use crate::cluster::{Cluster, ZONES};
use crate::process::Place;
use crate::regions::backups::{Archive, scan};
use crate::regions::{EU, Regions, US};
use crate::soak;
use crate::upgrade::apply_when_possible;
use crate::wait::until;

/// The size of a row of `app.blobs`.
const BLOB_BYTES: usize = 64 << 10;

/// Rows of `app.kv` from before the region is added. The load uses lower keys.
const EARLY_KEYS: std::ops::Range<i64> = 1_000..1_016;

/// The pause between two listings of the bucket.
const LIST_PAUSE: Duration = Duration::from_secs(1);

/// The only value in the keyspace whose SSTables the bucket loses.
const LOST_VALUE: &str = "q7Zx-not-in-the-bucket-K3w";

/// Incompressible bytes.
fn blob(key: i64) -> Vec<u8> {
    let mut state = (key as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let next = |_| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    };
    (0..BLOB_BYTES / 8).flat_map(next).collect()
}

async fn write_blobs(client: &Client, keys: std::ops::Range<i64>) {
    for key in keys {
        until("a write succeeds", async || client.insert("app.blobs").key("k", key).value("v", blob(key)).send().await)
            .await;
    }
}

async fn fill(cluster: &Cluster, client: &Client, blobs: i64) {
    for statement in [
        "CREATE TABLE IF NOT EXISTS app.blobs (k bigint PRIMARY KEY, v blob)",
        "CREATE KEYSPACE IF NOT EXISTS lost WITH replication = {'us': 2}",
        "CREATE TABLE IF NOT EXISTS lost.t (k bigint PRIMARY KEY, v text)",
    ] {
        apply_when_possible(cluster, 1, statement).await;
    }
    write_blobs(client, 0..blobs).await;
    for key in EARLY_KEYS {
        until("a write succeeds", async || cluster.door(1).write(key, key, All).await.map_err(|e| e.message)).await;
    }
    until("a write succeeds", async || client.insert("lost.t").key("k", 1_i64).value("v", LOST_VALUE).send().await)
        .await;
}

/// Three nodes in `us`, and the links to the three places of `eu`.
async fn start_us(bucket: &Bucket) -> (Cluster, Wan, Vec<Place>) {
    let (mut us, settings) = (Regions::places(), super::backups::settings(bucket));
    let nodes: Vec<_> = us.iter().map(|place| (place.region(&settings).to_owned(), place.peer)).collect();
    let wan = Wan::start(&nodes, Duration::from_millis(20), false).unwrap();
    let eu = us.split_off(US.len());
    let mut cluster = Cluster::prepare_at(us, settings);
    for id in US {
        let (name, routes) = wan.routes(id);
        cluster.node_mut(id).set_variable(&name, &routes);
    }
    cluster.begin().await;
    (cluster, wan, eu)
}

async fn join(cluster: &mut Cluster, wan: &Wan, place: Place) {
    let id = cluster.prepare_join(place).await;
    let (name, routes) = wan.routes(id);
    cluster.node_mut(id).set_variable(&name, &routes);
    cluster.start_one(id).await;
}

/// Waits until all writes so far are in the bucket.
async fn archived(archive: &Archive) {
    let now = Stamp(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_micros() as i64).to_string();
    listed(archive, "list", "the logs are archived", |_, notes| {
        let reach = notes.split_once("restorable time").and_then(|(_, rest)| Some(&rest[rest.find("20")?..]));
        // Times sort as text.
        reach.is_some_and(|reach| reach > now.as_str())
    })
    .await;
}

/// Lists the bucket until stdout and stderr meet a condition.
async fn listed(archive: &Archive, words: &str, what: &str, holds: impl Fn(&str, &str) -> bool) {
    let deadline = Instant::now() + PLAN_PATIENCE;
    loop {
        let (_, out, notes) = archive.run(words).await;
        if holds(&out, &notes) {
            return;
        }
        assert!(Instant::now() < deadline, "waited in vain until {what}: {out}{notes}");
        tokio::time::sleep(LIST_PAUSE).await;
    }
}

/// Deletes the uploaded SSTables of `lost.t`, once a backup of the plan is complete.
async fn lose_objects(archive: &Archive) {
    listed(archive, "list --json", "a backup starts by itself", |out, _| out.contains("\"topology\"")).await;
    let has_value = |bytes: Vec<u8>| bytes.windows(LOST_VALUE.len()).any(|window| window == LOST_VALUE.as_bytes());
    let mut lost = archive.bucket.objects("/obj/");
    lost.retain(|path| std::fs::read(path).is_ok_and(|bytes| bytes.len() < BLOB_BYTES && has_value(bytes)));
    assert!(!lost.is_empty());
    lost.iter().for_each(|path| std::fs::remove_file(path).unwrap());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs as a soak: .ci/run soak ring-backups"]
async fn soak_only_a_new_region_loads_the_bucket_under_writes_and_ends_equal_by_audit() {
    let (bucket, blobs) = (Bucket::serve().await, soak::count("mib", 24) as i64 * 16);
    let (mut cluster, wan, eu) = start_us(&bucket).await;
    let (archive, client) = (Archive::of(bucket, &cluster).await, connect(&cluster).await);
    fill(&cluster, &client, blobs * 3 / 4).await;
    let load = traffic::start(&cluster).await;
    load.advance(200).await;
    for (place, zone) in eu.into_iter().zip(ZONES) {
        refused(&cluster, "region add eu --yes", &format!("--zone eu/{zone} --data-dir")).await;
        join(&mut cluster, &wan, place).await;
    }
    refused(&cluster, "region add eu --keyspace none --yes", "no such keyspace").await;

    // The new nodes cannot read SSTables yet, so the last quarter is only in the archived logs.
    let denied = HttpFault::Answers(403, "AccessDenied");
    archive
        .bucket
        .fail(move |request| (request.method == "GET" && request.path.contains("/obj/")).then(|| denied.clone()));
    let mut interrupted = command(&cluster, "region add eu --yes").spawn().unwrap();
    lose_objects(&archive).await;
    write_blobs(&client, blobs * 3 / 4..blobs).await;
    until("a deletion succeeds", async || client.delete("app.blobs").key("k", 0_i64).send().await).await;
    archived(&archive).await;
    let status = status_where(&client, "the plan is running", |status| status.running.is_some()).await;
    assert_eq!(status.running.unwrap().vnodes_copying, 16);
    interrupted.kill().await.unwrap();
    cluster.kill(EU[1]);
    cluster.start_one(EU[1]).await;
    b122_a_restarted_learner_serves_no_partial_data(&cluster).await;
    archive.bucket.fail(|_| None);
    runbook_in(&cluster, "regions.md", "Add a region", 1).await;

    let report = operate_json(&cluster, "region add eu").await.pop().unwrap();
    let [from_bucket, copied] = ["bucket_bytes", "wan_bytes"].map(|key| report[key].as_u64().unwrap());
    let (data, crossed) = (3 * blobs as u64 * BLOB_BYTES as u64, wan.bytes("us", "eu"));
    println!(
        "{data} bytes of rows; {from_bucket} from the bucket; {copied} copied and {crossed} in all across the WAN"
    );
    assert!(from_bucket >= data && copied > 0 && copied <= crossed);
    // The proxy also counts heartbeats, reports and the load, which grow with the duration.
    assert!(copied < data / 20 && crossed < data / 4);
    assert!(EU.iter().any(|id| cluster.node(*id).log().contains("no usable copy")));
    let jobs = operate_json(&cluster, "repair list").await.remove(0);
    let proven = jobs["jobs"].as_array().unwrap().iter().filter(|job: &&Json| job["state"] == "proven");
    assert_eq!(proven.count(), 2, "{jobs}");

    load.advance(50).await;
    traffic::check(&load, &cluster).await;
    operate(&cluster, "repair start --dry-run --wait").await;
    check_locally(&cluster, blobs).await;

    runbook_in(&cluster, "regions.md", "Remove a region", 0).await;
    states(&cluster, "1 serving, 2 serving, 3 serving").await;
    assert!(operate(&cluster, "region remove eu").await.contains("has been removed"));
    archived(&archive).await;
    assert_eq!(archive.export("app.kv --latest").await.0, scan(&cluster, "app.kv --consistency ALL").await);
}

/// B122 (CASSANDRA-14525): a node that was restarted during its bootstrap answered reads from half of its data.
async fn b122_a_restarted_learner_serves_no_partial_data(cluster: &Cluster) {
    let door = cluster.door(EU[1]);
    for key in EARLY_KEYS {
        let found = until("a read succeeds", async || door.read(key, One).await.map_err(|error| error.message)).await;
        assert_eq!(found, Some(key));
        let local = door.read(key, LocalOne).await;
        assert!(local.is_err(), "its region has no replica yet: {local:?}");
    }
}

/// Reads the new region by itself.
async fn check_locally(cluster: &Cluster, blobs: i64) {
    let builder = Client::builder([cluster.node(EU[0]).place.client.to_string()]).consistency(Consistency::LocalQuorum);
    let client = until("a client connects", async || builder.clone().connect().await).await;
    let read = async |table: &str, key: i64| {
        until("a local read succeeds", async || client.select(table).key("k", key).one().await).await
    };
    assert!(read("app.blobs", 0).await.is_none());
    for key in [1, blobs - 1] {
        assert!(read("app.blobs", key).await.unwrap().get::<Vec<u8>>("v").unwrap() == blob(key));
    }
    assert_eq!(read("lost.t", 1).await.unwrap().get::<String>("v").unwrap(), LOST_VALUE);
}

#[tokio::test(flavor = "multi_thread")]
async fn streaming_a_region_and_removing_a_dead_one_need_consent() {
    let places = ["a", "b"].map(|zone| Place::in_region("us", zone));
    let mut cluster = Cluster::prepare_at(places.into(), super::settings());
    cluster.begin().await;
    apply_when_possible(&cluster, 1, "CREATE KEYSPACE IF NOT EXISTS home").await;
    let client = connect(&cluster).await;
    until("a write succeeds", async || client.insert("app.kv").key("k", 1_i64).value("v", 2_i64).send().await).await;
    let eu = cluster.join_in("eu", "a").await;
    refused(&cluster, "region add eu --zones 1 --yes", "pass --stream").await;
    refused(&cluster, "region add eu --zones 1 --stream --keyspace app:2 --yes", "app").await;
    refused(&cluster, "region remove eu --yes", "no region of this name holds data").await;
    operate(&cluster, "region add eu --zones 1 --stream --keyspace app --yes").await;
    assert_eq!(scan(&cluster, "app.kv --local-region eu --consistency LOCAL_ONE").await, [(1, 2)].into());
    let schema = operate(&cluster, "schema show").await;
    assert!(
        schema.lines().any(|line| line.contains("home") && line.contains("us") && !line.contains("eu")),
        "{schema}"
    );

    refused(&cluster, "region remove eu --accept-loss --yes", "is running").await;
    cluster.kill(eu);
    refused(&cluster, "region remove eu", "pass --accept-loss").await;
    runbook_in(&cluster, "regions.md", "Remove a region", 1).await;
    states(&cluster, "1 serving, 2 serving").await;
    assert_eq!(scan(&cluster, "app.kv --consistency ALL").await, [(1, 2)].into());
}
