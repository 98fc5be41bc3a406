//! A benchmark: open-loop load on three slowed nodes, with the adaptive limit and without retries.
//!
//! It prints its figures beside their targets. They depend on the machine, so it asserts only that every request is
//! answered and that no unexpected error occurs. Half of the requests are writes and half are reads, all at QUORUM.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use trefoil::metadata::{AdaptiveLimit, Subject};
use trefoil_proto::v1::Consistency;

use super::Nodes;
use super::connection::{Answer, Connection, PROTOCOLS, Protocol, Request, Tenant};
use super::open_loop::{Offered, Sample, offer};
use crate::soak;

const KEYS: i64 = 1_000;

/// Requests in flight per node while the peak is measured.
const PEAK_CONCURRENCY: usize = 16;

// Loads, as multiples of the peak.
const USUAL_LOAD: f64 = 0.7;
const QUIET_LOAD: f64 = 0.3;
const NOISY_SHARE: f64 = 0.1;

const QUIET: Tenant = Tenant::Host(2);
const NOISY: Tenant = Tenant::Host(3);

/// The measurements over one protocol.
struct Run {
    nodes: Nodes,
    /// The quiet tenant's connections, one per node. They carry all load that has only one tenant.
    quiet: Vec<Connection>,
    noisy: Vec<Connection>,
    /// The duration of one load. Recovery is observed for twice as long.
    step: Duration,
    /// Requests per second, over all nodes.
    peak: f64,
    figures: Vec<Figure>,
}

/// One cell of the printed table, with the heading of its row.
struct Figure {
    name: String,
    target: &'static str,
    value: String,
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement: .ci/run soak overload"]
async fn measure_goodput_and_latency() {
    let mut columns = Vec::new();
    for protocol in PROTOCOLS {
        let mut run = Run::start(protocol).await;
        run.overload().await;
        run.doubling().await;
        run.noisy_neighbour().await;
        run.nodes.until_metric("trefoil_requests_in_flight", |count| count == 0).await;
        columns.push(run.figures);
    }
    println!("\n| figure | target | gRPC | CQL |\n|---|---|---|---|");
    for (grpc, cql) in columns[0].iter().zip(&columns[1]) {
        println!("| {} | {} | {} | {} |", grpc.name, grpc.target, grpc.value, cql.value);
    }
}

fn request(number: i64) -> Request {
    let key = number / 2 % KEYS;
    let request = if number % 2 == 0 { Request::write(key) } else { Request::read(key) };
    Request { level: Consistency::Quorum, ..request }
}

impl Run {
    /// Starts the nodes, measures their peak without a limit, and then sets the adaptive limit.
    async fn start(protocol: Protocol) -> Run {
        let nodes = Nodes::start(&[soak::count("slow_us", 4_000); 3], "").await;
        let connect =
            |tenant| join_all(nodes.cluster.ids().map(|id| nodes.connect(id, protocol, tenant)).collect::<Vec<_>>());
        let (quiet, noisy) = (connect(QUIET).await, connect(NOISY).await);
        let step = Duration::from_secs(soak::count("seconds", 6));
        let peak = closed_loop_rate(&quiet, step).await;
        let default = AdaptiveLimit::default();
        let target_us = soak::parameter("target_us").unwrap_or(default.target_us);
        nodes.set_adaptive_limit(Some(AdaptiveLimit { target_us, ..default })).await;
        let mut run = Run { nodes, quiet, noisy, step, peak, figures: Vec::new() };
        run.record("peak, requests per second", "", format!("{peak:.0}"));
        run
    }

    fn record(&mut self, name: &str, target: &'static str, value: String) {
        self.figures.push(Figure { name: name.to_owned(), target, value });
    }

    async fn offer(&self, connections: &[Connection], load: f64, steps: u32) -> Offered {
        offer(connections, load * self.peak, request, sleep(self.step * steps)).await
    }

    /// The highest resident memory of any node since the last call.
    fn memory_mib(&self) -> u64 {
        let cluster = &self.nodes.cluster;
        cluster.ids().map(|id| cluster.node(id).memory_peak_kib()).max().unwrap() >> 10
    }

    /// The usual load, then twice and ten times the peak, each followed by the usual load.
    async fn overload(&mut self) {
        self.memory_mib();
        let usual = checked(self.offer(&self.quiet, USUAL_LOAD, 1).await).await;
        let (usual_p99, mut before_mib) = (p99_ms(&usual), self.memory_mib());
        self.record("0.7×: usual p99, ms", "", format!("{usual_p99:.1}"));
        self.record("0.7×: not served", "0", not_served(&usual));
        for load in [2.0, 10.0] {
            let overload = self.offer(&self.quiet, load, 1).await;
            let during_mib = self.memory_mib();
            let recovery = self.offer(&self.quiet, USUAL_LOAD, 2).await;
            let after_mib = self.memory_mib();
            let (overload, recovery) = (checked(overload).await, checked(recovery).await);
            let goodput = goodput(&overload, self.step) / self.peak;
            self.record(&format!("{load}×: goodput ÷ peak"), "≥ 0.9", format!("{goodput:.2}"));
            self.record(&format!("{load}×: admitted p99 ÷ usual"), "≤ 2", p99_ratio(&overload, usual_p99));
            let seconds = seconds_until_normal(&recovery, usual_p99);
            let seconds = seconds.map_or("never".to_owned(), |seconds| seconds.to_string());
            self.record(&format!("{load}×: seconds until normal"), "≤ 10", seconds);
            let memory = format!("{before_mib}, {during_mib}, {after_mib}");
            self.record(&format!("{load}×: resident MiB before, during, after"), "flat", memory);
            before_mib = after_mib;
        }
    }

