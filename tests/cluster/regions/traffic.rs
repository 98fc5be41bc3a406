//! The bytes that cross between two regions per write, measured at the links in both directions.
//!
//! `.ci/run soak regions-traffic` measures with more writes and the default number of vnodes, and only prints.

use std::time::Instant;

use futures_util::{StreamExt, stream};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use trefoil_client::Client;
use trefoil_proto::v1::Consistency::{self, All, EachQuorum, LocalOne, LocalQuorum};
use trefoil_proto::v1::read_request::Target;
use trefoil_proto::v1::{ReadRequest, TableRef, TokenScan};

use super::{EU, ROUND_TRIP, Regions, US};
use crate::cluster::Cluster;
use crate::door::{Door, options, table};
use crate::process::Settings;
use crate::replication::metric;
use crate::restore::text;
use crate::soak;
use crate::wait::{PATIENCE, until};

/// The value of an ordinary row and of a small one, in bytes.
const ORDINARY_BYTES: usize = 1_024;
const SMALL_BYTES: usize = 16;

/// Writes in flight.
const CONCURRENCY: usize = 64;

#[tokio::test(flavor = "multi_thread")]
async fn a_write_crosses_once_and_once_after_a_cut() {
    let (vnodes, writes) = (soak::parameter("vnodes"), soak::count("writes", 1_500) as i64);
    let check = |ratio: f64, expected: std::ops::Range<f64>| {
        assert!(vnodes.is_some() || expected.contains(&ratio), "{ratio:.3} records per write; expected {expected:?}");
    };
    let settings = Settings { vnodes: vnodes.unwrap_or(16), ..Settings::default() };
    let mut regions = Regions::prepare(Regions::places(), ROUND_TRIP, settings);
    regions.cluster.begin().await;
    let mut meter = Meter::new(&regions).await;

    let burst = Burst { writes, value_bytes: ORDINARY_BYTES, level: LocalQuorum, is_compressible: false };
    // This comes first, because a link stops compressing for a while after random data.
    check(meter.measure("connected", Burst { writes: writes / 3, is_compressible: true, ..burst }).await, 0.0..0.4);
    check(meter.measure("connected", burst).await, 0.9..1.1);
    check(meter.measure("connected", Burst { writes: writes / 2, level: EachQuorum, ..burst }).await, 0.9..1.3);
    check(meter.measure("connected", Burst { value_bytes: SMALL_BYTES, ..burst }).await, 0.1..2.5);

    let (counted, carried) = (sum(&regions.cluster, US, SENT_TO_EU).await, regions.wan.bytes("us", "eu") as f64);
    assert!((0.7..1.05).contains(&(counted / carried)), "the metric has {counted} of {carried} bytes");

    let hints = sum(&regions.cluster, US, "hints_written_total").await;
    regions.cut_off("eu").await;
    let written = meter.write(burst).await;
    assert_eq!(sum(&regions.cluster, US, "hints_written_total").await, hints, "other regions get no hints");
    let start = meter.reading();
    regions.mend().await;
    check(meter.finish("after a cut", start, burst, written).await, 0.5..1.3);
}

const SENT_TO_EU: &str = "wan_sent_bytes_total{peer_region=\"eu\",via=\"link\"}";

/// A metric, summed over some nodes.
pub async fn sum(cluster: &Cluster, nodes: [u32; 3], name: &str) -> f64 {
    let mut sum = 0.0;
    for node in nodes {
        sum += metric(cluster, node, name).await;
    }
    sum
}

#[derive(Debug, Clone, Copy)]
struct Burst {
    writes: i64,
    value_bytes: usize,
    level: Consistency,
    is_compressible: bool,
}

/// Writes in `us` and reads the links' counters.
struct Meter<'a> {
    regions: &'a Regions,
    client: Client,
    /// The rows of `app.blobs` so far.
    rows: i64,
    idle_bytes_per_s: f64,
}

