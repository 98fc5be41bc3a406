//! `trefoil demo`: a steady load of 100-column rows on a new cluster, while its ring doubles and a zone is killed.

mod cluster;

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use tokio::time::{Instant, sleep, sleep_until};
use trefoil_driver::{Client, Consistency};
use trefoil_proto::v1::RingGoal;

use super::bench::{self, Durable, Kind, Options, Rate, ReportFile, Session};
use super::chaos::control::{DevCluster, Target, Verb};
use crate::args::time_span;
use crate::cluster::ring::change::retried;
use crate::cluster::ring::report;
use crate::connection::global::Global;
use crate::terminal::error::{Error, Result};
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output;
use cluster::LocalCluster;

const COLUMNS: u32 = 100;
const VALUE_BYTES: u32 = 16;
const LEVEL: Consistency = Consistency::LocalQuorum;
const KILLED_ZONE: &str = "c";

/// The offset from the client port of a `trefoild dev` node to the port of its console.
const HTTP_PORT_OFFSET: u16 = 2;

/// How long the ring may take to double.
const DOUBLING_TIMEOUT: Duration = Duration::from_secs(900);

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Arguments of `trefoil demo`.
#[derive(Debug, Args)]
#[command(after_help = "\
Starts three nodes and three spares with `trefoild dev`, and reads and writes rows of 100 columns at
LOCAL_QUORUM. Half way, it doubles the ring, and then kills both nodes of one zone. It verifies every
read, reads all rows back while the zone is still down, writes the report and stops the cluster. It
exits with 1 if any request failed or any row was wrong. It never contacts another cluster.")]
pub struct Demo {
    /// Operations per second, half of them reads [default: 500, or 50 if the build is not optimized]
    #[arg(long, value_name = "R", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rate: Option<u32>,
    /// How long to run; longer if the ring has not doubled in time
    #[arg(long, value_name = "TIME", default_value = "2m", value_parser = time_span::duration)]
    duration: Duration,
    /// Number of rows [default: 10000, or 1000 if the build is not optimized]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    keys: Option<u64>,
    /// The time limit of a request, including its retries
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = time_span::duration)]
    timeout: Duration,
    /// Number of vnodes of the cluster, a power of two
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u32).range(2..))]
    vnodes: u32,
    /// The file for the report
    #[arg(long, value_name = "FILE", default_value = "trefoil-demo.html")]
    html: PathBuf,
    /// Compare the run with this earlier report
    #[arg(long, value_name = "FILE")]
    compare: Option<PathBuf>,
    /// Create this directory for the cluster, and keep it [default: a temporary one]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Client port of the first node; the cluster uses the 53 ports from there
    #[arg(long, default_value_t = 9700, value_parser = clap::value_parser!(u16).range(1..))]
    port: u16,
}

impl Demo {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        let report = ReportFile::prepare(&self.html, self.compare.as_deref())?;
        let mut interrupt = Interrupt::catch()?;
        let mut cluster = LocalCluster::start(self.dir.as_deref(), self.port, self.vnodes)?;
        let result = interrupt.unless_raised(self.perform(&mut cluster, report, global.json)).await;
        let stopped = cluster.stop(matches!(result, Some(Err(_)))).await;
        result.unwrap_or_else(|| Err(Error::Chaos("interrupted; no report was written".to_owned()))).and(stopped)
    }

    async fn perform(&self, cluster: &mut LocalCluster, report: ReportFile, as_json: bool) -> Result<()> {
        let endpoint = cluster.until_ready().await?;
        let console = format!("http://127.0.0.1:{}/", self.port + HTTP_PORT_OFFSET);
        output::note(&format!("three nodes and three spares are up at {endpoint}; watch them at {console}"));
        let client = Client::builder([endpoint]).consistency(LEVEL).timeout(self.timeout).connect().await?;

        // Six unoptimized nodes must fit on two cores.
        let (rate, keys) = if bench::build_warning(&client).await.is_some() { (50, 1_000) } else { (500, 10_000) };
        let options = Options {
            kind: Kind::Mixed,
            rate: Some(Rate::constant(self.rate.unwrap_or(rate))),
            in_flight: None,
            duration: self.duration,
            keys: self.keys.unwrap_or(keys),
            columns: COLUMNS,
            value_bytes: VALUE_BYTES,
            durability: Durable::Commit,
            no_fill: false,
            verify: true,
            tenants: Vec::new(),
        };
        let session = Session::prepare(&options, LEVEL, client.clone(), Vec::new()).await?;

        let control = DevCluster::new(cluster.directory(), "trefoil demo");
        let mut played = None;
        let script = async { played = Some(self.script(&client, &control).await) };
        let summary = session.measure(true, Some(script)).await?;

        bench::publish(&summary, as_json, Some(report))?;
        played.unwrap_or(Err(Error::Usage("the demo cannot run for a whole day; lower --duration")))?;
        match summary.total.unsuccessful() {
            0 => Ok(()),
            failed => {
                Err(Error::Chaos(format!("{} did not succeed; see the report", output::count(failed, "request"))))
            }
        }
    }

    /// Doubles the ring and kills a zone while the load runs. The load ends when this returns.
    async fn script(&self, client: &Client, control: &DevCluster) -> Result<()> {
        let started = Instant::now();
        let note = |text: &str| output::note(&format!("{:4} s  {text}", started.elapsed().as_secs()));

        sleep(self.duration / 2).await;
        note("doubling the ring from three nodes to six");
        double(client).await?;
        note("the ring has doubled");

        sleep(self.duration / 8).await;
        control.send(Verb::Kill, &Target { zones: vec![KILLED_ZONE.to_owned()], nodes: Vec::new() }).await?;
        note(&format!("killed both nodes of zone {KILLED_ZONE}"));

        sleep_until((started + self.duration).max(Instant::now() + self.duration / 4)).await;
        Ok(())
    }
}

/// Gives vnodes to the three spares, and waits until all have moved.
async fn double(client: &Client) -> Result<()> {
    let plan = retried(|| client.plan_ring(RingGoal::default())).await?;
    retried(|| client.apply_ring(RingGoal::default(), &plan.id)).await?;

    let deadline = Instant::now() + DOUBLING_TIMEOUT;
    loop {
        let status = retried(|| client.ring_status()).await?;
        match status.ended.as_ref().filter(|ended| ended.id == plan.id) {
            Some(ended) if ended.aborted => return Err(Error::Plan { plan: plan.id, reason: "was aborted" }),
            Some(_) => return Ok(()),
            None if Instant::now() >= deadline => {
                let seconds = DOUBLING_TIMEOUT.as_secs();
                let progress = report::progress(&status);
                return Err(Error::Chaos(format!("the ring has not doubled after {seconds} s: {progress}")));
            }
            None => sleep(POLL_INTERVAL).await,
        }
    }
}
