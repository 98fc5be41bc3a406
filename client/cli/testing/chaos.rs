//! `trefoil chaos`: causes faults in the nodes, links, logs and buckets of a `trefoild dev` cluster.

pub mod control;
mod random;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::json;
use tokio::time::sleep;

use crate::args::time_span::duration;
use crate::connection::global::{DEFAULT_ENDPOINT, Global};
use crate::terminal::error::{Error, Result};
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output;
use crate::terminal::output::Align::{Left, Right};
use control::{DevCluster, Node, Target, Verb, View};
use random::Fault;

const DELAY_MS_MAX: u16 = 10_000;

/// Arguments of `trefoil chaos`.
#[derive(Debug, Args)]
#[command(after_help = "\
Works only on the `trefoild dev` cluster that runs in --dir on this machine. All faults but kill,
stop, pause, stutter and stop-bucket need `trefoild dev --chaos`. Network faults are emulated by TCP
proxies between the nodes, which hold bytes back: no packet is dropped, and clients are not affected.
Every fault is recorded in `trefoil events`. docs/load-testing.md has more.

Examples:
  trefoil chaos status
  trefoil chaos pause --zone b --for 100ms
  trefoil chaos random --seed 7 --rounds 3 --dry-run")]
pub struct Chaos {
    /// The directory of the cluster
    #[arg(long, global = true, value_name = "DIR", default_value = "trefoil-dev")]
    dir: PathBuf,
    #[command(subcommand)]
    command: ChaosCommand,
}

#[derive(Debug, Subcommand)]
enum ChaosCommand {
    /// Show the nodes and their faults
    Status,
    /// Kill nodes with SIGKILL
    Kill(Injection),
    /// Stop nodes gracefully with SIGTERM, and wait until they have exited
    Stop(Injection),
    /// Freeze nodes with SIGSTOP
    Pause(Injection),
    /// Freeze nodes with SIGSTOP for 4 s of every 8
    Stutter(Injection),
    /// Delay the traffic between these nodes and any other node
    Delay {
        /// The delay in each direction, from 1ms to 10s
        #[arg(long, value_name = "TIME", value_parser = delay_ms)]
        by: u16,
        #[command(flatten)]
        injection: Injection,
    },
    /// Cut nodes off from all other nodes. Clients still reach them
    Cut(Injection),
    /// Cut two nodes from each other. Both still reach all other nodes
    CutPair(Injection),
    /// Emulate a blocked peer port: stall the connections, old and new, that other nodes open to these
    BlockInbound(Injection),
    /// Stall the connections, old and new, that these nodes open to other nodes
    BlockOutbound(Injection),
    /// Emulate a wrong MTU: stall each peer connection once it carries over 1,400 bytes at a time
    StallLarge(Injection),
    /// Limit the bandwidth between these nodes and each other node
    Throttle {
        /// Mbit/s in each direction, from 1 to 1000
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1_000))]
        mbit: u16,
        #[command(flatten)]
        injection: Injection,
    },
    /// Emulate packet loss as retransmission stalls of 200 ms, without backoff or congestion control
    Loss {
        /// The chance of a stall for each packet of up to 1,400 bytes, from 1 to 100
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=100))]
        percent: u8,
        #[command(flatten)]
        injection: Injection,
    },
    /// Stop reading the standard error of nodes and fill its buffer, so that the next write blocks
    StallLog(Injection),
    /// Stop the local S3 server that a region backs up to. It keeps its objects
    StopBucket {
        /// The region. Without `trefoild dev --bucket-per-region`, all regions have the same server
        region: String,
        /// Heal the bucket after this time, or at Ctrl-C [default: leave the fault in place]
        #[arg(long = "for", value_name = "TIME", value_parser = duration)]
        length: Option<Duration>,
    },
    /// End the faults of these nodes, or all faults, and wait until the nodes serve
    Heal {
        #[command(flatten)]
        target: Target,
        /// Only start the stopped bucket of this region
        #[arg(long, value_name = "REGION", conflicts_with_all = ["nodes", "zones"])]
        bucket_of: Option<String>,
    },
    /// Cause and heal one random fault after the other, each within one zone
    Random(Random),
}

#[derive(Debug, Args)]
struct Injection {
    #[command(flatten)]
    target: Target,
    /// Heal these nodes after this time, or at Ctrl-C [default: leave the fault in place]
    #[arg(long = "for", value_name = "TIME", value_parser = duration)]
    length: Option<Duration>,
}