impl Meter<'_> {
    async fn new(regions: &Regions) -> Meter<'_> {
        regions.cluster.door(1).apply("CREATE TABLE app.blobs (k bigint PRIMARY KEY, v blob)").await.unwrap();
        let builder = Client::builder(regions.cluster.endpoints()).region("us").timeout(PATIENCE);
        let client = builder.connect().await.unwrap();
        let first = || client.insert("app.blobs").key("k", 0_i64).consistency(All).send();
        until("all nodes take writes", async || first().await.map_err(text)).await;
        let mut meter = Meter { regions, client, rows: 1, idle_bytes_per_s: 0.0 };
        meter.measure_idle().await;
        meter
    }

    fn reading(&self) -> (Instant, u64) {
        (Instant::now(), self.regions.wan.bytes("us", "eu") + self.regions.wan.bytes("eu", "us"))
    }

    /// Lets two rounds of reports pass, and measures during the next three.
    async fn measure_idle(&mut self) {
        self.pass_report_rounds(2).await;
        let (start, end) = (self.reading(), self.pass_report_rounds(3).await);
        self.idle_bytes_per_s = (end.1 - start.1) as f64 / (end.0 - start.0).as_secs_f64();
        println!("idle: {:.0} bytes per second", self.idle_bytes_per_s);
    }

    async fn pass_report_rounds(&self, rounds: u32) -> (Instant, u64) {
        let reports = || metric(&self.regions.cluster, 1, "replication_reports_total");
        let wanted = reports().await + f64::from(rounds * 5);
        until("reports are sent", async || (reports().await >= wanted).then_some(()).ok_or("too few")).await;
        self.reading()
    }

    /// The traffic beyond the idle rate, in records per write.
    async fn measure(&mut self, what: &str, burst: Burst) -> f64 {
        let start = self.reading();
        let written = self.write(burst).await;
        self.finish(what, start, burst, written).await
    }

    /// Returns the writes per second.
    async fn write(&mut self, burst: Burst) -> f64 {
        let (client, start) = (&self.client, Instant::now());
        let write = async |key: i64| {
            let mut random = StdRng::seed_from_u64(key as u64);
            let byte = |_| if burst.is_compressible { b'a' } else { random.random() };
            let value: Vec<u8> = (0..burst.value_bytes).map(byte).collect();
            let insert = client.insert("app.blobs").key("k", key).value("v", value.as_slice());
            insert.consistency(burst.level).send().await.unwrap();
        };
        stream::iter(self.rows..self.rows + burst.writes).for_each_concurrent(CONCURRENCY, write).await;
        self.rows += burst.writes;
        burst.writes as f64 / start.elapsed().as_secs_f64()
    }

    /// Waits until every node of `eu` has all rows, and prints the traffic since `start`.
    async fn finish(&self, what: &str, start: (Instant, u64), burst: Burst, writes_per_s: f64) -> f64 {
        for node in EU {
            let door = self.regions.cluster.door(node);
            until(&format!("node {node} has {} rows", self.rows), async || match count_rows(&door).await? {
                rows if rows == self.rows => Ok(()),
                rows => Err(format!("it has {rows}")),
            })
            .await;
        }
        let (end, record_bytes) = (self.reading(), last_record_bytes(&self.regions.cluster));
        let idle_bytes = self.idle_bytes_per_s * (end.0 - start.0).as_secs_f64();
        let per_write = ((end.1 - start.1) as f64 - idle_bytes) / burst.writes as f64;
        let ratio = per_write / record_bytes as f64;
        println!(
            "{what}, {burst:?}, {writes_per_s:.0}/s: {per_write:.0} bytes per record of {record_bytes} = {ratio:.3}"
        );
        ratio
    }
}

/// The rows of `app.blobs` in the node's own replica.
async fn count_rows(door: &Door) -> Result<i64, String> {
    let table = table().map(|table| TableRef { name: "blobs".to_owned(), ..table });
    let target = Some(Target::Scan(TokenScan::default()));
    let (mut request, mut rows) = (ReadRequest { options: options(LocalOne), table, target, ..Default::default() }, 0);
    loop {
        let page = door.read_page(request.clone()).await.map_err(|error| error.message)?;
        rows += page.rows.len() as i64;
        if page.paging_state.is_empty() {
            return Ok(rows);
        }
        request.paging_state = page.paging_state;
    }
}

/// The size of the last record in the first node's commit log (docs/formats.md, "Log segment").
fn last_record_bytes(cluster: &Cluster) -> usize {
    let files = std::fs::read_dir(cluster.node(1).data_directory().join("store/log")).unwrap();
    let segments =
        files.map(|file| file.unwrap().path()).filter(|path| path.extension().is_some_and(|end| end == "log"));
    let segment = std::fs::read(segments.max().unwrap()).unwrap();
    let (mut frames, mut last) = (&segment[4_096..], None);
    while let Some(length) = frames.first_chunk().map(|length| u32::from_le_bytes(*length) as usize).filter(|n| *n > 0)
    {
        last = if frames[8] == 1 { Some(length) } else { last };
        frames = &frames[8 + length..];
    }
    last.unwrap()
}
