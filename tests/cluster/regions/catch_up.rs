//! A region catches up from logs, by filling vnodes and by a rebuild, and its data crosses the WAN once.
//!
//! `.ci/run soak catch-up` runs the same with 20 MiB and the default number of vnodes, and prints the times.

use std::time::Instant;

use futures_util::{StreamExt, stream};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value as Json;
use tonic::Code;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus::{self, NotServing, Serving};
use tonic_health::pb::health_client::HealthClient;
use trefoil_client::Client;
use trefoil_proto::v1::Consistency::{self, All, EachQuorum, LocalOne, LocalQuorum, One, Quorum, Three};
use trefoil_proto::v1::change::Op;
use trefoil_proto::v1::value::Kind;
use trefoil_proto::v1::{CellWrite, Error, HintsAction, ReadRequest, RowWrite, TableRef, Value};

use super::{EU, Regions, US};
use crate::cluster::Cluster;
use crate::damaged::file_of;
use crate::door::{read_request, value, write_request};
use crate::process::{Settings, settings_text};
use crate::replication::metric;
use crate::restore_refusals::trefoil;
use crate::soak;
use crate::verify::compare;
use crate::wait::{SOAK_PATIENCE, until, until_within};

const VALUE_BYTES: u64 = 2 << 10;

/// Writes in flight while a table is loaded.
const WRITERS: usize = 32;

/// WAN bytes in both directions, with reports and heartbeats, relative to the values that the region lacks.
const COPIES_MAX: f64 = 1.6;

fn table(name: &str) -> Option<TableRef> {
    Some(TableRef { keyspace: "app".to_owned(), name: name.to_owned(), ..TableRef::default() })
}

/// The value of a key. It does not compress.
fn blob(key: i64) -> Value {
    let mut bytes = vec![0_u8; VALUE_BYTES as usize];
    StdRng::seed_from_u64(key as u64).fill(&mut bytes[..]);
    value(Kind::Blob(bytes.into()))
}

/// Writes rows to all three replicas in `us`, so that a flush leaves none in a log, and drops the hints for them.
async fn load_without_hints(cluster: &Cluster, name: &str, rows: u64) {
    let client = Client::connect(cluster.endpoints().remove(0)).await.unwrap();
    client.hints(HintsAction::Pause, &US, 0).await.unwrap();
    let doors = US.map(|id| cluster.door(id));
    let write = async |key: i64| {
        let mut request = write_request(key, 0, Three);
        let mutation = request.mutation.as_mut().unwrap();
        let cells = vec![CellWrite::set("v", blob(key))];
        (mutation.table, mutation.changes[0].op) =
            (table(name), Some(Op::Insert(RowWrite { clustering: Vec::new(), cells })));
        let door = &doors[key as usize % doors.len()];
        until("a row is written", async || door.mutate(request.clone()).await.map_err(|error| error.message)).await;
    };
    stream::iter(0..rows as i64).for_each_concurrent(WRITERS, write).await;
    client.hints(HintsAction::Drop, &US, 0).await.unwrap();
}

async fn read(cluster: &Cluster, id: u32, key: i64, level: Consistency) -> Result<Option<Value>, Error> {
    let page = cluster.door(id).read_page(ReadRequest { table: table("filled"), ..read_request(key, level) }).await?;
    Ok(page.rows.first().and_then(|row| row.cells[0].value.clone()))
}

async fn grpc_health(cluster: &Cluster, id: u32, service: &str) -> ServingStatus {
    let request = HealthCheckRequest { service: service.to_owned() };
    HealthClient::new(cluster.door(id).channel()).check(request).await.unwrap().into_inner().status()
}

/// The sum of a replication metric over `eu`.
async fn in_eu(cluster: &Cluster, name: &str) -> f64 {
    let mut sum = 0.0;
    for id in EU {
        sum += metric(cluster, id, &format!("replication_{name}")).await;
    }
    sum
}

/// Waits until the sum of a replication metric over `eu` satisfies a condition.
async fn until_in_eu(cluster: &Cluster, name: &str, is_so: impl Fn(f64) -> bool) {
    let mut ticks = tokio::time::interval(std::time::Duration::from_millis(200));
    until_within(SOAK_PATIENCE, name, async || {
        // Rendering the metrics of many vnodes takes time from the nodes.
        ticks.tick().await;
        let sum = in_eu(cluster, name).await;
        if is_so(sum) { Ok(()) } else { Err(format!("it is {sum}")) }
    })
    .await;
}