#[derive(Debug, Args)]
struct Random {
    /// The same seed and options give the same faults on a cluster of the same layout [default: a new one]
    #[arg(long)]
    seed: Option<u64>,
    /// Number of faults
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Mean length of a fault, and the pause between two faults
    #[arg(long = "for", value_name = "TIME", default_value = "5s", value_parser = duration)]
    length: Duration,
    /// Kinds of faults, separated by commas [default: all of these that the cluster supports]
    #[arg(long, value_delimiter = ',')]
    faults: Vec<Fault>,
    /// Only print the faults
    #[arg(long)]
    dry_run: bool,
}

fn delay_ms(text: &str) -> Result<u16, String> {
    let ms = u16::try_from(duration(text)?.as_millis()).ok().filter(|ms| (1..=DELAY_MS_MAX).contains(ms));
    ms.ok_or_else(|| "must be from 1ms to 10s".to_owned())
}

impl Chaos {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        let cluster = DevCluster::new(&self.dir, "trefoil chaos");
        let view = cluster.status().await?;
        check_endpoints(global, &view, &self.dir)?;

        let view = match self.command {
            ChaosCommand::Status => view,
            ChaosCommand::Kill(injection) => injection.run(&cluster, Verb::Kill).await?,
            ChaosCommand::Stop(injection) => injection.run(&cluster, Verb::Stop).await?,
            ChaosCommand::Pause(injection) => injection.run(&cluster, Verb::Pause).await?,
            ChaosCommand::Delay { by, injection } => injection.run(&cluster, Verb::Delay(by)).await?,
            ChaosCommand::Cut(injection) => injection.run(&cluster, Verb::Cut).await?,
            ChaosCommand::Stutter(injection) => injection.run(&cluster, Verb::Stutter).await?,
            ChaosCommand::CutPair(injection) => injection.run(&cluster, Verb::CutPair).await?,
            ChaosCommand::BlockInbound(injection) => injection.run(&cluster, Verb::BlockInbound).await?,
            ChaosCommand::BlockOutbound(injection) => injection.run(&cluster, Verb::BlockOutbound).await?,
            ChaosCommand::StallLarge(injection) => injection.run(&cluster, Verb::StallLarge).await?,
            ChaosCommand::StallLog(injection) => injection.run(&cluster, Verb::StallLog).await?,
            ChaosCommand::Throttle { mbit, injection } => injection.run(&cluster, Verb::Throttle(mbit)).await?,
            ChaosCommand::Loss { percent, injection } => injection.run(&cluster, Verb::Loss(percent)).await?,
            ChaosCommand::StopBucket { region, length } => stop_bucket(&cluster, &region, length).await?,
            ChaosCommand::Heal { bucket_of: Some(region), .. } => cluster.send_to_bucket(Verb::Heal, &region).await?,
            ChaosCommand::Heal { target, bucket_of: None } => {
                cluster.send(Verb::Heal, &target).await?;
                cluster.until_serving(&target).await?
            }
            ChaosCommand::Random(random) => return random.run(&self.dir, &view, global.json).await,
        };

        show(&view, global.json)
    }
}

/// Refuses endpoints outside the dev cluster: a user who names another cluster does not expect faults in this one.
fn check_endpoints(global: &Global, view: &View, directory: &Path) -> Result<()> {
    let is_ours = |endpoint: &str| {
        let address = endpoint.rsplit("://").next().unwrap_or(endpoint).trim_end_matches('/');
        let address = address.replace("localhost:", "127.0.0.1:");
        endpoint == DEFAULT_ENDPOINT || view.nodes.iter().any(|node| node.endpoint == address)
    };
    let Some(foreign) = global.endpoints().find(|endpoint| !is_ours(endpoint)) else { return Ok(()) };
    Err(Error::Arguments(format!(
        "chaos works only on the `trefoild dev` cluster in {}, and {foreign} is not one of its nodes; change --dir, or \
         omit --endpoint and TREFOIL_ENDPOINT",
        directory.display()
    )))
}

impl Injection {
    async fn run(self, cluster: &DevCluster, verb: Verb) -> Result<View> {
        if self.target.is_empty() {
            return Err(Error::Usage("name the nodes with --node or --zone"));
        }
        let Some(length) = self.length else { return cluster.inject(verb, &self.target).await };
        hold(cluster, verb, &self.target, length, &mut Interrupt::catch()?).await.map(|(view, _)| view)
    }
}

async fn stop_bucket(cluster: &DevCluster, region: &str, length: Option<Duration>) -> Result<View> {
    let Some(length) = length else { return cluster.send_to_bucket(Verb::Stop, region).await };

    let mut interrupt = Interrupt::catch()?;
    cluster.send_to_bucket(Verb::Stop, region).await?;
    interrupt.unless_raised(sleep(length)).await;
    cluster.send_to_bucket(Verb::Heal, region).await
}

