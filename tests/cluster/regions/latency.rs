//! The soak `regions-latency`: LOCAL_QUORUM latency in one region, in two, and in two during an audit.
//!
//! Requests start at a fixed rate whatever happens to earlier ones. Each is timed from its start; the load generator's
//! own lag is printed beside it, because its timer is coarser than a request is long.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use trefoil_client::Client;
use trefoil_proto::v1::Consistency::LocalQuorum;

use super::Regions;
use crate::cluster::Cluster;
use crate::process::Settings;
use crate::restore_refusals::{expect, trefoil};
use crate::soak;

const AUDIT: &str = "repair start --mode audit --wait";

/// The p50 and p99 of writes, then of reads.
type Percentiles = [[Duration; 2]; 2];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement: .ci/run soak regions-latency"]
async fn local_quorum_in_one_region_and_in_two() {
    let settings =
        Settings { region: "us".to_owned(), vnodes: soak::count("vnodes", 1_024) as u32, ..Settings::default() };
    let one = {
        let cluster = Cluster::start_with(1, settings.clone()).await;
        measure("one region", &fill(&cluster).await).await
    };
    let regions = Regions::start(settings).await;
    let client = fill(&regions.cluster).await;
    compare(measure("two regions", &client).await, one);

    let mut finished = 0;
    let audits = async {
        loop {
            let (code, printed) = trefoil(&regions.cluster, AUDIT).await;
            assert_eq!(code, 0, "{AUDIT}: {printed}");
            finished += 1;
        }
    };
    let audited = tokio::select! {
        audited = measure("two regions, during audits", &client) => audited,
        () = audits => unreachable!("audits repeat"),
    };
    compare(audited, one);
    println!("{finished} audits finished meanwhile");
    expect(&regions.cluster, "repair list", 0, &["audit"]).await;
}

fn rows() -> i64 {
    soak::count("rows", 100_000) as i64
}

/// Writes the rows that are read and audited, and returns a client in `us`.
async fn fill(cluster: &Cluster) -> Client {
    cluster.whole().await;
    let builder = Client::builder(cluster.endpoints()).region("us").zone("a").consistency(LocalQuorum);
    let client = builder.connect().await.unwrap();
    stream::iter(0..rows()).for_each_concurrent(64, |key| write(&client, key)).await;
    client
}

async fn write(client: &Client, key: i64) {
    client.insert("app.kv").key("k", key).value("v", key).send().await.unwrap();
}

async fn read(client: &Client, key: i64) {
    assert!(client.select("app.kv").key("k", key).one().await.unwrap().is_some(), "row {key} was written");
}

/// Alternates writes and reads. The first tenth of the requests warms up and is not counted.
async fn measure(phase: &str, client: &Client) -> Percentiles {
    let (rate, rows) = (soak::count("rate", 1_000) as u32, rows());
    let total = rate * soak::count("seconds", 30) as u32;
    let (start, mut requests) = (Instant::now(), JoinSet::new());
    for number in 0..total {
        let due = start + Duration::from_secs(1) / rate * number;
        sleep_until(due).await;
        let (client, key) = (client.clone(), i64::from(number) * 7_919 % rows);
        requests.spawn(async move {
            let began = Instant::now();
            if number % 2 == 0 {
                write(&client, key).await
            } else {
                read(&client, key).await
            }
            (number, began.elapsed(), began - due)
        });
    }
    let mut times = requests.join_all().await;
    times.retain(|(number, ..)| *number >= total / 10);
    let of_kind = |kind| percentiles(times.iter().filter(|time| time.0 % 2 == kind).map(|time| time.1).collect());
    let (writes, reads, lag) = (of_kind(0), of_kind(1), percentiles(times.iter().map(|time| time.2).collect()));
    println!("{phase}, {rate}/s, [p50, p99]: writes {writes:.2?}, reads {reads:.2?}, generator lag {lag:.2?}");
    [writes, reads]
}

fn percentiles(mut times: Vec<Duration>) -> [Duration; 2] {
    times.sort_unstable();
    [50, 99].map(|percent| times[(times.len() - 1) * percent / 100])
}

fn compare(measured: Percentiles, base: Percentiles) {
    for (kind, name) in ["writes", "reads"].into_iter().enumerate() {
        let [p50, p99] = [0, 1].map(|at| measured[kind][at].div_duration_f64(base[kind][at]));
        println!("    {name} relative to one region: p50 {p50:.2}, p99 {p99:.2}");
    }
}