    async fn doubling(&mut self) {
        let (before, after) = (self.offer(&self.quiet, 0.4, 1).await, self.offer(&self.quiet, 0.8, 1).await);
        let mut samples = checked(before).await;
        samples.extend(checked(after).await);
        self.record("0.4× to 0.8×: not served", "0", not_served(&samples));
    }

    /// One tenant sends its share, then 100 times as much: first with a quota at its share, then without.
    async fn noisy_neighbour(&mut self) {
        let usual_p99 = p99_ms(&self.quiet_beside(NOISY_SHARE).await);
        self.record("quiet tenant: usual p99, ms", "", format!("{usual_p99:.1}"));
        let rate_per_node = (NOISY_SHARE * self.peak / self.noisy.len() as f64).ceil() as u32;
        let subject = Subject::Address(NOISY.address());
        self.nodes.set_quota(&subject, rate_per_node, 0).await;
        let with_quota = self.quiet_beside(100.0 * NOISY_SHARE).await;
        self.nodes.admin.remove_quota(&subject).await.unwrap();
        let without_quota = self.quiet_beside(100.0 * NOISY_SHARE).await;
        for (case, samples) in [("with a quota", with_quota), ("without a quota", without_quota)] {
            let name = format!("quiet tenant beside 100×, {case}");
            self.record(&format!("{name}: p99 ÷ usual"), "≤ 1.5", p99_ratio(&samples, usual_p99));
            self.record(&format!("{name}: not served"), "0", not_served(&samples));
        }
    }

    /// The quiet tenant's requests while the noisy one sends `load`.
    async fn quiet_beside(&self, load: f64) -> Vec<Sample> {
        let (quiet, noisy) = tokio::join!(self.offer(&self.quiet, QUIET_LOAD, 1), self.offer(&self.noisy, load, 1));
        checked(noisy).await;
        checked(quiet).await
    }
}

/// The requests served per second when each connection always has [`PEAK_CONCURRENCY`] in flight.
async fn closed_loop_rate(connections: &[Connection], duration: Duration) -> f64 {
    let start = Instant::now();
    let workers = (0..).zip(connections.iter().cycle().take(PEAK_CONCURRENCY * connections.len()));
    let served = join_all(workers.map(|(worker, connection): (i64, _)| async move {
        let mut served = 0;
        while start.elapsed() < duration {
            assert_eq!(connection.send(request(worker * 41 + served)).answer().await, Answer::Served);
            served += 1;
        }
        served
    }));
    served.await.iter().sum::<i64>() as f64 / start.elapsed().as_secs_f64()
}

/// Waits for all answers. Only the adaptive limit, the noisy tenant's quota and deadlines may fail a request.
async fn checked(offered: Offered) -> Vec<Sample> {
    let (samples, quota) = (offered.samples().await, format!("rate of address {}", NOISY.address()));
    for sample in &samples {
        match &sample.answer {
            Answer::Served | Answer::Expired | Answer::TimedOut => {}
            Answer::Refused(limit) if limit == "queue" || *limit == quota => {}
            unexpected => panic!("{unexpected:?}"),
        }
    }
    samples
}

/// Requests served per second within `duration` from the first request.
fn goodput(samples: &[Sample], duration: Duration) -> f64 {
    let end = samples[0].due + duration;
    let served = samples.iter().filter(|sample| sample.answer == Answer::Served && sample.answered <= end);
    served.count() as f64 / duration.as_secs_f64()
}

/// The p99 latency of the admitted requests, including those that timed out.
fn p99_ms(samples: &[Sample]) -> f64 {
    let admitted = samples.iter().filter(|sample| !matches!(sample.answer, Answer::Refused(_)));
    let mut latencies: Vec<Duration> = admitted.map(|sample| sample.answered - sample.due).collect();
    latencies.sort_unstable();
    latencies.get(latencies.len() * 99 / 100).map_or(f64::INFINITY, |latency| latency.as_secs_f64() * 1e3)
}

fn p99_ratio(samples: &[Sample], usual_ms: f64) -> String {
    let p99 = p99_ms(samples);
    format!("{:.2} ({p99:.1} ms)", p99 / usual_ms)
}

fn not_served(samples: &[Sample]) -> String {
    format!("{} of {}", samples.iter().filter(|sample| sample.answer != Answer::Served).count(), samples.len())
}

/// The start of the first second in which every request is served, with a p99 within twice the usual.
fn seconds_until_normal(samples: &[Sample], usual_ms: f64) -> Option<usize> {
    let second = |sample: &Sample| (sample.due - samples[0].due).as_secs();
    samples.chunk_by(|a, b| second(a) == second(b)).position(|window| {
        window.iter().all(|sample| sample.answer == Answer::Served) && p99_ms(window) <= 2.0 * usual_ms
    })
}