/// Causes a fault and heals it. Also returns whether a signal cut it short.
async fn hold(
    cluster: &DevCluster,
    verb: Verb,
    target: &Target,
    length: Duration,
    interrupt: &mut Interrupt,
) -> Result<(View, bool)> {
    cluster.inject(verb, target).await?;
    let is_interrupted = interrupt.unless_raised(sleep(length)).await.is_none();

    // A further signal ends the wait for the nodes, but not the healing.
    cluster.send(Verb::Heal, target).await?;
    match interrupt.unless_raised(cluster.until_serving(target)).await {
        Some(view) => Ok((view?, is_interrupted)),
        None => Ok((cluster.status().await?, true)),
    }
}

impl Random {
    async fn run(self, directory: &Path, view: &View, as_json: bool) -> Result<()> {
        let faults: &[Fault] = match &self.faults[..] {
            [] if view.has_proxies => &[Fault::Kill, Fault::Pause, Fault::Delay, Fault::Cut],
            [] => &[Fault::Kill, Fault::Pause],
            named => named,
        };

        if !view.has_proxies && faults.iter().any(|fault| matches!(fault, Fault::Delay | Fault::Cut)) {
            return Err(Error::Usage("the faults delay and cut need a cluster that was started with --chaos"));
        }
        if view.nodes.is_empty() {
            return Err(Error::Chaos("the cluster has no nodes".to_owned()));
        }

        let seed = self.seed.unwrap_or_else(|| rand::random::<u32>().into());
        if !as_json {
            output::note(&format!("seed {seed}"));
        }

        let cluster = DevCluster::new(directory, &format!("trefoil chaos random --seed {seed}"));
        let mut interrupt = if self.dry_run { None } else { Some(Interrupt::catch()?) };
        for (number, round) in (1..=self.rounds).zip(random::rounds(seed, faults, &view.nodes, self.length)) {
            let line =
                if as_json { round.json(seed, number).to_string() } else { format!("{number}: {}", round.text()) };
            let Some(interrupt) = &mut interrupt else {
                output::line(&line)?;
                continue;
            };

            if number > 1 && interrupt.unless_raised(sleep(self.length)).await.is_none() {
                return Ok(());
            }

            require_health(&cluster.status().await?)?;
            output::line(&line)?;
            if let (_, true) = hold(&cluster, round.verb, &round.target, round.length, interrupt).await? {
                return Ok(());
            }
        }

        if self.dry_run { Ok(()) } else { require_health(&cluster.status().await?) }
    }
}

/// Fails unless all nodes are healthy. A second fault could cost the quorum, and a restart would hide that a node has
/// crashed.
fn require_health(view: &View) -> Result<()> {
    let is_faulty = |node: &&Node| !matches!(&*node.state, "up" | "unready") || !faults_text(node).is_empty();
    let Some(node) = view.nodes.iter().find(is_faulty) else { return Ok(()) };
    let number = node.node;
    let condition = if node.state == "up" { faults_text(node) } else { node.condition() };
    Err(Error::Chaos(format!(
        "random faults need a healthy cluster, but node {number} is not ({condition}); run `trefoil chaos heal --node \
         {number}`"
    )))
}

/// The node's faults as text; empty if it has none besides its state.
fn faults_text(node: &Node) -> String {
    let cut = node.cut.then(|| "cut".to_owned());
    let delay = (node.delay_ms > 0).then(|| format!("delayed by {} ms", node.delay_ms));
    cut.into_iter().chain(delay).chain(node.faults.iter().cloned()).collect::<Vec<_>>().join(", ")
}

fn show(view: &View, as_json: bool) -> Result<()> {
    if as_json {
        return output::line(&json!({ "nodes": view.nodes, "buckets": view.buckets }).to_string());
    }

    let row = |node: &Node| {
        let pid = node.pid.map(|pid| pid.to_string()).unwrap_or_default();
        vec![node.node.to_string(), node.zone_name(), pid, faults_text(node), node.condition()]
    };
    let columns = [("node", Right), ("zone", Left), ("pid", Right), ("faults", Left), ("state", Left)];
    output::line(&output::table(&columns, view.nodes.iter().map(row).collect()))?;

    for bucket in view.buckets.iter().filter(|bucket| bucket.state != "up") {
        output::line(&format!("bucket of {} at {}: {}", bucket.regions.join(", "), bucket.endpoint, bucket.state))?;
    }
    Ok(())
}