/// The time and the WAN bytes of one catch-up.
struct Meter(Instant, u64);

impl Meter {
    fn start(regions: &Regions) -> Meter {
        Meter(Instant::now(), regions.wan.bytes("us", "eu") + regions.wan.bytes("eu", "us"))
    }

    /// Prints the measurement, and returns how many copies of `rows` rows have crossed the WAN.
    fn stop(self, regions: &Regions, what: &str, rows: u64) -> f64 {
        let (seconds, bytes) = (self.0.elapsed().as_secs_f64(), Meter::start(regions).1 - self.1);
        let copies = bytes as f64 / (rows * VALUE_BYTES) as f64;
        println!(
            "{what}: {} bytes of values in {seconds:.1} s; {bytes} WAN bytes, {copies:.2} copies",
            rows * VALUE_BYTES
        );
        copies
    }
}

/// `eu` was cut off and missed the hints; the logs of `us` have everything.
async fn from_logs(regions: &Regions, rows: u64) {
    let cluster = &regions.cluster;
    regions.cut_off("eu").await;
    load_without_hints(cluster, "logged", rows).await;
    let meter = Meter::start(regions);
    regions.mend().await;
    until_in_eu(cluster, "records_fetched_total", |fetched| fetched >= 3.0 * rows as f64).await;
    until_in_eu(cluster, "holes", |missing| missing == 0.0).await;
    let copies = meter.stop(regions, "from logs", rows);
    assert!((1.0..COPIES_MAX).contains(&copies), "{copies}");
    assert_eq!(in_eu(cluster, "vnodes_compared_total").await, 0.0);
}

/// Kills these nodes, and starts them with other settings.
async fn restart(cluster: &mut Cluster, ids: [u32; 3], settings: Settings) {
    let places = cluster.places();
    for id in ids {
        if cluster.node(id).is_running() {
            cluster.kill(id);
        }
        cluster.node(id).configure(&settings_text(&places[id as usize - 1], &places, &settings));
    }
    ids.into_iter().for_each(|id| cluster.node_mut(id).start());
    for id in ids {
        cluster.node_mut(id).ready().await;
    }
    cluster.settled().await;
}

/// `eu` was down for longer than `us` keeps hints and logs. The table of [`from_logs`] is equal and must not cross again.
async fn by_fills(regions: &mut Regions, rows: u64) {
    let (usual, cluster) = (regions.cluster.settings().clone(), &mut regions.cluster);
    EU.into_iter().for_each(|id| cluster.kill(id));
    cluster.settled().await;
    load_without_hints(cluster, "filled", rows).await;
    for id in US {
        cluster.door(id).flush(id).await;
    }
    restart(cluster, US, Settings { storage: usual.storage.clone() + "log_kept_mib = 0\n", ..usual.clone() }).await;
    // Catch-up takes one step per report, so this holds it still.
    restart(cluster, EU, Settings { replication: "report_ms = 60000\n".to_owned(), ..usual.clone() }).await;
    check_levels(cluster).await;
    check_status(cluster).await;

    let meter = Meter::start(regions);
    restart(&mut regions.cluster, EU, usual).await;
    let cluster = &regions.cluster;
    until_in_eu(cluster, "vnodes_catching_up", |vnodes| vnodes == 0.0).await;
    let copies = meter.stop(regions, "by fills", rows);
    assert!((1.0..COPIES_MAX).contains(&copies), "{copies}");
    assert!(in_eu(cluster, "vnodes_compared_total").await >= 3.0 * f64::from(cluster.settings().vnodes));
    assert_eq!(read(cluster, 4, 0, LocalQuorum).await.unwrap(), Some(blob(0)));
    assert!(cluster.node(4).get("/healthz?caught-up").await.unwrap().starts_with("HTTP/1.1 200"));
    assert!(!trefoil(cluster, "status").await.1.contains("catching up"));
}

