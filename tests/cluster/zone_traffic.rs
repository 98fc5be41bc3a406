//! Which requests send bytes between zones, and how many, according to the nodes' metrics.

use std::ops::Range;

use futures_util::{StreamExt, TryStreamExt, stream};
use trefoil_client::{Client, Consistency};

use crate::cluster::Cluster;
use crate::process::Settings;
use crate::restore_refusals::expect;
use crate::wait::{PATIENCE, until};

/// The zones of nodes 1 to 4. The client is in the first, where each node has half of the keys.
const ZONES: [&str; 4] = ["a", "a", "b", "c"];

/// Enough that a leak in one read of 64, as from the exploration of replicas, shows in every round.
const KEYS: i64 = 200;

const IN_FLIGHT: usize = 8;

/// A round can be disturbed: the client may still be connecting, and a stalled node is rightly bypassed.
const ROUNDS_MAX: usize = 20;

/// Counters, summed over the nodes.
#[derive(Debug, Default, Clone, Copy)]
struct Traffic {
    reads_in_zone: u64,
    reads_elsewhere: u64,
    bytes_in_zone: u64,
    bytes_across: u64,
}

/// The sum of a node's samples of a metric that have all these labels.
async fn sum(cluster: &Cluster, node: u32, name: &str, labels: &[(&str, &str)]) -> u64 {
    let page = until("/metrics answers", async || cluster.node(node).get("/metrics").await).await;
    let has_labels = |line: &&str| labels.iter().all(|(key, value)| line.contains(&format!("{key}=\"{value}\"")));
    let samples = page.lines().filter(|line| line.starts_with(&format!("trefoil_{name}{{"))).filter(has_labels);
    let values = samples.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap());
    values.reduce(|sum, value| sum + value).unwrap_or_else(|| panic!("node {node} has no {name} with {labels:?}"))
}

async fn sent(cluster: &Cluster, node: u32, to: &str, class: &str) -> u64 {
    sum(cluster, node, "peer_sent_bytes_total", &[("to", to), ("class", class)]).await
}

async fn traffic(cluster: &Cluster) -> Traffic {
    let mut total = Traffic::default();
    for (node, zone) in (1..).zip(ZONES) {
        let reads = if zone == ZONES[0] { &mut total.reads_in_zone } else { &mut total.reads_elsewhere };
        *reads += sum(cluster, node, "requests_total", &[("kind", "read")]).await;
        total.bytes_in_zone += sent(cluster, node, "same_zone", "request").await;
        total.bytes_across += sent(cluster, node, "other_zone", "request").await;
    }
    total
}