/// Node 4 says that it is catching up, and is healthy all the same.
async fn check_status(cluster: &Cluster) {
    let (text, json) = tokio::join!(trefoil(cluster, "status"), trefoil(cluster, "status --json"));
    let of_all = format!(" of {} vnodes done", cluster.settings().vnodes);
    let shows = |text: &str, start: &str| text.lines().any(|line| line.starts_with(start) && line.ends_with(&of_all));
    assert!(shows(&text.1, "node 4: catching up, "), "{}", text.1);
    let json: Json = serde_json::from_str(&json.1).unwrap();
    let progress = |at: usize| &json["nodes"][at]["report"]["catching_up"];
    assert!(progress(0).is_null() && progress(3)["vnodes_done"].as_u64() < progress(3)["vnodes"].as_u64(), "{json}");
    let health = cluster.node(4).get("/healthz").await.unwrap();
    assert!(health.starts_with("HTTP/1.1 200") && shows(&health, "warning: catching up, "), "{health}");
    let strict = cluster.node(4).get("/healthz?caught-up").await.unwrap();
    assert!(strict.starts_with("HTTP/1.1 503") && shows(&strict, "catching up, "), "{strict}");
    assert_eq!([grpc_health(cluster, 4, "").await, grpc_health(cluster, 4, "caught-up").await], [Serving, NotServing]);
    assert_eq!(grpc_health(cluster, 1, "caught-up").await, Serving);
    assert!(metric(cluster, 4, "replication_vnodes_catching_up").await > 0.0);
    let console = crate::console::send(cluster.node(4), "GET /console/api/cluster", crate::console::OWN, "").await;
    assert_eq!(console.json()["nodes"][3]["state"], "catching up");
}

/// Only the local levels of `eu` fail. They still do after the others have succeeded, so those did not just wait.
async fn check_levels(cluster: &Cluster) {
    let refused = async |level: Consistency| {
        let error = read(cluster, 4, 0, level).await.unwrap_err();
        assert!(
            error.status_code() == Code::Unavailable && error.message.contains("region eu is catching up"),
            "{error:?}"
        );
    };
    refused(LocalOne).await;
    let succeeds = async |(id, level): (u32, Consistency)| {
        assert_eq!(read(cluster, id, 0, level).await.unwrap(), Some(blob(0)), "{level:?} through node {id}");
    };
    let reads = [(4, One), (4, Quorum), (5, EachQuorum), (6, All), (1, Quorum), (1, LocalQuorum)];
    stream::iter(reads).for_each_concurrent(None, succeeds).await;
    refused(LocalQuorum).await;
}

/// Node 4 loses an SSTable. It needs a source in `us` too, which has the same rows as its neighbours.
async fn by_rebuild(regions: &mut Regions, rows: u64) {
    regions.cluster.door(4).flush(4).await;
    regions.cluster.kill(4);
    let data = file_of(&regions.cluster, 4).parent().unwrap().to_owned();
    std::fs::read_dir(data).unwrap().for_each(|file| std::fs::remove_file(file.unwrap().path()).unwrap());
    let meter = Meter::start(regions);
    regions.cluster.start_one(4).await;
    let vnodes = f64::from(regions.cluster.settings().vnodes);
    until_in_eu(&regions.cluster, "vnodes_rebuilt_total", |rebuilt| rebuilt >= vnodes).await;
    let copies = meter.stop(regions, "by a rebuild", 2 * rows);
    assert!(copies < 0.5, "{copies}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_catches_up_with_one_copy_and_serves_other_levels_meanwhile() {
    let mib: Option<u64> = soak::parameter("mib");
    let settings = match soak::parameter("vnodes") {
        Some(vnodes) => Settings { vnodes, storage: String::new(), ..Settings::default() },
        None => Regions::settings(),
    };
    let rows = (mib.unwrap_or(2) << 20) / VALUE_BYTES;
    let mut regions = Regions::start(settings).await;
    let names = ["logged", "filled"];
    for name in names {
        regions
            .cluster
            .door(1)
            .apply(&format!("CREATE TABLE app.{name} (k bigint PRIMARY KEY, v blob)"))
            .await
            .unwrap();
    }
    from_logs(&regions, rows).await;
    by_fills(&mut regions, rows).await;
    by_rebuild(&mut regions, rows).await;
    for name in names {
        let (last, differing, silent) = compare(&regions.cluster.door(4), table(name)).await;
        assert!(differing.is_empty() && silent.is_empty(), "{differing:?} {silent:?}");
        assert_eq!((last.partitions, last.vnodes_not_compared), (rows, 0));
    }
}