/// Reads every key once, and returns the traffic meanwhile.
async fn read_all(cluster: &Cluster, client: &Client, level: Consistency) -> Traffic {
    let before = traffic(cluster).await;
    let read = async |key: i64| {
        let row = client.select("app.kv").key("k", key).consistency(level).one().await.unwrap();
        assert_eq!(row.unwrap().get::<i64>("v").unwrap(), key);
    };
    stream::iter(0..KEYS).for_each_concurrent(IN_FLIGHT, &read).await;
    let after = traffic(cluster).await;
    Traffic {
        reads_in_zone: after.reads_in_zone - before.reads_in_zone,
        reads_elsewhere: after.reads_elsewhere - before.reads_elsewhere,
        bytes_in_zone: after.bytes_in_zone - before.bytes_in_zone,
        bytes_across: after.bytes_across - before.bytes_across,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_at_local_one_stay_in_the_zone_of_the_client_and_quorum_reads_do_not() {
    let mut cluster = Cluster::prepare_in(&ZONES, Settings::default());
    cluster.begin().await;
    cluster.whole().await;
    // The only endpoint is in another zone.
    let builder = Client::builder([cluster.node(4).place.client.to_string()]).zone(ZONES[0]).timeout(PATIENCE);
    let client = builder.connect().await.unwrap();
    let write = |key: i64| client.insert("app.kv").key("k", key).value("v", key).consistency(Consistency::All).send();
    stream::iter(0..KEYS).map(write).buffer_unordered(IN_FLIGHT).try_collect::<Vec<_>>().await.unwrap();

    let mut disturbed = Vec::new();
    loop {
        let round = read_all(&cluster, &client, Consistency::LocalOne).await;
        if round.reads_in_zone >= KEYS as u64 && round.reads_elsewhere + round.bytes_across == 0 {
            break;
        }
        disturbed.push(round);
        assert!(disturbed.len() < ROUNDS_MAX, "reads at LOCAL_ONE left the zone: {disturbed:?}");
    }

    // A request to another zone and its reply each have at least an ID of eight bytes.
    let quorum = read_all(&cluster, &client, Consistency::Quorum).await;
    assert!(quorum.bytes_across > 16 * KEYS as u64, "{quorum:?}");

    // Node 1 asks node 2 for the keys that it does not own.
    let before = traffic(&cluster).await;
    cluster.door(1).scan(Consistency::LocalOne).await.unwrap();
    assert!(traffic(&cluster).await.bytes_in_zone > before.bytes_in_zone);

    for class in ["heartbeat", "call"] {
        assert!(sent(&cluster, 3, "other_zone", class).await > 0, "{class}");
        assert_eq!(sent(&cluster, 3, "same_zone", class).await + sent(&cluster, 3, "other_region", class).await, 0);
    }
}

/// 384 bytes of JSON with random values.
fn document() -> String {
    let item = |_| {
        let [product, count, price] = rand::random::<[u8; 3]>();
        format!(r#"{{"product":{product},"quantity":{count},"price":{price},"currency":"EUR","status":"shipped"}}"#)
    };
    let items = (0..4).map(item).collect::<Vec<_>>().join(",");
    let order = format!(r#"{{"order":"{:032x}","items":[{items}]}}"#, rand::random::<u128>());
    format!("{order:384}")
}

/// Repeats rounds of requests until one sends the expected bytes between zones per request, with heartbeats and calls.
async fn costs<F: Future<Output = ()>>(cluster: &Cluster, expected: Range<u64>, request: &impl Fn(i64) -> F) {
    let total = async || {
        let mut bytes = 0;
        for node in 1..=3 {
            bytes += sum(cluster, node, "peer_wire_bytes_total", &[("to", "other_zone")]).await;
        }
        bytes
    };
    until(&format!("a request takes {expected:?} bytes"), async || {
        let before = total().await;
        stream::iter(0..KEYS).for_each_concurrent(IN_FLIGHT, request).await;
        let bytes = (total().await - before) / KEYS as u64;
        if expected.contains(&bytes) { Ok(()) } else { Err(format!("it takes {bytes}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_row_of_384_bytes_takes_under_450_between_zones_to_write_and_150_to_read() {
    let settings =
        Settings { vnodes: 16, replication: "link_compression = \"off\"\n".to_owned(), ..Settings::default() };
    let mut cluster = Cluster::prepare_in(&["a", "b", "c"], settings);
    cluster.begin().await;
    cluster.whole().await;
    cluster.door(1).apply("CREATE TABLE app.orders (k bigint PRIMARY KEY, v text)").await.unwrap();
    let client = Client::builder(cluster.endpoints()).zone("a").timeout(PATIENCE).connect().await.unwrap();

    let write = async |key: i64| {
        let value = document();
        let insert = client.insert("app.orders").key("k", key).value("v", value.as_str());
        insert.consistency(Consistency::All).send().await.unwrap();
    };
    let read = async |key: i64| {
        let row = client.select("app.orders").key("k", key).consistency(Consistency::Quorum).one().await.unwrap();
        assert_eq!(row.unwrap().get::<String>("v").unwrap().len(), 384);
    };

    costs(&cluster, 900..1_200, &write).await;
    expect(&cluster, "settings set replication.link_compression=always", 0, &[]).await;
    costs(&cluster, 60..450, &write).await;
    costs(&cluster, 16..150, &read).await;
    expect(&cluster, "settings reset replication.link_compression", 0, &[]).await;
    costs(&cluster, 900..1_200, &write).await;
}
